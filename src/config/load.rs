//! Loads the configuration from the command line, the environment and the configuration file.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::origin::FlagOrigin;
use super::overridden::Overridden;
use super::parse::{self, Environment, ParsedCommand};
use super::settings::FlagValues;
use super::table::URD_ONLY_FLAGS;
use super::{Config, ConfigFailure, assemble, file, help, names, takeover, unused};

/// The action that the command line selects.
#[derive(Debug)]
pub enum LoadedCommand {
    /// Start a member.
    Run {
        config: Box<Config>,
        /// Warnings about the configuration. The caller logs them once it has set up logging.
        warnings: Vec<String>,
    },
    /// Print the help and exit with 0.
    Help(String),
    /// Print the version and exit with 0.
    Version(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Selection {
    All,
    /// See [`Config::load_essential`].
    Essential,
}

impl Config {
    /// Reads the arguments after the program's name, the environment and the configuration file.
    pub fn load(
        arguments: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<LoadedCommand, ConfigFailure> {
        Self::load_with(arguments, environment, |path| fs::read(path))
    }

    /// Like [`Config::load`], with `read_file` for the configuration file.
    pub fn load_with(
        arguments: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
        read_file: impl FnOnce(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<LoadedCommand, ConfigFailure> {
        Self::load_selected_flags(arguments, environment, read_file, Selection::All)
    }

    /// A fallback for when Urd rejects the full configuration, which etcd may still accept. Loads
    /// only the flags needed to run etcd as a child process and report the problem. `None` if even
    /// those are invalid.
    pub fn load_essential(
        arguments: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Option<Box<Config>> {
        match Self::load_selected_flags(
            arguments,
            environment,
            |path| fs::read(path),
            Selection::Essential,
        ) {
            Ok(LoadedCommand::Run { config, .. }) => Some(config),
            _ => None,
        }
    }

    /// Flags that are not selected keep their defaults. As in etcd, a configuration file replaces
    /// etcd's flags in the command line and the environment.
    fn load_selected_flags(
        arguments: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
        read_file: impl FnOnce(&Path) -> io::Result<Vec<u8>>,
        selection: Selection,
    ) -> Result<LoadedCommand, ConfigFailure> {
        let mut settings = match parse::command_line(arguments)? {
            ParsedCommand::Help => return Ok(LoadedCommand::Help(help::help())),
            ParsedCommand::Version => return Ok(LoadedCommand::Version(help::version())),
            ParsedCommand::Run(settings) => settings,
        };
        let mut environment = Environment::read(environment)?;
        let mut warnings = Vec::new();
        let mut overridden = Overridden::default();
        environment.note_mistyped(&mut overridden);
        if let Some(path) = &config_file_path(&settings, &mut environment) {
            let in_file = file::read(path, read_file, &mut overridden, &mut warnings)?;
            let mut given = std::mem::replace(&mut settings, in_file);
            add_own_flags(&mut settings, &mut given, &mut environment)?;
            note_replaced_flags(path, &given, &environment, &mut overridden);
            warnings.extend(warning_of_overridden_flags(path, &given, &environment));
        } else {
            environment.apply(&mut settings, &mut overridden, &mut warnings)?;
        }
        let mut first_start_error = None;
        match selection {
            Selection::All => first_start_error = overridden.check(&settings)?,
            Selection::Essential => settings.retain(takeover::is_essential),
        }
        let mut config = Self::assemble_and_check(&mut settings, selection, &mut warnings)
            .map_err(|failure| settings.with_origins(failure))?;
        config.first_start_error = first_start_error.or(config.first_start_error);
        Ok(LoadedCommand::Run { config: Box::new(config), warnings })
    }

    fn assemble_and_check(
        settings: &mut FlagValues,
        selection: Selection,
        warnings: &mut Vec<String>,
    ) -> Result<Config, ConfigFailure> {
        settings.apply_renames(warnings)?;
        settings.check_support()?;
        settings.warn_of_ignored_flags(warnings);
        let mut config = assemble::config(settings, warnings)?;
        config.validate()?;
        if selection == Selection::All {
            let first_start_error = unused::check(settings, &config)?;
            config.first_start_error = config.first_start_error.or(first_start_error);
        }
        config.warn_of_tls(warnings);
        Ok(config)
    }
}

impl Default for Config {
    /// The configuration without any flags.
    fn default() -> Config {
        let config = assemble::config(&FlagValues::default(), &mut Vec::new());
        config.expect("invariant: the defaults are valid")
    }
}

/// The path of `--config-file`, or else of its variable. The variable is taken out of `environment`
/// in both cases, so that it is not reported as ignored.
fn config_file_path(settings: &FlagValues, environment: &mut Environment) -> Option<PathBuf> {
    let variable = environment.take(names::known("config-file"));
    if settings.is_set("config-file") {
        return settings.path("config-file");
    }
    variable.map(|(_, path)| path.into())
}

/// Moves Urd's own flags to the file's `settings`, unless these have them. The file may be shared
/// with etcd, and ignoring a flag such as `--carried-etcd` or `--archive-url` would put data at risk.
fn add_own_flags(
    settings: &mut FlagValues,
    command_line: &mut FlagValues,
    environment: &mut Environment,
) -> Result<(), ConfigFailure> {
    for flag in URD_ONLY_FLAGS.split_whitespace().map(names::known) {
        if settings.is_set_and_not_empty(flag.name) {
            continue;
        }
        if command_line.is_set(flag.name) {
            settings.set(flag, command_line.text(flag.name), FlagOrigin::CommandLine)?;
            command_line.retain(|name| name != flag.name);
        } else if let Some((variable, value)) = environment.take(flag) {
            settings.set(flag, &value, FlagOrigin::Environment(variable))?;
        }
    }
    Ok(())
}

/// Applying these instead would let a carrier and its etcd, which ignores them, use different data.
fn note_replaced_flags(
    path: &Path,
    command_line: &FlagValues,
    environment: &Environment,
    overridden: &mut Overridden,
) {
    let advice = format!(
        "the configuration file {} replaces flags and variables; put the same value into the file, \
         or remove the setting",
        path.display()
    );
    for flag in command_line.names().map(names::known) {
        let source = format!("--{}", flag.name);
        overridden.add(Some(flag), command_line.text(flag.name), &source, &advice);
    }
    environment.note_all(&advice, overridden);
}

/// A warning that lists the flags and variables which the configuration file overrides, as in etcd.
/// `None` if none is set.
fn warning_of_overridden_flags(
    path: &Path,
    settings: &FlagValues,
    environment: &Environment,
) -> Option<String> {
    let flags = settings.names().filter(|name| *name != "config-file");
    let mut overridden: Vec<String> = flags.map(|name| format!("--{name}")).collect();
    overridden.extend(environment.names().map(str::to_owned));
    if overridden.is_empty() {
        return None;
    }
    let path = path.display();
    Some(format!("ignoring {} because of the configuration file {path}", overridden.join(", ")))
}

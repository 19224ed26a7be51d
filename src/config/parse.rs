//! Parses the command line and the environment by the rules of Go's flag package, which etcd uses.
//!
//! Flags are `-flag`, `--flag`, `--flag=value` or `--flag value`. The value of a boolean must
//! follow an equals sign. The last of several equal flags counts. Other arguments are errors.
//!
//! A variable sets a flag that is not on the command line. An empty variable is ignored. If both
//! are set, etcd fails, and Urd uses the flag, unless `overridden` objects.

use std::collections::BTreeMap;
use std::ffi::OsString;

use urd_settings::values;

use super::failure::{ConfigFailure, did_you_mean, invalid};
use super::flag::{Flag, FlagKind};
use super::names;
use super::origin::FlagOrigin;
use super::overridden::{Overridden, must_be_spelt_right, protects_data};
use super::settings::FlagValues;
use super::table::FLAGS;

/// Variables that set no flag but are not reported as unknown. etcd's container images set the
/// first, and etcd reads the second on untested architectures.
const VARIABLES_WITHOUT_FLAG: [&str; 2] = ["ETCD_VERSION", "ETCD_UNSUPPORTED_ARCH"];

#[derive(Debug)]
pub(super) enum ParsedCommand {
    Run(FlagValues),
    Help,
    Version,
}

/// Parses the arguments after the program's name.
pub(super) fn command_line(
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<ParsedCommand, ConfigFailure> {
    let mut arguments = arguments.into_iter().map(require_utf8);
    let mut settings = FlagValues::default();
    let mut wants_version = false;
    // The previous argument, if it was a boolean flag without `=`. The error for `--pre-vote false`
    // names it.
    let mut preceding_boolean = None;
    while let Some(argument) = arguments.next().transpose()? {
        // `--` ends the flags, and a member takes no other arguments.
        if argument == "--" {
            let Some(word) = arguments.next() else { break };
            return Err(ConfigFailure::NotAFlag { word: word?, after: None });
        }
        let Some((name, value)) = split_flag(&argument)? else {
            return Err(ConfigFailure::NotAFlag { word: argument, after: preceding_boolean });
        };
        preceding_boolean = None;
        match name {
            "help" | "h" => return Ok(ParsedCommand::Help),
            "version" => {
                wants_version = value.map_or(Ok(true), parse_version_value)?;
                continue;
            }
            _ => {}
        }
        let Some(flag) = names::find(name) else {
            let nearest = names::most_similar(name);
            return Err(ConfigFailure::UnknownFlag { name: name.to_owned(), nearest });
        };
        let value = match value {
            Some(value) => value.to_owned(),
            None if flag.kind.needs_equals_sign() => {
                preceding_boolean = Some(flag.name);
                "true".to_owned()
            }
            None => arguments.next().ok_or(ConfigFailure::MissingValue(flag.name))??,
        };
        settings.set(flag, &value, FlagOrigin::CommandLine)?;
    }
    Ok(if wants_version { ParsedCommand::Version } else { ParsedCommand::Run(settings) })
}

/// Parses the value of `--version=VALUE`, a boolean flag that is not in the table of flags.
fn parse_version_value(value: &str) -> Result<bool, ConfigFailure> {
    values::boolean(value).map_err(|reason| ConfigFailure::InvalidValue {
        name: "version",
        is_boolean: true,
        value: value.to_owned(),
        origin: FlagOrigin::CommandLine,
        reason,
    })
}

/// Splits a flag into its name without dashes and the value after the equals sign. Returns `None`
/// if it is not a flag.
pub(super) fn split_flag(argument: &str) -> Result<Option<(&str, Option<&str>)>, ConfigFailure> {
    let Some(name) = argument.strip_prefix('-').filter(|name| !name.is_empty()) else {
        return Ok(None);
    };
    let name = name.strip_prefix('-').unwrap_or(name);
    if name.is_empty() || name.starts_with(['-', '=']) {
        return Err(ConfigFailure::FlagSyntax(argument.to_owned()));
    }
    Ok(Some(match name.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (name, None),
    }))
}

fn require_utf8(argument: OsString) -> Result<String, ConfigFailure> {
    argument
        .into_string()
        .map_err(|argument| ConfigFailure::NotUnicode(format!("the argument {argument:?}")))
}

/// The environment variables that begin with `ETCD_`.
#[derive(Debug)]
pub(super) struct Environment {
    variables: BTreeMap<String, String>,
    /// The name and value of the variables that would set a flag if they had that prefix.
    with_wrong_prefix: Vec<(&'static Flag, String, String)>,
}

impl Environment {
    pub(super) fn read(
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Environment, ConfigFailure> {
        let mut etcd_variables = BTreeMap::new();
        let mut with_wrong_prefix = Vec::new();
        for (name, value) in variables {
            let Some(name) = name.to_str() else { continue };
            if !name.starts_with("ETCD_") {
                if let Some(flag) = flag_behind_wrong_prefix(name) {
                    with_wrong_prefix.push((flag, name.to_owned(), value.to_string_lossy().into()));
                }
                continue;
            }
            // A variable that matches no flag need not be UTF-8, since its value is not used.
            let is_flag = FLAGS.iter().any(|flag| flag.variable_name() == name);
            let value = match value.into_string() {
                Ok(value) => value,
                Err(_) if is_flag => {
                    return Err(ConfigFailure::NotUnicode(format!("the value of {name}")));
                }
                Err(_) => String::new(),
            };
            etcd_variables.insert(name.to_owned(), value);
        }
        etcd_variables.retain(|name, _| !VARIABLES_WITHOUT_FLAG.contains(&name.as_str()));
        Ok(Environment { variables: etcd_variables, with_wrong_prefix })
    }

    /// Removes and returns the name and value of `flag`'s variable. `None` if it is unset or empty.
    pub(super) fn take(&mut self, flag: &Flag) -> Option<(String, String)> {
        self.variables.remove_entry(&flag.variable_name()).filter(|(_, value)| !value.is_empty())
    }

    /// The names of the `ETCD_` variables that `take` has not removed.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.variables.keys().map(String::as_str)
    }

    /// Notes the variables that set no flag, but seem to be meant to.
    pub(super) fn note_mistyped(&self, overridden: &mut Overridden) {
        let advice = |flag: &Flag| format!("rename it to {}, or unset it", flag.variable_name());
        for (flag, name, value) in &self.with_wrong_prefix {
            overridden.add(Some(flag), value, name, &advice(flag));
        }
        for (name, value) in &self.variables {
            let flag_name = names::as_flag(&name["ETCD_".len()..]);
            if names::find(&flag_name).is_some_and(|flag| flag.variable_name() == *name) {
                continue;
            }
            if let Some(flag) = names::misspelt(&flag_name, must_be_spelt_right) {
                overridden.add(Some(flag), value, name, &advice(flag));
            } else if values::boolean(value) != Ok(false) && !is_of_kubernetes_service(name) {
                overridden.add(None, value, name, "there is no such flag");
            }
        }
    }

    /// Notes all variables of flags as overridden.
    pub(super) fn note_all(&self, advice: &str, overridden: &mut Overridden) {
        for flag in FLAGS {
            if let Some((name, value)) = self.variables.get_key_value(&flag.variable_name()) {
                overridden.add(Some(flag), value, name, advice);
            }
        }
    }

    /// Sets flags from their `ETCD_` variables, unless the command line has set them. Warns of
    /// unknown variables.
    pub(super) fn apply(
        mut self,
        settings: &mut FlagValues,
        overridden: &mut Overridden,
        warnings: &mut Vec<String>,
    ) -> Result<(), ConfigFailure> {
        for flag in FLAGS {
            let Some((variable, value)) = self.take(flag) else { continue };
            if settings.is_set(flag.name) {
                // Do not warn if a flag and its environment variable agree: systemd units often
                // have `--name=${ETCD_NAME}`.
                if settings.text(flag.name) != value {
                    let advice = format!("--{} has another value; remove one of them", flag.name);
                    overridden.add(Some(flag), &value, &variable, &advice);
                    warnings
                        .push(format!("{variable} is ignored, because --{} is set too", flag.name));
                }
            } else {
                if matches!(flag.kind, FlagKind::Text | FlagKind::List) && is_quoted(&value) {
                    let text = format!(
                        "the value of {variable} includes its quotes: remove them if it comes from a file for \
                         `docker --env-file`"
                    );
                    if protects_data(flag) {
                        return invalid(text + ", and move what was stored under the quoted path");
                    }
                    warnings.push(text);
                }
                settings.set(flag, &value, FlagOrigin::Environment(variable))?;
            }
        }
        // The remaining variables are unknown. Log only their names, because a value may be a
        // secret.
        for name in self.names() {
            let flag_name = names::as_flag(&name["ETCD_".len()..]);
            let similar = names::most_similar(&flag_name)
                .filter(|known| names::is_misspelt(&flag_name, known));
            let similar = similar.and_then(names::find).map(Flag::variable_name);
            let hint = did_you_mean("", similar.as_deref());
            warnings.push(format!("unrecognized environment variable {name}{hint}"));
        }
        Ok(())
    }
}

/// The flag that protects data and that `variable` names after `URD_` or a mistyped `ETCD_`.
fn flag_behind_wrong_prefix(variable: &str) -> Option<&'static Flag> {
    let name = names::as_flag(variable);
    let (prefix, rest) = name.split_once('-')?;
    // A longer prefix, such as `ETCD3`, belongs to another program.
    let is_meant = prefix == "urd" || prefix.len() <= 4 && names::is_misspelt(prefix, "etcd");
    names::find(rest).filter(|flag| is_meant && must_be_spelt_right(flag))
}

/// For a Service such as `etcd-tls`, Kubernetes sets `ETCD_TLS_SERVICE_HOST`, `ETCD_TLS_PORT` and
/// more variables with `PORT` in their name.
fn is_of_kubernetes_service(variable: &str) -> bool {
    variable.ends_with("_SERVICE_HOST") || variable.split('_').any(|word| word == "PORT")
}

fn is_quoted(value: &str) -> bool {
    let is_enclosed_in =
        |quote: char| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    is_enclosed_in('"') || is_enclosed_in('\'')
}

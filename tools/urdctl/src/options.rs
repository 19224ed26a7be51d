//! Flags and `ETCDCTL_*` variables of both APIs.

use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, Parser};
pub(crate) use urd_cli::command_line::accept_go_flags;

use crate::failure::Failure;
use crate::go;

const VARIABLE_PREFIX: &str = "ETCDCTL_";
/// Environment variables that set no flag, and yet cause no warning.
const VARIABLES_WITHOUT_FLAG: &[&str] =
    &["ETCDCTL_API", "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

// Collects the arguments of a command that takes none, to refuse them with etcdctl's error. Not a
// doc comment, because clap would show it as help text.
#[derive(Debug, Args)]
pub(crate) struct NoArguments {
    #[arg(hide = true)]
    words: Vec<String>,
}

impl NoArguments {
    pub(crate) fn ensure_empty(&self, refusal: impl FnOnce() -> Failure) -> Result<(), Failure> {
        if self.words.is_empty() { Ok(()) } else { Err(refusal()) }
    }
}

// The arguments of a command that takes only a role's name.
#[derive(Debug, Args)]
pub(crate) struct RoleName {
    #[arg(value_name = "ROLE")]
    pub words: Vec<String>,
}

pub(crate) fn single_argument(
    words: &[String],
    refusal: impl FnOnce() -> Failure,
) -> Result<&str, Failure> {
    if let [word] = words { Ok(word) } else { Err(refusal()) }
}

/// Parses a command line as Go programs do: accepts `--flag=false`, repeated flags, and values that
/// begin with a dash.
pub(crate) fn parse<C: Parser>(words: Vec<OsString>) -> Result<C, clap::Error> {
    C::from_arg_matches(&accept_go_flags(C::command()).try_get_matches_from(words)?)
}

/// Makes each `ETCDCTL_*` variable the default value of its global flag.
pub(crate) fn with_environment(command: Command, variables: &BTreeMap<String, String>) -> Command {
    command.mut_args(|arg| match variable_name_of(&arg).and_then(|name| variables.get(&name)) {
        Some(value) if !value.is_empty() => {
            arg.default_value(value.clone()).hide_default_value(true)
        }
        _ => arg,
    })
}

/// The `ETCDCTL_*` variables.
pub(crate) fn environment() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into()))
        })
        .filter(|(name, _)| name.starts_with(VARIABLE_PREFIX))
        .collect()
}

/// The name of the `ETCDCTL_*` variable that sets the flag `arg`. `None` unless it is a global flag
/// with a long name.
fn variable_name_of(arg: &Arg) -> Option<String> {
    if !arg.is_global_set() {
        return None;
    }
    let long = arg.get_long()?;
    Some(format!("{VARIABLE_PREFIX}{}", long.to_uppercase().replace('-', "_")))
}

/// Fails if a global flag is given both on the command line and as an `ETCDCTL_*` variable. Warns
/// of unknown variables.
pub(crate) fn check_environment(
    command: &Command,
    matches: &ArgMatches,
    variables: &BTreeMap<String, String>,
) -> Result<(), Failure> {
    let flags_by_variable: BTreeMap<String, &Arg> =
        command.get_arguments().filter_map(|arg| Some((variable_name_of(arg)?, arg))).collect();
    // The value of an unknown variable may be a password, so it is not printed.
    for (name, value) in
        variables.iter().filter(|(name, _)| !VARIABLES_WITHOUT_FLAG.contains(&&name[..]))
    {
        let Some(arg) = flags_by_variable.get(name) else {
            eprintln!("warning: unrecognized environment variable {name}");
            continue;
        };
        // clap copies a global flag that follows a subcommand into the outermost `matches`.
        let from_command_line =
            matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine);
        if from_command_line && !value.is_empty() {
            return Err(Failure::error(format!(
                "conflicting environment variable {} is shadowed by corresponding command-line flag (either \
                 unset environment variable or disable flag)",
                go::quote(name.as_bytes())
            )));
        }
    }
    Ok(())
}

/// Prints the help or version that clap reports as `error`. A real parse error becomes a failure
/// with the exit code `code`.
pub(crate) fn help_or_failure(error: &clap::Error, code: u8) -> Result<(), Failure> {
    let text = error.render().to_string();
    match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayVersion
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => crate::output::print_report(text),
        _ => {
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            Err(Failure::with_exit_code(code, text.trim_end()))
        }
    }
}

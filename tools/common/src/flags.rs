//! Command lines of the tools. Durations and numbers have the forms that `urd` accepts. An error
//! shows the correct form.

use std::error::Error as _;
use std::ffi::OsString;
use std::num::ParseIntError;
use std::process::{ExitCode, exit};
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, FromArgMatches, Parser};
use urd_cli::manual::ManualCommand;
pub use urd_settings::values::duration;
use urd_settings::values::unsigned;

/// Parses the command line, or prints the error or the help and exits. Adds the subcommands of
/// [`ManualCommand`] to a binary that has subcommands. If the user chooses one of them, runs it and
/// exits.
pub fn parse<C: Parser>() -> C {
    try_parse(std::env::args_os().collect(), |command| command).unwrap_or_else(|error| error.exit())
}

/// Like [`parse`], but returns the error or the help. `adapt` modifies the clap command first.
pub fn try_parse<C: Parser>(
    arguments: Vec<OsString>,
    adapt: fn(Command) -> Command,
) -> Result<C, clap::Error> {
    let build_command = || {
        let command = adapt(C::command());
        if command.has_subcommands() { ManualCommand::add_to(command) } else { command }
    };
    let mut command = build_command();
    let parsed = command.try_get_matches_from_mut(arguments).and_then(|matches| {
        if let Ok(manual_command) = ManualCommand::from_arg_matches(&matches) {
            let has_succeeded = manual_command.serve(build_command()) == ExitCode::SUCCESS;
            exit(if has_succeeded { 0 } else { 1 });
        }
        C::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
    });
    parsed.map_err(with_number_advice)
}

/// Parses a duration with a unit, or a plain number of seconds.
pub fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse() {
        Ok(seconds) => Ok(Duration::from_secs(seconds)),
        Err(_) => duration(text),
    }
}

/// If clap's error is about a malformed integer, adds a suggestion of how to write the number.
fn with_number_advice(mut error: clap::Error) -> clap::Error {
    let is_invalid_integer = error.source().is_some_and(|source| source.is::<ParseIntError>());
    if error.kind() == ErrorKind::ValueValidation
        && is_invalid_integer
        && let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue)
    {
        // The parser of `urd` reads more forms than Rust's, such as `0x10`. For others, such as
        // `1K`, its error has the advice.
        let advice = match unsigned(value) {
            Ok(number) => format!("write {number}"),
            Err(reason) => reason.trim_start_matches("parse error; ").to_owned(),
        };
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice.into()]));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Parser)]
    struct Cli {
        #[arg(long)]
        bytes: Option<u32>,
        #[arg(long, value_parser = seconds)]
        timeout: Option<Duration>,
    }

    fn failure(argument: &str) -> String {
        let error = Cli::try_parse_from(["tool", argument]).unwrap_err();
        with_number_advice(error).to_string()
    }

    #[test]
    fn errors_show_the_correct_form() {
        for (argument, form) in [
            ("--bytes=1K", "tip: write the bytes as a number: 1024"),
            ("--bytes=1e3", "tip: write 1000"),
            ("--bytes=0x10", "tip: write 16"),
            ("--timeout=1d", "write 24h"),
            ("--timeout=1 min", "write 1m"),
        ] {
            let text = failure(argument);
            assert!(text.contains(form), "{argument}: {text}");
        }
        let cli = Cli::try_parse_from(["tool", "--bytes=7", "--timeout=90"]).unwrap();
        assert_eq!((cli.bytes, cli.timeout), (Some(7), Some(Duration::from_secs(90))));
        assert_eq!(seconds("1m30s"), Ok(Duration::from_secs(90)));
    }
}

//! Makes clap accept the command lines of cobra, the parser of etcdctl, etcdutl and etcd's proxies.

use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, ArgAction, Command};

use urd_settings::values;

/// Whether this program was started under `name`, for example through a link.
#[must_use]
pub fn is_invoked_as(name: &str) -> bool {
    let program = std::env::args_os().next().unwrap_or_default();
    Path::new(&program).file_name().is_some_and(|called| called == name)
}

/// Makes every command accept `--flag=false`, values that begin with a dash, and repeated flags, of
/// which the last counts.
#[must_use]
pub fn accept_go_flags(command: Command) -> Command {
    let command = command.args_override_self(true).mut_args(|arg| {
        if matches!(arg.get_action(), ArgAction::SetTrue) {
            arg.action(ArgAction::Set)
                .value_parser(values::boolean)
                .num_args(0..=1)
                .require_equals(true)
                .default_value("false")
                .default_missing_value("true")
                .hide_default_value(true)
                .hide_possible_values(true)
                .value_name("BOOL")
        } else if arg.is_positional() || !arg.get_action().takes_values() {
            arg
        } else {
            arg.allow_hyphen_values(true)
        }
    });
    command.mut_subcommands(accept_go_flags)
}

/// Moves the names of commands before all flags: etcd's parser, cobra, accepts the flags of a
/// command before its name, and clap does not. `line` begins with the program. A line with an
/// unknown or incomplete command stays as it is.
#[must_use]
pub fn commands_first(program: &Command, line: Vec<OsString>) -> Vec<OsString> {
    let mut words = line.iter();
    let mut program_and_commands: Vec<&OsString> = words.next().into_iter().collect();
    let mut flags = Vec::new();
    let mut command = program;
    while command.has_subcommands() {
        let Some(word) = words.next().filter(|word| *word != "--") else { return line };
        let text = word.to_string_lossy();
        if text.starts_with('-') {
            flags.push(word);
            if takes_next_word(program, &text) {
                flags.extend(words.next());
            }
        } else if let Some(inner) = find_by_prefix(command, &text) {
            program_and_commands.push(word);
            command = inner;
        } else {
            return line;
        }
    }
    program_and_commands.into_iter().chain(flags).chain(words).cloned().collect()
}

/// The subcommand called `name`, or else the only one that begins with `name`. `None` if there is
/// none, or several.
fn find_by_prefix<'a>(command: &'a Command, name: &str) -> Option<&'a Command> {
    if let Some(exact) = command.find_subcommand(name) {
        return Some(exact);
    }
    let candidates: Vec<&Command> =
        command.get_subcommands().filter(|inner| inner.get_name().starts_with(name)).collect();
    match candidates[..] {
        [only] => Some(only),
        _ => None,
    }
}

/// Whether `word` is a flag of `command`, or of a command in it, whose value is the next word.
#[must_use]
pub fn takes_next_word(command: &Command, word: &str) -> bool {
    let is_named = |arg: &&Arg| match word.strip_prefix("--") {
        Some(long) => arg.get_long() == Some(long),
        None => arg.get_short().is_some_and(|short| word == format!("-{short}")),
    };
    let has_separate_value =
        |arg: &Arg| arg.get_action().takes_values() && !arg.is_require_equals_set();
    command.get_arguments().filter(is_named).any(has_separate_value)
        || command.get_subcommands().any(|inner| takes_next_word(inner, word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_come_before_commands() {
        let restore = Command::new("restore")
            .arg(Arg::new("name").long("name").short('n'))
            .arg(Arg::new("skip").long("skip").action(ArgAction::SetTrue));
        let snapshot = Command::new("snapshot").subcommands([restore, Command::new("rest")]);
        let program = accept_go_flags(Command::new("x").subcommand(snapshot));
        let moved = |line: &str| {
            let words = commands_first(&program, line.split(' ').map(OsString::from).collect());
            words.join(" ".as_ref()).into_string().unwrap()
        };
        for (line, expected) in [
            ("x --name snapshot snapshot restore f", "x snapshot restore --name snapshot f"),
            ("x --skip snap -n a resto --name=b f", "x snap resto --skip -n a --name=b f"),
            ("x --skip=true --name=a snapshot rest", "x snapshot rest --skip=true --name=a"),
        ] {
            assert_eq!(moved(line), expected);
        }
        for line in ["x", "x --name", "x --skip snapshot", "x -n a snapshot re", "x -- snapshot"] {
            assert_eq!(moved(line), line);
        }
    }
}

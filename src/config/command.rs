//! Describes the member's flags to clap, which generates the manual page and completion scripts.
//! Command lines are parsed by `parse`, not by clap.

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, Command, ValueHint};

use super::flag::{Flag, FlagKind, Support};
use super::table::FLAGS;

const ABOUT: &str = "A durable, distributed key-value store for metadata that speaks etcd's APIs";

const DESCRIPTION: &str =
    "Starts a member of a cluster. Without flags, it is the only member, listens on \
localhost and keeps its data in default.urd.

Each flag can also be set by an environment variable: ETCD_DATA_DIR sets --data-dir. The command \
line takes precedence. The YAML file of --config-file has the names of flags as keys and \
replaces all other flags and variables.

A member exits with code 0 after SIGTERM or SIGINT, and when it was removed from its cluster; \
with 1 after an error; and with 2 if the configuration is invalid.";

#[must_use]
pub fn command() -> Command {
    let flags = FLAGS.iter().enumerate().filter_map(|(order, flag)| clap_argument(flag, order));
    Command::new("urd")
        .version(env!("CARGO_PKG_VERSION"))
        .about(ABOUT)
        .long_about(DESCRIPTION)
        .override_usage("urd [FLAGS]")
        .args(flags)
}

/// `None` for a flag that has no effect.
fn clap_argument(flag: &'static Flag, display_order: usize) -> Option<Arg> {
    let Support::Used { section, help } = flag.support else { return None };
    let arg = Arg::new(flag.name)
        .long(flag.name)
        .help(help)
        .help_heading(section.title())
        .display_order(display_order)
        .action(ArgAction::Set)
        .value_name(value_name(flag.kind))
        .value_hint(value_hint(flag.name));
    let arg = match flag.kind {
        FlagKind::Bool => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
        FlagKind::Choice(choices) => {
            // Some flags also accept an empty value, which is not offered for completion.
            let choices = choices.iter().filter(|choice| !choice.is_empty());
            arg.value_parser(PossibleValuesParser::new(choices)).hide_possible_values(true)
        }
        _ => arg,
    };
    Some(if flag.default.is_empty() { arg } else { arg.default_value(flag.default) })
}

fn value_name(kind: FlagKind) -> &'static str {
    match kind {
        FlagKind::Bool => "BOOL",
        FlagKind::Unsigned | FlagKind::Integer => "NUMBER",
        FlagKind::Milliseconds => "MILLISECONDS",
        FlagKind::Duration | FlagKind::Days => "DURATION",
        FlagKind::List | FlagKind::Choices(_) | FlagKind::Gates => "LIST",
        FlagKind::Urls => "URLS",
        FlagKind::Choice(_) => "WORD",
        FlagKind::Level => "LEVEL",
        FlagKind::Text | FlagKind::Ignored => "VALUE",
    }
}

fn value_hint(flag_name: &str) -> ValueHint {
    let ends_with = |endings: &[&str]| endings.iter().any(|ending| flag_name.ends_with(ending));
    match flag_name {
        _ if ends_with(&["-dir"]) => ValueHint::DirPath,
        _ if ends_with(&["-file", "-cert", "-key", "-cacert"]) => ValueHint::FilePath,
        _ => ValueHint::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_used_flags_are_documented() {
        let command = command();
        command.clone().debug_assert();
        let documented = command.get_arguments().filter_map(Arg::get_long);
        let used = FLAGS.iter().filter(|flag| matches!(flag.support, Support::Used { .. }));
        assert!(documented.eq(used.map(|flag| flag.name)));
    }
}

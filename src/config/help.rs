//! The texts of `--help` and `--version`.

use urd_base::version::{ETCD_VERSION, UNDERSTOOD};

use super::flag::{Flag, FlagKind, HelpSection, Support};
use super::table::FLAGS;

const USAGE: &str = "\
Urd, a durable key-value store for metadata that speaks etcd's API.

Usage:
  urd [flags]                 Start a member.
  urd --config-file FILE      Start a member with the settings of a file.
  urd gateway start [flags]   Start a TCP proxy to a cluster.
  urd grpc-proxy start [flags]
                              Start a gRPC proxy that shares watches and caches reads.
  urd completion SHELL        Print a completion script for a shell.
  urd manual DIRECTORY        Write the manual pages to a directory.
  urd --version               Print the versions of Urd and of the API.
  urd --help                  Print this help.

Flags have the form --name=value or --name value. A boolean without a value is true.
Variables set flags too: ETCD_DATA_DIR sets --data-dir. The command line takes precedence.
";

/// The text of `--version`. etcd's version comes first, because scripts use the third word of the first line with `Version`.
pub(super) fn version() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nurd Version: {}\nCluster: {UNDERSTOOD}\n",
        env!("CARGO_PKG_VERSION")
    )
}

/// The text of `--help`: the flags that Urd uses, by section, and then etcd's refused, ignored and renamed flags.
pub(super) fn help() -> String {
    let mut text = USAGE.to_owned();
    for group in HelpSection::ALL {
        text.push_str(&format!("\n{}:\n", group.title()));
        for flag in FLAGS {
            if let Support::Used { group: of, help } = flag.support
                && of == group
            {
                text.push_str(&format!("  --{}{}\n    {help}\n", flag.name, shown_default(flag)));
            }
        }
    }
    section(&mut text, "Refused, because ignoring them would cost security or data", |support| {
        match support {
            // `why` has the form "reason; advice". `--help` shows only the reason why the flag is refused.
            Support::Refused { why } => why.split("; ").next(),
            _ => None,
        }
    });
    section(&mut text, "Flags of etcd that have no effect here, except for a warning", |support| {
        match support {
            Support::Idle { why } => Some(why),
            _ => None,
        }
    });
    text.push_str("\nOld names of flags, which have the same effect as the new ones:\n");
    for flag in FLAGS {
        let new = match flag.support {
            Support::Renamed { to } => to.to_owned(),
            Support::Gate { gate } => format!("feature-gates={gate}=true"),
            _ => continue,
        };
        text.push_str(&format!("  --{}\n    Now --{new}.\n", flag.name));
    }
    section(&mut text, "Flags that etcd has removed and that have no effect here", |support| {
        match support {
            Support::Removed { why } => Some(why),
            _ => None,
        }
    });
    text
}

/// The default of a flag as `--help` shows it after the name. An empty default is shown as `''`, except for booleans, whole
/// numbers and feature gates.
fn shown_default(flag: &Flag) -> String {
    match (flag.kind, flag.default) {
        (FlagKind::Bool | FlagKind::Unsigned | FlagKind::Integer | FlagKind::Gates, "") => {
            String::new()
        }
        (_, default) => format!(" '{default}'"),
    }
}

/// Appends a section of `--help` with the flags for which `why` returns an explanation, grouped by that explanation.
fn section(text: &mut String, title: &str, why: impl Fn(Support) -> Option<&'static str>) {
    let mut reasons: Vec<(&str, Vec<&str>)> = Vec::new();
    for flag in FLAGS {
        let Some(why) = why(flag.support) else { continue };
        match reasons.iter_mut().find(|(reason, _)| *reason == why) {
            Some((_, names)) => names.push(flag.name),
            None => reasons.push((why, vec![flag.name])),
        }
    }
    text.push_str(&format!("\n{title}:\n"));
    for (reason, names) in reasons {
        for name in names {
            text.push_str(&format!("  --{name}\n"));
        }
        text.push_str(&format!("    {reason}.\n"));
    }
}

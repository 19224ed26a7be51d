//! The texts of `--help` and `--version`.

use urd_base::version::{ETCD_VERSION, FIRST, SUPPORTED_VERSIONS, VersionRange};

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

/// The text of `--version`. etcd's version comes first, because scripts use the third word of the
/// first line with `Version`. `Peers` has the protocol versions that this release uses with other
/// members, and `Cluster` the cluster versions whose data it opens.
pub(super) fn version() -> String {
    let stored = VersionRange { lowest: FIRST, ..SUPPORTED_VERSIONS };
    format!(
        "etcd Version: {ETCD_VERSION}\nurd Version: {}\nCluster: {stored}\nPeers: {SUPPORTED_VERSIONS}\n",
        env!("CARGO_PKG_VERSION")
    )
}

pub(super) fn help() -> String {
    let mut text = USAGE.to_owned();
    for section in HelpSection::ALL {
        text.push_str(&format!("\n{}:\n", section.title()));
        for flag in FLAGS {
            if let Support::Used { section: flag_section, help } = flag.support
                && flag_section == section
            {
                text.push_str(&format!("  --{}{}\n    {help}\n", flag.name, shown_default(flag)));
            }
        }
    }
    append_section(
        &mut text,
        "Refused, because ignoring them would put security or data at risk",
        |support| {
            match support {
                // `why` has the form "reason; advice".
                Support::Refused { why } => why.split("; ").next(),
                _ => None,
            }
        },
    );
    append_section(
        &mut text,
        "etcd flags that have no effect here, except for a warning",
        |support| match support {
            Support::NoEffect { why } => Some(why),
            _ => None,
        },
    );
    text.push_str("\nOld names of flags, which have the same effect as the new ones:\n");
    for flag in FLAGS {
        let replacement = match flag.support {
            Support::Renamed { to } => to.to_owned(),
            Support::ReplacedByGate { gate } => format!("feature-gates={gate}=true"),
            _ => continue,
        };
        text.push_str(&format!("  --{}\n    Now --{replacement}.\n", flag.name));
    }
    append_section(
        &mut text,
        "Flags that etcd has removed and that have no effect here",
        |support| match support {
            Support::Removed { why } => Some(why),
            _ => None,
        },
    );
    text
}

fn shown_default(flag: &Flag) -> String {
    match (flag.kind, flag.default) {
        (FlagKind::Bool | FlagKind::Unsigned | FlagKind::Integer | FlagKind::Gates, "") => {
            String::new()
        }
        (_, default) => format!(" '{default}'"),
    }
}

/// Appends a section of `--help` with the flags for which `reason_for` returns an explanation,
/// grouped by that explanation.
fn append_section(text: &mut String, title: &str, reason_for: fn(Support) -> Option<&'static str>) {
    let mut flags_by_reason: Vec<(&str, Vec<&str>)> = Vec::new();
    for flag in FLAGS {
        let Some(why) = reason_for(flag.support) else { continue };
        match flags_by_reason.iter_mut().find(|(reason, _)| *reason == why) {
            Some((_, names)) => names.push(flag.name),
            None => flags_by_reason.push((why, vec![flag.name])),
        }
    }
    text.push_str(&format!("\n{title}:\n"));
    for (reason, names) in flags_by_reason {
        for name in names {
            text.push_str(&format!("  --{name}\n"));
        }
        text.push_str(&format!("    {reason}.\n"));
    }
}

//! `diff`: lists the keys in which two sources differ.

use std::io::Write;

use clap::Args;
use urd_proto::mvccpb::KeyValue;

use super::plan::{are_equal, describe};
use super::simple_printer;
use super::source::{SOURCES_HELP, Source, SourceArgs, next_row};
use crate::failure::{Failure, succeed_or_exit};
use crate::output::BufferedOutput;
use crate::v3::client::Client;
use crate::v3::global::Global;
use crate::v3::history::quote;

/// List the keys whose value or lease differs between two revisions, backups or exports
///
/// A line with - shows the key in OLD, and one with + in NEW. The exit code is 0 only if both are
/// equal.
#[derive(Debug, Args)]
#[command(after_help = SOURCES_HELP)]
pub(crate) struct DiffArgs {
    /// The first source
    old: Source,
    /// The second source
    #[arg(default_value = "now")]
    new: Source,
    #[command(flatten)]
    sources: SourceArgs,
    /// Print each value instead of its size
    #[arg(long)]
    values: bool,
}

pub(crate) async fn run(global: &Global, args: DiffArgs) -> Result<(), Failure> {
    if args.old == args.new {
        return Err(Failure::bad_arguments("both sources are the same: name two"));
    }
    let (printer, client) = (simple_printer(global)?, Client::new(global)?);
    let mut sources =
        [args.sources.open(&args.old, &client)?, args.sources.open(&args.new, &client)?];
    let (mut out, mut differs) = (BufferedOutput::default(), false);
    while let Some((key, [old, new])) = next_row(&mut sources).await? {
        if are_equal(old.as_ref(), new.as_ref()) {
            continue;
        }
        differs = true;
        for (sign, pair) in [('-', old), ('+', new)] {
            let Some(KeyValue { value, lease, .. }) = pair else { continue };
            let value =
                if args.values { quote(printer, &value) } else { format!("{} bytes", value.len()) };
            writeln!(out.buffer()?, "{sign} {} {}", quote(printer, &key), describe(&value, lease))?;
        }
    }
    out.finish()?;
    succeed_or_exit(!differs, 1)
}

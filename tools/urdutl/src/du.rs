//! `urdutl du`: what takes the space in a snapshot.

use std::io::Write;
use std::path::PathBuf;

use urd_formats::etcd;
use urd_tools::usage::{self, UsageArgs};

use crate::backup::{self, MissingLog};
use crate::failure::Failure;
use crate::output::Format;

/// Show which prefixes and keys take the space in a snapshot of Urd or etcd
///
/// Sizes are those of the records in the file, whose values are not compressed. The command needs
/// about 40 bytes of memory for each version of a key. The data of a stopped Urd member is first
/// converted to a snapshot in memory.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A snapshot, or member/snap/db of a stopped member
    file: PathBuf,
    #[command(flatten)]
    usage: UsageArgs,
}

pub(crate) fn run(args: &Args, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let database = backup::open(&args.file, MissingLog::Refuse)?;
    let measured = etcd::usage::measure(&database, args.usage.request())
        .map_err(|error| backup::file_failure(&args.file, error))?;
    match format {
        Format::Json => writeln!(out, "{}", usage::json(&measured))?,
        _ => write!(out, "{}", usage::text(&measured))?,
    }
    Ok(())
}

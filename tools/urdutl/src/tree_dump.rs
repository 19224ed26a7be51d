//! `urdutl tree dump`: every version of every key in the checkpoint.

use std::ffi::OsString;
use std::io::{self, Write};
use std::ops::ControlFlow;

use urd_store::{StoredVersion, for_each_version};

use crate::failure::Failure;
use crate::member::{Directories, OfflineMember};
use crate::show;

/// Print the store's applied index, revisions and key count, then each version of each key, the newest version first
///
/// Values are printed as their lengths. Versions that a running compaction has not removed yet are included.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    directories: Directories,
    /// Print only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Print only the keys, each once, also deleted ones
    #[arg(long)]
    keys_only: bool,
    /// Apply the log's committed entries first, in memory
    #[arg(long)]
    replay: bool,
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let member = OfflineMember::open(&args.directories)?;
    let store = if args.replay { member.replayed()? } else { member.store()? };
    let view = store.view();
    if !args.keys_only {
        writeln!(
            out,
            "applied index {} term {}, revision {}, compacted {}, swept {}, {} live keys",
            view.applied(),
            view.term(),
            view.revision(),
            view.compacted(),
            view.finished_compaction(),
            view.live_keys()
        )?;
    }
    let mut last = None;
    let ended = for_each_version(&view, args.prefix.as_encoded_bytes(), |version| {
        let written = if !args.keys_only {
            write_version(&version, out)
        } else if last.as_ref() != Some(&version.key) {
            writeln!(out, "{}", show::key(&version.key))
        } else {
            Ok(())
        };
        last = Some(version.key);
        written.map_or_else(ControlFlow::Break, ControlFlow::Continue)
    })?;
    ended.break_value().map_or(Ok(()), |error| Err(error.into()))
}

fn write_version(version: &StoredVersion<'_>, out: &mut impl Write) -> io::Result<()> {
    write!(out, "{} mod={}.{}", show::key(&version.key), version.mod_revision, version.sub)?;
    match &version.value {
        None => writeln!(out, " deleted"),
        Some(it) => writeln!(
            out,
            " create={} version={} lease={:x} value={} bytes",
            it.create_revision,
            it.version,
            it.lease.0,
            it.value.len()
        ),
    }
}

//! `urdutl hashkv`: the hash by which members compare their data.

use std::io::Write;
use std::path::{Path, PathBuf};

use serde_json::json;
use urd_base::ids::Revision;
use urd_formats::etcd::restore;

use crate::backup;
use crate::failure::Failure;
use crate::member::{Directories, OfflineMember, check_store};
use crate::output::{self, Format, Row};

/// Print HashKV of a backup, or the HashKV that a server would return after starting from a data directory
///
/// With --data-dir, the log is applied up to its commit index, or to its end if the member is the only voter.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A backup, or member/snap/db of a stopped member
    #[arg(required_unless_present = "data_dir", conflicts_with_all = ["data_dir", "wal_dir", "checkpoint_only"])]
    file: Option<PathBuf>,
    /// The data directory, as the server's --data-dir
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The log's directory, if the server has --wal-dir [default: in the data directory]
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Highest revision to include; 0 means the newest
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..))]
    rev: i64,
    /// Ignore the log, and hash only the checkpoint
    #[arg(long)]
    checkpoint_only: bool,
}

pub(crate) fn run(args: &Args, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    if let Some(file) = &args.file {
        return Ok(of_file(file, args.rev)?.print(format, out)?);
    }
    let format = format.of_document()?;
    let data_dir = args.data_dir.clone().expect("invariant: clap requires it without a file");
    let member = OfflineMember::open(&Directories { data_dir, wal_dir: args.wal_dir.clone() })?;
    let store = if args.checkpoint_only { member.store()? } else { member.replayed()? };
    check_store(&store)?;
    let found = store.view().hash_kv(Revision(args.rev))??;
    let hash = json!({
        "hash": found.hash,
        "hash_revision": found.revision.0,
        "compact_revision": found.compact_revision.0,
    });
    Ok(output::print(&hash, format, out)?)
}

fn of_file(file: &Path, rev: i64) -> Result<Row, Failure> {
    let store = restore::read(&backup::open(file, false)?, 0);
    let found =
        store.map_err(|error| backup::failure(file, error))?.view().hash_kv(Revision(rev))??;
    let hash = found.hash;
    let revision = found.revision;
    let compacted = found.compact_revision;
    let named = |names: [&'static str; 3]| {
        let values = [hash.to_string(), revision.to_string(), compacted.to_string()];
        names.into_iter().zip(values).collect()
    };
    Ok(Row {
        columns: named(["HASH", "HASH REVISION", "COMPACT REVISION"]),
        fields: named(["Hash", "Hash revision", "Compact revision"]),
        json: format!(
            r#"{{"hash":{hash},"hashRevision":{revision},"compactRevision":{compacted}}}"#
        ),
    })
}

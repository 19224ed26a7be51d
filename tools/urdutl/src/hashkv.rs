//! `urdutl hashkv`: the hash by which members compare their data.

use std::io::Write;
use std::path::{Path, PathBuf};

use serde_json::json;
use urd_base::ids::Revision;
use urd_formats::etcd::restore;

use crate::backup::{self, MissingLog};
use crate::failure::Failure;
use crate::member::{Directories, OfflineMember, check_store};
use crate::output::{self, Format, Row};

/// Print HashKV of a backup, or the HashKV that a server would return after starting from a data
/// directory
///
/// With --data-dir, the log is applied up to its commit index, or to its end if the member is the
/// only voter.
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
        return Ok(hash_of_backup(file, args.rev)?.print(format, out)?);
    }
    let format = format.require_simple_or_json()?;
    let data_dir = args.data_dir.clone().expect("invariant: clap requires it without a file");
    let member = OfflineMember::open(&Directories { data_dir, wal_dir: args.wal_dir.clone() })?;
    let store =
        if args.checkpoint_only { member.checkpoint_store()? } else { member.replayed_store()? };
    check_store(&store)?;
    let hash_kv = store.view().hash_kv(Revision(args.rev))??;
    let document = json!({
        "hash": hash_kv.hash,
        "hash_revision": hash_kv.revision.0,
        "compact_revision": hash_kv.compact_revision.0,
    });
    Ok(output::print(&document, format, out)?)
}

/// Loads the whole backup into memory.
fn hash_of_backup(file: &Path, rev: i64) -> Result<Row, Failure> {
    let store = restore::read(&backup::open(file, MissingLog::Refuse)?);
    let hash_kv = store
        .map_err(|error| backup::file_failure(file, error))?
        .view()
        .hash_kv(Revision(rev))??;
    let hash = hash_kv.hash;
    let revision = hash_kv.revision;
    let compact_revision = hash_kv.compact_revision;
    let label_values = |names: [&'static str; 3]| {
        let values = [hash.to_string(), revision.to_string(), compact_revision.to_string()];
        names.into_iter().zip(values).collect()
    };
    Ok(Row {
        columns: label_values(["HASH", "HASH REVISION", "COMPACT REVISION"]),
        fields: label_values(["Hash", "Hash revision", "Compact revision"]),
        json: format!(
            r#"{{"hash":{hash},"hashRevision":{revision},"compactRevision":{compact_revision}}}"#
        ),
    })
}

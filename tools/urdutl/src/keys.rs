//! `urdutl keys`: the keys of a snapshot or an archive, as `urdctl export` prints them.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use futures_lite::future::block_on;
use prost::Message;
use urd_formats::archive::UtcTime;
use urd_formats::etcd::snapshot::{has_hash, verify};
use urd_formats::{archive, etcd};
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use urd_proto::keys::prefix_end;
use urd_start::new_member::checkpoint_if_full;
use urd_store::{RangeScan, RangeStep, Store};
use urd_tools::export::{Boundary, write_line};
use urd_wal::disk::plain::PlainDisk;

use crate::archive::restore_target;
use crate::archive_location::{open_archive, warn_of_skipped};
use crate::archive_log::{create_scratch, scratch_failure};
use crate::backup::{self, MissingLog, file_failure};
use crate::failure::Failure;

const STEP_BYTES: usize = 1 << 20;

/// Print the keys of a snapshot or an archive, in the format of `urdctl export`
///
/// The command restores the backup in a temporary directory, which needs space for a copy of the
/// data; set TMPDIR to choose its location.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A snapshot of Urd or etcd
    #[arg(long, value_name = "FILE", required_unless_present = "archive")]
    #[arg(conflicts_with_all = ["archive", "identity", "timeline", "time"])]
    snapshot: Option<PathBuf>,
    /// A member's --archive-dir or a copy of it, or the cluster's --archive-url
    #[arg(long, value_name = "DIR|URL")]
    archive: Option<PathBuf>,
    /// A file with the private key that decrypts the archive
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// The archive's timeline [default: the newest descendant]
    #[arg(long, value_name = "NAME")]
    timeline: Option<String>,
    /// Print only the keys that begin with this
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Print the keys as of this revision [default: the newest]
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Print the archive's keys as of this time, like 2026-03-01T12:00:00Z
    #[arg(long, value_parser = UtcTime::parse, conflicts_with = "revision")]
    time: Option<UtcTime>,
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let scratch = create_scratch().map_err(scratch_failure)?;
    let disk = PlainDisk::open(scratch.path()).map_err(scratch_failure)?;
    let (store, revision) = match (&args.snapshot, &args.archive) {
        (Some(file), _) => (restore_snapshot(file, &disk)?, args.revision.unwrap_or(0)),
        (None, Some(location)) => (restore_archive(args, location, disk)?, 0),
        (None, None) => unreachable!("invariant: clap requires one of them"),
    };
    let prefix = args.prefix.as_encoded_bytes();
    let key = if prefix.is_empty() { vec![0] } else { prefix.to_vec() }.into();
    let request =
        RangeRequest { key, range_end: prefix_end(prefix), revision, ..Default::default() };
    let mut scan = RangeScan::new(store.view(), &request)??;
    Boundary::Begin.write(out)?;
    loop {
        let mut encoded = BytesMut::new();
        let step = scan.step(STEP_BYTES, &mut encoded)?;
        let part = RangeResponse::decode(encoded.freeze()).expect("invariant: a scan encodes that");
        part.kvs.iter().try_for_each(|pair| write_line(pair, out))?;
        if step != RangeStep::More {
            return Ok(Boundary::End.write(out)?);
        }
    }
}

fn restore_snapshot(file: &Path, disk: &PlainDisk) -> Result<Store, Failure> {
    let database = backup::open(file, MissingLog::Refuse)?;
    let checked = if has_hash(&database) { verify(&database) } else { database.check() };
    let build = |()| etcd::restore::build(&database, 0, |engine| checkpoint_if_full(engine, disk));
    checked.and_then(build).map_err(|error| file_failure(file, error))
}

fn restore_archive(args: &Args, location: &Path, disk: PlainDisk) -> Result<Store, Failure> {
    let source =
        open_archive(location, args.identity.as_deref())?.with_timeline(args.timeline.clone());
    let target = restore_target(&source, args.revision, args.time)?;
    warn_of_skipped(&source);
    Ok(block_on(archive::restore::restore(&source, target, disk))?.store)
}

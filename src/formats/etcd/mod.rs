//! etcd's file formats.
//!
//! - [`bolt`]: the pages of a bbolt database. etcd 3 keeps its data in one (`member/snap/db`), and
//!   a snapshot is a copy of it.
//! - [`buckets`]: the database's buckets, with the keys and values in them.
//! - [`conversion`]: builds a store from the database of a running etcd.
//! - [`export`]: Urd's own data as a snapshot file.
//! - [`history`]: the origin and the timeline in such a file.
//! - [`import`]: a stopped member's data: its database, [log](wal), [`.snap`](snap) file and [v2
//!   keys](v2).
//! - [`new_member`]: writes a data directory for etcd.
//! - [`snapshot`]: a snapshot file, which is a database with its SHA-256 at the end.
//! - [`tail`]: translates uncommitted entries of Urd's log for etcd's.
//! - [`restore`]: builds a store from a database.
//!
//! The formats are those of etcd 3.4 to 3.7.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use thiserror::Error;
use urd_store::{Damage, StoreFault};
use urd_wal::disk::ReadDisk;
use urd_wal::disk::read_only::ReadOnlyDisk;

pub mod bolt;
pub mod buckets;
pub mod conversion;
pub mod export;
pub mod history;
pub mod import;
pub mod new_member;
pub mod restore;
pub mod snap;
pub mod snapshot;
pub mod tail;
pub mod usage;
pub mod v2;
pub mod wal;

/// Why a file of etcd cannot be read. The caller adds the path.
#[derive(Debug, Error)]
pub enum EtcdFileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "a running etcd uses this file: take a snapshot with `etcdctl snapshot save`, or stop that etcd"
    )]
    InUse,
    /// The file is not a bbolt database of etcd, or its beginning is missing.
    #[error("not an etcd database: {0}")]
    NotEtcd(String),
    #[error("truncated: {found} bytes, but its database has {expected}")]
    CutShort { found: u64, expected: u64 },
    #[error("damaged: page {page}: {reason}")]
    Page { page: u64, reason: String },
    #[error("damaged: bucket {bucket}, key {key}: {reason}")]
    Record { bucket: &'static str, key: String, reason: String },
    /// The restored store fails its consistency check, which is a bug.
    #[error(transparent)]
    Store(#[from] StoreFault),
    #[error("write the checkpoint: {0}")]
    Write(io::Error),
    /// `--bump-revision` would exceed the given revision, the highest that a restored store may
    /// have.
    #[error("the revision would be beyond {0}, the highest that a restored store may have")]
    BumpTooFar(u64),
    #[error(
        "no hash at the end of the file: it is truncated, or not a snapshot. A database that was copied from a stopped member's data \
         directory never has one: read it with urdutl's --skip-hash-check"
    )]
    NoHash,
    #[error("damaged: its SHA-256 is {found}, the one at its end {expected}")]
    WrongHash { found: String, expected: String },
}

/// The system refuses to list a directory or to read a file.
#[derive(Debug, Error)]
#[error("cannot read {}: {source}", path.display())]
pub struct Unreadable {
    pub path: PathBuf,
    pub source: io::Error,
}

/// The sorted paths of the files in `directory` with a name that `is_wanted` accepts.
fn list_files(
    directory: &Path,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<PathBuf>, Unreadable> {
    let list = || -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(&is_wanted) {
                files.push(entry.path());
            }
        }
        files.sort_unstable();
        Ok(files)
    };
    list().map_err(|source| Unreadable { path: directory.to_owned(), source })
}

/// Maps a whole file into memory, read-only.
fn map_file(path: &Path) -> Result<Bytes, Unreadable> {
    let open = || {
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| io::Error::other("the file's name is not UTF-8"))?;
        let disk = ReadOnlyDisk::new(path.parent().unwrap_or(Path::new("")));
        disk.map(name, 0..fs::metadata(path)?.len())
    };
    open().map(Bytes::from_owner).map_err(|source| Unreadable { path: path.to_owned(), source })
}

impl From<Box<Damage>> for EtcdFileError {
    fn from(damage: Box<Damage>) -> Self {
        Self::Store(damage.into())
    }
}

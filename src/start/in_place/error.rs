//! Why the data of an etcd are not taken over. They are unchanged after each of these errors.

use std::path::PathBuf;

use thiserror::Error;
use urd_formats::etcd::import::ImportError;
use urd_store::Damage;

use crate::data_dir::DataDirError;
use crate::new_member::error::NewMemberError;

const MEGABYTE: u64 = 1_000_000;

#[derive(Debug, Error)]
pub enum InPlaceError {
    #[error(
        "etcd is still running on the data directory {0}: stop it, and start again. Nothing was changed"
    )]
    EtcdRuns(PathBuf),
    #[error(
        "not enough free space to take over the data of etcd: {path} has {} MB free, and about {} MB are needed, because \
         etcd's files are kept. Free some space, or enlarge the volume. Nothing was changed",
        free / MEGABYTE,
        needed.div_ceil(MEGABYTE)
    )]
    NoSpace { path: PathBuf, free: u64, needed: u64 },
    #[error(
        "cannot take over the data of etcd: its database {path} is missing. Give the --data-dir that etcd had. To begin without \
         data, move the directory `member` and etcd's log in {log} away. Keep that log, because it may have the only copy of some \
         writes"
    )]
    NoDatabase { path: PathBuf, log: PathBuf },
    #[error(
        "cannot take over the data of etcd: there is a database, but no log in {0}. Give the --wal-dir that etcd had. If the \
         database is a backup, make a data directory from it with `urdutl snapshot restore --skip-hash-check`"
    )]
    NoLog(PathBuf),
    #[error(
        "cannot take over the data of etcd: the log in {0} does not name its member. Move the data directory and any --wal-dir \
         away, and then restore a snapshot or replace the member"
    )]
    NoOwner(PathBuf),
    #[error(
        "cannot take over the data of etcd, which is unchanged: {0}. If files are damaged or lost, move the data directory and \
         any --wal-dir away, and then restore a snapshot or replace the member"
    )]
    Read(Box<ImportError>),
    /// The files are sound, and the error has the remedy.
    #[error("cannot take over the data of etcd, which is unchanged: {0}")]
    Replay(Box<ImportError>),
    #[error("cannot take over the data of etcd, which is unchanged: {0}")]
    Write(Box<NewMemberError>),
}

impl From<ImportError> for InPlaceError {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::NoLog(path) => Self::NoLog(path),
            ImportError::UnknownOutcome { .. } | ImportError::OtherRelease { .. } => {
                Self::Replay(Box::new(error))
            }
            error => Self::Read(Box::new(error)),
        }
    }
}

impl From<NewMemberError> for InPlaceError {
    fn from(error: NewMemberError) -> Self {
        Self::Write(Box::new(error))
    }
}

impl From<DataDirError> for InPlaceError {
    fn from(error: DataDirError) -> Self {
        NewMemberError::from(error).into()
    }
}

impl From<Box<Damage>> for InPlaceError {
    fn from(damage: Box<Damage>) -> Self {
        NewMemberError::from(damage).into()
    }
}

//! Why an old directory cannot be converted, with the remedy.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

#[derive(Debug, Error)]
pub enum UpgradeError {
    #[error("{context} {path}: {source}")]
    Io { context: &'static str, path: PathBuf, source: io::Error },
    #[error(
        "{at} has the data of two members: that of an earlier release of Urd ({at}/identity.json, \
         {at}/tree and {at}/wal), and {}. Move away either these three or the data in {at}/member",
        other.display(),
        at = data_dir.display()
    )]
    BesideFlat { data_dir: PathBuf, other: PathBuf },
    #[error("{state} has the data of an Urd member, and {other} has other data")]
    BesideMember { state: PathBuf, other: PathBuf },
    #[error("{owner} marks the log of another member than that of {state}")]
    OtherLog { owner: PathBuf, state: PathBuf },
    #[error(
        "{0} is a mount point, so the member's files cannot move to member/snap and member/wal. Mount that disk outside of \
         `member`, and put a symbolic link to it in this place. Nothing was changed"
    )]
    MountPoint(PathBuf),
    #[error("a server was interrupted while it moved the files in {0} to `member`: start it again")]
    Moving(PathBuf),
}

pub(crate) fn io_error(context: &'static str, path: &Path, source: io::Error) -> UpgradeError {
    UpgradeError::Io { context, path: path.to_owned(), source }
}

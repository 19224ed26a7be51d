//! Why a data directory cannot be used, with the remedy.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;
use urd_base::version::NEWER;

use crate::system::FileError;

/// Why a data directory cannot be used.
#[derive(Debug, Error)]
pub enum DataDirError {
    #[error(
        "data directory {0} is in use by another server: stop that one, or choose another --data-dir"
    )]
    InUse(PathBuf),
    #[error(
        "log directory {0} is in use by another server: stop that one, or choose another --wal-dir"
    )]
    LogInUse(PathBuf),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{path}: format {found}, this binary reads format {known}: {NEWER}")]
    Newer { path: PathBuf, found: u64, known: u32 },
    #[error(
        "{path}: {what}; restore the file from a backup, or start with an empty data directory"
    )]
    Identity { path: PathBuf, what: String },
    #[error(
        "{0} holds a member's log or checkpoint, but the data directory has no identity.json for it: restore that from a \
         backup, or move these files away"
    )]
    LogWithoutIdentity(PathBuf),
    #[error(
        "{} holds no log, but a member was started with this data directory: {}. If the log is lost, restore both \
         directories from a backup, or remove the member from its cluster and add it again with empty ones",
        directory.display(),
        where_else(other)
    )]
    NoLog { directory: PathBuf, other: Option<PathBuf> },
    #[error(
        "{} marks the log of another member than the one in {}: give the --wal-dir of that member, or put its log back (a \
         start without `member` moves it to .replaced-TIME there). If the log is the right one, remove this file",
        owner.display(),
        state.display()
    )]
    OtherLog { owner: PathBuf, state: PathBuf },
    #[error(
        "{at} has the data of two members: those of an earlier release of Urd ({at}/identity.json, {at}/tree and {at}/wal), \
         and {}. Move away either these three or the data in {at}/member",
        other.display(),
        at = data_dir.display()
    )]
    BesideFlat { data_dir: PathBuf, other: PathBuf },
    #[error(
        "{} has the data of a member of Urd, and {} has other data. To restore a backup, replace the whole directory `member`; \
         to keep the member, move the other data away",
        state.display(),
        other.display()
    )]
    BesideMember { state: PathBuf, other: PathBuf },
    #[error(
        "a server was interrupted while it moved the files in {0} to member/urd: start it again"
    )]
    Moving(PathBuf),
    #[error(
        "the end of the log is lost: {lost}. A file of the log was removed, overwritten or replaced by an older copy, and \
         acknowledged writes are missing. Put the file back, or remove the member from its cluster and add it again with empty \
         directories, or restore a backup. To start the last member of a cluster without these writes, remove {}",
        record.display()
    )]
    LostLogEnd { record: PathBuf, lost: urd_wal::LostEnd },
    #[error(
        "{directory} is not empty ({}), and holds no member of Urd: begin with an empty directory, or move these files \
         away",
        listed(names)
    )]
    NotEmpty { directory: PathBuf, names: Vec<String> },
}

fn where_else(other: &Option<PathBuf>) -> String {
    match other {
        Some(other) => format!("{} holds one, so leave out --wal-dir", other.display()),
        None => "give the --wal-dir of its first start, and mount its disk".to_owned(),
    }
}

/// Joins the first few names for an error message, and counts the rest.
pub fn listed(names: &[String]) -> String {
    const SHOWN: usize = 5;
    let mut text = names.iter().take(SHOWN).map(String::as_str).collect::<Vec<_>>().join(", ");
    if names.len() > SHOWN {
        text.push_str(&format!(" and {} more", names.len() - SHOWN));
    }
    text
}

pub fn io_error(context: &'static str, path: &Path, source: io::Error) -> DataDirError {
    FileError::new(context, path, source).into()
}

//! Why a data directory cannot be used, with the remedy.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;
use urd_base::version::NEWER;
use urd_system::FileError;
use urd_upgrade::UpgradeError;

#[derive(Debug, Error)]
pub enum DataDirError {
    #[error(
        "data directory {0} is in use by another server: stop that one, or choose another --data-dir. To back up a running \
         member, use `urdctl snapshot save`"
    )]
    InUse(PathBuf),
    #[error(
        "log directory {0} is in use by another server: stop that one, or choose another --wal-dir"
    )]
    LogInUse(PathBuf),
    #[error(
        "data directory {0} was exchanged during startup, as when its volume is mounted: start the member again"
    )]
    Exchanged(PathBuf),
    #[error(
        "both {0} and {1} hold a member's data: choose one with --data-dir, or move the other away"
    )]
    TwoDefaults(PathBuf, PathBuf),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{path}: format {found}, this binary reads format {known}: {NEWER}")]
    Newer { path: PathBuf, found: u64, known: u32 },
    #[error(
        "{path}: {what}; restore the file from a backup, or move the data directory away, and then replace the member or restore \
         a snapshot"
    )]
    Identity { path: PathBuf, what: String },
    #[error(
        "{0} holds a member's log or checkpoint, but member/snap has no identity.json for it. A \
         member needs both `snap` and `wal`: move what is left of them away, including these \
         files. Then put both back from the same backup, or begin without data"
    )]
    LogWithoutIdentity(PathBuf),
    #[error(
        "{0} is only a link or a note, and the member's files are missing. A backup needs member/snap/urd, or member/urd if \
         the link leads there. Put the whole backup in place, or move member/snap and member/wal away to begin without data"
    )]
    OnlyLink(PathBuf),
    #[error(
        "{} holds no log, but a member was started with this data directory: {}. A member needs \
         both `snap` and `wal`. If the log is lost, move member/snap away and keep it. Then put \
         both back from the same backup, or remove the member from its cluster and add it again. \
         As a last resort, `urdutl snapshot restore --without-log` on the old snap/db recovers \
         the data up to the last checkpoint",
        directory.display(),
        missing_log_remedy(other)
    )]
    NoLog { directory: PathBuf, other: Option<PathBuf> },
    #[error(
        "{} marks the log of another member, restore or start than that of {}: take `snap` and `wal` from the same copy, or give \
         this member's --wal-dir (a log that was set aside is in .replaced-TIME there). If the log is the right one, remove \
         this file",
        owner.display(),
        state.display()
    )]
    OtherLog { owner: PathBuf, state: PathBuf },
    #[error(
        "a copy was laid over other files of a member, and the checkpoint in {0} does not belong to its log. Move \
         member/snap and member/wal (or the log in --wal-dir) away, and copy both again from one backup. If the last refresh of \
         your only backup was interrupted, move log-end and all but one matching pair of paired-* and urd-*.wal out of a copy of it"
    )]
    Overlaid(PathBuf),
    #[error(
        "a copy was laid over only one of member/snap and the log: {0} has no partner in the other. If that was an interrupted \
         refresh of a backup, and a complete one has followed, move this file away. Otherwise move member/snap and the log away, \
         and copy both from one backup"
    )]
    PartlyOverlaid(PathBuf),
    #[error(
        "a copy was laid over a longer log, and has replaced files in member/snap. That log has \
         later writes, or writes from a recovery drill or from before a restore. To start with \
         the data of the copy alone, move these files out of {}: {}",
        log.display(),
        later_segments.join(" ")
    )]
    OlderCopyOnTop { log: PathBuf, later_segments: Vec<String> },
    #[error(
        "the copy is incomplete: the files in {} were copied from a member that was running, or \
         had not stopped cleanly. Take another copy, best of a stopped member, or use `etcdctl \
         snapshot save`. Startup found: {found}",
        member.display()
    )]
    IncompleteCopy { member: PathBuf, found: String },
    #[error(
        "{} has the data of an Urd member, and {} has other data. To restore a backup, move \
         `member` away before you copy it in; to keep the member, move the other data away (in \
         member/snap and member/wal, only etcd's files: db, *.snap and 0*.wal). If a backup has \
         both because it was refreshed in place after a migration, Urd's data are the newer ones",
        state.display(),
        other.display()
    )]
    BesideMember { state: PathBuf, other: PathBuf },
    #[error(transparent)]
    Upgrade(UpgradeError),
    #[error(
        "the end of the log is lost: {lost}. A file of the log was removed, overwritten or replaced by an older copy, and \
         acknowledged writes are missing. Put the file back. Otherwise move the member's directories away, and restore a backup, \
         or remove the member from its cluster and add it again. To start the last member of a cluster without these writes, \
         use --force-new-cluster once, so that it skips their revisions, after you remove {}",
        record.display()
    )]
    LostLogEnd { record: PathBuf, lost: urd_wal::LostEnd },
    #[error(
        "{directory} is not empty ({}), and holds no member of Urd: start with an empty \
         directory, or move these files away",
        listed(names)
    )]
    NotEmpty { directory: PathBuf, names: Vec<String> },
}

/// Refusals that a current directory can get too have the same texts and remedies.
impl From<UpgradeError> for DataDirError {
    fn from(error: UpgradeError) -> Self {
        match error {
            UpgradeError::Io { context, path, source } => io_error(context, &path, source),
            UpgradeError::BesideMember { state, other } => Self::BesideMember { state, other },
            UpgradeError::OtherLog { owner, state } => Self::OtherLog { owner, state },
            other => Self::Upgrade(other),
        }
    }
}

/// The advice for a missing log. `default_log` is the default directory of the log, if that has
/// one.
fn missing_log_remedy(default_log: &Option<PathBuf>) -> String {
    match default_log {
        Some(default_log) => format!("{} holds one, so leave out --wal-dir", default_log.display()),
        None => "put the log back, or give the --wal-dir of its first start and mount its disk"
            .to_owned(),
    }
}

/// Joins the first few names for an error message, and counts the rest.
pub fn listed(names: &[String]) -> String {
    const SHOWN: usize = 5;
    match names.len() {
        ..=SHOWN => names.join(", "),
        count => format!("{} and {} more", names[..SHOWN].join(", "), count - SHOWN),
    }
}

pub fn io_error(context: &'static str, path: &Path, source: io::Error) -> DataDirError {
    FileError::new(context, path, source).into()
}

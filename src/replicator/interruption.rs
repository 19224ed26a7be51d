//! The reasons for which an attempt to copy from etcd ends.

use std::path::PathBuf;

use urd_base::history::ClusterHistory;
use urd_base::ids::Revision;
use urd_formats::etcd::EtcdFileError;
use urd_rpc::status::Status;
use urd_store::Damage;

use urd_api::migration::SourceFault;

pub(crate) type UntilInterrupted = Result<std::convert::Infallible, Interruption>;

/// Why copying from etcd is interrupted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Interruption {
    #[error("this member is not the leader")]
    NotLeading,
    #[error("the migration has ended")]
    MigrationAborted,
    #[error("the migration has entered another phase")]
    PhaseChanged,
    #[error("etcd has compacted revisions that have not been copied yet")]
    Compacted,
    #[error("etcd: {}", .0.message)]
    Etcd(Status),
    #[error(transparent)]
    Damaged(Box<Damage>),
    #[error("etcd has closed the stream")]
    Closed,
    #[error("etcd is at revision {found}, but {copied} was copied already: it has lost data")]
    Lost { found: Revision, copied: Revision },
    #[error(
        "the source has {found}, which does not continue revision {copied} of {recorded}: it was restored or replaced. This \
         cluster keeps its copy. Each may have changes that the other lacks; see `urdctl doctor`"
    )]
    OtherHistory { found: Box<ClusterHistory>, recorded: Box<ClusterHistory>, copied: Revision },
    #[error(
        "the source was restored or replaced at some point, so it may not continue revision {copied}. This cluster keeps its \
         copy, and does not follow it. Compare both, because each may have changes that the other lacks; see `urdctl doctor`"
    )]
    Diverged { copied: Revision },
    #[error(
        "the source is at revision {found}, but this incomplete copy has reached {copied}: unless the source only lags, start a \
         new cluster with empty data directories"
    )]
    BehindFirstCopy { found: Revision, copied: Revision },
    #[error("etcd has newer revisions, but its watch does not report them")]
    Silent,
    #[error("{0}")]
    Refused(String),
    #[error("snapshot of etcd: {0}")]
    Snapshot(#[from] EtcdFileError),
    #[error("file {path} for the snapshot of etcd: {error}")]
    File { path: PathBuf, error: std::io::Error },
    #[error(
        "the leader needs {missing_mib} MiB more to save the old data before it copies the source \
         again: free that much, or run `urdctl snapshot save` elsewhere and then \
         `touch {path:?}` on the leader"
    )]
    NoRoomToSave { path: PathBuf, missing_mib: u64 },
    #[error(
        "copying the source again needs {needed_mib} MiB free on every member: free that much, \
         starting with {first}"
    )]
    NoRoomToCopy { needed_mib: u64, first: &'static str },
}

impl From<Status> for Interruption {
    fn from(status: Status) -> Self {
        Self::Etcd(status)
    }
}

impl Interruption {
    pub(crate) fn fault(&self) -> Option<SourceFault> {
        matches!(self, Self::NoRoomToSave { .. } | Self::NoRoomToCopy { .. })
            .then_some(SourceFault::NoRoomToCopy)
    }
}

//! Fatal errors of the driver.

use thiserror::Error;
use urd_base::ids::MemberId;
use urd_store::Damage;
use urd_store::command::DecodeError;

use super::entry::MalformedRecord;

/// Why the member must stop. A retry would fail again.
#[derive(Debug, Error)]
pub enum Fatal {
    #[error(transparent)]
    Record(#[from] MalformedRecord),
    #[error("log entry {index} cannot be applied: {source}")]
    InvalidEntry { index: u64, source: InvalidEntry },
    #[error("read the log: {0}")]
    Read(#[from] urd_wal::ReadError),
    /// A file of the store is damaged. An entry may be applied in part, so the store must not be
    /// used again.
    #[error(transparent)]
    Damaged(#[from] Box<Damage>),
    /// The log refused a write that raft depends on.
    #[error("append to the log: {0}")]
    Append(#[from] urd_wal::AppendError),
    /// Log and checkpoint do not belong together.
    #[error(
        "the log holds entries {first} to {last}, but {what} is {found}: the log or the checkpoint was lost or replaced by an \
         older copy; put it back. Otherwise move the data directory away, and restore a backup, or remove this member from the \
         cluster and add it again"
    )]
    Gap {
        first: u64,
        last: u64,
        /// A description of the index that the log lacks, such as "the commit index".
        what: &'static str,
        found: u64,
    },
    /// This member has lost entries that it had acknowledged.
    #[error(
        "this member has acknowledged log entry {known} to leader {leader}, but its log ends with entry {last}: the log was lost \
         or replaced by an older copy; remove this member from the cluster, move its data directory away, and add it again"
    )]
    Lost { leader: MemberId, known: u64, last: u64 },
    /// The leader has a different entry at a committed index. The text begins with etcd's words for
    /// a failed initial corruption check, since this error may come before that check.
    #[error(
        "found data inconsistency with peers: leader {leader} has a different log entry {index}, but entries up to {committed} \
         are committed here: the two members have logs of different clusters, or a member runs on an older copy of its directory: \
         see docs/operating/histories.md. Remove the member with the wrong data from the cluster, move its directories away, and add it \
         again"
    )]
    Diverged { leader: MemberId, index: u64, committed: u64 },
    #[error("unexpected error from raft-rs: {0}; this is a bug, please report it")]
    Raft(#[from] raft::Error),
}

impl Fatal {
    /// Whether the log is intact, but needs a newer release.
    #[must_use]
    pub fn is_newer(&self) -> bool {
        match self {
            Self::Record(record) => record.is_from_newer_release,
            Self::InvalidEntry { source: InvalidEntry::Batch(error), .. } => error.is_newer(),
            _ => false,
        }
    }
}

/// Why no member can apply an entry.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum InvalidEntry {
    #[error(transparent)]
    Batch(#[from] DecodeError),
    #[error(
        "a membership change must be the only request in its entry, and the entry an EntryConfChangeV2"
    )]
    Misplaced,
    #[error("its term is lower than the term of the entry before it")]
    Term,
}

//! Recognizes a member that was reverted, and is taken over again before etcd has used its files.
//!
//! The other members may never have been reverted. They know this member's disk and log, so it keeps both. Once etcd has voted or
//! taken an entry, the members are those of etcd, and get a new history together.

use std::fs;
use std::path::Path;

use urd_formats::etcd::wal::message::{Owner, Position};
use urd_member::admission::DirectoryIdentity;

use crate::admission::disk_file;
use crate::data_dir::{DataDirError, replace};

const REVERTED_AT_FILE: &str = "reverted-at";

/// The parts of a member's raft state that change when it takes part in a cluster.
pub(super) struct RaftEnd {
    pub(super) owner: Owner,
    pub(super) term: u64,
    pub(super) vote: u64,
    pub(super) last: Position,
}

impl RaftEnd {
    /// The ids, term, vote and last entry as a line of text. It is saved when a member goes back from Urd to etcd. If it is
    /// unchanged when the member returns to Urd, etcd has taken no part in raft, and the member keeps the ids of its data
    /// directory and its log.
    fn to_line(&self) -> String {
        let Self { owner, term, vote, last } = self;
        format!(
            "{:x} {:x} {term} {vote:x} {} {}\n",
            owner.cluster, owner.member, last.index, last.term
        )
    }

    /// Saves the ids, term, vote and last entry in the directory `state` of a member that goes back to etcd. A later take-over
    /// sees from them whether etcd has taken part in the cluster since.
    pub(super) fn write(&self, state: &Path) -> Result<(), DataDirError> {
        replace(state, REVERTED_AT_FILE, self.to_line().as_bytes())
    }

    /// The random ids by which peers knew this member's data directory and raft log before it went back to etcd, from Urd's files
    /// in `reverted`. `None` if its term, vote or last entry has changed since.
    pub(super) fn former_directory_identity(
        &self,
        reverted: &Path,
    ) -> Result<Option<DirectoryIdentity>, DataDirError> {
        if !fs::read_to_string(reverted.join(REVERTED_AT_FILE))
            .is_ok_and(|found| found == self.to_line())
        {
            return Ok(None);
        }
        disk_file::read(reverted)
    }
}

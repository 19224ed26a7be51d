//! Recognizes a member that was reverted, and is taken over again before etcd has used its files.
//!
//! The other members may never have been reverted. They know this member's disk and log, so it
//! keeps both. Once etcd has voted or taken an entry, the members are those of etcd, and get a new
//! history together.

use std::fs;
use std::path::Path;

use urd_formats::etcd::wal::message::{Owner, Position};
use urd_member::admission::DirectoryIdentity;

use crate::admission_io::disk_file;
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
    fn to_line(&self) -> String {
        let Self { owner, term, vote, last } = self;
        format!(
            "{:x} {:x} {term} {vote:x} {} {}\n",
            owner.cluster, owner.member, last.index, last.term
        )
    }

    /// Saves this state during a revert, for a later take-over to compare.
    pub(super) fn write(&self, state: &Path) -> Result<(), DataDirError> {
        replace(state, REVERTED_AT_FILE, self.to_line().as_bytes())
    }

    /// The term of the last entry at the revert. 0 if the member was not reverted.
    pub(super) fn last_term_of_urd(reverted: &Path) -> u64 {
        let line = fs::read_to_string(reverted.join(REVERTED_AT_FILE)).unwrap_or_default();
        line.split_whitespace().next_back().and_then(|term| term.parse().ok()).unwrap_or(0)
    }

    /// The identity in the `reverted` files. `None` if the raft state has changed since the revert.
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

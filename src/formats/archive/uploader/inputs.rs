//! The inputs of the uploader: its settings, and the member's state and entries at each step.

use std::time::Duration;

use bytes::Bytes;
use urd_archive_settings::UtcTime;
use urd_base::ids::{ClusterId, Term};
use urd_base::limits::{ARCHIVE_BASE_LOG_BYTES, MIB};
use urd_store::View;

use super::ages::BaseAges;
use crate::archive::entry_hash::hash_proposal;
use crate::archive::file::ArchivedEntry;
use crate::archive::file_name::{ArchiveFile, Moment};

#[derive(Clone, Debug)]
pub struct UploaderSettings {
    /// `--archive-interval`: how often the applied entries are uploaded.
    pub interval: Duration,
    /// `--archive-retention`; zero keeps everything.
    pub retention: Duration,
    pub cluster: ClusterId,
    /// The longest time for which a member that has lost its leadership may still believe that it
    /// leads.
    pub stale_leadership_max: Duration,
    /// The newest file that this member knew to be its own when it last ran
    /// ([`Uploader::progress`](super::Uploader::progress)). A legacy one shows that the legacy
    /// files are this cluster's.
    pub progress: Option<ArchiveFile>,
    /// The [ages](super::Uploader::base_ages) that this member had counted when it last ran.
    pub base_ages: BaseAges,
    /// A random number, from which the ids of new series are drawn.
    pub seed: u64,
    pub sizes: UploaderSizes,
}

/// The uploader's thresholds. The simulator draws them from its seed.
#[derive(Clone, Copy, Debug)]
pub struct UploaderSizes {
    /// Target size of a log. Once this many bytes of entries wait, they are uploaded before the
    /// interval is over.
    pub log_file_bytes: usize,
    /// Number of logs after which a new base is due, since a restore makes a request for each.
    pub logs_max: usize,
    /// A new base is due once the logs since the last one have reached both this size and that
    /// base's size.
    pub base_log_bytes: u64,
    /// Bytes of a base that one step passes to the storage.
    pub part_bytes: usize,
    /// Most bytes of entries in memory. Beyond it, the oldest are dropped, and the archive has a
    /// gap.
    pub backlog_bytes: usize,
    /// Number of entries whose hashes stay in memory after their upload.
    pub uploaded_hashes_max: usize,
    /// Number of names that a routine listing asks for.
    pub listed_names: usize,
}

impl Default for UploaderSizes {
    fn default() -> Self {
        Self {
            log_file_bytes: 16 * MIB,
            logs_max: 10_000,
            base_log_bytes: ARCHIVE_BASE_LOG_BYTES,
            part_bytes: 4 * MIB,
            backlog_bytes: 128 * MIB,
            uploaded_hashes_max: 1 << 16,
            listed_names: 50,
        }
    }
}

/// The member's place in raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UploaderRole {
    /// The member knows no leader, or has not applied an entry of the leader's term yet.
    Unsettled,
    Follower,
    Leader,
}

/// The member's state for one step of the uploader. Take `view` before the entries, so that the
/// uploader gets all entries that are applied in `view`, except for those that a full queue has
/// dropped.
pub struct UploaderInput {
    pub view: View,
    pub role: UploaderRole,
    pub time: UtcTime,
    /// The time of a monotonic clock, from any beginning.
    pub now: Duration,
    /// Whether the member stops. The step then uploads the last entries at once.
    pub is_ending: bool,
}

/// An entry that the member has applied.
#[derive(Clone, Debug)]
pub struct AppliedRecord {
    pub(in crate::archive) record: ArchivedEntry,
    /// A hash of the id of the entry's proposal, if it has one.
    pub(super) proposal: Option<u64>,
}

impl AppliedRecord {
    /// The revision in `moment` is 0 if it is unknown. `proposal` is the encoded proposal id, or
    /// empty.
    pub fn new(moment: Moment, term: Term, proposal: &[u8], batch: Bytes) -> Self {
        let record = ArchivedEntry { moment, term, batch, is_late: false };
        Self { record, proposal: hash_proposal(proposal) }
    }

    /// Says whether the cluster may have committed the entry long before its time.
    #[must_use]
    pub fn late_if(mut self, is_late: bool) -> Self {
        self.record.is_late = is_late;
        self
    }
}

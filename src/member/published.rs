//! The newest state that a member has applied, as its readers see it.

use std::sync::Arc;

use urd_base::ids::{Index, MemberId, Term};
use urd_store::history::TermNonce;
use urd_store::{EngineStatistics, Store, View};

use crate::serving::ServingState;

/// A member's state for readers, published at each pass. Readers on all shards use the newest one.
#[derive(Debug)]
pub struct Published {
    /// An immutable view of the store: the keys, and all else that requests have written.
    pub view: View,
    /// Raft's current term.
    pub term: Term,
    /// The current leader, if this member knows one.
    pub leader: Option<MemberId>,
    pub committed: Index,
    pub serving: ServingState,
    /// The storage engine's sizes in bytes, and its counts of records and files.
    pub sizes: EngineStatistics,
    /// Whether the disk has no free space for the log or the next checkpoint. With a full log, this member rejects writes.
    pub is_disk_full: bool,
    /// Whether requests that add data are refused, because the disks of too many voters are full.
    pub refuses_growth: bool,
    /// Whether a write to the log has taken a whole tick. A page that is not in memory may then take as long.
    pub is_disk_stalled: bool,
    /// Members with slow disks. A follower judges only its own disk, and the leader those of all members.
    pub slow_disks: Arc<[MemberId]>,
    /// Whether this member cannot keep up with the cluster, so that its clients should use other members.
    pub sheds_clients: bool,
    /// The marks of the log's entries after `view`.
    pub unapplied_nonces: Arc<[TermNonce]>,
}

impl Published {
    /// The status that readers on all shards see for a member that has `store`, and has not run raft yet.
    #[must_use]
    pub fn of_store(store: &Store) -> Self {
        Self {
            view: store.view(),
            term: store.term(),
            leader: None,
            committed: store.applied(),
            serving: ServingState::default(),
            sizes: store.statistics(),
            is_disk_full: false,
            // Requests that add data are refused only once too many voters report full disks.
            refuses_growth: false,
            is_disk_stalled: false,
            slow_disks: Arc::default(),
            // A member sends its clients to other members only after a fault here has delayed them.
            sheds_clients: false,
            // A mark is a random number in a term's first entry, by which peers notice forked logs. The log is not read yet.
            unapplied_nonces: Arc::default(),
        }
    }
}

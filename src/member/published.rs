//! The newest state that a member has applied, as its readers see it.

use std::sync::Arc;

use urd_base::ids::{Index, MemberId, Term};
use urd_store::history::TermNonce;
use urd_store::{EngineStatistics, Store, View};

use crate::serving::ServingState;

/// A member's state for readers, published at each pass. Readers on all shards use the newest one.
#[derive(Debug)]
pub struct Published {
    pub view: View,
    pub term: Term,
    pub leader: Option<MemberId>,
    pub committed: Index,
    pub last_index: Index,
    pub serving: ServingState,
    pub sizes: EngineStatistics,
    /// Whether the disk has no free space for the log, the next checkpoint or a snapshot. With a
    /// full log, this member rejects writes.
    pub is_disk_full: bool,
    /// Whether the disk is full because it has no inodes left.
    pub lacks_inodes: bool,
    /// The further disk space that this member needs to receive a snapshot, or 0.
    pub missing_snapshot_bytes: u64,
    /// Whether requests that add data are refused, because the disks of too many voters are full.
    pub refuses_growth: bool,
    /// Whether grants are refused, because a voter has no memory for further leases.
    pub refuses_leases: bool,
    /// The smallest `--memory-limit` in the cluster, as far as this member knows.
    pub smallest_memory_limit: u64,
    /// Whether all other members have reported theirs.
    pub knows_all_memory_limits: bool,
    /// Whether this member rejects writes until a checkpoint has freed memory.
    pub awaits_checkpoint: bool,
    /// Whether a write to the log has taken a whole tick. A page that is not in memory may then
    /// take as long.
    pub is_disk_stalled: bool,
    /// Members with slow disks. A follower judges only its own disk, and the leader those of all
    /// members.
    pub slow_disks: Arc<[MemberId]>,
    /// Whether this member cannot keep up with the cluster, so that its clients should use other
    /// members.
    pub sheds_clients: bool,
    /// The nonces of the log's entries after `view`.
    pub unapplied_nonces: Arc<[TermNonce]>,
}

impl Published {
    /// Whether readers could not tell the two apart.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        let Self {
            view,
            term,
            leader,
            committed,
            last_index,
            serving,
            sizes,
            is_disk_full,
            lacks_inodes,
            missing_snapshot_bytes,
            refuses_growth,
            refuses_leases,
            smallest_memory_limit,
            knows_all_memory_limits,
            awaits_checkpoint,
            is_disk_stalled,
            slow_disks,
            sheds_clients,
            unapplied_nonces,
        } = self;
        view.is_same(&other.view)
            && *last_index == other.last_index
            && *committed == other.committed
            && *term == other.term
            && *leader == other.leader
            && *serving == other.serving
            && *sizes == other.sizes
            && *is_disk_full == other.is_disk_full
            && *lacks_inodes == other.lacks_inodes
            && *missing_snapshot_bytes == other.missing_snapshot_bytes
            && *refuses_growth == other.refuses_growth
            && *refuses_leases == other.refuses_leases
            && *smallest_memory_limit == other.smallest_memory_limit
            && *knows_all_memory_limits == other.knows_all_memory_limits
            && *awaits_checkpoint == other.awaits_checkpoint
            && *is_disk_stalled == other.is_disk_stalled
            && *slow_disks == other.slow_disks
            && *sheds_clients == other.sheds_clients
            && *unapplied_nonces == other.unapplied_nonces
    }

    /// The state of a member that has not run raft yet.
    #[must_use]
    pub fn of_store(store: &Store) -> Self {
        Self {
            view: store.view(),
            term: store.term(),
            leader: None,
            committed: store.applied(),
            last_index: store.applied(),
            serving: ServingState::default(),
            sizes: store.statistics(),
            is_disk_full: false,
            lacks_inodes: false,
            missing_snapshot_bytes: 0,
            refuses_growth: false,
            refuses_leases: false,
            smallest_memory_limit: u64::MAX,
            knows_all_memory_limits: true,
            awaits_checkpoint: false,
            is_disk_stalled: false,
            slow_disks: Arc::default(),
            sheds_clients: false,
            unapplied_nonces: Arc::default(),
        }
    }
}

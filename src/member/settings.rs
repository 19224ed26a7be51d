//! The settings of a member.

use std::time::Duration;

use urd_base::ids::MemberId;
use urd_base::limits;
use urd_base::version::VersionRange;

/// Settings, which do not change while a member runs.
#[derive(Clone, Debug)]
pub struct MemberSettings {
    pub member: MemberId,
    pub shards: usize,
    /// The protocol versions that this binary uses with its peers.
    pub understands: VersionRange,
    /// How long a request may take before it fails.
    pub request_timeout: Duration,
    /// How long a leader may be silent before a follower campaigns.
    pub election_timeout: Duration,
    /// Whether membership changes that endanger the quorum are refused (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// The feature gate `AutoPromoteLearners`: all learners become voters once they have caught up.
    pub promotes_learners: bool,
    pub failover: FailoverSettings,
    /// Number of v2 events that the store keeps (`--v2-history`).
    pub v2_history: u64,
    /// Number of log entries after which a checkpoint begins (`--snapshot-count`).
    pub checkpoint_entries: u64,
    pub quota: Quota,
    /// All members must have understood a version above the floor for this long before the leader
    /// raises the cluster version to it.
    pub upgrade_after: Duration,
    /// An unpredictable number, from which a leader draws the history of a cluster that has none.
    /// It also staggers checkpoints.
    pub random: u64,
    /// A request that takes longer than this is logged as slow.
    pub slow_request: Duration,
    pub bounds: WorkBounds,
}

/// The settings by which leadership and clients move to other members.
#[derive(Clone, Copy, Debug)]
pub struct FailoverSettings {
    /// This member's `--leader-priority`. Leadership moves to the healthy voter with the highest
    /// one.
    pub priority: u32,
    /// The time between two ticks.
    pub heartbeat_interval: Duration,
    /// A follower suspects its leader after this much silence, or later if the leader is far away
    /// or alarms were false.
    pub silence_min: Duration,
    /// The feature gate `LeaseCheckpoint`: a leader saves the remaining TTLs of leases for its
    /// successor.
    pub checkpoints_leases: bool,
    /// `--shed-clients`.
    pub sheds_clients: bool,
    /// False for an arbiter, to which no clients are sent.
    pub takes_clients: bool,
    /// Whether the other members start at the same time, so that the first election need not wait
    /// for a timeout.
    pub campaigns_at_start: bool,
}

/// Limits of the size of entries, of the work in a pass, and of what may pile up until a checkpoint
/// or a merge.
#[derive(Clone, Copy, Debug)]
pub struct WorkBounds {
    pub entry_bytes: usize,
    pub entry_requests: usize,
    /// Units of work that a pass spends on applying entries ([`limits::APPLY_WORK_PER_PASS`]). At
    /// least 1.
    pub apply_work: usize,
    /// A checkpoint begins once the store's changes that are not in its files yet take this much
    /// memory.
    pub heap_bytes: u64,
    /// A partly applied entry spills those changes to files once they take this much memory, or
    /// `heap_bytes` if that is less. Only the simulator lowers it.
    pub spill_bytes: u64,
    /// The memory in which a leader times the leases. The cluster grants no more than fit on each
    /// of its voters.
    pub lease_bytes: u64,
    /// `--memory-limit`. The cluster takes no request that is too large for its smallest one.
    pub memory_limit: u64,
    /// For a raft entry of at least this size, another thread [decodes it and looks up its
    /// keys](crate::prefetch) in advance.
    pub prepared_bytes: usize,
    /// Log bytes after which a checkpoint begins. A restart replays up to this much, plus the log
    /// of an unfinished checkpoint.
    pub log_bytes: usize,
    /// Only a checkpoint deletes the files that merges have replaced. From this many bytes of such
    /// files on, one is due soon.
    pub obsolete_bytes: u64,
    /// Proposals are throttled while an index of the engine has more runs on disk, so that merges
    /// can catch up. At least 1.
    pub runs: u64,
}

impl Default for WorkBounds {
    fn default() -> Self {
        Self {
            entry_bytes: limits::BATCH_BYTES,
            entry_requests: limits::BATCH_REQUESTS_MAX,
            apply_work: limits::APPLY_WORK_PER_PASS,
            heap_bytes: limits::CHECKPOINT_HEAP_BYTES,
            spill_bytes: u64::MAX,
            lease_bytes: u64::MAX,
            memory_limit: u64::MAX,
            prepared_bytes: 8 << 10,
            log_bytes: 24 << 20,
            obsolete_bytes: 1 << 20,
            runs: 32,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Quota {
    /// `--quota-backend-bytes`. Not positive: no quota.
    pub bytes: i64,
    /// Most bytes that one request can count against the quota; see `api::quota`.
    pub request_cost: u64,
    /// Whether the member disarms the NOSPACE alarm once the quota has free space
    /// (`--auto-disarm`).
    pub disarms: bool,
}

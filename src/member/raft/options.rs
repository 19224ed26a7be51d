//! Options of the [`Driver`](super::Driver).

use urd_base::ids::{Index, MemberId};
use urd_base::limits;

const APPENDS_IN_FLIGHT: usize = 64;
const APPLY_BYTES_PER_READY: usize = 4 << 20;

#[derive(Clone, Debug)]
pub struct DriverOptions {
    pub member: MemberId,
    /// Minimum number of ticks without a leader before an election.
    pub election_ticks: usize,
    pub pre_vote: bool,
    /// Whether this member draws longer election timeouts, so that others campaign first
    /// (`--leader-priority` 0).
    pub has_priority_zero: bool,
    /// Whether the member starts with `--force-new-cluster`. The start then applies all durable
    /// entries, so that no entry can change the members after
    /// [`Driver::force_new_cluster`](super::Driver::force_new_cluster).
    pub force_new_cluster: bool,
    /// A number that must differ at each start of this member. It keeps the ids of proposals and
    /// reads unique across restarts.
    pub start_id: u64,
    /// Number of ticks until the outcome of a proposal counts as unknown.
    pub request_ticks: u64,
    /// Number of applied entries to keep in memory while another member lacks them.
    pub window_entries: usize,
    /// The most bytes of those entries.
    pub window_bytes: usize,
    pub catch_up: CatchUpLimits,
    pub flow: Flow,
}

/// Limits of the log that stays on disk for members that lag.
#[derive(Clone, Copy, Debug)]
pub struct CatchUpLimits {
    /// `--snapshot-catchup-entries`.
    pub entries: usize,
    /// `--snapshot-catchup-bytes`.
    pub log_bytes: u64,
}

impl CatchUpLimits {
    #[must_use]
    pub fn of_entries(entries: usize) -> Self {
        Self { entries, log_bytes: u64::MAX }
    }
}

/// Limits of raft's append messages and of the committed entries per `Ready`. Each allows at least
/// one entry. Tests lower them.
#[derive(Clone, Copy, Debug)]
pub struct Flow {
    /// Limits the entries in one append message.
    pub message_bytes: u64,
    /// How many appends a follower may leave unacknowledged.
    pub appends_in_flight: usize,
    /// How many of them may come from the log on disk. Unlike the others, each takes memory of its own.
    pub appends_from_disk: usize,
    /// Limits the committed entries in one `Ready`.
    pub apply_bytes: u64,
}

impl Default for Flow {
    fn default() -> Self {
        Self {
            message_bytes: limits::BATCH_BYTES as u64,
            appends_in_flight: APPENDS_IN_FLIGHT,
            appends_from_disk: APPENDS_IN_FLIGHT / 4,
            apply_bytes: APPLY_BYTES_PER_READY as u64,
        }
    }
}

impl Flow {
    /// The default limits, lowered until the appends from disk fit into a queue of `bytes`.
    pub fn for_queue(bytes: u64) -> Self {
        let flow = Self::default();
        // One long entry may exceed `message_bytes`.
        let fitting = (bytes / (2 * flow.message_bytes)).clamp(1, flow.appends_from_disk as u64);
        Self { appends_from_disk: fitting as usize, ..flow }
    }
}

impl DriverOptions {
    pub(super) fn raft_config(&self, applied: Index) -> raft::Config {
        raft::Config {
            id: self.member.0,
            election_tick: self.election_ticks,
            heartbeat_tick: 1,
            applied: applied.0,
            max_size_per_msg: self.flow.message_bytes,
            max_inflight_msgs: self.flow.appends_in_flight,
            check_quorum: true,
            pre_vote: self.pre_vote,
            max_committed_size_per_ready: self.flow.apply_bytes,
            ..raft::Config::default()
        }
    }
}

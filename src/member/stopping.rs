//! An orderly stop: connections drain, the remaining TTLs of leases are saved, leadership is
//! transferred, and a checkpoint spares the next start most of the log. Each step has a time limit.
//! Together they stay below the 30 s that Kubernetes gives a process.

use std::time::{Duration, Instant};

use urd_base::limits;
use urd_engine::JobKind;
use urd_wal::disk::Disk;

use crate::leases::LeaseService;
use crate::settings::MemberSettings;
use crate::upkeep::MemberUpkeep;
use crate::waiters::MemberDriver;
use crate::world::World;

/// How long a shutdown waits until the leases' TTLs are saved. The others last longer than they would.
const SAVE_LEASES_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a shutdown waits for its checkpoint.
const LAST_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a leader that shuts down waits until another member leads. Two election timeouts if
/// that is less.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// How a member ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberEnd {
    /// A signal has stopped the member.
    Stopped,
    /// The member was removed from the cluster, and no other member needs it any more.
    Removed,
}

/// Progress of a member's graceful shutdown.
#[derive(Default)]
pub(super) struct Stopping {
    /// Number of shards that have responded to all their calls and closed their connections.
    pub(super) drained_shards: usize,
    has_begun_saving_leases: bool,
    leases_deadline: Option<Instant>,
    /// `None` until the transfer begins.
    transfer_deadline: Option<Instant>,
    checkpoint_deadline: Option<Instant>,
    has_requested_checkpoint: bool,
    has_given_up_checkpoint: bool,
    /// Set when a step starts work that only a pass carries out.
    pub(super) needs_pass: bool,
}

impl Stopping {
    /// Whether the stop has reached its last step, the checkpoint.
    pub(super) fn is_at_last_checkpoint(&self) -> bool {
        self.checkpoint_deadline.is_some()
    }

    /// Saves the remaining TTLs of leases in the log at shutdown, for the next leader. Call it only
    /// on the raft leader, until it returns true.
    pub(super) fn poll_save_leases(
        &mut self,
        now: Instant,
        driver: &MemberDriver<impl Disk>,
        leases: &mut LeaseService,
    ) -> bool {
        if now >= *self.leases_deadline.get_or_insert(now + SAVE_LEASES_TIMEOUT) {
            return true;
        }
        if !leases.lessor.leads() {
            // A new leader's lessor starts only after its predecessors' entries are applied, so the
            // shutdown waits. The TTLs of another cluster's leases need no saving.
            return !driver.published().owns_leases();
        }
        if !std::mem::replace(&mut self.has_begun_saving_leases, true) {
            leases.lessor.checkpoint_all();
            self.needs_pass = true;
        }
        leases.lessor.has_written_checkpoints()
    }

    /// Transfers leadership at shutdown. True once this member no longer leads, no successor is
    /// available, or the time is up.
    pub(super) fn poll_transfer_leadership(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
    ) -> bool {
        let Some(successor) = driver.successor() else { return true };
        let now = world.now();
        let timeout = (2 * settings.election_timeout).min(LEADER_TRANSFER_TIMEOUT);
        let deadline = *self.transfer_deadline.get_or_insert(now + timeout);
        if !driver.node().is_transferring() && now < deadline {
            tracing::info!(%successor, "transferring leadership");
            driver.transfer_leader(successor);
            self.needs_pass = true;
        }
        now >= deadline
    }

    /// Whether the shutdown's final checkpoint is done, is unneeded, or was given up for lack of
    /// time or space. Requests at most one checkpoint: a follower may keep receiving entries, so
    /// waiting until all of them are in one might never end.
    pub(super) fn poll_last_checkpoint(
        &mut self,
        world: &impl World,
        driver: &MemberDriver<impl Disk>,
        upkeep: &mut MemberUpkeep<impl Disk>,
    ) -> bool {
        if self.has_given_up_checkpoint {
            return true;
        }
        let now = world.now();
        let deadline = *self.checkpoint_deadline.get_or_insert(now + LAST_CHECKPOINT_TIMEOUT);
        let is_under_way =
            upkeep.wants_checkpoint || driver.store().engine().is_job_running(JobKind::Checkpoint);
        let log_bytes = driver.log_since_checkpoint().bytes;
        // The next start replays so short a log quickly.
        if !is_under_way && log_bytes < limits::LAST_CHECKPOINT_LOG_BYTES {
            return true;
        }
        if now >= deadline || upkeep.checkpoints.waits_for_retry(now) {
            tracing::warn!(
                "stopping without a new checkpoint: the next startup will replay more of the log"
            );
            driver.store().engine().cancel(|_| true);
            self.has_given_up_checkpoint = true;
            return true;
        }
        if !is_under_way && self.has_requested_checkpoint {
            return true;
        }
        // Cancel the engine's other jobs, so that the checkpoint gets the disk's whole bandwidth.
        driver
            .store()
            .engine()
            .cancel(|kind| !matches!(kind, JobKind::Checkpoint | JobKind::Spill));
        if !is_under_way {
            tracing::info!(log_bytes, "writing a checkpoint to speed up the next startup");
            upkeep.wants_checkpoint = true;
            self.has_requested_checkpoint = true;
            self.needs_pass = true;
        }
        false
    }
}

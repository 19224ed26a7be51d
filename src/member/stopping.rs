//! An orderly stop: connections drain, the remaining TTLs of leases are saved, another member takes over, and a checkpoint
//! spares the next start most of the log. Each step has a time limit. Together they stay below the 30 s that Kubernetes gives
//! a process.

use std::time::{Duration, Instant};

use urd_base::limits;
use urd_engine::Kind;

use super::Member;
use super::world::World;

/// How long a shutdown waits for a checkpoint. The sum of this, the two limits above and the time for closing sockets is
/// below 30 s, after which Kubernetes kills a process.
const LAST_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a leader that shuts down waits until another member leads. Two election timeouts if that is less.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// How a member ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// A signal has stopped it.
    Stopped,
    /// It was removed from the cluster, and no other member needs it any more.
    Removed,
}

/// Progress of a stop.
#[derive(Default)]
pub(super) struct Stopping {
    /// Shards that have drained.
    drained: usize,
    /// The checkpoints of leases were ordered.
    has_saved_leases: bool,
    /// How long this member waits for another leader.
    transfer_until: Option<Instant>,
    /// How long it waits for a checkpoint of the data.
    checkpoint_until: Option<Instant>,
    /// That checkpoint was ordered.
    has_checkpoint: bool,
    /// There was no time or no room for it.
    has_no_checkpoint: bool,
    /// The last step needs a pass.
    needs_pass: bool,
}

impl Stopping {
    pub(super) fn note_drained(&mut self) {
        self.drained += 1;
    }
}

impl<W: World> Member<W> {
    /// Whether this member was removed from the cluster, and so must stop.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.membership.is_removed()
    }

    /// Continues a stop after a pass. Returns how the member ended, once the stop is complete. A removed member waits until
    /// other members know of its removal. If a signal stops it earlier, the result is [`End::Stopped`], since the others may
    /// still need its data.
    pub fn stop(&mut self, is_signalled: bool) -> Option<End> {
        if self.stopping.drained < self.settings.shards {
            return None;
        }
        if self.membership.is_removed() {
            let may_leave = self.membership.is_refused() || !self.driver.is_leaving();
            let end = if may_leave { End::Removed } else { End::Stopped };
            let is_over = (is_signalled || end == End::Removed) && self.is_disk_idle();
            return is_over.then(|| {
                self.world.send(self.driver.leave_now());
                end
            });
        }
        let has_settled =
            !self.driver.leads() || self.upkeep.space.is_write_waiting() || self.has_saved_leases();
        let is_over =
            has_settled && self.has_transferred() && self.has_last_checkpoint() && self.is_idle();
        is_over.then_some(End::Stopped)
    }

    /// Whether the member is waiting for its last checkpoint, or has it.
    pub(super) fn is_ending(&self) -> bool {
        self.stopping.checkpoint_until.is_some()
    }

    /// Whether [`Member::stop`] has started something that needs a pass.
    pub fn needs_pass(&mut self) -> bool {
        std::mem::take(&mut self.stopping.needs_pass)
    }

    /// Whether the log has the remaining TTLs of leases, for the next leader. The first call begins to save them.
    fn has_saved_leases(&mut self) -> bool {
        if !self.leases.leads() {
            // The lessor waits until the entries of earlier leaders are applied. A cluster that follows an etcd saves no leases.
            return self.driver.published().mirror().is_some();
        }
        if !std::mem::replace(&mut self.stopping.has_saved_leases, true) {
            self.leases.checkpoint_all();
            self.stopping.needs_pass = true;
        }
        self.leases.is_settled()
    }

    /// Whether another member leads, or none takes over in time. The first call begins the transfer.
    fn has_transferred(&mut self) -> bool {
        let Some(successor) = self.driver.successor(|id| self.priority_of(id)) else { return true };
        let now = self.world.now();
        let patience = (2 * self.settings.election_timeout).min(LEADER_TRANSFER_TIMEOUT);
        let until = *self.stopping.transfer_until.get_or_insert(now + patience);
        if !self.driver.is_transferring() && now < until {
            tracing::info!(%successor, "transferring leadership");
            self.driver.transfer_leader(successor);
            self.stopping.needs_pass = true;
        }
        now >= until
    }

    /// Whether the next start has little of the log to replay, or there was no time or room for a checkpoint. Orders one
    /// checkpoint at most: a follower of a busy leader gets new entries all the while.
    fn has_last_checkpoint(&mut self) -> bool {
        if self.stopping.has_no_checkpoint {
            return true;
        }
        let now = self.world.now();
        let until = *self.stopping.checkpoint_until.get_or_insert(now + LAST_CHECKPOINT_TIMEOUT);
        let is_under_way = self.upkeep.wants_checkpoint || self.driver.is_checkpointing();
        let log_bytes = self.driver.log_since_checkpoint().bytes;
        if !is_under_way && log_bytes < limits::LAST_CHECKPOINT_LOG_BYTES {
            return true;
        }
        if now >= until || self.upkeep.checkpoints.has_failed(now) {
            tracing::warn!(
                "stopping without a new checkpoint: the next start replays more of the log"
            );
            self.driver.engine().cancel(|_| true);
            self.stopping.has_no_checkpoint = true;
            return true;
        }
        if !is_under_way && self.stopping.has_checkpoint {
            return true;
        }
        // The checkpoint gets the whole disk.
        self.driver.engine().cancel(|kind| kind != Kind::Checkpoint);
        if !is_under_way {
            tracing::info!(log_bytes, "writing a checkpoint for the next start");
            self.upkeep.wants_checkpoint = true;
            self.stopping.has_checkpoint = true;
            self.stopping.needs_pass = true;
        }
        false
    }

    /// Whether nothing is left to wait for. Without a leader no request will have a response, so only the disk counts.
    fn is_idle(&self) -> bool {
        let has_requests = !self.proposals.is_empty() || self.driver.pending_proposals() > 0;
        let is_hopeless = self.driver.leader().is_none() || self.upkeep.space.is_write_waiting();
        self.is_disk_idle() && (is_hopeless || !has_requests)
    }

    fn is_disk_idle(&self) -> bool {
        // Writes that wait for space are abandoned, as in a crash: none of them was acknowledged.
        (self.driver.writes_in_flight() == 0 || self.upkeep.space.is_write_waiting())
            && !self.upkeep.space.is_preparing()
            && !self.snapshots.is_installing()
    }
}

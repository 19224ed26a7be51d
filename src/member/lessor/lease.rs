//! What the leader knows of one lease. It is kept small, because there may be millions.

use std::time::Duration;

use urd_base::ids::LeaseId;
use urd_store::lease::Lease;

use super::clock::LeaseTime;

/// Whether the store has a checkpoint of a lease. One that is only proposed counts too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoredTtl {
    /// No checkpoint, so a new leader gives the lease its whole TTL.
    Full,
    /// A new leader gives the lease only the checkpoint's remaining TTL.
    Partial,
    /// The lease was renewed, and an entry that clears its checkpoint is proposed.
    Clearing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseState {
    /// Only in this state do the lease's timers run.
    Running,
    /// etcd may still renew the lease.
    Held,
    /// The lease has expired, and is queued for its revocation.
    Revoking,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Timer {
    Expiry,
    Checkpoint,
}

impl Timer {
    pub(super) const ALL: [Self; 2] = [Self::Expiry, Self::Checkpoint];
}

#[derive(Clone, Copy, Debug)]
pub(super) struct TimedLease {
    pub(super) id: LeaseId,
    /// In seconds.
    pub(super) ttl: i64,
    pub(super) expires_at: LeaseTime,
    checkpoint_at: LeaseTime,
    /// The least remaining TTL among the proposed checkpoints. It saturates, which only makes the
    /// leader promise less.
    checkpointed_ttl: u32,
    pub(super) stored_ttl: StoredTtl,
    pub(super) state: LeaseState,
    /// Whether a renewal has waited in vain for the stored TTL to be cleared. Further ones do not
    /// wait.
    pub(super) is_clearing_late: bool,
    pub(super) was_renewed: bool,
}

const _: () = assert!(size_of::<TimedLease>() == 40);

impl TimedLease {
    pub(super) fn granted(id: LeaseId, time: LeaseTime, ttl: i64) -> Self {
        Self {
            id,
            ttl: ttl.max(0),
            expires_at: time + seconds(ttl),
            checkpoint_at: LeaseTime::NEVER,
            checkpointed_ttl: 0,
            stored_ttl: StoredTtl::Full,
            state: LeaseState::Running,
            is_clearing_late: false,
            was_renewed: false,
        }
    }

    /// A lease that gets the time which the store has for it.
    pub(super) fn loaded(id: LeaseId, time: LeaseTime, stored: Lease) -> Self {
        let mut lease = Self::granted(id, time, stored.ttl);
        // 0 means that there is no checkpoint.
        if stored.remaining != 0 {
            lease.expires_at = time + seconds(stored.remaining);
            lease.record_checkpoint(stored.remaining);
        }
        lease
    }

    pub(super) fn fires_at(&self, timer: Timer) -> LeaseTime {
        match (self.state, timer) {
            (LeaseState::Running, Timer::Expiry) => self.expires_at,
            (LeaseState::Running, Timer::Checkpoint) => self.checkpoint_at,
            (LeaseState::Held | LeaseState::Revoking, _) => LeaseTime::NEVER,
        }
    }

    pub(super) fn has_expired(&self, time: LeaseTime) -> bool {
        self.expires_at <= time && self.state != LeaseState::Held
    }

    pub(super) fn restart_ttl(&mut self, time: LeaseTime) {
        self.expires_at = time + seconds(self.ttl);
    }

    /// The least TTL that a new leader would give the lease, whichever of the proposed checkpoints
    /// it finds.
    pub(super) fn assured_ttl(&self) -> i64 {
        if self.stored_ttl == StoredTtl::Full { self.ttl } else { self.checkpointed_ttl.into() }
    }

    pub(super) fn record_checkpoint(&mut self, remaining_ttl: i64) {
        let least = self.assured_ttl().min(remaining_ttl).max(0);
        self.checkpointed_ttl = least.try_into().unwrap_or(u32::MAX);
        self.stored_ttl = StoredTtl::Partial;
    }

    /// The next checkpoint is due after `interval_min`, or a tenth of the TTL if that is longer.
    pub(super) fn schedule_checkpoint(&mut self, time: LeaseTime, interval_min: Duration) {
        let ttl = seconds(self.ttl);
        let mut wait = interval_min.max(ttl / 10);
        if self.was_renewed {
            wait = wait.max(self.expires_at.since(time).saturating_sub(ttl / 2));
        }
        self.checkpoint_at = time + wait;
    }
}

/// A negative TTL becomes zero.
pub(super) fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

//! The time of leases, which stands still while their holders cannot renew them.

use std::time::{Duration, Instant};

/// Never runs faster than the member's monotonic clock, so a lease lasts at least its TTL.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaseClock {
    /// The sum of all pauses that are over.
    paused: Duration,
    stops_at: Option<Instant>,
}

impl LeaseClock {
    pub(super) fn at(self, now: Instant) -> Instant {
        self.stops_at.map_or(now, |stop| stop.min(now)) - self.paused
    }

    /// Lets the clock run for `duration` from `now`, and then stops it.
    pub(super) fn run_for(&mut self, now: Instant, duration: Duration) {
        self.paused = now - self.at(now);
        self.stops_at = Some(now + duration);
    }
}

//! The time of leases, which stands still while their holders cannot renew them.

use std::ops::{Add, Sub};
use std::time::{Duration, Instant};

/// Nanoseconds on a [`LeaseClock`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LeaseTime(u64);

impl LeaseTime {
    /// Later than the end of the longest TTL.
    pub(super) const NEVER: Self = Self(u64::MAX);

    /// Zero if `earlier` is later.
    pub(super) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    pub(super) fn rounded_down(self, unit: Duration) -> Self {
        Self(self.0 - self.0 % unit.as_nanos() as u64)
    }
}

impl Add<Duration> for LeaseTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration.as_nanos().try_into().unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for LeaseTime {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration.as_nanos().try_into().unwrap_or(u64::MAX)))
    }
}

/// Never runs faster than the member's monotonic clock, so a lease lasts at least its TTL.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaseClock {
    /// The clock's start, delayed by all pauses that are over.
    origin: Instant,
    stops_at: Option<Instant>,
}

impl LeaseClock {
    pub(super) fn new(now: Instant) -> Self {
        Self { origin: now, stops_at: None }
    }

    pub(super) fn at(self, now: Instant) -> LeaseTime {
        let running_until = self.stops_at.map_or(now, |stop| stop.min(now));
        LeaseTime::default() + running_until.saturating_duration_since(self.origin)
    }

    /// Lets the clock run for `duration` from `now`, and then stops it.
    pub(super) fn run_for(&mut self, now: Instant, duration: Duration) {
        self.origin += self.stops_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        self.stops_at = Some(now + duration);
    }
}

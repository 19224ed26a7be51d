//! The clock by which a lease must last: it stops while no member accepts renewals.

use std::ops::Range;

use super::settings::{Settings, Time};

#[derive(Debug)]
pub(super) struct RenewableTime {
    /// How long a leader may take to notice that nobody accepts renewals.
    grace: Time,
    /// The last one ends at `Time::MAX` while it lasts.
    outages: Vec<Range<Time>>,
}

impl RenewableTime {
    pub(super) fn new(settings: &Settings) -> Self {
        Self { grace: (settings.election_ticks as u64 + 2) * settings.tick, outages: Vec::new() }
    }

    pub(super) fn observe(&mut self, now: Time, accepts_renewals: bool) {
        match (self.outages.last_mut().filter(|it| it.end == Time::MAX), accepts_renewals) {
            (Some(outage), true) => outage.end = now,
            (None, false) => self.outages.push(now + self.grace..Time::MAX),
            _ => {}
        }
    }

    /// The clock's reading at `time`, which must not be in the future.
    pub(super) fn at(&self, time: Time) -> Time {
        time - self.outages.iter().map(|it| it.end.min(time).saturating_sub(it.start)).sum::<Time>()
    }
}

//! Lets a ring that serves many busy sockets gather completions before it wakes the executor.
//!
//! With one request at a time on each of many connections, most wake-ups find a single request, and cost more CPU than that
//! request. So while requests keep arriving on many sockets, the executor sleeps until some have arrived. The delay is a small
//! part of the time that so many requests take, and a ring with few busy sockets has none.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// A socket counts as busy if it has received in the last period of this length.
const PERIOD: Duration = Duration::from_millis(20);
const BUSY_SOCKETS_MIN: u32 = 128;
const DELAY_PER_SOCKET: Duration = Duration::from_micros(2);
const DELAY_MAX: Duration = Duration::from_micros(500);
/// So many completions end the delay.
pub(super) const GATHERED_MAX: usize = 64;

/// The number of the period in which a socket was last counted.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Period(u64);

/// Counts the busy sockets of a ring.
pub(super) struct Crowd {
    period: Cell<Period>,
    begun: Cell<Instant>,
    /// Sockets that have received in this period.
    sockets: Cell<u32>,
    /// Sockets that have received in the period before it.
    busy: Cell<u32>,
    /// Whether a socket has received since the last sleep began.
    has_received: Cell<bool>,
}

impl Crowd {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            period: Cell::new(Period(1)),
            begun: Cell::new(now),
            sockets: Cell::new(0),
            busy: Cell::new(0),
            has_received: Cell::new(false),
        }
    }

    /// Counts a socket that has received as busy, once in each period. `counted` is the last period that has counted it.
    pub(super) fn record(&self, counted: &mut Period) {
        self.has_received.set(true);
        if *counted != self.period.get() {
            *counted = self.period.get();
            self.sockets.set(self.sockets.get() + 1);
        }
    }

    /// Returns how long the executor's next sleep should gather completions, or `None` if the first one should end it. It gathers
    /// only while many sockets keep receiving: a wake-up for each request would then cost more CPU than the request.
    pub(super) fn begin_sleep(&self, now: Instant) -> Option<Duration> {
        let passed = now.saturating_duration_since(self.begun.get());
        if passed >= PERIOD {
            let sockets = self.sockets.take();
            // After a long sleep the count is out of date.
            self.busy.set(if passed < 2 * PERIOD { sockets } else { 0 });
            self.begun.set(now);
            self.period.set(Period(self.period.get().0 + 1));
        }
        if !self.has_received.take() || self.busy.get() < BUSY_SOCKETS_MIN {
            return None;
        }
        Some(DELAY_MAX.min(DELAY_PER_SOCKET * self.busy.get()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_sockets_that_keep_receiving_are_gathered() {
        let mut now = Instant::now();
        let crowd = Crowd::new(now);
        let mut sockets = [Period::default(); 1000];
        let mut delay_after = |busy: usize, time: Duration| {
            for _ in 0..10 {
                for socket in &mut sockets[..busy] {
                    crowd.record(socket);
                }
            }
            now += time;
            crowd.begin_sleep(now)
        };
        assert_eq!(delay_after(100, PERIOD), None);
        assert_eq!(delay_after(150, PERIOD), Some(Duration::from_micros(300)));
        assert_eq!(delay_after(1000, PERIOD), Some(DELAY_MAX));
        assert_eq!(delay_after(0, DELAY_MAX), None, "the last sleep has gathered nothing");
        assert_eq!(delay_after(1000, 2 * PERIOD), None, "a burst and a long sleep");
    }
}

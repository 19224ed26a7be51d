//! Lets a ring that serves many busy sockets gather completions before it wakes the executor.
//!
//! With one request at a time on each of many connections, most wake-ups find a single request, and
//! cost more CPU than that request. So while requests keep arriving on many sockets, the executor
//! sleeps until some have arrived. The delay is a small part of the time that so many requests
//! take, and a ring with few busy sockets has none.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// A socket counts as busy if it has received in the last period of this length.
const PERIOD: Duration = Duration::from_millis(20);
const BUSY_SOCKETS_MIN: u32 = 128;
const DELAY_PER_SOCKET: Duration = Duration::from_micros(2);
const DELAY_MAX: Duration = Duration::from_micros(500);
/// This many completions end the delay early.
pub(super) const GATHERED_COMPLETIONS_MAX: usize = 64;

/// The number of the period in which a socket was last counted.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct CountingPeriod(u64);

pub(super) struct BusySockets {
    period: Cell<CountingPeriod>,
    period_start: Cell<Instant>,
    /// Sockets that have received in this period.
    count_this_period: Cell<u32>,
    /// Sockets that have received in the period before it.
    count_last_period: Cell<u32>,
    /// Whether a socket has received since the last sleep began.
    has_received_since_sleep: Cell<bool>,
}

impl BusySockets {
    /// The first period is 1, because a new socket's last counted period is 0.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            period: Cell::new(CountingPeriod(1)),
            period_start: Cell::new(now),
            count_this_period: Cell::new(0),
            count_last_period: Cell::new(0),
            has_received_since_sleep: Cell::new(false),
        }
    }

    /// Counts a socket as busy, at most once per period.
    pub(super) fn record_receive(&self, last_counted_period: &mut CountingPeriod) {
        self.has_received_since_sleep.set(true);
        if *last_counted_period != self.period.get() {
            *last_counted_period = self.period.get();
            self.count_this_period.set(self.count_this_period.get() + 1);
        }
    }

    /// How long the next sleep should gather completions. `None` if the first one should end it.
    pub(super) fn gathering_delay(&self, now: Instant) -> Option<Duration> {
        let period_age = now.saturating_duration_since(self.period_start.get());
        if period_age >= PERIOD {
            let busy_count = self.count_this_period.take();
            // After a long sleep the count is out of date.
            self.count_last_period.set(if period_age < 2 * PERIOD { busy_count } else { 0 });
            self.period_start.set(now);
            self.period.set(CountingPeriod(self.period.get().0 + 1));
        }
        if !self.has_received_since_sleep.take() || self.count_last_period.get() < BUSY_SOCKETS_MIN
        {
            return None;
        }
        Some(DELAY_MAX.min(DELAY_PER_SOCKET * self.count_last_period.get()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_sockets_that_keep_receiving_are_gathered() {
        let mut now = Instant::now();
        let counter = BusySockets::new(now);
        let mut sockets = [CountingPeriod::default(); 1000];
        let mut delay_after = |busy: usize, time: Duration| {
            for _ in 0..10 {
                for socket in &mut sockets[..busy] {
                    counter.record_receive(socket);
                }
            }
            now += time;
            counter.gathering_delay(now)
        };
        assert_eq!(delay_after(100, PERIOD), None);
        assert_eq!(delay_after(150, PERIOD), Some(Duration::from_micros(300)));
        assert_eq!(delay_after(1000, PERIOD), Some(DELAY_MAX));
        assert_eq!(delay_after(0, DELAY_MAX), None, "the last sleep has gathered nothing");
        assert_eq!(delay_after(1000, 2 * PERIOD), None, "a burst and a long sleep");
    }
}

//! Busy polling for the next request of a shard's only active client.
//!
//! A client that makes one request after the other sends the next one some tens of microseconds after a response. The
//! executor takes as long to fall asleep and to wake up. So the thread looks at the socket itself for a short while.
//!
//! It does so only while the shard serves a single connection, which has no open calls. Each busy poll that finds no
//! request doubles the pause before the next one.

use std::cell::Cell;
use std::time::Duration;

/// How long the thread busy-polls for the next request.
pub(super) const BUSY_POLL: Duration = Duration::from_micros(100);
/// Busy polling needs this many polls of one connection in a row, which show that the shard's other connections are idle.
const POLLS_ALONE: u32 = 16;
/// After this many busy-polled requests in a row, the executor gets to look for other packets and expired timers.
const REQUESTS_IN_A_ROW: u32 = 4;
/// Upper bound of the backoff after a slow client: the number of responses that are sent without busy polling.
const PAUSE_MAX: u32 = 1023;

/// The number of the connection that a shard has polled last, and how many times in a row it was polled.
#[derive(Default)]
pub(super) struct LastPolled(Cell<(u64, u32)>);

impl LastPolled {
    /// Records a poll of a connection. Returns whether the shard has recently polled no other connection.
    pub(super) fn record(&self, connection: u64) -> bool {
        let (last, polls) = self.0.get();
        let polls = if last == connection { polls.saturating_add(1) } else { 0 };
        self.0.set((connection, polls));
        polls >= POLLS_ALONE
    }
}

/// Decides for one connection whether busy polling is worthwhile.
#[derive(Default)]
pub(super) struct BusyPoll {
    /// Consecutive requests that arrived during a busy poll.
    in_a_row: u32,
    /// The remaining backoff: responses to send before busy polling is tried again.
    pause: u32,
    /// The length of the last backoff, in responses. It roughly doubles each time a busy poll finds no request.
    paused: u32,
}

impl BusyPoll {
    /// Whether to busy-poll for the client's next request. Call it once for each response, which counts down the backoff.
    pub(super) fn is_due(&mut self) -> bool {
        if self.pause > 0 {
            self.pause -= 1;
            return false;
        }
        let is_due = self.in_a_row < REQUESTS_IN_A_ROW;
        if !is_due {
            self.in_a_row = 0;
        }
        is_due
    }

    /// Records whether the client's next request came during the busy poll, and backs off if not.
    pub(super) fn record(&mut self, came: bool) {
        if came {
            (self.in_a_row, self.paused) = (self.in_a_row + 1, 0);
        } else {
            self.paused = (2 * self.paused + 1).min(PAUSE_MAX);
            (self.in_a_row, self.pause) = (0, self.paused);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_alone_until_another_one_is_polled() {
        let last = LastPolled::default();
        assert!((0..POLLS_ALONE).all(|_| !last.record(1)));
        assert!(last.record(1) && !last.record(2) && !last.record(1));
    }

    #[test]
    fn the_executor_gets_its_turn() {
        let mut busy_poll = BusyPoll::default();
        let mut waits = 0;
        for _ in 0..100 {
            if busy_poll.is_due() {
                busy_poll.record(true);
                waits += 1;
            }
        }
        assert_eq!(waits, 80);
    }

    #[test]
    fn a_slow_client_is_rarely_waited_for() {
        let mut busy_poll = BusyPoll::default();
        let mut waits = 0;
        for _ in 0..10_000 {
            if busy_poll.is_due() {
                busy_poll.record(false);
                waits += 1;
            }
        }
        assert!((10..30).contains(&waits), "{waits}");
        while !busy_poll.is_due() {}
        busy_poll.record(true);
        assert!(busy_poll.is_due(), "the client is quick again");
    }
}

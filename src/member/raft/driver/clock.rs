//! The driver's time and timeouts, in ticks.

use crate::raft::options::DriverOptions;

pub(super) struct Clock {
    pub(super) now_tick: u64,
    pub(super) request_timeout_ticks: u64,
    pub(super) read_timeout_ticks: u64,
    /// Until this tick, messages may have waited in the sockets for a paused process.
    pub(super) resuming_until_tick: u64,
    /// The last term whose leader has fallen silent.
    pub(super) silent_term: u64,
    /// Until this tick, that leader's messages may have waited for a broken link.
    pub(super) reconnecting_until_tick: u64,
}

impl Clock {
    pub(super) fn new(options: &DriverOptions) -> Self {
        let read_timeout_ticks = options.election_ticks as u64;
        Self {
            now_tick: 0,
            request_timeout_ticks: options.request_ticks,
            read_timeout_ticks,
            resuming_until_tick: 0,
            silent_term: 0,
            reconnecting_until_tick: 0,
        }
    }

    /// Whether a message of `term` that arrives now may have been sent long ago.
    pub(super) fn may_have_waited(&self, term: u64) -> bool {
        self.now_tick < self.resuming_until_tick
            || (self.now_tick < self.reconnecting_until_tick && term == self.silent_term)
    }
}

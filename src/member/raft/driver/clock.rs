//! The driver's time and timeouts, in ticks.

use crate::raft::options::DriverOptions;

pub(super) struct Clock {
    pub(super) now_tick: u64,
    pub(super) request_timeout_ticks: u64,
    pub(super) read_timeout_ticks: u64,
}

impl Clock {
    pub(super) fn new(options: &DriverOptions) -> Self {
        let read_timeout_ticks = options.election_ticks as u64;
        Self { now_tick: 0, request_timeout_ticks: options.request_ticks, read_timeout_ticks }
    }
}

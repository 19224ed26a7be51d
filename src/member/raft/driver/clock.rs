//! The driver's time and timeouts, in ticks.

use crate::raft::options::DriverOptions;

pub(super) struct Clock {
    pub(super) now: u64,
    pub(super) request_timeout: u64,
    pub(super) read_timeout: u64,
}

impl Clock {
    pub(super) fn new(options: &DriverOptions) -> Self {
        let read_timeout = options.election_ticks as u64;
        Self { now: 0, request_timeout: options.request_ticks, read_timeout }
    }
}

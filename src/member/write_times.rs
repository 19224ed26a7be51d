//! The times of the newest writes to the log.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

/// Number of recent log writes whose times are kept: more than can be in flight while an entry
/// waits to become durable.
const WRITES_KEPT: usize = 16;

/// The begin and the end of each recent log write.
#[derive(Default)]
pub(super) struct WriteTimes {
    recent: VecDeque<Range<Instant>>,
}

impl WriteTimes {
    pub(super) fn record(&mut self, write: Range<Instant>) {
        if self.recent.len() == WRITES_KEPT {
            self.recent.pop_front();
        }
        self.recent.push_back(write);
    }

    pub(super) fn end_of_first_write_since(&self, since: Instant) -> Option<Instant> {
        self.recent.iter().find(|write| write.start >= since).map(|write| write.end)
    }
}

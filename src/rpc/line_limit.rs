//! A rate limit for log lines that clients can cause.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Most lines of one kind that are logged in a second. Further ones are only counted.
const LINES_PER_SECOND: u64 = 10;

/// A rate limit for log lines. Shards that log at the same time may exceed it by a few.
#[derive(Debug, Default)]
pub struct LineLimit {
    /// The second of the last line.
    last_line_second: AtomicU64,
    /// Lines in that second, logged or not.
    lines_in_second: AtomicU64,
    lines_left_out: AtomicU64,
}

impl LineLimit {
    /// Counts a line in `second`, of any clock. `None` if the line must be left out; otherwise the
    /// number of lines that were left out since the last logged one.
    pub fn admit(&self, second: u64) -> Option<u64> {
        if self.last_line_second.swap(second, Relaxed) != second {
            self.lines_in_second.store(0, Relaxed);
        }
        if self.lines_in_second.fetch_add(1, Relaxed) >= LINES_PER_SECOND {
            self.lines_left_out.fetch_add(1, Relaxed);
            return None;
        }
        Some(self.lines_left_out.swap(0, Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_the_lines_of_a_second() {
        let limit = LineLimit::default();
        assert_eq!((0..1000).filter_map(|_| limit.admit(7)).count(), 10);
        assert_eq!(limit.admit(8), Some(990));
        assert_eq!(limit.admit(8), Some(0));
    }
}

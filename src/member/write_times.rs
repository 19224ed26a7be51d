//! The times of the newest writes to the log.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Number of recent log writes whose times are kept: more than can be in flight while an entry waits to become durable.
const WRITES_KEPT: usize = 16;

/// The end time and the duration of each recent log write.
#[derive(Default)]
pub(super) struct WriteTimes(VecDeque<(Instant, Duration)>);

impl WriteTimes {
    pub(super) fn record(&mut self, took: Duration, ended: Instant) {
        if self.0.len() == WRITES_KEPT {
            self.0.pop_front();
        }
        self.0.push_back((ended, took));
    }

    /// The end time of the first recent log write that began at `since` or later. `None` if no such write has ended.
    pub(super) fn first_since(&self, since: Instant) -> Option<Instant> {
        let began_later = |(ended, took): &&(Instant, Duration)| {
            ended.checked_duration_since(since).is_some_and(|passed| passed >= *took)
        };
        self.0.iter().find(began_later).map(|(ended, _)| *ended)
    }
}

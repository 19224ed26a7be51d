//! Measures how long committed entries wait to be published.

use std::time::{Duration, Instant};

use urd_base::ids::Index;

/// Measures the time from the commit of raft entries until they are applied and published,
/// including waits for prefetches. It is reported as `etcd_disk_backend_commit_duration_seconds`:
/// like etcd's backend commit, and unlike a checkpoint, this time delays requests.
#[derive(Default)]
pub(super) struct ApplyTimer {
    waiting_since: Option<Instant>,
    last_published: Index,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ApplyWait {
    pub(super) duration: Duration,
    /// Only then does the wait count for the metric.
    pub(super) has_published_entries: bool,
}

impl ApplyTimer {
    /// Starts the timer. If it is already running, `now` is not called.
    pub(super) fn begin(&mut self, now: impl FnOnce() -> Instant) {
        self.waiting_since.get_or_insert_with(now);
    }

    /// Call this once the entries up to `applied` are published. Stops the timer, unless none of
    /// them is new and `may_still_be_applying` is set.
    pub(super) fn end(
        &mut self,
        now: Instant,
        applied: Index,
        may_still_be_applying: bool,
    ) -> ApplyWait {
        let Some(waiting_since) = self.waiting_since else {
            return ApplyWait { duration: Duration::ZERO, has_published_entries: false };
        };
        let duration = now.duration_since(waiting_since);
        let has_published_entries = std::mem::replace(&mut self.last_published, applied) != applied;
        if has_published_entries || !may_still_be_applying {
            self.waiting_since = None;
        }
        ApplyWait { duration, has_published_entries }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_measured_from_its_first_entry() {
        let start = Instant::now();
        let at = |millis| move || start + Duration::from_millis(millis);
        let mut commit = ApplyTimer::default();
        commit.begin(at(0));
        commit.begin(at(5));
        let took = commit.end(at(10)(), Index(7), false);
        assert_eq!(
            took,
            ApplyWait { duration: Duration::from_millis(10), has_published_entries: true }
        );
        assert!(
            !commit.end(at(20)(), Index(7), false).has_published_entries,
            "nothing was committed"
        );
    }

    #[test]
    fn the_wait_for_pages_belongs_to_the_commit() {
        let start = Instant::now();
        let at = |millis| move || start + Duration::from_millis(millis);
        let mut commit = ApplyTimer::default();
        commit.begin(at(0));
        assert!(!commit.end(at(5)(), Index(0), true).has_published_entries);
        let took = commit.end(at(20)(), Index(1), true);
        assert_eq!(
            took,
            ApplyWait { duration: Duration::from_millis(20), has_published_entries: true }
        );
    }
}

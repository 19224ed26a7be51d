//! Durations that the member measures: of writes to the log, and of commits.

use std::time::{Duration, Instant};

use urd_base::ids::Index;

use super::late_write::LateWrite;
use super::write_times::WriteTimes;

/// Measurements of log writes and commits, and the time limit of the current pass.
pub(super) struct Timings {
    pub(super) writes: WriteTimes,
    pub(super) late_write: LateWrite,
    pub(super) commit: Commit,
    /// Deadline for applying entries in the current pass of the member's loop. No further slice of that work begins after it.
    pub(super) turns_until: Instant,
}

impl Timings {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            writes: WriteTimes::default(),
            late_write: LateWrite::default(),
            commit: Commit::default(),
            turns_until: now,
        }
    }
}

/// Measures the time from the commit of raft entries until they are applied and published, including waits for prefetches. It is
/// reported as `etcd_disk_backend_commit_duration_seconds`: like etcd's backend commit, and unlike a checkpoint, this time delays
/// requests.
#[derive(Default)]
pub(super) struct Commit {
    /// Since when committed entries wait to be applied and published.
    since: Option<Instant>,
    /// The index of the last raft entry that was applied and made visible to readers.
    published: Index,
}

/// How long committed raft entries have waited to be applied and made visible to readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Took {
    pub(super) duration: Duration,
    /// Whether the committed entries were published, so that their wait counts for `etcd_disk_backend_commit_duration_seconds`.
    pub(super) is_published: bool,
}

impl Commit {
    /// Starts to time how long committed entries wait to be applied. If the timer already runs, does not even call `now`.
    pub(super) fn begin(&mut self, now: impl FnOnce() -> Instant) {
        if self.since.is_none() {
            self.since = Some(now());
        }
    }

    /// Returns how long committed entries have waited to be published, and stops the timer. It keeps running if `applied` has not
    /// advanced and `may_wait` is set, which means that the entries are still being prefetched or applied.
    pub(super) fn end(&mut self, now: Instant, applied: Index, may_wait: bool) -> Took {
        let Some(since) = self.since else {
            return Took { duration: Duration::ZERO, is_published: false };
        };
        let duration = now.duration_since(since);
        let is_published = std::mem::replace(&mut self.published, applied) != applied;
        if is_published || !may_wait {
            self.since = None;
        }
        Took { duration, is_published }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_measured_from_its_first_entry() {
        let start = Instant::now();
        let at = |millis| move || start + Duration::from_millis(millis);
        let mut commit = Commit::default();
        commit.begin(at(0));
        commit.begin(at(5));
        let took = commit.end(at(10)(), Index(7), false);
        assert_eq!(took, Took { duration: Duration::from_millis(10), is_published: true });
        assert!(!commit.end(at(20)(), Index(7), false).is_published, "nothing was committed");
    }

    #[test]
    fn the_wait_for_pages_belongs_to_the_commit() {
        let start = Instant::now();
        let at = |millis| move || start + Duration::from_millis(millis);
        let mut commit = Commit::default();
        commit.begin(at(0));
        assert!(!commit.end(at(5)(), Index(0), true).is_published);
        let took = commit.end(at(20)(), Index(1), true);
        assert_eq!(took, Took { duration: Duration::from_millis(20), is_published: true });
    }
}

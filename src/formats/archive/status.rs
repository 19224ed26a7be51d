//! An archiver's state, for the metrics.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use urd_base::ids::Index;

use super::Time;
use super::catalogue::Moment;

#[derive(Debug, Default)]
pub struct Status {
    /// Whether this member has an archive.
    pub is_on: AtomicBool,
    /// Whether the archiver currently fails to write.
    pub is_failing: AtomicBool,
    /// How often the archive has lost entries, and so needed a new base snapshot.
    pub gaps: AtomicU64,
    /// The newest revision that can be restored.
    pub revision: AtomicI64,
    /// The time of the newest entry that can be restored, in milliseconds since 1970.
    pub time: AtomicU64,
    /// Raft index of the newest entry that can be restored from the archive.
    index: AtomicU64,
    /// Unix time in milliseconds up to which the archive has all applied entries. At first, the time of the archiver's start.
    covered: AtomicU64,
}

impl Status {
    pub(super) fn complete(&self, newest: Moment) {
        self.revision.store(newest.revision.0, Relaxed);
        self.time.store(newest.time.0, Relaxed);
        self.index.store(newest.index.0, Relaxed);
        self.covered.fetch_max(newest.time.0, Relaxed);
    }

    /// `applied` was the member's applied index at `time`. If that entry is archived, marks the archive as complete up to `time`.
    pub(super) fn compare(&self, applied: Index, time: Time) {
        if applied.0 <= self.index.load(Relaxed) {
            self.covered.fetch_max(time.0, Relaxed);
        }
    }

    /// The time span of changes that a restore would lose now.
    pub fn age(&self) -> Duration {
        Duration::from_millis(Time::now().0.saturating_sub(self.covered.load(Relaxed)))
    }
}

//! State that the log shard and a shard with watchers share, without a lock.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};

use urd_base::ids::Revision;

/// While a shard has watchers, the log shard notifies it of changes. A compaction waits until every
/// shard with v3 watchers has read the events that it removes.
#[derive(Default)]
pub struct WatcherProgress {
    pub has_watchers: AtomicBool,
    pub has_v2_watchers: AtomicBool,
    /// Whether a notification of new changes is on its way to the shard, so that the log shard need
    /// not send another.
    pub is_notified: AtomicBool,
    /// The next revision whose events the shard must read for its watchers. It has read all earlier
    /// ones.
    pub next: AtomicI64,
}

impl WatcherProgress {
    /// Whether no watcher of the shard needs events before `revision`.
    pub fn is_past(&self, revision: Revision) -> bool {
        !self.has_watchers.load(SeqCst) || self.next.load(SeqCst) >= revision.0
    }
}

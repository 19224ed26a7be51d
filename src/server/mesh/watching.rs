//! State that the log shard and a shard with watchers share, without a lock.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};

use urd_base::ids::Revision;

/// What the log shard must know about the watchers of one shard. Both share it without a lock.
#[derive(Default)]
pub struct Watching {
    pub has_watchers: AtomicBool,
    pub has_v2_watchers: AtomicBool,
    /// The shard is notified of a new state, and has not read it yet.
    pub is_notified: AtomicBool,
    /// The shard has read all events before this revision.
    pub next: AtomicI64,
}

impl Watching {
    /// Whether no watcher of the shard needs events before `revision`.
    pub fn is_past(&self, revision: Revision) -> bool {
        !self.has_watchers.load(SeqCst) || self.next.load(SeqCst) >= revision.0
    }
}

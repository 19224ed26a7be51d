//! Requests for a defragmentation, which lets the engine merge all its files. Puts and reads continue meanwhile.
//!
//! Requests that arrive during a defragmentation get another one.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// Requests of all shards for a defragmentation, and their outcome.
#[derive(Default)]
pub struct Requests {
    asked: AtomicU64,
    done: AtomicU64,
    /// The last one that found no space.
    failed: AtomicU64,
}

impl Requests {
    /// Adds a request, and returns its number. The member has to be woken.
    pub fn ask(&self) -> u64 {
        self.asked.fetch_add(1, SeqCst) + 1
    }

    /// The outcome of request `number`: whether the defragmentation was completed; `None` while it is not over.
    pub fn outcome(&self, number: u64) -> Option<bool> {
        (self.done.load(SeqCst) >= number).then(|| self.failed.load(SeqCst) < number)
    }

    /// The number of the newest request, unless it has an outcome.
    pub(super) fn newest(&self) -> Option<u64> {
        Some(self.asked.load(SeqCst)).filter(|asked| *asked > self.done.load(SeqCst))
    }

    /// Reports the outcome of the requests up to `number`.
    pub(super) fn end(&self, number: u64, is_done: bool) {
        if !is_done {
            self.failed.store(number, SeqCst);
        }
        self.done.store(number, SeqCst);
    }
}

//! What the rounds on one cluster share.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Instant;

use urd_base::mutex::Mutex;

#[derive(Default)]
pub(crate) struct SharedByRounds {
    /// Whether the loading phase has ended.
    pub(crate) is_loaded: AtomicBool,
    pub(crate) inserts: Inserts,
    /// The leases that `--clean-up` revokes. `None` without that flag.
    pub(crate) leases: Option<Mutex<Vec<i64>>>,
    /// When the current interval between compactions began.
    pub(crate) compacted_at: Mutex<Option<Instant>>,
    pub(crate) last_compaction: Mutex<LastCompaction>,
}

/// The result of the last transaction of Kubernetes' compactor.
#[derive(Clone, Copy, Default)]
pub(crate) struct LastCompaction {
    /// The version of its key, which counts the compactions.
    pub(crate) version: i64,
    /// The store's revision at that transaction, up to which the next one compacts.
    pub(crate) revision: i64,
}

/// Numbers the keys that a load adds. Inserts end in any order, and reads may only expect the keys
/// below the first gap.
#[derive(Default)]
pub(crate) struct Inserts {
    begun: AtomicU64,
    complete: AtomicU64,
    beyond_gap: Mutex<BTreeSet<u64>>,
}

impl Inserts {
    pub(crate) fn begin(&self) -> u64 {
        self.begun.fetch_add(1, SeqCst)
    }

    pub(crate) fn acknowledge(&self, number: u64) {
        let mut beyond_gap = self.beyond_gap.lock();
        beyond_gap.insert(number);
        while beyond_gap.remove(&self.complete()) {
            self.complete.fetch_add(1, SeqCst);
        }
    }

    /// All inserts below this number have succeeded.
    pub(crate) fn complete(&self) -> u64 {
        self.complete.load(SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_insert_hides_the_later_ones() {
        let inserts = Inserts::default();
        let [first, second] = [inserts.begin(), inserts.begin()];
        inserts.acknowledge(second);
        assert_eq!(inserts.complete(), 0);
        inserts.acknowledge(first);
        assert_eq!(inserts.complete(), 2);
    }
}

//! The newest state that the log shard has published. Shards and background threads read it without
//! a lock.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::{ArcSwap, Guard};
use urd_member::published::Published;
use urd_store::Store;

/// The newest [`Published`], and copies of the values that a put or a get needs, so that these need
/// not load it.
pub struct Publication {
    newest: ArcSwap<Published>,
    is_auth_enabled: AtomicBool,
    bytes_in_use: AtomicU64,
    refuses_growth: AtomicBool,
    reads_may_block: AtomicBool,
}

impl Default for Publication {
    /// An empty store without a leader, until the log shard has opened the data.
    fn default() -> Self {
        Self::new(Published::of_store(&Store::new()))
    }
}

impl Publication {
    pub fn new(published: Published) -> Self {
        Self {
            is_auth_enabled: AtomicBool::new(published.view.auth().is_enabled()),
            bytes_in_use: AtomicU64::new(published.sizes.bytes_in_use),
            refuses_growth: AtomicBool::new(published.refuses_growth),
            reads_may_block: AtomicBool::new(published.is_disk_stalled),
            newest: ArcSwap::from_pointee(published),
        }
    }

    /// Only the log shard calls this.
    pub fn store(&self, published: Published, is_under_memory_pressure: bool) {
        debug_assert!(
            published.view.applied() >= self.load().view.applied(),
            "invariant: readers never go back to an earlier entry"
        );
        debug_assert!(published.term >= self.load().term, "invariant: the term never decreases");
        let is_auth_enabled = published.view.auth().is_enabled();
        self.bytes_in_use.store(published.sizes.bytes_in_use, Relaxed);
        self.refuses_growth.store(published.refuses_growth, Relaxed);
        self.reads_may_block.store(published.is_disk_stalled || is_under_memory_pressure, Relaxed);
        // A swap must visit the guards of all threads, and about half of all passes change nothing.
        if published.is_same(&self.load()) {
            return;
        }
        self.newest.store(Arc::new(published));
        // Set last, so that a call is not authenticated against a view without the users. A call
        // that still reads `false` is concurrent with `AuthEnable`, which this member answers only
        // after this function.
        self.is_auth_enabled.store(is_auth_enabled, Relaxed);
    }

    /// The published state, for a short use.
    #[inline]
    pub fn load(&self) -> Guard<Arc<Published>> {
        self.newest.load()
    }

    /// The published state, for a caller that keeps it.
    #[inline]
    pub fn load_full(&self) -> Arc<Published> {
        self.newest.load_full()
    }

    #[inline]
    pub fn is_auth_enabled(&self) -> bool {
        self.is_auth_enabled.load(Relaxed)
    }

    #[inline]
    pub fn bytes_in_use(&self) -> u64 {
        self.bytes_in_use.load(Relaxed)
    }

    #[inline]
    pub fn refuses_growth(&self) -> bool {
        self.refuses_growth.load(Relaxed)
    }

    #[inline]
    pub fn reads_may_block(&self) -> bool {
        self.reads_may_block.load(Relaxed)
    }
}

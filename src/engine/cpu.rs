//! Shares a CPU between a job and a shard.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

static HAS_SHARDS: AtomicBool = AtomicBool::new(false);

/// Makes the jobs of this process yield their CPU after each step. Restores and conversions do not,
/// because each yield to a busy neighbour would cost them a whole time slice.
pub fn yield_to_shards() {
    HAS_SHARDS.store(true, Relaxed);
}

/// Yields a background job's CPU. Otherwise a shard on that CPU would wait for the scheduler's next
/// tick, up to 10 ms.
pub(crate) fn yield_cpu() {
    if HAS_SHARDS.load(Relaxed) {
        std::thread::yield_now();
    }
}

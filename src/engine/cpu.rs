//! Shares a CPU between a job and a shard.

/// Lets a thread run that waits for this CPU. Otherwise a shard would wait for the scheduler's next tick, up to 10 ms.
pub(crate) fn give_way() {
    std::thread::yield_now();
}

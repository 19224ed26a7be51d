//! Shares a CPU between a job and a shard.

/// Yields the CPU to a waiting thread. Otherwise a shard would wait for the scheduler's next tick, up to 10 ms.
pub(crate) fn give_way() {
    std::thread::yield_now();
}

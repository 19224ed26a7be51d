//! Shares a CPU between a job and a shard.

/// Yields a background job's CPU. Otherwise a shard on that CPU would wait for the scheduler's next
/// tick, up to 10 ms.
pub(crate) fn yield_cpu() {
    std::thread::yield_now();
}

//! Paces the background I/O of this process, so that it does not delay the log.
//!
//! Checkpoints, merges, outgoing snapshots, scrubs and backups share one budget, and wait for their
//! turn between two pieces of work. The module `budget` decides, and this one gives it the clock.
//! Only a server reports its log writes here, so offline tools never wait.

mod budget;
#[cfg(test)]
mod simulation;

use std::fs;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use self::budget::IoBudget;
pub use self::budget::{IoClass, LogWindow};
use crate::mutex::Mutex;

static BUDGET: LazyLock<Mutex<IoBudget>> =
    LazyLock::new(|| Mutex::new(IoBudget::new(Instant::now())));

/// Adapts the budget to a completed window of log writes.
pub fn observe(window: LogWindow) {
    BUDGET.lock().observe(window);
}

/// While this is set, [`IoClass::Engine`] does not wait.
pub fn set_engine_urgent(is_urgent: bool) {
    BUDGET.lock().is_engine_urgent = is_urgent;
}

/// The current budget, in bytes per second.
pub fn rate() -> f64 {
    BUDGET.lock().rate()
}

/// The most that the engine should write and flush at a time.
pub fn piece_bytes_max() -> usize {
    BUDGET.lock().piece_bytes_max(Instant::now())
}

/// Takes `bytes` from the budget, and returns how long the caller must wait.
#[must_use]
pub fn reserve(class: IoClass, bytes: u64) -> Duration {
    BUDGET.lock().reserve(Instant::now(), class, bytes)
}

/// Runs one step of a snapshot or a backup, and returns how long the next one must wait. Only the
/// disk I/O that this thread causes is charged, so data in the page cache are free.
pub fn copy_step<T>(step: impl FnOnce() -> T) -> (T, Duration) {
    if !BUDGET.lock().is_log_active(Instant::now()) {
        return (step(), Duration::ZERO);
    }
    let before = disk_bytes_of_thread();
    let result = step();
    let bytes = before.zip(disk_bytes_of_thread()).map_or(0, |(before, after)| after - before);
    (result, reserve(IoClass::Copy, bytes))
}

/// `None` if the kernel does not account for I/O.
fn disk_bytes_of_thread() -> Option<u64> {
    let text = fs::read_to_string("/proc/thread-self/io").ok()?;
    let counter = |name| text.lines().find_map(|it| it.strip_prefix(name)?.parse::<u64>().ok());
    Some(counter("read_bytes: ")? + counter("write_bytes: ")?)
}

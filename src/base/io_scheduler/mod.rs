//! Paces the background I/O of this process, so that it does not delay the log.
//!
//! The engine's jobs, outgoing snapshots, scrubs and backups share one budget, and wait for their
//! turn between two pieces of work. The module `budget` decides, and this one gives it the clock.
//! Only a server reports its log writes here, so offline tools never wait.

mod budget;
mod pace;
#[cfg(test)]
mod simulation;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use self::budget::IoBudget;
pub use self::budget::{IoClass, LogWindow};
pub use self::pace::{JobPace, yield_to_shards};
use crate::mutex::Mutex;
use crate::usage::Usage;

static BUDGET: LazyLock<Mutex<IoBudget>> =
    LazyLock::new(|| Mutex::new(IoBudget::new(Instant::now())));

/// Adapts the budget to a completed window of log writes.
pub fn observe(window: LogWindow) {
    BUDGET.lock().observe(window);
}

/// While one of these exists, [`IoClass::Engine`] does not wait, and jobs do not yield the CPU.
pub struct EngineUrgency(());

impl EngineUrgency {
    #[must_use]
    pub fn declare() -> Self {
        BUDGET.lock().urgencies += 1;
        Self(())
    }

    fn is_declared() -> bool {
        BUDGET.lock().urgencies > 0
    }
}

impl Drop for EngineUrgency {
    fn drop(&mut self) {
        BUDGET.lock().urgencies -= 1;
    }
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

/// Runs one step of a snapshot or a backup, and returns how long the next one must wait.
pub fn copy_step<T>(step: impl FnOnce() -> T) -> (T, Duration) {
    let mut meter = ThreadIoMeter::start();
    (step(), meter.charge(IoClass::Copy))
}

/// Measures the disk I/O that this thread causes, so that data in the page cache are free.
pub struct ThreadIoMeter {
    disk_bytes: u64,
}

impl ThreadIoMeter {
    #[must_use]
    pub fn start() -> Self {
        Self { disk_bytes: Usage::of_thread().map_or(0, |usage| usage.disk_bytes) }
    }

    /// Takes the I/O since the last call from the budget, and returns how long the caller must wait.
    #[must_use]
    pub fn charge(&mut self, class: IoClass) -> Duration {
        let before = std::mem::replace(self, Self::start());
        match self.disk_bytes.saturating_sub(before.disk_bytes) {
            0 => Duration::ZERO,
            bytes => reserve(class, bytes),
        }
    }
}

//! Makes background jobs share the CPU with the shards, and the disk with the log.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::{EngineUrgency, IoClass, ThreadIoMeter};

/// The work between two pauses of [`JobPace::count_record`].
const STEP_BYTES: usize = 512 << 10;
const RECORD_BYTES_MIN: usize = 128;

static HAS_SHARDS: AtomicBool = AtomicBool::new(false);

/// Makes the jobs of this process pause after each step. Restores and conversions do not, because
/// each yield to a busy neighbour would cost them a whole time slice. Nor does the simulator.
pub fn yield_to_shards() {
    HAS_SHARDS.store(true, Relaxed);
}

/// Paces work that stays on one thread.
pub struct JobPace {
    /// `None` if jobs do not pause.
    meter: Option<ThreadIoMeter>,
    step_bytes: usize,
    first_wait_at: Option<Instant>,
    /// The time from the first wait for the I/O budget to the last pause.
    pub paced_for: Duration,
}

impl JobPace {
    #[must_use]
    pub fn start() -> Self {
        let meter = HAS_SHARDS.load(Relaxed).then(ThreadIoMeter::start);
        Self { meter, step_bytes: 0, first_wait_at: None, paced_for: Duration::ZERO }
    }

    /// Pauses if this record completes a step.
    pub fn count_record(&mut self, value_bytes: usize) {
        self.step_bytes += value_bytes.max(RECORD_BYTES_MIN);
        if self.step_bytes >= STEP_BYTES {
            self.pause();
        }
    }

    /// Waits until the I/O budget covers the pages that the job has read from disk. It yields the
    /// CPU, because a shard would otherwise wait for the scheduler's next tick, up to 10 ms. An urgent
    /// job keeps the CPU: beside busy processes, each yield costs it a time slice of every one of them.
    pub fn pause(&mut self) {
        self.step_bytes = 0;
        let Some(meter) = &mut self.meter else { return };
        let wait = meter.charge(IoClass::Engine);
        if !wait.is_zero() {
            self.first_wait_at.get_or_insert_with(Instant::now);
            std::thread::sleep(wait);
        } else if !EngineUrgency::is_declared() {
            std::thread::yield_now();
        }
        self.paced_for = self.first_wait_at.map_or(Duration::ZERO, |at| at.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_has_many_small_records_or_few_large_ones() {
        let records_per_step = |value_bytes| {
            let mut pace = JobPace::start();
            (1..10_000).find(|_| {
                pace.count_record(value_bytes);
                pace.step_bytes == 0
            })
        };
        assert_eq!([0, 4096, 1 << 20].map(records_per_step), [4096, 128, 1].map(Some));
    }
}

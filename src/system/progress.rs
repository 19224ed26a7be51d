//! Whether every shard runs and the disk takes writes, for a watchdog.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// When each shard last ran, and since when a log write is pending. systemd's watchdog is pinged
/// only while neither hangs.
pub struct ShardProgress {
    start: Instant,
    /// When each shard last ran, in milliseconds since `start`.
    shard_last_run_ms: Vec<AtomicU64>,
    /// When the oldest incomplete write to the log began, in milliseconds since `start`;
    /// [`u64::MAX`] if there is none.
    pending_write_begin_ms: AtomicU64,
}

impl ShardProgress {
    /// Starts as if each shard had just run, with no log write pending.
    pub fn new(shards: usize) -> Self {
        let shard_last_run_ms = (0..shards).map(|_| AtomicU64::new(0)).collect();
        Self {
            start: Instant::now(),
            shard_last_run_ms,
            pending_write_begin_ms: AtomicU64::new(u64::MAX),
        }
    }

    pub fn record_shard(&self, shard: usize, now: Instant) {
        if let Some(time) = self.shard_last_run_ms.get(shard) {
            time.store(self.millis_since_start(now), Ordering::Relaxed);
        }
    }

    /// Records when the oldest incomplete write to the log began, if there is one.
    pub fn record_write(&self, begun: Option<Instant>) {
        let begun = begun.map_or(u64::MAX, |begun| self.millis_since_start(begun));
        self.pending_write_begin_ms.store(begun, Ordering::Relaxed);
    }

    /// Whether each shard ran within the last `period`, and no write to the log has been pending
    /// for longer than `period`.
    pub fn is_steady(&self, now: Instant, period: Duration) -> bool {
        // Without a pending write, its time is `u64::MAX`, which is never the oldest.
        let times = self.shard_last_run_ms.iter().chain([&self.pending_write_begin_ms]);
        self.age_of_oldest(times, now) <= period
    }

    /// The longest time for which a shard has not run.
    pub fn longest_stop(&self, now: Instant) -> Duration {
        self.age_of_oldest(self.shard_last_run_ms.iter(), now)
    }

    /// Zero if no write to the log is pending.
    pub fn pending_write_age(&self, now: Instant) -> Duration {
        self.age_of_oldest([&self.pending_write_begin_ms].into_iter(), now)
    }

    fn age_of_oldest<'a>(
        &self,
        times: impl Iterator<Item = &'a AtomicU64>,
        now: Instant,
    ) -> Duration {
        let oldest = times.map(|time| time.load(Ordering::Relaxed)).min();
        Duration::from_millis(
            self.millis_since_start(now).saturating_sub(oldest.unwrap_or_default()),
        )
    }

    fn millis_since_start(&self, time: Instant) -> u64 {
        u64::try_from(time.saturating_duration_since(self.start).as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_shard_that_hangs_is_enough() {
        let progress = ShardProgress::new(2);
        let after = |seconds| progress.start + Duration::from_secs(seconds);
        let period = Duration::from_secs(5);
        assert!(progress.is_steady(after(5), period));
        progress.record_shard(0, after(6));
        assert!(!progress.is_steady(after(6), period), "the second was last seen at 0");
        progress.record_shard(1, after(4));
        assert!(progress.is_steady(after(9), period));
        assert!(!progress.is_steady(after(10), period));
        assert_eq!(progress.longest_stop(after(10)), Duration::from_secs(6));
    }

    #[test]
    fn a_write_that_does_not_end_is_enough() {
        let progress = ShardProgress::new(1);
        let after = |seconds| progress.start + Duration::from_secs(seconds);
        progress.record_shard(0, after(60));
        progress.record_write(Some(after(50)));
        assert!(!progress.is_steady(after(60), Duration::from_secs(5)));
        progress.record_write(None);
        assert!(progress.is_steady(after(60), Duration::from_secs(5)));
    }
}

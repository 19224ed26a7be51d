//! Histograms of durations.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// A histogram of durations with `N` bounds, which threads can share.
#[derive(Debug)]
pub struct Histogram<const N: usize> {
    /// The upper bounds of the buckets, ascending.
    pub bounds: &'static [Duration; N],
    buckets: [AtomicU64; N],
    count_above_bounds: AtomicU64,
    total_nanoseconds: AtomicU64,
}

impl<const N: usize> Histogram<N> {
    pub const fn new(bounds: &'static [Duration; N]) -> Self {
        Self {
            bounds,
            buckets: [const { AtomicU64::new(0) }; N],
            count_above_bounds: AtomicU64::new(0),
            total_nanoseconds: AtomicU64::new(0),
        }
    }

    pub fn observe(&self, duration: Duration) {
        self.observe_many(duration, 1);
    }

    /// Counts `count` events that took `duration` each.
    pub fn observe_many(&self, duration: Duration, count: u64) {
        self.bucket(duration).fetch_add(count, Relaxed);
        self.total_nanoseconds
            .fetch_add(saturating_nanoseconds(duration).saturating_mul(count), Relaxed);
    }

    /// Counts an event without the cost of atomic additions. Counts are lost if another thread
    /// writes to this histogram.
    pub fn observe_as_only_writer(&self, duration: Duration) {
        let add = |sum: &AtomicU64, more| sum.store(sum.load(Relaxed).wrapping_add(more), Relaxed);
        add(self.bucket(duration), 1);
        add(&self.total_nanoseconds, saturating_nanoseconds(duration));
    }

    fn bucket(&self, duration: Duration) -> &AtomicU64 {
        // Search linearly: most durations belong to the first buckets, so a binary search would be
        // slower.
        let index = self.bounds.iter().position(|bound| duration <= *bound);
        index.map_or(&self.count_above_bounds, |index| &self.buckets[index])
    }

    /// Adds the durations of a histogram with the same bounds.
    pub fn add(&self, other: &Self) {
        let totals = [
            (&self.count_above_bounds, &other.count_above_bounds),
            (&self.total_nanoseconds, &other.total_nanoseconds),
        ];
        for (counter, other_counter) in self.buckets.iter().zip(&other.buckets).chain(totals) {
            counter.fetch_add(other_counter.load(Relaxed), Relaxed);
        }
    }

    /// The number of all durations, those above the last bound included.
    pub fn count(&self) -> u64 {
        self.buckets().iter().sum::<u64>() + self.count_above_bounds.load(Relaxed)
    }

    /// The count of each bucket, without those of the buckets below it.
    pub fn buckets(&self) -> [u64; N] {
        self.buckets.each_ref().map(|bucket| bucket.load(Relaxed))
    }

    /// The number of durations above `limit`. Like Prometheus, it assumes that those of a bucket are
    /// spread evenly.
    pub fn count_above(&self, limit: Duration) -> f64 {
        let mut lower = Duration::ZERO;
        let mut count = self.count_above_bounds.load(Relaxed) as f64;
        for (upper, in_bucket) in self.bounds.iter().zip(self.buckets()) {
            let share = upper.saturating_sub(limit.max(lower)).div_duration_f64(*upper - lower);
            count += share * in_bucket as f64;
            lower = *upper;
        }
        count
    }

    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.total_nanoseconds.load(Relaxed))
    }
}

fn saturating_nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl<const N: usize> Clone for Histogram<N> {
    fn clone(&self) -> Self {
        let copy = Self::new(self.bounds);
        copy.add(self);
        copy
    }
}

/// Metrics of an operation, such as sending a snapshot: durations of successes, and counts of
/// failed and running attempts.
#[derive(Clone, Debug)]
pub struct Attempts<const N: usize> {
    pub succeeded: Histogram<N>,
    pub failed: u64,
    pub under_way: u64,
}

impl<const N: usize> Attempts<N> {
    pub fn new(bounds: &'static [Duration; N]) -> Self {
        Self { succeeded: Histogram::new(bounds), failed: 0, under_way: 0 }
    }

    pub fn begin(&mut self) {
        self.under_way += 1;
    }

    /// Ends an attempt that `begin` counted.
    pub fn end(&mut self, duration_if_succeeded: Option<Duration>) {
        self.under_way -= 1;
        match duration_if_succeeded {
            Some(took) => self.succeeded.observe(took),
            None => self.failed += 1,
        }
    }
}

/// Bounds for a histogram: `first`, and then each twice the one before.
pub const fn doubling<const N: usize>(first: Duration) -> [Duration; N] {
    let mut bounds = [first; N];
    let mut index = 1;
    while index < N {
        bounds[index] = bounds[index - 1].saturating_add(bounds[index - 1]);
        index += 1;
    }
    bounds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_is_counted_in_its_bucket() {
        const BOUNDS: [Duration; 3] = doubling(Duration::from_millis(1));
        let durations = Histogram::new(&BOUNDS);
        for milliseconds in [1, 2, 3, 5] {
            durations.observe(Duration::from_millis(milliseconds));
            durations.observe_as_only_writer(Duration::from_millis(milliseconds));
        }
        let durations = durations.clone();
        assert_eq!(durations.buckets(), [2, 2, 2]);
        assert_eq!((durations.count(), durations.total()), (8, Duration::from_millis(22)));
    }
}

//! Histograms of durations.

use std::time::Duration;

/// A histogram that one thread fills. `/metrics` reads copies.
#[derive(Clone, Debug)]
pub struct Durations {
    /// Upper bounds, ascending.
    bounds: &'static [Duration],
    /// One count for each bound, and one for longer durations.
    counts: Vec<u64>,
    total: Duration,
}

impl Durations {
    /// An empty histogram. The bounds must be in ascending order.
    pub fn new(bounds: &'static [Duration]) -> Self {
        Self { bounds, counts: vec![0; bounds.len() + 1], total: Duration::ZERO }
    }

    /// Counts a duration.
    pub fn add(&mut self, duration: Duration) {
        let bucket = self.bounds.partition_point(|bound| *bound < duration);
        if let Some(count) = self.counts.get_mut(bucket) {
            *count += 1;
        }
        self.total += duration;
    }

    /// Each bound, with the number of durations up to it that are above the previous bound.
    pub fn buckets(&self) -> impl Iterator<Item = (Duration, u64)> {
        self.bounds.iter().copied().zip(self.counts.iter().copied())
    }

    /// The number of durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all durations.
    pub fn total(&self) -> Duration {
        self.total
    }
}

/// Attempts at an operation, such as sending a snapshot.
#[derive(Clone, Debug)]
pub struct Attempts {
    /// Durations of the successful attempts.
    pub succeeded: Durations,
    pub failed: u64,
    /// Attempts in progress.
    pub under_way: u64,
}

impl Attempts {
    /// `bounds` are those of the histogram of successful attempts, in ascending order.
    pub fn new(bounds: &'static [Duration]) -> Self {
        Self { succeeded: Durations::new(bounds), failed: 0, under_way: 0 }
    }

    /// Counts the begin of an attempt.
    pub fn begin(&mut self) {
        self.under_way += 1;
    }

    /// Counts the end of an attempt. `succeeded` is its duration, or `None` if it failed.
    pub fn end(&mut self, succeeded: Option<Duration>) {
        self.under_way -= 1;
        match succeeded {
            Some(took) => self.succeeded.add(took),
            None => self.failed += 1,
        }
    }
}

/// Bounds for a histogram: `first`, and then each twice the one before.
pub const fn doubling<const N: usize>(first: Duration) -> [Duration; N] {
    let mut bounds = [first; N];
    let mut at = 1;
    while at < N {
        bounds[at] = bounds[at - 1].saturating_add(bounds[at - 1]);
        at += 1;
    }
    bounds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_is_counted_in_its_bucket() {
        const BOUNDS: [Duration; 3] = doubling(Duration::from_millis(1));
        let mut durations = Durations::new(&BOUNDS);
        for milliseconds in [1, 2, 3, 5] {
            durations.add(Duration::from_millis(milliseconds));
        }
        let expected =
            [(1, 1), (2, 1), (4, 1)].map(|(ms, count)| (Duration::from_millis(ms), count));
        assert_eq!(durations.buckets().collect::<Vec<_>>(), expected);
        assert_eq!((durations.count(), durations.total()), (4, Duration::from_millis(11)));
    }
}

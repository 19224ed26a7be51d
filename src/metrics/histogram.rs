//! Histograms of durations that any thread can read.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use super::page::{Counted, Labels, Page};

/// A histogram with `N` bounds. Any thread can fill it, but it is fastest with one.
#[derive(Debug)]
pub(super) struct Histogram<const N: usize> {
    /// Upper bounds, ascending.
    bounds: &'static [Duration; N],
    buckets: [AtomicU64; N],
    count: AtomicU64,
    nanoseconds: AtomicU64,
}

impl<const N: usize> Histogram<N> {
    pub(super) const fn new(bounds: &'static [Duration; N]) -> Self {
        Self {
            bounds,
            buckets: [const { AtomicU64::new(0) }; N],
            count: AtomicU64::new(0),
            nanoseconds: AtomicU64::new(0),
        }
    }

    pub(super) fn observe(&self, duration: Duration) {
        self.observe_many(duration, 1);
    }

    /// Counts `count` events that took `duration` each.
    pub(super) fn observe_many(&self, duration: Duration, count: u64) {
        let bucket = self.bounds.partition_point(|bound| *bound < duration);
        if let Some(bucket) = self.buckets.get(bucket) {
            bucket.fetch_add(count, Relaxed);
        }
        self.count.fetch_add(count, Relaxed);
        let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.nanoseconds.fetch_add(nanoseconds.saturating_mul(count), Relaxed);
    }

    /// Adds the durations of a histogram with the same bounds.
    pub(super) fn add(&self, other: &Self) {
        let totals = [(&self.count, &other.count), (&self.nanoseconds, &other.nanoseconds)];
        for (sum, part) in self.buckets.iter().zip(&other.buckets).chain(totals) {
            sum.fetch_add(part.load(Relaxed), Relaxed);
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// The count of each bucket, without those of the buckets below it.
    pub(super) fn buckets(&self) -> [u64; N] {
        self.buckets.each_ref().map(|bucket| bucket.load(Relaxed))
    }

    /// Renders a metric that has only this series.
    pub(super) fn show(&self, page: &mut Page, name: &str, help: &str) {
        page.head(name, help, "histogram");
        self.show_series(page, name, &[]);
    }

    /// Renders a series of the metric that [`Page::head`] has begun.
    pub(super) fn show_series(&self, page: &mut Page, name: &str, labels: Labels<'_>) {
        let counts = self.buckets.iter().map(|bucket| bucket.load(Relaxed));
        let counted = Counted {
            buckets: &mut self.bounds.iter().copied().zip(counts),
            count: self.count.load(Relaxed),
            total: Duration::from_nanos(self.nanoseconds.load(Relaxed)),
        };
        page.histogram(name, labels, counted);
    }
}

#[cfg(test)]
mod tests {
    use urd_base::durations::doubling;

    use super::*;

    #[test]
    fn a_histogram_counts_each_duration_in_its_bucket() {
        const BOUNDS: [Duration; 4] = doubling(Duration::from_micros(125));
        let histogram = Histogram::new(&BOUNDS);
        histogram.observe(Duration::from_micros(100));
        histogram.observe(Duration::from_micros(125));
        histogram.observe(Duration::from_micros(126));
        histogram.observe(Duration::from_secs(3600));
        let mut page = Page(String::new());
        histogram.show(&mut page, "h", "Help.");
        let expected = "# HELP h Help.\n# TYPE h histogram\nh_bucket{le=\"0.000125\"} 2\n\
                        h_bucket{le=\"0.00025\"} 3\nh_bucket{le=\"0.0005\"} 3\nh_bucket{le=\"0.001\"} 3\n\
                        h_bucket{le=\"+Inf\"} 4\nh_sum 3600.000351\nh_count 4\n";
        assert_eq!(page.0, expected);
    }
}

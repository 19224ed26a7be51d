//! The latencies of one kind of request: in total, and for each second.

use std::collections::BTreeMap;
use std::ops::Range;

use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer, Serializer, V2Serializer};
use urd_tools::report::{
    Latency, RequestKindReport, Second, histogram_pairs, latency_histogram,
    latency_histogram_with_digits, per,
};

const SAME_BOUNDS: &str = "invariant: all histograms here have the same bounds";
/// A shorter end of a run belongs to the second before it, because its rate would be mere noise.
const LAST_INTERVAL_SECONDS_MIN: f64 = 0.25;

pub(crate) fn add_counts<K: Ord + Clone>(sums: &mut BTreeMap<K, u64>, other: &BTreeMap<K, u64>) {
    for (key, count) in other {
        *sums.entry(key.clone()).or_default() += count;
    }
}

/// Two digits keep a second below a kilobyte, and its encoding within a few microseconds.
pub(crate) fn second_histogram() -> Histogram<u64> {
    latency_histogram_with_digits(2)
}

pub(crate) fn add_histogram(sum: &mut Histogram<u64>, other: &Histogram<u64>) {
    sum.add(other).expect(SAME_BOUNDS);
}

/// A row of the results over time.
pub(crate) struct Interval {
    /// The seconds of the run whose responses it has. The last interval has all that are left.
    pub(crate) seconds: Range<u64>,
    pub(crate) length_seconds: f64,
}

/// The intervals of a run that took `run_seconds`.
pub(crate) fn intervals(run_seconds: f64) -> impl Iterator<Item = Interval> {
    let last = ((run_seconds - LAST_INTERVAL_SECONDS_MIN).ceil() as u64).saturating_sub(1);
    (0..=last).map(move |second| match second < last {
        true => Interval { seconds: second..second + 1, length_seconds: 1.0 },
        false => Interval { seconds: last..u64::MAX, length_seconds: run_seconds - last as f64 },
    })
}

/// Encoded histograms and counts of errors, by the second of the run.
#[derive(Clone, Default)]
pub(crate) struct Seconds {
    histograms: BTreeMap<u64, Vec<Vec<u8>>>,
    errors: BTreeMap<u64, u64>,
}

impl Seconds {
    pub(crate) fn count_error(&mut self, second: u64) {
        *self.errors.entry(second).or_default() += 1;
    }

    pub(crate) fn add_latencies(&mut self, other: &Seconds) {
        for (second, histograms) in &other.histograms {
            self.histograms.entry(*second).or_default().extend_from_slice(histograms);
        }
    }

    pub(crate) fn merge(&mut self, other: &Seconds) {
        self.add_latencies(other);
        add_counts(&mut self.errors, &other.errors);
    }

    pub(crate) fn histogram(&self, interval: &Interval) -> Histogram<u64> {
        let mut sum = second_histogram();
        for bytes in self.histograms.range(interval.seconds.clone()).flat_map(|(_, it)| it) {
            let decoded = Deserializer::new().deserialize(&mut &bytes[..]);
            add_histogram(&mut sum, &decoded.expect("invariant: it was encoded here"));
        }
        sum
    }

    pub(crate) fn rows(&self, run_seconds: f64) -> Vec<Second> {
        let row = |interval: Interval| {
            let histogram = self.histogram(&interval);
            let latency = Latency::of(&histogram);
            Second {
                second: interval.seconds.start,
                seconds: interval.length_seconds,
                requests: histogram.len(),
                errors: self.errors.range(interval.seconds).map(|(_, count)| count).sum(),
                fastest_ns: latency.fastest,
                average_ns: latency.average as u64,
                p50_ns: latency.p50,
                p99_ns: latency.p99,
                p99_9_ns: latency.p99_9,
                slowest_ns: latency.slowest,
            }
        };
        intervals(run_seconds).map(row).collect()
    }
}

pub(crate) struct Series {
    pub(crate) name: &'static str,
    /// Whether these are requests of the schedule, which the totals of the run cover.
    pub(crate) is_scheduled: bool,
    pub(crate) total: Histogram<u64>,
    /// Without the latencies of the current second.
    pub(crate) seconds: Seconds,
    current_second: u64,
    current: Histogram<u64>,
    /// From the first begin to the last end, in nanoseconds.
    active: Range<u64>,
}

impl Series {
    pub(crate) fn new(name: &'static str) -> Series {
        Series {
            name,
            is_scheduled: false,
            total: latency_histogram(),
            seconds: Seconds::default(),
            current_second: 0,
            current: second_histogram(),
            active: Range { start: u64::MAX, end: 0 },
        }
    }

    /// Records an operation that ended in `second` of the run. `during` may count from any moment, but
    /// always from the same.
    #[inline]
    pub(crate) fn record(&mut self, second: u64, during: Range<u64>) {
        if second > self.current_second {
            self.close_second();
            self.current_second = second;
        }
        let latency_ns = during.end.saturating_sub(during.start);
        self.total.saturating_record(latency_ns);
        self.current.saturating_record(latency_ns);
        self.extend_active(during);
    }

    fn extend_active(&mut self, during: Range<u64>) {
        self.active = self.active.start.min(during.start)..self.active.end.max(during.end);
    }

    fn close_second(&mut self) {
        if !self.current.is_empty() {
            let mut bytes = Vec::new();
            let encoded = V2Serializer::new().serialize(&self.current, &mut bytes);
            encoded.expect("invariant: a vector grows as needed");
            self.seconds.histograms.entry(self.current_second).or_default().push(bytes);
            self.current.reset();
        }
    }

    /// Adds all of `other`, also its current second.
    pub(crate) fn merge(&mut self, mut other: Series) {
        other.close_second();
        self.is_scheduled |= other.is_scheduled;
        add_histogram(&mut self.total, &other.total);
        self.seconds.merge(&other.seconds);
        self.extend_active(other.active);
    }

    /// The rate is that of the time in which the kind was active.
    pub(crate) fn report(&self, run_seconds: f64) -> RequestKindReport {
        let count = self.total.len();
        let seconds = self.active.end.saturating_sub(self.active.start) as f64 / 1e9;
        RequestKindReport {
            name: self.name.into(),
            count,
            errors: self.seconds.errors.values().sum(),
            seconds,
            per_second: per(count as f64, seconds),
            latency: Latency::of(&self.total),
            histogram: histogram_pairs(&self.total),
            over_time: self.seconds.rows(run_seconds),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_has_its_percentiles_and_a_short_end_joins_the_last() {
        let [mut sum, mut first, mut second] = [(); 3].map(|()| Series::new("get"));
        (1..=100).for_each(|nth| first.record(0, 0..nth * 1_000_000));
        first.record(2, 0..5_000_000);
        second.record(3, 0..7_000_000);
        second.seconds.count_error(1);
        sum.merge(first);
        sum.merge(second);
        let rows = sum.report(3.1).over_time;
        let counts = rows.iter().map(|row| (row.requests, row.errors, row.p99_ns / 1_000_000));
        assert_eq!(Vec::from_iter(counts), [(100, 0, 99), (0, 1, 0), (2, 0, 7)]);
        assert!((rows[2].per_second() - 2.0 / 1.1).abs() < 1e-9);
    }

    #[test]
    fn a_part_of_a_second_has_a_rate() {
        let (mut sum, mut series) = (Series::new("put"), Series::new("put"));
        (0..100).for_each(|_| series.record(0, 0..1000));
        sum.merge(series);
        assert_eq!(sum.seconds.rows(0.25)[0].per_second(), 400.0);
        assert_eq!(Seconds::default().rows(0.0).len(), 1);
    }
}

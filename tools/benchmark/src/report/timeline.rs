//! A run over time, in intervals of a second. A run of more than an hour has longer ones, so that
//! its report stays small.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use urd_tools::report::Second;

const INTERVALS_MAX: usize = 3600;
/// A timeline's last interval is merged into the previous one if it is shorter than this: its
/// request rate would be mere noise.
const LAST_INTERVAL_SECONDS_MIN: f64 = 0.25;

/// A histogram of request latencies for each time interval of a benchmark run.
#[derive(Debug)]
pub(crate) struct Latencies {
    /// Always a power of two.
    interval_seconds: usize,
    histograms: Vec<LatencyCounts>,
}

/// A histogram: the count of each latency, in nanoseconds rounded to 1 %.
type LatencyCounts = BTreeMap<u64, u64>;

pub(crate) fn add_counts<K: Ord + Clone>(sums: &mut BTreeMap<K, u64>, other: &BTreeMap<K, u64>) {
    for (key, count) in other {
        *sums.entry(key.clone()).or_default() += count;
    }
}

fn quantile(counts: &LatencyCounts, fraction: f64) -> Option<u64> {
    let rank = (counts.values().sum::<u64>() as f64 * fraction).ceil() as u64;
    let mut cumulative_count = 0;
    for (&latency_ns, count) in counts {
        cumulative_count += count;
        if cumulative_count >= rank {
            return Some(latency_ns);
        }
    }
    None
}

/// Keeps the seven highest bits of `number`, and sets the lower bits to the middle of their range.
fn round_to_seven_bits(number: u64) -> u64 {
    let dropped_bits = (u64::BITS - number.leading_zeros()).saturating_sub(7);
    (number >> dropped_bits << dropped_bits) + ((1 << dropped_bits) >> 1)
}

impl Latencies {
    pub(crate) fn new() -> Latencies {
        Latencies { interval_seconds: 1, histograms: Vec::new() }
    }

    pub(crate) fn record(&mut self, second: usize, latency_ns: u64) {
        while second / self.interval_seconds >= INTERVALS_MAX {
            self.double_interval();
        }
        let interval_index = second / self.interval_seconds;
        if interval_index >= self.histograms.len() {
            self.histograms.resize(interval_index + 1, LatencyCounts::default());
        }
        *self.histograms[interval_index].entry(round_to_seven_bits(latency_ns)).or_default() += 1;
    }

    fn double_interval(&mut self) {
        self.interval_seconds *= 2;
        let merged = self.histograms.chunks(2).map(|pair| {
            let mut sum = pair[0].clone();
            if let Some(later) = pair.get(1) {
                add_counts(&mut sum, later);
            }
            sum
        });
        self.histograms = merged.collect();
    }

    pub(crate) fn merge(&mut self, mut other: Latencies) {
        while self.interval_seconds < other.interval_seconds {
            self.double_interval();
        }
        while other.interval_seconds < self.interval_seconds {
            other.double_interval();
        }
        let length = self.histograms.len().max(other.histograms.len());
        self.histograms.resize(length, LatencyCounts::default());
        for (histogram, other) in self.histograms.iter_mut().zip(&other.histograms) {
            add_counts(histogram, other);
        }
    }
}

/// Throughput, errors and latencies in each interval of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Timeline {
    /// Duration of the run.
    pub(crate) seconds: f64,
    /// Length of an interval of the timeline, in seconds. The last interval may differ.
    pub(crate) interval: usize,
    /// Successful requests per second, for each interval of the timeline.
    pub(crate) rate: Vec<f64>,
    pub(crate) errors: Vec<u64>,
    /// The median latency of each interval, in nanoseconds. `None` without a successful request.
    pub(crate) p50: Vec<Option<u64>>,
    pub(crate) p99: Vec<Option<u64>>,
    pub(crate) slowest: Vec<Option<u64>>,
}

impl Timeline {
    /// `seconds` has the requests and errors of each second.
    pub(crate) fn new(seconds: &[Second], mut latencies: Latencies, run_seconds: f64) -> Timeline {
        while seconds.len().div_ceil(latencies.interval_seconds) > INTERVALS_MAX {
            latencies.double_interval();
        }
        let Latencies { interval_seconds: interval, histograms } = latencies;
        let mut interval_count = seconds.len().div_ceil(interval);
        if interval_count > 1
            && run_seconds - ((interval_count - 1) * interval) as f64 <= LAST_INTERVAL_SECONDS_MIN
        {
            interval_count -= 1;
        }
        let mut timeline = Timeline { seconds: run_seconds, interval, ..Timeline::default() };
        for nth in 0..interval_count {
            // The last interval takes everything that is left, including such a short end.
            let or_all_if_last =
                |length| if nth + 1 == interval_count { usize::MAX } else { length };
            let rows = seconds.iter().skip(nth * interval).take(or_all_if_last(interval));
            let mut histogram = LatencyCounts::default();
            for other in histograms.iter().skip(nth).take(or_all_if_last(1)) {
                add_counts(&mut histogram, other);
            }
            let requests: u64 = rows.clone().map(|row| row.requests).sum();
            let (begin, end) = timeline.bounds_of_interval(nth, interval_count);
            let rate = requests as f64 / (end - begin).max(f64::EPSILON);
            timeline.rate.push((rate * 10.0).round() / 10.0);
            timeline.errors.push(rows.clone().map(|row| row.errors).sum());
            timeline.p50.push(quantile(&histogram, 0.5));
            timeline.p99.push(quantile(&histogram, 0.99));
            let slowest = if requests > 0 { rows.map(|row| row.slowest_ns).max() } else { None };
            timeline.slowest.push(slowest);
        }
        timeline
    }

    fn bounds_of_interval(&self, nth: usize, count: usize) -> (f64, f64) {
        let begin = (nth * self.interval) as f64;
        let end = if nth + 1 == count { self.seconds } else { begin + self.interval as f64 };
        (begin, end)
    }

    /// In seconds since the start of the run.
    pub(crate) fn interval_bounds(&self) -> impl ExactSizeIterator<Item = (f64, f64)> {
        let count = self.rate.len();
        (0..count).map(move |nth| self.bounds_of_interval(nth, count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(requests: &[u64]) -> Vec<Second> {
        let row = |(second, &requests): (usize, &u64)| Second {
            second: second as u64,
            requests,
            slowest_ns: requests * 1000,
            ..Second::default()
        };
        requests.iter().enumerate().map(row).collect()
    }

    #[test]
    fn latencies_are_rounded_to_a_hundredth() {
        for number in [0, 1, 63, 64, 100, 12_345, 987_654_321, u64::from(u32::MAX)] {
            let difference = round_to_seven_bits(number).abs_diff(number) as f64;
            assert!(
                difference <= number as f64 / 100.0,
                "{number}: {}",
                round_to_seven_bits(number)
            );
        }
    }

    #[test]
    fn a_short_end_belongs_to_the_last_interval() {
        let mut latencies = Latencies::new();
        (0..100).for_each(|nth| latencies.record(0, nth * 1000));
        latencies.record(1, 1_000_000);
        let timeline = Timeline::new(&rows(&[100, 50, 1]), latencies, 2.02);
        assert_eq!(timeline.rate, [100.0, 50.0]);
        assert_eq!(timeline.interval_bounds().last(), Some((1.0, 2.02)));
        let p50 = timeline.p50[0].unwrap();
        assert!((48_000..51_000).contains(&p50), "{p50}");
        assert!(timeline.p99[1].unwrap().abs_diff(1_000_000) < 20_000);
        assert_eq!(timeline.slowest, [Some(100_000), Some(50_000)]);
    }

    #[test]
    fn seconds_without_a_response_have_no_latency() {
        let timeline = Timeline::new(&rows(&[0, 0, 0]), Latencies::new(), 3.0);
        assert_eq!((timeline.rate, timeline.p50), (vec![0.0; 3], vec![None; 3]));
        let empty = Timeline::new(&[], Latencies::new(), 0.0);
        assert_eq!(empty.interval_bounds().len(), 0);
    }

    #[test]
    fn long_runs_have_long_intervals() {
        const SECONDS: usize = 3 * INTERVALS_MAX;
        let mut first = Latencies::new();
        let mut second = Latencies::new();
        (0..SECONDS).for_each(|nth| first.record(nth, 1000));
        second.record(7, 1_000_000);
        first.merge(second);
        let timeline = Timeline::new(&rows(&[1; SECONDS]), first, SECONDS as f64);
        assert_eq!((timeline.interval, timeline.rate.len()), (4, SECONDS / 4));
        assert!(timeline.rate.iter().all(|&rate| rate == 1.0));
        assert!(timeline.p99[1].unwrap() > 900_000 && timeline.p99[0].unwrap() < 1100);
    }
}

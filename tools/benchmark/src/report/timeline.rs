//! A run over time, in intervals of a second. A run of more than an hour has longer ones, so that its report stays small.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use urd_tools::report::Second;

/// Maximum number of intervals in a timeline. A longer run gets longer intervals.
const INTERVALS_MAX: usize = 3600;
/// A timeline's last interval is merged into the previous one if it is shorter than this: its request rate would be mere noise.
const SECONDS_MIN: f64 = 0.25;

/// A histogram of request latencies for each time interval of a benchmark run.
#[derive(Debug)]
pub(crate) struct Latencies {
    /// The number of seconds that each latency histogram covers: a power of two.
    interval: usize,
    spreads: Vec<Spread>,
}

/// A histogram: the count of each latency, in nanoseconds rounded to 1 %.
#[derive(Clone, Debug, Default)]
struct Spread(BTreeMap<u64, u64>);

impl Spread {
    fn add(&mut self, other: &Spread) {
        for (&latency, count) in &other.0 {
            *self.0.entry(latency).or_default() += count;
        }
    }

    fn quantile(&self, quantile: f64) -> Option<u64> {
        let wanted = (self.0.values().sum::<u64>() as f64 * quantile).ceil() as u64;
        let mut seen = 0;
        let mut reached = self.0.iter().filter(|(_, count)| {
            seen += *count;
            seen >= wanted
        });
        reached.next().map(|(&latency, _)| latency)
    }
}

/// Keeps the seven highest bits of `number`, and sets the lower bits to the middle of their range.
fn rounded(number: u64) -> u64 {
    let dropped = (u64::BITS - number.leading_zeros()).saturating_sub(7);
    (number >> dropped << dropped) + ((1 << dropped) >> 1)
}

impl Latencies {
    pub(crate) fn new() -> Latencies {
        Latencies { interval: 1, spreads: Vec::new() }
    }

    /// Adds a latency that was measured in second `second` of the run.
    pub(crate) fn record(&mut self, second: usize, latency_ns: u64) {
        while second / self.interval >= INTERVALS_MAX {
            self.double();
        }
        let nth = second / self.interval;
        if nth >= self.spreads.len() {
            self.spreads.resize(nth + 1, Spread::default());
        }
        *self.spreads[nth].0.entry(rounded(latency_ns)).or_default() += 1;
    }

    fn double(&mut self) {
        self.interval *= 2;
        let pairs = self.spreads.chunks(2).map(|pair| {
            let mut sum = pair[0].clone();
            if let Some(second) = pair.get(1) {
                sum.add(second);
            }
            sum
        });
        self.spreads = pairs.collect();
    }

    pub(crate) fn merge(&mut self, mut other: Latencies) {
        while self.interval < other.interval {
            self.double();
        }
        while other.interval < self.interval {
            other.double();
        }
        let length = self.spreads.len().max(other.spreads.len());
        self.spreads.resize(length, Spread::default());
        for (spread, other) in self.spreads.iter_mut().zip(&other.spreads) {
            spread.add(other);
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
    /// Builds the timeline of a benchmark run of `duration` seconds. `seconds` has each second's counts of requests and errors.
    pub(crate) fn new(seconds: &[Second], mut latencies: Latencies, duration: f64) -> Timeline {
        while seconds.len().div_ceil(latencies.interval) > INTERVALS_MAX {
            latencies.double();
        }
        let Latencies { interval, spreads } = latencies;
        let mut count = seconds.len().div_ceil(interval);
        if count > 1 && duration - ((count - 1) * interval) as f64 <= SECONDS_MIN {
            count -= 1;
        }
        let mut timeline = Timeline { seconds: duration, interval, ..Timeline::default() };
        for nth in 0..count {
            let rest = |interval| if nth + 1 == count { usize::MAX } else { interval };
            let rows = seconds.iter().skip(nth * interval).take(rest(interval));
            let mut spread = Spread::default();
            for other in spreads.iter().skip(nth).take(rest(1)) {
                spread.add(other);
            }
            let requests: u64 = rows.clone().map(|row| row.requests).sum();
            let (begin, end) = timeline.span(nth, count);
            let rate = requests as f64 / (end - begin).max(f64::EPSILON);
            timeline.rate.push((rate * 10.0).round() / 10.0);
            timeline.errors.push(rows.clone().map(|row| row.errors).sum());
            timeline.p50.push(spread.quantile(0.5));
            timeline.p99.push(spread.quantile(0.99));
            let slowest = if requests > 0 { rows.map(|row| row.slowest_ns).max() } else { None };
            timeline.slowest.push(slowest);
        }
        timeline
    }

    /// Start and end of interval `nth` in a timeline of `count` intervals, in seconds since the start of the benchmark run.
    fn span(&self, nth: usize, count: usize) -> (f64, f64) {
        let begin = (nth * self.interval) as f64;
        let end = if nth + 1 == count { self.seconds } else { begin + self.interval as f64 };
        (begin, end)
    }

    /// Start and end of each interval of the timeline, in seconds since the start of the benchmark run.
    pub(crate) fn spans(&self) -> impl ExactSizeIterator<Item = (f64, f64)> {
        let count = self.rate.len();
        (0..count).map(move |nth| self.span(nth, count))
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
            let difference = rounded(number).abs_diff(number) as f64;
            assert!(difference <= number as f64 / 100.0, "{number}: {}", rounded(number));
        }
    }

    #[test]
    fn a_short_end_belongs_to_the_last_interval() {
        let mut latencies = Latencies::new();
        (0..100).for_each(|nth| latencies.record(0, nth * 1000));
        latencies.record(1, 1_000_000);
        let timeline = Timeline::new(&rows(&[100, 50, 1]), latencies, 2.02);
        assert_eq!(timeline.rate, [100.0, 50.0]);
        assert_eq!(timeline.spans().last(), Some((1.0, 2.02)));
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
        assert_eq!(empty.spans().len(), 0);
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

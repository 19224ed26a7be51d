//! The result of a run of the load generator, in its JSON form.
//!
//! `benchmark` writes it and the benches read it. It has the whole histogram, as percentiles of
//! several runs cannot be combined.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::ratio::{Ratio, Verdict};

/// Lowest recorded latency. Shorter ones are recorded as this.
const LATENCY_NS_MIN: u64 = 100;
/// Highest recorded latency, an hour. Longer ones are recorded as this.
const LATENCY_NS_MAX: u64 = 3_600_000_000_000;
/// Significant decimal digits of a recorded latency.
const LATENCY_DIGITS: u8 = 3;

/// An empty histogram of latencies.
pub fn latency_histogram() -> Histogram<u64> {
    latency_histogram_with_digits(LATENCY_DIGITS)
}

pub fn latency_histogram_with_digits(digits: u8) -> Histogram<u64> {
    Histogram::new_with_bounds(LATENCY_NS_MIN, LATENCY_NS_MAX, digits)
        .expect("invariant: constant bounds, the lowest above 0 and the digits below 6")
}

/// The settings and results of one benchmark run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BenchmarkReport {
    /// The subcommand of `benchmark` that was run, such as `put`.
    pub workload: String,
    pub endpoints: Vec<String>,
    pub conns: usize,
    pub clients: usize,
    pub threads: usize,
    /// Target rate in requests per second. 0: no limit.
    pub rate: u64,
    pub seed: u64,
    pub started_unix_seconds: u64,
    /// Requests with the response OK.
    pub requests: u64,
    /// Requests that ended with an error. Only these are not in the latencies.
    #[serde(default)]
    pub failed: u64,
    /// Requests that were sent, and given up without a response.
    #[serde(default)]
    pub unanswered: u64,
    /// Scheduled requests that were left when the run ended.
    #[serde(default)]
    pub never_sent: u64,
    /// Reads that found a key, and those that found none.
    #[serde(default)]
    pub hits: u64,
    #[serde(default)]
    pub misses: u64,
    /// Why the exit code is not 0. Empty if the run has passed.
    #[serde(default)]
    pub failures: Vec<String>,
    /// The moves that `--target-leader` has followed.
    #[serde(default)]
    pub leader_changes: Vec<LeaderChange>,
    /// What has limited the run, such as too few clients.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Requests without the response OK, and other errors.
    pub errors: u64,
    /// The number of errors by text.
    pub error_counts: BTreeMap<String, u64>,
    pub seconds: f64,
    pub requests_per_second: f64,
    pub latency: Latency,
    pub bytes_sent: u64,
    pub bytes_received: u64,
    /// Sum of the sizes of response messages.
    pub message_bytes_received: u64,
    /// CPU time of the load generator, user and system.
    pub cpu_seconds: f64,
    pub cpu_us_per_request: f64,
    pub over_time: Vec<Second>,
    /// Pairs of a latency in nanoseconds and its count.
    pub histogram: Vec<(u64, u64)>,
    /// Errors that `--survive-failover` tolerated. `None` without that flag.
    #[serde(default)]
    pub failover: Option<FailoverReport>,
    /// Separate results for each kind of request, and for other timed work, such as watch events or
    /// a workload's preparation.
    #[serde(default)]
    pub kinds: Vec<RequestKindReport>,
    /// Further counts of a workload by name, such as conflicts or received events.
    #[serde(default)]
    pub counters: BTreeMap<String, u64>,
    /// The flags that define the workload and differ from their defaults. Only runs with equal
    /// settings are compared.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// The figures of each round. All other fields cover the rounds together.
    #[serde(default)]
    pub rounds: Vec<RoundReport>,
    /// `None` without `--baseline` and `--against`.
    #[serde(default)]
    pub comparison: Option<ComparisonReport>,
    /// The results of `--against`, or those in `--baseline`.
    #[serde(default)]
    pub base: Option<Box<BenchmarkReport>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LeaderChange {
    /// Seconds since the start of the run.
    pub second: u64,
    pub endpoint: String,
}

/// The figures that comparisons judge, by name: `throughput`, and latencies in nanoseconds such as
/// `p99` or `event p50`.
pub type RoundReport = BTreeMap<String, f64>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComparisonReport {
    /// The file of `--baseline`, or the endpoints of `--against`.
    pub base: String,
    /// A fraction, such as 0.1.
    pub tolerance: f64,
    pub verdict: Verdict,
    pub metrics: Vec<ComparedMetric>,
    #[serde(default)]
    pub stalls: Vec<Stalls>,
}

/// A run has more rounds with a very slow request than its base.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stalls {
    /// The figure of the rounds, such as `slowest` or `get slowest`.
    pub name: String,
    pub from_ns: u64,
    /// The rounds in which the figure has reached `from_ns`, and those of the base that came near.
    pub rounds: u64,
    pub base_rounds: u64,
    /// Too noisy if chance may explain the difference.
    pub verdict: Verdict,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComparedMetric {
    pub name: String,
    /// The median of the base's rounds.
    pub base: f64,
    /// The median of this run's rounds.
    pub value: f64,
    /// This run to the base.
    pub ratio: Ratio,
    pub verdict: Verdict,
}

/// The errors that a benchmark run with `--survive-failover` tolerated, and its longest outage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FailoverReport {
    /// Number of errors after which a request or a connection was retried at another member.
    pub errors: u64,
    pub error_counts: BTreeMap<String, u64>,
    /// The longest time without a successful response, in nanoseconds.
    pub longest_without_answer_ns: u64,
}

/// The results of one kind of request, such as the updates of a mixed workload.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RequestKindReport {
    pub name: String,
    /// Successful requests. Only these are in the latencies.
    pub count: u64,
    pub errors: u64,
    /// From the start of the first request to the end of the last.
    pub seconds: f64,
    pub per_second: f64,
    pub latency: Latency,
    pub histogram: Vec<(u64, u64)>,
    #[serde(default)]
    pub over_time: Vec<Second>,
}

/// Latencies in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    pub fastest: u64,
    pub average: f64,
    pub stddev: f64,
    pub p10: u64,
    pub p25: u64,
    pub p50: u64,
    pub p75: u64,
    pub p90: u64,
    pub p95: u64,
    pub p99: u64,
    pub p99_9: u64,
    pub p99_99: u64,
    pub slowest: u64,
}

/// The requests that ended in one second of the run. Latencies have two significant digits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Second {
    pub second: u64,
    /// The length of the interval. The last one of a round is not exactly a second.
    pub seconds: f64,
    pub requests: u64,
    pub errors: u64,
    pub fastest_ns: u64,
    pub average_ns: u64,
    pub p50_ns: u64,
    pub p99_ns: u64,
    pub p99_9_ns: u64,
    pub slowest_ns: u64,
}

impl Second {
    pub fn per_second(&self) -> f64 {
        per(self.requests as f64, self.seconds)
    }
}

/// A quotient that is 0 if the divisor is.
pub fn per(amount: f64, divisor: f64) -> f64 {
    if divisor > 0.0 { amount / divisor } else { 0.0 }
}

impl Latency {
    /// Summarizes a histogram of latencies in nanoseconds. All figures are 0 if it is empty.
    pub fn of(histogram: &Histogram<u64>) -> Latency {
        if histogram.is_empty() {
            return Latency::default();
        }
        let at = |quantile| histogram.value_at_quantile(quantile);
        Latency {
            fastest: histogram.min(),
            average: histogram.mean(),
            stddev: histogram.stdev(),
            p10: at(0.1),
            p25: at(0.25),
            p50: at(0.5),
            p75: at(0.75),
            p90: at(0.9),
            p95: at(0.95),
            p99: at(0.99),
            p99_9: at(0.999),
            p99_99: at(0.9999),
            slowest: histogram.max(),
        }
    }

    /// The percentiles, each with its label and its latency in nanoseconds.
    pub fn distribution(&self) -> [(&'static str, u64); 10] {
        [
            ("10%", self.p10),
            ("25%", self.p25),
            ("50%", self.p50),
            ("75%", self.p75),
            ("90%", self.p90),
            ("95%", self.p95),
            ("99%", self.p99),
            ("99.9%", self.p99_9),
            ("99.99%", self.p99_99),
            ("100%", self.slowest),
        ]
    }
}

impl BenchmarkReport {
    /// Whether all scheduled requests ended, and 95% of the rate was answered. `None` without a rate.
    pub fn has_reached_rate(&self) -> Option<bool> {
        let is_complete = self.unanswered + self.never_sent == 0;
        (self.rate > 0)
            .then_some(is_complete && self.requests_per_second >= 0.95 * self.rate as f64)
    }

    /// Whether all errors are error responses. Others are a run that ended early, a lost event or a
    /// wrong result, which no threshold excuses.
    pub fn has_only_failed_requests(&self) -> bool {
        self.errors <= self.failed
    }

    /// The counts and latencies of one kind, in the form of a whole report.
    pub fn of_kind(&self, name: &str) -> BenchmarkReport {
        let kind = self.kinds.iter().find(|kind| kind.name == name).cloned().unwrap_or_default();
        BenchmarkReport {
            started_unix_seconds: self.started_unix_seconds,
            requests: kind.count,
            errors: kind.errors,
            seconds: kind.seconds,
            requests_per_second: kind.per_second,
            latency: kind.latency,
            histogram: kind.histogram,
            over_time: kind.over_time,
            ..BenchmarkReport::default()
        }
    }

    pub fn latency_histogram(&self) -> Histogram<u64> {
        histogram_of_pairs(&self.histogram)
    }
}

/// Rebuilds a histogram of latencies from the result of [`histogram_pairs`].
pub fn histogram_of_pairs(pairs: &[(u64, u64)]) -> Histogram<u64> {
    let mut histogram = latency_histogram();
    for &(nanoseconds, count) in pairs {
        histogram.saturating_record_n(nanoseconds, count);
    }
    histogram
}

/// The (value, count) pairs of a histogram. Each value is the upper end of its bucket.
pub fn histogram_pairs(histogram: &Histogram<u64>) -> Vec<(u64, u64)> {
    let recorded = histogram.iter_recorded();
    recorded.map(|step| (step.value_iterated_to(), step.count_at_value())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_survives_json() {
        let mut histogram = latency_histogram();
        for value in [50, 1_000, 1_001, 123_456_789, LATENCY_NS_MAX * 2] {
            histogram.saturating_record(value);
        }
        let report = BenchmarkReport {
            latency: Latency::of(&histogram),
            histogram: histogram_pairs(&histogram),
            ..BenchmarkReport::default()
        };
        let json = serde_json::to_string(&report).unwrap();
        let read: BenchmarkReport = serde_json::from_str(&json).unwrap();
        assert_eq!(read, report);
        assert_eq!(read.latency_histogram(), histogram);
        assert_eq!(Latency::of(&read.latency_histogram()), report.latency);
    }

    #[test]
    fn empty_histogram_has_no_latency() {
        assert_eq!(Latency::of(&latency_histogram()), Latency::default());
    }
}

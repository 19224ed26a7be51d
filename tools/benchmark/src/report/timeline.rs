//! The rounds of a run over time, without the pauses between them. An interval is about a second, or
//! longer in a run of more than an hour, so that its report stays small.

use std::ops::Range;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use urd_tools::report::per;

use crate::run::FinishedRun;
use crate::series::{add_histogram, intervals, second_histogram};

const INTERVALS_MAX: usize = 3600;

/// Throughput, errors and latencies in each interval of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Timeline {
    /// Duration of the run.
    pub(crate) seconds: f64,
    /// Average length of the intervals but the last, in seconds.
    pub(crate) interval: f64,
    /// Successful requests per second, for each interval of the timeline.
    pub(crate) rate: Vec<f64>,
    pub(crate) errors: Vec<u64>,
    /// The median latency of each interval, in nanoseconds. `None` without a successful request.
    pub(crate) p50: Vec<Option<u64>>,
    pub(crate) p99: Vec<Option<u64>>,
    pub(crate) slowest: Vec<Option<u64>>,
}

impl Timeline {
    /// Also returns the spans of real time that each interval consists of.
    pub(super) fn new(rounds: &[FinishedRun]) -> (Timeline, Vec<Vec<Range<Instant>>>) {
        let rows = Vec::from_iter(rounds.iter().flat_map(|round| {
            intervals(round.report.seconds)
                .zip(&round.report.over_time)
                .map(move |row| (round, row))
        }));
        let (mut timeline, mut all_spans) = (Timeline::default(), Vec::new());
        for rows in rows.chunks(rows.len().div_ceil(INTERVALS_MAX).max(1)) {
            let (mut histogram, mut spans) = (second_histogram(), Vec::new());
            for (round, (interval, row)) in rows {
                add_histogram(&mut histogram, &round.seconds.histogram(interval));
                let begin = round.started_at + Duration::from_secs(row.second);
                spans.push(begin..begin + Duration::from_secs_f64(row.seconds));
            }
            let seconds: f64 = rows.iter().map(|(_, (_, row))| row.seconds).sum();
            let earlier = timeline.rate.len() as f64;
            timeline.interval = if earlier > 0.0 { timeline.seconds / earlier } else { seconds };
            timeline.seconds += seconds;
            timeline.rate.push((per(histogram.len() as f64, seconds) * 10.0).round() / 10.0);
            timeline.errors.push(rows.iter().map(|(_, (_, row))| row.errors).sum());
            let at =
                |quantile| (!histogram.is_empty()).then(|| histogram.value_at_quantile(quantile));
            timeline.p50.push(at(0.5));
            timeline.p99.push(at(0.99));
            timeline.slowest.push(at(1.0));
            all_spans.push(spans);
        }
        (timeline, all_spans)
    }

    /// In seconds since the start of the run.
    pub(crate) fn interval_bounds(&self) -> impl ExactSizeIterator<Item = (f64, f64)> {
        let count = self.rate.len();
        (0..count).map(move |nth| {
            let begin = nth as f64 * self.interval;
            (begin, if nth + 1 == count { self.seconds } else { begin + self.interval })
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use urd_tools::report::BenchmarkReport;

    use super::*;
    use crate::record::LoadMeasurements;

    /// A round with four requests in each second, and an error in the first.
    pub(in crate::report) fn round(seconds: f64) -> FinishedRun {
        let (mut measurements, mut of_thread) =
            (LoadMeasurements::default(), LoadMeasurements::default());
        for due_ns in (0..(seconds * 1e9) as u64).step_by(250_000_000) {
            of_thread.record_response("put", due_ns + 50_000, due_ns);
        }
        of_thread.record_error(None, 0, "<b>refused</b>".into());
        measurements.merge(of_thread);
        let (_, by_second) = measurements.totals();
        let report = BenchmarkReport {
            seconds,
            over_time: by_second.rows(seconds),
            ..BenchmarkReport::default()
        };
        FinishedRun { seconds: by_second, ..FinishedRun::of_report(report) }
    }

    #[test]
    fn all_rounds_are_in_the_timeline_at_their_rate() {
        let (timeline, spans) = Timeline::new(&[round(0.25), round(2.25), round(0.5)]);
        assert_eq!((timeline.rate, timeline.errors), (vec![4.0; 4], vec![1, 1, 0, 1]));
        assert_eq!(
            (timeline.seconds, spans[2][0].end - spans[2][0].start),
            (3.0, Duration::from_millis(1250))
        );
        assert_eq!(Timeline::new(&[]).0.interval_bounds().len(), 0);
    }

    #[test]
    fn long_runs_have_long_intervals() {
        let (timeline, _) = Timeline::new(&[round(INTERVALS_MAX as f64 + 2.0)]);
        assert_eq!((timeline.interval, timeline.rate), (2.0, vec![4.0; INTERVALS_MAX / 2 + 1]));
    }
}

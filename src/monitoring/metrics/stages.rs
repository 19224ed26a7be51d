//! Where the time of writes goes: `urd_put_stage_duration_seconds`.
//!
//! Requests of an entry share its stages. The entry counts once for each request, so that
//! percentiles are those of requests.

use std::time::Duration;

use urd_base::durations::{Histogram, doubling};

use super::Metrics;
use super::page::MetricsPage;

/// Bucket bounds for the stages of a write: from a microsecond to eight seconds.
const BOUNDS: [Duration; 24] = doubling(Duration::from_micros(1));
const STAGE_NAMES: [&str; 5] = ["queue", "log", "replicate", "apply", "answer"];

/// A histogram of durations for each stage of a write, in the order of `STAGE_NAMES`.
#[derive(Clone, Debug)]
pub struct StageHistograms {
    by_stage: [Histogram<24>; 5],
}

impl Default for StageHistograms {
    fn default() -> Self {
        Self { by_stage: [const { Histogram::new(&BOUNDS) }; 5] }
    }
}

impl StageHistograms {
    /// Median and 99th percentile in seconds of each write stage, since the copy `before` was
    /// taken. `None` without samples.
    pub fn percentiles_since(&self, before: &Self) -> [Option<[f32; 2]>; 5] {
        std::array::from_fn(|stage| {
            let quantile =
                |fraction| quantile_since(&self.by_stage[stage], &before.by_stage[stage], fraction);
            Some([quantile(0.5)?, quantile(0.99)?])
        })
    }
}

/// The quantile `fraction` (above 0, at most 1), in seconds, of the samples added since `before`,
/// an earlier copy of `histogram`. Interpolates within a bucket, as Prometheus does. `None` without
/// new samples.
fn quantile_since(histogram: &Histogram<24>, before: &Histogram<24>, fraction: f64) -> Option<f32> {
    let new_samples =
        histogram.count().checked_sub(before.count()).filter(|new_samples| *new_samples > 0)?;
    let mut rank = new_samples as f64 * fraction;
    let mut lower = 0.0;
    for ((now, earlier), bound) in histogram.buckets().iter().zip(before.buckets()).zip(BOUNDS) {
        let count = now.saturating_sub(earlier) as f64;
        let upper = bound.as_secs_f32();
        if count >= rank {
            return Some(lower + (upper - lower) * (rank / count) as f32);
        }
        rank -= count;
        lower = upper;
    }
    // The quantile is above the last bucket, so report that bucket's upper bound.
    Some(lower)
}

impl Metrics {
    /// A copy of the histograms. Two copies give the percentiles of the writes between them.
    pub fn stage_counts(&self) -> StageHistograms {
        self.stages.clone()
    }

    /// Records all stages except the last, once for each of an entry's `requests`.
    pub(super) fn record_write_stages(&self, took: [Duration; 4], requests: u64) {
        for (stage, took) in self.stages.by_stage.iter().zip(took) {
            stage.observe_many(took, requests);
        }
    }

    /// Records the last stage of `requests` writes. `took` is the time from their entry's
    /// publication to their responses.
    pub fn answered(&self, took: Duration, requests: u64) {
        let [.., answer] = &self.stages.by_stage;
        answer.observe_many(took, requests);
    }
}

impl StageHistograms {
    pub(super) fn by_name(&self) -> impl Iterator<Item = (&'static str, &Histogram<24>)> {
        STAGE_NAMES.into_iter().zip(&self.by_stage)
    }

    pub(super) fn render(&self, page: &mut MetricsPage) {
        let help = "Time that writes from this member's clients spend in each stage.";
        page.begin_metric("urd_put_stage_duration_seconds", help, "histogram");
        for (stage, durations) in self.by_name() {
            page.histogram_series(durations, &[("stage", &stage)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_the_requests_between_two_readings() {
        let metrics = Metrics::new(1, Vec::new());
        metrics.record_write_stages([Duration::from_secs(1); 4], 1000);
        let before = metrics.stage_counts();
        metrics.record_write_stages([Duration::from_micros(100); 4], 80);
        metrics.record_write_stages([Duration::from_secs(60); 4], 20);
        let [queue, .., answer] = metrics.stage_counts().percentiles_since(&before);
        let micros = queue.map(|both| both.map(|seconds| (seconds * 1e6).round() as u32));
        assert_eq!(micros, Some([104, 1 << 23]));
        assert_eq!(answer, None);
    }

    #[test]
    fn each_request_of_an_entry_counts() {
        let metrics = Metrics::new(1, Vec::new());
        let millis = Duration::from_millis;
        metrics.record_write_stages([1, 2, 3, 4].map(millis), 7);
        metrics.answered(millis(5), 3);
        let mut page = MetricsPage::default();
        metrics.stages.render(&mut page);
        let series = |stage: &str| format!("urd_put_stage_duration_seconds_{stage}");
        for line in [
            series("sum{stage=\"queue\"} 0.007"),
            series("sum{stage=\"log\"} 0.014"),
            series("sum{stage=\"replicate\"} 0.021"),
            series("sum{stage=\"apply\"} 0.028"),
            series("count{stage=\"apply\"} 7"),
            series("sum{stage=\"answer\"} 0.015"),
            series("count{stage=\"answer\"} 3"),
        ] {
            assert!(page.text.lines().any(|found| found == line), "{line}\n{}", page.text);
        }
    }
}

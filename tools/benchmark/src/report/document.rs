//! The data of an HTML report. The report also embeds them as JSON, which `--report-compare` reads.

use super::members::ServerUsage;
use super::setup::RunSetup;
use super::timeline::Timeline;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use urd_tools::report::{BenchmarkReport, histogram_of_pairs};

pub(super) const JSON_OPENING_TAG: &str = "<script type=\"application/json\" id=\"runs\">";
pub(super) const JSON_CLOSING_TAG: &str = "</script>";

/// Number of points of a latency [`Curve`] per nine of the percentile, such as from p99 to p99.9.
pub(super) const POINTS_PER_NINE: usize = 40;
/// Most nines in the highest percentile of a latency curve: 5 means p99.999.
const NINES_MAX: usize = 5;

/// Maximum number of different error texts in an HTML report. The other errors are counted
/// together.
const ERRORS_MAX: usize = 20;
const ERROR_CHARACTERS_MAX: usize = 300;

/// Latencies in nanoseconds on a logarithmic percentile axis: element `n` is the quantile
/// `1 - 10^(-n / POINTS_PER_NINE)`.
pub(super) type Curve = Vec<u64>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ReportedRun {
    pub(super) name: String,
    /// Whether the page is about another run, which is compared with this one.
    pub(super) is_base: bool,
    pub(super) setup: RunSetup,
    /// Without the histograms and `over_time`.
    pub(super) report: BenchmarkReport,
    pub(super) curve: Curve,
    /// The latency curve of each kind of request, in the order of `report.kinds`.
    pub(super) kind_curves: Vec<Curve>,
    pub(super) timeline: Timeline,
    pub(super) members: Vec<ServerUsage>,
}

impl ReportedRun {
    /// To keep the page small, percentile curves replace the histograms, `timeline` replaces the
    /// per-second rows, and only the most frequent errors are kept.
    pub(super) fn new(
        name: String,
        mut report: BenchmarkReport,
        timeline: Timeline,
        members: Vec<ServerUsage>,
    ) -> ReportedRun {
        let curve = percentile_curve(&report.latency_histogram());
        let mut kind_curves = Vec::new();
        for kind in &mut report.kinds {
            let histogram = histogram_of_pairs(&std::mem::take(&mut kind.histogram));
            kind.over_time.clear();
            kind_curves.push(percentile_curve(&histogram));
        }
        report.base = None;
        report.histogram.clear();
        report.over_time.clear();
        report.error_counts = most_frequent_errors(&report.error_counts);
        if let Some(failover) = &mut report.failover {
            failover.error_counts = most_frequent_errors(&failover.error_counts);
        }
        let setup = RunSetup::new(report.started_unix_seconds);
        ReportedRun { name, is_base: false, setup, report, curve, kind_curves, timeline, members }
    }

    /// Reads the run from the HTML of an earlier `--report`.
    pub(super) fn from_html(html: &str) -> Result<ReportedRun, String> {
        let (_, rest) =
            html.split_once(JSON_OPENING_TAG).ok_or("it is not a page written by --report")?;
        let json = rest.split(JSON_CLOSING_TAG).next().unwrap_or_default();
        let runs: Vec<ReportedRun> = serde_json::from_str(json)
            .map_err(|error| format!("its data is damaged, or from another version: {error}"))?;
        runs.into_iter().find(|run| !run.is_base).ok_or_else(|| "it has no run".into())
    }

    /// CPU time of all servers per successful request, in microseconds. `None` if a server has no
    /// figures.
    pub(super) fn server_cpu_us_per_request(&self) -> Option<f64> {
        if self.report.requests == 0 || self.members.is_empty() {
            return None;
        }
        let seconds = self.members.iter().map(|member| member.cpu_seconds).sum::<Option<f64>>()?;
        Some(seconds * 1e6 / self.report.requests as f64)
    }

    /// The peak during the run of all servers' summed memory use, in bytes. `None` if it was not
    /// measured.
    pub(super) fn server_memory_peak_bytes(&self) -> Option<u64> {
        let intervals = 0..self.timeline.rate.len();
        let total_bytes_in = |interval: usize| {
            let member_bytes =
                |member: &ServerUsage| member.memory_bytes.get(interval).copied().flatten();
            self.members.iter().map(member_bytes).sum::<Option<u64>>()
        };
        intervals.filter_map(total_bytes_in).max().filter(|&bytes| bytes > 0)
    }
}

/// The runs as JSON for a `<script>` element. Each `<` is escaped, so that no text can end the
/// element.
pub(super) fn embedded_json(runs: &[&ReportedRun]) -> Result<String, String> {
    let json = serde_json::to_string(runs).map_err(|error| error.to_string())?;
    Ok(json.replace('<', "\\u003c"))
}

fn percentile_curve(histogram: &Histogram<u64>) -> Curve {
    if histogram.is_empty() {
        return Curve::new();
    }
    // End the curve at the highest percentile that the sample resolves: n nines for 10^n requests,
    // such as 99.9 for 1000.
    let nines = (histogram.len() as f64).log10().ceil().clamp(1.0, NINES_MAX as f64) as usize;
    let quantile = |nth: usize| 1.0 - 10_f64.powf(-(nth as f64) / POINTS_PER_NINE as f64);
    let points = 0..=nines * POINTS_PER_NINE;
    points.map(|nth| histogram.value_at_quantile(quantile(nth))).collect()
}

fn most_frequent_errors(errors: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let mut sorted: Vec<(&String, u64)> =
        errors.iter().map(|(text, &count)| (text, count)).collect();
    sorted.sort_by_key(|&(_, count)| std::cmp::Reverse(count));
    let mut kept = BTreeMap::new();
    for (rank, (text, count)) in sorted.into_iter().enumerate() {
        let text = if rank < ERRORS_MAX {
            text.chars().take(ERROR_CHARACTERS_MAX).collect()
        } else {
            "other errors".to_owned()
        };
        *kept.entry(text).or_default() += count;
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use urd_tools::report::{Latency, histogram_pairs, latency_histogram};

    #[test]
    fn runs_are_read_from_pages() {
        let mut histogram = latency_histogram();
        (1..=1000).for_each(|nth| histogram.saturating_record(nth * 1000));
        let report = BenchmarkReport {
            requests: 1000,
            latency: Latency::of(&histogram),
            histogram: histogram_pairs(&histogram),
            error_counts: [("</script><b>".into(), 3)].into(),
            ..BenchmarkReport::default()
        };
        let run = ReportedRun::new("a".into(), report, Timeline::default(), Vec::new());
        assert_eq!(run.curve.len(), 3 * POINTS_PER_NINE + 1);
        assert!(run.curve[POINTS_PER_NINE].abs_diff(900_000) < 1000, "90 %");
        let page = format!(
            "<html>{JSON_OPENING_TAG}{}{JSON_CLOSING_TAG}</html>",
            embedded_json(&[&run, &ReportedRun::default()]).unwrap()
        );
        assert_eq!(page.matches(JSON_CLOSING_TAG).count(), 1);
        let read = ReportedRun::from_html(&page).unwrap();
        assert_eq!((&read.name, &read.curve), (&run.name, &run.curve));
        assert_eq!(read.report.error_counts, run.report.error_counts);
        assert!(ReportedRun::from_html("<html>").unwrap_err().contains("--report"));
        assert!(
            ReportedRun::from_html(&format!("{JSON_OPENING_TAG}[{JSON_CLOSING_TAG}"))
                .unwrap_err()
                .contains("damaged")
        );
    }

    #[test]
    fn errors_with_many_texts_are_summed_up() {
        let errors = (1..=100).map(|nth| (format!("error {nth:03}"), nth)).collect();
        let kept = most_frequent_errors(&errors);
        assert_eq!((kept.len(), kept["error 100"]), (ERRORS_MAX + 1, 100));
        assert_eq!(kept["other errors"], (1..=80).sum::<u64>());
    }
}

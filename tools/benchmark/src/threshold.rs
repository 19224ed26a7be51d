//! `--fail-if`: conditions under which a run counts as failed, such as `p99>5ms`.

use std::str::FromStr;
use std::time::Duration;

use urd_tools::flags::duration;
use urd_tools::ratio::Verdict;
use urd_tools::report::{BenchmarkReport, Latency, per};

const FORMS: &str = "write a condition such as 'p99>5ms', 'get.p99>2ms', 'throughput<1000', \
                     'errors>10' or 'misses>0.1%', in quotes";
/// What some workloads are about, although their requests are others. A limit on latency that names
/// no kind holds for these too.
const SUBJECT_KINDS: [&str; 4] = ["event-from-put", "event", "discovered", "put-beside"];

type LatencyFigure = fn(&Latency) -> u64;

pub(crate) const LATENCY_FIGURES: [(&str, LatencyFigure); 9] = [
    ("p50", |it| it.p50),
    ("p75", |it| it.p75),
    ("p90", |it| it.p90),
    ("p95", |it| it.p95),
    ("p99", |it| it.p99),
    ("p99.9", |it| it.p99_9),
    ("p99.99", |it| it.p99_99),
    ("average", |it| it.average as u64),
    ("slowest", |it| it.slowest),
];

#[derive(Clone, Debug)]
pub(crate) struct Threshold {
    text: String,
    /// `None` for all requests together.
    kind: Option<String>,
    condition: Condition,
}

#[derive(Clone, Copy, Debug)]
enum Condition {
    LatencyAbove(LatencyFigure, Duration),
    ThroughputBelow(f64),
    ErrorsAbove(Allowance),
    MissesAbove(Allowance),
    /// A comparison could not decide.
    TooNoisy,
}

#[derive(Clone, Copy, Debug)]
enum Allowance {
    Count(f64),
    Percent(f64),
}

impl Allowance {
    /// Describes `count` if it is too high, given the number of `others` that went well.
    fn excess(self, count: u64, others: u64) -> Option<String> {
        let percent = 100.0 * per(count as f64, (count + others) as f64);
        match self {
            Allowance::Count(bound) => (count as f64 > bound).then(|| count.to_string()),
            Allowance::Percent(bound) => (percent > bound).then(|| format!("{percent:.3}%")),
        }
    }
}

impl FromStr for Threshold {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| {
            text.parse().ok().filter(|it: &f64| it.is_finite() && *it >= 0.0).ok_or(FORMS)
        };
        let allowance = |text: &str| match text.strip_suffix('%') {
            Some(percent) => number(percent).map(Allowance::Percent),
            None => number(text).map(Allowance::Count),
        };
        let text = text.replace(' ', "");
        let is_kind = |name: &str| name.chars().all(|it| it.is_ascii_lowercase() || it == '-');
        let (kind, rest) = match text.split_once('.') {
            Some((kind, rest)) if is_kind(kind) => (Some(kind.to_owned()), rest),
            _ => (None, text.as_str()),
        };
        let condition = match (rest.split_once('>'), rest.split_once('<')) {
            (None, Some(("throughput", bound))) => Condition::ThroughputBelow(number(bound)?),
            (Some(("errors", bound)), None) => Condition::ErrorsAbove(allowance(bound)?),
            (Some(("misses", bound)), None) if kind.is_none() => {
                Condition::MissesAbove(allowance(bound)?)
            }
            (Some((name, bound)), None) => {
                let bound = duration(bound).map_err(|_| FORMS)?;
                let figure = LATENCY_FIGURES.iter().find(|(known, _)| *known == name);
                let unknown =
                    || format!("the latencies are {}", LATENCY_FIGURES.map(|it| it.0).join(", "));
                Condition::LatencyAbove(figure.ok_or_else(unknown)?.1, bound)
            }
            _ if text == "too-noisy" => Condition::TooNoisy,
            _ => return Err(FORMS.into()),
        };
        Ok(Self { text, kind, condition })
    }
}

impl Threshold {
    pub(crate) fn check_kind(&self, kinds: &[&str]) -> Result<(), String> {
        if self.kind.as_deref().is_none_or(|kind| kinds.contains(&kind)) {
            return Ok(());
        }
        Err(format!("--fail-if '{}': this workload has only {}", self.text, kinds.join(", ")))
    }

    /// Whether it decides how many requests may fail, in place of none.
    pub(crate) fn limits_errors(&self) -> bool {
        self.kind.is_none() && matches!(self.condition, Condition::ErrorsAbove(_))
    }

    pub(crate) fn limits_misses(&self) -> bool {
        matches!(self.condition, Condition::MissesAbove(_))
    }

    pub(crate) fn needs_comparison(&self) -> bool {
        matches!(self.condition, Condition::TooNoisy)
    }

    pub(crate) fn suits_any_rate(&self) -> bool {
        !matches!(self.condition, Condition::TooNoisy | Condition::ThroughputBelow(_))
    }

    /// The kind that it limits, if the run had no such request.
    pub(crate) fn absent_kind(&self, report: &BenchmarkReport) -> Option<&str> {
        self.kind.as_deref().filter(|kind| {
            let BenchmarkReport { requests, errors, .. } = report.of_kind(kind);
            requests + errors + report.never_sent == 0
        })
    }

    /// Describes how the run has missed the threshold, if it has.
    pub(crate) fn miss(&self, report: &BenchmarkReport) -> Option<String> {
        let measured = match &self.kind {
            Some(kind) => self.excess(&report.of_kind(kind)),
            None => self.excess(report).or_else(|| self.excess_of_subject(report)),
        };
        Some(format!("--fail-if '{}': the run had {}", self.text, measured?))
    }

    fn excess_of_subject(&self, report: &BenchmarkReport) -> Option<String> {
        let Condition::LatencyAbove(..) = self.condition else { return None };
        let mut subjects = SUBJECT_KINDS.iter().map(|kind| (kind, report.of_kind(kind)));
        subjects.find_map(|(kind, figures)| {
            Some(format!("{} for {kind}", self.excess(&figures).filter(|_| figures.requests > 0)?))
        })
    }

    fn excess(&self, report: &BenchmarkReport) -> Option<String> {
        let BenchmarkReport { requests, errors, hits, misses, requests_per_second, .. } = *report;
        match self.condition {
            Condition::LatencyAbove(..) if requests == 0 => {
                Some("no successful request".to_owned())
            }
            Condition::LatencyAbove(figure, bound) => {
                let latency = Duration::from_nanos(figure(&report.latency));
                (latency > bound).then(|| format!("{latency:.3?}"))
            }
            Condition::ThroughputBelow(bound) => (requests_per_second < bound)
                .then(|| format!("{requests_per_second:.1} requests per second")),
            Condition::ErrorsAbove(allowance) => allowance.excess(errors, requests),
            Condition::MissesAbove(allowance) => allowance.excess(misses, hits),
            Condition::TooNoisy => (report.comparison.as_ref()?.verdict == Verdict::TooNoisy)
                .then(|| "too much noise for a verdict".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use urd_tools::report::RequestKindReport;

    use super::*;

    #[test]
    fn a_threshold_is_missed_only_beyond_its_bound() {
        let latency = Latency { p99: 5_000_000, p99_9: 9_000_000, ..Latency::default() };
        let kind = |name: &str, p50| RequestKindReport {
            name: name.into(),
            count: 1,
            latency: Latency { p50, ..Latency::default() },
            ..RequestKindReport::default()
        };
        let report = BenchmarkReport {
            kinds: vec![kind("leased-put", 9000), kind("event", 2000)],
            hits: 3,
            misses: 1,
            requests: 98,
            errors: 2,
            requests_per_second: 50.0,
            latency,
            ..BenchmarkReport::default()
        };
        let is_missed =
            |text: &str, report| text.parse::<Threshold>().unwrap().miss(report).is_some();
        for (kept, missed) in [
            ("p99>5ms", "p99 > 4999us"),
            ("p99.9>1s", "p99.9>5ms"),
            ("throughput<50", "throughput<50.5"),
            ("errors>2", "errors>1"),
            ("misses>25%", "misses>0"),
            ("p50>2us", "p50>1.9us"),
            ("leased-put.p50>9us", "leased-put.p50>8.9us"),
            ("event.p99.9>1ns", "get.p99.9>1h"),
            ("errors>2%", "errors>1.9%"),
        ] {
            assert!(!is_missed(kept, &report) && is_missed(missed, &report), "{kept}");
        }
        let empty = BenchmarkReport::default();
        assert!(is_missed("p99>5ms", &empty));
    }

    #[test]
    fn a_reversed_or_incomplete_condition_is_refused() {
        for text in
            ["", "p99", "p99>5", "p99<5ms", "p98>5ms", "throughput>5", "errors>NaN", "errors>-1"]
        {
            assert!(text.parse::<Threshold>().is_err(), "{text}");
        }
    }
}

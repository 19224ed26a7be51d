//! `--fail-if`: conditions under which a run counts as failed, such as `p99>5ms`.

use std::ffi::OsString;
use std::str::FromStr;
use std::time::Duration;

use urd_tools::flags::duration;
use urd_tools::ratio::Verdict;
use urd_tools::report::{BenchmarkReport, Latency};

const FORMS: &str = "write a condition such as 'p99>5ms', 'throughput<1000', 'errors>10' or \
                     'errors>0.1%', in quotes";

#[derive(Clone, Debug)]
pub(crate) struct Threshold {
    text: String,
    condition: Condition,
}

#[derive(Clone, Copy, Debug)]
enum Condition {
    LatencyAbove(fn(&Latency) -> u64, Duration),
    ThroughputBelow(f64),
    ErrorsAbove(f64),
    ErrorPercentAbove(f64),
    /// A comparison could not decide.
    TooNoisy,
}

impl FromStr for Threshold {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| {
            text.parse().ok().filter(|it: &f64| it.is_finite() && *it >= 0.0).ok_or(FORMS)
        };
        let text = text.replace(' ', "");
        let condition = match (text.split_once('>'), text.split_once('<')) {
            (None, Some(("throughput", bound))) => Condition::ThroughputBelow(number(bound)?),
            (Some(("errors", bound)), None) => match bound.strip_suffix('%') {
                Some(percent) => Condition::ErrorPercentAbove(number(percent)?),
                None => Condition::ErrorsAbove(number(bound)?),
            },
            (Some((name, bound)), None) => {
                let bound = duration(bound).map_err(|_| FORMS)?;
                Condition::LatencyAbove(latency_figure(name)?, bound)
            }
            _ if text == "too-noisy" => Condition::TooNoisy,
            _ => return Err(FORMS.into()),
        };
        Ok(Self { text, condition })
    }
}

/// If a global flag stands on both sides of the subcommand, clap drops the earlier values.
pub(crate) fn check_none_dropped(
    arguments: impl Iterator<Item = OsString>,
    parsed: &[Threshold],
) -> Result<(), String> {
    let flags = arguments.take_while(|it| it != "--");
    if flags.filter(|it| it.as_encoded_bytes().starts_with(b"--fail-if")).count() > parsed.len() {
        return Err("put all --fail-if flags on the same side of the workload's name".into());
    }
    Ok(())
}

fn latency_figure(name: &str) -> Result<fn(&Latency) -> u64, &'static str> {
    Ok(match name {
        "p50" => |it| it.p50,
        "p75" => |it| it.p75,
        "p90" => |it| it.p90,
        "p95" => |it| it.p95,
        "p99" => |it| it.p99,
        "p99.9" => |it| it.p99_9,
        "p99.99" => |it| it.p99_99,
        "average" => |it| it.average as u64,
        "slowest" => |it| it.slowest,
        _ => {
            return Err(
                "the latencies are p50, p75, p90, p95, p99, p99.9, p99.99, average and slowest",
            );
        }
    })
}

impl Threshold {
    pub(crate) fn limits_errors(&self) -> bool {
        matches!(self.condition, Condition::ErrorsAbove(_) | Condition::ErrorPercentAbove(_))
    }

    pub(crate) fn needs_comparison(&self) -> bool {
        matches!(self.condition, Condition::TooNoisy)
    }

    /// Describes how the run has missed the threshold, if it has.
    pub(crate) fn miss(&self, report: &BenchmarkReport) -> Option<String> {
        let BenchmarkReport { requests, errors, requests_per_second, .. } = *report;
        let measured = match self.condition {
            Condition::LatencyAbove(..) if requests == 0 => {
                Some("no successful request".to_owned())
            }
            Condition::LatencyAbove(figure, bound) => {
                let latency = Duration::from_nanos(figure(&report.latency));
                (latency > bound).then(|| format!("{latency:.3?}"))
            }
            Condition::ThroughputBelow(bound) => (requests_per_second < bound)
                .then(|| format!("{requests_per_second:.1} requests per second")),
            Condition::ErrorsAbove(bound) => (errors as f64 > bound).then(|| errors.to_string()),
            Condition::ErrorPercentAbove(bound) => {
                let percent = 100.0 * errors as f64 / (requests + errors).max(1) as f64;
                (percent > bound).then(|| format!("{percent:.3}%"))
            }
            Condition::TooNoisy => (report.comparison.as_ref()?.verdict == Verdict::TooNoisy)
                .then(|| "too much noise for a verdict".to_owned()),
        }?;
        Some(format!("--fail-if '{}': the run had {measured}", self.text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_threshold_is_missed_only_beyond_its_bound() {
        let latency = Latency { p99: 5_000_000, p99_9: 9_000_000, ..Latency::default() };
        let report = BenchmarkReport {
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

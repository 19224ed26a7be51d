//! What `regress` keeps of each round, and its report.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use urd_tools::ratio::{Ratio, Verdict};
use urd_tools::report::{BenchmarkReport, latency_histogram};
use urd_tools::statistics::median;

use crate::counts::{Count, Counts};
use crate::table::{Table, figure};

/// Begins the names of the loads that run under callgrind.
pub const COUNTED_PREFIX: &str = "count-";

/// By the name of the load.
pub type Rounds = BTreeMap<String, Vec<Round>>;

/// All slices of one server in one round.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Round {
    /// Pairs of a latency in nanoseconds and its count.
    histogram: Vec<(u64, u64)>,
    requests: u64,
    cpu_seconds: f64,
    #[serde(default)]
    counts: Counts,
}

impl Round {
    /// A round without times.
    pub fn counted(requests: u64, counts: Counts) -> Self {
        Self { requests, counts, ..Self::default() }
    }

    pub fn add_counts(&mut self, counts: Counts) {
        for (kind, count) in counts {
            *self.counts.entry(kind).or_default() += count;
        }
    }

    /// `None` if this round has not measured it.
    fn value(&self, source: Source) -> Option<f64> {
        let requests = self.requests as f64;
        match source {
            Source::Count(kind) => {
                Some(*self.counts.get(&kind).filter(|it| **it > 0)? as f64 / requests)
            }
            _ if self.histogram.is_empty() => None,
            Source::Latency(quantile) => Some(self.latency_us(quantile)),
            Source::Cpu => Some(self.cpu_seconds * 1e6 / requests),
        }
    }

    pub fn add(&mut self, report: &BenchmarkReport) {
        self.histogram.extend(&report.histogram);
        self.requests += report.requests;
    }

    /// Sets the server's CPU time for all slices.
    pub fn set_cpu(&mut self, cpu: Duration) {
        self.cpu_seconds = cpu.as_secs_f64();
    }

    fn latency_us(&self, quantile: f64) -> f64 {
        let mut histogram = latency_histogram();
        for &(ns, count) in &self.histogram {
            histogram.saturating_record_n(ns, count);
        }
        histogram.value_at_quantile(quantile) as f64 / 1e3
    }
}

#[derive(Clone, Copy)]
enum Source {
    Latency(f64),
    Cpu,
    Count(Count),
}

/// Each metric's name, source and tolerance.
const METRICS: [(&str, Source, f64); 10] = [
    ("p50 us", Source::Latency(0.5), 0.05),
    ("p99 us", Source::Latency(0.99), 0.1),
    ("p99.9 us", Source::Latency(0.999), 0.2),
    ("server CPU us/request", Source::Cpu, 0.05),
    ("instructions/request", Source::Count(Count::Instructions), 0.015),
    ("allocations/request", Source::Count(Count::Allocations), 0.05),
    ("system calls/request", Source::Count(Count::SystemCalls), 0.1),
    ("context switches/request", Source::Count(Count::ContextSwitches), 0.2),
    ("TCP segments/request", Source::Count(Count::TcpSegments), 0.2),
    ("written bytes/request", Source::Count(Count::WrittenBytes), 0.2),
];
/// Metrics with this tolerance or more depend on few requests, or on the scheduler.
const NOISY_TOLERANCE: f64 = 0.1;

const HEADING: [&str; 7] = ["load", "metric", "base", "head", "ratio", "interval", "verdict"];

/// One metric of one load.
pub struct MetricRow {
    cells: [String; HEADING.len()],
    verdict: Verdict,
    is_noisy: bool,
}

/// `is_paired` says that the rounds with the same index ran at the same time.
pub fn judge(load: &str, base: &[Round], head: &[Round], is_paired: bool) -> Vec<MetricRow> {
    let row = |(name, source, tolerance): (&str, Source, f64)| {
        let is_noisy = tolerance >= NOISY_TOLERANCE;
        let values =
            |rounds: &[Round]| rounds.iter().map(|it| it.value(source)).collect::<Option<Vec<_>>>();
        let (base, head) = (values(base)?, values(head)?);
        let ratio = if is_paired {
            Ratio::of_pairs(&base, &head)
        } else {
            Ratio::of_independent(&base, &head)
        };
        let base = figure(median(&base).unwrap_or_default());
        let head = figure(median(&head).unwrap_or_default());
        let Ratio { estimate, low, high } = ratio;
        let judge = if is_noisy { Ratio::verdict_of_noisy_metric } else { Ratio::verdict };
        // The question is only whether head has lost something.
        let verdict = judge(ratio, tolerance).max(Verdict::Same);
        let estimate = format!("{estimate:.3}");
        let interval = format!("{low:.3} to {high:.3}");
        let cells = [
            load.into(),
            name.into(),
            base,
            head,
            estimate,
            interval,
            verdict_name(verdict).into(),
        ];
        Some(MetricRow { cells, verdict, is_noisy })
    };
    METRICS.into_iter().filter_map(row).collect()
}

/// The worst verdict, ignoring the noise of the metrics that always have some.
pub fn verdict(rows: &[MetricRow]) -> Verdict {
    let counted = rows.iter().filter(|row| !row.is_noisy || row.verdict == Verdict::Worse);
    counted.map(|row| row.verdict).max().unwrap_or(Verdict::TooNoisy)
}

pub fn verdict_name(verdict: Verdict) -> &'static str {
    if verdict == Verdict::Worse { "slower" } else { verdict.name() }
}

pub fn table(rows: &[MetricRow]) -> Table {
    let mut table = Table::new(HEADING);
    for row in rows {
        table.row(row.cells.clone());
    }
    table
}

/// The name of the load generator's page of one side.
pub fn page_name(load: &str, side: &str) -> String {
    format!("{load}-{side}.html")
}

/// The table as HTML. With `has_plots`, each load links to its page.
pub fn page(rows: &[MetricRow], has_plots: bool) -> String {
    let row = |MetricRow { cells: [load, rest @ ..], verdict, .. }: &MetricRow| {
        let link = format!("<a href=\"{}\">{load}</a>", page_name(load, "head"));
        let load = if has_plots && !load.starts_with(COUNTED_PREFIX) { &link } else { load };
        let rest = rest.join("<td>");
        format!("<tr class=\"{verdict:?}\"><td>{load}<td>{rest}\n")
    };
    format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>regress: {verdict}</title>\n\
         <style>body{{font-family:sans-serif}} td,th{{padding:.2em .8em;text-align:right}} \
         .Worse{{background:#fcc}} .TooNoisy{{background:#ffd}}</style>\n\
         <h1>Verdict: {verdict}</h1>\n\
         <p>Medians of all rounds. Intervals have a confidence of 99 %.\n\
         <table><tr><th>{}\n{}</table>\n",
        HEADING.join("<th>"),
        rows.iter().map(row).collect::<String>(),
        verdict = verdict_name(verdict(rows)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(tail: impl Fn(u64) -> u64) -> Vec<Round> {
        let histogram = |round| vec![(100_000, 900), (tail(round), 100)];
        (0..12)
            .map(|it| Round {
                histogram: histogram(it),
                requests: 1000,
                cpu_seconds: 0.01,
                ..Round::default()
            })
            .collect()
    }

    #[test]
    fn three_percent_more_instructions_are_slower() {
        let counted = |each: u64| -> Vec<Round> {
            (1..=10)
                .map(|it| Round::counted(1, [(Count::Instructions, each * it)].into()))
                .collect()
        };
        let judged = |each| verdict(&judge("count-put", &counted(100), &counted(each), true));
        assert_eq!([100, 103].map(judged), [Verdict::Same, Verdict::Worse]);
    }

    #[test]
    fn slower_tails_decide_and_noisy_ones_do_not() {
        let base = rounds(|_| 1_000_000);
        let noisy =
            judge("put", &base, &rounds(|round| [500_000, 2_000_000][round as usize % 2]), true);
        assert_eq!((noisy[1].verdict, verdict(&noisy)), (Verdict::TooNoisy, Verdict::Same));
        let slower = judge("put", &base, &rounds(|_| 2_000_000), true);
        assert_eq!((slower[0].verdict, verdict(&slower)), (Verdict::Same, Verdict::Worse));
        assert!(
            page(&slower, true)
                .contains("\"Worse\"><td><a href=\"put-head.html\">put</a><td>p99 us")
        );
    }
}

//! What `regress` keeps of each round, and its report.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use urd_tools::report::{BenchmarkReport, latency_histogram};

use crate::judge::{Ratio, Verdict};
use crate::statistics::median;
use crate::table::{Table, figure};

/// By the name of the load.
pub type Rounds = BTreeMap<String, Vec<Round>>;

/// All slices of one server in one round.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Round {
    /// Pairs of a latency in nanoseconds and its count.
    histogram: Vec<(u64, u64)>,
    requests: u64,
    cpu_seconds: f64,
}

impl Round {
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

struct Metric {
    name: &'static str,
    value: fn(&Round) -> f64,
    /// Few requests make the tails, so they may differ more.
    tolerance: f64,
    is_tail: bool,
}

const METRICS: [Metric; 4] = [
    Metric { name: "p50 us", value: |it| it.latency_us(0.5), tolerance: 0.05, is_tail: false },
    Metric { name: "p99 us", value: |it| it.latency_us(0.99), tolerance: 0.1, is_tail: true },
    Metric { name: "p99.9 us", value: |it| it.latency_us(0.999), tolerance: 0.2, is_tail: true },
    Metric {
        name: "server CPU us/request",
        value: |it| it.cpu_seconds * 1e6 / it.requests as f64,
        tolerance: 0.05,
        is_tail: false,
    },
];

const HEADING: [&str; 7] = ["load", "metric", "base", "head", "ratio", "interval", "verdict"];

/// One metric of one load.
pub struct MetricRow {
    cells: [String; HEADING.len()],
    verdict: Verdict,
    is_tail: bool,
}

/// `is_paired` says that the rounds with the same index ran at the same time.
pub fn judge(load: &str, base: &[Round], head: &[Round], is_paired: bool) -> Vec<MetricRow> {
    let row = |Metric { name, value, tolerance, is_tail }| {
        let base: Vec<_> = base.iter().map(value).collect();
        let head: Vec<_> = head.iter().map(value).collect();
        let ratio = if is_paired {
            Ratio::of_pairs(&base, &head)
        } else {
            Ratio::of_independent(&base, &head)
        };
        let base = figure(median(&base).unwrap_or_default());
        let head = figure(median(&head).unwrap_or_default());
        let Ratio { estimate, low, high } = ratio;
        let verdict = match ratio.verdict(tolerance) {
            // A run has a dozen tails with wide intervals, and one of them is often above 1 by
            // chance.
            Verdict::Slower if is_tail && low <= 1.0 + tolerance => Verdict::TooNoisy,
            verdict => verdict,
        };
        let estimate = format!("{estimate:.3}");
        let interval = format!("{low:.3} to {high:.3}");
        let cells =
            [load.into(), name.into(), base, head, estimate, interval, verdict.name().into()];
        MetricRow { cells, verdict, is_tail }
    };
    METRICS.into_iter().map(row).collect()
}

/// The worst verdict, without noisy tails.
pub fn verdict(rows: &[MetricRow]) -> Verdict {
    let counted = rows.iter().filter(|row| !row.is_tail || row.verdict == Verdict::Slower);
    counted.map(|row| row.verdict).max().unwrap_or(Verdict::TooNoisy)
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
        let load = if has_plots { &link } else { load };
        let rest = rest.join("<td>");
        format!("<tr class=\"{verdict:?}\"><td>{load}<td>{rest}\n")
    };
    format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>regress: {verdict}</title>\n\
         <style>body{{font-family:sans-serif}} td,th{{padding:.2em .8em;text-align:right}} \
         .Slower{{background:#fcc}} .TooNoisy{{background:#ffd}}</style>\n\
         <h1>Verdict: {verdict}</h1>\n\
         <p>Medians of all rounds. Intervals have a confidence of 99 %.\n\
         <table><tr><th>{}\n{}</table>\n",
        HEADING.join("<th>"),
        rows.iter().map(row).collect::<String>(),
        verdict = verdict(rows).name(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(tail: impl Fn(u64) -> u64) -> Vec<Round> {
        let histogram = |round| vec![(100_000, 900), (tail(round), 100)];
        (0..12)
            .map(|it| Round { histogram: histogram(it), requests: 1000, cpu_seconds: 0.01 })
            .collect()
    }

    #[test]
    fn slower_tails_decide_and_noisy_ones_do_not() {
        let base = rounds(|_| 1_000_000);
        let noisy =
            judge("put", &base, &rounds(|round| [500_000, 2_000_000][round as usize % 2]), true);
        assert_eq!((noisy[1].verdict, verdict(&noisy)), (Verdict::TooNoisy, Verdict::Same));
        let slower = judge("put", &base, &rounds(|_| 2_000_000), true);
        assert_eq!((slower[0].verdict, verdict(&slower)), (Verdict::Same, Verdict::Slower));
        assert!(
            page(&slower, true)
                .contains("\"Slower\"><td><a href=\"put-head.html\">put</a><td>p99 us")
        );
    }
}

//! The report as text, in the form of etcd's benchmark tool.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;
use urd_base::go::GoDuration;
use urd_tools::report::BenchmarkReport;

use crate::sections;

/// The number of equal steps from the fastest to the slowest response in the printed histogram.
const HISTOGRAM_ROWS: usize = 10;
const BAR_WIDTH: u64 = 40;

const SECOND_NS: f64 = 1e9;
const MILLISECOND_NS: f64 = 1e6;

pub(crate) struct TextReport<'a> {
    pub(crate) report: &'a BenchmarkReport,
    /// `--precise`: print full floating point precision.
    pub(crate) precise: bool,
    /// `--sample`: print a line of figures for every second.
    pub(crate) sample: bool,
}

impl Display for TextReport<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // etcd's script for heat maps takes the first rate for the reads, and the second for the writes.
        if self.report.workload == "txn-mixed" {
            self.write_sections(f)?;
        } else if self.report.requests > 0 {
            self.write_summary(f)?;
            writeln!(
                f,
                "  CPU/request:\t{:.2} us (of this load generator)",
                self.report.cpu_us_per_request
            )?;
            self.write_histogram(f)?;
            self.write_percentiles(f)?;
            if self.sample {
                self.write_seconds_as_csv(f, |ns| self.format_number(ns as f64 / MILLISECOND_NS))?
            } else {
                self.write_seconds_as_table(f)?
            }
        }
        self.write_request_kinds(f)?;
        self.write_counters(f)?;
        self.write_failover(f)?;
        self.write_errors(f)
    }
}

/// Only the lines that etcd's tool prints, in its units.
pub(crate) struct EtcdReport<'a>(pub(crate) TextReport<'a>);

impl Display for EtcdReport<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.write_sections(f)?;
        self.0.write_errors(f)?;
        writeln!(f)
    }
}

impl TextReport<'_> {
    fn write_sections(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for section in sections::of(self.report) {
            let text = TextReport { report: &section.figures, ..*self };
            f.write_str(&section.heading)?;
            if text.report.requests == 0 {
                writeln!(f)?;
                continue;
            }
            text.write_summary(f)?;
            text.write_histogram(f)?;
            writeln!(f, "\nLatency distribution:")?;
            let percentiles = text.report.latency.distribution();
            for (label, ns) in percentiles.into_iter().take_while(|(label, _)| *label != "99.99%") {
                writeln!(f, "  {label} in {} secs.", text.format_ns_as_seconds(ns as f64))?;
            }
            if text.sample {
                text.write_seconds_as_csv(f, |ns| {
                    GoDuration(Duration::from_nanos(ns)).to_string()
                })?;
                writeln!(f)?;
            }
        }
        Ok(())
    }

    fn format_number(&self, value: f64) -> String {
        if self.precise { format!("{value}") } else { format!("{value:.4}") }
    }

    fn format_ns_as_seconds(&self, nanoseconds: f64) -> String {
        self.format_number(nanoseconds / SECOND_NS)
    }

    fn write_summary(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let latency = &self.report.latency;
        writeln!(f, "\nSummary:")?;
        writeln!(f, "  Total:\t{} secs.", self.format_number(self.report.seconds))?;
        writeln!(f, "  Slowest:\t{} secs.", self.format_ns_as_seconds(latency.slowest as f64))?;
        writeln!(f, "  Fastest:\t{} secs.", self.format_ns_as_seconds(latency.fastest as f64))?;
        writeln!(f, "  Average:\t{} secs.", self.format_ns_as_seconds(latency.average))?;
        writeln!(f, "  Stddev:\t{} secs.", self.format_ns_as_seconds(latency.stddev))?;
        writeln!(f, "  Requests/sec:\t{}", self.format_number(self.report.requests_per_second))
    }

    /// Writes a bar chart of the latencies in equal steps from the fastest to the slowest.
    fn write_histogram(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let fastest_ns = self.report.latency.fastest;
        let slowest_ns = self.report.latency.slowest;
        let row_width_ns = (slowest_ns - fastest_ns) as f64 / HISTOGRAM_ROWS as f64;
        // Each row counts the latencies above the previous row's bound, up to its own.
        let bound_ns = |row: usize| fastest_ns as f64 + row_width_ns * row as f64;
        let mut counts = [0; HISTOGRAM_ROWS + 1];
        for &(latency_ns, count) in &self.report.histogram {
            let row = (0..HISTOGRAM_ROWS).find(|&row| latency_ns as f64 <= bound_ns(row));
            counts[row.unwrap_or(HISTOGRAM_ROWS)] += count;
        }
        let count_max = counts.into_iter().fold(1, u64::max);
        writeln!(f, "\nResponse time histogram:")?;
        for (row, count) in counts.into_iter().enumerate() {
            let bar = "∎".repeat((count * BAR_WIDTH / count_max) as usize);
            writeln!(f, "  {} [{count}]\t|{bar}", self.format_ns_as_seconds(bound_ns(row)))?;
        }
        Ok(())
    }

    fn write_percentiles(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "\nLatency distribution:")?;
        for (label, latency_ns) in self.report.latency.distribution() {
            writeln!(
                f,
                "  {label} in {} ms.",
                self.format_number(latency_ns as f64 / MILLISECOND_NS)
            )?;
        }
        Ok(())
    }

    fn write_seconds_as_table(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "\nThroughput over time:")?;
        writeln!(
            f,
            "  second  requests/s  average ms  slowest ms  errors      p50 ms      p99 ms"
        )?;
        for row in &self.report.over_time {
            writeln!(
                f,
                "  {:6}  {:10.0}  {:10.3}  {:10.3}  {:6}  {:10.3}  {:10.3}",
                row.second,
                row.per_second(),
                row.average_ns as f64 / MILLISECOND_NS,
                row.slowest_ns as f64 / MILLISECOND_NS,
                row.errors,
                row.p50_ns as f64 / MILLISECOND_NS,
                row.p99_ns as f64 / MILLISECOND_NS,
            )?;
        }
        Ok(())
    }

    fn write_seconds_as_csv(
        &self,
        f: &mut Formatter<'_>,
        format_ns: impl Fn(u64) -> String,
    ) -> fmt::Result {
        writeln!(f, "\nSample in one second (unix latency throughput):")?;
        writeln!(f, "UNIX-SECOND,MIN-LATENCY-MS,AVG-LATENCY-MS,MAX-LATENCY-MS,AVG-THROUGHPUT")?;
        for row in &self.report.over_time {
            writeln!(
                f,
                "{},{},{},{},{:.0}",
                self.report.started_unix_seconds + row.second,
                format_ns(row.fastest_ns),
                format_ns(row.average_ns),
                format_ns(row.slowest_ns),
                row.per_second()
            )?;
        }
        Ok(())
    }

    fn write_request_kinds(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // A single kind would repeat the totals.
        for kind in self.report.kinds.iter().filter(|_| self.report.kinds.len() > 1) {
            writeln!(f, "\nOf kind {}:", kind.name)?;
            writeln!(f, "  Count:\t{} ({} failed)", kind.count, kind.errors)?;
            writeln!(f, "  Per second:\t{}", self.format_number(kind.per_second))?;
            let latency = &kind.latency;
            for (label, latency_ns) in [
                ("Fastest", latency.fastest),
                ("50%", latency.p50),
                ("99%", latency.p99),
                ("99.9%", latency.p99_9),
                ("Slowest", latency.slowest),
            ] {
                writeln!(
                    f,
                    "  {label}:\t{} ms.",
                    self.format_number(latency_ns as f64 / MILLISECOND_NS)
                )?;
            }
        }
        Ok(())
    }

    fn write_counters(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let BenchmarkReport { hits, misses, counters, .. } = self.report;
        let reads = [("hits", hits), ("misses", misses)].into_iter().filter(|_| hits + misses > 0);
        let counters =
            Vec::from_iter(reads.chain(counters.iter().map(|(name, count)| (&**name, count))));
        if counters.is_empty() {
            return Ok(());
        }
        writeln!(f, "\nCounted:")?;
        for (name, count) in counters {
            writeln!(f, "  {name}:\t{count}")?;
        }
        Ok(())
    }

    fn write_failover(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Some(failover) = &self.report.failover else { return Ok(()) };
        writeln!(f, "\nSurvived:")?;
        writeln!(f, "  Errors:\t{}", failover.errors)?;
        let longest_ns = failover.longest_without_answer_ns as f64;
        writeln!(
            f,
            "  Longest time without an answered request:\t{} secs.",
            self.format_ns_as_seconds(longest_ns)
        )?;
        for (error, count) in &failover.error_counts {
            writeln!(f, "  [{count}]\t{error}")?;
        }
        Ok(())
    }

    fn write_errors(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.report.errors == 0 {
            return Ok(());
        }
        writeln!(f, "\nError distribution:")?;
        for (error, count) in &self.report.error_counts {
            writeln!(f, "  [{count}]\t{error}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use urd_tools::report::{
        FailoverReport, Latency, RequestKindReport, Second, histogram_pairs, latency_histogram,
    };

    fn report() -> BenchmarkReport {
        let mut histogram = latency_histogram();
        for nth in 1..=100 {
            histogram.saturating_record(nth * 1_000_000);
        }
        let second =
            |second, requests| Second { second, requests, seconds: 1.0, ..Second::default() };
        BenchmarkReport {
            requests: 100,
            seconds: 2.0,
            requests_per_second: 50.0,
            latency: Latency::of(&histogram),
            histogram: histogram_pairs(&histogram),
            started_unix_seconds: 1000,
            over_time: vec![second(0, 60), second(1, 40)],
            ..BenchmarkReport::default()
        }
    }

    fn text(report: &BenchmarkReport, sample: bool) -> String {
        TextReport { report, precise: false, sample }.to_string()
    }

    #[test]
    fn the_etcd_format_has_percentiles_in_seconds_and_nothing_of_ours() {
        let text =
            EtcdReport(TextReport { report: &report(), precise: false, sample: false }).to_string();
        assert!(text.ends_with("  99% in 0.0990 secs.\n  99.9% in 0.1000 secs.\n\n"), "{text}");
        assert!(text.contains("Requests/sec:\t50.0000\n\nResponse time histogram:"), "{text}");
    }

    #[test]
    fn output_is_that_of_etcds_tool() {
        let text = text(&report(), false);
        for line in ["  Total:\t2.0000 secs.", "  Requests/sec:\t50.0000", "Latency distribution:"]
        {
            assert!(text.contains(line), "{line}: {text}");
        }
        // Every request is in exactly one row.
        let histogram = text.split("histogram:").nth(1).unwrap().split("Latency").next().unwrap();
        let counts: Vec<u64> = histogram
            .lines()
            .filter_map(|line| line.split(['[', ']']).nth(1)?.parse().ok())
            .collect();
        assert_eq!((counts.len(), counts.iter().sum()), (11, 100), "{histogram}");
    }

    #[test]
    fn samples_are_comma_separated() {
        let text = text(&report(), true);
        assert!(text.contains("\n1000,0.0000,0.0000,0.0000,60\n1001,"), "{text}");
        assert!(!text.contains("Throughput over time"), "{text}");
    }

    #[test]
    fn kinds_and_counters_follow() {
        let histogram = report().latency_histogram();
        let kind = RequestKindReport {
            name: "event".into(),
            count: 100,
            per_second: 12.5,
            latency: Latency::of(&histogram),
            ..RequestKindReport::default()
        };
        let counters = [("retries".to_string(), 3)].into();
        let text = text(
            &BenchmarkReport {
                kinds: vec![kind.clone(), kind],
                counters,
                ..BenchmarkReport::default()
            },
            false,
        );
        for part in ["Of kind event:\n  Count:\t100 (0 failed)", "12.5000", "99.9%:\t100."] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(text.ends_with("\nCounted:\n  retries:\t3\n"), "{text}");
    }

    #[test]
    fn tolerated_errors_are_separate() {
        let error_counts = [("etcdserver: leader changed".to_string(), 3)].into();
        let failover =
            FailoverReport { errors: 3, error_counts, longest_without_answer_ns: 1_250_000_000 };
        let text = text(
            &BenchmarkReport { failover: Some(failover), ..BenchmarkReport::default() },
            false,
        );
        let expected = "\nSurvived:\n  Errors:\t3\n  Longest time without an answered request:\t\
                        1.2500 secs.\n  [3]\tetcdserver: leader changed\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn errors_are_grouped() {
        let error_counts = [("lost".to_string(), 3), ("refused".to_string(), 1)].into();
        let report = BenchmarkReport { errors: 4, error_counts, ..BenchmarkReport::default() };
        assert_eq!(text(&report, false), "\nError distribution:\n  [3]\tlost\n  [1]\trefused\n");
    }
}

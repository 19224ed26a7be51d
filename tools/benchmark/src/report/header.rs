//! The top of the HTML report: the verdict with its reasons, what was run, and the warnings.

use std::collections::BTreeSet;

use urd_tools::report::BenchmarkReport;

use super::document::ReportedRun;
use super::plot::html_escaped;
use super::unit::{Unit, format_duration, with_commas};
use crate::compare;

/// `has_limits`: the run had thresholds to keep.
pub(super) fn headline(report: &BenchmarkReport, has_limits: bool) -> String {
    match (&report.failures[..], &report.comparison) {
        ([first, ..], _) => format!("Failed: {first}"),
        ([], Some(comparison)) => compare::verdict_line(comparison),
        ([], None) if has_limits => "Passed: all limits were kept".into(),
        ([], None) => {
            format!(
                "{} requests per second",
                Unit::PerSecond.format_value(report.requests_per_second)
            )
        }
    }
}

/// `report` is that of the last of `runs`.
pub(super) fn render_header(
    headline: &str,
    report: &BenchmarkReport,
    runs: &[&ReportedRun],
) -> String {
    let paragraphs = |label: &str, texts: &[String]| {
        let paragraph =
            |text: &String| format!("<p><strong>{label}:</strong> {}.</p>\n", html_escaped(text));
        String::from_iter(texts.iter().map(paragraph))
    };
    let describe_run = |(nth, run): (usize, &&ReportedRun)| {
        let report = &run.report;
        let programs =
            run.members.iter().map(|member| &*member.program).filter(|it| !it.is_empty());
        let rate = report.has_reached_rate().map(|is_reached| {
            let verdict = if is_reached { "reached" } else { "not reached" };
            format!("{} per second requested and {verdict}", with_commas(report.rate as f64))
        });
        let mut parts = vec![
            report.endpoints.join(", "),
            Vec::from_iter(BTreeSet::from_iter(programs)).join(", "),
            count_with_noun(report.conns as u64, "connection"),
            count_with_noun(report.clients as u64, "client"),
            rate.unwrap_or_default(),
            format!(
                "{} in {}",
                count_with_noun(report.rounds.len() as u64, "round"),
                format_duration(report.seconds)
            ),
            run.setup.started.clone(),
        ];
        parts.retain(|part| !part.is_empty());
        let name = match runs.len() {
            1 => String::new(),
            _ => format!("<strong class=\"run{nth}\">{}</strong> ", html_escaped(&run.name)),
        };
        format!("<p>{name}{}</p>\n", html_escaped(&parts.join(" · ")))
    };
    format!(
        "<header>\n<h1{}>{}</h1>\n{}<p class=\"workload\">benchmark {}</p>\n{}{}</header>\n",
        if report.failures.is_empty() { "" } else { " class=\"failed\"" },
        html_escaped(headline),
        paragraphs("Also", report.failures.get(1..).unwrap_or_default()),
        html_escaped(&report.workload),
        String::from_iter(runs.iter().enumerate().map(describe_run)),
        paragraphs("Warning", &report.warnings),
    )
}

fn count_with_noun(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", with_commas(number as f64), if number == 1 { "" } else { "s" })
}

//! The top of the HTML report: the result of all rounds, the verdict and the warnings.

use std::collections::BTreeSet;

use urd_tools::report::{BenchmarkReport, ComparisonReport};

use super::document::{ReportedRun, most_frequent_errors};
use super::plot::html_escaped;
use super::unit::{Unit, format_duration, with_commas};
use crate::compare;

/// The name of the other cluster's run.
pub(super) const AGAINST: &str = "--against";

pub(super) fn page_title(report: &BenchmarkReport) -> String {
    match report.requests {
        0 => format!("{}: no successful request", report.workload),
        _ => format!("{}: {}", report.workload, format_request_rate(report)),
    }
}

fn format_request_rate(report: &BenchmarkReport) -> String {
    format!("{} requests per second", Unit::PerSecond.format_value(report.requests_per_second))
}

/// `report` covers all rounds of the first of `runs`.
pub(super) fn render_header(report: &BenchmarkReport, runs: &[&ReportedRun]) -> String {
    let mut headline = match report.requests {
        0 => "No successful request".to_owned(),
        _ => format_request_rate(report),
    };
    if let Some(is_reached) = report.has_reached_rate() {
        let verdict = if is_reached { "reached" } else { "not reached" };
        headline += &format!(" ({} requested, {verdict})", with_commas(report.rate as f64));
    }
    let describe_run = |(nth, run): (usize, &&ReportedRun)| {
        let report = if nth == 0 { report } else { &run.report };
        let server_programs: BTreeSet<&str> = run
            .members
            .iter()
            .map(|member| &*member.program)
            .filter(|name| !name.is_empty())
            .collect();
        let server_programs = server_programs.into_iter().collect::<Vec<_>>().join(", ");
        let mut parts = vec![
            count_with_noun(report.conns as u64, "connection"),
            count_with_noun(report.clients as u64, "client"),
            format_duration(report.seconds),
            run.setup.started.clone(),
        ];
        if !server_programs.is_empty() {
            parts.insert(0, server_programs);
        }
        let name = match runs.len() {
            1 => String::new(),
            _ => format!("<strong class=\"run{nth}\">{}</strong> ", html_escaped(&run.name)),
        };
        let warning =
            |text: &String| format!("<p><strong>Warning:</strong> {}.</p>\n", html_escaped(text));
        // The first run's warnings include those of the other cluster.
        let is_shown = nth == 0 || run.name != AGAINST;
        let warnings: String = report.warnings.iter().filter(|_| is_shown).map(warning).collect();
        format!("<p>{name}{}</p>\n{warnings}", html_escaped(&parts.join(" · ")))
    };
    let descriptions: String = runs.iter().enumerate().map(describe_run).collect();
    let comparison = report.comparison.as_ref().map(render_comparison).unwrap_or_default();
    let rounds = if report.rounds.len() > 1 || report.errors > runs[0].report.errors {
        render_all_rounds(report)
    } else {
        String::new()
    };
    format!(
        "<header>\n<p class=\"workload\">benchmark {}</p>\n<h1>{headline}</h1>\n{descriptions}{comparison}{rounds}</header>\n",
        html_escaped(&report.workload)
    )
}

fn render_all_rounds(report: &BenchmarkReport) -> String {
    let [p50, p99] = [report.latency.p50, report.latency.p99]
        .map(|ns| Unit::Nanoseconds.format_value(ns as f64));
    let error = |(text, count): (&String, &u64)| {
        format!(
            "<p><strong>{}:</strong> {}</p>\n",
            count_with_noun(*count, "error"),
            html_escaped(text)
        )
    };
    let errors: String = most_frequent_errors(&report.error_counts).iter().map(error).collect();
    format!(
        "<p>All rounds together: p50 {p50}, p99 {p99}.</p>\n{errors}\
         <p>The rest of this page shows the round with the most errors, or else with the median p99.</p>\n"
    )
}

fn render_comparison(comparison: &ComparisonReport) -> String {
    let row = |metric| {
        let [name, cells @ ..] = compare::cells(metric).map(|cell| html_escaped(&cell));
        format!("<tr><th scope=\"row\">{name}</th><td>{}</td></tr>\n", cells.join("</td><td>"))
    };
    format!(
        "<h2>{}</h2>\n<table class=\"figures\"><thead><tr><td></td><th scope=\"col\">{}</th></tr></thead><tbody>\n{}</tbody></table>\n",
        html_escaped(&compare::verdict_line(comparison)),
        compare::HEADING[1..].join("</th><th scope=\"col\">"),
        comparison.metrics.iter().map(row).collect::<String>()
    )
}

fn count_with_noun(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", with_commas(number as f64), if number == 1 { "" } else { "s" })
}

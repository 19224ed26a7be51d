//! Renders the HTML report of one run, or of two runs side by side.

use super::axis::{Axis, HorizontalAxis};
use super::document::{
    self, Curve, JSON_CLOSING_TAG, JSON_OPENING_TAG, POINTS_PER_NINE, ReportedRun,
};
use super::header::render_header;
use super::plot::{Plot, Series, html_escaped};
use super::unit::{Unit, with_commas};
use crate::table::{self, JUDGEMENT_HEADINGS, Row};
use urd_tools::report::BenchmarkReport;

const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

/// `runs` has the base or the run of `--report-compare` first, if there is one. `report` is that of the
/// last.
pub(super) fn render_page(
    headline: &str,
    report: &BenchmarkReport,
    runs: &[&ReportedRun],
) -> Result<String, String> {
    let plots = [
        render_figures(report, runs),
        render_row([render_throughput(runs)].into_iter().chain(render_percentiles(runs)).collect()),
        render_latencies_over_time(runs),
        render_server_usage(runs),
        render_request_kinds(runs),
    ];
    Ok(format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n\
         <meta http-equiv=\"Content-Security-Policy\" \
         content=\"default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'\">\n\
         <title>{}</title>\n<style>\n{STYLE}</style>\n{}{}{}{}\
         <details id=\"values\"><summary>All values over time</summary></details>\n\
         {JSON_OPENING_TAG}{}{JSON_CLOSING_TAG}\n<script>\n{SCRIPT}</script>\n</html>\n",
        html_escaped(&format!("{}: {headline}", report.workload)),
        render_header(headline, report, runs),
        plots.concat(),
        render_errors(runs),
        render_setup(runs),
        document::embedded_json(runs)?,
    ))
}

/// The points of a line in a plot over time, from one value for each interval of `run`. Each point
/// is a position from 0 to 1 and a value. The plot ends at `end_seconds`.
fn points_over_time(
    run: &ReportedRun,
    end_seconds: f64,
    values: impl IntoIterator<Item = Option<f64>>,
) -> Vec<(f64, Option<f64>)> {
    let intervals = run.timeline.interval_bounds();
    let last_index = intervals.len().saturating_sub(1);
    let mut points = Vec::new();
    for ((nth, (from, to)), value) in intervals.enumerate().zip(values) {
        // Points are at the middle of their intervals, except the first and the last, so that the
        // line covers the whole run.
        if nth == 0 {
            points.push((from / end_seconds, value));
        }
        if nth > 0 && nth < last_index {
            points.push(((from + to) / 2.0 / end_seconds, value));
        }
        if nth == last_index {
            points.push((to / end_seconds, value));
        }
    }
    points
}

fn longest_run_seconds(runs: &[&ReportedRun]) -> f64 {
    const SECONDS_MIN: f64 = 0.1;
    runs.iter().map(|run| run.timeline.seconds).fold(SECONDS_MIN, f64::max)
}

fn all_values(series: &[Series]) -> impl Iterator<Item = f64> + Clone {
    series.iter().flat_map(Series::values)
}

fn render_throughput(runs: &[&ReportedRun]) -> String {
    let end_seconds = longest_run_seconds(runs);
    let series_of_run = |(nth, run): (usize, &&ReportedRun)| {
        let rates = run.timeline.rate.iter().map(|&rate| Some(rate));
        let points = points_over_time(run, end_seconds, rates);
        Series {
            run_index: nth,
            shade: 0,
            name: run.name.clone(),
            json_path: "timeline.rate".into(),
            points,
        }
    };
    let series: Vec<Series> = runs.iter().enumerate().map(series_of_run).collect();
    let mut error_dots = Vec::new();
    for (nth, run) in runs.iter().enumerate() {
        let points = series[nth].points.iter();
        let failed = run.timeline.errors.iter().zip(points).filter(|(errors, _)| **errors > 0);
        error_dots.extend(failed.map(|(_, &(x, rate))| (x, rate.unwrap_or(0.0))));
    }
    Plot {
        title: "Throughput".into(),
        subtitle: "successful requests per second".into(),
        y_axis: Axis::linear(Unit::PerSecond, all_values(&series)),
        x_axis: HorizontalAxis::Seconds(end_seconds),
        has_legend: runs.len() > 1 || !error_dots.is_empty(),
        series,
        error_dots,
    }
    .to_html()
}

/// Renders a plot of latencies over time for each run, all with the same axis.
fn render_latencies_over_time(runs: &[&ReportedRun]) -> String {
    let end_seconds = longest_run_seconds(runs);
    let series_of_run = |(nth, run): (usize, &&ReportedRun)| {
        let timeline = &run.timeline;
        // For each line: the shade of its colour, its name, the path to its values in the embedded
        // JSON, and the values.
        let lines = [
            (2, "slowest", "timeline.slowest", &timeline.slowest),
            (1, "p99", "timeline.p99", &timeline.p99),
            (0, "p50", "timeline.p50", &timeline.p50),
        ];
        let to_series =
            |(shade, name, json_path, values): (usize, &str, &str, &Vec<Option<u64>>)| {
                let values = values.iter().map(|value| value.map(|ns| ns as f64));
                let points = points_over_time(run, end_seconds, values);
                Series {
                    run_index: nth,
                    shade,
                    name: name.into(),
                    json_path: json_path.into(),
                    points,
                }
            };
        lines.into_iter().map(to_series).collect::<Vec<Series>>()
    };
    let series_by_run: Vec<Vec<Series>> = runs.iter().enumerate().map(series_of_run).collect();
    let axis = Axis::logarithmic(
        Unit::Nanoseconds,
        series_by_run.iter().flat_map(|series| all_values(series)),
    );
    let plots = series_by_run
        .into_iter()
        .zip(runs)
        .filter(|(_, run)| run.timeline.p50.iter().any(Option::is_some));
    let plots = plots.map(|(series, run)| {
        let title =
            if runs.len() > 1 { format!("Latency of {}", run.name) } else { "Latency".into() };
        Plot {
            title,
            subtitle: "over time".into(),
            y_axis: axis,
            x_axis: HorizontalAxis::Seconds(end_seconds),
            series,
            error_dots: Vec::new(),
            has_legend: true,
        }
        .to_html()
    });
    render_row(plots.collect())
}

/// Wraps the HTML of `plots` in a row, which shows them side by side if the window is wide enough.
fn render_row(plots: Vec<String>) -> String {
    match plots.len() {
        0 => String::new(),
        _ => format!("<div class=\"row\">{}</div>\n", plots.concat()),
    }
}

fn render_percentiles(runs: &[&ReportedRun]) -> Option<String> {
    let curves: Vec<RunCurve<'_>> = runs
        .iter()
        .enumerate()
        .map(|(nth, run)| RunCurve {
            run_index: nth,
            name: run.name.clone(),
            json_path: "curve".to_owned(),
            curve: &run.curve,
        })
        .collect();
    let axis = latency_axis(runs.iter().map(|run| &run.curve));
    runs.iter().any(|run| !run.curve.is_empty()).then(|| {
        let plot = percentile_plot("Latency", "by percentile", axis, curves);
        Plot { has_legend: runs.len() > 1, ..plot }.to_html()
    })
}

fn latency_axis<'a>(curves: impl Iterator<Item = &'a Curve> + Clone) -> Axis {
    let values = curves.flat_map(|curve| curve.iter().map(|&latency| latency as f64));
    Axis::logarithmic(Unit::Nanoseconds, values)
}

/// One run's line in a plot of latency by percentile.
struct RunCurve<'a> {
    run_index: usize,
    name: String,
    /// The path to `curve` in the page's embedded JSON.
    json_path: String,
    curve: &'a Curve,
}

fn percentile_plot(title: &str, subtitle: &str, axis: Axis, curves: Vec<RunCurve<'_>>) -> Plot {
    let points_max = curves.iter().map(|line| line.curve.len()).max().unwrap_or(0);
    let nines = (points_max.saturating_sub(1) / POINTS_PER_NINE).max(1);
    let series = curves.into_iter().map(|RunCurve { run_index, name, json_path, curve }| {
        let x_of_point = |nth: usize| nth as f64 / (nines * POINTS_PER_NINE) as f64;
        let points = curve.iter().enumerate();
        let mut points: Vec<_> =
            points.map(|(nth, &latency)| (x_of_point(nth), Some(latency as f64))).collect();
        // Extend each curve to the right edge at its highest latency: a run with few requests lacks
        // the top percentiles.
        points.extend(points.last().map(|&(_, slowest)| (1.0, slowest)));
        Series { run_index, shade: 0, name, json_path, points }
    });
    Plot {
        title: title.into(),
        subtitle: subtitle.into(),
        y_axis: axis,
        x_axis: HorizontalAxis::Nines(nines),
        series: series.collect(),
        error_dots: Vec::new(),
        has_legend: false,
    }
}

/// Renders the table of throughput, latencies, errors and server load, with the comparison's verdicts
/// or else the ratio to an earlier run.
fn render_figures(report: &BenchmarkReport, runs: &[&ReportedRun]) -> String {
    let mut rows = table::rows(&Vec::from_iter(runs.iter().map(|run| &run.report)));
    let of_servers = |name: &str, unit, value_of: fn(&ReportedRun) -> Option<f64>| {
        let values = Vec::from_iter(runs.iter().map(|run| value_of(run)));
        values.iter().any(Option::is_some).then(|| Row { name: name.into(), unit, values })
    };
    rows.extend(of_servers("server CPU per request", Unit::Nanoseconds, |run| {
        Some(run.server_cpu_us_per_request()? * 1e3)
    }));
    rows.extend(of_servers("server memory", Unit::Bytes, |run| {
        Some(run.server_memory_peak_bytes()? as f64)
    }));
    let render_row = |row: &Row| {
        let judgement = match (&report.comparison, &row.values[..]) {
            (Some(comparison), _) => row.judgement(Some(comparison)).into(),
            (None, &[Some(first), Some(second)]) if first > 0.0 => {
                vec![format_ratio(second / first)]
            }
            (None, [_, _]) => vec![String::new()],
            (None, _) => Vec::new(),
        };
        let cells = Vec::from_iter(row.cells().chain(judgement)).join("</td><td>");
        format!("<tr><th scope=\"row\">{}</th><td>{cells}</td></tr>\n", html_escaped(&row.name))
    };
    let mut heads = String::new();
    if runs.len() > 1 {
        let name = |(nth, run): (usize, &&ReportedRun)| {
            format!("<th scope=\"col\" class=\"run{nth}\">{}</th>", html_escaped(&run.name))
        };
        let further =
            if report.comparison.is_some() { &JUDGEMENT_HEADINGS[..] } else { &["ratio"] };
        let further = further.iter().map(|heading| format!("<th scope=\"col\">{heading}</th>"));
        let cells = String::from_iter(runs.iter().enumerate().map(name).chain(further));
        heads = format!("<thead><tr><td></td>{cells}</tr></thead>");
    }
    let rows = String::from_iter(rows.iter().map(render_row));
    format!("<div class=\"figures\"><table>{heads}<tbody>\n{rows}</tbody></table></div>\n")
}

fn format_ratio(ratio: f64) -> String {
    match ratio {
        ..9.95 => format!("{ratio:.2} ×"),
        _ => format!("{} ×", with_commas(ratio)),
    }
}

fn render_server_usage(runs: &[&ReportedRun]) -> String {
    let end_seconds = longest_run_seconds(runs);
    let mut cpu_series = Vec::new();
    let mut memory_series = Vec::new();
    for (nth, run) in runs.iter().enumerate() {
        for (member_index, usage) in
            run.members.iter().enumerate().filter(|(_, usage)| usage.error.is_none())
        {
            let name = match runs.len() {
                1 => usage.endpoint.clone(),
                _ if run.members.len() == 1 => run.name.clone(),
                _ => format!("{}: {}", run.name, usage.endpoint),
            };
            let series = |field: &str, values: Vec<Option<f64>>| {
                let json_path = format!("members.{member_index}.{field}");
                let points = points_over_time(run, end_seconds, values);
                // The style sheet has only the shades 0 to 2, so further members share the last
                // one.
                Series {
                    run_index: nth,
                    shade: member_index.min(2),
                    name: name.clone(),
                    json_path,
                    points,
                }
            };
            cpu_series.push(series("cpu", usage.cpu.clone()));
            let bytes = usage.memory_bytes.iter().map(|bytes| bytes.map(|bytes| bytes as f64));
            memory_series.push(series("memory_bytes", bytes.collect()));
        }
    }
    if cpu_series.is_empty() {
        return String::new();
    }
    let plot = |title: &str, subtitle: &str, unit, series: Vec<Series>| {
        Plot {
            title: title.into(),
            subtitle: subtitle.into(),
            y_axis: Axis::linear(unit, all_values(&series)),
            x_axis: HorizontalAxis::Seconds(end_seconds),
            has_legend: series.len() > 1,
            series,
            error_dots: Vec::new(),
        }
        .to_html()
    };
    render_row(vec![
        plot("Server CPU", "CPUs in use", Unit::Cpus, cpu_series),
        plot("Server memory", "resident", Unit::Bytes, memory_series),
    ])
}

/// Renders a small latency plot for each kind of request or event. Empty if there is only one kind.
fn render_request_kinds(runs: &[&ReportedRun]) -> String {
    let mut names: Vec<&str> = Vec::new();
    for kind in runs.iter().flat_map(|run| &run.report.kinds) {
        if !names.contains(&&*kind.name) {
            names.push(&kind.name);
        }
    }
    if names.len() < 2 {
        return String::new();
    }
    let axis = latency_axis(runs.iter().flat_map(|run| &run.kind_curves));
    let mut plots = String::new();
    for name in names {
        let mut curves = Vec::new();
        let mut counts = Vec::new();
        for (nth, run) in runs.iter().enumerate() {
            let Some(kind_index) = run.report.kinds.iter().position(|kind| kind.name == name)
            else {
                continue;
            };
            let kind = &run.report.kinds[kind_index];
            if let Some(curve) = run.kind_curves.get(kind_index) {
                curves.push(RunCurve {
                    run_index: nth,
                    name: run.name.clone(),
                    json_path: format!("kind_curves.{kind_index}"),
                    curve,
                });
            }
            let errors =
                if kind.errors > 0 { format!(", {} failed", kind.errors) } else { String::new() };
            counts.push(format!("{}{errors}", with_commas(kind.count as f64)));
        }
        plots += &percentile_plot(name, &counts.join(" / "), axis, curves).to_html();
    }
    format!("<h2>Latency by request type</h2>\n<div class=\"kinds\">{plots}</div>\n")
}

fn render_errors(runs: &[&ReportedRun]) -> String {
    let mut html = String::new();
    for (nth, run) in runs.iter().enumerate() {
        let tolerated = run.report.failover.iter().flat_map(|failover| &failover.error_counts);
        let tolerated = tolerated.map(|(text, count)| (text, count, "tried again elsewhere: "));
        let failed = run.report.error_counts.iter().map(|(text, count)| (text, count, ""));
        for (text, count, prefix) in failed.chain(tolerated) {
            let name = if runs.len() > 1 { &*run.name } else { "" };
            html += &format!(
                "<tr><td class=\"run{nth}\">{}</td><td>{}</td><td>{prefix}{}</td></tr>\n",
                html_escaped(name),
                with_commas(*count as f64),
                html_escaped(text)
            );
        }
    }
    if html.is_empty() {
        html
    } else {
        format!("<h2>Errors</h2>\n<table class=\"errors\"><tbody>\n{html}</tbody></table>\n")
    }
}

fn render_setup(runs: &[&ReportedRun]) -> String {
    let mut html = String::new();
    for (nth, run) in runs.iter().enumerate() {
        let servers = run.members.iter().map(|member| match (&member.error, &*member.program) {
            (Some(error), _) => format!("{}: no CPU or memory metrics, {error}", member.endpoint),
            (None, "") => member.endpoint.clone(),
            (None, program) => format!("{}: {program}", member.endpoint),
        });
        let counters = run.report.counters.iter();
        let counters =
            counters.map(|(name, count)| format!("{name}: {}", with_commas(*count as f64)));
        let generator_cpu =
            format!("{:.2} µs of its CPU per request", run.report.cpu_us_per_request);
        let rows = [
            ("Command", format!("<code>{}</code>", html_escaped(&run.setup.command))),
            ("Servers", servers.map(|line| html_escaped(&line)).collect::<Vec<_>>().join("<br>")),
            ("Load generator", html_escaped(&format!("{}, {generator_cpu}", run.setup.version))),
            ("Its machine", html_escaped(&run.setup.machine)),
            ("Started", html_escaped(&run.setup.started)),
            ("Counted", counters.map(|line| html_escaped(&line)).collect::<Vec<_>>().join("<br>")),
        ];
        let rows = rows.iter().filter(|(_, text)| !text.is_empty());
        let rows = rows.map(|(name, text)| format!("<dt>{name}</dt><dd>{text}</dd>\n"));
        let name = match runs.len() {
            1 => String::new(),
            _ => format!("<h3 class=\"run{nth}\">{}</h3>", html_escaped(&run.name)),
        };
        html += &format!("<section>{name}<dl>\n{}</dl></section>\n", rows.collect::<String>());
    }
    format!("<h2>Setup</h2>\n<div class=\"row\">{html}</div>\n")
}

#[cfg(test)]
mod tests {
    use super::super::members::ServerUsage;
    use super::super::timeline::Timeline;
    use super::super::timeline::tests::round;
    use super::*;
    use urd_tools::report::{
        BenchmarkReport, Latency, RequestKindReport, histogram_pairs, latency_histogram,
    };

    /// A run of `seconds` with a server and an error.
    fn run(name: &str, seconds: u64) -> ReportedRun {
        let mut histogram = latency_histogram();
        (1..=100).for_each(|nth| histogram.saturating_record_n(nth * 50_000, seconds));
        let latency = Latency::of(&histogram);
        let pairs = histogram_pairs(&histogram);
        let kind = |name: &str| RequestKindReport {
            name: name.into(),
            count: 100 * seconds,
            histogram: pairs.clone(),
            ..RequestKindReport::default()
        };
        let (timeline, _) = Timeline::new(&[round(seconds as f64)]);
        let member = ServerUsage {
            endpoint: "a:2379".into(),
            program: "etcd 3.7.1".into(),
            cpu: vec![Some(0.5); seconds as usize],
            memory_bytes: vec![Some(50_000_000); seconds as usize],
            cpu_seconds: Some(seconds as f64 / 2.0),
            error: None,
        };
        let report = BenchmarkReport {
            workload: "put".into(),
            requests: 100 * seconds,
            errors: 1,
            error_counts: [("<b>refused</b>".into(), 1)].into(),
            seconds: seconds as f64,
            requests_per_second: 100.0,
            latency,
            kinds: vec![kind("put"), kind("event")],
            histogram: pairs,
            ..BenchmarkReport::default()
        };
        ReportedRun::new(name.into(), report, timeline, vec![member])
    }

    fn page_of(runs: &[&ReportedRun]) -> String {
        let report = &runs[runs.len() - 1].report;
        render_page(&super::super::header::headline(report, false), report, runs).unwrap()
    }

    #[test]
    fn page_needs_nothing_else() {
        let page = page_of(&[&run("a", 3)]);
        for part in ["100 requests per second", "etcd 3.7.1", "Server CPU", "Throughput", "p99.9"] {
            assert!(page.contains(part), "{part}: {page}");
        }
        for part in ["http://", "https://", "src=", "href=", "@import", "url(", "<b>refused", "NaN"]
        {
            assert!(!page.contains(part), "{part}");
        }
        assert!(page.contains("&lt;b&gt;refused&lt;/b&gt;"));
    }

    #[test]
    fn two_runs_have_their_ratio() {
        let first = run("urd", 3);
        let earlier = ReportedRun { is_base: true, ..run("etcd", 6) };
        let page = page_of(&[&earlier, &first]);
        assert!(page.contains("<td>100</td><td>100</td><td>1.00 ×</td>"), "{page}");
        assert!(page.contains("Latency of urd") && page.contains("Latency of etcd"));
        assert_eq!(ReportedRun::from_html(&page).unwrap().timeline, first.timeline,);
    }

    #[test]
    fn runs_of_any_length_have_a_small_page() {
        assert!(page_of(&[&run("hour", 3600)]).len() < 1_000_000);
        let nothing = ReportedRun { name: "nothing".into(), ..ReportedRun::default() };
        let page = page_of(&[&nothing]);
        assert!(!page.contains("NaN"), "{page}");
    }

    #[test]
    fn a_missed_limit_is_the_headline() {
        let mut run = run("a", 1);
        run.report.failures = vec!["--fail-if 'p99>1ms'".into(), "more".into()];
        assert!(page_of(&[&run]).contains("<header>\n<h1 class=\"failed\">Failed: --fail-if"));
    }
}

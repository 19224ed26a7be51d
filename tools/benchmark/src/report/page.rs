//! Renders the HTML report of one run, or of two runs side by side.

use super::axis::{Across, Axis};
use super::document::{self, BEGIN, Curve, END, POINTS_PER_NINE, Run};
use super::plot::{Plot, Series, escaped};
use super::unit::{Unit, grouped, seconds};
use std::collections::BTreeSet;

const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

/// Renders the HTML report. `runs` has the new run first, then the run from `--report-compare`, if any.
pub(super) fn page(runs: &[&Run]) -> Result<String, String> {
    let plots = [
        throughput(runs),
        percentiles_and_figures(runs),
        latencies(runs),
        servers(runs),
        kinds(runs),
    ];
    Ok(format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n\
         <meta http-equiv=\"Content-Security-Policy\" \
         content=\"default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'\">\n\
         <title>{}</title>\n<style>\n{STYLE}</style>\n{}{}{}{}\
         <details id=\"values\"><summary>All values over time</summary></details>\n\
         {BEGIN}{}{END}\n<script>\n{SCRIPT}</script>\n</html>\n",
        escaped(&title(runs[0])),
        header(runs),
        plots.concat(),
        errors(runs),
        setup(runs),
        document::json(runs)?,
    ))
}

fn title(run: &Run) -> String {
    match run.report.requests {
        0 => format!("{}: no successful request", run.report.workload),
        _ => format!("{}: {} requests a second", run.report.workload, rate(run)),
    }
}

fn rate(run: &Run) -> String {
    Unit::PerSecond.show(run.report.requests_per_second)
}

fn header(runs: &[&Run]) -> String {
    let report = &runs[0].report;
    let headline = match report.requests {
        0 => "No successful request".to_owned(),
        _ => format!("{} requests a second", rate(runs[0])),
    };
    let about = |(nth, run): (usize, &&Run)| {
        let report = &run.report;
        let programs: BTreeSet<&str> = run
            .members
            .iter()
            .map(|member| &*member.program)
            .filter(|name| !name.is_empty())
            .collect();
        let programs = programs.into_iter().collect::<Vec<_>>().join(", ");
        let mut parts = vec![
            counted(report.conns as u64, "connection"),
            counted(report.clients as u64, "client"),
            seconds(report.seconds),
            run.setup.started.clone(),
        ];
        if !programs.is_empty() {
            parts.insert(0, programs);
        }
        let name = match runs.len() {
            1 => String::new(),
            _ => format!("<strong class=\"run{nth}\">{}</strong> ", escaped(&run.name)),
        };
        format!("<p>{name}{}</p>\n", escaped(&parts.join(" · ")))
    };
    let about: String = runs.iter().enumerate().map(about).collect();
    format!(
        "<header>\n<p class=\"workload\">benchmark {}</p>\n<h1>{headline}</h1>\n{about}</header>\n",
        escaped(&report.workload)
    )
}

fn counted(number: u64, what: &str) -> String {
    format!("{} {what}{}", grouped(number as f64), if number == 1 { "" } else { "s" })
}

/// The points of a line in a plot over time, from one value for each interval of `run`. The plot ends at `end` seconds.
fn points_over_time(
    run: &Run,
    end: f64,
    values: impl IntoIterator<Item = Option<f64>>,
) -> Vec<(f64, Option<f64>)> {
    let spans = run.timeline.spans();
    let last = spans.len().saturating_sub(1);
    let mut points = Vec::new();
    for ((nth, (from, to)), value) in spans.enumerate().zip(values) {
        // Points are at the middle of their intervals, except the first and the last, so that the line covers the whole run.
        if nth == 0 {
            points.push((from / end, value));
        }
        if nth > 0 && nth < last {
            points.push(((from + to) / 2.0 / end, value));
        }
        if nth == last {
            points.push((to / end, value));
        }
    }
    points
}

/// Duration of the longest run in seconds, at least 0.1.
fn end(runs: &[&Run]) -> f64 {
    const SECONDS_MIN: f64 = 0.1;
    runs.iter().map(|run| run.timeline.seconds).fold(SECONDS_MIN, f64::max)
}

fn values(series: &[Series]) -> impl Iterator<Item = f64> + Clone {
    series.iter().flat_map(Series::values)
}

fn throughput(runs: &[&Run]) -> String {
    let end = end(runs);
    let rate = |(nth, run): (usize, &&Run)| {
        let rates = run.timeline.rate.iter().map(|&rate| Some(rate));
        let points = points_over_time(run, end, rates);
        Series { run: nth, shade: 0, name: run.name.clone(), path: "timeline.rate".into(), points }
    };
    let series: Vec<Series> = runs.iter().enumerate().map(rate).collect();
    let mut errors = Vec::new();
    for (nth, run) in runs.iter().enumerate() {
        let points = series[nth].points.iter();
        let failed = run.timeline.errors.iter().zip(points).filter(|(errors, _)| **errors > 0);
        errors.extend(failed.map(|(_, &(across, rate))| (across, rate.unwrap_or(0.0))));
    }
    Plot {
        title: "Throughput".into(),
        note: "successful requests a second".into(),
        axis: Axis::linear(Unit::PerSecond, values(&series)),
        across: Across::Seconds(end),
        has_legend: runs.len() > 1 || !errors.is_empty(),
        series,
        errors,
    }
    .html()
}

/// Renders a plot of latencies over time for each run, all with the same axis.
fn latencies(runs: &[&Run]) -> String {
    let end = end(runs);
    let latencies = |(nth, run): (usize, &&Run)| {
        let timeline = &run.timeline;
        let lines = [
            (2, "slowest", "timeline.slowest", &timeline.slowest),
            (1, "99 %", "timeline.p99", &timeline.p99),
            (0, "50 %", "timeline.p50", &timeline.p50),
        ];
        let line = |(shade, name, path, values): (usize, &str, &str, &Vec<Option<u64>>)| {
            let values = values.iter().map(|value| value.map(|ns| ns as f64));
            let points = points_over_time(run, end, values);
            Series { run: nth, shade, name: name.into(), path: path.into(), points }
        };
        lines.into_iter().map(line).collect::<Vec<Series>>()
    };
    let all: Vec<Vec<Series>> = runs.iter().enumerate().map(latencies).collect();
    let axis = Axis::logarithmic(Unit::Nanoseconds, all.iter().flat_map(|series| values(series)));
    let plots = all.into_iter().zip(runs).filter(|(_, run)| run.report.requests > 0);
    let plots = plots.map(|(series, run)| {
        let title =
            if runs.len() > 1 { format!("Latency of {}", run.name) } else { "Latency".into() };
        let note = "over time".into();
        let across = Across::Seconds(end);
        Plot { title, note, axis, across, series, errors: Vec::new(), has_legend: true }.html()
    });
    row(plots.collect())
}

/// Wraps the HTML of `plots` in a row, which shows them side by side if the window is wide enough.
fn row(plots: Vec<String>) -> String {
    match plots.len() {
        0 => String::new(),
        _ => format!("<div class=\"row\">{}</div>\n", plots.concat()),
    }
}

/// Renders the plot of latency by percentile, with the table of key figures beside it.
fn percentiles_and_figures(runs: &[&Run]) -> String {
    let curves: Vec<(usize, String, String, &Curve)> = runs
        .iter()
        .enumerate()
        .map(|(nth, run)| (nth, run.name.clone(), "curve".to_owned(), &run.curve))
        .collect();
    let axis = latency_axis(curves.iter().map(|(.., curve)| *curve));
    let mut blocks = vec![figures(runs)];
    if runs.iter().any(|run| !run.curve.is_empty()) {
        let plot = distribution("Latency", "by percentile", axis, curves);
        blocks.push(Plot { has_legend: runs.len() > 1, ..plot }.html());
    }
    row(blocks)
}

fn latency_axis<'a>(curves: impl Iterator<Item = &'a Curve> + Clone) -> Axis {
    let values = curves.flat_map(|curve| curve.iter().map(|&latency| latency as f64));
    Axis::logarithmic(Unit::Nanoseconds, values)
}

fn distribution(
    title: &str,
    note: &str,
    axis: Axis,
    curves: Vec<(usize, String, String, &Curve)>,
) -> Plot {
    let longest = curves.iter().map(|(.., curve)| curve.len()).max().unwrap_or(0);
    let nines = (longest.saturating_sub(1) / POINTS_PER_NINE).max(1);
    let series = curves.into_iter().map(|(run, name, path, curve)| {
        let place = |nth: usize| nth as f64 / (nines * POINTS_PER_NINE) as f64;
        let points = curve.iter().enumerate();
        let mut points: Vec<_> =
            points.map(|(nth, &latency)| (place(nth), Some(latency as f64))).collect();
        // Extend each curve to the right edge at its highest latency: a run with few requests lacks the top percentiles.
        points.extend(points.last().map(|&(_, slowest)| (1.0, slowest)));
        Series { run, shade: 0, name, path, points }
    });
    Plot {
        title: title.into(),
        note: note.into(),
        axis,
        across: Across::Nines(nines),
        series: series.collect(),
        errors: Vec::new(),
        has_legend: false,
    }
}

/// Renders the table of throughput, latencies, errors and server load. With two runs, adds the ratio of the first to the second.
fn figures(runs: &[&Run]) -> String {
    type Figure = (&'static str, Unit, fn(&Run) -> Option<f64>);
    fn latency(run: &Run, of: fn(&urd_tools::report::Latency) -> u64) -> Option<f64> {
        if run.report.requests == 0 {
            return None;
        }
        Some(of(&run.report.latency) as f64)
    }
    const FIGURES: [Figure; 10] = [
        ("requests a second", Unit::PerSecond, |run| Some(run.report.requests_per_second)),
        ("latency, 50 %", Unit::Nanoseconds, |run| latency(run, |latency| latency.p50)),
        ("90 %", Unit::Nanoseconds, |run| latency(run, |latency| latency.p90)),
        ("99 %", Unit::Nanoseconds, |run| latency(run, |latency| latency.p99)),
        ("99.9 %", Unit::Nanoseconds, |run| latency(run, |latency| latency.p99_9)),
        ("99.99 %", Unit::Nanoseconds, |run| latency(run, |latency| latency.p99_99)),
        ("slowest", Unit::Nanoseconds, |run| latency(run, |latency| latency.slowest)),
        ("errors", Unit::Count, |run| Some(run.report.errors as f64)),
        ("server CPU a request", Unit::Nanoseconds, |run| Some(run.server_cpu_us()? * 1e3)),
        ("server memory", Unit::Bytes, |run| Some(run.server_memory()? as f64)),
    ];
    let mut rows = String::new();
    for (name, unit, value) in FIGURES {
        let values: Vec<Option<f64>> = runs.iter().map(|run| value(run)).collect();
        if values.iter().all(Option::is_none) {
            continue;
        }
        rows += &format!("<tr><th scope=\"row\">{name}</th>");
        for value in &values {
            let text = value.map_or("–".to_owned(), |value| unit.show(value));
            rows += &format!("<td>{text}</td>");
        }
        if let [first, second] = values[..] {
            let ratio = first.zip(second).filter(|(_, second)| *second > 0.0);
            let ratio = ratio.map_or("–".to_owned(), |(first, second)| times(first / second));
            rows += &format!("<td>{ratio}</td>");
        }
        rows += "</tr>\n";
    }
    let heads = match runs {
        [first, second] => {
            let head = |nth, run: &Run| {
                format!("<th scope=\"col\" class=\"run{nth}\">{}</th>", escaped(&run.name))
            };
            format!(
                "<thead><tr><td></td>{}{}<th scope=\"col\">ratio</th></tr></thead>",
                head(0, first),
                head(1, second)
            )
        }
        _ => String::new(),
    };
    format!("<table class=\"figures\">{heads}<tbody>\n{rows}</tbody></table>\n")
}

fn times(ratio: f64) -> String {
    match ratio {
        ..9.95 => format!("{ratio:.2} ×"),
        _ => format!("{} ×", grouped(ratio)),
    }
}

/// Renders the plots of the servers' CPU and memory use.
fn servers(runs: &[&Run]) -> String {
    let end = end(runs);
    let mut cpu = Vec::new();
    let mut memory = Vec::new();
    for (nth, run) in runs.iter().enumerate() {
        for (member, of) in run.members.iter().enumerate().filter(|(_, of)| of.error.is_none()) {
            let name = match runs.len() {
                1 => of.endpoint.clone(),
                _ if run.members.len() == 1 => run.name.clone(),
                _ => format!("{}: {}", run.name, of.endpoint),
            };
            let series = |path: &str, values: Vec<Option<f64>>| {
                let path = format!("members.{member}.{path}");
                let points = points_over_time(run, end, values);
                Series { run: nth, shade: member.min(2), name: name.clone(), path, points }
            };
            cpu.push(series("cpu", of.cpu.clone()));
            let bytes = of.memory_bytes.iter().map(|bytes| bytes.map(|bytes| bytes as f64));
            memory.push(series("memory_bytes", bytes.collect()));
        }
    }
    if cpu.is_empty() {
        return String::new();
    }
    let plot = |title: &str, note: &str, unit, series: Vec<Series>| {
        Plot {
            title: title.into(),
            note: note.into(),
            axis: Axis::linear(unit, values(&series)),
            across: Across::Seconds(end),
            has_legend: series.len() > 1,
            series,
            errors: Vec::new(),
        }
        .html()
    };
    row(vec![
        plot("Server CPU", "CPUs in use", Unit::Cpus, cpu),
        plot("Server memory", "resident", Unit::Bytes, memory),
    ])
}

/// Renders a small latency plot for each kind of request or event. Empty if there is only one kind.
fn kinds(runs: &[&Run]) -> String {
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
            let Some(at) = run.report.kinds.iter().position(|kind| kind.name == name) else {
                continue;
            };
            let kind = &run.report.kinds[at];
            if let Some(curve) = run.kind_curves.get(at) {
                curves.push((nth, run.name.clone(), format!("kind_curves.{at}"), curve));
            }
            let errors =
                if kind.errors > 0 { format!(", {} failed", kind.errors) } else { String::new() };
            counts.push(format!("{}{errors}", grouped(kind.count as f64)));
        }
        plots += &distribution(name, &counts.join(" / "), axis, curves).html();
    }
    format!("<h2>Latency of each kind</h2>\n<div class=\"kinds\">{plots}</div>\n")
}

/// Renders the table of each run's error texts with their counts.
fn errors(runs: &[&Run]) -> String {
    let mut html = String::new();
    for (nth, run) in runs.iter().enumerate() {
        let survived = run.report.failover.iter().flat_map(|failover| &failover.error_counts);
        let survived = survived.map(|(text, count)| (text, count, "tried again elsewhere: "));
        let failed = run.report.error_counts.iter().map(|(text, count)| (text, count, ""));
        for (text, count, what) in failed.chain(survived) {
            let name = if runs.len() > 1 { &*run.name } else { "" };
            html += &format!(
                "<tr><td class=\"run{nth}\">{}</td><td>{}</td><td>{what}{}</td></tr>\n",
                escaped(name),
                grouped(*count as f64),
                escaped(text)
            );
        }
    }
    match html.is_empty() {
        true => html,
        false => {
            format!("<h2>Errors</h2>\n<table class=\"errors\"><tbody>\n{html}</tbody></table>\n")
        }
    }
}

/// Renders the section with each run's command line, servers and machine.
fn setup(runs: &[&Run]) -> String {
    let mut html = String::new();
    for (nth, run) in runs.iter().enumerate() {
        let servers = run.members.iter().map(|member| match (&member.error, &*member.program) {
            (Some(error), _) => format!("{}: no CPU and memory, {error}", member.endpoint),
            (None, "") => member.endpoint.clone(),
            (None, program) => format!("{}: {program}", member.endpoint),
        });
        let counters = run.report.counters.iter();
        let counters = counters.map(|(name, count)| format!("{name}: {}", grouped(*count as f64)));
        let load = format!("{:.2} µs of its CPU a request", run.report.cpu_us_per_request);
        let rows = [
            ("Command", format!("<code>{}</code>", escaped(&run.setup.command))),
            ("Servers", servers.map(|line| escaped(&line)).collect::<Vec<_>>().join("<br>")),
            ("Load generator", escaped(&format!("{}, {load}", run.setup.version))),
            ("Its machine", escaped(&run.setup.machine)),
            ("Started", escaped(&run.setup.started)),
            ("Counted", counters.map(|line| escaped(&line)).collect::<Vec<_>>().join("<br>")),
        ];
        let rows = rows.iter().filter(|(_, text)| !text.is_empty());
        let rows = rows.map(|(name, text)| format!("<dt>{name}</dt><dd>{text}</dd>\n"));
        let name = match runs.len() {
            1 => String::new(),
            _ => format!("<h3 class=\"run{nth}\">{}</h3>", escaped(&run.name)),
        };
        html += &format!("<section>{name}<dl>\n{}</dl></section>\n", rows.collect::<String>());
    }
    format!("<h2>Setup</h2>\n<div class=\"row\">{html}</div>\n")
}

#[cfg(test)]
mod tests {
    use super::super::members::ServerUsage;
    use super::super::timeline::{Latencies, Timeline};
    use super::*;
    use urd_tools::report::{
        BenchmarkReport, Latency, RequestKindReport, Second, histogram_pairs, latency_histogram,
    };

    /// A run of `seconds` with a server. Its requests fail in the second second.
    fn run(name: &str, seconds: u64) -> Run {
        let mut histogram = latency_histogram();
        let mut latencies = Latencies::new();
        let mut over_time = Vec::new();
        for second in 0..seconds {
            for nth in 1..=100 {
                histogram.saturating_record(nth * 50_000);
                latencies.record(second as usize, nth * 50_000);
            }
            let errors = u64::from(second == 1);
            over_time.push(Second {
                second,
                requests: 100,
                errors,
                slowest_ns: 5_000_000,
                ..Second::default()
            });
        }
        let latency = Latency::of(&histogram);
        let pairs = histogram_pairs(&histogram);
        let kind = |name: &str| RequestKindReport {
            name: name.into(),
            count: 100 * seconds,
            histogram: pairs.clone(),
            ..RequestKindReport::default()
        };
        let timeline = Timeline::new(&over_time, latencies, seconds as f64);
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
            over_time,
            kinds: vec![kind("put"), kind("event")],
            histogram: pairs,
            ..BenchmarkReport::default()
        };
        Run::new(name.into(), report, timeline, vec![member])
    }

    #[test]
    fn page_needs_nothing_else() {
        let page = page(&[&run("a", 3)]).unwrap();
        for part in ["100 requests a second", "etcd 3.7.1", "Server CPU", "Throughput", "99.9 %"] {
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
        let second = run("etcd", 6);
        let page = page(&[&first, &second]).unwrap();
        assert!(page.contains("<td>100</td><td>100</td><td>1.00 ×</td>"), "{page}");
        assert!(page.contains("Latency of urd") && page.contains("Latency of etcd"));
        assert_eq!(Run::read(&page).unwrap().timeline, first.timeline, "the new run is the first");
    }

    #[test]
    fn runs_of_any_length_have_a_small_page() {
        assert!(page(&[&run("hour", 3600)]).unwrap().len() < 1_000_000);
        let nothing = Run { name: "nothing".into(), ..Run::default() };
        let page = page(&[&nothing]).unwrap();
        assert!(page.contains("No successful request") && !page.contains("NaN"), "{page}");
    }
}

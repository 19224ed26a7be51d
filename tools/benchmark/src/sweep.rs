//! `--sweep`: runs a workload at increasing rates, and reports latency against throughput.

use std::fs;
use std::path::Path;
use std::time::Duration;

use urd_tools::curve::{self, Curve, Point};
use urd_tools::report::BenchmarkReport;

use crate::args::ReportFormat;
use crate::cli::Cli;
use crate::cluster::Cluster;
use crate::interrupt::{self, INTERRUPTED};
use crate::output::{complain, print, print_json};
use crate::report::plot::html_escaped;
use crate::report::{cannot_write, check_files};
use crate::schedule::Pace;
use crate::table::{BASE, THIS_RUN};
use crate::verdict::{self, Failures};

const STEP_DURATION_DEFAULT: Duration = Duration::from_secs(5);
/// A run that reaches less than this share of its rate ends the sweep.
const SATURATED_BELOW: f64 = 0.9;
pub(crate) const HEADING: &str =
    "      rate requests/s     p50 ms     p99 ms   p99.9 ms     errors";
/// The next line of a page has its curve.
const DATA_TAG: &str = "<script type=\"application/json\" id=\"sweep\">\n";

/// Runs at several rates, for `--sweep` or `--capacity`.
pub(crate) struct Sweep {
    /// From `--report-compare`.
    earlier: Option<Curve>,
}

impl Sweep {
    pub(crate) fn prepare(cli: &Cli) -> Result<Self, String> {
        let (common, rounds, output) = (&cli.common, &cli.common.rounds, &cli.common.output);
        let is_sweep = !rounds.capacity;
        let refused = [
            (
                "the workload's own --rate or --put-rate",
                is_sweep && cli.workload.limits().rate != 0,
            ),
            ("--stages", common.stages.is_some()),
            ("--sample", output.sample),
            ("--precise", output.precise),
            ("--output=etcd", output.format == ReportFormat::Etcd),
            ("--histogram-log", output.histogram_log.is_some()),
            ("--report-perfdash", output.report_perfdash),
            ("--rounds", rounds.rounds.is_some()),
            ("--baseline", rounds.baseline.is_some()),
            ("--against", is_sweep && common.compares()),
            ("--tolerance", rounds.tolerance.is_some() && !common.compares()),
            (
                "--fail-if; use --capacity",
                is_sweep && !rounds.fail_if.iter().all(|it| it.limits_misses()),
            ),
        ];
        if let Some((flag, _)) = refused.iter().find(|(_, is_set)| *is_set) {
            let mode = if is_sweep { "--sweep" } else { "--capacity" };
            return Err(format!("{mode} runs at several rates, so it does not take {flag}"));
        }
        if !rounds.sweep.is_sorted() {
            return Err("--sweep: list the rates in ascending order".into());
        }
        check_files(common)?;
        Ok(Self { earlier: output.report_compare.as_deref().map(read_page).transpose()? })
    }

    /// Calls `run` for each rate of `--sweep`, and prints the results.
    pub(crate) fn run(
        self,
        cli: &Cli,
        run: impl Fn(&Pace) -> Result<BenchmarkReport, String>,
    ) -> Result<Failures, String> {
        let is_text = cli.common.output.format == ReportFormat::Text;
        let print_line = |text: &str| if is_text { print(&format!("{text}\n")) } else { Ok(()) };
        print_line(HEADING)?;
        let (mut reports, mut failures) = (Vec::new(), Failures::default());
        for &rate in &cli.common.rounds.sweep {
            // The finished runs are reported even if a later one cannot start.
            let report = run(&pace(cli, rate)).map_err(|error| failures.errors.push(error));
            let Ok(report) = report else { break };
            print_line(&row(&report))?;
            for (error, count) in &report.error_counts {
                complain(&format!("{count} requests failed: {error}"));
            }
            report.warnings.iter().for_each(|warning| complain(warning));
            let Failures { errors, missed } = Failures::of(&report, &cli.common.rounds.fail_if);
            failures.errors.extend(errors);
            failures.missed.extend(missed);
            let is_saturated = report.requests_per_second < SATURATED_BELOW * rate as f64;
            let advice = if report.errors == 0 { "; more --clients may help" } else { "" };
            reports.push(report);
            if interrupt::has_come() {
                break;
            } else if is_saturated {
                complain(&format!("the sweep ends below {rate} requests per second{advice}"));
                break;
            }
        }
        if !is_text {
            print_json(&reports)?;
        }
        self.write_page(cli, "latency against throughput", &failures.all(), &reports, None)?;
        Ok(failures)
    }

    /// Does nothing without `--report`.
    pub(crate) fn write_page(
        self,
        cli: &Cli,
        headline: &str,
        failures: &[String],
        own: &[BenchmarkReport],
        base: Option<&[BenchmarkReport]>,
    ) -> Result<(), String> {
        let Some(file) = &cli.common.output.report else { return Ok(()) };
        let file_name = file.file_stem().unwrap_or_default().to_string_lossy();
        let own_name = if base.is_some() { THIS_RUN } else { &file_name };
        let (mut curves, mut tables) = (Vec::from_iter(self.earlier), String::new());
        for (name, reports) in base.map(|base| (BASE, base)).into_iter().chain([(own_name, own)]) {
            let mut reports = Vec::from_iter(reports);
            reports.sort_by_key(|report| report.rate);
            curves.push(Curve {
                name: name.into(),
                points: reports.iter().map(|it| Point::of(it)).collect(),
            });
            let line = |report: &&BenchmarkReport| {
                format!(
                    "{}  {}\n",
                    row(report),
                    [&report.failures[..], &report.warnings].concat().join("; ")
                )
            };
            let lines = html_escaped(&String::from_iter(reports.iter().map(line)));
            tables += &format!("<h2>{}</h2><pre>{HEADING}\n{lines}</pre>\n", html_escaped(name));
        }
        let data = serde_json::to_string(&curves.last()).map_err(|error| error.to_string())?;
        let (workload, plots, data) =
            (cli.workload.name(), curve::svg(&curves), data.replace('<', "\\u003c"));
        let failures = String::from_iter(
            failures.iter().map(|it| format!("<h1>Failed: {}</h1>\n", html_escaped(it))),
        );
        let page = format!(
            "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>benchmark {workload}</title>\n\
             <body style=\"font-family:sans-serif;max-width:70em;margin:2em auto\">\n\
             {failures}<h1>{workload}, {headline}</h1>\n{plots}{tables}{DATA_TAG}{data}\n</script>\n"
        );
        fs::write(file, page).map_err(|error| cannot_write(file, &error))
    }
}

/// The run at one of the rates. It ends soon even if the cluster cannot keep up.
pub(crate) fn pace(cli: &Cli, rate: u64) -> Pace {
    let total = cli.workload.limits().total;
    let has_end = total.is_some() || !cli.common.duration.is_zero();
    let duration = if has_end { cli.common.duration } else { STEP_DURATION_DEFAULT };
    Pace { rate, stages: None, total, duration, gives_up_backlog: true }
}

pub(crate) fn warm_up(cli: &Cli, cluster: &Cluster, rate: u64) -> Result<(), String> {
    let Some(failed) = cluster.warm_up(cli, &pace(cli, rate))? else { return Ok(()) };
    let errors = verdict::errors_of(&failed.report, &[])
        .into_iter()
        .chain(failed.report.error_counts.into_keys());
    let errors = errors.chain(interrupt::has_come().then(|| INTERRUPTED.to_owned()));
    Err(cluster.access.labelled(Vec::from_iter(errors).join("; ")))
}

pub(crate) fn row(report: &BenchmarkReport) -> String {
    let Point { requests_per_second, latencies_ms: [p50, p99, p99_9] } = Point::of(report);
    let BenchmarkReport { rate, errors, .. } = report;
    format!("{rate:10} {requests_per_second:10.0} {p50:10.3} {p99:10.3} {p99_9:10.3} {errors:10}")
}

fn read_page(path: &Path) -> Result<Curve, String> {
    let failure = |reason: &str| format!("--report-compare: {}: {reason}", path.display());
    let html = fs::read_to_string(path).map_err(|error| failure(&error.to_string()))?;
    let data = html.split_once(DATA_TAG).and_then(|(_, rest)| rest.lines().next());
    data.and_then(|it| serde_json::from_str(it).ok())
        .ok_or_else(|| failure("it is not the report of a --sweep"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parsed;

    #[test]
    fn a_sweep_ends_at_saturation_and_its_page_can_be_compared() {
        let directory = tempfile::tempdir().unwrap();
        let page = directory.path().join("<!--.html");
        let cli = parsed(&format!("put --sweep=10,20,40,80 --report={}", page.display()));
        let server = |pace: &Pace| {
            assert_eq!((pace.duration, pace.total), (STEP_DURATION_DEFAULT, None));
            Ok(BenchmarkReport {
                requests_per_second: pace.rate.min(25) as f64,
                ..BenchmarkReport::default()
            })
        };
        Sweep::prepare(&cli).unwrap().run(&cli, server).unwrap();
        let curve = read_page(&page).unwrap();
        assert_eq!(curve.name, "<!--");
        assert!(curve.points.iter().map(|it| it.requests_per_second).eq([10.0, 20.0, 25.0]));
    }

    #[test]
    fn flags_that_a_sweep_would_ignore_are_refused() {
        for line in [
            "put --rate=5",
            "fairness",
            "put --sample",
            "put --report-compare=a",
            "put --sweep=30",
            "put --rounds=2",
            "put --fail-if=p99>1s",
        ] {
            assert!(Sweep::prepare(&parsed(&format!("{line} --sweep=10,20"))).is_err(), "{line}");
        }
    }
}

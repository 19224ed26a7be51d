//! `--sweep`: runs a workload at increasing rates, and reports latency against throughput.

use std::fs;
use std::path::Path;
use std::time::Duration;

use urd_tools::curve::{self, Curve, Point};
use urd_tools::report::BenchmarkReport;

use crate::args::ReportFormat;
use crate::cli::Cli;
use crate::output::{complain, print};
use crate::report::{NO_FILE_TO_WRITE, cannot_write, check_writable};

const STEP_DURATION_DEFAULT: Duration = Duration::from_secs(5);
/// A run that reaches less than this share of its rate ends the sweep.
const SATURATED_BELOW: f64 = 0.9;
const HEADING: &str = "      rate requests/s     p50 ms     p99 ms   p99.9 ms     errors\n";
/// The next line of a page has its curve.
const DATA_TAG: &str = "<script type=\"application/json\" id=\"sweep\">\n";

pub(crate) struct Sweep {
    /// From `--report-compare`.
    earlier: Option<Curve>,
}

impl Sweep {
    pub(crate) fn prepare(cli: &Cli) -> Result<Self, String> {
        let common = &cli.common;
        if cli.rate() != 0 {
            return Err(
                "--sweep sets the rate: the workload's own --rate or --put-rate must be 0".into()
            );
        }
        if common.sample || common.precise {
            return Err(
                "--sweep takes neither --sample nor --precise: use --output=json for all details"
                    .into(),
            );
        }
        if common.output == ReportFormat::Etcd {
            return Err("etcd's tool has no --sweep: use --output=text or --output=json".into());
        }
        if !common.fail_if.is_empty() {
            return Err("--fail-if judges one run: use --rate instead of --sweep".into());
        }
        if common.rounds.compares()
            || common.rounds.rounds.is_some()
            || common.page.histogram_log.is_some()
        {
            return Err("--rounds, --baseline, --against and --histogram-log need one rate: use --rate instead of --sweep".into());
        }
        if !common.sweep.is_sorted() {
            return Err("--sweep: list the rates in ascending order".into());
        }
        match &common.page.report {
            Some(file) => check_writable(file).map_err(|error| cannot_write(file, &error))?,
            None if common.page.report_compare.is_some() => return Err(NO_FILE_TO_WRITE.into()),
            None => {}
        }
        Ok(Self { earlier: common.page.report_compare.as_deref().map(read_page).transpose()? })
    }

    /// Calls `run` for each rate, prints the results, and returns them.
    pub(crate) fn run(
        self,
        cli: &mut Cli,
        run: impl Fn(&Cli) -> Result<BenchmarkReport, String>,
    ) -> Result<Vec<BenchmarkReport>, String> {
        if cli.common.duration.is_zero() && cli.workload.limits().total.is_none() {
            cli.common.duration = STEP_DURATION_DEFAULT;
        }
        let is_text = cli.common.output == ReportFormat::Text;
        let print_text = |text: &str| if is_text { print(text) } else { Ok(()) };
        print_text(HEADING)?;
        let mut reports = Vec::new();
        // The finished runs are reported even if a later one cannot start.
        let mut outcome = Ok(());
        for rate in cli.common.sweep.clone() {
            cli.swept_rate = Some(rate);
            let report = match run(cli) {
                Ok(report) => report,
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            };
            print_text(&row(&report))?;
            for (error, count) in &report.error_counts {
                complain(&format!("{count} requests failed: {error}"));
            }
            report.warnings.iter().for_each(|warning| complain(warning));
            let is_saturated = report.requests_per_second < SATURATED_BELOW * rate as f64;
            let advice = if report.errors == 0 { "; more --clients may help" } else { "" };
            reports.push(report);
            if is_saturated {
                complain(&format!("the sweep ends below {rate} requests per second{advice}"));
                break;
            }
        }
        if !is_text {
            print(
                &(serde_json::to_string_pretty(&reports).map_err(|error| error.to_string())?
                    + "\n"),
            )?;
        }
        if let Some(file) = &cli.common.page.report {
            self.write_page(file, cli.workload.name(), &reports)
                .map_err(|error| cannot_write(file, &error))?;
        }
        outcome.map(|()| reports)
    }

    fn write_page(
        self,
        file: &Path,
        workload: &str,
        reports: &[BenchmarkReport],
    ) -> std::io::Result<()> {
        let name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let curve = Curve { name, points: reports.iter().map(Point::of).collect() };
        let data = serde_json::to_string(&curve)?.replace('<', "\\u003c");
        let plots = curve::svg(&Vec::from_iter([curve].into_iter().chain(self.earlier)));
        let mut rows: String = reports.iter().map(row).collect();
        for report in reports {
            rows.extend(
                report.warnings.iter().map(|it| format!("\nAt {} per second, {it}.", report.rate)),
            );
        }
        let page = format!(
            "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>benchmark {workload}</title>\n\
             <body style=\"font-family:sans-serif;max-width:70em;margin:2em auto\">\n\
             <h1>{workload}: latency against throughput</h1>\n{plots}<pre>{HEADING}{rows}</pre>\n{DATA_TAG}{data}\n</script>\n"
        );
        fs::write(file, page)
    }
}

fn row(report: &BenchmarkReport) -> String {
    let Point { requests_per_second, latencies_ms: [p50, p99, p99_9] } = Point::of(report);
    let BenchmarkReport { rate, errors, .. } = report;
    format!("{rate:10} {requests_per_second:10.0} {p50:10.3} {p99:10.3} {p99_9:10.3} {errors:10}\n")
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
    use clap::Parser;

    use super::*;

    fn parse(line: &str) -> Cli {
        Cli::parse_from(["benchmark"].into_iter().chain(line.split(' ')))
    }

    #[test]
    fn a_sweep_ends_at_saturation_and_its_page_can_be_compared() {
        let directory = tempfile::tempdir().unwrap();
        let page = directory.path().join("<!--.html");
        let mut cli = parse(&format!("put --sweep=10,20,40,80 --report={}", page.display()));
        let server = |cli: &Cli| {
            assert_eq!((cli.common.duration, cli.total_requests()), (STEP_DURATION_DEFAULT, None));
            Ok(BenchmarkReport {
                requests_per_second: cli.rate().min(25) as f64,
                ..BenchmarkReport::default()
            })
        };
        Sweep::prepare(&cli).unwrap().run(&mut cli, server).unwrap();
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
        ] {
            assert!(Sweep::prepare(&parse(&format!("{line} --sweep=10,20"))).is_err(), "{line}");
        }
    }
}

//! `benchmark`: a load generator for etcd-compatible servers.
//!
//! It has the flags of etcd's benchmark tool, and measures differently. That tool waits for its
//! rate limiter *before* it takes the start time, and has a fixed number of open calls. So the load
//! stops while a server stalls, and the stall counts once per client. Here `--rate` schedules
//! requests in advance and measures from the scheduled time.
//!
//! | module | content |
//! |---|---|
//! | [`cli`], [`args`] | the command line, and the flags that workloads share |
//! | [`generate`], [`workload`] | keys and values, and the encoded requests |
//! | [`schedule`] | the schedule of requests |
//! | [`awaited`], [`record`], [`shortfall`] | the open requests, their results, and those without one |
//! | [`run`], [`start`] | connects, starts the threads and adds up |
//! | [`cluster`], [`rounds`], [`sweep`] | repeated runs, and runs at several rates |
//! | [`settings`], [`compare`], [`threshold`] | the verdict |
//! | [`text`], [`mod@report`], [`histogram_log`] | the results as text, as a page with plots, and for other tools |
//! | [`scenarios`] | the workloads, with one task per client |
//! | [`failover`] | the choice of another member after a failure |
//!
//! Exit codes: 0, all requests were successful (after the errors that `--survive-failover`
//! tolerates) and all events arrived; 1, some did not, or the load could not be prepared; 2, the
//! command line is wrong; 3, the run has missed a threshold, or is worse than its base.

mod args;
mod awaited;
mod cli;
mod cluster;
mod compare;
mod control;
mod failover;
mod generate;
mod histogram_log;
mod output;
mod record;
mod report;
mod rounds;
mod run;
mod scenarios;
mod schedule;
mod settings;
mod shortfall;
mod start;
mod sweep;
mod text;
mod threshold;
mod workload;

use cli::{Cli, WorkloadArgs};
use cluster::Cluster;
use compare::Comparison;
use output::{complain, print};
use report::HtmlReport;
use std::process::ExitCode;
use sweep::Sweep;
use threshold::Threshold;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::ratio::Verdict;
use urd_tools::report::BenchmarkReport;

use self::args::ReportFormat;

/// A command line that has passed all checks that need no server.
struct Plan {
    endpoints: Vec<Endpoint>,
    /// Empty without `--against`.
    other_endpoints: Vec<Endpoint>,
    comparison: Option<Comparison>,
    html_report: Option<HtmlReport>,
    sweep: Option<Sweep>,
}

fn main() -> ExitCode {
    let mut cli = urd_tools::flags::parse::<Cli>();
    if !cli.common.spin.is_zero() {
        complain("--spin has no effect");
    }
    cli.settings = settings::of_arguments(std::env::args_os());
    let compacts = ["compact-interval", "compaction-interval"]
        .iter()
        .any(|flag| cli.settings.contains_key(*flag));
    if compacts && cli.common.rounds.count() > 1 {
        complain(
            "the interval of compactions starts anew in each round, so a shorter round has none",
        );
    }
    let plan = match plan(&cli) {
        Ok(plan) => plan,
        Err(error) => {
            complain(&error);
            return ExitCode::from(2);
        }
    };
    match benchmark(&mut cli, plan) {
        Ok(missed) => {
            missed.iter().for_each(|text| complain(text));
            ExitCode::from(if missed.is_empty() { 0 } else { 3 })
        }
        Err(error) => {
            complain(&error);
            ExitCode::FAILURE
        }
    }
}

fn plan(cli: &Cli) -> Result<Plan, String> {
    let common = &cli.common;
    let endpoints = cli.checked_endpoints()?;
    let other_endpoints = cli.endpoints_of("--against", &common.rounds.against)?;
    threshold::check_none_dropped(std::env::args_os(), &common.fail_if)?;
    cli::new_scenario(cli)?;
    let sweep = (!common.sweep.is_empty()).then(|| Sweep::prepare(cli)).transpose()?;
    let comparison = Comparison::prepare(cli)?;
    common.page.histogram_log.as_deref().map_or(Ok(()), histogram_log::check_file)?;
    let html_report = match sweep {
        None => HtmlReport::prepare(common, &endpoints, &other_endpoints)?,
        Some(_) => None,
    };
    Ok(Plan { endpoints, other_endpoints, comparison, html_report, sweep })
}

/// Runs the workload and prints its report. Fails afterwards if the report has errors. Returns the
/// reasons for the exit code 3.
fn benchmark(cli: &mut Cli, mut plan: Plan) -> Result<Vec<String>, String> {
    let credentials = cli.common.credentials()?;
    let cluster = Cluster::log_in(cli, std::mem::take(&mut plan.endpoints), &credentials)?;
    let verdict = if let Some(sweep) = plan.sweep {
        cli.swept_rate = cli.common.sweep.first().copied();
        if let Some(failed) = cluster.warm_up(cli)? {
            print_report(cli, &failed.report)?;
            check_errors(&failed.report)?;
        }
        let reports = sweep.run(cli, |cli| Ok(cluster.run(cli)?.report))?;
        reports.iter().try_for_each(check_errors).map(|()| Vec::new())
    } else {
        let other = (!plan.other_endpoints.is_empty())
            .then(|| Cluster::log_in(cli, std::mem::take(&mut plan.other_endpoints), &credentials))
            .transpose()
            .map_err(|error| format!("--against: {error}"))?;
        measure(cli, &cluster, other.as_ref(), plan)?
    };
    if let WorkloadArgs::Put(put) = &cli.workload
        && put.check_hashkv
    {
        print_hash_kv(cli, &cluster.choose_endpoints(cli)?.0[0])?;
    }
    verdict
}

/// Runs the rounds, and writes all outputs. The inner result is the verdict on a finished run.
fn measure(
    cli: &mut Cli,
    cluster: &Cluster,
    other: Option<&Cluster>,
    plan: Plan,
) -> Result<Result<Vec<String>, String>, String> {
    let (own_rounds, other_rounds) = rounds::run(cli, cluster, other)?;
    let mut report = own_rounds.report();
    let other_report = other_rounds.as_ref().map(rounds::Rounds::report);
    let thresholds = &cli.common.fail_if;
    let mut outcome = check_unexcused_errors(&report, thresholds);
    if let Some(other) = &other_report {
        report.warnings.extend(other.warnings.iter().map(|it| format!("--against: {it}")));
        let errors = other.error_counts.iter();
        report.warnings.extend(errors.map(|(text, count)| format!("--against: [{count}] {text}")));
        let checked = check_unexcused_errors(other, thresholds);
        outcome = checked.map_err(|error| format!("--against: {error}")).and(outcome);
    }
    if let Some(comparison) = plan.comparison.filter(|_| outcome.is_ok()) {
        report.comparison = Some(comparison.judge(&report, other_report.as_ref()));
    }
    print_report(cli, &report)?;
    if let Some(file) = &cli.common.page.histogram_log {
        histogram_log::write(file, &own_rounds, other_rounds.as_ref())?;
    }
    if let Some(html_report) = plan.html_report {
        html_report.write(&report, own_rounds, other_rounds)?;
    }
    let mut missed: Vec<_> = thresholds.iter().filter_map(|it| it.miss(&report)).collect();
    match &report.comparison {
        Some(it) if it.verdict == Verdict::Worse => missed.push(format!("worse than {}", it.base)),
        Some(it) if it.verdict == Verdict::TooNoisy => {
            complain(
                "too noisy to compare: raise --rounds or --tolerance, or use a quieter machine",
            );
        }
        _ => {}
    }
    Ok(outcome.map(|()| missed))
}

fn check_unexcused_errors(
    report: &BenchmarkReport,
    thresholds: &[Threshold],
) -> Result<(), String> {
    let are_excused =
        report.has_only_failed_requests() && thresholds.iter().any(Threshold::limits_errors);
    if are_excused { Ok(()) } else { check_errors(report) }
}

fn check_errors(report: &BenchmarkReport) -> Result<(), String> {
    match report.errors {
        0 => Ok(()),
        errors => Err(format!("{errors} errors; {} requests were answered OK", report.requests)),
    }
}

fn print_report(cli: &Cli, report: &BenchmarkReport) -> Result<(), String> {
    let text = text::TextReport { report, precise: cli.common.precise, sample: cli.common.sample };
    print(&match cli.common.output {
        ReportFormat::Json => {
            serde_json::to_string_pretty(report).map_err(|error| error.to_string())? + "\n"
        }
        ReportFormat::Text => text.to_string(),
        ReportFormat::Etcd => text::EtcdReport(text).to_string(),
    })?;
    if let Some(comparison) = &report.comparison {
        let table = compare::Table(comparison).to_string();
        // The other formats are read by programs, which expect nothing else.
        match cli.common.output {
            ReportFormat::Text => print(&table)?,
            ReportFormat::Json | ReportFormat::Etcd => complain(table.trim()),
        }
    }
    report.warnings.iter().for_each(|warning| complain(warning));
    Ok(())
}

fn print_hash_kv(cli: &Cli, endpoint: &Endpoint) -> Result<(), String> {
    let summary = start::executor()?.run(control::hash_kv(endpoint));
    let summary = summary.map_err(|error| format!("--check-hashkv: {error}"))?;
    match cli.common.output {
        ReportFormat::Text | ReportFormat::Etcd => print(&summary),
        // With JSON output the summary goes to stderr, so that stdout stays one JSON document.
        ReportFormat::Json => {
            complain(&summary);
            Ok(())
        }
    }
}

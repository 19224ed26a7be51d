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
//! | [`sweep`] | runs at several rates |
//! | [`text`], [`mod@report`] | the results as text, and as a page with plots |
//! | [`scenarios`] | the workloads, with one task per client |
//! | [`failover`] | the choice of another member after a failure |
//!
//! Exit codes: 0, all requests were successful (after the errors that `--survive-failover`
//! tolerates) and all events arrived; 1, some did not, or the load could not be prepared; 2, the
//! command line is wrong; 3, the run has missed a [`threshold`].

mod args;
mod awaited;
mod cli;
mod control;
mod failover;
mod generate;
mod output;
mod record;
mod report;
mod run;
mod scenarios;
mod schedule;
mod shortfall;
mod start;
mod sweep;
mod text;
mod threshold;
mod workload;

use cli::{Cli, WorkloadArgs};
use output::{complain, print};
use report::HtmlReport;
use scenarios::Scenario;
use std::process::ExitCode;
use std::sync::Arc;
use sweep::Sweep;
use threshold::Threshold;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::login::ClientCredentials;
use urd_tools::report::BenchmarkReport;
use urd_tools::tls::HTTP_2;

use self::args::ReportFormat;

enum Mode {
    Single(Arc<dyn Scenario>, Option<Box<HtmlReport>>),
    Sweep(Sweep),
}

fn main() -> ExitCode {
    let mut cli = urd_tools::flags::parse::<Cli>();
    if !cli.common.spin.is_zero() {
        complain("--spin has no effect");
    }
    let prepared = cli.checked_endpoints().and_then(|endpoints| {
        threshold::check_none_dropped(std::env::args_os(), &cli.common.fail_if)?;
        let scenario = cli::new_scenario(&cli)?;
        let mode = if cli.common.sweep.is_empty() {
            Mode::Single(scenario, HtmlReport::prepare(&cli.common, &endpoints)?.map(Box::new))
        } else {
            Mode::Sweep(Sweep::prepare(&cli)?)
        };
        Ok((endpoints, mode))
    });
    let (endpoints, mode) = match prepared {
        Ok(prepared) => prepared,
        Err(error) => {
            complain(&error);
            return ExitCode::from(2);
        }
    };
    match benchmark(&mut cli, endpoints, mode) {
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

/// Runs the workload and prints its report. Fails afterwards if the report has errors. Returns the
/// thresholds that it has missed.
fn benchmark(cli: &mut Cli, endpoints: Vec<Endpoint>, mode: Mode) -> Result<Vec<String>, String> {
    let endpoints = log_in(cli, endpoints)?;
    // Choose the endpoints to connect to at the start, and those to which lost connections may
    // move.
    let (endpoints, failover_endpoints) =
        match (cli.common.target_leader, cli.common.survive_failover) {
            (true, _) => {
                let tls = cli.common.tls(HTTP_2)?;
                let (leader, all) =
                    start::executor()?.run(control::find_leader(&endpoints, &tls))?;
                (vec![leader], all)
            }
            (false, true) => {
                (start::executor()?.run(control::reachable_endpoints(&endpoints))?, endpoints)
            }
            (false, false) => (endpoints.clone(), endpoints),
        };
    let run = |cli: &Cli, scenario| run::run(cli, &endpoints, &failover_endpoints, scenario);
    let verdict = match mode {
        Mode::Single(scenario, html_report) => {
            let finished = run(cli, scenario)?;
            let verdict = judge(&finished.report, &cli.common.fail_if);
            print_report(cli, &finished.report)?;
            html_report.map_or(Ok(()), |html_report| html_report.write(finished))?;
            verdict
        }
        Mode::Sweep(sweep) => {
            let reports = sweep.run(cli, |cli| Ok(run(cli, cli::new_scenario(cli)?)?.report))?;
            reports.iter().try_for_each(check_errors).map(|()| Vec::new())
        }
    };
    if let WorkloadArgs::Put(put) = &cli.workload
        && put.check_hashkv
    {
        print_hash_kv(cli, &endpoints[0])?;
    }
    verdict
}

/// A threshold for errors covers only requests that failed. It excuses neither a run that ended
/// early nor a lost event.
fn judge(report: &BenchmarkReport, thresholds: &[Threshold]) -> Result<Vec<String>, String> {
    if report.errors > report.failed || !thresholds.iter().any(Threshold::limits_errors) {
        check_errors(report)?;
    }
    Ok(thresholds.iter().filter_map(|threshold| threshold.miss(report)).collect())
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
    report.warnings.iter().for_each(|warning| complain(warning));
    Ok(())
}

/// Logs in, so that requests to all endpoints use the user's token.
fn log_in(cli: &Cli, endpoints: Vec<Endpoint>) -> Result<Vec<Endpoint>, String> {
    let credentials = cli.common.credentials()?;
    if credentials == ClientCredentials::None {
        return Ok(endpoints);
    }
    let login = control::log_in(&endpoints, credentials, cli.common.dial_timeout());
    let login = Some(Arc::new(start::executor()?.run(login)?));
    Ok(endpoints.into_iter().map(|endpoint| endpoint.with_login(login.clone())).collect())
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

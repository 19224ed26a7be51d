//! `benchmark`: a load generator for etcd-compatible servers.
//!
//! It has the flags of etcd's benchmark tool, and measures differently. That tool waits for its
//! rate limiter *before* it takes the start time, and has a fixed number of open calls. So the load
//! stops while a server stalls, and the stall counts once per client. Here `--rate` schedules
//! requests in advance and measures from the scheduled time.
//!
//! | module | content |
//! |---|---|
//! | [`arguments`], [`cli`], [`args`], [`access`] | the command line, and the flags that workloads share |
//! | [`generate`] | keys, values and random numbers |
//! | [`schedule`], [`stages`] | the schedule of requests |
//! | [`awaited`], [`record`], [`series`], [`shortfall`] | the open requests, their results, and those without one |
//! | [`run`], [`start`], [`interrupt`] | connects, starts the threads and adds up |
//! | [`cluster`], [`shared`], [`rounds`], [`sweep`], [`capacity`] | repeated runs, and runs at several rates |
//! | [`settings`], [`compare`], [`stalls`], [`threshold`], [`verdict`] | the verdict |
//! | [`text`], [`table`], [`sections`], [`mod@report`], [`histogram_log`] | the results as text, as a page with plots, and for other tools |
//! | [`scenarios`] | the workloads, with one task per client |
//! | [`failover`] | the choice of another member after a failure |
//!
//! Exit codes: 0, all requests were successful (after the errors that `--survive-failover`
//! tolerates) and all events arrived; 1, some did not, or the load could not be prepared; 2, the
//! command line is wrong; 3, the run has missed a threshold, or is worse than its base; 128 and the
//! number of a signal that has ended the run.

mod access;
mod args;
mod arguments;
mod awaited;
mod capacity;
mod cli;
mod cluster;
mod compare;
mod control;
mod failover;
mod generate;
mod histogram_log;
mod interrupt;
mod output;
mod record;
mod report;
mod rounds;
mod run;
mod scenarios;
mod schedule;
mod sections;
mod series;
mod settings;
mod shared;
mod shortfall;
mod stages;
mod stalls;
mod start;
mod sweep;
mod table;
mod text;
mod threshold;
mod verdict;

use std::process::ExitCode;

use clap::CommandFactory;
use urd_tools::report::BenchmarkReport;

use self::args::ReportFormat;
use self::cli::{Cli, WorkloadArgs};
use self::cluster::Cluster;
use self::compare::Comparison;
use self::output::{complain, print, print_json};
use self::report::HtmlReport;
use self::rounds::Rounds;
use self::sweep::Sweep;
use self::verdict::Failures;

/// mimalloc keeps the states of all clients together, and cache misses on those are much of a
/// request's cost.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A command line that has passed all checks that need no server.
struct Plan {
    cli: Cli,
    own: Cluster,
    /// The cluster of `--against`.
    base: Option<Cluster>,
    mode: Mode,
}

enum Mode {
    Rounds(Option<Box<Comparison>>, Option<Box<HtmlReport>>),
    SeveralRates(Sweep),
}

fn main() -> ExitCode {
    let Ok(plan) = plan().map_err(|error| complain(&error)) else { return ExitCode::from(2) };
    let failures = benchmark(plan);
    let failures =
        failures.unwrap_or_else(|error| Failures { errors: vec![error], missed: Vec::new() });
    failures.all().iter().for_each(|text| complain(text));
    let code = match failures {
        Failures { errors, .. } if !errors.is_empty() => 1,
        Failures { missed, .. } if !missed.is_empty() => 3,
        _ => 0,
    };
    ExitCode::from(interrupt::exit_code().unwrap_or(code))
}

fn plan() -> Result<Plan, String> {
    let words = arguments::expand(Cli::command(), std::env::args_os().collect(), |it| {
        std::env::var_os(it)
    })?;
    let parsed = urd_tools::flags::try_parse::<Cli>(words.clone(), |command| command);
    let mut cli = parsed.unwrap_or_else(|error| error.exit());
    cli.settings = settings::of_arguments(Cli::command(), words);
    cli.check()?;
    let common = &cli.common;
    let own = Cluster::new(&cli, common.access.clone())?;
    let base =
        common.against.access(&common.access).map(|it| Cluster::new(&cli, it)).transpose()?;
    if common.rounds.capacity {
        capacity::check(&cli)?;
    }
    let mode = if common.rounds.capacity || !common.rounds.sweep.is_empty() {
        Mode::SeveralRates(Sweep::prepare(&cli)?)
    } else {
        common.output.histogram_log.as_deref().map_or(Ok(()), histogram_log::check_file)?;
        Mode::Rounds(
            Comparison::prepare(&cli)?.map(Box::new),
            HtmlReport::prepare(common)?.map(Box::new),
        )
    };
    Ok(Plan { cli, own, base, mode })
}

fn benchmark(Plan { cli, mut own, mut base, mode }: Plan) -> Result<Failures, String> {
    let credentials = own.access.credentials()?;
    own.log_in(&cli, &credentials)?;
    if let Some(base) = &mut base {
        let has_own_login = cli.common.against.has_own_login();
        base.log_in(&cli, &if has_own_login { base.access.credentials()? } else { credentials })?;
    } else if cli.common.against.has_own_login() {
        complain("the base's login has no effect without --against");
    }
    if let Some(flag) = cli.workload.compaction_flag() {
        complain(&format!(
            "{flag} compacts the cluster, which discards the history of all its keys"
        ));
    }
    if matches!(mode, Mode::Rounds(_, Some(_))) {
        base.iter_mut().chain([&mut own]).try_for_each(Cluster::start_sampling)?;
    }
    interrupt::listen()?;
    let outcome = run_mode(&cli, mode, &own, base.as_ref());
    let cleaned = [own].into_iter().chain(base).filter_map(|cluster| cluster.clean_up(&cli).err());
    let mut failures =
        outcome.unwrap_or_else(|error| Failures { errors: vec![error], missed: Vec::new() });
    failures.errors.extend(cleaned);
    Ok(failures)
}

fn run_mode(
    cli: &Cli,
    mode: Mode,
    own: &Cluster,
    base: Option<&Cluster>,
) -> Result<Failures, String> {
    let mut failures = match mode {
        Mode::Rounds(comparison, page) => measure(cli, own, base, comparison.as_deref(), page)?,
        Mode::SeveralRates(sweep) if cli.common.rounds.capacity => {
            capacity::run(cli, sweep, own, base)?
        }
        Mode::SeveralRates(sweep) => {
            sweep::warm_up(cli, own, cli.common.rounds.sweep[0])?;
            sweep.run(cli, |pace| Ok(own.run(cli, pace)?.report))?
        }
    };
    if matches!(&cli.workload, WorkloadArgs::Put(put) if put.check_hashkv) {
        failures.errors.extend(print_hash_kv(cli, own).err());
    }
    Ok(failures)
}

/// Runs the rounds, and writes all outputs.
fn measure(
    cli: &Cli,
    own: &Cluster,
    base: Option<&Cluster>,
    comparison: Option<&Comparison>,
    page: Option<Box<HtmlReport>>,
) -> Result<Failures, String> {
    let needs_more_rounds = |own: &Rounds, base: Option<&Rounds>| {
        comparison.is_some_and(|it| {
            it.suspects_stalls(&own.figures(), base.map(Rounds::figures).as_deref())
        })
    };
    let (own_rounds, base_rounds) = rounds::run(cli, own, base, needs_more_rounds)?;
    let mut report = own_rounds.report();
    if let Some(base) = base_rounds.as_ref().map(Rounds::report) {
        let errors = base.error_counts.iter().map(|(text, count)| format!("[{count}] {text}"));
        let remarks = base.warnings.iter().cloned().chain(errors);
        report.warnings.extend(remarks.map(|text| format!("the base: {text}")));
        report.base = Some(Box::new(base));
    }
    let thresholds = &cli.common.rounds.fail_if;
    if let Some(comparison) = comparison {
        let is_sound = Failures::of(&report, thresholds).errors.is_empty();
        comparison.add_to(&mut report, is_sound);
    }
    let mut failures = Failures::of(&report, thresholds);
    report.failures = failures.all();
    // Each output is tried, so that a failure of one loses no other.
    let output = &cli.common.output;
    let written = [
        print_report(cli, &report),
        (output.histogram_log.as_ref())
            .map_or(Ok(()), |file| histogram_log::write(file, &own_rounds, base_rounds.as_ref())),
        if output.report_perfdash { sections::write_perfdash(&report) } else { Ok(()) },
        page.map_or(Ok(()), |page| {
            page.write(&report, (own, &own_rounds), base.zip(base_rounds.as_ref()))
        }),
    ];
    failures.errors.extend(written.into_iter().filter_map(Result::err));
    Ok(failures)
}

fn print_report(cli: &Cli, report: &BenchmarkReport) -> Result<(), String> {
    let output = &cli.common.output;
    let text = text::TextReport { report, precise: output.precise, sample: output.sample };
    match output.format {
        ReportFormat::Json => print_json(report)?,
        ReportFormat::Text => print(&text.to_string())?,
        ReportFormat::Etcd => print(&text::EtcdReport(text).to_string())?,
    }
    if report.base.is_some() {
        let verdict = report.comparison.as_ref().map(compare::verdict_line).unwrap_or_default();
        let table = format!("\nComparison:\n{}\n{verdict}\n", table::ComparisonTable(report));
        // The other formats are read by programs, which expect nothing else.
        match output.format {
            ReportFormat::Text => print(&table)?,
            ReportFormat::Json | ReportFormat::Etcd => complain(table.trim()),
        }
    }
    report.warnings.iter().for_each(|warning| complain(warning));
    Ok(())
}

fn print_hash_kv(cli: &Cli, cluster: &Cluster) -> Result<(), String> {
    let (endpoints, _) = cluster.choose_endpoints(cli)?;
    let summary = start::executor()?.run(control::hash_kv(&endpoints[0]));
    let summary = summary.map_err(|error| format!("--check-hashkv: {error}"))?;
    match cli.common.output.format {
        ReportFormat::Text | ReportFormat::Etcd => print(&summary),
        // With JSON output the summary goes to stderr, so that stdout stays one JSON document.
        ReportFormat::Json => {
            complain(&summary);
            Ok(())
        }
    }
}

//! A run: plans the connections, makes them all, starts all threads at once, and adds up.
//!
//! The clock starts when all connections are open and all preparations of a scenario are done, so
//! no latency includes these.

use crate::cli::Cli;
use crate::failover::FailoverPlan;
use crate::record::{ClientWaits, LoadMeasurements};
use crate::report::timeline::Latencies;
use crate::scenarios::Scenario;
use crate::scenarios::thread::{Method, ScenarioThread, ThreadPlan};
use crate::schedule::Schedule;
use crate::shortfall;
use crate::start::{RunStart, StartBarrier, executor, process_cpu_time};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::progress::ProgressLine;
use urd_tools::report::{BenchmarkReport, FailoverReport, Latency, histogram_pairs};

pub(crate) struct FinishedRun {
    pub(crate) report: BenchmarkReport,
    /// Latencies over time. `None` without `--report`.
    pub(crate) latencies: Option<Latencies>,
    pub(crate) started_at: Instant,
    pub(crate) client_waits: ClientWaits,
    /// The counters of `report` that are not sums.
    pub(crate) peak_names: Vec<&'static str>,
}

/// Runs the workload against `endpoints`. With `--survive-failover`, lost connections move to one
/// of `failover_endpoints`.
pub(crate) fn run(
    cli: &Cli,
    endpoints: &[Endpoint],
    failover_endpoints: &[Endpoint],
    scenario: Arc<dyn Scenario>,
) -> Result<FinishedRun, String> {
    let mut schedule = Schedule::new(cli.total_requests(), cli.rate(), cli.common.duration);
    if cli.swept_rate.is_some() {
        schedule.limit_backlog();
    }
    let schedule = Arc::new(schedule);
    let connections = plan_connections(cli, endpoints)?;
    let failover = if cli.common.survive_failover {
        Some(plan_failover(cli, failover_endpoints)?)
    } else {
        None
    };
    let thread_count = connections.len();
    let plan_thread = |(thread_index, connections)| {
        let mut measurements = LoadMeasurements::new();
        if cli.common.page.report.is_some() {
            measurements.latencies_over_time = Some(Latencies::new());
        }
        ThreadPlan {
            thread_index,
            thread_count,
            conns: cli.common.conns as usize,
            clients: cli.common.clients as usize,
            connections,
            first_endpoint: endpoints[0].clone(),
            failover: failover.clone(),
            measurements,
            request_timeout: cli.common.request_timeout,
        }
    };
    let plans = connections.into_iter().enumerate().map(plan_thread).collect();

    let progress_schedule = schedule.clone();
    let progress = ProgressLine::start(move || {
        (progress_schedule.progress(), progress_schedule.started_requests())
    });
    let outcome = run_on_threads(plans, &scenario, &schedule);
    drop(progress);
    let cpu_time_at_end = process_cpu_time();
    let (mut measurements, run_start) = outcome?;
    let longest_gap_ns =
        failover.map(|plan| plan.response_gaps.longest_gap_ns(measurements.end_ns));
    let latencies = measurements.latencies_over_time.take();
    shortfall::add_missing_requests(&mut measurements, &schedule);
    let mut report = build_report(
        cli,
        endpoints,
        thread_count,
        &measurements,
        longest_gap_ns,
        run_start,
        cpu_time_at_end,
    );
    let client_waits = measurements.client_waits;
    report.warnings = shortfall::warnings(&report, client_waits);
    let peak_names = measurements.peaks.into_keys().collect();
    Ok(FinishedRun {
        report,
        latencies,
        started_at: schedule.start_time(),
        client_waits,
        peak_names,
    })
}

/// Runs the scenario on a thread for each of `plans`. Returns their merged measurements and the
/// start of the run.
fn run_on_threads(
    plans: Vec<ThreadPlan>,
    scenario: &Arc<dyn Scenario>,
    schedule: &Arc<Schedule>,
) -> Result<(LoadMeasurements, RunStart), String> {
    let start_barrier = Arc::new(StartBarrier::new(plans.len()));
    let run_thread = |plan| {
        let executor = executor().inspect_err(|_| start_barrier.cancel_run())?;
        executor.run(run_scenario(plan, scenario.clone(), schedule.clone(), &start_barrier))
    };
    let outcomes: Vec<_> = thread::scope(|scope| {
        let handles: Vec<_> =
            plans.into_iter().map(|plan| scope.spawn(move || run_thread(plan))).collect();
        handles.into_iter().map(|handle| handle.join()).collect()
    });
    let mut measurements = LoadMeasurements::new();
    for outcome in outcomes {
        measurements.merge(outcome.map_err(|_| "a load thread panicked")??);
    }
    let run_start = start_barrier.run_start.get().ok_or("the load threads did not start")?;
    Ok((measurements, *run_start))
}

/// The servers of each thread's connections. Connections are distributed round-robin over the
/// endpoints and over the threads.
fn plan_connections(cli: &Cli, endpoints: &[Endpoint]) -> Result<Vec<Vec<Dial>>, String> {
    let conns = cli.common.conns as usize;
    let threads = conns.min(cli.common.threads as usize);
    let dials = endpoints.iter().map(|endpoint| resolve_dial(cli, endpoint));
    let dials: Vec<Dial> = dials.collect::<Result<_, String>>()?;
    let mut dials_by_thread = vec![Vec::new(); threads];
    for conn in 0..conns {
        let dial = dials[conn % dials.len()].clone();
        dials_by_thread[conn % threads].push(dial);
    }
    Ok(dials_by_thread)
}

fn resolve_dial(cli: &Cli, endpoint: &Endpoint) -> Result<Dial, String> {
    endpoint.dial(&Method::PATHS, cli.common.dial_timeout()).map_err(|error| error.to_string())
}

fn plan_failover(cli: &Cli, endpoints: &[Endpoint]) -> Result<FailoverPlan, String> {
    // Skip endpoints whose host name does not resolve: a stopped member may have no DNS record.
    // Fail only if none resolves.
    let mut resolved = Vec::new();
    let mut first_error = None;
    for endpoint in endpoints {
        match resolve_dial(cli, endpoint) {
            Ok(dial) => resolved.push((endpoint.clone(), dial)),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    let (endpoints, dials): (Vec<_>, Vec<_>) = resolved.into_iter().unzip();
    match first_error {
        Some(error) if dials.is_empty() => Err(error),
        _ => Ok(FailoverPlan {
            endpoints,
            dials,
            target_leader: cli.common.target_leader,
            ends_with_duration: cli.workload.is_unary(),
            response_gaps: Arc::default(),
            outage_max: match cli.common.request_timeout {
                Duration::ZERO => Duration::MAX,
                timeout => timeout,
            },
        }),
    }
}

/// Runs one thread's part of a scenario. The measurements are empty if another thread could not
/// start.
async fn run_scenario(
    plan: ThreadPlan,
    scenario: Arc<dyn Scenario>,
    schedule: Arc<Schedule>,
    start_barrier: &Arc<StartBarrier>,
) -> Result<LoadMeasurements, String> {
    let thread = ScenarioThread::open(plan, schedule, start_barrier.clone());
    let thread = thread.await.inspect_err(|_| start_barrier.cancel_run())?;
    thread.run_and_measure(scenario.run(thread.clone())).await
}

/// The CPU times are the load generator's own.
fn build_report(
    cli: &Cli,
    endpoints: &[Endpoint],
    threads: usize,
    measurements: &LoadMeasurements,
    longest_without_answer_ns: Option<u64>,
    run_start: RunStart,
    cpu_time_at_end: Duration,
) -> BenchmarkReport {
    let unanswered = measurements.unanswered_due_ns.len() as u64;
    let requests = measurements.histogram.len() - unanswered - measurements.never_sent;
    let errors = measurements.error_counts.values().sum();
    let seconds = Duration::from_nanos(measurements.end_ns).as_secs_f64();
    let cpu_seconds = cpu_time_at_end.saturating_sub(run_start.cpu_time).as_secs_f64();
    let ratio_or_zero =
        |amount: f64, divisor: f64| if divisor > 0.0 { amount / divisor } else { 0.0 };
    BenchmarkReport {
        workload: cli.workload.name().into(),
        endpoints: endpoints.iter().map(|endpoint| endpoint.authority.clone()).collect(),
        conns: cli.common.conns as usize,
        clients: cli.common.clients as usize,
        threads,
        rate: cli.rate(),
        seed: cli.common.seed,
        started_unix_seconds: run_start.unix_seconds,
        requests,
        errors,
        failed: measurements.sent.saturating_sub(requests + unanswered),
        unanswered,
        never_sent: measurements.never_sent,
        warnings: Vec::new(),
        seconds,
        requests_per_second: ratio_or_zero(requests as f64, seconds),
        latency: Latency::of(&measurements.histogram),
        bytes_sent: measurements.bytes_sent,
        bytes_received: measurements.bytes_received,
        message_bytes_received: measurements.message_bytes,
        cpu_seconds,
        cpu_us_per_request: ratio_or_zero(cpu_seconds * 1e6, measurements.sent as f64),
        over_time: measurements.over_time(),
        histogram: histogram_pairs(&measurements.histogram),
        failover: longest_without_answer_ns.map(|longest_without_answer_ns| FailoverReport {
            errors: measurements.tolerated_error_counts.values().sum(),
            error_counts: measurements.tolerated_error_counts.clone(),
            longest_without_answer_ns,
        }),
        kinds: measurements.kind_reports(),
        counters: measurements
            .counters
            .iter()
            .chain(&measurements.peaks)
            .map(|(&name, &count)| (name.into(), count))
            .collect(),
        error_counts: measurements.error_counts.clone(),
        settings: cli.settings.clone(),
        rounds: Vec::new(),
        comparison: None,
    }
}

#[cfg(test)]
mod tests;

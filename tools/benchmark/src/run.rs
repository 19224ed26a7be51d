//! A run: plans the connections, makes them all, starts all threads at once, and adds up.
//!
//! The clock starts when all connections are open and all preparations of a scenario are done, so
//! no latency includes these.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::progress::ProgressLine;
use urd_tools::report::{BenchmarkReport, FailoverReport, Latency, histogram_pairs, per};

use crate::cli::{self, Cli};
use crate::failover::FailoverPlan;
use crate::record::{ClientWaits, LoadMeasurements};
use crate::scenarios::Scenario;
use crate::scenarios::leader::follow_leader;
use crate::scenarios::thread::{Method, ScenarioThread, ThreadPlan};
use crate::schedule::{Pace, Schedule};
use crate::series::{Seconds, add_histogram};
use crate::shared::SharedByRounds;
use crate::shortfall;
use crate::start::{RunStart, StartBarrier, executor, process_cpu_time};

pub(crate) struct RunPlan<'a> {
    pub(crate) pace: &'a Pace,
    /// The number of the first request, from which its key follows.
    pub(crate) first_number: u64,
    pub(crate) endpoints: &'a [Endpoint],
    /// Where connections may move to, with `--survive-failover` or `--target-leader`.
    pub(crate) members: &'a [Endpoint],
    pub(crate) shared: &'a Arc<SharedByRounds>,
}

pub(crate) struct FinishedRun {
    pub(crate) report: BenchmarkReport,
    /// The latencies over time of all requests, and of each kind.
    pub(crate) seconds: Seconds,
    pub(crate) seconds_by_kind: BTreeMap<&'static str, Seconds>,
    /// The histogram of the requests without a response, which belong to no second.
    pub(crate) missing: Vec<(u64, u64)>,
    pub(crate) started_at: Instant,
    pub(crate) client_waits: ClientWaits,
    /// The counters of `report` that are not sums.
    pub(crate) peak_names: Vec<&'static str>,
}

pub(crate) fn run(cli: &Cli, plan: &RunPlan<'_>) -> Result<FinishedRun, String> {
    let (common, scenario) = (&cli.common, cli::new_scenario(cli)?);
    let schedule = Arc::new(Schedule::new(plan.pace, plan.first_number));
    let dials = plan.endpoints.iter().map(|endpoint| resolve_dial(cli, endpoint));
    let dials: Vec<Dial> = dials.collect::<Result<_, String>>()?;
    let failover = common.survive_failover.then(|| plan_failover(cli, plan.members)).transpose()?;
    let thread_count = common.conns.min(common.threads) as usize;
    let groups = (common.conns as usize).div_ceil(dials.len()).max(thread_count);
    let plan_thread = |thread_index| ThreadPlan {
        thread_index,
        thread_count,
        groups,
        clients: common.clients as usize,
        dials: dials.clone(),
        first_endpoint: plan.endpoints[0].clone(),
        failover: failover.clone(),
        shared: plan.shared.clone(),
        request_timeout: common.request_timeout,
    };
    let plans = (0..thread_count).map(plan_thread).collect();
    let possible_leaders = if common.target_leader { plan.members } else { &[] };

    let progress_schedule = schedule.clone();
    let progress = ProgressLine::start(move || {
        (progress_schedule.progress(), progress_schedule.started_requests())
    });
    let outcome = run_on_threads(plans, &scenario, &schedule, possible_leaders);
    drop(progress);
    let cpu_time_at_end = process_cpu_time();
    let (measurements, run_start) = outcome?;
    debug_assert!(
        measurements
            .kinds
            .iter()
            .all(|it| it.total.is_empty() || scenario.kinds().contains(&it.name)),
        "invariant: a scenario declares the kinds that limits may name"
    );
    let setup = BenchmarkReport {
        workload: cli.workload.name().into(),
        endpoints: plan.endpoints.iter().map(|endpoint| endpoint.authority.clone()).collect(),
        conns: groups * dials.len(),
        clients: common.clients as usize,
        threads: thread_count,
        rate: plan.pace.rate,
        seed: common.seed,
        started_unix_seconds: run_start.unix_seconds,
        settings: cli.settings.clone(),
        cpu_seconds: cpu_time_at_end.saturating_sub(run_start.cpu_time).as_secs_f64(),
        failover: failover.map(|plan| FailoverReport {
            errors: measurements.tolerated_error_counts.values().sum(),
            error_counts: measurements.tolerated_error_counts.clone(),
            longest_without_answer_ns: plan.response_gaps.longest_gap_ns(measurements.end_ns()),
        }),
        ..BenchmarkReport::default()
    };
    Ok(add_up(setup, measurements, &schedule))
}

/// Runs the scenario on a thread for each of `plans`. Returns their merged measurements and the
/// start of the run.
fn run_on_threads(
    plans: Vec<ThreadPlan>,
    scenario: &Arc<dyn Scenario>,
    schedule: &Arc<Schedule>,
    possible_leaders: &[Endpoint],
) -> Result<(LoadMeasurements, RunStart), String> {
    let start_barrier = Arc::new(StartBarrier::new(plans.len()));
    let run_thread = |plan| {
        executor().inspect_err(|_| start_barrier.cancel_run())?.run(async {
            let thread = ScenarioThread::open(plan, schedule.clone(), start_barrier.clone());
            let thread = thread.await.inspect_err(|_| start_barrier.cancel_run())?;
            let load = scenario.clone().run(thread.clone());
            thread.run_and_measure(load.or(follow_leader(&thread, possible_leaders))).await
        })
    };
    let outcomes: Vec<_> = thread::scope(|scope| {
        let handles: Vec<_> =
            plans.into_iter().map(|plan| scope.spawn(move || run_thread(plan))).collect();
        handles.into_iter().map(|handle| handle.join()).collect()
    });
    let mut measurements = LoadMeasurements::default();
    for outcome in outcomes {
        measurements.merge(outcome.map_err(|_| "a load thread panicked")??);
    }
    let run_start = start_barrier.run_start.get().ok_or("the load threads did not start")?;
    Ok((measurements, *run_start))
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

/// Completes a report that so far says only how the run was made.
fn add_up(
    setup: BenchmarkReport,
    mut measurements: LoadMeasurements,
    schedule: &Schedule,
) -> FinishedRun {
    let (mut histogram, seconds) = measurements.totals();
    let missing = shortfall::add_missing_requests(&mut measurements, schedule, histogram.max());
    add_histogram(&mut histogram, &missing);
    // With a rate, the last request has its share of the time like every other.
    let end_ns = measurements.end_ns().max(schedule.planned_due_ns(measurements.sent).unwrap_or(0));
    let run_seconds = Duration::from_nanos(end_ns).as_secs_f64();
    let (requests, unanswered) =
        (measurements.answered, measurements.unanswered_due_ns.len() as u64);
    measurements.kinds.sort_by_key(|kind| kind.name);
    let counters = measurements.counters.iter().chain(&measurements.peaks);
    let mut report = BenchmarkReport {
        requests,
        errors: measurements.error_counts.values().sum(),
        failed: measurements.sent.saturating_sub(requests + unanswered),
        unanswered,
        never_sent: measurements.never_sent,
        hits: measurements.hits,
        misses: measurements.misses,
        seconds: run_seconds,
        requests_per_second: per(requests as f64, run_seconds),
        latency: Latency::of(&histogram),
        bytes_sent: measurements.bytes_sent,
        bytes_received: measurements.bytes_received,
        message_bytes_received: measurements.message_bytes,
        cpu_us_per_request: per(setup.cpu_seconds * 1e6, measurements.sent as f64),
        over_time: seconds.rows(run_seconds),
        histogram: histogram_pairs(&histogram),
        kinds: measurements.kinds.iter().map(|kind| kind.report(run_seconds)).collect(),
        counters: counters.map(|(&name, &count)| (name.into(), count)).collect(),
        error_counts: measurements.error_counts,
        leader_changes: measurements.leader_changes,
        ..setup
    };
    report.warnings = shortfall::warnings(&report, measurements.client_waits);
    FinishedRun {
        report,
        seconds,
        seconds_by_kind: measurements.kinds.into_iter().map(|it| (it.name, it.seconds)).collect(),
        missing: histogram_pairs(&missing),
        started_at: schedule.start_time(),
        client_waits: measurements.client_waits,
        peak_names: measurements.peaks.into_keys().collect(),
    }
}

#[cfg(test)]
impl FinishedRun {
    pub(crate) fn of_report(report: BenchmarkReport) -> FinishedRun {
        FinishedRun {
            report,
            seconds: Seconds::default(),
            seconds_by_kind: BTreeMap::new(),
            missing: Vec::new(),
            started_at: Instant::now(),
            client_waits: ClientWaits::default(),
            peak_names: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests;

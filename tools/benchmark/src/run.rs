//! A run: plans the connections, makes them all, starts all threads at once, and adds up.
//!
//! The clock starts when all connections are open and all preparations of a scenario are done, so no latency includes
//! these.

use crate::arrivals::Arrivals;
use crate::cli::{self, Cli, WorkloadArgs};
use crate::control;
use crate::failover::FailoverPlan;
use crate::generate::share;
use crate::load::ThreadLoad;
use crate::record::LoadMeasurements;
use crate::report::timeline::Latencies;
use crate::scenarios::Scenario;
use crate::scenarios::site::{Method, ScenarioThread, ThreadPlan};
use crate::start::{Gate, LinePlan, RunStart, connect_all, executor, process_cpu};
use crate::workload::Workload;
use std::rc::Rc;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::progress::ProgressLine;
use urd_tools::report::{BenchmarkReport, FailoverReport, Latency, histogram_pairs};
use urd_tools::runtime::{self, Timer};

#[derive(Clone)]
pub(crate) enum BenchmarkTask {
    /// Independent unary calls of one kind (put or range), which [`load`](crate::load) sends.
    Alike(Workload),
    /// A workload with several steps or streams.
    Scenario(Arc<dyn Scenario>),
}

/// The results of a run.
pub(crate) struct FinishedRun {
    pub(crate) report: BenchmarkReport,
    /// Latencies over time. `None` without `--report`.
    pub(crate) latencies: Option<Latencies>,
    pub(crate) begin: Instant,
}

/// A periodic compaction beside the puts, set by `--compact-interval` and `--compact-index-delta`.
struct Compaction {
    endpoint: Endpoint,
    interval: Duration,
    delta: i64,
}

impl BenchmarkTask {
    /// The task that the command line describes. Fails for an invalid combination of flags.
    pub(crate) fn new(cli: &Cli) -> Result<BenchmarkTask, String> {
        Ok(match &cli.workload {
            WorkloadArgs::Put(put) => BenchmarkTask::Alike(Workload::put(put, cli.common.seed)?),
            WorkloadArgs::Range(range) if cli.workload.is_alike() => {
                BenchmarkTask::Alike(Workload::range(range, cli.common.seed)?)
            }
            _ => BenchmarkTask::Scenario(cli::scenario(cli)?),
        })
    }

    fn paths(&self) -> &[&'static str] {
        match self {
            BenchmarkTask::Alike(workload) => std::slice::from_ref(&workload.path),
            BenchmarkTask::Scenario(_) => &Method::PATHS,
        }
    }
}

/// Runs the workload against `endpoints`. With `--survive-failover`, lost connections move to one of `others`.
pub(crate) fn run(
    cli: &Cli,
    endpoints: &[Endpoint],
    others: &[Endpoint],
    task: BenchmarkTask,
) -> Result<FinishedRun, String> {
    let arrivals = Arc::new(Arrivals::new(cli.total(), cli.rate(), cli.common.duration));
    let lines = lines(cli, endpoints, task.paths())?;
    let failover = match cli.common.survive_failover {
        true => Some(failover(cli, others, task.paths())?),
        false => None,
    };
    let threads = lines.len();
    let conns = cli.common.conns as usize;
    let mut compaction = compaction(&cli.workload, endpoints);
    let gate = Arc::new(Gate::new(threads));
    let job = |(thread, lines)| {
        let mut record = LoadMeasurements::new();
        if cli.common.page.report.is_some() {
            record.latencies = Some(Latencies::new());
        }
        let plan = ThreadPlan { thread, threads, conns, lines, failover: failover.clone(), record };
        let task = task.clone();
        let compaction = compaction.take();
        let arrivals = arrivals.clone();
        let gate = gate.clone();
        move || {
            let executor = executor().inspect_err(|_| gate.fail())?;
            match task {
                BenchmarkTask::Alike(workload) => {
                    executor.run(run_alike(plan, workload, compaction, arrivals, &gate))
                }
                BenchmarkTask::Scenario(scenario) => {
                    executor.run(run_scenario(plan, scenario, arrivals, &gate))
                }
            }
        }
    };
    let jobs = lines.into_iter().enumerate().map(job).collect();

    let shown = arrivals.clone();
    let progress = ProgressLine::start(move || (shown.progress(), shown.taken()));
    let done = on_threads(jobs, &gate);
    drop(progress);
    let cpu_end = process_cpu();
    let (mut record, begin) = done?;
    let longest = failover.map(|plan| plan.served.longest_without_ns(record.end_ns));
    let latencies = record.latencies.take();
    let report = report(cli, endpoints, threads, record, longest, begin, cpu_end);
    Ok(FinishedRun { report, latencies, begin: arrivals.start() })
}

/// Runs each load-generating job on a separate thread. Returns their merged measurements and the start of the run.
fn on_threads(
    jobs: Vec<impl FnOnce() -> Result<Option<LoadMeasurements>, String> + Send + 'static>,
    gate: &Gate,
) -> Result<(LoadMeasurements, RunStart), String> {
    let handles: Vec<_> = jobs.into_iter().map(thread::spawn).collect();
    let mut record = LoadMeasurements::new();
    let mut first_error = None;
    for handle in handles {
        let joined = handle.join().unwrap_or_else(|_| Err("a load thread panicked".into()));
        match joined {
            Ok(Some(of_thread)) => record.merge(of_thread),
            Ok(None) => {}
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    match (first_error, gate.begin.get()) {
        (Some(error), _) => Err(error),
        (None, None) => Err("the load threads did not start".into()),
        (None, Some(begin)) => Ok((record, *begin)),
    }
}

/// The connections of each thread. Client *k* uses connection *k* modulo the number of connections. Connections are
/// distributed round-robin over the endpoints and over the threads.
fn lines(
    cli: &Cli,
    endpoints: &[Endpoint],
    paths: &[&'static str],
) -> Result<Vec<Vec<LinePlan>>, String> {
    let conns = cli.common.conns as usize;
    let threads = conns.min(cli.common.threads as usize);
    let dials = endpoints.iter().map(|endpoint| dial(cli, endpoint, paths));
    let dials: Vec<Dial> = dials.collect::<Result<_, String>>()?;
    let mut lines = vec![Vec::new(); threads];
    for conn in 0..conns {
        let dial = dials[conn % dials.len()].clone();
        let clients = share(cli.common.clients.into(), conns as u64, conn as u64) as usize;
        lines[conn % threads].push(LinePlan { dial, clients });
    }
    Ok(lines)
}

fn dial(cli: &Cli, endpoint: &Endpoint, paths: &[&'static str]) -> Result<Dial, String> {
    endpoint.dial(paths, cli.common.dial_timeout()).map_err(|error| error.to_string())
}

fn failover(
    cli: &Cli,
    endpoints: &[Endpoint],
    paths: &[&'static str],
) -> Result<FailoverPlan, String> {
    // Skip endpoints whose host name does not resolve: a stopped member may have no DNS record. Fail only if none resolves.
    let mut places = Vec::new();
    let mut first_error = None;
    for endpoint in endpoints {
        match dial(cli, endpoint, paths) {
            Ok(dial) => places.push((endpoint.clone(), dial)),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    match first_error {
        Some(error) if places.is_empty() => Err(error),
        _ => Ok(FailoverPlan {
            places,
            target_leader: cli.common.target_leader,
            served: Arc::default(),
        }),
    }
}

fn compaction(workload: &WorkloadArgs, endpoints: &[Endpoint]) -> Option<Compaction> {
    match workload {
        WorkloadArgs::Put(put) if !put.compact_interval.is_zero() => Some(Compaction {
            endpoint: endpoints[0].clone(),
            interval: put.compact_interval,
            delta: put.compact_index_delta,
        }),
        _ => None,
    }
}

/// Runs one thread's part of a scenario. `None` if another thread could not start.
async fn run_scenario(
    plan: ThreadPlan,
    scenario: Arc<dyn Scenario>,
    arrivals: Arc<Arrivals>,
    gate: &Arc<Gate>,
) -> Result<Option<LoadMeasurements>, String> {
    let site = ScenarioThread::open(plan, arrivals, gate.clone());
    let site = site.await.inspect_err(|_| gate.fail())?;
    site.run(scenario.run(site.clone())).await
}

/// Sends one thread's share of a put or range workload, and returns its measurements. `None` if another thread could not connect.
async fn run_alike(
    plan: ThreadPlan,
    workload: Workload,
    compaction: Option<Compaction>,
    arrivals: Arc<Arrivals>,
    gate: &Gate,
) -> Result<Option<LoadMeasurements>, String> {
    let connect = |dial: Dial| async move { dial.connect().await };
    let links = connect_all(&plan.lines, connect).await.inspect_err(|_| gate.fail())?;
    if !gate.pass(&arrivals) {
        return Ok(None);
    }
    let load = ThreadLoad::new(arrivals, workload, plan.lines, plan.failover, plan.record);
    let compaction = compaction.map(|c| runtime::spawn_local(compact(load.clone(), c)));
    let record = load.run(links).await;
    if let Some(compaction) = compaction {
        compaction.cancel().await;
    }
    Ok(Some(record))
}

async fn compact(load: Rc<ThreadLoad>, compaction: Compaction) {
    loop {
        Timer::new(compaction.interval).await;
        if let Err(error) = control::compact(&compaction.endpoint, compaction.delta).await {
            load.failed(&error, format!("compaction: {error}"));
        }
    }
}

fn report(
    cli: &Cli,
    endpoints: &[Endpoint],
    threads: usize,
    record: LoadMeasurements,
    longest_without_answer_ns: Option<u64>,
    begin: RunStart,
    cpu_end: Duration,
) -> BenchmarkReport {
    let requests = record.histogram.len();
    let errors = record.error_counts.values().sum();
    let seconds = Duration::from_nanos(record.end_ns).as_secs_f64();
    let cpu_seconds = cpu_end.saturating_sub(begin.cpu).as_secs_f64();
    let per = |amount: f64, of: f64| if of > 0.0 { amount / of } else { 0.0 };
    BenchmarkReport {
        workload: cli.workload.name().into(),
        endpoints: endpoints.iter().map(|endpoint| endpoint.authority.clone()).collect(),
        conns: cli.common.conns as usize,
        clients: cli.common.clients as usize,
        threads,
        rate: cli.rate(),
        seed: cli.common.seed,
        started_unix_seconds: begin.unix_seconds,
        requests,
        errors,
        seconds,
        requests_per_second: per(requests as f64, seconds),
        latency: Latency::of(&record.histogram),
        bytes_sent: record.bytes_sent,
        bytes_received: record.bytes_received,
        message_bytes_received: record.message_bytes,
        cpu_seconds,
        cpu_us_per_request: per(cpu_seconds * 1e6, (requests + errors) as f64),
        over_time: record.over_time(),
        histogram: histogram_pairs(&record.histogram),
        failover: longest_without_answer_ns.map(|longest_without_answer_ns| FailoverReport {
            errors: record.survived_counts.values().sum(),
            error_counts: record.survived_counts.clone(),
            longest_without_answer_ns,
        }),
        kinds: record.kinds(),
        counters: record.counters.iter().map(|(&name, &count)| (name.into(), count)).collect(),
        error_counts: record.error_counts,
    }
}

#[cfg(test)]
mod tests;

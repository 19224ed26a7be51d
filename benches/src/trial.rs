//! One load on one new server or cluster.

use crate::cargo;
use crate::cluster::{Cluster, Program, Security};
use crate::workload::{Extent, Operation, Workload};
use serde::Serialize;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use urd_tools::process::{Child, proc_number};
use urd_tools::report::BenchmarkReport;

/// Sustained loads would exceed the default quota.
pub const QUOTA: &str = "--quota-backend-bytes=107374182400";
/// Limit of a load, beyond the time that it should last.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1200);
/// The warm-up is the load divided by this number.
const WARM_UP_PARTS: u32 = 20;
/// Time for the background work of a start to end, before a server counts as idle.
const SETTLING_TIME: Duration = Duration::from_secs(2);
const CONNECTIONS_PER_SECOND: u32 = 500;

#[derive(Clone, Debug, Default, Serialize)]
pub struct Trial {
    /// Only the requests that have succeeded count here, and in the latencies.
    pub requests_per_second: f64,
    pub failed: u64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p99_9_us: f64,
    pub server_cpu_us_per_request: f64,
    /// The same CPU time, in percent of one core.
    pub server_cpu_percent: f64,
    /// The bytes that the members have written to their disks, divided by members and requests.
    pub written_bytes_per_request: f64,
    pub load_cpu_us_per_request: f64,
    pub peak_resident_mib: f64,
}

// Flags of `compare` and `regress`. A doc comment would become their help text.
#[derive(Debug, clap::Args)]
pub struct TrialArgs {
    /// A built load generator [default: built from the working tree]
    #[arg(long)]
    benchmark: Option<PathBuf>,
    /// Directory for data, on the file system to measure
    #[arg(long)]
    pub data_root: Option<PathBuf>,
    /// Only the loads whose names contain this text
    #[arg(long)]
    only: Option<String>,
    /// Measure less, for a first impression
    #[arg(long)]
    pub quick: bool,
}

impl TrialArgs {
    pub fn generator(&self) -> io::Result<LoadGenerator> {
        let repository = cargo::repository();
        let target = cargo::target_directory();
        let build = || cargo::build(&repository, &target, "benchmark", "benchmark");
        self.benchmark.clone().map_or_else(build, Ok).map(LoadGenerator)
    }

    /// The text of `--only`.
    pub fn name_part(&self) -> &str {
        self.only.as_deref().unwrap_or_default()
    }

    /// The chosen ones of `all` loads. Fails if there are none.
    pub fn choose(&self, all: &[Workload]) -> io::Result<Vec<Workload>> {
        let part = self.name_part();
        let chosen = all.iter().filter(|workload| workload.name.contains(part));
        let chosen: Vec<Workload> = chosen.copied().collect();
        if chosen.is_empty() {
            Err(io::Error::other("--only: no load has a name that contains it"))
        } else {
            Ok(chosen)
        }
    }
}

/// The program `benchmark`.
pub struct LoadGenerator(pub PathBuf);

impl LoadGenerator {
    /// Starts a cluster of `program` with fresh data under `root`, fills it, loads it, and stops
    /// it. CPU and memory are the members' sums. An overloaded etcd refuses some requests, so that
    /// is a figure, and not an error.
    pub fn trial(
        &self,
        program: &Program,
        workload: &Workload,
        root: &Path,
        members: usize,
        security: Security,
    ) -> io::Result<Trial> {
        let server = Cluster::start(program, root, members, &[QUOTA], security)?;
        if workload.operation == Operation::Idle {
            return idle(&server, workload);
        }
        self.fill(&server, workload)?;
        let warm_up = [workload.divided(WARM_UP_PARTS).arguments(), vec!["--seed=2".into()]];
        let warm_up = self.run(&server, workload, &warm_up.concat())?;
        let workload = &match workload.operation {
            Operation::PutAtHalfRate => workload.at_rate(warm_up.requests_per_second as u64 / 2),
            _ => *workload,
        };
        // Dropping this stops the load of new connections.
        let _connections = match workload.operation {
            Operation::PutBesideConnections => Some(self.connections(&server, workload)?),
            _ => None,
        };
        let written = || server.each(|pid| proc_number(pid, "io", "write_bytes:"));
        let written_begin = written()?;
        let cpu_begin = server.cpu_time()?;
        let begin = Instant::now();
        let report = self.run(&server, workload, &workload.arguments())?;
        let cpu = server.cpu_time()?.saturating_sub(cpu_begin);
        let microseconds = |nanoseconds: u64| nanoseconds as f64 / 1000.0;
        Ok(Trial {
            requests_per_second: report.requests_per_second,
            failed: report.errors,
            p50_us: microseconds(report.latency.p50),
            p99_us: microseconds(report.latency.p99),
            p99_9_us: microseconds(report.latency.p99_9),
            server_cpu_us_per_request: cpu.as_secs_f64() * 1e6 / report.requests as f64,
            server_cpu_percent: 100.0 * cpu.div_duration_f64(begin.elapsed()),
            written_bytes_per_request: (written()? - written_begin) as f64
                / (report.requests as f64 * members as f64),
            load_cpu_us_per_request: report.cpu_us_per_request,
            peak_resident_mib: server.peak_resident_bytes()? as f64 / f64::from(1 << 20),
        })
    }

    /// Creates the keys of `workload`.
    pub fn fill(&self, server: &Cluster, workload: &Workload) -> io::Result<()> {
        let command = workload.fill(!server.program().has_own_flags());
        self.run(server, workload, &command).and_then(without_errors).map(drop)
    }

    /// A failed request fails the load, as refused requests would make it faster.
    pub fn load(
        &self,
        server: &Cluster,
        workload: &Workload,
        flags: &[String],
    ) -> io::Result<BenchmarkReport> {
        self.run(server, workload, &[&workload.arguments(), flags].concat())
            .and_then(without_errors)
    }

    fn run(
        &self,
        server: &Cluster,
        workload: &Workload,
        command: &[String],
    ) -> io::Result<BenchmarkReport> {
        let arguments = [&server_flags(server), command, &["--output=json".into()]].concat();
        generate_any(&self.0, &arguments, time_max(workload)).map_err(|error| {
            let load = workload.name;
            let program = &server.program().name;
            io::Error::new(error.kind(), format!("{load} of {program}: {error}"))
        })
    }

    /// Starts a load of new connections that lasts longer than `beside`.
    fn connections(&self, server: &Cluster, beside: &Workload) -> io::Result<Child> {
        let mut command = Command::new(&self.0);
        command
            .args(server_flags(server))
            .args([
                "--clients=50",
                &format!("--duration={}s", time_max(beside).as_secs()),
                "connect",
            ])
            .arg(format!("--rate={CONNECTIONS_PER_SECOND}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Child::spawn(&mut command)
    }
}

/// Measures the CPU that `server` takes without requests.
fn idle(server: &Cluster, workload: &Workload) -> io::Result<Trial> {
    let time = match workload.extent {
        Extent::Burst(_) => SETTLING_TIME,
        Extent::Lasting(time) => time,
    };
    std::thread::sleep(SETTLING_TIME);
    let begin = server.cpu_time()?;
    std::thread::sleep(time);
    let cpu = server.cpu_time()?.saturating_sub(begin);
    Ok(Trial { server_cpu_percent: 100.0 * cpu.div_duration_f64(time), ..Trial::default() })
}

fn time_max(workload: &Workload) -> Duration {
    match workload.extent {
        Extent::Burst(_) => LOAD_TIMEOUT,
        Extent::Lasting(time) => LOAD_TIMEOUT + time,
    }
}

/// Flags of the load generator for this server.
pub fn server_flags(server: &Cluster) -> Vec<String> {
    let endpoints = format!("--endpoints={}", server.endpoints().join(","));
    [vec![endpoints], server.client_flags()].concat()
}

/// Runs the load generator, whose `arguments` must ask for JSON. Fails if a request does.
pub fn generate(
    benchmark: &Path,
    arguments: &[String],
    timeout: Duration,
) -> io::Result<BenchmarkReport> {
    generate_any(benchmark, arguments, timeout).and_then(without_errors)
}

fn without_errors(report: BenchmarkReport) -> io::Result<BenchmarkReport> {
    match report.errors {
        0 => Ok(report),
        _ => Err(io::Error::other(format!("requests have failed: {:?}", report.error_counts))),
    }
}

/// Fails if most requests do.
fn generate_any(
    benchmark: &Path,
    arguments: &[String],
    timeout: Duration,
) -> io::Result<BenchmarkReport> {
    // Files need no reader while the program runs, unlike pipes.
    let directory = tempfile::tempdir()?;
    let output = directory.path().join("output");
    let errors = directory.path().join("errors");
    let mut command = Command::new(benchmark);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(fs::File::create(&output)?)
        .stderr(fs::File::create(&errors)?);
    let mut child = Child::spawn(&mut command)?;
    match child.wait(timeout)? {
        Some(status) if status.success() => {}
        Some(status) => {
            let mut what = fs::read_to_string(&errors)?;
            // The report has the errors, if there is one.
            if let Ok(report) = serde_json::from_slice::<BenchmarkReport>(&fs::read(&output)?) {
                if (1..report.requests).contains(&report.errors) {
                    return Ok(report);
                }
                what = format!("{what}{:?}", report.error_counts);
            }
            return Err(io::Error::other(format!("the load generator failed ({status}): {what}")));
        }
        None => {
            let late = format!("the load is not done after {timeout:?}");
            return Err(io::Error::new(io::ErrorKind::TimedOut, late));
        }
    }
    serde_json::from_slice(&fs::read(&output)?).map_err(io::Error::other)
}

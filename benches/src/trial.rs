//! One load on one new server or cluster.

use crate::cargo;
use crate::cluster::{Cluster, Program, Security};
use serde::Serialize;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use urd_proto::etcdserverpb::{PutRequest, PutResponse};
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::unary;
use urd_tools::process::Child;
use urd_tools::report::Report;
use urd_tools::runtime::Executor;

/// The key of range reads. Keys have 8 bytes, values 256.
const KEY: &str = "benchkey";
const KEY_BYTES: usize = 8;
const VALUE_BYTES: usize = 256;
const _: () = assert!(KEY.len() == KEY_BYTES);

/// Puts choose from this number of keys at random.
const KEY_SPACE: usize = 100_000;
/// Limit of a load.
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);
const PUT_TIMEOUT: Duration = Duration::from_secs(5);
/// The warm-up before the measurement has one of so many requests.
const WARM_UP_SHARE: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Put,
    LinearizableRange,
    SerializableRange,
    /// New connections, each closed at once.
    Connect,
    /// This rate of puts per second, while another load generator makes [`CONNECTIONS_PER_SECOND`].
    PutBesideConnections(u32),
}

pub const CONNECTIONS_PER_SECOND: u32 = 500;
/// Longer than the puts beside it.
const CONNECTIONS_DURATION: &str = "30s";

/// Where connections go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Leader,
    /// Distributed over all members.
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    /// Also part of file names.
    pub name: &'static str,
    pub operation: Operation,
    pub target: Target,
    pub conns: u32,
    pub clients: u32,
    pub total: u64,
}

/// The result of a trial.
#[derive(Clone, Debug, Serialize)]
pub struct Trial {
    pub requests_per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p99_9_us: f64,
    pub server_cpu_us_per_request: f64,
    pub load_cpu_us_per_request: f64,
    pub peak_resident_mib: f64,
}

impl Workload {
    /// A load on all members, with a number of connections and of clients.
    pub const fn new(
        name: &'static str,
        operation: Operation,
        [conns, clients]: [u32; 2],
        total: u64,
    ) -> Workload {
        Workload { name, operation, target: Target::All, conns, clients, total }
    }

    /// The same load on the leader only.
    pub const fn to_leader(self) -> Workload {
        Workload { target: Target::Leader, ..self }
    }

    fn arguments(&self, server: &[String], total: u64) -> Vec<String> {
        let mut arguments = server.to_vec();
        arguments.extend([
            format!("--conns={}", self.conns),
            format!("--clients={}", self.clients),
            "--output=json".into(),
        ]);
        if self.target == Target::Leader {
            arguments.push("--target-leader".into());
        }
        let consistency = match self.operation {
            Operation::Connect => {
                arguments.push("connect".into());
                None
            }
            Operation::Put | Operation::PutBesideConnections(_) => {
                arguments.extend([
                    "put".into(),
                    format!("--key-size={KEY_BYTES}"),
                    format!("--val-size={VALUE_BYTES}"),
                    format!("--key-space-size={KEY_SPACE}"),
                ]);
                if let Operation::PutBesideConnections(rate) = self.operation {
                    arguments.push(format!("--rate={rate}"));
                }
                None
            }
            Operation::LinearizableRange => Some("l"),
            Operation::SerializableRange => Some("s"),
        };
        if let Some(consistency) = consistency {
            arguments.extend(["range".into(), KEY.into(), format!("--consistency={consistency}")]);
        }
        arguments.push(format!("--total={total}"));
        arguments
    }

    fn with_a_tenth(self) -> Workload {
        Workload { total: (self.total / 10).max(1), ..self }
    }
}

// Flags of `compare` and `regress`. A doc comment would become their help text.
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// A built load generator [default: built from the working tree]
    #[arg(long)]
    benchmark: Option<PathBuf>,
    /// Directory for data, on the file system to measure
    #[arg(long)]
    pub data_root: Option<PathBuf>,
    /// Only the loads whose names contain this text
    #[arg(long)]
    only: Option<String>,
    /// Fewer rounds, with a tenth of the requests
    #[arg(long)]
    pub quick: bool,
}

impl Flags {
    /// The load generator.
    pub fn benchmark(&self) -> io::Result<PathBuf> {
        match &self.benchmark {
            Some(path) => Ok(path.clone()),
            None => cargo::build(
                &cargo::repository(),
                &cargo::target_directory(),
                "benchmark",
                "benchmark",
            ),
        }
    }

    /// The chosen ones of `all` loads. Fails if there are none.
    pub fn choose(&self, all: &[Workload]) -> io::Result<Vec<Workload>> {
        let part = self.only.as_deref().unwrap_or_default();
        let chosen = all.iter().filter(|workload| workload.name.contains(part));
        let chosen: Vec<Workload> = chosen
            .map(|workload| if self.quick { workload.with_a_tenth() } else { *workload })
            .collect();
        match chosen.is_empty() {
            true => Err(io::Error::other("--only: no load has a name that contains it")),
            false => Ok(chosen),
        }
    }
}

/// Starts a cluster of `program` with fresh data under `root`, runs `benchmark` on it, and stops it. CPU and memory are
/// the members' sums.
///
/// A failed request fails the trial, as refused requests would make it faster.
pub fn run(
    program: &Program,
    benchmark: &Path,
    workload: &Workload,
    root: &Path,
    (members, security): (usize, Security),
) -> io::Result<(Trial, Report)> {
    let in_context = |error: io::Error| {
        io::Error::new(error.kind(), format!("{} of {}: {error}", workload.name, program.name))
    };
    let server = Cluster::start(program, root, members, &[], security)?;
    put_key(&server.connections()?[0]).map_err(in_context)?;
    load(benchmark, workload, &server, workload.total / WARM_UP_SHARE).map_err(in_context)?;
    // Dropping it ends it.
    let _connections = match workload.operation {
        Operation::PutBesideConnections(_) => Some(connections(benchmark, &server)?),
        _ => None,
    };
    let cpu_begin = server.cpu_time()?;
    let report = load(benchmark, workload, &server, workload.total).map_err(in_context)?;
    let cpu = server.cpu_time()?.saturating_sub(cpu_begin);
    let microseconds = |nanoseconds: u64| nanoseconds as f64 / 1000.0;
    let trial = Trial {
        requests_per_second: report.requests_per_second,
        p50_us: microseconds(report.latency.p50),
        p99_us: microseconds(report.latency.p99),
        p99_9_us: microseconds(report.latency.p99_9),
        server_cpu_us_per_request: cpu.as_secs_f64() * 1e6 / report.requests as f64,
        load_cpu_us_per_request: report.cpu_us_per_request,
        peak_resident_mib: server.peak_resident_bytes()? as f64 / f64::from(1 << 20),
    };
    server.stop()?;
    Ok((trial, report))
}

/// Puts the key of range reads.
fn put_key(endpoint: &Endpoint) -> io::Result<()> {
    let request = PutRequest {
        key: KEY.into(),
        value: vec![b'v'; VALUE_BYTES].into(),
        ..PutRequest::default()
    };
    let executor = Executor::new()?;
    let path = "/etcdserverpb.KV/Put";
    let put = unary::call::<_, PutResponse>(endpoint, path, &request, PUT_TIMEOUT);
    executor.run(put).map_err(io::Error::other)?;
    Ok(())
}

/// Flags of the load generator for this server.
pub fn server_flags(server: &Cluster) -> Vec<String> {
    let endpoints = format!("--endpoints={}", server.endpoints().join(","));
    [vec![endpoints], server.client_flags()].concat()
}

/// Starts a load of new connections.
fn connections(benchmark: &Path, server: &Cluster) -> io::Result<Child> {
    let mut command = Command::new(benchmark);
    command
        .args(server_flags(server))
        .args(["--clients=50", &format!("--duration={CONNECTIONS_DURATION}"), "connect"])
        .arg(format!("--rate={CONNECTIONS_PER_SECOND}"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    Child::spawn(&mut command)
}

/// Runs the load generator to its end.
fn load(benchmark: &Path, workload: &Workload, server: &Cluster, total: u64) -> io::Result<Report> {
    generate(benchmark, &workload.arguments(&server_flags(server), total.max(1)), LOAD_TIMEOUT)
}

/// Runs the load generator, whose `arguments` must ask for JSON.
pub fn generate(benchmark: &Path, arguments: &[String], timeout: Duration) -> io::Result<Report> {
    // Files need no reader while the program runs, unlike pipes.
    let directory = tempfile::tempdir()?;
    let (output, errors) = (directory.path().join("output"), directory.path().join("errors"));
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
            if let Ok(report) = serde_json::from_slice::<Report>(&fs::read(&output)?) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_the_load_generators() {
        let workload = Workload::new("get", Operation::SerializableRange, [2, 3], 100);
        let expected = "--endpoints=a:1 --conns=2 --clients=3 --output=json range benchkey \
                        --consistency=s --total=5";
        let server = ["--endpoints=a:1".to_owned()];
        assert_eq!(workload.arguments(&server, 5).join(" "), expected);
        assert_eq!(workload.with_a_tenth().total, 10);
        assert!(
            workload
                .to_leader()
                .arguments(&server, 5)
                .join(" ")
                .contains("json --target-leader range")
        );
    }
}

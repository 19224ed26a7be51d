//! `benches/sustain`: minutes of random puts on a full store, for Urd, etcd or an earlier release,
//! one after the other.
//!
//! Each server first gets all keys. Each minute then begins with a compaction that keeps the minute
//! before. At the end the server is killed under load, and started again.

#[macro_use]
extern crate urd_tools;

use clap::Parser;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};
use urd_benches::cargo;
use urd_benches::cluster::{Cluster, Program, Security};
use urd_benches::table::{Table, figure};
use urd_benches::trial::{QUOTA, generate, server_flags};
use urd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, LeaseGrantRequest, LeaseGrantResponse, StatusRequest,
    StatusResponse,
};
use urd_tools::grpc::unary;
use urd_tools::process;
use urd_tools::report::BenchmarkReport;
use urd_tools::runtime::Executor;

const RELEASE: &str = "09a1923";
const LOAD_TIMEOUT: Duration = Duration::from_secs(4 * 3600);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The load before the kill.
const LAST_LOAD: Duration = Duration::from_secs(7);
/// Puts in a transaction of the first load.
const FILL_PUTS: u64 = 100;
const MEGABYTE: f64 = 1e6;

/// Runs random puts of 32 + 64 bytes by 1,000 clients, and prints each minute's figures and the
/// restart after a kill.
#[derive(Debug, Parser)]
#[command(name = "sustain")]
struct Cli {
    /// The servers to measure
    #[arg(long, value_delimiter = ',', default_value = "urd,etcd", value_parser = ["urd", "release", "etcd"])]
    servers: Vec<String>,
    /// A built Urd [default: built from the working tree]
    #[arg(long)]
    urd: Option<PathBuf>,
    /// A built earlier Urd [default: built from the last release]
    #[arg(long)]
    release: Option<PathBuf>,
    /// etcd: a path, or a name on the search path
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// A built load generator [default: built from the working tree]
    #[arg(long)]
    benchmark: Option<PathBuf>,
    /// Directory for data, on the file system to measure
    #[arg(long)]
    data_root: Option<PathBuf>,
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    minutes: u64,
    /// Attach each key to a lease, a new one in each minute
    #[arg(long)]
    leases: bool,
}

fn main() -> ExitCode {
    match sustain(&Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("sustain: {error}");
            ExitCode::FAILURE
        }
    }
}

fn sustain(cli: &Cli) -> io::Result<()> {
    let repository = cargo::repository();
    let target = cargo::target_directory();
    let own = target.join("sustain");
    let build = || cargo::build(&repository, &target, "benchmark", "benchmark");
    let benchmark = cli.benchmark.clone().map_or_else(build, Ok)?;
    let program = |name: &String| match name.as_str() {
        "urd" => cargo::urd(cli.urd.as_deref()),
        "etcd" => cargo::etcd(&cli.etcd),
        _ => {
            let build = || cargo::build_commit(&repository, &own, RELEASE);
            let path = cli.release.clone().map_or_else(build, Ok)?;
            Ok(Program::new("the release", path))
        }
    };
    let programs = cli.servers.iter().map(program).collect::<io::Result<Vec<_>>>()?;
    let root = cli.data_root.clone().unwrap_or_else(|| own.join("data"));
    let mut rates = Vec::new();
    for program in &programs {
        let cluster = Cluster::start(program, &root, 1, &[QUOTA], Security::Plain)?;
        println!("## {}\n", program.name);
        rates.push(Run { cli, benchmark: &benchmark, cluster }.measure()?);
    }
    for (other, rate) in programs.iter().zip(&rates).skip(1) {
        println!(
            "{} has {} times the rate of {}.",
            programs[0].name,
            figure(rates[0] / rate),
            other.name
        );
    }
    Ok(())
}

struct Run<'a> {
    cli: &'a Cli,
    benchmark: &'a Path,
    cluster: Cluster,
}

impl Run<'_> {
    /// Prints the table of one server, and returns its puts per second.
    fn measure(mut self) -> io::Result<f64> {
        generate(self.benchmark, &self.fill()?, LOAD_TIMEOUT)?;
        let heading = [
            "minute",
            "puts/s",
            "p50 ms",
            "p99 ms",
            "p99.9 ms",
            "CPU us/put",
            "written B/put",
            "anonymous MB",
            "store MB",
            "load generator us/put",
        ];
        let mut table = Table::new(heading);
        let mut kept = None;
        let mut rates = Vec::new();
        for minute in 1..=self.cli.minutes {
            let status: StatusResponse =
                self.call("/etcdserverpb.Maintenance/Status", &StatusRequest {})?;
            if let Some(revision) = kept.replace(status.header.unwrap_or_default().revision) {
                self.call::<_, CompactionResponse>(
                    "/etcdserverpb.KV/Compact",
                    &CompactionRequest { revision, physical: false },
                )?;
            }
            let (rate, row) = self.minute(minute)?;
            eprintln!("{}", row.join("  "));
            table.row(row);
            rates.push(rate);
        }
        let rate = rates.iter().sum::<f64>() / rates.len() as f64;
        rates.sort_by(f64::total_cmp);
        let level = rates[0] / rates[rates.len() - 1];
        let restart = self.restart()?.as_secs_f64();
        println!(
            "{table}\n{rate:.0} puts/s; the slowest minute has {level:.2} of the best; healthy {restart:.2} s after a kill.\n"
        );
        Ok(rate)
    }

    /// Memory is the highest of all samples. The store's size is that of `Status` at the end, so it
    /// leaves out the log. The load generator does the same work in each minute, so its CPU hints
    /// at the machine's speed.
    fn minute(&self, minute: u64) -> io::Result<(f64, [String; 10])> {
        let arguments = self.arguments(&["--duration=1m".into(), format!("--seed={minute}")])?;
        let written = || self.cluster.each(|pid| process::proc_number(pid, "io", "write_bytes:"));
        let cpu_before = self.cluster.cpu_time()?;
        let written_before = written()?;
        let benchmark = self.benchmark;
        let mut anonymous = 0;
        let report: BenchmarkReport = thread::scope(|scope| {
            let load = scope.spawn(|| generate(benchmark, &arguments, LOAD_TIMEOUT));
            while !load.is_finished() {
                anonymous = anonymous.max(self.cluster.each(process::anonymous_bytes)?);
                thread::sleep(SAMPLE_INTERVAL);
            }
            load.join().expect("invariant: the load does not panic")
        })?;
        let status: StatusResponse =
            self.call("/etcdserverpb.Maintenance/Status", &StatusRequest {})?;
        let puts = report.requests as f64;
        let latency = &report.latency;
        let row = [
            minute.to_string(),
            figure(report.requests_per_second),
            figure(latency.p50 as f64 / 1e6),
            figure(latency.p99 as f64 / 1e6),
            figure(latency.p99_9 as f64 / 1e6),
            figure((self.cluster.cpu_time()? - cpu_before).as_secs_f64() * 1e6 / puts),
            figure((written()? - written_before) as f64 / puts),
            figure(anonymous as f64 / MEGABYTE),
            figure(status.db_size as f64 / MEGABYTE),
            figure(report.cpu_us_per_request),
        ];
        Ok((report.requests_per_second, row))
    }

    /// Kills the server under load. Returns the time until it is healthy again.
    fn restart(&mut self) -> io::Result<Duration> {
        let arguments = self.arguments(&["--duration=1m".into(), "--seed=0".into()])?;
        let benchmark = self.benchmark;
        thread::scope(|scope| {
            // It fails with the kill.
            scope.spawn(|| generate(benchmark, &arguments, LAST_LOAD + SAMPLE_INTERVAL).ok());
            thread::sleep(LAST_LOAD);
            self.cluster.kill(0)
        })?;
        let begin = Instant::now();
        self.cluster.restart(0)?;
        Ok(begin.elapsed())
    }

    /// The arguments that create all keys. Transactions do that much faster, but `txn-put` has no
    /// leases.
    fn fill(&self) -> io::Result<Vec<String>> {
        let keys = self.cli.keys;
        if self.cli.leases {
            return self.arguments(&["--sequential-keys".into(), format!("--total={keys}")]);
        }
        let puts = keys.min(FILL_PUTS);
        let fill = format!(
            "--conns=4 --clients=32 --output=json txn-put --key-size=32 --val-size=64 --key-space-size={keys} --txn-ops={puts} \
             --total={}",
            keys.div_ceil(puts)
        );
        Ok(server_flags(&self.cluster)
            .into_iter()
            .chain(fill.split(' ').map(String::from))
            .collect())
    }

    /// The load generator's arguments. With `--leases` each call grants a lease.
    fn arguments(&self, more: &[String]) -> io::Result<Vec<String>> {
        let put = "--conns=100 --clients=1000 --output=json put --key-size=32 --val-size=64"
            .split(' ')
            .map(String::from);
        let mut arguments: Vec<_> = server_flags(&self.cluster).into_iter().chain(put).collect();
        arguments.push(format!("--key-space-size={}", self.cli.keys));
        if self.cli.leases {
            let lease: LeaseGrantResponse = self.call(
                "/etcdserverpb.Lease/LeaseGrant",
                &LeaseGrantRequest { ttl: 86_400, id: 0 },
            )?;
            arguments.push(format!("--lease={:x}", lease.id));
        }
        Ok([&arguments, more].concat())
    }

    fn call<Q: prost::Message, R: prost::Message + Default>(
        &self,
        path: &'static str,
        request: &Q,
    ) -> io::Result<R> {
        let endpoint = self.cluster.connections()?.swap_remove(0);
        Executor::new()?
            .run(unary::call(&endpoint, path, request, CALL_TIMEOUT))
            .map_err(io::Error::other)
    }
}

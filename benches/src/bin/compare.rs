//! `benches/compare`: etcd and Urd under the same load on this machine, as single servers or as clusters (`--members`).
//!
//! Only one kind of server runs at a time. Each trial has a new server with fresh data on the same file system. Rounds
//! alternate the order (A B, B A, ...), so that slow changes of the machine affect both alike. All loads have a fixed
//! number of requests, so both servers end with the same data and their memory can be compared. Figures are medians
//! over the rounds, with minimum and maximum.
//!
//! With `--tls` both use TLS 1.3 for clients and peers, with certificates of the same kind (ECDSA on P-256), and there
//! are loads of new connections.
//!
//! With `--epoll` the two servers are Urd on io_uring and Urd on epoll.
//!
//! The load generator shares the cores with the servers. Its CPU time is printed, to show whether it limits the result.

use clap::{Parser, ValueEnum};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use urd_benches::cargo;
use urd_benches::cluster::{Program, Security};
use urd_benches::floor::Floor;
use urd_benches::statistics::Sample;
use urd_benches::table::{Table, figure};
use urd_benches::trial::{self, Flags, Operation, Trial, Workload};

/// Runs the same load on etcd and on Urd, and prints the ratios.
///
/// The load generator and all members run on this machine and share its cores and disk. So the figures compare the
/// costs of both servers. They do not show the speed of a cluster on several machines. CPU and memory are sums over the
/// members.
#[derive(Debug, Parser)]
#[command(name = "compare")]
struct Cli {
    /// The etcd to compare with: a path, or a name on the search path
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// A built Urd [default: built from the working tree in release mode]
    #[arg(long)]
    urd: Option<PathBuf>,
    /// Number of rounds; 5, or 2 with --quick
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Number of members; more than one has the loads for clusters
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=7))]
    members: u32,
    /// Encrypt all connections, and add loads of new connections
    #[arg(long)]
    tls: bool,
    /// Compare Urd on io_uring, in etcd's place, with Urd on epoll
    #[arg(long, conflicts_with = "etcd")]
    epoll: bool,
    #[command(flatten)]
    flags: Flags,
    #[arg(long, default_value = "markdown")]
    output: Output,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    Markdown,
    Json,
}

/// Loads for single servers.
const WORKLOADS: [Workload; 4] = [
    Workload::new("put, 1 connection, 1 client", Operation::Put, [1, 1], 5_000),
    Workload::new("put, 100 connections, 1000 clients", Operation::Put, [100, 1000], 200_000),
    Workload::new(
        "linearizable get, 100 connections, 1000 clients",
        Operation::LinearizableRange,
        [100, 1000],
        200_000,
    ),
    Workload::new(
        "serializable get, 100 connections, 1000 clients",
        Operation::SerializableRange,
        [100, 1000],
        200_000,
    ),
];

/// Loads for clusters.
const CLUSTER_WORKLOADS: [Workload; 4] = [
    Workload::new("put to the leader, 1 connection, 1 client", Operation::Put, [1, 1], 2_000)
        .to_leader(),
    Workload::new(
        "put to the leader, 100 connections, 1000 clients",
        Operation::Put,
        [100, 1000],
        100_000,
    )
    .to_leader(),
    Workload::new(
        "put to all members, 100 connections, 1000 clients",
        Operation::Put,
        [100, 1000],
        100_000,
    ),
    Workload::new(
        "linearizable get from all members, 100 connections, 1000 clients",
        Operation::LinearizableRange,
        [100, 1000],
        100_000,
    ),
];

/// Additional loads with `--tls`. Each new connection counts as a request.
const TLS_WORKLOADS: [Workload; 2] = [
    Workload::new("new connections, 32 at once", Operation::Connect, [1, 32], 5_000),
    Workload::new(
        "2000 puts a second beside 500 new connections a second",
        Operation::PutBesideConnections(2_000),
        [10, 100],
        20_000,
    ),
];

/// A metric's name and value.
type Metric = (&'static str, fn(&Trial) -> f64);

/// In the order of the output.
const METRICS: [Metric; 7] = [
    ("requests/s", |trial| trial.requests_per_second),
    ("p50 us", |trial| trial.p50_us),
    ("p99 us", |trial| trial.p99_us),
    ("p99.9 us", |trial| trial.p99_9_us),
    ("server CPU us/request", |trial| trial.server_cpu_us_per_request),
    ("peak RSS MiB", |trial| trial.peak_resident_mib),
    ("load generator CPU us/request", |trial| trial.load_cpu_us_per_request),
];
const P50: &str = "p50 us";

/// All results, in the form of `--output json`.
#[derive(Debug, Serialize)]
struct Results {
    rounds: u32,
    members: usize,
    tls: bool,
    programs: Vec<String>,
    rows: Vec<Row>,
    /// Microseconds of a durable write and of a loopback round trip, if a load with one client ran.
    durable_write_us: Option<Sample>,
    round_trip_us: Option<Sample>,
}

#[derive(Debug, Serialize)]
struct Row {
    workload: &'static str,
    clients: u32,
    /// By metric, in the order of the programs.
    metrics: BTreeMap<&'static str, Vec<Sample>>,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    match compare(&cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("compare: {error}");
            ExitCode::FAILURE
        }
    }
}

fn compare(cli: &Cli) -> io::Result<()> {
    let programs = programs(cli)?;
    let benchmark = cli.flags.benchmark()?;
    let root = cli.flags.data_root.clone();
    let root = root.unwrap_or_else(|| cargo::target_directory().join("compare"));
    std::fs::create_dir_all(&root)?;
    let rounds = cli.rounds.unwrap_or(if cli.flags.quick { 2 } else { 5 });
    let all = if cli.members == 1 { WORKLOADS } else { CLUSTER_WORKLOADS };
    let further = if cli.tls { &TLS_WORKLOADS[..] } else { &[] };
    let workloads = cli.flags.choose(&[&all[..], further].concat())?;
    let security = if cli.tls { Security::Tls } else { Security::Plain };
    let shape = (cli.members as usize, security);
    let results = measure(&programs, &benchmark, &root, &workloads, rounds, shape)?;
    match cli.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&results)?),
        Output::Markdown => print_markdown(&results),
    }
    Ok(())
}

fn programs(cli: &Cli) -> io::Result<[Program; 2]> {
    if !cli.epoll {
        return Ok([cargo::etcd(&cli.etcd)?, cargo::urd(cli.urd.as_deref())?]);
    }
    let urd = cargo::urd(cli.urd.as_deref())?;
    let on =
        |io: &str| Program { name: io.into(), flags: vec![format!("--io={io}")], ..urd.clone() };
    Ok([on("uring"), on("epoll")])
}

fn measure(
    programs: &[Program],
    benchmark: &Path,
    root: &Path,
    workloads: &[Workload],
    rounds: u32,
    (members, security): (usize, Security),
) -> io::Result<Results> {
    let mut trials: Vec<Vec<Vec<Trial>>> = vec![vec![Vec::new(); programs.len()]; workloads.len()];
    let (mut writes, mut round_trips) = (Vec::new(), Vec::new());
    let mut measure_floor = || -> io::Result<()> {
        let floor = Floor::measure(root)?;
        writes.push(floor.write_us);
        round_trips.push(floor.round_trip_us);
        Ok(())
    };
    for round in 0..rounds {
        let mut order: Vec<usize> = (0..programs.len()).collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for (workload, of_workload) in workloads.iter().zip(&mut trials) {
            for &nth in &order {
                let program = &programs[nth];
                // A shared disk has slow minutes, so the floor is measured directly before and after the trial. It
                // means nothing for a cluster, whose members write at the same time.
                let beside_floor = workload.clients == 1 && members == 1;
                if beside_floor {
                    measure_floor()?;
                }
                let (trial, _) =
                    trial::run(program, benchmark, workload, root, (members, security))?;
                if beside_floor {
                    measure_floor()?;
                }
                eprintln!(
                    "round {}/{rounds}, {}, {}: {:.0}/s, p50 {:.0} us, {:.1} us CPU",
                    round + 1,
                    workload.name,
                    program.name,
                    trial.requests_per_second,
                    trial.p50_us,
                    trial.server_cpu_us_per_request
                );
                of_workload[nth].push(trial);
            }
        }
    }
    let rows = workloads.iter().zip(&trials).map(|(workload, trials)| row(workload, trials));
    Ok(Results {
        rounds,
        members,
        tls: security == Security::Tls,
        programs: programs.iter().map(|program| program.name.clone()).collect(),
        rows: rows.collect(),
        durable_write_us: Sample::of(writes),
        round_trip_us: Sample::of(round_trips),
    })
}

fn row(workload: &Workload, of_programs: &[Vec<Trial>]) -> Row {
    let metrics = METRICS.iter().map(|(name, metric)| {
        let sample = |trials: &Vec<Trial>| Sample::of(trials.iter().map(metric).collect());
        (*name, of_programs.iter().filter_map(sample).collect())
    });
    Row { workload: workload.name, clients: workload.clients, metrics: metrics.collect() }
}

fn print_markdown(results: &Results) {
    let (base, other) = (results.programs[0].as_str(), results.programs[1].as_str());
    let mut table = Table::new(["load", "metric", base, other, &format!("{other} / {base}")]);
    for row in &results.rows {
        let mut workload = row.workload;
        for (name, _) in METRICS {
            if let Some([etcd, urd]) = row.metrics.get(name).map(Vec::as_slice) {
                let ratio = format!("{:.3}", urd.median / etcd.median);
                table.row([workload.into(), name.into(), spread(etcd), spread(urd), ratio]);
                // Only the first row has the name.
                workload = "";
            }
        }
    }
    println!("Medians of {} rounds (least - greatest).", results.rounds);
    if results.tls {
        println!("All connections with TLS 1.3.");
    }
    if results.members > 1 {
        let members = results.members;
        println!("Clusters of {members} members on one machine; CPU and memory are their sums.");
    }
    println!("\n{table}");
    print_floor(results);
}

fn spread(sample: &Sample) -> String {
    let (min, max) = (figure(sample.min), figure(sample.max));
    format!("{} ({min} - {max})", figure(sample.median))
}

/// Prints the latency of one client as a multiple of the hardware's.
fn print_floor(results: &Results) {
    let (Some(write), Some(round_trip)) = (&results.durable_write_us, &results.round_trip_us)
    else {
        return;
    };
    let floor = write.median + round_trip.median;
    println!("Beneath a put: one durable write (4 KiB, O_DIRECT | O_DSYNC) {} us,", spread(write));
    println!(
        "one loopback TCP round trip {} us, together {} us.",
        spread(round_trip),
        figure(floor)
    );
    for row in results.rows.iter().filter(|row| row.clients == 1) {
        for (program, p50) in results.programs.iter().zip(&row.metrics[P50]) {
            let distance = figure(p50.median - floor);
            println!("{}, {program}: p50 is {distance} us above that.", row.workload);
        }
    }
}

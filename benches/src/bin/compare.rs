//! `benches/compare`: etcd and Urd under the same load on this machine, as single servers or as clusters (`--members`).
//!
//! Only one kind of server runs at a time. Each trial has a new server on the same file system, which first gets its keys. Rounds
//! alternate the order (A B, B A, ...), so that slow changes of the machine affect all alike. Figures are medians over the
//! rounds, with minimum and maximum.
//!
//! With `--tls` both use TLS 1.3 for clients and peers, with certificates of the same kind (ECDSA on P-256), and there
//! are loads of new connections.
//!
//! With `--epoll` the two servers are Urd on io_uring and Urd on epoll.
//!
//! The load generator shares the cores with the servers. Its CPU time is printed, to show whether it limits the result.

#[macro_use]
extern crate urd_tools;

use clap::{Parser, ValueEnum};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use urd_benches::cargo;
use urd_benches::cluster::{Program, Security};
use urd_benches::floor;
use urd_benches::statistics::Sample;
use urd_benches::table::{Table, figure};
use urd_benches::trial::{Flags, Generator, Trial};
use urd_benches::workload::Operation::{
    Idle, Kubernetes, LinearizableRange, Put, PutAtHalfRate, SerializableRange,
};
use urd_benches::workload::{Extent, Operation, Workload};

/// Runs the same load on etcd and on Urd, and prints the ratios.
///
/// Each load lasts a minute, on a million keys with values of 256 bytes, or fewer larger ones. Requests have random keys, and
/// puts are compacted meanwhile. The load generator and all members run on this machine and share its cores and disk. So the
/// figures compare the costs of both servers. They do not show the speed of a cluster on several machines. CPU and memory are
/// sums over the members.
#[derive(Debug, Parser)]
#[command(name = "compare")]
struct Cli {
    /// The etcd to compare with: a path, or a name on the search path
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// A built Urd [default: built from the working tree in release mode]
    #[arg(long)]
    urd: Option<PathBuf>,
    /// Add another server with etcd's API. The shell runs COMMAND with etcd's flags after it. A command that uses $PORT gets no
    /// flags: it must listen there, and keep its data in $DATA_DIR
    #[arg(long, value_name = "NAME=COMMAND", value_parser = Program::peer)]
    peer: Vec<Program>,
    /// Number of rounds
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds of each load; a tenth of that, and of the keys, with --quick
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Measure bursts: at most 200,000 requests to 100,000 keys, without compactions. They flatter every server
    #[arg(long, conflicts_with = "seconds")]
    burst: bool,
    /// Numbers of members, each with a table; more than one member has the loads for clusters
    #[arg(long, default_value = "1,3", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=7))]
    members: Vec<u32>,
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

/// A lasting load has so many times the keys of a burst.
const LASTING_KEYS: u64 = 10;

/// Loads for single servers, as bursts.
const WORKLOADS: &[Workload] = &[
    Workload::new("put, 1 connection, 1 client", Put, [1, 1], 5_000),
    Workload::new("put, 100 connections, 1000 clients", Put, [100, 1000], 200_000),
    Workload::new("put at half of that rate", PutAtHalfRate, [100, 1000], 200_000),
    Workload::new("put, 1000 connections, 1000 clients", Put, [1000, 1000], 100_000),
    Workload::new(
        "linearizable get, 100 connections, 1000 clients",
        LinearizableRange,
        [100, 1000],
        200_000,
    ),
    Workload::new(
        "linearizable get, 1000 connections, 1000 clients",
        LinearizableRange,
        [1000, 1000],
        100_000,
    ),
    Workload::new(
        "serializable get, 100 connections, 1000 clients",
        SerializableRange,
        [100, 1000],
        200_000,
    ),
];

/// Loads for clusters, as bursts.
const CLUSTER_WORKLOADS: &[Workload] = &[
    Workload::new("idle", Idle, [0, 0], 0),
    Workload::new("100 puts a second to the leader", Put, [1, 10], 500).to_leader().at_rate(100),
    Workload::new("1000 puts a second to the leader", Put, [10, 10], 5_000)
        .to_leader()
        .at_rate(1_000),
    Workload::new("put to the leader, 1 connection, 1 client", Put, [1, 1], 2_000).to_leader(),
    Workload::new("put to the leader, 100 connections, 1000 clients", Put, [100, 1000], 100_000)
        .to_leader(),
    Workload::new("put to all members, 100 connections, 1000 clients", Put, [100, 1000], 100_000),
    Workload::new(
        "linearizable get from all members, 100 connections, 1000 clients",
        LinearizableRange,
        [100, 1000],
        100_000,
    ),
    Workload::new("put of 4 KiB to the leader, 100 clients", Put, [100, 100], 20_000)
        .to_leader()
        .with_values(4 << 10),
    Workload::new("put of 16 KiB to the leader, 100 clients", Put, [100, 100], 10_000)
        .to_leader()
        .with_values(16 << 10),
    Workload::new("Kubernetes, objects of 2 KB, 100 clients", Kubernetes, [3, 100], 20_000)
        .with_values(2_000),
    Workload::new("Kubernetes, objects of 20 KB, 100 clients", Kubernetes, [3, 100], 10_000)
        .with_values(20_000),
];

/// Additional loads with `--tls`. Each new connection counts as a request.
const TLS_WORKLOADS: [Workload; 2] = [
    Workload::new("new connections, 32 at once", Operation::Connect, [1, 32], 5_000),
    Workload::new(
        "2000 puts a second beside 500 new connections a second",
        Operation::PutBesideConnections,
        [10, 100],
        20_000,
    )
    .at_rate(2_000),
];

/// A metric's name and value.
type Metric = (&'static str, fn(&Trial) -> f64);

/// In the order of the output.
const METRICS: [Metric; 10] = [
    ("requests/s", |trial| trial.requests_per_second),
    ("failed requests", |trial| trial.failed as f64),
    ("p50 us", |trial| trial.p50_us),
    ("p99 us", |trial| trial.p99_us),
    ("p99.9 us", |trial| trial.p99_9_us),
    ("server CPU us/request", |trial| trial.server_cpu_us_per_request),
    ("server CPU % of a core", |trial| trial.server_cpu_percent),
    ("written bytes/request", |trial| trial.written_bytes_per_request),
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
    /// The time of each load. `None` for bursts.
    seconds: Option<f64>,
    /// The p50 of bare members, if a load with one client ran.
    floor_us: Option<Sample>,
}

#[derive(Debug, Serialize)]
struct Row {
    workload: &'static str,
    clients: u32,
    #[serde(skip)]
    is_lone: bool,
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
    let generator = cli.flags.generator()?;
    let root = cli.flags.data_root.clone();
    let root = root.unwrap_or_else(|| cargo::target_directory().join("compare"));
    std::fs::create_dir_all(&root)?;
    let security = if cli.tls { Security::Tls } else { Security::Plain };
    // `--only` must name a load, but not one for each number of members.
    let all: Vec<Workload> = cli.members.iter().flat_map(|it| offered(cli, *it)).collect();
    let chosen = cli.flags.choose(&all)?;
    for &members in &cli.members {
        let mut workloads = offered(cli, members);
        workloads.retain(|workload| chosen.contains(workload));
        if workloads.is_empty() {
            continue;
        }
        let shape = (members as usize, security);
        let results = measure(&programs, &generator, &root, &workloads, cli.rounds, shape)?;
        match cli.output {
            Output::Json => println!("{}", serde_json::to_string_pretty(&results)?),
            Output::Markdown => print_markdown(&results),
        }
    }
    Ok(())
}

/// All loads for so many members, with the sizes that the flags ask for.
fn offered(cli: &Cli, members: u32) -> Vec<Workload> {
    let usual = if members == 1 { WORKLOADS } else { CLUSTER_WORKLOADS };
    let further = if cli.tls { &TLS_WORKLOADS[..] } else { &[] };
    let parts = if cli.flags.quick { 10 } else { 1 };
    let sized = |burst: &Workload| {
        if cli.burst {
            return burst.divided(parts);
        }
        let extent = Extent::Lasting(Duration::from_secs(cli.seconds));
        let keys = burst.keys * LASTING_KEYS / u64::from(parts);
        Workload { extent, keys, ..*burst }.divided(parts)
    };
    usual.iter().chain(further).map(sized).collect()
}

/// The program that is compared with all others comes last.
fn programs(cli: &Cli) -> io::Result<Vec<Program>> {
    let has_own_flags = cli.peer.iter().find(|peer| peer.has_own_flags());
    let needs_etcds_flags = cli.members != [1] || cli.tls;
    if needs_etcds_flags && let Some(Program { name, .. }) = has_own_flags {
        let text = format!("--peer {name} uses $PORT, so it needs --members 1, and no --tls");
        return Err(io::Error::other(text));
    }
    let etcd = (!cli.epoll).then(|| cargo::etcd(&cli.etcd)).transpose()?;
    let urd = cargo::urd(cli.urd.as_deref())?;
    let on =
        |io: &str| Program { name: io.into(), flags: vec![format!("--io={io}")], ..urd.clone() };
    let (first, last) = etcd.map_or_else(|| (on("uring"), on("epoll")), |etcd| (etcd, urd.clone()));
    Ok([&[first], &cli.peer[..], &[last]].concat())
}

fn measure(
    programs: &[Program],
    generator: &Generator,
    root: &Path,
    workloads: &[Workload],
    rounds: u32,
    (members, security): (usize, Security),
) -> io::Result<Results> {
    let mut trials: Vec<Vec<Vec<Trial>>> = vec![vec![Vec::new(); programs.len()]; workloads.len()];
    let mut floors = Vec::new();
    for round in 0..rounds {
        let mut order: Vec<usize> = (0..programs.len()).collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for (workload, of_workload) in workloads.iter().zip(&mut trials) {
            for &nth in &order {
                let program = &programs[nth];
                let trial = generator.trial(program, workload, root, (members, security))?;
                // A shared disk has slow minutes, so the floor is measured directly after the trial.
                if workload.is_lone() {
                    floors.push(floor::measure(root, members)?);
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
        seconds: workloads.first().and_then(|workload| match workload.extent {
            Extent::Lasting(time) => Some(time.as_secs_f64()),
            Extent::Burst(_) => None,
        }),
        floor_us: Sample::of(floors),
    })
}

fn row(workload: &Workload, of_programs: &[Vec<Trial>]) -> Row {
    let metrics = METRICS.iter().map(|(name, metric)| {
        let sample = |trials: &Vec<Trial>| Sample::of(trials.iter().map(metric).collect());
        (*name, of_programs.iter().filter_map(sample).collect())
    });
    Row {
        workload: workload.name,
        clients: workload.clients,
        is_lone: workload.is_lone(),
        metrics: metrics.collect(),
    }
}

fn print_markdown(results: &Results) {
    let (last, others) = results.programs.split_last().expect("invariant: there are two");
    let ratios = others.iter().map(|other| format!("{last} / {other}"));
    let heading = ["load".into(), "metric".into()].into_iter().chain(results.programs.clone());
    let mut table = Table::new(heading.chain(ratios));
    for row in &results.rows {
        // Only the first row has the name.
        let mut workload = row.workload;
        for (name, _) in METRICS {
            let samples = &row.metrics[name];
            let (last, others) = samples.split_last().expect("invariant: there are two");
            if samples.iter().all(|sample| sample.max == 0.0) {
                continue;
            }
            let ratios = others.iter().map(|other| format!("{:.3}", last.median / other.median));
            let names = [std::mem::take(&mut workload).into(), name.into()].into_iter();
            table.row(names.chain(samples.iter().map(spread)).chain(ratios).collect::<Vec<_>>());
        }
    }
    match results.seconds {
        Some(seconds) => println!("Loads of {seconds} s on a filled store, with compactions."),
        None => println!("Bursts of a few seconds, without compactions."),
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
    if sample.values.len() == 1 {
        return figure(sample.median);
    }
    let (min, max) = (figure(sample.min), figure(sample.max));
    format!("{} ({min} - {max})", figure(sample.median))
}

/// Prints the latency of one client as a multiple of the hardware's.
fn print_floor(results: &Results) {
    let Some(floor) = &results.floor_us else { return };
    println!(
        "Bare members with the same writes and round trips have a p50 of {} us.",
        spread(floor)
    );
    for row in results.rows.iter().filter(|row| row.is_lone) {
        for (program, p50) in results.programs.iter().zip(&row.metrics[P50]) {
            println!(
                "{}, {program}: {} times that.",
                row.workload,
                figure(p50.median / floor.median)
            );
        }
    }
}

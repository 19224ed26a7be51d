//! `benches/compare`: etcd and Urd under the same load on this machine, as single servers or as
//! clusters (`--members`).
//!
//! Only one kind of server runs at a time. Each trial has a new server on the same file system,
//! which first gets its keys. Rounds alternate the order (A B, B A, ...), so that slow changes of
//! the machine affect all alike. Figures are medians over the rounds, with minimum and maximum.
//!
//! With `--tls` both use TLS 1.3 for clients and peers, with certificates of the same kind (ECDSA
//! on P-256), and there are loads of new connections.
//!
//! With `--epoll` the two servers are Urd on io_uring and Urd on epoll.
//!
//! The load generator shares the cores with the servers. Its CPU time is printed, to show whether
//! it limits the result.

#[macro_use]
extern crate urd_tools;

use clap::{Parser, ValueEnum};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use urd_benches::cluster::{Program, Security};
use urd_benches::comparison::{Comparison, Trials, sample};
use urd_benches::loads;
use urd_benches::operations::{Api, Operations, Subject};
use urd_benches::repetition::Repetition;
use urd_benches::table::{Table, figure};
use urd_benches::trial::{Trial, TrialArgs};
use urd_benches::workload::{Extent, Workload};
use urd_benches::{cargo, file_system};
use urd_tools::statistics::Sample;

/// Runs the same load on etcd and on Urd, and prints the ratios.
///
/// Each load lasts a minute, on a million keys with values of 256 bytes, or fewer larger ones.
/// Requests have random keys, and puts are compacted meanwhile. The load generator and all members
/// run on this machine and share its cores and disk. So the figures compare the costs of both
/// servers. They do not show the speed of a cluster on several machines. CPU and memory are sums
/// over the members.
///
/// A last table has the CPU time of applications' patterns and of maintenance on one member, at a
/// usual size and at ten times that size.
#[derive(Debug, Parser)]
#[command(name = "compare")]
struct Cli {
    /// The etcd to compare with: a path, or a name on the search path
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// A built Urd [default: built from the working tree in release mode]
    #[arg(long)]
    urd: Option<PathBuf>,
    /// Add another server with etcd's API. The shell runs COMMAND with etcd's flags after it. A
    /// command that uses $PORT gets no flags: it must listen there, and keep its data in $DATA_DIR
    #[arg(long, value_name = "NAME=COMMAND", value_parser = Program::peer)]
    peer: Vec<Program>,
    /// Number of rounds
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds of each load; a tenth of that, and of the keys, with --quick
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Measure bursts: at most 200,000 requests to 100,000 keys, without compactions. They flatter
    /// every server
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
    /// Measure only the table of operations
    #[arg(long, conflicts_with_all = ["peer", "seconds", "burst", "members", "tls", "epoll"])]
    operations: bool,
    /// Measure the operations of the v2 API, for which --etcd must be 3.5 or older
    #[arg(long, requires = "operations")]
    v2: bool,
    #[command(flatten)]
    flags: TrialArgs,
    #[arg(long, default_value = "markdown")]
    output: Output,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    Markdown,
    Json,
}

/// A sustained load has this many times the keys of a burst.
const LASTING_KEYS: u64 = 10;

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
    /// The duration of each load. `None` for bursts.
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
    /// By metric, as far as bare members have a figure for the load.
    bare: BTreeMap<&'static str, Sample>,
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
    let part = cli.flags.name_part();
    let is_plain = cli.peer.is_empty() && !(cli.burst || cli.tls || cli.epoll);
    let api = if cli.v2 { Api::V2 } else { Api::V3 };
    let has_operations = is_plain && cli.members.contains(&1) && api.has_any(part);
    let chosen = match cli.flags.choose(if cli.operations { &[] } else { &all }) {
        Err(_) if has_operations => Vec::new(),
        chosen => chosen?,
    };
    let subjects = has_operations.then(|| subjects(cli, &programs)).transpose()?;
    if cli.output == Output::Markdown {
        println!("The data are on {}.", file_system::of(&root)?);
    }
    for &members in &cli.members {
        let mut workloads = offered(cli, members);
        workloads.retain(|workload| chosen.contains(workload));
        if workloads.is_empty() {
            continue;
        }
        let comparison = Comparison {
            programs: &programs,
            generator: &generator,
            root: &root,
            rounds: cli.rounds,
            members: members as usize,
            security,
        };
        let results = measure(&comparison, &workloads)?;
        match cli.output {
            Output::Json => println!("{}", serde_json::to_string_pretty(&results)?),
            Output::Markdown => print_markdown(&results),
        }
    }
    let Some(subjects) = subjects else { return Ok(()) };
    let repetition = Repetition { rounds: cli.rounds };
    let divisor = if cli.flags.quick { 100 } else { 1 };
    let costs = Operations { subjects, benchmark: &generator.0, root: &root, repetition, divisor }
        .measure(api, part)?;
    match cli.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&costs.rows())?),
        Output::Markdown => {
            let sizes =
                if cli.flags.quick { " With --quick, all sizes are a hundredth." } else { "" };
            println!(
                "CPU time on one member. The sizes in bold are multiplied by ten.{sizes}\n\n{}",
                costs.table()
            );
        }
    }
    Ok(())
}

/// `programs` are etcd and Urd.
fn subjects(cli: &Cli, programs: &[Program]) -> io::Result<[Subject; 2]> {
    if cli.urd.is_none() {
        for tool in ["urdctl", "urdutl"] {
            cargo::build(&cargo::repository(), &cargo::target_directory(), tool, tool)?;
        }
    }
    Ok([Subject::etcd(programs[0].clone())?, Subject::urd(programs[1].clone())?])
}

/// All loads for so many members, with the sizes that the flags ask for.
fn offered(cli: &Cli, members: u32) -> Vec<Workload> {
    let usual = if members == 1 { loads::SINGLE } else { loads::CLUSTER };
    let further = if cli.tls { loads::CONNECTING } else { &[] };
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
    let mut programs = cli.peer.clone();
    if cli.epoll {
        let urd = cargo::urd(cli.urd.as_deref())?;
        let on = |io: &str| Program {
            name: io.into(),
            flags: vec![format!("--io={io}")],
            ..urd.clone()
        };
        programs.insert(0, on("uring"));
        programs.push(on("epoll"));
    } else {
        programs.insert(0, cargo::etcd(&cli.etcd)?);
        programs.push(cargo::urd(cli.urd.as_deref())?);
    }
    Ok(programs)
}

fn measure(comparison: &Comparison<'_>, workloads: &[Workload]) -> io::Result<Results> {
    let mut rows = Vec::new();
    for workload in workloads {
        rows.push(row(workload, &comparison.run(workload)?));
    }
    Ok(Results {
        rounds: comparison.rounds,
        members: comparison.members,
        tls: comparison.security == Security::Tls,
        programs: comparison.programs.iter().map(|program| program.name.clone()).collect(),
        seconds: workloads.first().and_then(|workload| match workload.extent {
            Extent::Lasting(time) => Some(time.as_secs_f64()),
            Extent::Burst(_) => None,
        }),
        floor_us: rows.iter().find(|row| row.is_lone).and_then(|row| row.bare.get(P50).cloned()),
        rows,
    })
}

fn row(workload: &Workload, trials: &Trials) -> Row {
    let mut metrics = BTreeMap::new();
    let mut bare = BTreeMap::new();
    for (name, metric) in METRICS {
        metrics.insert(name, trials.programs.iter().filter_map(|it| sample(it, metric)).collect());
        if let Some(sample) = sample(&trials.bare, metric).filter(|sample| sample.max > 0.0) {
            bare.insert(name, sample);
        }
    }
    Row {
        workload: workload.name,
        clients: workload.clients,
        is_lone: workload.is_lone(),
        metrics,
        bare,
    }
}

fn print_markdown(results: &Results) {
    let (last, others) = results.programs.split_last().expect("invariant: there are two");
    let ratios = others.iter().map(|other| format!("{last} / {other}"));
    let heading = ["load".into(), "metric".into()].into_iter().chain(results.programs.clone());
    let mut table = Table::new(heading.chain(ratios).chain(["bare members".into()]));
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
            let bare = row.bare.get(name).map(spread).unwrap_or_default();
            let cells = names.chain(samples.iter().map(spread)).chain(ratios).chain([bare]);
            table.row(cells.collect::<Vec<_>>());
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
}

fn spread(sample: &Sample) -> String {
    if sample.values.len() == 1 {
        return figure(sample.median);
    }
    let min = figure(sample.min);
    let max = figure(sample.max);
    format!("{} ({min} - {max})", figure(sample.median))
}

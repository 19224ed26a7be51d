//! The tables of puts and gets.

use std::io;
use std::process::{Command, Stdio};
use std::time::Duration;

use urd_benches::cluster::{Program, Security};
use urd_benches::comparison::{Comparison, sample};
use urd_benches::loads;
use urd_benches::table::{Table, rounded};
use urd_benches::trial::{LoadGenerator, Trial, server_flags};
use urd_benches::workload::{Extent, Operation, VALUE_BYTES, Workload};
use urd_tools::curve::{self, Curve, Point};
use urd_tools::report::BenchmarkReport;

use crate::setup::{FiguresSetup, columns};

const TIME: Duration = Duration::from_secs(10);
const ROUNDS: u32 = 2;

type Metric = (&'static str, fn(&Trial) -> f64);

const RATE: Metric = ("requests per second", |it| it.requests_per_second);
const P50: Metric = ("p50, ms", |it| it.p50_us / 1e3);
const P99: Metric = ("p99, ms", |it| it.p99_us / 1e3);
const P99_9: Metric = ("p99.9, ms", |it| it.p99_9_us / 1e3);
const CPU: Metric = ("CPU for a request, us", |it| it.server_cpu_us_per_request);
const SHARE: Metric = ("% of a core", |it| it.server_cpu_percent);
const WRITTEN: Metric = ("written for a request, KB", |it| it.written_bytes_per_request / 1e3);

pub fn one_member(setup: &FiguresSetup) -> io::Result<String> {
    let mut workloads = loads::SINGLE.to_vec();
    workloads.retain(|it| it.operation != Operation::SerializableRange);
    table(setup, &with_epoll(setup), &workloads, 1, Security::Plain)
}

pub fn three_members(setup: &FiguresSetup) -> io::Result<String> {
    table(setup, &with_epoll(setup), loads::CLUSTER, 3, Security::Plain)
}

pub fn tls(setup: &FiguresSetup) -> io::Result<String> {
    let mut workloads = loads::SINGLE.to_vec();
    workloads.retain(|it| it.operation == Operation::Put && it.conns == 100);
    workloads.extend(loads::CONNECTING);
    table(setup, &setup.both(), &workloads, 1, Security::Tls)
}

pub fn gateway(setup: &FiguresSetup) -> io::Result<String> {
    let labels = ["puts per second", "CPU for a put, us", "gets per second", "CPU for a get, us"];
    columns(&setup.both(), labels, |program| {
        let server = setup.start(program, 1)?;
        let measure = |call| -> io::Result<[f64; 2]> {
            let line = format!(
                "--conns=64 --clients=64 gateway {call} --total=100000 --key-space-size=10000 --val-size=256"
            );
            let (report, cpu) = setup.load_with_cpu(&server, &line)?;
            Ok([report.requests_per_second, cpu / report.requests as f64])
        };
        let [puts, put_cpu] = measure("put")?;
        let [gets, get_cpu] = measure("range")?;
        Ok([puts, put_cpu, gets, get_cpu])
    })
}

/// The command with which most evaluations begin.
pub fn first_command(setup: &FiguresSetup) -> io::Result<String> {
    let line = "--target-leader --conns=1 --clients=1 put --key-size=8 --sequential-keys --total=10000 --val-size=256";
    columns(
        &setup.both(),
        ["puts per second", "p50, ms", "p99, ms", "CPU per put, us"],
        |program| {
            let (report, cpu) = setup.load_with_cpu(&setup.start(program, 3)?, line)?;
            let [p50, p99, _] = Point::of(&report).latencies_ms;
            Ok([report.requests_per_second, p50, p99, cpu / report.requests as f64])
        },
    )
}

/// The latency of puts to three members against their rate, as an SVG.
pub fn curve(setup: &FiguresSetup) -> io::Result<String> {
    let line = "--target-leader --conns=100 --clients=1000 put --key-space-size=100000 --val-size=256 --output=json \
                --sweep=500,1000,2000,5000,10000,20000,50000,100000,200000,500000";
    let sweep = |program: &Program| -> io::Result<Curve> {
        let cluster = setup.start(program, 3)?;
        let mut benchmark = Command::new(setup.program("benchmark"));
        benchmark.args(server_flags(&cluster)).args(line.split(' ')).stderr(Stdio::inherit());
        // An overloaded etcd refuses some requests, so the exit code does not count.
        let reports: Vec<BenchmarkReport> = serde_json::from_slice(&benchmark.output()?.stdout)?;
        Ok(Curve { name: program.name.clone(), points: reports.iter().map(Point::of).collect() })
    };
    Ok(curve::svg(&[sweep(&setup.urd)?, sweep(&setup.etcd)?]))
}

fn with_epoll(setup: &FiguresSetup) -> [Program; 3] {
    [setup.etcd.clone(), setup.urd_with("Urd on epoll", "--io=epoll"), setup.urd.clone()]
}

/// The rows that the table has for `workload`.
fn metrics(workload: &Workload) -> &'static [Metric] {
    match workload.operation {
        Operation::Idle => &[SHARE],
        Operation::PutAtHalfRate => &[P50, P99_9, CPU],
        _ if workload.rate > 0 => &[SHARE, P99],
        _ if workload.is_lone() => &[P50, CPU],
        Operation::Put if workload.value_bytes > VALUE_BYTES => &[RATE, CPU, WRITTEN],
        _ => &[RATE, P99, CPU],
    }
}

/// `programs` begin with etcd, and end with Urd.
fn table(
    setup: &FiguresSetup,
    programs: &[Program],
    workloads: &[Workload],
    members: usize,
    security: Security,
) -> io::Result<String> {
    let generator = &LoadGenerator(setup.program("benchmark"));
    let comparison =
        Comparison { programs, generator, root: &setup.root, rounds: ROUNDS, members, security };
    let has_floor = workloads.iter().any(Workload::has_floor);
    let mut heading = vec!["load", ""];
    heading.extend(programs.iter().map(|program| program.name.as_str()));
    heading.push("Urd / etcd");
    if has_floor {
        heading.push("bare");
    }
    let mut table = Table::new(heading).with_text_columns(2);
    for workload in workloads {
        let trials = comparison.run(&Workload { extent: Extent::Lasting(TIME), ..*workload })?;
        let mut load = workload.name;
        for &(name, metric) in metrics(workload) {
            let median = |trials: &[Trial]| sample(trials, metric).map_or(0.0, |it| it.median);
            let figures: Vec<f64> = trials.programs.iter().map(|trials| median(trials)).collect();
            let mut row = vec![std::mem::take(&mut load).to_owned(), name.to_owned()];
            row.extend(figures.iter().copied().map(rounded));
            row.push(rounded(figures[figures.len() - 1] / figures[0]));
            if has_floor {
                let bare = median(&trials.bare);
                row.push(if bare > 0.0 { rounded(bare) } else { String::new() });
            }
            table.row(row);
        }
    }
    Ok(table.to_string())
}

//! The tables of puts and gets.

use std::io;
use std::process::{Command, Stdio};

use urd_benches::cluster::Security;
use urd_benches::loads;
use urd_benches::table::{Table, rounded};
use urd_benches::trial::{LoadGenerator, Trial, server_flags};
use urd_benches::workload::{Extent, Operation, Workload};
use urd_tools::curve::{self, Curve, Point};
use urd_tools::report::BenchmarkReport;

use crate::setup::FiguresSetup;

const RATES: [u64; 10] = [500, 1000, 2000, 5000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000];

type Metric = (&'static str, fn(&Trial) -> f64);

const RATE: Metric = ("requests per second", |it| it.requests_per_second);
const P50: Metric = ("p50, ms", |it| it.p50_us / 1e3);
const P99: Metric = ("p99, ms", |it| it.p99_us / 1e3);
const SHARE: Metric = ("% of a core", |it| it.server_cpu_percent);

pub fn one_member(setup: &FiguresSetup) -> io::Result<String> {
    let mut workloads = loads::SINGLE.to_vec();
    workloads.retain(|it| {
        ![Operation::SerializableRange, Operation::PutAtHalfRate].contains(&it.operation)
    });
    table(setup, &workloads, 1, Security::Plain)
}

pub fn three_members(setup: &FiguresSetup) -> io::Result<String> {
    table(setup, loads::CLUSTER, 3, Security::Plain)
}

pub fn tls(setup: &FiguresSetup) -> io::Result<String> {
    let mut workloads = loads::SINGLE.to_vec();
    workloads.retain(|it| it.operation == Operation::Put && it.conns == 100);
    workloads.extend(loads::CONNECTING);
    table(setup, &workloads, 1, Security::Tls)
}

pub fn gateway(setup: &FiguresSetup) -> io::Result<String> {
    let labels = ["puts per second", "CPU for a put, us", "gets per second", "CPU for a get, us"];
    setup.columns(&setup.both(), labels, |program| {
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
    setup.columns(
        &setup.both(),
        [
            "puts per second",
            "p50, ms",
            "p99, ms",
            "p99 with the data in memory, ms",
            "CPU per put, us",
            "p50 at 200 puts per second, ms",
        ],
        |program| {
            let cluster = setup.start(program, 3)?;
            let (report, cpu) = setup.load_with_cpu(&cluster, line)?;
            let light = setup.load(&cluster, &line.replace("10000", "1000 --rate=200"))?;
            let light_p50 = Point::of(&light).latencies_ms[0];
            drop(cluster);
            let [p50, p99, _] = Point::of(&report).latencies_ms;
            let in_memory = setup.load(&setup.start_in(&setup.memory_root, program, 3)?, line)?;
            let p99_in_memory = Point::of(&in_memory).latencies_ms[1];
            let cpu = cpu / report.requests as f64;
            Ok([report.requests_per_second, p50, p99, p99_in_memory, cpu, light_p50])
        },
    )
}

/// The latency of puts to three members against their rate, with the data in memory. Returns a table
/// of p99, and a chart of the medians as an SVG.
pub fn curve(setup: &FiguresSetup) -> io::Result<(String, String)> {
    const FIGURES_PER_RATE: usize = 4;
    let line = "--target-leader --conns=100 --clients=1000 put --key-space-size=100000 --val-size=256 --output=json --warm-up=1s";
    let programs = setup.both();
    let measured = setup.repetition().run(&programs, |program| {
        let cluster = setup.start_in(&setup.memory_root, program, 3)?;
        let mut benchmark = Command::new(setup.program("benchmark"));
        benchmark.args(server_flags(&cluster)).args(line.split(' ')).stderr(Stdio::inherit());
        benchmark.arg(format!("--sweep={}", RATES.map(|rate| rate.to_string()).join(",")));
        benchmark.arg(format!("--duration={}ms", setup.load_time.as_millis() / 2));
        // An overloaded etcd refuses some requests, so the exit code does not count.
        let reports: Vec<BenchmarkReport> = serde_json::from_slice(&benchmark.output()?.stdout)?;
        let figures = reports.iter().map(Point::of).flat_map(|point| {
            let [p50, p99, p99_9] = point.latencies_ms;
            [point.requests_per_second, p50, p99, p99_9]
        });
        Ok(figures
            .chain(std::iter::repeat(f64::NAN))
            .take(RATES.len() * FIGURES_PER_RATE)
            .collect())
    })?;
    let mut table = Table::new(["puts per second: p99, ms", &programs[0].name, &programs[1].name]);
    for (nth, rate) in RATES.into_iter().enumerate() {
        table.row_of_figures(&[&rounded(rate as f64)], measured.cells(nth * FIGURES_PER_RATE + 2));
    }
    let curve = |program: usize| {
        let point = |nth: usize| {
            let median =
                |figure| Some(measured.sample(program, nth * FIGURES_PER_RATE + figure)?.median);
            Some(Point {
                requests_per_second: median(0)?,
                latencies_ms: [median(1)?, median(2)?, median(3)?],
            })
        };
        Curve {
            name: programs[program].name.clone(),
            points: (0..RATES.len()).map_while(point).collect(),
        }
    };
    Ok((table.to_string(), curve::svg(&[curve(1), curve(0)])))
}

fn main_metric(workload: &Workload) -> Metric {
    match workload.operation {
        Operation::Idle => SHARE,
        _ if workload.rate > 0 => P99,
        _ if workload.is_lone() => P50,
        _ => RATE,
    }
}

fn table(
    setup: &FiguresSetup,
    workloads: &[Workload],
    members: usize,
    security: Security,
) -> io::Result<String> {
    let (generator, programs) = (LoadGenerator(setup.program("benchmark")), setup.both());
    let heading = ["load", "", &setup.etcd.name, &setup.urd.name, "Urd / etcd", "CPU, Urd / etcd"];
    let mut table = Table::new(heading).with_text_columns(2);
    for workload in workloads {
        let workload = &Workload { extent: Extent::Lasting(setup.load_time), ..*workload };
        let (name, figure) = main_metric(workload);
        let measured = setup.repetition().run(&programs, |program| {
            let trial = generator.trial(program, workload, &setup.root, members, security)?;
            let cpu = match workload.operation {
                Operation::Idle => trial.server_cpu_percent,
                _ => trial.server_cpu_us_per_request,
            };
            eprintln!("{}, {}: {:.2}, CPU {cpu:.2}", workload.name, program.name, figure(&trial));
            Ok(vec![figure(&trial), cpu])
        })?;
        let ratios = [0, 1].map(|row| measured.ratio_cell(row));
        table.row_of_figures(&[workload.name, name], [measured.cells(0), ratios.into()].concat());
    }
    Ok(table.to_string())
}

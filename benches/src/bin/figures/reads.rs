//! The tables of lists and watches.

use std::time::Duration;
use std::{io, thread};

use urd_benches::cluster::Cluster;
use urd_tools::process::proc_number;
use urd_tools::report::BenchmarkReport;

use crate::setup::{FiguresSetup, MEGABYTE, counter, kind, milliseconds};

/// etcd uses gigabytes of memory for the lists. When it exits, a virtual machine may return them to
/// its host, which stalls the disk repeatedly for about 20 s.
const SETTLING_TIME: Duration = Duration::from_secs(40);

pub fn fairness(setup: &FiguresSetup) -> io::Result<String> {
    let labels = [
        "puts alone, p50, ms",
        "puts alone, p99, ms",
        "puts beside the lists, p50, ms",
        "puts beside the lists, p99, ms",
        "listed, MB",
        "memory of the server, MB",
    ];
    setup.columns(&setup.both(), labels, |program| {
        thread::sleep(SETTLING_TIME);
        let server = setup.start(program, 1)?;
        let report = setup.load(&server, &format!("fairness --server-pid={}", pid(&server)?))?;
        let alone = &kind(&report, "put-alone")?.latency;
        let beside = &kind(&report, "put-beside")?.latency;
        Ok([
            milliseconds(alone.p50),
            milliseconds(alone.p99),
            milliseconds(beside.p50),
            milliseconds(beside.p99),
            counter(&report, "list-bytes")? / MEGABYTE,
            counter(&report, "server-bytes-beside")? / MEGABYTE,
        ])
    })
}

pub fn watches(setup: &FiguresSetup) -> io::Result<String> {
    let labels = [
        "events per second, of 1,000,000",
        "from a put's response to its event, p50, ms",
        "from a put's response to its event, p99, ms",
        "CPU for an event, us",
    ];
    let line = "--conns=20 watch --streams=100 --watch-per-stream=100 --watched-key-total=1 --put-rate=100 --put-total=1000";
    setup.columns(&setup.both(), labels, |program| {
        let (report, cpu) = setup.load_with_cpu(&setup.start(program, 1)?, line)?;
        let events = kind(&report, "event")?;
        Ok([
            events.per_second,
            milliseconds(events.latency.p50),
            milliseconds(events.latency.p99),
            cpu / events.count as f64,
        ])
    })
}

pub fn watchers(setup: &FiguresSetup) -> io::Result<String> {
    let labels = [
        "bytes of memory for each, if all watch one key",
        "bytes of memory for each, if each watches a separate key",
        "from a put's response to its events, p50, ms",
        "from a put's response to its events, p99, ms",
    ];
    setup.columns(std::slice::from_ref(&setup.urd), labels, |program| {
        let watch = |line: &str| {
            let server = setup.start(program, 1)?;
            let pid = pid(&server)?;
            setup.load(&server, &format!("--conns=100 {line} --streams=10000 --server-pid={pid}"))
        };
        let shared = watch(
            "--threads=2 watch-latency --watchers-per-stream=100 --put-rate=0 --put-total=8",
        )?;
        let separate = watch(
            "--clients=500 watch --watch-per-stream=100 --watched-key-total=1000000 --put-total=300000",
        )?;
        let events = &kind(&shared, "event")?.latency;
        Ok([
            counter(&shared, "server-bytes-per-watcher")?,
            counter(&separate, "server-bytes-per-watcher")?,
            milliseconds(events.p50),
            milliseconds(events.p99),
        ])
    })
}

pub fn objects(setup: &FiguresSetup) -> io::Result<String> {
    let labels = [
        "lists in pages of 500, MB per second",
        "CPU for such a list, ms",
        "lists by `RangeStream`, MB per second",
        "updates per second",
        "written for an update, KB",
    ];
    let updates = "--conns=10 --clients=100 kubernetes --objects=5000 --val-size=20000 --create-weight=0 --delete-weight=0 \
                   --get-weight=0 --list-weight=0 --event-weight=0";
    let list = "range /registry/benchmark/pods/ /registry/benchmark/pods0 --total=60";
    let plain = setup.urd_with("Urd without compression", "--compress-values=false");
    setup.columns(&[setup.etcd.clone(), plain, setup.urd.clone()], labels, |program| {
        let server = setup.start(program, 1)?;
        setup.load(&server, &format!("{updates} --total=100"))?;
        let (pages, cpu) =
            setup.load_with_cpu(&server, &format!("{list} --paginate --limit=500"))?;
        let stream = setup.load(&server, &format!("{list} --stream"))?;
        drop(server);
        let server = setup.start(program, 1)?;
        let written = || server.each(|pid| proc_number(pid, "io", "write_bytes:"));
        let written_before = written()?;
        let updated = setup.load(&server, &format!("{updates} --total=50000"))?;
        let written = written()? - written_before;
        Ok([
            received(&pages),
            cpu / 1e3 / pages.requests as f64,
            received(&stream),
            updated.requests_per_second,
            written as f64 / 1e3 / updated.requests as f64,
        ])
    })
}

/// In megabytes per second.
fn received(report: &BenchmarkReport) -> f64 {
    report.message_bytes_received as f64 / MEGABYTE / report.seconds
}

/// The process id of a single server.
fn pid(server: &Cluster) -> io::Result<i32> {
    server.each(|pid| Ok(pid.as_raw_pid()))
}

//! The tables for sustained loads, faults and maintenance operations.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use std::{fs, io, slice, thread};

use urd_benches::cluster::Program;
use urd_benches::operations::{Api, Operations, Subject};
use urd_benches::page::first_table;

use crate::setup::{FiguresSetup, milliseconds, output};

const MEMORY_LIMIT_BYTES: u64 = 560_000_000;
/// A million values of 1,000 bytes.
const GIGABYTE_FILL: &str = "--conns=4 --clients=16 txn-put --txn-ops=50 --total=20000 --key-size=16 --val-size=1000 \
                             --key-space-size=1000000";
/// The load during a snapshot or a repair.
const STEADY_PUTS: &str =
    "--conns=4 --clients=64 put --rate=1000 --key-size=16 --val-size=256 --key-space-size=1000";

pub fn costs(setup: &FiguresSetup) -> io::Result<String> {
    let subjects = [Subject::etcd(setup.etcd.clone())?, Subject::urd(setup.urd.clone())?];
    let benchmark = &setup.program("benchmark");
    let operations = Operations {
        subjects,
        benchmark,
        root: &setup.root,
        repetition: setup.repetition(),
        divisor: 1,
    };
    Ok(operations.measure(Api::V3, "")?.table().to_string())
}

pub fn lasting(setup: &FiguresSetup) -> io::Result<String> {
    let mut sustain = tool(setup, "sustain");
    sustain.arg("--benchmark").arg(setup.program("benchmark"));
    Ok(first_table(&output(sustain.args(["--servers=urd", "--minutes=5"]))?))
}

pub fn faults(setup: &FiguresSetup) -> io::Result<String> {
    let mut failover = tool(setup, "failover");
    let mut faults = "--by=none,kill,freeze,deaf,gone,disk,stutter,cut,stop,removal".to_owned();
    if let Some(clientv3) = &setup.clientv3 {
        failover.arg("--clientv3").arg(clientv3);
        faults.push_str(",leader-disk,follower-disk");
    }
    Ok(first_table(&output(failover.args([&faults, "--times=3"]))?))
}

pub fn faults_under_load(setup: &FiguresSetup) -> io::Result<String> {
    let flags = ["--only=Urd", "--by=none,kill,freeze,disk", "--load=50", "--times=3"];
    Ok(first_table(&output(tool(setup, "failover").args(flags))?))
}

/// The command of another bench, with this run's programs and directory.
fn tool(setup: &FiguresSetup, name: &str) -> Command {
    let mut command = Command::new(setup.program(name));
    command.arg("--urd").arg(&setup.urd.path);
    command.arg("--etcd").arg(&setup.etcd.path);
    command.arg("--data-root").arg(&setup.root);
    command
}

pub fn beyond_memory(setup: &FiguresSetup) -> io::Result<String> {
    let group = MemoryGroup::create()?;
    let limited = |name: &str, io: &str| group.around(&setup.urd_with(name, io));
    let programs = [
        Program { name: "all memory".into(), ..setup.urd.clone() },
        limited("560 MB", "--io=uring"),
        limited("560 MB, on epoll", "--io=epoll"),
    ];
    let keys = "--key-size=32 --val-size=64 --key-space-size=10000000";
    setup.columns(&programs, ["puts per second", "p50, ms", "p99, ms"], |program| {
        let server = setup.start(program, 1)?;
        let fill = format!("--conns=4 --clients=32 txn-put {keys} --txn-ops=100 --total=100000");
        setup.load(&server, &fill)?;
        let puts = format!("--conns=100 --clients=1000 put {keys} --duration=20s");
        let report = setup.load(&server, &puts)?;
        let latency = &report.latency;
        Ok([report.requests_per_second, milliseconds(latency.p50), milliseconds(latency.p99)])
    })
}

/// A cgroup with [`MEMORY_LIMIT_BYTES`], which counts the page cache too. It is removed when this
/// is dropped.
struct MemoryGroup(PathBuf);

impl MemoryGroup {
    fn create() -> io::Result<MemoryGroup> {
        let version_1 = Path::new("/sys/fs/cgroup/memory");
        let (parent, limit) = if version_1.is_dir() {
            (version_1, "memory.limit_in_bytes")
        } else {
            (Path::new("/sys/fs/cgroup"), "memory.max")
        };
        let path = parent.join(format!("urd-figures-{}", std::process::id()));
        let named = |error| io::Error::other(format!("{}: {error}", path.display()));
        fs::create_dir(&path).map_err(named)?;
        let group = MemoryGroup(path.clone());
        fs::write(path.join(limit), MEMORY_LIMIT_BYTES.to_string()).map_err(named)?;
        Ok(group)
    }

    /// The same program, started in this cgroup.
    fn around(&self, program: &Program) -> Program {
        let enter = r#"sh -c 'echo $$ >"$0" && exec "$@"'"#;
        let processes = self.0.join("cgroup.procs");
        let command = format!("{enter} '{}' '{}'", processes.display(), program.path.display());
        Program { command: Some(command), ..program.clone() }
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        fs::remove_dir(&self.0).ok();
    }
}

pub fn snapshots(setup: &FiguresSetup) -> io::Result<String> {
    let labels =
        ["`snapshot save`, s", "p99 of the puts in its first 3 s, ms", "`snapshot restore`, s"];
    setup.columns(slice::from_ref(&setup.urd), labels, |program| {
        let server = setup.start(program, 1)?;
        setup.load(&server, GIGABYTE_FILL)?;
        let directory = setup.scratch()?;
        let file = directory.path().join("backup.db");
        let mut save = Command::new(setup.program("urdctl"));
        save.args(["--endpoints", &server.endpoints()[0], "snapshot", "save"]).arg(&file);
        let (saved, puts) = thread::scope(|scope| {
            let saving = scope.spawn(|| seconds(&mut save));
            let puts = setup.load(&server, &format!("{STEADY_PUTS} --duration=3s"));
            (saving.join().expect("invariant: it does not panic"), puts)
        });
        let mut restore = Command::new(setup.program("urdutl"));
        restore.args(["snapshot", "restore"]).arg(&file);
        restore.arg("--data-dir").arg(directory.path().join("restored"));
        Ok([saved?, milliseconds(puts?.latency.p99), seconds(&mut restore)?])
    })
}

fn seconds(command: &mut Command) -> io::Result<f64> {
    let begin = Instant::now();
    output(command)?;
    Ok(begin.elapsed().as_secs_f64())
}

pub fn repair(setup: &FiguresSetup) -> io::Result<String> {
    let labels =
        ["from its start until it has caught up, s", "p99 of the puts in the first 30 s, ms"];
    setup.columns(slice::from_ref(&setup.urd), labels, |program| {
        let mut cluster = setup.start(program, 3)?;
        setup.load(&cluster, GIGABYTE_FILL)?;
        let leader = cluster.leader()?;
        let damaged = (leader + 1) % 3;
        cluster.terminate(damaged)?;
        cut_history(cluster.data_dir(damaged))?;
        let flags = vec![format!("--endpoints={}", cluster.endpoints()[leader])];
        thread::scope(|scope| {
            let load =
                scope.spawn(|| setup.load_at(flags, &format!("{STEADY_PUTS} --duration=30s")));
            let begin = Instant::now();
            cluster.restart(damaged)?;
            let took = begin.elapsed().as_secs_f64();
            let puts = load.join().expect("invariant: a load does not panic")?;
            Ok([took, milliseconds(puts.latency.p99)])
        })
    })
}

/// Truncates the oldest history segment.
fn cut_history(data_dir: &Path) -> io::Result<()> {
    let directory = data_dir.join("member/snap/urd/tree");
    let paths = fs::read_dir(&directory)?.flatten().map(|entry| entry.path());
    let oldest = paths.filter(|path| path.extension().is_some_and(|it| it == "history")).min();
    let missing = || io::Error::other(format!("{} has no history", directory.display()));
    fs::File::options().write(true).open(oldest.ok_or_else(missing)?)?.set_len(4096)
}

//! The programs of a run, and the steps that its tables share.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io, thread};

use urd_benches::cluster::{Cluster, Program, Security};
use urd_benches::repetition::Repetition;
use urd_benches::table::Table;
use urd_benches::trial::{QUOTA, generate, server_flags};
use urd_benches::{cargo, file_system};
use urd_tools::report::{BenchmarkReport, RequestKindReport};

const LOAD_TIMEOUT: Duration = Duration::from_secs(1200);
pub const MEGABYTE: f64 = 1e6;

pub struct FiguresSetup {
    pub etcd: Program,
    pub urd: Program,
    pub clientv3: Option<PathBuf>,
    /// The directory for data.
    pub root: PathBuf,
    /// One in memory, where no disk adds its stalls to the tail latencies.
    pub memory_root: PathBuf,
    pub rounds: u32,
    /// The duration of each load of puts or gets.
    pub load_time: Duration,
    /// The directory of this binary, which has the other binaries of its build.
    pub built: PathBuf,
}

impl FiguresSetup {
    /// The path of another binary of this build.
    pub fn program(&self, name: &str) -> PathBuf {
        self.built.join(name)
    }

    /// Urd with one more flag, under another name.
    pub fn urd_with(&self, name: &str, flag: &str) -> Program {
        Program { name: name.into(), flags: vec![flag.into()], ..self.urd.clone() }
    }

    pub fn both(&self) -> [Program; 2] {
        [self.etcd.clone(), self.urd.clone()]
    }

    /// Starts a cluster with its data on the disk, and warms it up.
    pub fn start(&self, program: &Program, members: usize) -> io::Result<Cluster> {
        self.start_in(&self.root, program, members)
    }

    pub fn start_in(&self, root: &Path, program: &Program, members: usize) -> io::Result<Cluster> {
        let cluster = Cluster::start(program, root, members, &[QUOTA], Security::Plain)?;
        for workload in ["put --val-size=256", "range"] {
            self.load(
                &cluster,
                &format!("--conns=3 --clients=30 {workload} --key-space-size=100 --total=5000"),
            )?;
        }
        Ok(cluster)
    }

    pub fn repetition(&self) -> Repetition {
        Repetition { rounds: self.rounds }
    }

    /// A table with a column for each program. `measure` returns a figure for each of `labels`.
    pub fn columns<const N: usize>(
        &self,
        programs: &[Program],
        labels: [&str; N],
        mut measure: impl FnMut(&Program) -> io::Result<[f64; N]>,
    ) -> io::Result<String> {
        let measured =
            self.repetition().run(programs, |program| measure(program).map(Vec::from))?;
        let names = programs.iter().map(|program| program.name.as_str());
        let mut table = Table::new([""].into_iter().chain(names));
        for (row, label) in labels.into_iter().enumerate() {
            table.row_of_figures(&[label], measured.cells(row));
        }
        Ok(table.to_string())
    }

    /// Runs `benchmark` with the words of `line`.
    pub fn load(&self, cluster: &Cluster, line: &str) -> io::Result<BenchmarkReport> {
        self.load_at(server_flags(cluster), line)
    }

    /// Runs `benchmark` with `flags` and the words of `line`.
    pub fn load_at(&self, mut flags: Vec<String>, line: &str) -> io::Result<BenchmarkReport> {
        flags.extend(line.split_whitespace().map(String::from));
        flags.push("--output=json".into());
        generate(&self.program("benchmark"), &flags, LOAD_TIMEOUT)
    }

    /// Runs a load. Also returns the server's CPU time for it, in microseconds.
    pub fn load_with_cpu(
        &self,
        cluster: &Cluster,
        line: &str,
    ) -> io::Result<(BenchmarkReport, f64)> {
        let before = cluster.cpu_time()?;
        let report = self.load(cluster, line)?;
        Ok((report, (cluster.cpu_time()? - before).as_secs_f64() * 1e6))
    }

    /// A table that names the measured commit and the machine.
    pub fn describe(&self) -> io::Result<String> {
        let mut git = Command::new("git");
        git.current_dir(cargo::repository()).args([
            "describe",
            "--always",
            "--dirty",
            "--exclude=*",
        ]);
        let cpus = fs::read_to_string("/proc/cpuinfo")?;
        let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
        let system = rustix::system::sysinfo();
        let memory = system.totalram as f64 * f64::from(system.mem_unit) / f64::from(1 << 30);
        let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
        let mut table = Table::new(["commit", "CPU", "cores", "memory", "Linux", "file system"]);
        table.row([
            output(&mut git)?.trim().into(),
            model.map_or("unknown", |(_, name)| name.trim()).into(),
            thread::available_parallelism()?.to_string(),
            format!("{memory:.0} GiB"),
            kernel.split('-').next().unwrap_or_default().into(),
            file_system::of(&self.root)?,
        ]);
        Ok(table.to_string())
    }

    /// A directory for files beside the servers' data, which is removed when it is dropped.
    pub fn scratch(&self) -> io::Result<tempfile::TempDir> {
        tempfile::tempdir_in(&self.root)
    }
}

/// Runs `command` to its end, and returns its standard output. Fails if it does not succeed.
pub fn output(command: &mut Command) -> io::Result<String> {
    let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("{command:?} failed: {}", output.status)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub fn kind<'a>(report: &'a BenchmarkReport, name: &str) -> io::Result<&'a RequestKindReport> {
    let found = report.kinds.iter().find(|kind| kind.name == name);
    found.ok_or_else(|| io::Error::other(format!("the load has measured no {name}")))
}

pub fn counter(report: &BenchmarkReport, name: &str) -> io::Result<f64> {
    let found = report.counters.get(name).map(|count| *count as f64);
    found.ok_or_else(|| io::Error::other(format!("the load has counted no {name}")))
}

pub fn milliseconds(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e6
}

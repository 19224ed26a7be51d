//! One new member, the steps that operations are made of, and their CPU time.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use prost::Message;
use urd_proto::etcdserverpb::{CompactionRequest, CompactionResponse, PutRequest, PutResponse};
use urd_tools::grpc::unary;
use urd_tools::process::proc_number;
use urd_tools::report::BenchmarkReport;
use urd_tools::runtime::Executor;
use urd_tools::server;

use super::subject::Subject;
use crate::cargo;
use crate::cluster::{Cluster, Security};
use crate::trial::{QUOTA, generate, server_flags};

pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(1200);
/// A server has finished its background work once it uses less than a twentieth of this interval.
const QUIET_INTERVAL: Duration = Duration::from_millis(250);
const CLUSTER_VERSION_WAIT: Duration = Duration::from_secs(6);
const SETTLING_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) struct Session<'a> {
    subject: &'a Subject,
    benchmark: &'a Path,
    server: Cluster,
    scale: u64,
    divisor: u64,
}

impl<'a> Session<'a> {
    pub(super) fn start(
        subject: &'a Subject,
        benchmark: &'a Path,
        root: &Path,
        scale: u64,
        divisor: u64,
    ) -> io::Result<Session<'a>> {
        let server = Cluster::start(&subject.program, root, 1, &[QUOTA], Security::Plain)?;
        let session = Session { subject, benchmark, server, scale, divisor };
        session.load(&format!(
            "--clients=20 put --key-space-size=100 --total={}",
            session.fixed(2000)
        ))?;
        Ok(session)
    }

    pub(super) fn endpoint(&self) -> String {
        self.server.endpoints().swap_remove(0)
    }

    /// A size that grows with the scale.
    pub(super) fn scaled(&self, usual: u64) -> u64 {
        self.fixed(usual * self.scale)
    }

    /// A size that does not.
    pub(super) fn fixed(&self, size: u64) -> u64 {
        size.div_ceil(self.divisor)
    }

    /// Runs the load generator with the words of `line`. Fails if a request or a check does.
    pub(super) fn load(&self, line: &str) -> io::Result<BenchmarkReport> {
        let mut flags = server_flags(&self.server);
        flags.extend(
            line.split_whitespace()
                .chain(["--output=json", "--request-timeout=10m"])
                .map(String::from),
        );
        generate(self.benchmark, &flags, STEP_TIMEOUT)
    }

    /// Waits until a new Urd member has raised its cluster version, which decides how it stores long
    /// values. A run with reduced sizes only tests the steps, and does not wait.
    pub(super) fn wait_for_cluster_version(&self) {
        if self.divisor == 1 {
            thread::sleep(CLUSTER_VERSION_WAIT);
        }
    }

    /// Puts `count` small keys, in transactions.
    pub(super) fn fill(&self, count: u64) -> io::Result<()> {
        let keys = format!("--key-size=32 --val-size=150 --key-space-size={}", count.max(100));
        self.load(&format!(
            "--clients=8 txn-put {keys} --txn-ops=100 --total={}",
            count.div_ceil(100)
        ))
        .map(drop)
    }

    pub(super) fn call<R: Message + Default>(
        &self,
        method: &'static str,
        request: &impl Message,
    ) -> io::Result<R> {
        let endpoint = self.server.connections()?.swap_remove(0);
        let response = Executor::new()?.run(unary::call(&endpoint, method, request, STEP_TIMEOUT));
        response.map_err(|error| io::Error::other(format!("{method}: {error}")))
    }

    /// Makes the calls on one connection. Fails unless each response `is_right`.
    pub(super) fn call_each<R: Message + Default>(
        &self,
        method: &'static str,
        requests: impl Iterator<Item = impl Message>,
        is_right: impl Fn(R) -> bool,
    ) -> io::Result<()> {
        let endpoint = self.server.connections()?.swap_remove(0);
        Executor::new()?.run(async {
            let dial = endpoint.dial(&[method], STEP_TIMEOUT).map_err(io::Error::other)?;
            let mut connected = dial.connect().await.map_err(io::Error::other)?;
            for request in requests {
                let response = unary::call_on(&mut connected, &request).await;
                if !is_right(response.map_err(io::Error::other)?) {
                    return Err(io::Error::other(format!("{method} gives a wrong response")));
                }
            }
            Ok(())
        })
    }

    /// Puts one key, and compacts all history before it.
    pub(super) fn compact(&self) -> io::Result<()> {
        let put = PutRequest { key: "now".into(), ..PutRequest::default() };
        let response: PutResponse = self.call("/etcdserverpb.KV/Put", &put)?;
        let revision = response.header.map_or(0, |header| header.revision);
        let compaction = CompactionRequest { revision, physical: true };
        self.call::<CompactionResponse>("/etcdserverpb.KV/Compact", &compaction).map(drop)
    }

    /// The server's CPU time for `step` in microseconds, including the background work that follows.
    pub(super) fn server_cpu<T>(&self, step: impl FnOnce() -> io::Result<T>) -> io::Result<f64> {
        let before = self.settled_cpu_time()?;
        step()?;
        Ok((self.settled_cpu_time()? - before).as_secs_f64() * 1e6)
    }

    /// The same for each request of a load.
    pub(super) fn cpu_per_request(&self, line: &str, requests: u64) -> io::Result<f64> {
        Ok(self.server_cpu(|| self.load(&format!("{line} --total={requests}")))? / requests as f64)
    }

    /// The same for each of `calls` equal calls.
    pub(super) fn cpu_per_call<R: Message + Default>(
        &self,
        method: &'static str,
        request: &(impl Message + Clone),
        calls: u64,
        is_right: impl Fn(R) -> bool,
    ) -> io::Result<f64> {
        let requests = (0..calls).map(|_| request.clone());
        Ok(self.server_cpu(|| self.call_each(method, requests, is_right))? / calls as f64)
    }

    /// The CPU time of the server and of the tools that `step` runs, in microseconds. The server may
    /// restart meanwhile.
    pub(super) fn total_cpu(
        &mut self,
        step: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> io::Result<f64> {
        let total = |session: &Self| -> io::Result<f64> {
            let running = session.settled_cpu_time()?.as_secs_f64() * 1e6;
            let ended = getrusage(UsageWho::RUSAGE_CHILDREN)?;
            Ok(running + (ended.user_time() + ended.system_time()).num_microseconds() as f64)
        };
        let before = total(self)?;
        step(self)?;
        Ok(total(self)? - before)
    }

    fn settled_cpu_time(&self) -> io::Result<Duration> {
        let deadline = Instant::now() + SETTLING_TIME_MAX;
        let mut time = self.server.cpu_time()?;
        loop {
            thread::sleep(QUIET_INTERVAL);
            let before = std::mem::replace(&mut time, self.server.cpu_time()?);
            if time - before < QUIET_INTERVAL / 20 || Instant::now() > deadline {
                return Ok(time);
            }
        }
    }

    /// What the server and all processes that have ended have written.
    pub(super) fn written_bytes(&self) -> io::Result<u64> {
        const BLOCK_BYTES: u64 = 512;
        let ended =
            getrusage(UsageWho::RUSAGE_CHILDREN)?.block_writes().unsigned_abs() * BLOCK_BYTES;
        Ok(ended + self.server.each(|pid| proc_number(pid, "io", "write_bytes:"))?)
    }

    pub(super) fn restart(&mut self) -> io::Result<()> {
        self.server.restart_all()
    }

    pub(super) fn stop(&mut self) -> io::Result<()> {
        self.server.terminate(0).map(drop)
    }

    fn snapshot_file(&self) -> PathBuf {
        self.server.data_dir(0).with_file_name("backup.db")
    }

    pub(super) fn save_snapshot(&self) -> io::Result<()> {
        let mut save = Command::new(&self.subject.client);
        save.args(server_flags(&self.server)).args(["snapshot", "save"]).arg(self.snapshot_file());
        self.run_tool(save)
    }

    pub(super) fn read_snapshot(&self) -> io::Result<()> {
        let mut status = Command::new(&self.subject.offline_tool);
        status.args(["snapshot", "status"]).arg(self.snapshot_file());
        self.run_tool(status)
    }

    /// Replaces the data of the stopped server, and starts it.
    pub(super) fn restore_snapshot(&mut self) -> io::Result<()> {
        const MEMBER_FLAGS: [&str; 4] =
            ["name", "data-dir", "initial-cluster", "initial-advertise-peer-urls"];
        fs::remove_dir_all(self.server.data_dir(0))?;
        let mut restore = Command::new(&self.subject.offline_tool);
        restore.args(["snapshot", "restore"]).arg(self.snapshot_file());
        let settings = self
            .server
            .member(0)
            .settings()
            .into_iter()
            .filter(|(name, _)| MEMBER_FLAGS.contains(name));
        restore.args(settings.map(|(name, value)| format!("--{name}={value}")));
        self.run_tool(restore)?;
        self.server.restart(0)
    }

    fn run_tool(&self, mut command: Command) -> io::Result<()> {
        let log = self.snapshot_file().with_extension("log");
        server::log_to(&mut command, &log)?;
        cargo::run(&mut command, STEP_TIMEOUT).map_err(|error| {
            io::Error::other(format!("{error}\n{}", server::log_end(&log, 5).unwrap_or_default()))
        })
    }
}

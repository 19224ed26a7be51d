//! One filled cluster under load, and the figures of a step on it.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{array, fs, mem, thread};

use rustix::process::Pid;
use urd_base::mutex::Mutex;
use urd_benches::cluster::{Cluster, Security};
use urd_benches::table::figure;
use urd_benches::trial::{QUOTA, generate, server_flags};
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::member::MemberProcess;
use urd_tools::process::{self, Child};

use crate::clients::{CALL_TIMEOUT, Clients, PACE, RANGE, call};
use crate::plan::{MEMBERS, Plan, Result, Server, Step, follower_of};
use crate::site::{Site, disk_bytes, probe_disk, relay};

pub const FIGURES: [&str; 10] = [
    "s",
    "puts/s",
    "p50 ms",
    "p99 ms",
    "max ms",
    "bare p99 ms",
    "terms",
    "leader heap MB",
    "heap MB",
    "disk MB",
];
const FILL_TIMEOUT: Duration = Duration::from_secs(4 * 3600);
const FILL_TRANSACTION_BYTES: u64 = 32 << 10;
/// Lets the background work of the fill end before the first step.
const SETTLE_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// A rented disk has this much room beside four times the data.
const SPARE_DISK_BYTES: u64 = 3 << 30;
const KEY_BYTES: u64 = 32;

/// The fields are dropped in this order: clients, members, disks.
pub struct Run<'a> {
    pub plan: &'a Plan,
    pub server: &'a Server,
    pub endpoints: Vec<Endpoint>,
    /// The number of checked puts that were acknowledged before the last backup began.
    pub backed_up: Option<usize>,
    pids: Arc<Mutex<[Option<Pid>; MEMBERS]>>,
    load: Child,
    pub clients: Clients,
    pub cluster: Cluster,
    pub site: Site,
}

impl<'a> Run<'a> {
    pub fn start(plan: &'a Plan, server: &'a Server, root: &Path) -> Result<Run<'a>> {
        let Plan { name, keys, value_bytes, rate, .. } = plan;
        let logs = root.join(format!("logs/{name}-{}", server.program.name.replace(' ', "-")));
        // Members append to their logs, so remove those of an earlier run.
        fs::remove_dir_all(&logs).ok();
        fs::create_dir_all(&logs)?;
        let site = Site::create(root)?;
        let mut relays = Vec::new();
        for nth in 0..MEMBERS {
            if plan.rented {
                site.rent_disk(nth, 4 * keys * (KEY_BYTES + value_bytes) + SPARE_DISK_BYTES)?;
            }
            if !plan.round_trip.is_zero() {
                let listener = TcpListener::bind("127.0.0.1:0")?;
                relays.push(Some((listener.local_addr()?, listener)));
            }
        }
        let relays = Mutex::new(relays);
        let place = |nth: usize, member: &mut MemberProcess| {
            member.data = site.disk(nth).join("data");
            member.log = logs.join(format!("{}.log", member.name));
            if let Some((address, listener)) = relays.lock().get_mut(nth).and_then(Option::take) {
                member.advertised_peer_url = Some(format!("http://{address}"));
                relay(listener, member.peer.clone(), plan.round_trip);
            }
        };
        let Server { program, benchmark, .. } = server;
        let mut cluster =
            Cluster::start_placed(program, &site.path, MEMBERS, &[QUOTA], Security::Plain, place)?;
        let arguments = |load: String| -> Vec<String> {
            let line = format!(
                "{load} --target-leader --conns=10 --output=json --key-size={KEY_BYTES} \
                 --val-size={value_bytes} --key-space-size={keys}"
            );
            line.split(' ').map(String::from).chain(server_flags(&cluster)).collect()
        };
        let puts = (FILL_TRANSACTION_BYTES / value_bytes).clamp(1, 100).min(*keys);
        let fill = format!("txn-put --clients=64 --txn-ops={puts} --total={}", keys.div_ceil(puts));
        let begin = Instant::now();
        generate(benchmark, &arguments(fill), FILL_TIMEOUT)?;
        eprintln!("{name}, {}: {keys} keys written in {:.1?}", program.name, begin.elapsed());

        let puts = format!("put --clients=200 --survive-failover --duration=1000h --rate={rate}");
        let load =
            Child::spawn(Command::new(benchmark).args(arguments(puts)).stdout(Stdio::null()))?;
        let endpoints = cluster.connections()?;
        let clients = Clients::start(endpoints.clone());
        let pids = array::from_fn(|nth| cluster.member(nth).child.as_ref().map(Child::pid));
        let pids = Arc::new(Mutex::new(pids));
        let mut run =
            Run { plan, server, endpoints, backed_up: None, pids, load, clients, cluster, site };
        (0..MEMBERS).try_for_each(|nth| run.wait_until_serving(nth))?;
        if let Some(interval) = plan.compaction_interval {
            run.clients.watch_and_compact(run.revision()?, interval);
        }
        thread::sleep(SETTLE_TIME);
        Ok(run)
    }

    /// Returns the step's outcome and its [`FIGURES`], which a failed step has too. `time` is the
    /// duration of a step that only waits.
    pub fn measure(&mut self, step: Step, time: Duration) -> Result<(Result<String>, Vec<String>)> {
        let leader = self.cluster.leader()?;
        let term = self.cluster.term()?;
        let begin = Instant::now();
        let revision = self.revision()?;
        let first = self.clients.records.latencies.lock().len();
        let pids = Arc::clone(&self.pids);
        let disks: [_; MEMBERS] = array::from_fn(|nth| self.site.disk(nth));
        let (running, ended) = mpsc::channel::<()>();
        let sampler = thread::spawn(move || {
            let (mut heaps, mut disk) = ([0; MEMBERS], 0);
            loop {
                for (nth, heap) in heaps.iter_mut().enumerate() {
                    let now = pids.lock()[nth].and_then(|pid| process::anonymous_bytes(pid).ok());
                    *heap = now.unwrap_or(0).max(*heap);
                    disk = disk.max(disk_bytes(&disks[nth]));
                }
                if ended.recv_timeout(SAMPLE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return (heaps, disk);
                }
            }
        });
        let (probing, probe_ended) = mpsc::channel::<()>();
        let directory = self.site.path.clone();
        let probe = thread::spawn(move || probe_disk(&directory, PACE, &probe_ended));
        let outcome = self.perform(step, leader, time);
        let seconds = begin.elapsed().as_secs_f64();
        drop((running, probing));
        let rate = self
            .revision()
            .map_or(f64::NAN, |now| (now - revision) as f64 / begin.elapsed().as_secs_f64());
        let (heaps, disk) = sampler.join().expect("invariant: the sampler does not panic");
        let checked = self.check_clients();
        let mut latencies: Vec<_> =
            self.clients.records.latencies.lock()[first..].iter().flatten().copied().collect();
        let [p50, p99, max] = [50, 99, 100].map(|it| percentile_ms(&mut latencies, it));
        let mut bare = probe.join().expect("invariant: the probe does not panic")?;
        let mut figures =
            [seconds, rate, p50, p99, max, percentile_ms(&mut bare, 99)].map(figure).to_vec();
        figures.push(self.cluster.term().map_or("?".into(), |now| (now - term).to_string()));
        figures.extend([heaps[leader], heaps.into_iter().fold(0, u64::max), disk].map(megabytes));
        let outcome = match (outcome, checked) {
            (Err(one), Err(other)) => Err(format!("{one}\n{other}").into()),
            (Ok(result), Ok(())) if matches!(step, Step::Absence | Step::LostDisk) => {
                self.snapshots(follower_of(leader)).map(|it| format!("{result}, {it}"))
            }
            (outcome, checked) => checked.and(outcome),
        };
        Ok((outcome, figures))
    }

    fn check_clients(&mut self) -> Result {
        let violations = mem::take(&mut *self.clients.records.violations.lock());
        if !violations.is_empty() {
            return Err(violations.join("; ").into());
        }
        if let Some(status) = self.load.ended()? {
            return Err(format!("the load generator has exited: {status}").into());
        }
        self.acknowledged().map(drop)
    }

    /// Waits until the checked puts so far are acknowledged, and returns their number.
    pub fn acknowledged(&mut self) -> Result<usize> {
        let count = self.clients.records.latencies.lock().len();
        self.wait("puts are not acknowledged", |run| {
            Ok(!run.clients.records.latencies.lock()[..count].contains(&None))
        })?;
        Ok(count)
    }

    /// Polls until `is_done`. Fails if a member exits by itself, or with `problem` at the timeout.
    pub fn wait(
        &mut self,
        problem: &str,
        mut is_done: impl FnMut(&Self) -> Result<bool>,
    ) -> Result {
        let begin = Instant::now();
        loop {
            for nth in 0..MEMBERS {
                let member = self.cluster.member(nth);
                if member.child.is_some() && !member.runs() {
                    return Err(member.failure("it has exited by itself").into());
                }
            }
            if is_done(self)? {
                return Ok(());
            }
            if begin.elapsed() > self.plan.timeout {
                return Err(format!("{problem} after {:?}", self.plan.timeout).into());
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    pub fn launch(&mut self, nth: usize) -> Result<Pid> {
        self.cluster.launch(nth)?;
        let pid = self.cluster.member(nth).child.as_ref().expect("invariant: it runs").pid();
        self.pids.lock()[nth] = Some(pid);
        Ok(pid)
    }

    /// Whether the member answers a linearizable read, which shows that it has caught up.
    pub fn serves(&self, nth: usize) -> bool {
        self.serves_within(nth, READ_TIMEOUT)
    }

    pub fn serves_within(&self, nth: usize, timeout: Duration) -> bool {
        let request = RangeRequest { key: "x".into(), ..Default::default() };
        call::<RangeResponse>(&self.endpoints[nth], RANGE, &request, timeout).is_ok()
    }

    pub fn wait_until_serving(&mut self, nth: usize) -> Result {
        let problem = format!("{} does not serve", self.cluster.member(nth).name);
        self.wait(&problem, |run| Ok(run.serves(nth)))
    }

    pub fn status(&self, nth: usize) -> Result<StatusResponse> {
        let path = "/etcdserverpb.Maintenance/Status";
        call(&self.endpoints[nth], path, &StatusRequest {}, CALL_TIMEOUT)
    }

    pub fn revision(&self) -> Result<i64> {
        Ok(self.status(self.cluster.leader()?)?.header.unwrap_or_default().revision)
    }
}

fn percentile_ms(latencies: &mut [Duration], percent: usize) -> f64 {
    latencies.sort_unstable();
    let latency = latencies.get(latencies.len().saturating_sub(1) * percent / 100);
    latency.map_or(f64::NAN, |it| it.as_secs_f64() * 1e3)
}

pub fn megabytes(bytes: u64) -> String {
    figure(bytes as f64 / 1e6)
}

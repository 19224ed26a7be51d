//! What happens to the cluster. Each step returns a short description of its result.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{fs, slice, thread};

use prost::Message;
use urd_benches::cargo;
use urd_benches::trial::QUOTA;
use urd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, HashKvRequest, HashKvResponse, MemberAddRequest,
    MemberRemoveRequest, RangeRequest, RangeResponse,
};
use urd_tools::member::{self, MemberProcess};
use urd_tools::process::{self, Child};
use urd_tools::tls::{ClientTls, HTTP_2};
use urd_tools::{http, server};

use crate::clients::{CALL_TIMEOUT, COMPACT, RANGE, call, check_writes, key};
use crate::plan::{MEMBERS, Result, Step, follower_of};
use crate::run::{Run, megabytes};
use crate::site::disk_bytes;

const SENDING: &str = "etcd_network_snapshot_send_inflights_total";
const RECEIVED: &str = "etcd_network_snapshot_receive_success";
const RECEIVE_SECONDS: &str = "etcd_network_snapshot_receive_total_duration_seconds_sum";
const REPAIRED: &str = "urd_repair_last_time_seconds";
/// Urd publishes the metrics of its peers once per second.
const METRICS_LAG: Duration = Duration::from_millis(1500);
/// The time until a killed leader is started again.
const DOWNTIME: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const PAGE_BYTES: usize = 4096;

impl Run<'_> {
    pub fn perform(&mut self, step: Step, leader: usize, time: Duration) -> Result<String> {
        let follower = follower_of(leader);
        match step {
            Step::Steady => {
                thread::sleep(time);
                Ok(format!("store {} MB", megabytes(self.status(leader)?.db_size as u64)))
            }
            Step::Compact => {
                let watched = self.clients.records.watched.lock().clone();
                let revision = watched.into_iter().fold(self.revision()?, i64::min);
                let request = CompactionRequest { revision, physical: false };
                let endpoint = &self.endpoints[leader];
                call::<CompactionResponse>(endpoint, COMPACT, &request, self.plan.timeout)?;
                self.perform(Step::Steady, leader, time)
            }
            Step::Rolling => {
                let mut times = Vec::new();
                for nth in (follower..follower + MEMBERS).map(|nth| nth % MEMBERS) {
                    self.stop(nth)?;
                    times.push(format!("{:.1}", self.bring_back(nth)?.0));
                }
                Ok(format!("they serve after {} s", times.join(", ")))
            }
            Step::Absence => {
                self.stop(follower)?;
                let revision = self.revision()?;
                thread::sleep(self.plan.absence);
                let missed = (self.revision()? - revision) as u64 * self.plan.value_bytes;
                Ok(format!("missed {} MB, {}", megabytes(missed), self.bring_back(follower)?.1))
            }
            Step::LostDisk => {
                self.replace(leader, follower)?;
                let bytes = self.status(leader)?.db_size as f64;
                let (seconds, result) = self.bring_back(follower)?;
                Ok(format!("{:.0} MB at {:.0} MB/s, {result}", bytes / 1e6, bytes / 1e6 / seconds))
            }
            Step::Damage if self.server.is_etcd => Ok("skipped: etcd has no repair".into()),
            Step::Damage => self.damage(follower),
            Step::LeaderKill => self.kill_during_transfer(leader, follower),
            Step::Backup => {
                let puts = self.acknowledged()?;
                let mut save = self.ctl(leader)?;
                cargo::run(save.args(["snapshot", "save"]).arg(self.backup()), self.plan.timeout)?;
                self.backed_up = Some(puts);
                Ok(format!("file {} MB", megabytes(fs::metadata(self.backup())?.len())))
            }
            Step::Restore => self.restore(),
            Step::Verify => {
                // Hashes are comparable only at the same compacted revision.
                self.clients.records.pause_compactions.store(true, Ordering::SeqCst);
                let result = self.verify();
                self.clients.records.pause_compactions.store(false, Ordering::SeqCst);
                result
            }
        }
    }

    fn stop(&mut self, nth: usize) -> Result {
        let member = self.cluster.member(nth);
        member.terminate();
        member.wait_exit(self.plan.timeout)?;
        Ok(())
    }

    /// Starts a member. Returns the seconds until it serves, and a description of its catch-up.
    fn bring_back(&mut self, nth: usize) -> Result<(f64, String)> {
        let begin = Instant::now();
        let pid = self.launch(nth)?;
        self.wait_until_serving(nth)?;
        let seconds = begin.elapsed().as_secs_f64();
        let written = megabytes(process::proc_number(pid, "io", "write_bytes:")?);
        Ok((seconds, format!("serves after {seconds:.1} s, wrote {written} MB")))
    }

    /// Describes the snapshots that a member has received since its start.
    pub fn snapshots(&self, nth: usize) -> Result<String> {
        thread::sleep(METRICS_LAG);
        Ok(match self.metric(nth, RECEIVED)? {
            0.0 => "no snapshot".into(),
            count => format!("snapshots: {count} in {:.1} s", self.metric(nth, RECEIVE_SECONDS)?),
        })
    }

    /// Erases member `nth`, and adds a new one at its address without starting it.
    fn replace(&mut self, leader: usize, nth: usize) -> Result {
        let id = self.status(nth)?.header.unwrap_or_default().member_id;
        self.cluster.kill(nth)?;
        let member = self.cluster.member(nth);
        fs::remove_dir_all(&member.data)?;
        member.initial_state = "existing";
        let add = MemberAddRequest { peer_urls: vec![member.peer_url()], ..Default::default() };
        self.reconfigure(
            leader,
            "/etcdserverpb.Cluster/MemberRemove",
            &MemberRemoveRequest { id },
        )?;
        self.reconfigure(leader, "/etcdserverpb.Cluster/MemberAdd", &add)
    }

    /// Retries, because members refuse a change until they have been connected for a while.
    fn reconfigure(&self, leader: usize, path: &'static str, request: &impl Message) -> Result {
        let begin = Instant::now();
        loop {
            match call(&self.endpoints[leader], path, request, CALL_TIMEOUT) {
                Err(_) if begin.elapsed() < 3 * CALL_TIMEOUT => thread::sleep(RETRY_INTERVAL),
                result => return result,
            }
        }
    }

    fn kill_during_transfer(&mut self, leader: usize, follower: usize) -> Result<String> {
        let stored = |run: &Self, nth| disk_bytes(&run.cluster.data_dir(nth).join("member/snap"));
        self.replace(leader, follower)?;
        let quarter = self.status(leader)?.db_size as u64 / 4;
        let pid = self.launch(follower)?;
        self.wait("no transfer has reached a quarter of the store", |run| {
            if stored(run, follower) < quarter {
                return Ok(false);
            }
            // The gauge lags, so it may still show a transfer that has ended.
            if run.serves_within(follower, RETRY_INTERVAL / 2) {
                return Err("there was no transfer to interrupt: use more --keys".into());
            }
            Ok(run.metric(leader, SENDING)? > 0.0)
        })?;
        let received = megabytes(stored(self, follower));
        let killed = self.cluster.kill(leader)?;
        thread::sleep(DOWNTIME);
        self.launch(leader)?;
        (0..MEMBERS).try_for_each(|nth| self.wait_until_serving(nth))?;
        let seconds = killed.elapsed().as_secs_f64();
        let written = megabytes(process::proc_number(pid, "io", "write_bytes:")?);
        Ok(format!("killed at {received} MB, all serve {seconds:.1} s later, wrote {written} MB"))
    }

    fn damage(&mut self, nth: usize) -> Result<String> {
        let repaired = self.metric(nth, REPAIRED)?;
        let tree = self.cluster.data_dir(nth).join("member/snap/urd/tree");
        let paths = fs::read_dir(&tree)?.flatten().map(|entry| entry.path());
        let oldest = paths.filter(|path| path.extension().is_some_and(|it| it == "history")).min();
        let oldest = oldest.ok_or("there is no history file to damage: use more --keys")?;
        let file = fs::File::options().write(true).open(&oldest)?;
        file.write_all_at(&[0xa5; PAGE_BYTES], PAGE_BYTES as u64)?;
        file.sync_data()?;
        drop(file);
        let begin = Instant::now();
        let scrub = Child::spawn(self.ctl(nth)?.arg("scrub"))?.wait(self.plan.timeout)?;
        let found = begin.elapsed().as_secs_f64();
        if scrub.is_some_and(|it| it.success()) && self.metric(nth, REPAIRED)? == repaired {
            return Err(format!("the scrub found no damage in {}", oldest.display()).into());
        }
        self.wait("the damage is not repaired", |run| {
            thread::sleep(RETRY_INTERVAL);
            Ok(run.metric(nth, REPAIRED).is_ok_and(|time| time > repaired) && run.serves(nth))
        })?;
        let repair = begin.elapsed().as_secs_f64() - found;
        Ok(format!("found after {found:.1} s, serves {repair:.1} s later"))
    }

    fn backup(&self) -> PathBuf {
        self.site.path.join("backup.db")
    }

    fn restore(&mut self) -> Result<String> {
        let puts = self.backed_up.take().ok_or("there is no backup: run that step first")?;
        let timeout = self.plan.timeout;
        let directory = tempfile::tempdir_in(&self.site.path)?;
        let mut member = MemberProcess::new(directory.path(), MEMBERS);
        MemberProcess::join(slice::from_mut(&mut member));
        let mut restore = self.tool(self.server.utl.clone())?;
        restore.args(["snapshot", "restore"]).arg(self.backup());
        let is_for_server =
            |it: &String| it.starts_with("--listen") || it.starts_with("--advertise");
        restore.args(member.flags().into_iter().filter(|it| !is_for_server(it)));
        let begin = Instant::now();
        cargo::run(&mut restore, timeout)?;
        let restored = begin.elapsed().as_secs_f64();
        member.launch(&self.cluster.program().path, &[QUOTA.into()])?;
        member.wait_until_healthy(timeout)?;
        let started = begin.elapsed().as_secs_f64() - restored;
        fs::remove_file(self.backup())?;

        let endpoint = member::endpoints(slice::from_ref(&member))?.swap_remove(0);
        check_writes(&endpoint, puts)?;
        let count = |first: String, end: String| {
            let (key, range_end) = (first.into(), end.into());
            let request = RangeRequest { key, range_end, count_only: true, ..Default::default() };
            call::<RangeResponse>(&endpoint, RANGE, &request, timeout).map(|it| it.count as u64)
        };
        let keys = count("\0".into(), "\0".into())? - count(key(0), key(usize::MAX))?;
        if keys != self.plan.keys {
            return Err(format!("the backup has {keys} of {} keys", self.plan.keys).into());
        }
        Ok(format!("restored in {restored:.1} s, serves {started:.1} s later"))
    }

    fn verify(&mut self) -> Result<String> {
        let puts = self.acknowledged()?;
        let revision = self.revision()?;
        self.wait("a watcher lacks events", |run| {
            Ok(run.clients.records.watched.lock().iter().all(|last| *last >= revision))
        })?;
        for (nth, endpoint) in self.endpoints.iter().enumerate() {
            check_writes(endpoint, puts).map_err(|it| format!("{}: {it}", member::name(nth)))?;
        }
        let hash = |endpoint| {
            let path = "/etcdserverpb.Maintenance/HashKV";
            call::<HashKvResponse>(endpoint, path, &HashKvRequest { revision }, self.plan.timeout)
                .map(|it| (it.hash, it.compact_revision))
        };
        let hashes = self.endpoints.iter().map(hash).collect::<Result<Vec<_>>>()?;
        if hashes.iter().any(|it| *it != hashes[0]) {
            return Err(format!("hashes or compactions differ at {revision}: {hashes:?}").into());
        }
        Ok(format!("{puts} checked puts, hashes agree from {} to {revision}", hashes[0].1.max(1)))
    }

    fn ctl(&mut self, nth: usize) -> Result<Command> {
        let mut command = self.tool(self.server.ctl.clone())?;
        command.arg(format!("--endpoints={}", self.cluster.endpoints()[nth]));
        command.arg(format!("--command-timeout={}s", self.plan.timeout.as_secs()));
        Ok(command)
    }

    /// A command whose output goes to `tools.log` beside the members' logs.
    fn tool(&mut self, program: PathBuf) -> Result<Command> {
        let mut command = Command::new(program);
        let log = self.cluster.member(0).log.with_file_name("tools.log");
        server::log_to(command.stdin(Stdio::null()), &log)?;
        Ok(command)
    }

    /// The sum of all series of a metric.
    fn metric(&self, nth: usize, name: &str) -> Result<f64> {
        let page = http::get(&self.cluster.endpoints()[nth], &ClientTls::none(HTTP_2), "/metrics")?;
        let value = |line: &str| {
            let rest = line.strip_prefix(name).filter(|it| it.starts_with([' ', '{']))?;
            rest.rsplit(' ').next()?.parse::<f64>().ok()
        };
        Ok(str::from_utf8(&page.body)?.lines().filter_map(value).sum())
    }
}

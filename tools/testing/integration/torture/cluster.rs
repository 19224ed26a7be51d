//! The members: processes, status, and changes of the membership.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use urd_proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, MemberAddRequest, MemberAddResponse, MemberListRequest,
    MemberListResponse, MoveLeaderRequest, MoveLeaderResponse, RangeRequest, RangeResponse,
    StatusResponse,
};
use urd_runtime::Timer;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::unary::{UnaryError, call};
use urd_tools::lab::disk;
use urd_tools::lab::network::Network;
use urd_tools::member::{self, MemberProcess, name};
use urd_tools::members;

/// Time for members to recover after the last fault.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// A change of the membership waits for a majority.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes left free on a full disk.
const BYTES_LEFT: u64 = 256 << 10;
const LOG_LINES_SHOWN: usize = 20;

pub(crate) struct Cluster {
    pub(crate) members: Vec<MemberProcess>,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) network: Option<Network>,
    /// The mount point of each member's disk, if it has one.
    pub(crate) disks: Vec<Option<PathBuf>>,
    /// Whether a member's disk was full while the member wrote.
    pub(crate) filled: Vec<bool>,
    /// The program for each member's next start.
    pub(crate) programs: Vec<PathBuf>,
    arguments: Vec<String>,
}

impl Cluster {
    /// Members that do not run yet.
    pub(crate) fn new(
        urd: PathBuf,
        count: usize,
        directory: &Path,
        network: Option<Network>,
        arguments: Vec<String>,
    ) -> Result<Cluster, String> {
        let mut members = Vec::new();
        let mut disks = Vec::new();
        for nth in 0..count {
            let mut member = MemberProcess::new(directory, nth);
            // A small disk is mounted there, if this run can do that.
            let own = directory.join(&member.name);
            disks.push(own.is_dir().then(|| own.clone()));
            std::fs::create_dir_all(&own).map_err(|error| error.to_string())?;
            member.data = own.join("data");
            if let Some(network) = &network {
                network.place(nth, &mut member);
            }
            members.push(member);
        }
        MemberProcess::join(&mut members);
        let endpoints = member::endpoints(&members).map_err(|error| error.to_string())?;
        let filled = vec![false; count];
        let programs = vec![urd; count];
        Ok(Cluster { members, endpoints, network, disks, filled, programs, arguments })
    }

    pub(crate) fn launch(&mut self, nth: usize) -> Result<(), String> {
        let launched = self.members[nth].launch(&self.programs[nth], &self.arguments);
        launched.map_err(|error| error.to_string())
    }

    /// Starts the members that do not run.
    pub(crate) fn launch_all(&mut self) -> Result<(), String> {
        for nth in 0..self.members.len() {
            if !self.members[nth].runs() {
                self.launch(nth)?;
            }
        }
        Ok(())
    }

    /// Stops a member with SIGTERM and waits for its end.
    pub(crate) async fn stop(&mut self, nth: usize) -> Result<(), String> {
        self.members[nth].terminate();
        self.wait_exit(nth).await
    }

    pub(crate) async fn wait_exit(&mut self, nth: usize) -> Result<(), String> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while self.members[nth].runs() {
            if Instant::now() >= deadline {
                return Err(format!("{} did not end within {SETTLE_TIMEOUT:?}", name(nth)));
            }
            Timer::new(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails if a member has ended by itself and its disk was not full.
    pub(crate) fn check_running(&mut self) -> Result<(), String> {
        for nth in 0..self.members.len() {
            let ran = self.members[nth].child.is_some();
            if ran && !self.members[nth].runs() && !self.filled[nth] {
                return Err(format!("{} ended by itself:\n{}", name(nth), self.log_end(nth)));
            }
        }
        Ok(())
    }

    pub(crate) fn log_end(&self, nth: usize) -> String {
        self.members[nth].log_end(LOG_LINES_SHOWN)
    }

    pub(crate) fn fill(&mut self, nth: usize) -> Result<(), String> {
        self.filled[nth] = true;
        match &self.disks[nth] {
            Some(mount) => disk::fill(mount, BYTES_LEFT),
            None => Ok(()),
        }
    }

    pub(crate) fn free(&self, nth: usize) {
        if let Some(mount) = &self.disks[nth] {
            // Fails if the disk was not full.
            disk::free(mount).ok();
        }
    }

    pub(crate) async fn statuses(&self) -> Vec<Result<StatusResponse, UnaryError>> {
        members::statuses(&self.endpoints, ASK_TIMEOUT).await
    }

    pub(crate) async fn leader(&self) -> Option<usize> {
        let statuses = self.statuses().await;
        members::leader(statuses.iter().map(|status| status.as_ref().ok()))
    }

    /// The highest term that a member reports.
    pub(crate) async fn term(&self) -> u64 {
        let statuses = self.statuses().await;
        statuses.iter().flatten().map(|status| status.raft_term).max().unwrap_or(0)
    }

    /// The reason why the cluster is not healthy, if there is one. A healthy cluster has a leader
    /// that all members know, and all respond to a linearizable read.
    pub(crate) async fn problem(&self) -> Option<String> {
        let statuses = self.statuses().await;
        let leader = members::leader(statuses.iter().map(|status| status.as_ref().ok()));
        let Some(leader) = leader.and_then(|nth| statuses[nth].as_ref().ok()) else {
            return Some("no member leads".to_owned());
        };
        for (nth, status) in statuses.iter().enumerate() {
            match status {
                Err(error) => return Some(format!("{}: {error}", name(nth))),
                Ok(status) if status.leader != leader.leader => {
                    return Some(format!("{} knows another leader, or none", name(nth)));
                }
                Ok(_) => {}
            }
            let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
            let read: Result<RangeResponse, _> =
                call(&self.endpoints[nth], "/etcdserverpb.KV/Range", &request, ASK_TIMEOUT).await;
            if let Err(error) = read {
                return Some(format!("{}: a linearizable read: {error}", name(nth)));
            }
        }
        None
    }

    pub(crate) async fn wait_until_healthy(&mut self, timeout: Duration) -> Result<(), String> {
        let deadline = Instant::now() + timeout;
        loop {
            self.check_running()?;
            let Some(why) = self.problem().await else { return Ok(()) };
            if Instant::now() >= deadline {
                return Err(format!("not healthy within {timeout:?}: {why}"));
            }
            Timer::new(POLL_INTERVAL).await;
        }
    }

    pub(crate) async fn hash(
        &self,
        nth: usize,
        revision: i64,
    ) -> Result<HashKvResponse, UnaryError> {
        let endpoint = &self.endpoints[nth];
        let path = "/etcdserverpb.Maintenance/HashKV";
        call(endpoint, path, &HashKvRequest { revision }, CHANGE_TIMEOUT).await
    }

    pub(crate) async fn move_leader(&self, to: usize) -> Result<(), String> {
        let Some(leader) = self.leader().await else { return Err("no member leads".to_owned()) };
        let status = members::status(&self.endpoints[to], ASK_TIMEOUT).await;
        let status = status.map_err(|error| error.to_string())?;
        let request =
            MoveLeaderRequest { target_id: status.header.map_or(0, |header| header.member_id) };
        let path = "/etcdserverpb.Maintenance/MoveLeader";
        let moved: Result<MoveLeaderResponse, _> =
            call(&self.endpoints[leader], path, &request, CHANGE_TIMEOUT).await;
        moved.map(|_| ()).map_err(|error| error.to_string())
    }

    /// Replaces a member by one with an empty directory: removes it, deletes its data, adds it
    /// again and starts it.
    pub(crate) async fn replace(&mut self, nth: usize, killed_first: bool) -> Result<(), String> {
        if killed_first {
            self.members[nth].kill();
        }
        let by = (nth + 1) % self.members.len();
        self.remove(by, nth).await?;
        if !killed_first {
            // A removed member is notified and ends. One that gets no notice is killed.
            let ended = futures_lite::future::or(self.wait_exit(nth), async {
                Timer::new(CHANGE_TIMEOUT).await;
                Ok(())
            });
            ended.await?;
            self.members[nth].kill();
        }
        std::fs::remove_dir_all(&self.members[nth].data).map_err(|error| error.to_string())?;
        self.add(by, nth).await?;
        self.launch(nth)
    }

    async fn list(&self, by: usize) -> Result<MemberListResponse, UnaryError> {
        let path = "/etcdserverpb.Cluster/MemberList";
        let request = MemberListRequest { linearizable: true };
        call(&self.endpoints[by], path, &request, CHANGE_TIMEOUT).await
    }

    /// Removes a member. Repeats the request until it is gone, as the outcome of an attempt may be
    /// unknown.
    async fn remove(&self, by: usize, nth: usize) -> Result<(), String> {
        let url = self.members[nth].peer_url();
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let error = match self.list(by).await {
                Err(error) => error,
                Ok(list) => {
                    let found = list.members.iter().find(|member| member.peer_urls.contains(&url));
                    let Some(member) = found else { return Ok(()) };
                    match members::remove(&self.endpoints[by], member.id, CHANGE_TIMEOUT).await {
                        Ok(_) => return Ok(()),
                        Err(error) => error,
                    }
                }
            };
            if Instant::now() >= deadline {
                return Err(format!("{} cannot be removed: {error}", name(nth)));
            }
            Timer::new(POLL_INTERVAL).await;
        }
    }

    /// Adds a member. Repeats the request until it is there.
    async fn add(&mut self, by: usize, nth: usize) -> Result<(), String> {
        let url = self.members[nth].peer_url();
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let request =
                MemberAddRequest { peer_urls: vec![url.clone()], ..MemberAddRequest::default() };
            let path = "/etcdserverpb.Cluster/MemberAdd";
            let added: Result<MemberAddResponse, _> =
                call(&self.endpoints[by], path, &request, CHANGE_TIMEOUT).await;
            let list = self.list(by).await;
            if let Ok(list) = &list
                && list.members.iter().any(|member| member.peer_urls.contains(&url))
            {
                let all = member::initial_cluster(&self.members);
                self.members[nth].join_existing(all);
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(format!("{} cannot be added: {added:?}", name(nth)));
            }
            Timer::new(POLL_INTERVAL).await;
        }
    }
}

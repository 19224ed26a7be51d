//! Several members of one cluster, each a process, identified by name.
//!
//! They are infra1, infra2 and so on, on loopback ports, or each in a namespace of a [`Network`]
//! whose links can be cut. Dropping the cluster ends the processes and removes their directories,
//! as with a single [`Server`](super::Server). If the test panics, the ends of all logs are
//! printed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use prost::Message;
use tempfile::TempDir;
use urd_base::version::SUPPORTED_VERSIONS;
use urd_proto::etcdserverpb as pb;
use urd_tools::member::MemberProcess;
use urd_tools::members::is_leader;
use urd_tools::server::health;

use super::{
    Client, LOG_LINES_SHOWN, Network, Program, READY_TIMEOUT, directory_on_disk, http,
    poll_interval, scratch_directory, subject_is_etcd, wait_for,
};

/// Time for a cluster to find a leader, or for members to catch up, on a busy CI machine.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// A flag with which Urd's leader keeps few entries in memory. A member that was down for
/// [`MANY_PUTS`] needs a snapshot.
pub(crate) const FEW_ENTRIES: &str = "--snapshot-catchup-entries=100";
/// For tests that an election would disturb. On a busy machine, a leader may be silent for longer
/// than the defaults allow.
pub(crate) const STEADY_LEADER: &str = "--election-timeout=5000";
/// For tests that need a steady leader, but also wait for multiples of the election timeout. Only
/// the current Urd has this flag.
pub(crate) const NO_EARLY_ELECTIONS: &str = "--leader-silence-timeout=1s";
/// More puts than [`FEW_ENTRIES`], one after the other.
pub(crate) const MANY_PUTS: usize = 150;
/// Time for a response on a busy machine.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A member that takes longer does not count in one search for the leader.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// A change of the membership waits for a majority. etcd also refuses it for a while after a start.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const CHANGE_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct Cluster {
    program: Program,
    /// Members with another program than `program`.
    others: BTreeMap<String, Program>,
    arguments: Vec<String>,
    members: Vec<MemberProcess>,
    network: Option<Network>,
    /// The number of members created so far, for the next one's name.
    made: usize,
    directory: TempDir,
}

impl Cluster {
    /// Starts `members` members with further arguments, and waits until all are healthy.
    pub(crate) fn start(program: Program, members: usize, arguments: &[&str]) -> Cluster {
        Self::start_in(scratch_directory(), program, members, None, arguments, &|_| {})
    }

    /// Starts three members of the subject on a disk, so that faults meet writes in flight.
    pub(crate) fn start_on_disk(arguments: &[&str]) -> Cluster {
        Self::start_in(directory_on_disk(), Program::Subject, 3, None, arguments, &|_| {})
    }

    /// Starts a cluster, and calls `prepare` for each member before its start, which may fill its
    /// data directory.
    pub(crate) fn start_prepared(
        program: Program,
        members: usize,
        prepare: impl Fn(&MemberProcess),
    ) -> Cluster {
        Self::start_in(scratch_directory(), program, members, None, &[], &prepare)
    }

    /// Starts a cluster with each member in a namespace.
    pub(crate) fn start_in_network(
        program: Program,
        network: Network,
        arguments: &[&str],
    ) -> Cluster {
        Self::start_in(
            scratch_directory(),
            program,
            network.members(),
            Some(network),
            arguments,
            &|_| {},
        )
    }

    fn start_in(
        directory: TempDir,
        program: Program,
        members: usize,
        network: Option<Network>,
        arguments: &[&str],
        prepare: &dyn Fn(&MemberProcess),
    ) -> Cluster {
        let arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        let mut cluster = Cluster {
            program,
            others: BTreeMap::new(),
            arguments,
            members: Vec::new(),
            network,
            made: 0,
            directory,
        };
        for _ in 0..members {
            cluster.make();
        }
        MemberProcess::join(&mut cluster.members);
        for member in &cluster.members {
            prepare(member);
        }
        for name in cluster.names() {
            cluster.launch(&name);
        }
        for name in cluster.names() {
            cluster.wait_until_healthy(&name);
        }
        // The version rises only while all members run. A test that kills one at once would go on
        // without the newer features.
        if program == Program::Subject && !subject_is_etcd() {
            cluster.wait_for_version(SUPPORTED_VERSIONS.highest.0.into());
        }
        cluster
    }

    /// Creates one more member, and does not start it.
    fn make(&mut self) -> &mut MemberProcess {
        let mut member = MemberProcess::new(self.directory.path(), self.made);
        if let Some(network) = &self.network {
            network.place(self.made, &mut member);
        }
        self.made += 1;
        self.members.push(member);
        self.members.last_mut().expect("one was pushed")
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.members.iter().map(|member| member.name.clone()).collect()
    }

    /// The index of a member, also that of its namespace.
    pub(crate) fn place(&self, name: &str) -> usize {
        let found = self.members.iter().position(|member| member.name == name);
        found.unwrap_or_else(|| panic!("{name}: there is {:?}", self.names()))
    }

    pub(crate) fn network(&self) -> &Network {
        self.network.as_ref().expect("the cluster was started in a network")
    }

    pub(crate) fn endpoint(&self, name: &str) -> String {
        self.members[self.place(name)].client.clone()
    }

    /// The endpoints of all members, running or not.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client.clone()).collect()
    }

    pub(crate) async fn client(&self, name: &str) -> Client {
        Client::connect(&self.endpoint(name)).await
    }

    /// Sends SIGKILL.
    pub(crate) fn kill(&mut self, name: &str) {
        let place = self.place(name);
        let member = &mut self.members[place];
        // The process may have ended by itself.
        assert!(member.child.is_some(), "{name} was not started");
        member.kill();
    }

    /// Sends SIGTERM and waits until the member exits.
    pub(crate) fn stop(&mut self, name: &str) {
        self.members[self.place(name)].terminate();
        self.wait_exit(name);
    }

    /// Sets the program for a member's next starts.
    pub(crate) fn set_program(&mut self, name: &str, program: Program) {
        self.others.insert(name.to_owned(), program);
    }

    /// Waits for its end.
    pub(crate) fn wait_exit(&mut self, name: &str) {
        let place = self.place(name);
        self.members[place].wait_exit(SETTLE_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Sends SIGSTOP. The sockets stay open.
    pub(crate) fn pause(&mut self, name: &str) {
        let place = self.place(name);
        self.members[place].pause();
    }

    pub(crate) fn resume(&mut self, name: &str) {
        let place = self.place(name);
        self.members[place].resume();
    }

    /// Starts a stopped member on its data, and waits until it is healthy.
    pub(crate) fn restart(&mut self, name: &str) {
        self.launch(name);
        self.wait_until_healthy(name);
    }

    /// Its output of all starts.
    pub(crate) fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.log_path(name)).expect("the log of a member of ours")
    }

    pub(crate) fn log_path(&self, name: &str) -> PathBuf {
        self.members[self.place(name)].log.clone()
    }

    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.members[self.place(name)].data.clone()
    }

    pub(crate) fn peer_url(&self, name: &str) -> String {
        self.members[self.place(name)].peer_url()
    }

    pub(crate) fn is_healthy(&self, name: &str) -> bool {
        health(&self.endpoint(name)).is_ok()
    }

    /// Creates a member that tries to join without being added, and does not start it.
    pub(crate) fn make_stranger(&mut self, known: &str) -> String {
        let known = self.members[self.place(known)].initial_part();
        let member = self.make();
        member.join_existing(format!("{known},{}", member.initial_part()));
        member.name.clone()
    }

    /// Sends a linearizable get of `key` to a paused member. The member receives it when it is
    /// resumed.
    pub(crate) fn read_of_paused(
        &self,
        name: &str,
    ) -> tokio::task::JoinHandle<Result<pb::RangeResponse, tonic::Status>> {
        let endpoint = self.endpoint(name);
        tokio::spawn(async move {
            let mut client = Client::connect(&endpoint).await;
            client.range(super::get_request("key")).await
        })
    }

    /// Starts a member without waiting for it.
    pub(crate) fn launch(&mut self, name: &str) {
        self.launch_with(name, &[]);
    }

    /// Launches a member with further arguments for this start.
    pub(crate) fn launch_with(&mut self, name: &str, more: &[&str]) {
        let place = self.place(name);
        let program = self.others.get(name).copied().unwrap_or(self.program);
        let mut arguments = self.arguments.clone();
        arguments.extend(program.io_flag());
        arguments.extend(more.iter().map(|argument| (*argument).to_owned()));
        self.members[place].launch(&program.path(), &arguments).expect("start a member");
    }

    /// A healthy member knows a leader and serves linearizable reads.
    pub(crate) fn wait_until_healthy(&mut self, name: &str) {
        let place = self.place(name);
        let healthy = self.members[place].wait_until_healthy(READY_TIMEOUT);
        healthy.unwrap_or_else(|error| panic!("{error}"));
    }

    /// The cluster version that a member reports. `None` from etcd.
    pub(crate) fn version(&self, name: &str) -> Option<u64> {
        let answer = http::get(&self.endpoint(name), "/version").ok()?;
        let (_, number) = answer.body.split_once(r#""urdcluster":"#)?;
        number.trim_end_matches(['}', '\n']).parse().ok()
    }

    /// Waits until all members report this cluster version.
    pub(crate) fn wait_for_version(&self, expected: u64) {
        for name in self.names() {
            wait_for("the cluster version to be raised", SETTLE_TIMEOUT, || {
                self.version(&name).filter(|version| *version == expected)
            });
        }
    }

    /// Calls a member in any state. `None` if it does not respond.
    pub(crate) async fn call<Q, A>(&self, name: &str, path: &'static str, request: Q) -> Option<A>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let endpoint = self.endpoint(name);
        let call = async {
            let mut client = Client::try_connect(&endpoint).await.ok()?;
            client.call(path, request).await.ok()
        };
        tokio::time::timeout(CALL_TIMEOUT, call).await.ok().flatten()
    }

    pub(crate) async fn status(&self, name: &str) -> Option<pb::StatusResponse> {
        self.call(name, "/etcdserverpb.Maintenance/Status", pb::StatusRequest {}).await
    }

    /// The running member that reports to lead in the highest term.
    pub(crate) async fn leader(&self) -> Option<String> {
        let mut leader = None;
        let mut term = 0;
        for member in self.members.iter().filter(|m| m.child.is_some() && !m.paused) {
            let status = tokio::time::timeout(SEARCH_TIMEOUT, self.status(&member.name)).await;
            let Ok(Some(status)) = status else { continue };
            if is_leader(&status) && status.raft_term > term {
                leader = Some(member.name.clone());
                term = status.raft_term;
            }
        }
        leader
    }

    pub(crate) async fn wait_for_leader(&self) -> String {
        self.wait_for_leader_but("").await
    }

    /// Waits until another member than `former` leads.
    pub(crate) async fn wait_for_leader_but(&self, former: &str) -> String {
        let begun = Instant::now();
        loop {
            if let Some(leader) = self.leader().await.filter(|leader| leader != former) {
                return leader;
            }
            assert!(begun.elapsed() < SETTLE_TIMEOUT, "nobody else than {former:?} leads");
            tokio::time::sleep(poll_interval(begun)).await;
        }
    }

    /// Transfers the leadership to a member. A transfer ends after one election timeout, so it may
    /// need several.
    pub(crate) async fn hand_over(&self, to: &str) {
        let header = self.status(to).await.and_then(|status| status.header);
        let request = pb::MoveLeaderRequest { target_id: header.expect("it answers").member_id };
        let begun = Instant::now();
        loop {
            let leader = self.wait_for_leader().await;
            if leader == to {
                return;
            }
            assert!(begun.elapsed() < SETTLE_TIMEOUT, "{to} does not come to lead");
            let path = "/etcdserverpb.Maintenance/MoveLeader";
            let _: Option<pb::MoveLeaderResponse> = self.call(&leader, path, request).await;
            tokio::time::sleep(poll_interval(begun)).await;
        }
    }

    /// Some member that does not lead.
    pub(crate) async fn follower(&self) -> String {
        self.other_than(&self.wait_for_leader().await)
    }

    pub(crate) fn other_than(&self, member: &str) -> String {
        self.names().into_iter().find(|name| name != member).expect("there is more than one member")
    }

    /// Adds a member through `by`, starts it without data and waits until it is healthy. Promotes a
    /// learner as soon as that is allowed.
    pub(crate) async fn add(&mut self, by: &str, learner: bool) -> String {
        let (name, id) = self.join(by, learner, false).await;
        if learner {
            let request = pb::MemberPromoteRequest { id };
            let path = "/etcdserverpb.Cluster/MemberPromote";
            let _: pb::MemberPromoteResponse = self.change(by, path, request).await;
        }
        self.wait_until_healthy(&name);
        name
    }

    /// Adds a learner through `by`, and starts it without data. With `is_marked` it is one that
    /// promotes itself.
    pub(crate) async fn add_learner_without_promotion(&mut self, by: &str, is_marked: bool) {
        self.join(by, true, is_marked).await;
    }

    /// Adds a member and starts it. Returns its name and its id.
    async fn join(&mut self, by: &str, is_learner: bool, urd_auto_promote: bool) -> (String, u64) {
        let member = self.make();
        let name = member.name.clone();
        let peer = member.peer_url();
        let request =
            pb::MemberAddRequest { peer_urls: vec![peer.clone()], is_learner, urd_auto_promote };
        let answer: pb::MemberAddResponse =
            self.change(by, "/etcdserverpb.Cluster/MemberAdd", request).await;
        let new = answer.member.expect("the new member is in the answer");
        assert_eq!(new.urd_auto_promote, urd_auto_promote);
        let initial = answer.members.iter().flat_map(|member| {
            let name = if member.id == new.id { &name } else { &member.name };
            member.peer_urls.iter().map(move |url| format!("{name}={url}"))
        });
        let initial = initial.collect::<Vec<_>>().join(",");
        let place = self.place(&name);
        self.members[place].join_existing(initial);
        self.launch(&name);
        (name, new.id)
    }

    /// Adds a learner through `by`, starts it without data, and waits until it has caught up.
    pub(crate) async fn add_learner(&mut self, by: &str) -> String {
        let (name, _) = self.join(by, true, false).await;
        let begun = Instant::now();
        while self.status(&name).await.is_none() {
            assert!(begun.elapsed() < SETTLE_TIMEOUT, "the learner does not answer");
            tokio::time::sleep(poll_interval(begun)).await;
        }
        name
    }

    /// Removes a member through `by`, waits for its end, and removes it from the harness.
    pub(crate) async fn remove(&mut self, by: &str, name: &str) {
        self.expel(by, name).await;
        self.forget(name);
    }

    /// Removes a stopped member from the harness. The cluster is not notified.
    pub(crate) fn forget(&mut self, name: &str) {
        let place = self.place(name);
        self.members.remove(place);
    }

    /// Removes a member through `by` and waits for its end. Its data stay.
    pub(crate) async fn expel(&mut self, by: &str, name: &str) {
        let status = self.status(name).await.expect("the member to remove answers");
        let id = status.header.expect("every answer has a header").member_id;
        let request = pb::MemberRemoveRequest { id };
        let path = "/etcdserverpb.Cluster/MemberRemove";
        let _: pb::MemberRemoveResponse = self.change(by, path, request).await;
        self.wait_exit(name);
    }

    /// Repeats a change of the membership until it is allowed.
    pub(crate) async fn change<Q, A>(&self, by: &str, path: &'static str, request: Q) -> A
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let begun = Instant::now();
        loop {
            let mut client = self.client(by).await;
            let call = client.call(path, request.clone());
            let error = match tokio::time::timeout(CHANGE_TIMEOUT, call).await {
                Ok(Ok(answer)) => return answer,
                Ok(Err(status)) => status.to_string(),
                Err(_) => "no answer".to_owned(),
            };
            assert!(begun.elapsed() < SETTLE_TIMEOUT, "{path} by {by}: {error}");
            tokio::time::sleep(CHANGE_INTERVAL).await;
        }
    }

    /// Waits until all members have applied the same, then compares their HashKV.
    pub(crate) async fn assert_equal(&self) {
        let begun = Instant::now();
        loop {
            let mut hashes = Vec::new();
            for member in &self.members {
                let path = "/etcdserverpb.Maintenance/HashKV";
                let answer: Option<pb::HashKvResponse> =
                    self.call(&member.name, path, pb::HashKvRequest { revision: 0 }).await;
                hashes.push(answer.map(|answer| {
                    let revision = answer.header.map_or(0, |header| header.revision);
                    (revision, answer.hash, answer.compact_revision)
                }));
            }
            if hashes[0].is_some() && hashes.iter().all(|hash| *hash == hashes[0]) {
                return;
            }
            // Different hashes at one revision stay different, so it is no use to wait.
            let same_revision = |hash: &Option<(i64, u32, i64)>| {
                hash.is_some() && hash.map(|h| (h.0, h.2)) == hashes[0].map(|h| (h.0, h.2))
            };
            let differs = hashes.iter().all(same_revision);
            assert!(
                !differs && begun.elapsed() < SETTLE_TIMEOUT,
                "members differ: (revision, hash, compacted) {hashes:?} of {:?}",
                self.names()
            );
            tokio::time::sleep(poll_interval(begun)).await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            member.kill();
            if std::thread::panicking() {
                let end = member.log_end(LOG_LINES_SHOWN);
                eprintln!("---- the end of {}'s log\n{end}\n----", member.name);
            }
        }
    }
}

//! A group of drivers in one thread, with disks in memory. The test ticks them and delivers their
//! messages, which it can also lose, delay and repeat.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;

use bytes::Bytes;
use futures_lite::future::block_on;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use urd_base::error::Unavailable;
use urd_base::history::{ClusterHistory, Origin, Timeline};
use urd_base::ids::{Index, MemberId, Revision};
use urd_base::limits;
use urd_proto::etcdserverpb::{Member, PutRequest, RangeRequest};
use urd_store::command::{BatchBuilder, Command, MemberAdd};
use urd_store::history::Identify;
use urd_store::watch::{event, for_each_change};
use urd_store::{CommandOutcome, CommandResponse, Store, View};
use urd_wal::disk::memory::MemoryDisk;

use crate::raft::message;
use crate::raft::replay::ApplyObserver;
use crate::raft::{Driver, DriverOptions, DriverOutput, Flow, PendingLogWrite};

const BLOCK: u32 = 4096;
const SEGMENT_BYTES: u32 = 1 << 20;
/// Minimum number of ticks without a leader before an election.
const ELECTION_TICKS: usize = 10;

type GroupDriver = Driver<MemoryDisk, String, String>;

/// A process with its disk, running or not.
pub(super) struct Node {
    disk: MemoryDisk,
    running: Option<Running>,
    starts: u64,
    /// Whether writes stay in flight.
    pub(super) holds_writes: bool,
    /// For the next start.
    pub(super) observer: Option<Box<dyn ApplyObserver>>,
}

struct Running {
    driver: GroupDriver,
    writes: VecDeque<PendingLogWrite>,
}

/// The drivers of a test, and the messages between them.
pub(super) struct Group {
    /// Number of applied entries that a member keeps in memory.
    window_entries: usize,
    catch_up_entries: usize,
    first: Vec<Member>,
    nodes: BTreeMap<u64, Node>,
    /// Messages in flight, in the order in which they were sent.
    pub(super) network: VecDeque<Message>,
    /// Snapshots for the announcements in flight.
    snapshots: Vec<(Message, View)>,
    /// Whether reports about snapshots wait for [`Group::report_snapshots`].
    pub(super) delays_reports: bool,
    /// Waiting reports: sender, receiver, index of the snapshot, and whether it was installed.
    reports: Vec<(u64, u64, Index, bool)>,
    /// Links that lose their messages: sender and receiver.
    pub(super) cuts: BTreeSet<(u64, u64)>,
    /// Output since it was last taken.
    pub(super) output: String,
    /// Acknowledged puts: key, value, revision.
    pub(super) acknowledged: Vec<(String, String, i64)>,
    /// Puts that were refused, and must never be applied: key and value.
    refused: Vec<(String, String)>,
    /// Lowest revision that each read may see: the newest one acknowledged when the read began.
    reads: BTreeMap<String, i64>,
}

/// The transport of the receiver must accept each message of a member.
fn assert_accepted(message: &Message) {
    let from = MemberId(message.from);
    let to = MemberId(message.to);
    let bytes = message.write_to_bytes().expect("a message");
    let refused = if message.get_msg_type() == MessageType::MsgSnapshot {
        message::read_snapshot_message(&bytes, from, to).err()
    } else {
        message::decode(&bytes.into(), from, to).err()
    };
    assert_eq!(refused, None, "{message:?}");
}

fn peer_urls(id: u64) -> Vec<String> {
    vec![format!("http://127.0.0.1:{}", 2380 + id)]
}

fn first_member(id: u64) -> Member {
    Member { id, peer_urls: peer_urls(id), ..Member::default() }
}

impl Group {
    /// A new cluster of members 1 to `count`.
    pub(super) fn new(count: u64) -> Self {
        Self::with_window(count, limits::WINDOW_ENTRIES_MAX)
    }

    /// A new cluster whose members keep `window_entries` applied entries in memory.
    pub(super) fn with_window(count: u64, window_entries: usize) -> Self {
        Self::with_retention(count, window_entries, window_entries)
    }

    pub(super) fn with_retention(
        count: u64,
        window_entries: usize,
        catch_up_entries: usize,
    ) -> Self {
        let mut group = Self {
            window_entries,
            catch_up_entries,
            first: (1..=count).map(first_member).collect(),
            nodes: BTreeMap::new(),
            network: VecDeque::new(),
            snapshots: Vec::new(),
            delays_reports: false,
            reports: Vec::new(),
            cuts: BTreeSet::new(),
            output: String::new(),
            acknowledged: Vec::new(),
            refused: Vec::new(),
            reads: BTreeMap::new(),
        };
        for id in 1..=count {
            group.add(id);
        }
        group
    }

    /// Starts a new process with an empty disk.
    pub(super) fn add(&mut self, id: u64) {
        let disk = MemoryDisk::new(BLOCK);
        self.nodes.insert(
            id,
            Node { disk, running: None, starts: 0, holds_writes: false, observer: None },
        );
        self.start(id);
    }

    pub(super) fn start(&mut self, id: u64) {
        self.start_with(id, false);
    }

    /// Starts a member with `--force-new-cluster`.
    pub(super) fn start_alone(&mut self, id: u64) {
        self.start_with(id, true);
    }

    fn start_with(&mut self, id: u64, alone: bool) {
        let first = self.first.clone();
        let node = self.nodes.get_mut(&id).expect("a member");
        node.starts += 1;
        let options = urd_wal::LogOptions { segment_bytes: SEGMENT_BYTES, salt: node.starts };
        let (log, recovered) = block_on(super::open_log(&node.disk, options));
        let opened = block_on(urd_engine::open(&node.disk)).expect("sound files");
        let is_new = opened.statistics().checkpoint == 0;
        let is_first = first.iter().any(|member| member.id == id);
        let mut store = Store::open(opened).expect("a store");
        if is_new && is_first {
            store.bootstrap(&first).unwrap();
        }
        let options = DriverOptions {
            member: MemberId(id),
            election_ticks: ELECTION_TICKS,
            pre_vote: true,
            has_priority_zero: false,
            force_new_cluster: alone,
            start_id: node.starts,
            request_ticks: 50,
            window_bytes: urd_base::limits::WINDOW_BYTES_MAX,
            window_entries: self.window_entries,
            catch_up: crate::raft::CatchUpLimits::of_entries(self.catch_up_entries),
            flow: Flow::default(),
        };
        let driver =
            GroupDriver::open_with_observer(&options, log, &recovered, store, node.observer.take())
                .expect("a driver");
        node.running = Some(Running { driver, writes: VecDeque::new() });
        if alone {
            let own = Member { id, ..Member::default() };
            self.driver(id).force_new_cluster(&own, 1).expect("a new cluster");
            self.checkpoint(id);
        }
        self.work(id);
    }

    /// Ends the process. Its disk keeps what was written.
    pub(super) fn crash(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a member");
        node.running = None;
        node.disk = node.disk.copy();
    }

    /// Leaves no space on the disk for another segment.
    pub(super) fn fill_disk(&mut self, id: u64) {
        self.node(id).disk.set_capacity(0);
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    pub(super) fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("a member")
    }

    pub(super) fn driver(&mut self, id: u64) -> &mut GroupDriver {
        &mut self.running(id).driver
    }

    fn running(&mut self, id: u64) -> &mut Running {
        self.nodes.get_mut(&id).and_then(|node| node.running.as_mut()).expect("a running member")
    }

    pub(super) fn is_running(&self, id: u64) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.running.is_some())
    }

    fn record(&mut self, text: std::fmt::Arguments<'_>) {
        self.output.write_fmt(text).expect("a String grows");
        self.output.push('\n');
    }

    pub(super) fn tick(&mut self, id: u64) {
        let (late, again) = self.driver(id).tick();
        for (reason, proposal) in late {
            self.record_given_up(id, &proposal, reason);
        }
        if !again.is_empty() {
            self.read_index(id, again);
        }
        self.work(id);
    }

    /// Starts a linearizable read at a member.
    pub(super) fn read(&mut self, id: u64, reader: &str) {
        let newest = self.acknowledged.iter().map(|(_, _, revision)| *revision).max();
        self.reads.insert(reader.to_owned(), newest.unwrap_or(1));
        self.read_index(id, vec![reader.to_owned()]);
    }

    fn read_index(&mut self, id: u64, readers: Vec<String>) {
        if let Err((unavailable, readers)) = self.driver(id).read_index(readers) {
            self.record(format_args!("{id}: cannot read {}: {unavailable}", readers.join(" ")));
        }
        self.work(id);
    }

    pub(super) fn put(&mut self, id: u64, key: &str, value: &str) {
        let mut batch = BatchBuilder::default();
        batch.append_command(&Command::Put(PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            ..PutRequest::default()
        }));
        let proposal = format!("put {key} {value}");
        if let Err((unavailable, proposal)) = self.driver(id).propose(batch.finish(), proposal) {
            assert!(!unavailable.leaves_outcome_open(), "{id} did not propose {proposal}");
            self.refused.push((key.to_owned(), value.to_owned()));
            self.record(format_args!("{id}: cannot {proposal}: {unavailable}"));
        }
        self.work(id);
    }

    /// Proposes a membership change. The member must lead.
    pub(super) fn change(&mut self, id: u64, what: &str, command: &Command) {
        let mut batch = BatchBuilder::default();
        batch.append_command(command);
        let driver = self.driver(id);
        let context = driver.register_change(&batch.finish(), what.to_owned());
        if let Err(unavailable) = driver.propose_change(context.clone()).map_err(Unavailable::from)
        {
            driver.unregister_change(&context);
            self.record(format_args!("{id}: cannot {what}: {unavailable}"));
        }
        self.work(id);
    }

    /// Gives the log an id, after which its terms get nonces. The member must lead.
    pub(super) fn identify_log(&mut self, id: u64) {
        let request = Identify::history(None, &ClusterHistory::new(Origin(5), Timeline(6)));
        self.driver(id).propose_untracked(&Command::Identify(request)).expect("a leader");
        self.work(id);
    }

    pub(super) fn add_member(&mut self, at: u64, id: u64, is_learner: bool) {
        let learners_max = 1;
        let add = MemberAdd {
            id,
            peer_urls: peer_urls(id),
            is_learner,
            learners_max,
            ..MemberAdd::default()
        };
        let what = if is_learner { format!("add learner {id}") } else { format!("add {id}") };
        self.change(at, &what, &Command::MemberAdd(add));
    }

    /// Adds the learner `id`, and removes `former` in the same entry.
    pub(super) fn replace_member(&mut self, at: u64, former: u64, id: u64) {
        let add = MemberAdd {
            id,
            peer_urls: peer_urls(former),
            is_learner: true,
            learners_max: 1,
            replaces: former,
            ..MemberAdd::default()
        };
        self.change(at, &format!("replace {former} by {id}"), &Command::MemberAdd(add));
    }

    /// Advances a member until it has nothing to do. Completes its writes unless they are held.
    pub(super) fn work(&mut self, id: u64) {
        loop {
            let Some(running) = self.nodes.get_mut(&id).and_then(|node| node.running.as_mut())
            else {
                return;
            };
            running.driver.limit_retention(false);
            while let Some(read) = running.driver.read_earlier_segment() {
                running.driver.offer_earlier_segment(block_on(read));
            }
            while let Some(read) = running.driver.next_log_read() {
                running.driver.send_from_disk(block_on(read));
            }
            if let Some(prepare) = running.driver.log().prepare() {
                let prepared = block_on(prepare.run());
                // On a full disk, the log refuses later writes.
                running.driver.log().finish_preparation(prepared).ok();
            }
            let mut output = DriverOutput::default();
            if running.driver.advance(&mut output).expect("a valid group") {
                self.handle_output(id, output);
            } else if !self.finish_write(id) {
                break;
            }
        }
        self.running(id).driver.publish();
    }

    /// Completes the oldest write, unless writes are held.
    fn finish_write(&mut self, id: u64) -> bool {
        let node = self.nodes.get_mut(&id).expect("a member");
        if node.holds_writes {
            return false;
        }
        let Some(running) = node.running.as_mut() else { return false };
        let Some(write) = running.writes.pop_front() else { return false };
        let completed = block_on(write.done).expect("a disk that works");
        let messages = running.driver.write_completed(completed);
        self.send(messages);
        true
    }

    fn handle_output(&mut self, id: u64, output: DriverOutput<String, String>) {
        self.send(output.messages);
        for (message, view) in output.snapshots {
            self.snapshots.push((message.clone(), view));
            self.send(vec![message]);
        }
        if let Some(write) = output.write {
            self.running(id).writes.push_back(write);
        }
        for (proposal, outcomes) in output.outcomes {
            for outcome in outcomes {
                self.record_outcome(id, &proposal, &outcome);
            }
        }
        for proposal in output.not_applied {
            let [_, key, value] = proposal.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                panic!("only puts are bound to their term: {proposal}");
            };
            self.refused.push((key.to_owned(), value.to_owned()));
            self.record(format_args!("{id}: {proposal} was not applied"));
        }
        for (reason, proposal) in output.unknown_outcomes {
            self.record_given_up(id, &proposal, reason);
        }
        for reader in output.released_reads {
            let view = self.driver(id).publish();
            let needed = self.reads.get(&reader).expect("a known read");
            let applied = view.applied();
            let revision = view.revision();
            assert!(
                revision.0 >= *needed,
                "member {id} reads {reader} at revision {revision}, but {needed} was acknowledged before"
            );
            self.record(format_args!("{id}: reads {reader} at {applied}"));
        }
        if !output.failed_reads.is_empty() {
            self.record(format_args!("{id}: retries read {}", output.failed_reads.join(" ")));
            if self.driver(id).node().can_read() {
                let readers = output.failed_reads;
                self.driver(id).read_index(readers).expect("a leader");
            }
        }
    }

    /// The outcome is unknown, so the error must leave it open.
    fn record_given_up(&mut self, id: u64, proposal: &str, reason: Unavailable) {
        assert!(reason.leaves_outcome_open(), "{id} gave up on {proposal}: {reason}");
        self.record(format_args!("{id}: gave up on {proposal}: {reason}"));
    }

    fn record_outcome(&mut self, id: u64, proposal: &str, outcome: &CommandOutcome) {
        match outcome {
            Ok(response) => {
                if let (CommandResponse::Put(put), ["put", key, value]) =
                    (response, &proposal.split(' ').collect::<Vec<_>>()[..])
                {
                    let revision = put.header.as_ref().expect("a header").revision;
                    self.acknowledged.push(((*key).to_owned(), (*value).to_owned(), revision));
                }
                self.record(format_args!("{id}: {proposal} done"));
            }
            Err(rejected) => self.record(format_args!("{id}: {proposal} rejected: {rejected}")),
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        self.network.extend(messages);
    }

    /// Delivers at most `messages` messages from `from` to `to`, and the messages that they cause.
    /// 0 means any member.
    pub(super) fn deliver(&mut self, from: u64, to: u64, mut messages: usize) {
        let matches = |message: &Message| {
            (from == 0 || message.from == from) && (to == 0 || message.to == to)
        };
        while messages > 0
            && let Some(at) = self.network.iter().position(matches)
        {
            let message = self.network.remove(at).expect("it was found");
            self.deliver_one(message);
            messages -= 1;
        }
    }

    /// Delivers one message, unless its link is cut or the receiver is down.
    pub(super) fn deliver_one(&mut self, message: Message) {
        let from = message.from;
        let to = message.to;
        assert_accepted(&message);
        let is_lost = self.cuts.contains(&(from, to)) || !self.is_running(to);
        if message.get_msg_type() == MessageType::MsgSnapshot {
            let at = self.snapshots.iter().position(|(announced, _)| *announced == message);
            let view = at.map(|at| self.snapshots.remove(at).1);
            let index = Index(message.get_snapshot().get_metadata().index);
            let is_installed = !is_lost && view.is_some_and(|view| self.install(message, &view));
            self.reports.push((from, to, index, is_installed));
            if !self.delays_reports {
                self.report_snapshots();
            }
            return;
        }
        if is_lost {
            return;
        }
        self.driver(to).step(message).expect("a valid group");
        self.work(to);
    }

    /// Reports to the senders of snapshots whether they were installed.
    pub(super) fn report_snapshots(&mut self) {
        for (from, to, index, is_installed) in std::mem::take(&mut self.reports) {
            if self.is_running(from) {
                self.driver(from).report_snapshot(MemberId(to), index, is_installed);
                self.work(from);
            }
        }
    }

    /// Installs a snapshot if raft-rs wants it.
    fn install(&mut self, message: Message, view: &View) -> bool {
        let to = message.to;
        let index = message.get_snapshot().get_metadata().index;
        if !self.driver(to).node().wants_snapshot(&message) {
            self.driver(to).step(message).expect("a valid group");
            self.work(to);
            return false;
        }
        while self.finish_write(to) {}
        let disk = self.node(to).disk.clone();
        let opened = block_on(async {
            let mut import =
                urd_engine::EngineImport::begin(disk).await.expect("a disk that works");
            let mut export = view.export();
            while let Some(chunk) = export.next_chunk().expect("sound files") {
                import = import.write(&chunk).await.expect("a disk that works");
            }
            let incoming = import.finish().await.expect("a complete snapshot");
            incoming.install().await.expect("a disk that works")
        });
        let store = Store::open(opened).expect("a store");
        let running = self.running(to);
        running.driver.install_snapshot(message, store).expect("a wanted snapshot");
        self.record(format_args!("{to}: installed a snapshot at {index}"));
        self.work(to);
        true
    }

    /// Writes a checkpoint and removes the log before it.
    pub(super) fn checkpoint(&mut self, id: u64) {
        let disk = self.node(id).disk.clone();
        block_on(self.driver(id).write_checkpoint(&disk)).expect("a disk that works");
    }

    /// Removes applied entries from memory, as after many more puts.
    pub(super) fn shrink_window(&mut self, id: u64) {
        self.driver(id).remove_applied_entries();
    }

    /// One line for each member.
    pub(super) fn describe(&mut self) -> String {
        let mut text = String::new();
        for id in self.ids() {
            let line = if self.is_running(id) {
                let driver = self.driver(id);
                let role = match driver.node().leader() {
                    Some(leader) if leader == MemberId(id) => "leads".to_owned(),
                    Some(leader) => format!("follows {leader}"),
                    None => "has no leader".to_owned(),
                };
                let applied = driver.publish().applied();
                format!(
                    "{id} {role}, term {}, committed {}, applied {applied}",
                    driver.node().term(),
                    driver.node().committed()
                )
            } else {
                format!("{id} is down")
            };
            text.push_str(&line);
            text.push('\n');
        }
        text
    }

    /// The running processes that are members according to the leader. All running ones if there is
    /// no leader.
    fn members_running(&mut self) -> Vec<u64> {
        let running: Vec<u64> = self.ids().into_iter().filter(|id| self.is_running(*id)).collect();
        let leader = running.iter().copied().find(|id| self.driver(*id).node().leads());
        let Some(leader) = leader else { return running };
        let view = self.driver(leader).publish();
        let is_member = |id: &u64| view.members().get(MemberId(*id)).is_some();
        running.into_iter().filter(is_member).collect()
    }

    /// Checks that the running members have equal stores. Returns the index applied last.
    pub(super) fn check_equal(&mut self) -> Index {
        let running = self.members_running();
        let mut states = running.iter().map(|id| {
            let view = self.driver(*id).publish();
            (view.applied(), view.revision(), view.hash_kv(Revision(0)).unwrap().expect("a hash"))
        });
        let first = states.next().expect("a running member");
        for (other, id) in states.zip(&running[1..]) {
            assert_eq!(other, first, "member {id} differs from {}", running[0]);
        }
        first.0
    }

    /// Checks that the running members have all acknowledged puts and none of the refused ones.
    pub(super) fn check_acknowledged(&mut self) {
        let acknowledged = std::mem::take(&mut self.acknowledged);
        let refused = std::mem::take(&mut self.refused);
        for id in self.members_running() {
            let view = self.driver(id).publish();
            for_each_change(&view, Revision(2)..view.revision().next(), usize::MAX, |change| {
                let kv = event(&view, change, false).unwrap().kv.expect("each event has a key");
                let is_put =
                    |(key, value): &&(String, String)| kv.key == *key && kv.value == *value;
                let found = refused.iter().find(is_put);
                assert_eq!(found, None, "member {id} has a put that was refused");
                Ok(0)
            })
            .unwrap();
            for (key, value, revision) in &acknowledged {
                let request = RangeRequest {
                    key: Bytes::copy_from_slice(key.as_bytes()),
                    revision: *revision,
                    ..RangeRequest::default()
                };
                let found = view.range(&request).unwrap().expect("not compacted").kvs;
                let found: Vec<_> =
                    found.iter().map(|kv| (&kv.value[..], kv.mod_revision)).collect();
                assert_eq!(
                    found,
                    [(value.as_bytes(), *revision)],
                    "member {id}: put {key} {value} was acknowledged at revision {revision}"
                );
            }
        }
        self.acknowledged = acknowledged;
        self.refused = refused;
    }

    /// Ticks and delivers until there is a leader and all members have applied the same index.
    pub(super) fn settle(&mut self) {
        for _ in 0..200 {
            for id in self.ids() {
                if self.is_running(id) {
                    self.tick(id);
                }
            }
            self.deliver(0, 0, 10_000);
            let running = self.members_running();
            let applied: BTreeSet<Index> =
                running.iter().map(|id| self.driver(*id).publish().applied()).collect();
            let leads = running.iter().any(|id| self.driver(*id).node().leads());
            if leads && applied.len() == 1 && self.network.is_empty() {
                return;
            }
        }
        panic!("the group does not settle:\n{}", self.describe());
    }
}

//! A member with its disk in memory, and clusters of three members whose messages are recorded.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_lite::future::block_on;
use raft::eraftpb::{Message, MessageType};
use urd_base::ids::{Index, MemberId, Term};
use urd_member::raft::{Driver, DriverOptions, DriverOutput, Fatal, Flow, PendingLogWrite};
use urd_store::Store;
use urd_store::command::{Batch, BatchBuilder, Command};
use urd_wal::Log;
use urd_wal::disk::memory::MemoryDisk;

use super::piece::{SentFrame, local};
use crate::{FuzzOutcome, samples};

const BLOCK: u32 = 4096;
const SEGMENT_BYTES: u32 = 64 << 10;
const ELECTION_TICKS: usize = 6;
const REQUEST_TICKS: u64 = 30;
/// Number of turns after which the driver is in an endless loop.
const TURNS_MAX: usize = 10_000;

/// The member has ended.
pub(super) struct MemberEnded;

pub(super) struct FuzzedMember {
    id: u64,
    driver: Driver<MemoryDisk, u64, u64>,
    disk: MemoryDisk,
    writes: VecDeque<PendingLogWrite>,
    pub(super) holds_writes: bool,
    /// Messages that the member has sent.
    sent: Vec<Message>,
    proposals: u64,
    reads: usize,
    /// Whether it has installed a snapshot. Its files are then not on the disk.
    has_snapshot: bool,
}

impl FuzzedMember {
    /// Creates an initial member that has applied `commands`.
    pub(super) fn new(id: u64, commands: &[Command]) -> Self {
        Self::begin(id, |store| {
            store.bootstrap(&samples::members()).expect("the files are sound");
            for command in commands {
                samples::apply(store, std::slice::from_ref(command));
            }
        })
    }

    /// Creates a member that joins an existing cluster.
    pub(super) fn joining(id: u64) -> Self {
        Self::begin(id, |_| ())
    }

    fn begin(id: u64, with: impl FnOnce(&mut Store)) -> Self {
        let disk = MemoryDisk::new(BLOCK);
        let options = urd_wal::LogOptions { segment_bytes: SEGMENT_BYTES, salt: id };
        let (log, recovered) = block_on(Log::open(disk.clone(), options)).expect("a fresh log");
        let mut store = Store::new();
        with(&mut store);
        let options = DriverOptions {
            member: MemberId(id),
            election_ticks: ELECTION_TICKS,
            pre_vote: true,
            has_priority_zero: false,
            force_new_cluster: false,
            start_id: 1,
            request_ticks: REQUEST_TICKS,
            window_bytes: urd_base::limits::WINDOW_BYTES_MAX,
            window_entries: urd_base::limits::WINDOW_ENTRIES_MAX,
            catch_up: urd_member::raft::CatchUpLimits::of_entries(0),
            flow: Flow::default(),
        };
        let driver = Driver::open(&options, log, &recovered, store).expect("a driver");
        Self {
            id,
            driver,
            disk,
            writes: VecDeque::new(),
            holds_writes: false,
            sent: Vec::new(),
            proposals: 0,
            reads: 0,
            has_snapshot: false,
        }
    }

    pub(super) fn tick(&mut self) {
        let (_, again) = self.driver.tick();
        if !again.is_empty() {
            // Fails without a leader.
            self.driver.read_index(again).ok();
        }
    }

    /// Handles a raft message like the log shard.
    pub(super) fn step(
        &mut self,
        message: Message,
        outcome: &mut FuzzOutcome,
    ) -> Result<(), MemberEnded> {
        outcome.once(&format!("{:?}", message.get_msg_type()));
        let bytes = message.entries.iter().map(|entry| entry.data.len() + entry.context.len());
        if !message.entries.is_empty()
            && !self.driver.writer().has_space(message.entries.len(), bytes.sum())
        {
            outcome.once("no-space");
            return Ok(());
        }
        let is_for_leader = matches!(
            message.get_msg_type(),
            MessageType::MsgPropose | MessageType::MsgReadIndex | MessageType::MsgTransferLeader
        );
        if is_for_leader && self.driver.node().leader() != Some(MemberId(self.id)) {
            return Ok(());
        }
        let stepped = self.driver.step(message);
        end(stepped, outcome)
    }

    pub(super) fn put(&mut self, key: &[u8]) {
        let mut batch = BatchBuilder::default();
        let mut put = samples::put("", b"value", 0);
        put.key =
            if key.is_empty() { Bytes::from_static(b"k") } else { Bytes::copy_from_slice(key) };
        batch.append_command(&Command::Put(put));
        self.proposals += 1;
        if self.driver.node().can_propose() && self.driver.writer().has_space(1, batch.byte_len()) {
            // Fails without a leader.
            self.driver.propose(batch.finish(), self.proposals).ok();
        }
    }

    pub(super) fn read(&mut self) {
        self.proposals += 1;
        // Fails without a leader.
        self.driver.read_index(vec![self.proposals]).ok();
    }

    pub(super) fn hand_over(&mut self, to: u64) {
        if self.driver.node().leads() {
            self.driver.transfer_leader(MemberId(to));
        }
    }

    pub(super) fn change(&mut self) {
        let mut batch = BatchBuilder::default();
        let changes = samples::changes();
        batch.append_command(&changes[self.proposals as usize % changes.len()]);
        self.proposals += 1;
        let context = self.driver.register_change(&batch.finish(), self.proposals);
        if self.driver.propose_change(context.clone()).is_err() {
            self.driver.unregister_change(&context);
        }
    }

    pub(super) fn checkpoint(&mut self) {
        if self.has_snapshot || self.driver.writer().writes_in_flight() > 0 {
            return;
        }
        self.driver.publish();
        block_on(self.driver.write_checkpoint(&self.disk)).expect("a disk that works");
    }

    /// Installs a snapshot like the log shard. Only the index and the term of `message` matter; the
    /// contents are those of an empty cluster.
    pub(super) fn take_snapshot(
        &mut self,
        message: Message,
        outcome: &mut FuzzOutcome,
    ) -> Result<(), MemberEnded> {
        let metadata = message.get_snapshot().get_metadata();
        let index = Index(metadata.index);
        let term = Term(metadata.term);
        let mut store = samples::first_store();
        if index <= store.applied() || term < store.term() {
            outcome.once("old-snapshot");
            return Ok(());
        }
        store.apply(index, term, &Batch::default()).expect("the files are sound");
        store.publish();
        // The log shard also waits for its writes first.
        while self.finish_write() {}
        if !self.driver.node().wants_snapshot(&message) {
            outcome.once("not-wanted");
            let stepped = self.driver.step(message);
            return end(stepped, outcome);
        }
        outcome.once("wanted");
        self.has_snapshot = true;
        let installed = self.driver.install_snapshot(message, store);
        end(installed, outcome)
    }

    /// Runs the driver until it is idle. Completes its writes unless `holds_writes` is set.
    pub(super) fn work(&mut self, outcome: &mut FuzzOutcome) -> Result<(), MemberEnded> {
        for _ in 0..TURNS_MAX {
            if let Some(prepare) = self.driver.log().prepare() {
                let prepared = block_on(prepare.run());
                self.driver.log().finish_preparation(prepared).expect("a disk that works");
            }
            let mut output = DriverOutput::default();
            match self.driver.advance(&mut output) {
                Ok(true) => self.carry_out(output),
                Ok(false) if !self.holds_writes && self.finish_write() => {}
                Ok(false) => {
                    self.driver.publish();
                    return Ok(());
                }
                Err(fatal) => return end(Err(fatal), outcome),
            }
        }
        panic!("the driver is in an endless loop");
    }

    fn finish_write(&mut self) -> bool {
        let Some(write) = self.writes.pop_front() else { return false };
        let completed = block_on(write.done).expect("a disk that works");
        self.sent.extend(self.driver.write_completed(completed));
        true
    }

    fn carry_out(&mut self, output: DriverOutput<u64, u64>) {
        self.sent.extend(output.messages);
        for (message, _) in output.snapshots {
            // There is no receiver.
            let index = Index(message.get_snapshot().get_metadata().index);
            self.driver.report_snapshot(MemberId(message.to), index, false);
        }
        self.writes.extend(output.write);
        self.reads += output.released_reads.len();
        if !output.failed_reads.is_empty() && self.driver.node().can_read() {
            // Fails without a leader.
            self.driver.read_index(output.failed_reads).ok();
        }
    }

    pub(super) fn describe(&mut self, outcome: &mut FuzzOutcome) {
        let role = match self.driver.node().leader() {
            Some(leader) if leader.0 == self.id => "leads",
            Some(_) => "follows",
            None => "alone",
        };
        outcome.add_word(role);
        outcome.count("applied", self.driver.applied().0 as usize);
        outcome.count("last", self.driver.node().last_index().0 as usize);
        outcome.count("reads", self.reads);
        outcome.count("members", self.driver.members().len());
    }
}

fn end(result: Result<(), Fatal>, outcome: &mut FuzzOutcome) -> Result<(), MemberEnded> {
    result.map_err(|fatal| {
        outcome.add_word("FATAL");
        outcome.text(&fatal);
        MemberEnded
    })
}

/// A cluster of three members. Records the messages to member 1 and the events there.
struct Group {
    members: Vec<FuzzedMember>,
    recorded: Vec<SentFrame>,
}

impl Group {
    fn new() -> Self {
        let members = (1..=3).map(|id| FuzzedMember::new(id, &[])).collect();
        Self { members, recorded: Vec::new() }
    }

    fn member(&mut self, id: u64) -> &mut FuzzedMember {
        &mut self.members[id as usize - 1]
    }

    fn tick(&mut self, id: u64) {
        if id == 1 {
            self.recorded.push(SentFrame::ticks(1));
        }
        self.member(id).tick();
        self.deliver();
    }

    /// Causes an event at a member.
    fn happen(&mut self, id: u64, kind: u8) {
        if id == 1 {
            self.recorded.push(SentFrame::happening(kind, b"\x02"));
        }
        let member = self.member(id);
        match kind {
            local::PUT => member.put(b"key"),
            local::READ => member.read(),
            local::HAND_OVER => member.hand_over(2),
            local::HOLD_WRITES => member.holds_writes = true,
            local::LET_WRITES => member.holds_writes = false,
            local::CHECKPOINT => member.checkpoint(),
            _ => member.change(),
        }
        self.deliver();
    }

    /// Delivers all messages.
    fn deliver(&mut self) {
        let mut outcome = FuzzOutcome::default();
        loop {
            let mut messages = Vec::new();
            for member in &mut self.members {
                assert!(member.work(&mut outcome).is_ok(), "a valid cluster: {outcome}");
                messages.append(&mut member.sent);
            }
            if messages.is_empty() {
                return;
            }
            for message in messages {
                if message.to == 1 {
                    self.recorded.push(SentFrame::message(&message));
                }
                let to = (message.to as usize).checked_sub(1);
                if let Some(member) = to.and_then(|to| self.members.get_mut(to)) {
                    assert!(
                        member.step(message, &mut outcome).is_ok(),
                        "a valid cluster: {outcome}"
                    );
                }
            }
        }
    }
}

/// Returns recorded inputs.
pub(super) fn conversations() -> Vec<Vec<SentFrame>> {
    let mut all = Vec::new();
    for first in 1..=3 {
        let mut group = Group::new();
        for _ in 0..3 * ELECTION_TICKS {
            group.tick(first);
        }
        all.push(group.recorded.clone());
        for id in 1..=3 {
            group.happen(id, local::PUT);
            group.happen(id, local::READ);
        }
        all.push(group.recorded.clone());
        group.happen(1, local::CHECKPOINT);
        group.happen(first, local::CHANGE);
        group.happen(first, local::HAND_OVER);
        group.tick(first);
        group.happen(2, local::PUT);
        all.push(group.recorded.clone());
        // Another member leads, and has entries that the old leader lacks.
        group.happen(1, local::HOLD_WRITES);
        for _ in 0..3 * ELECTION_TICKS {
            group.tick(1 + first % 3);
        }
        group.happen(1 + first % 3, local::PUT);
        group.happen(1, local::LET_WRITES);
        group.tick(1 + first % 3);
        all.push(group.recorded);
    }
    all
}

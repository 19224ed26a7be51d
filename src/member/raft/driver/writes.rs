//! Writes to the log that are in flight, and messages that wait for them.

use std::collections::VecDeque;

use raft::eraftpb::{HardState, Message, MessageType};
use urd_base::ids::Index;
use urd_wal::WriteNumber;

/// Log writes in flight, each with the messages that may leave once it is durable.
#[derive(Default)]
pub(super) struct LogWrites {
    /// Invariant: the numbers of writes and `Ready`s never decrease.
    in_flight: VecDeque<InFlight>,
    newest: WriteNumber,
    /// The tick of the newest write.
    newest_tick: u64,
    /// The last write that is durable together with all writes before it.
    durable: WriteNumber,
    /// The newest hard state, if no write contains it.
    unwritten: Option<HardState>,
    /// Term and vote of the newest hard state.
    vote: (u64, u64),
}

/// A `Ready` that is not durable, or a sync marker.
struct InFlight {
    /// The write with the `Ready`'s data, or the previous write if the `Ready` has nothing to write.
    write: WriteNumber,
    /// raft-rs' number of the `Ready`. A sync marker has none.
    ready: Option<u64>,
    /// Whether the write contains a new term or vote.
    has_vote: bool,
    /// Messages to send once the write is durable.
    messages: Vec<Message>,
}

impl LogWrites {
    /// `durable` is the hard state in the log.
    pub(super) fn new(durable: &HardState) -> Self {
        Self { vote: (durable.term, durable.vote), ..Self::default() }
    }

    pub(super) fn newest(&self) -> WriteNumber {
        self.newest
    }

    pub(super) fn durable(&self) -> WriteNumber {
        self.durable
    }

    /// The oldest write in flight.
    pub(super) fn oldest(&self) -> Option<WriteNumber> {
        self.in_flight.front().map(|it| it.write)
    }

    pub(super) fn len(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Number of ticks since the newest write.
    pub(super) fn idle_ticks(&self, now: u64) -> u64 {
        now.saturating_sub(self.newest_tick)
    }

    /// Sets a new hard state for the next write. Returns whether its term or vote is new.
    pub(super) fn set_hard_state(&mut self, state: &HardState) -> bool {
        self.unwritten = Some(state.clone());
        let vote = (state.term, state.vote);
        let former = std::mem::replace(&mut self.vote, vote);
        assert!(vote.0 >= former.0, "invariant: the term never decreases: {former:?} to {vote:?}");
        assert!(
            vote.0 > former.0 || former.1 == 0 || former == vote,
            "invariant: a member votes once in a term: {former:?} to {vote:?}"
        );
        former != vote
    }

    pub(super) fn has_unwritten_hard_state(&self) -> bool {
        self.unwritten.is_some()
    }

    /// The hard state for a write that begins now.
    pub(super) fn take_hard_state(&mut self) -> Option<HardState> {
        self.unwritten.take()
    }

    /// Records that `write` has begun at the tick `now`.
    pub(super) fn begin(&mut self, write: WriteNumber, now: u64) {
        assert!(write >= self.newest, "invariant: writes begin in the order of their numbers");
        (self.newest, self.newest_tick) = (write, now);
    }

    /// Adds a `Ready` that is durable with the newest write. Its `messages` wait for that.
    pub(super) fn push_ready(&mut self, ready: u64, has_vote: bool, messages: Vec<Message>) {
        debug_assert!(
            self.newest > self.durable,
            "invariant: a `Ready` waits for a write in flight"
        );
        let (write, ready) = (self.newest, Some(ready));
        self.in_flight.push_back(InFlight { write, ready, has_vote, messages });
    }

    /// Adds the newest write, which is a sync marker.
    pub(super) fn push_marker(&mut self) {
        let (write, messages) = (self.newest, Vec::new());
        self.in_flight.push_back(InFlight { write, ready: None, has_vote: false, messages });
    }

    /// Sends `message` only once `write`, which is in flight, is durable.
    pub(super) fn hold(&mut self, write: WriteNumber, message: Message) {
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        assert!(
            !is_snapshot,
            "invariant: a follower needs a snapshot after a response in this term"
        );
        // Attach the message to no later write, or newer messages would overtake it.
        let awaited = self.in_flight.iter_mut().rfind(|it| it.write <= write);
        awaited.expect("invariant: the write is in flight").messages.push(message);
    }

    /// Records that all writes up to `durable` are durable. Returns the number of the last `Ready` that became durable, and the
    /// messages to send.
    pub(super) fn complete(&mut self, durable: WriteNumber) -> (Option<u64>, Vec<Message>) {
        assert!(durable >= self.durable, "invariant: a durable write stays durable");
        debug_assert!(durable <= self.newest, "invariant: only the driver writes to its log");
        self.durable = durable;
        let (mut ready, mut messages) = (None, Vec::new());
        while let Some(done) = self.in_flight.pop_front_if(|it| it.write <= durable) {
            ready = done.ready.or(ready);
            messages.extend(done.messages);
        }
        (ready, messages)
    }

    /// The newest write in flight that contains a new term or vote.
    pub(super) fn vote_in_flight(&self) -> Option<WriteNumber> {
        self.in_flight.iter().rfind(|it| it.has_vote).map(|it| it.write)
    }

    /// Whether `vote`, a term with this member's vote, is durable.
    pub(super) fn is_vote_durable(&self, vote: (u64, u64)) -> bool {
        self.vote == vote && self.vote_in_flight().is_none()
    }
}

/// Writes in flight that delay messages which raft-rs wants to send at once.
#[derive(Clone, Copy)]
pub(super) struct Barriers {
    /// The write with the newest term or vote.
    pub(super) vote: Option<WriteNumber>,
    /// A committed membership change, and the write that records its commit.
    pub(super) change: Option<(Index, WriteNumber)>,
}

impl Barriers {
    /// The write that must be durable before `message` is sent.
    pub(super) fn of(self, message: &Message) -> Option<WriteNumber> {
        let vote = self.vote.filter(|_| !is_independent(message, true));
        let change = self.change.filter(|(change, _)| reports_commit(message, *change));
        vote.max(change.map(|(_, write)| write))
    }

    /// Whether a follower may send `message` before its own writes are durable.
    pub(super) fn lets_pass(self, message: &Message) -> bool {
        is_independent(message, self.vote.is_some()) && self.of(message).is_none()
    }
}

/// Whether a message does not depend on this member's log. A heartbeat response only depends on the term.
fn is_independent(message: &Message, is_vote_in_flight: bool) -> bool {
    match message.get_msg_type() {
        MessageType::MsgPropose | MessageType::MsgReadIndex => true,
        MessageType::MsgHeartbeatResponse => !is_vote_in_flight,
        _ => false,
    }
}

/// Whether the receiver of a message learns that the entry at `index` is committed.
fn reports_commit(message: &Message, index: Index) -> bool {
    use MessageType::{
        MsgAppend, MsgHeartbeat, MsgHeartbeatResponse, MsgReadIndexResp, MsgRequestPreVoteResponse,
        MsgRequestVoteResponse,
    };
    let committed = match message.get_msg_type() {
        MsgAppend
        | MsgHeartbeat
        | MsgHeartbeatResponse
        | MsgRequestPreVoteResponse
        | MsgRequestVoteResponse => message.commit,
        // The receiver's raft-rs treats the read index as committed.
        MsgReadIndexResp => message.index,
        _ => return false,
    };
    committed >= index.0
}

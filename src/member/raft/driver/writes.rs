//! The log, its writes in flight, and messages that wait for them.

use std::collections::VecDeque;

use raft::eraftpb::{Entry, HardState, Message, MessageType};
use urd_base::coverage::RarePath;
use urd_base::ids::{Index, MemberId, Term};
use urd_base::limits;
use urd_wal::disk::Disk;
use urd_wal::{AcceptedWrite, CloseError, CompletedWrite, Log, WriteError, WriteNumber};

use crate::raft::entry;
use crate::raft::fatal::Fatal;
use crate::raft::output::PendingLogWrite;
use crate::raft::pending::ProposalId;

/// Raft ticks without a log write after which a sync marker is written; equal to the default
/// election timeout. With fewer, a marker would follow each put of a client that writes only now
/// and then, and double the disk writes.
pub(crate) const SYNC_MARKER_TICKS: u64 = 10;
/// Upper bound of the bytes that a raft entry takes in the write-ahead log in addition to its data.
const ENTRY_HEAD_BYTES: usize = entry::HEAD_BYTES + ProposalId::BYTES + urd_wal::ENTRY_BYTES;

// The entries of one raft message must fit in an empty log segment, or its receiver would wait for
// space forever. 1 MiB is allowed for the segment's own overhead.
const _: () = assert!(
    limits::PEER_ENTRIES_PER_MESSAGE_MAX * ENTRY_HEAD_BYTES
        + limits::PEER_MESSAGE_BYTES_MAX
        + (1 << 20)
        <= limits::SEGMENT_BYTES as usize
);

/// The log and its writes in flight, each with the messages that may leave once it is durable.
pub struct LogWriter<D: Disk> {
    pub(super) log: Log<D>,
    /// The `Ready`s and sync markers that are not durable. Invariant: their write and `Ready`
    /// numbers never decrease.
    in_flight: VecDeque<InFlight>,
    newest_write: WriteNumber,
    newest_write_tick: u64,
    /// The last write that is durable together with all writes before it.
    durable_write: WriteNumber,
    /// The raft hard state to include in the next log write. `None` if the newest one is already
    /// written or in flight.
    unwritten_hard_state: Option<HardState>,
    /// From the newest hard state, durable or not.
    term_and_vote: (u64, u64),
}

/// A `Ready` that is not durable, or a sync marker.
struct InFlight {
    /// The write with this `Ready`'s data, or the previous one if it has nothing to write.
    write: WriteNumber,
    /// `None` for a sync marker.
    ready_number: Option<u64>,
    has_new_term_or_vote: bool,
    /// Messages to send once the write is durable.
    messages: Vec<Message>,
}

impl<D: Disk> LogWriter<D> {
    /// `hard_state` must be the last one in `log`.
    pub(super) fn new(log: Log<D>, hard_state: &HardState) -> Self {
        Self {
            log,
            in_flight: VecDeque::new(),
            newest_write: WriteNumber(0),
            newest_write_tick: 0,
            durable_write: WriteNumber(0),
            unwritten_hard_state: None,
            term_and_vote: (hard_state.term, hard_state.vote),
        }
    }

    pub fn log(&self) -> &Log<D> {
        &self.log
    }

    /// Whether the log has space for entries with `bytes` of data in total. If not, retry after a
    /// segment was prepared.
    pub fn has_space(&self, entries: usize, bytes: usize) -> bool {
        self.log.has_space(entries * ENTRY_HEAD_BYTES + bytes)
    }

    pub(crate) fn has_space_for_entry(&self, bytes: usize) -> bool {
        self.log.has_space(ENTRY_HEAD_BYTES + bytes)
    }

    /// Number of `Ready`s and sync markers that are not durable.
    pub fn writes_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn newest_write(&self) -> WriteNumber {
        self.newest_write
    }

    pub(super) fn durable_write(&self) -> WriteNumber {
        self.durable_write
    }

    pub(crate) fn oldest_write(&self) -> Option<WriteNumber> {
        self.in_flight.front().map(|it| it.write)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Sets a new hard state for the next write. Returns whether its term or vote is new.
    pub(super) fn set_hard_state(&mut self, state: &HardState) -> bool {
        self.unwritten_hard_state = Some(state.clone());
        let term_and_vote = (state.term, state.vote);
        let former @ (former_term, former_vote) =
            std::mem::replace(&mut self.term_and_vote, term_and_vote);
        assert!(
            state.term >= former_term,
            "invariant: the term never decreases: {former:?} to {term_and_vote:?}"
        );
        assert!(
            state.term > former_term || former_vote == 0 || former == term_and_vote,
            "invariant: a member votes once in a term: {former:?} to {term_and_vote:?}"
        );
        former != term_and_vote
    }

    pub(super) fn has_unwritten_hard_state(&self) -> bool {
        self.unwritten_hard_state.is_some()
    }

    /// Starts a log write of `entries` and any unwritten hard state at `now_tick`. `None` without
    /// entries, unless `must_write`.
    pub(super) fn append(
        &mut self,
        entries: &[Entry],
        must_write: bool,
        now_tick: u64,
    ) -> Result<Option<PendingLogWrite>, Fatal> {
        if entries.is_empty() && !must_write {
            return Ok(None);
        }
        let hard_state = self.unwritten_hard_state.take().map(|it| entry::encode_hard_state(&it));
        let heads: Vec<Vec<u8>> = entries.iter().map(entry::encode_head).collect();
        let records: Vec<urd_wal::NewEntry<'_>> = entries
            .iter()
            .zip(&heads)
            .map(|(entry, head)| urd_wal::NewEntry {
                index: entry.index,
                payload: [head, &entry.data],
            })
            .collect();
        let hard_state = hard_state.as_ref().map(|bytes| &bytes[..]);
        let write = self.log.append(hard_state, &records)?;
        self.record_write_begun(write.number, now_tick);
        let bytes = entries.iter().map(|entry| entry.data.len()).sum();
        Ok(Some(PendingLogWrite { bytes, done: Box::pin(write.done) }))
    }

    /// Starts a sync marker once the log is idle. Without it, recovery would take damage to the
    /// last write for a torn write, and cut it off.
    ///
    /// With `writes_commit`, it first writes the commit index if the log lacks it, so that a forced
    /// recovery need not treat the last writes as unconfirmed.
    pub(super) fn write_sync_marker(
        &mut self,
        now_tick: u64,
        writes_commit: bool,
    ) -> Option<PendingLogWrite> {
        if now_tick.saturating_sub(self.newest_write_tick) < SYNC_MARKER_TICKS || !self.is_idle() {
            return None;
        }
        // `has_space` keeps this out of the space that is reserved for votes.
        if let Some(state) = self.unwritten_hard_state.as_ref().filter(|_| writes_commit)
            && self.log.has_space(entry::HARD_STATE_BYTES)
            && let Ok(write) = self.log.append(Some(&entry::encode_hard_state(state)), &[])
        {
            self.unwritten_hard_state = None;
            return Some(self.track_marker(write, now_tick));
        }
        // The log gives none if it ends with a marker already, or cannot write now.
        let marker = self.log.sync_marker()?;
        Some(self.track_marker(marker, now_tick))
    }

    /// `None` if a write is in flight already, or none is possible.
    pub(super) fn write_probe(&mut self, now_tick: u64) -> Option<PendingLogWrite> {
        let marker = self.log.probe()?;
        Some(self.track_marker(marker, now_tick))
    }

    fn track_marker(
        &mut self,
        marker: AcceptedWrite<impl Future<Output = Result<CompletedWrite, WriteError>> + 'static>,
        now_tick: u64,
    ) -> PendingLogWrite {
        self.record_write_begun(marker.number, now_tick);
        self.in_flight.push_back(InFlight {
            write: marker.number,
            ready_number: None,
            has_new_term_or_vote: false,
            messages: Vec::new(),
        });
        // `bytes` counts only the data of entries, and a marker has none.
        PendingLogWrite { bytes: 0, done: Box::pin(marker.done) }
    }

    fn record_write_begun(&mut self, write: WriteNumber, now_tick: u64) {
        assert!(
            write >= self.newest_write,
            "invariant: writes begin in the order of their numbers"
        );
        self.newest_write = write;
        self.newest_write_tick = now_tick;
    }

    /// Makes a `Ready` and its `messages` wait for the newest write.
    pub(super) fn push_ready(
        &mut self,
        ready_number: u64,
        has_new_term_or_vote: bool,
        messages: Vec<Message>,
    ) {
        debug_assert!(
            self.newest_write > self.durable_write,
            "invariant: a `Ready` waits for a write in flight"
        );
        let write = self.newest_write;
        let ready_number = Some(ready_number);
        self.in_flight.push_back(InFlight { write, ready_number, has_new_term_or_vote, messages });
    }

    /// Holds back a raft message until the log write `write`, which must be in flight, is durable.
    pub(super) fn hold(&mut self, write: WriteNumber, message: Message) {
        RarePath::HeldMessage.mark_test_coverage();
        // A held `MsgSnapshot` would later be sent without its data. None has to wait: raft-rs
        // sends one only to a follower that has responded in this term, and by then the leader's
        // vote is durable.
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        assert!(!is_snapshot, "invariant: a snapshot never waits for a log write");
        // Several `Ready`s may wait for one write. Queue the message with the last of them, to keep
        // the order of messages.
        let awaited = self.in_flight.iter_mut().rfind(|it| it.write == write);
        awaited.expect("invariant: the write is in flight").messages.push(message);
    }

    /// Records a completed write. Returns the number of the last `Ready` that became durable, and
    /// the messages to send.
    pub(super) fn complete(&mut self, completed: CompletedWrite) -> (Option<u64>, Vec<Message>) {
        // Writes may complete out of order. This is the last one that is durable together with all
        // before it.
        let durable_write = self.log.finish_write(completed);
        assert!(durable_write >= self.durable_write, "invariant: a durable write stays durable");
        debug_assert!(
            durable_write <= self.newest_write,
            "invariant: only the driver writes to its log"
        );
        self.durable_write = durable_write;
        let mut last_durable_ready = None;
        let mut messages = Vec::new();
        while let Some(done) = self.in_flight.pop_front_if(|it| it.write <= durable_write) {
            last_durable_ready = done.ready_number.or(last_durable_ready);
            messages.extend(done.messages);
        }
        (last_durable_ready, messages)
    }

    /// The newest write in flight that contains a new term or vote.
    pub(super) fn vote_in_flight(&self) -> Option<WriteNumber> {
        self.in_flight.iter().rfind(|it| it.has_new_term_or_vote).map(|it| it.write)
    }

    /// Whether this member's newest vote is the one for `candidate` in `term`, and is durable.
    pub(super) fn is_vote_durable(&self, term: Term, candidate: MemberId) -> bool {
        self.term_and_vote == (term.0, candidate.0) && self.vote_in_flight().is_none()
    }

    /// Closes the log. With `writes_commit`, first writes the hard state if the log lacks it.
    pub(super) async fn close(self, writes_commit: bool) -> Result<(), CloseError> {
        // A full disk may refuse the hard state. That does no harm: a crash also leaves an older
        // commit index.
        match self.unwritten_hard_state {
            Some(state) if writes_commit => {
                self.log.close_with(Some(&entry::encode_hard_state(&state))).await
            }
            _ => self.log.close().await,
        }
    }
}

/// Writes in flight that delay messages which raft-rs wants to send at once.
#[derive(Clone, Copy)]
pub(super) struct Barriers {
    /// The log write in flight that has the newest term or vote. Messages that depend on either
    /// wait for it.
    pub(super) vote_write: Option<WriteNumber>,
    /// The index of a committed membership change, and the log write in flight that records its
    /// commit. Messages from which a peer would learn of the commit wait for that write.
    pub(super) membership_commit: Option<(Index, WriteNumber)>,
}

impl Barriers {
    /// The write that must be durable before `message` is sent, if any.
    pub(super) fn awaited_write(self, message: &Message) -> Option<WriteNumber> {
        let vote_write = if is_forwarded_request(message) { None } else { self.vote_write };
        let membership_commit =
            self.membership_commit.filter(|(index, _)| reports_commit(message, *index));
        vote_write.max(membership_commit.map(|(_, write)| write))
    }

    /// If `message` is a heartbeat or its response, and waits only because it reports the commit of
    /// a membership change, returns a copy with an older commit index that can be sent at once.
    /// Otherwise a slow disk would look like a lost member.
    pub(super) fn early_heartbeat(self, message: &Message) -> Option<Message> {
        use MessageType::{MsgHeartbeat, MsgHeartbeatResponse};
        let (change, _) = self.membership_commit?;
        let is_heartbeat = matches!(message.get_msg_type(), MsgHeartbeat | MsgHeartbeatResponse);
        if !is_heartbeat || self.vote_write.is_some() || !reports_commit(message, change) {
            return None;
        }
        Some(Message { commit: change.0 - 1, ..message.clone() })
    }

    /// Whether a follower may send this raft message at once, without waiting for its log writes in
    /// flight.
    pub(super) fn may_send_now(self, message: &Message) -> bool {
        // These messages acknowledge no entries.
        let needs_no_entries = is_forwarded_request(message)
            || message.get_msg_type() == MessageType::MsgHeartbeatResponse;
        needs_no_entries && self.awaited_write(message).is_none()
    }
}

/// Whether `message` is a request that a follower forwards to its leader. It promises nothing about
/// the sender's log or vote.
fn is_forwarded_request(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgPropose | MessageType::MsgReadIndex)
}

/// Whether `message` would tell its receiver that `index` is committed.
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
        // A read index response counts as reporting a commit index: the receiver's raft-rs treats
        // its index as committed.
        MsgReadIndexResp => message.index,
        // Vote requests and append responses have a commit index too, but wait for all writes in
        // flight anyway. A snapshot has only applied entries, and a membership change is applied
        // after its commit is durable.
        _ => return false,
    };
    committed >= index.0
}

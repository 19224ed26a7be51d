//! Tests for the behaviour of raft-rs on which Urd relies although its API does not promise it. The
//! comment of each test names the code that depends on it.
//!
//! Checked against raft-rs 0.7.0. If a test fails after an update of the crate, change the code
//! that its comment names before the test.

use std::path::Path;

use bytes::Bytes;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeV2, ConfState, Entry, HardState, Message, MessageType,
};
use raft::{Progress, RawNode, ReadState, StateRole};
use urd_base::ids::{Index, Term};

use super::window::EntryWindow;

const CHECKED_VERSION: &str = "0.7.0";

/// Index and term of the log's first entry, which all members have.
const APPLIED_AT_START: (u64, u64) = (1, 1);
const ELECTION_TICKS: usize = 10;

/// A test member with the id 1, which runs raft-rs without Urd's driver.
struct RawMember {
    node: RawNode<EntryWindow>,
}

/// The parts of a `Ready` that the tests examine.
struct TakenReady {
    number: u64,
    /// Messages that may be sent before the `Ready` is durable.
    messages: Vec<Message>,
    committed: Vec<Entry>,
    read_states: Vec<ReadState>,
}

impl RawMember {
    fn new(voters: &[u64], learners: &[u64]) -> Self {
        let hard_state = HardState {
            term: APPLIED_AT_START.1,
            commit: APPLIED_AT_START.0,
            ..HardState::default()
        };
        let mut window = EntryWindow::new(Index(APPLIED_AT_START.0), Term(APPLIED_AT_START.1));
        window.set_initial_state(hard_state, conf(voters, learners));
        let config = raft::Config {
            id: 1,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: 1,
            applied: APPLIED_AT_START.0,
            check_quorum: true,
            ..raft::Config::default()
        };
        let node = RawNode::new(&config, window, &super::logging::logger()).unwrap();
        Self { node }
    }

    /// The leader of voters 1 to 3, after it has committed an entry of its term with voter 2.
    fn leader() -> Self {
        let mut leader = Self::elected();
        leader.persist_ready();
        let last = leader.node.raft.raft_log.last_index();
        leader.step(Message { index: last, ..message_from_2(MessageType::MsgAppendResponse) });
        leader.persist_ready();
        leader
    }

    /// The newly elected leader of voters 1 to 3, before it has committed an entry in its term.
    fn elected() -> Self {
        let mut member = Self::new(&[1, 2, 3], &[]);
        member.node.campaign().unwrap();
        member.persist_ready();
        member.step(message_from_2(MessageType::MsgRequestVoteResponse));
        assert_eq!(member.node.raft.state, StateRole::Leader);
        member
    }

    /// Steps `message` with its term set to this member's current term.
    fn step(&mut self, message: Message) {
        let term = self.node.raft.term;
        self.node.step(Message { term, ..message }).unwrap();
    }

    fn take_ready_without_persisting(&mut self) -> TakenReady {
        let mut ready = self.node.ready();
        self.node.mut_store().append(ready.entries());
        let taken = TakenReady {
            number: ready.number(),
            messages: ready.take_messages(),
            committed: ready.take_committed_entries(),
            read_states: ready.take_read_states(),
        };
        self.node.advance_append_async(ready);
        taken
    }

    fn persist_ready(&mut self) -> TakenReady {
        let taken = self.take_ready_without_persisting();
        self.node.on_persist_ready(taken.number);
        taken
    }

    fn progress(&mut self, member: u64) -> &mut Progress {
        self.node.raft.mut_prs().get_mut(member).unwrap()
    }

    fn queued(&self, message_type: MessageType) -> usize {
        let messages = self.node.raft.msgs.iter();
        messages.filter(|message| message.get_msg_type() == message_type).count()
    }
}

fn conf(voters: &[u64], learners: &[u64]) -> ConfState {
    ConfState { voters: voters.to_vec(), learners: learners.to_vec(), ..ConfState::default() }
}

fn message_from_2(message_type: MessageType) -> Message {
    let mut message = Message { from: 2, to: 1, ..Message::default() };
    message.set_msg_type(message_type);
    message
}

fn entry(index: u64, term: u64) -> Entry {
    Entry { index, term, ..Entry::default() }
}

#[test]
fn the_version_was_checked() {
    let lock = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../Cargo.lock");
    let locked = std::fs::read_to_string(lock).unwrap();
    assert!(
        locked.contains(&format!("name = \"raft\"\nversion = \"{CHECKED_VERSION}\"")),
        "raft-rs was updated. Run the tests of this file and the simulator, read raft-rs' changes of `Raft::step`, \
         `RawNode::ready` and `RaftLog`, and then change CHECKED_VERSION."
    );
}

/// Urd's driver applies committed entries unchecked, relying on raft-rs to return only those that
/// are durable on this member.
#[test]
fn committed_entries_come_only_once_they_are_durable_here() {
    let mut leader = RawMember::leader();
    leader.node.propose(Vec::new(), b"data".to_vec()).unwrap();
    let taken = leader.take_ready_without_persisting();
    let last = leader.node.raft.raft_log.last_index();
    for from in [2, 3] {
        leader.step(Message {
            from,
            index: last,
            ..message_from_2(MessageType::MsgAppendResponse)
        });
    }
    assert_eq!(leader.node.raft.raft_log.committed, last);
    assert!(leader.take_ready_without_persisting().committed.is_empty());
    leader.node.on_persist_ready(taken.number);
    assert_eq!(leader.take_ready_without_persisting().committed.last().unwrap().index, last);
}

/// Urd's driver overwrites raft-rs' random election timeout after each step and tick, so that a
/// seed reproduces a simulation.
#[test]
fn an_election_begins_after_the_timeout_that_was_set() {
    let mut member = RawMember::new(&[1, 2, 3], &[]);
    let timeout = ELECTION_TICKS + 3;
    member.node.raft.set_randomized_election_timeout(timeout);
    for _ in 1..timeout {
        member.node.tick();
    }
    assert_eq!(member.node.raft.state, StateRole::Follower);
    member.node.tick();
    assert_eq!(member.node.raft.state, StateRole::Candidate);
}

/// raft-rs keeps a deposed leader's unsent messages. So Urd's driver drops the `MsgSnapshot`s among
/// them, which may be outdated.
#[test]
fn messages_of_an_earlier_leadership_stay_queued() {
    let mut leader = RawMember::leader();
    leader.node.propose(Vec::new(), b"data".to_vec()).unwrap();
    let appends = leader.queued(MessageType::MsgAppend);
    let term = leader.node.raft.term + 1;
    assert!(appends > 0);
    leader.node.step(Message { term, ..message_from_2(MessageType::MsgHeartbeat) }).unwrap();
    assert_eq!(leader.node.raft.state, StateRole::Follower);
    assert_eq!(leader.queued(MessageType::MsgAppend), appends);
}

/// `Driver::forget_leader` relies on this.
#[test]
fn a_follower_without_a_leader_grants_pre_votes_and_keeps_its_term() {
    let mut member = RawMember::new(&[1, 2, 3], &[]);
    member.step(message_from_2(MessageType::MsgHeartbeat));
    member.persist_ready();
    let (index, term) = APPLIED_AT_START;
    let request = message_from_2(MessageType::MsgRequestPreVote);
    let request = Message { from: 3, term: term + 1, index, log_term: term, ..request };
    member.node.step(request.clone()).unwrap();
    assert_eq!(member.queued(MessageType::MsgRequestPreVoteResponse), 0);
    member.node.raft.leader_id = raft::INVALID_ID;
    member.node.step(request).unwrap();
    assert!(member.node.raft.msgs.iter().map(|it| it.reject).eq([false]));
    member.step(message_from_2(MessageType::MsgHeartbeat));
    assert_eq!((member.node.raft.term, member.node.raft.leader_id), (term, 2));
}

/// `Driver::write_term_nonce` changes a new leader's empty entry and the queued appends.
#[test]
fn the_first_entry_of_a_term_can_be_changed_until_the_next_ready() {
    let raft = &RawMember::elected().node.raft;
    let first = Entry { index: APPLIED_AT_START.0 + 1, term: raft.term, ..Entry::default() };
    assert_eq!(raft.raft_log.unstable.entries, std::slice::from_ref(&first));
    assert!(raft.msgs.iter().all(|append| append.entries.last() == Some(&first)));
    // The driver then adds the data's length to `entries_size`. That must match raft-rs' own
    // measure of the changed entry.
    let full = Entry { data: vec![0; 10].into(), ..first };
    let size = raft::util::entry_approximate_size(&full);
    assert_eq!(raft.raft_log.unstable.entries_size + 10, size);
}

/// raft-rs alone would send these appends too early. So Urd's driver holds them back until the vote
/// is durable.
#[test]
fn a_sole_voter_sends_appends_before_its_vote_is_durable() {
    let mut member = RawMember::new(&[1], &[2]);
    member.node.campaign().unwrap();
    assert_eq!(member.node.raft.state, StateRole::Leader);
    let taken = member.take_ready_without_persisting();
    assert!(taken.messages.iter().any(|it| it.get_msg_type() == MessageType::MsgAppend));
}

/// raft-rs' `become_leader` asserts that the last index equals the persisted one. So the driver
/// keeps a sole voter from campaigning until all of its entries are durable.
#[test]
#[should_panic(expected = "left == right")]
fn a_sole_voter_that_campaigns_with_entries_that_are_not_durable_panics() {
    let mut leader = RawMember::new(&[1], &[]);
    leader.node.campaign().unwrap();
    leader.take_ready_without_persisting();
    // The first campaign has left an entry that is not durable. Force a second one: a higher term
    // makes the leader step down, and `MsgTimeoutNow` from any sender makes it campaign.
    let term = leader.node.raft.term + 1;
    leader.node.step(Message { term, ..message_from_2(MessageType::MsgTimeoutNow) }).ok();
}

/// The driver keeps a member from campaigning until raft-rs knows that an installed snapshot is
/// durable.
#[test]
#[should_panic(expected = "unexpected error getting unapplied entries")]
fn a_campaign_after_a_snapshot_that_is_not_durable_panics() {
    let mut member = RawMember::new(&[1, 2], &[]);
    member.node.step(snapshot(9, 2, conf(&[1, 2], &[]))).unwrap();
    member.node.mut_store().restart(Index(9), Term(2));
    member.take_ready_without_persisting();
    member.node.campaign().ok();
}

/// Pins the rule by which raft-rs accepts a snapshot, here on member 1. `RaftNode::wants_snapshot`
/// has a copy of that rule, since Urd replaces the store's files before raft-rs decides.
#[test]
fn a_snapshot_is_installed_unless_this_member_has_its_entry_or_is_not_in_its_configuration() {
    let both = || conf(&[1, 2], &[]);
    for (at, conf, is_installed) in [
        ((9, 2), both(), true),
        ((4, 3), both(), true),
        ((4, 2), both(), false),
        (APPLIED_AT_START, both(), false),
        ((9, 2), conf(&[2], &[]), false),
    ] {
        let mut member = RawMember::new(&[1, 2], &[]);
        let mut append = Message { term: 2, ..message_from_2(MessageType::MsgAppend) };
        (append.index, append.log_term) = APPLIED_AT_START;
        append.set_entries((2..=5).map(|index| entry(index, 2)).collect());
        member.node.step(append).unwrap();
        member.persist_ready();
        let (index, term) = at;
        member.node.step(snapshot(index, term, conf)).unwrap();
        assert_eq!(member.node.snap().is_some(), is_installed, "{at:?}");
    }
}

/// A test message with a snapshot whose last entry has `index` and `term`. Its sender leads in term
/// 3, which no test's entries exceed.
fn snapshot(index: u64, term: u64, conf: ConfState) -> Message {
    let mut message = Message { term: 3, ..message_from_2(MessageType::MsgSnapshot) };
    let metadata = message.mut_snapshot().mut_metadata();
    metadata.index = index;
    metadata.term = term;
    metadata.set_conf_state(conf);
    message
}

/// Urd's driver sends snapshots without waiting until the leader's own vote is durable. That is
/// safe: raft-rs sends a snapshot only after the follower has responded to an append or heartbeat
/// of this term, and those do wait for the vote.
#[test]
fn a_snapshot_goes_only_to_a_follower_that_has_responded() {
    let mut leader = RawMember::leader();
    let last = leader.node.raft.raft_log.last_index();
    let term = leader.node.raft.term;
    leader.node.mut_store().remove_up_to(Index(last));
    let metadata = snapshot(last, term, conf(&[1, 2, 3], &[])).take_snapshot().take_metadata();
    leader.node.mut_store().set_snapshot(metadata);
    leader.progress(3).resume();
    leader.node.raft.send_append(3);
    assert_eq!(leader.queued(MessageType::MsgSnapshot), 0);
    leader.step(Message { from: 3, ..message_from_2(MessageType::MsgHeartbeatResponse) });
    assert_eq!(leader.queued(MessageType::MsgSnapshot), 1);
}

/// raft-rs drops a read index request silently without a leader that has committed in its term, so
/// `RaftNode::can_read` checks first.
#[test]
fn a_read_index_is_dropped_silently_without_a_leader_that_has_committed_in_its_term() {
    let mut follower = RawMember::new(&[1, 2, 3], &[]);
    follower.node.read_index(b"context".to_vec());
    assert!(!follower.node.has_ready());
    let mut leader = RawMember::elected();
    leader.persist_ready();
    leader.node.read_index(b"context".to_vec());
    assert!(!leader.node.has_ready());
}

/// Urd's driver never reuses a read index context: raft-rs would take a late response to the old
/// read as confirming the new one.
#[test]
fn a_delayed_response_confirms_a_later_read_with_the_same_context() {
    let mut leader = RawMember::leader();
    let context = Bytes::from_static(b"context");
    for _ in 0..2 {
        leader.node.read_index(context.to_vec());
        let context = context.clone();
        leader.step(Message { context, ..message_from_2(MessageType::MsgHeartbeatResponse) });
        assert_eq!(leader.persist_ready().read_states.len(), 1);
    }
}

/// A removed member runs until the others know that its removal is committed. It learns that from
/// their responses' commit index.
#[test]
fn a_response_tells_the_leader_what_its_sender_knows_to_be_committed() {
    let mut follower = RawMember::new(&[1, 2], &[]);
    let (commit, _term) = APPLIED_AT_START;
    follower
        .node
        .step(Message { term: 1, commit, ..message_from_2(MessageType::MsgHeartbeat) })
        .unwrap();
    assert_eq!(follower.node.raft.msgs.last().unwrap().commit, commit);
    let mut leader = RawMember::leader();
    leader.step(Message { commit: 2, ..message_from_2(MessageType::MsgHeartbeatResponse) });
    assert_eq!(leader.progress(2).committed_index, 2);
}

/// While its disk stalls, a leader calls raft-rs' `ping` instead of `tick`, so that it sends
/// heartbeats and does not step down.
#[test]
fn a_ping_sends_heartbeats_without_a_check_of_the_quorum() {
    let mut leader = RawMember::leader();
    for _ in 0..3 * ELECTION_TICKS {
        leader.node.ping();
    }
    assert_eq!(leader.node.raft.state, StateRole::Leader);
    assert!(leader.queued(MessageType::MsgHeartbeat) > 0);
    for _ in 0..3 * ELECTION_TICKS {
        leader.node.tick();
    }
    // The leader has stepped down. It may be a follower or already a candidate, so neither role is
    // asserted.
    assert_ne!(leader.node.raft.state, StateRole::Leader);
}

/// This behaviour of raft-rs is why Urd's driver, unlike this test, keeps a removed leader in its
/// configuration until it leaves.
#[test]
fn a_leader_outside_of_its_configuration_takes_no_proposals() {
    let mut leader = RawMember::leader();
    let removal = ConfChangeSingle {
        change_type: raft::eraftpb::ConfChangeType::RemoveNode,
        node_id: leader.node.raft.id,
        ..ConfChangeSingle::default()
    };
    let change = ConfChangeV2 { changes: vec![removal].into(), ..ConfChangeV2::default() };
    leader.node.apply_conf_change(&change).unwrap();
    assert_eq!(leader.node.propose(Vec::new(), Vec::new()), Err(raft::Error::ProposalDropped));
}

/// Urd's driver proposes by passing a `MsgPropose` to `step`. `RawNode::propose` takes a `Vec`,
/// which would copy the data.
#[test]
fn a_proposal_that_is_stepped_is_not_copied() {
    let mut leader = RawMember::leader();
    let data = Bytes::from(vec![7; 100]);
    let mut proposal = Message { from: 1, ..Message::default() };
    proposal.set_msg_type(MessageType::MsgPropose);
    proposal.set_entries(vec![Entry { data: data.clone(), ..Entry::default() }].into());
    leader.node.raft.step(proposal).unwrap();
    assert_eq!(leader.node.ready().entries()[0].data.as_ptr(), data.as_ptr());
}

/// raft-rs accepts messages of term 0, and gives missing entries that term. So `message::decode`
/// must refuse term 0 from peers.
#[test]
fn messages_of_term_0_and_missing_entries_pass_for_good_ones() {
    let mut member = RawMember::new(&[1, 2], &[]);
    member.node.step(message_from_2(MessageType::MsgHeartbeat)).unwrap();
    assert_eq!(member.node.raft.leader_id, 2);
    assert!(member.node.raft.raft_log.match_term(APPLIED_AT_START.0 + 5, 0));
}

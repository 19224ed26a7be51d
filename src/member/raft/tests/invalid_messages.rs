//! Messages that no correct member sends. The driver ignores them or returns an error; raft-rs
//! would panic.

use raft::eraftpb::{Entry, Message, MessageType};
use urd_base::ids::MemberId;
use urd_proto::etcdserverpb::MemberRemoveRequest;
use urd_store::command::{BatchBuilder, Command, FORMAT_VERSION};

use super::group::Group;
use crate::raft::Fatal;

/// A message of the current term from member 2 to member 1, the leader.
fn message(group: &mut Group, message_type: MessageType) -> Message {
    let term = group.driver(1).node().term().0;
    let mut message = Message { from: 2, to: 1, term, ..Message::default() };
    message.set_msg_type(message_type);
    message
}

/// Three members with some entries, led by member 1.
fn led_by_1() -> Group {
    let mut group = Group::new(3);
    while !group.driver(1).node().leads() {
        group.tick(1);
        group.deliver(0, 0, 1000);
    }
    group.put(1, "a", "1");
    group.deliver(0, 0, 1000);
    group
}

/// Member 1 leads, and member 2 is a learner.
fn led_by_1_with_a_learner() -> Group {
    let mut group = Group::with_window(1, 0);
    while !group.driver(1).node().leads() {
        group.tick(1);
    }
    group.add_member(1, 2, true);
    group.add(2);
    group.settle();
    group.put(1, "a", "1");
    group.settle();
    group
}

/// raft-rs would look for the next entry.
#[test]
fn an_acknowledgement_after_the_end_of_the_log_is_ignored() {
    for beyond in [1, 7, 1 << 40] {
        let mut group = led_by_1();
        let last = group.driver(1).node().last_index().0;
        let mut response = message(&mut group, MessageType::MsgAppendResponse);
        response.index = last + beyond;
        response.commit = last + beyond;
        group.driver(1).step(response).expect("it is ignored");
        group.work(1);
        group.put(1, "b", "2");
        group.deliver(0, 0, 1000);
        group.settle();
        group.check_equal();
        group.check_acknowledged();
    }
}

/// In the log, it would stop all members at each start.
#[test]
fn the_leader_rejects_a_proposal_that_cannot_be_applied() {
    let mut removes = BatchBuilder::default();
    removes.append_command(&Command::MemberRemove(MemberRemoveRequest { id: 3 }));
    let cases: [(&str, Vec<u8>); 5] = [
        ("another version", vec![FORMAT_VERSION + 1]),
        ("an unknown kind of request", vec![FORMAT_VERSION, 99, 0, 0, 0, 0]),
        ("an incomplete request", vec![FORMAT_VERSION, 1, 9, 0, 0, 0, 1]),
        ("a malformed message", vec![FORMAT_VERSION, 1, 1, 0, 0, 0, 0xff]),
        ("a membership change in a normal entry", removes.finish().to_vec()),
    ];
    for (what, data) in cases {
        let mut group = led_by_1();
        let last = group.driver(1).node().last_index();
        let mut proposal = message(&mut group, MessageType::MsgPropose);
        proposal.log_term = std::mem::take(&mut proposal.term);
        proposal.set_entries(vec![Entry { data: data.into(), ..Entry::default() }].into());
        group.deliver_one(proposal);
        assert_eq!(group.driver(1).node().last_index(), last, "{what}");
        group.put(2, "b", "2");
        group.deliver(0, 0, 1000);
        group.settle();
        group.check_equal();
        group.check_acknowledged();
        assert_eq!(group.acknowledged.len(), 2, "{what}: the next proposal is accepted");
    }
}

/// raft-rs would install a snapshot that the driver does not have.
#[test]
fn a_snapshot_of_another_history_ends_the_member() {
    let mut group = led_by_1();
    let committed = group.driver(1).node().committed().0;
    let mut announced = message(&mut group, MessageType::MsgSnapshot);
    announced.term += 1;
    let term = announced.term;
    let metadata = announced.mut_snapshot().mut_metadata();
    metadata.index = committed;
    metadata.term = term;
    metadata.mut_conf_state().voters = vec![1, 2, 3];
    assert!(!group.driver(1).node().wants_snapshot(&announced));
    let ended = group.driver(1).step(announced).expect_err("another cluster");
    assert!(
        matches!(ended, Fatal::Diverged { leader: MemberId(2), index, .. } if index == committed),
        "{ended}"
    );
}

/// raft-rs would install a snapshot that the driver does not have.
#[test]
fn a_snapshot_for_a_repair_is_ignored() {
    let mut group = led_by_1();
    let mut announced = message(&mut group, MessageType::MsgSnapshot);
    announced.reject = true;
    announced.term += 1;
    let term = announced.term;
    let metadata = announced.mut_snapshot().mut_metadata();
    metadata.index = 1000;
    metadata.term = term;
    metadata.mut_conf_state().voters = vec![1, 2, 3];
    group.driver(1).step(announced).expect("it is dropped");
    group.work(1);
    assert!(group.driver(1).node().leads());
}

/// raft-rs would become leader before its entries are durable.
#[test]
fn a_vote_without_a_request_is_ignored() {
    let mut group = led_by_1();
    group.node(2).holds_writes = true;
    group.put(1, "b", "2");
    group.deliver(1, 2, 1000);
    let before = group.driver(2).node().term();
    group.cuts.insert((1, 2));
    while group.driver(2).node().term() == before {
        group.tick(2);
        // The member campaigns. Its vote requests wait for its disk.
        let mut grant = message(&mut group, MessageType::MsgRequestPreVoteResponse);
        grant.from = 3;
        grant.to = 2;
        grant.term = before.0 + 1;
        group.driver(2).step(grant).expect("a valid or early vote");
        group.work(2);
    }
    let mut vote = message(&mut group, MessageType::MsgRequestVoteResponse);
    vote.from = 3;
    vote.to = 2;
    vote.term = before.0 + 1;
    group.driver(2).step(vote).expect("it is ignored");
    assert!(!group.driver(2).node().leads());
    group.node(2).holds_writes = false;
    group.cuts.clear();
    group.work(2);
    group.settle();
    group.check_equal();
    group.check_acknowledged();
}

/// raft-rs would become leader at once, before its entries are durable.
#[test]
fn a_sole_leader_ignores_a_request_to_campaign() {
    let mut group = Group::new(1);
    while !group.driver(1).node().leads() {
        group.tick(1);
    }
    group.node(1).holds_writes = true;
    group.put(1, "a", "1");
    let mut timeout_now = message(&mut group, MessageType::MsgTimeoutNow);
    timeout_now.term += 1;
    group.driver(1).step(timeout_now).expect("it is ignored");
    group.node(1).holds_writes = false;
    group.work(1);
    assert!(group.driver(1).node().leads());
    group.check_acknowledged();
    assert_eq!(group.acknowledged.len(), 1);
}

/// raft-rs keeps unsent messages of a former leadership. Only the snapshot's announcement would be
/// sent.
#[test]
fn a_snapshot_of_a_former_leadership_is_not_sent() {
    let mut group = led_by_1_with_a_learner();
    // After the restart, the leader does not know the learner's progress.
    group.crash(1);
    group.start(1);
    group.cuts.insert((1, 2));
    while !group.driver(1).node().leads() {
        group.tick(1);
    }
    group.deliver(0, 0, 1000);
    group.shrink_window(1);
    let mut rejected = message(&mut group, MessageType::MsgAppendResponse);
    rejected.index = group.driver(1).node().last_index().0 - 1;
    rejected.reject = true;
    let mut timeout_now = message(&mut group, MessageType::MsgTimeoutNow);
    timeout_now.term += 1;
    for message in [rejected, timeout_now] {
        group.driver(1).step(message).expect("a valid message");
    }
    group.work(1);
    assert!(group.network.iter().all(|it| it.get_msg_type() != MessageType::MsgSnapshot));
    group.cuts.clear();
    group.put(1, "b", "2");
    group.settle();
    group.check_equal();
    group.check_acknowledged();
}

/// raft-rs would order a snapshot before the vote of the term is durable.
#[test]
fn a_response_of_an_unsent_term_is_ignored() {
    let mut group = led_by_1_with_a_learner();
    group.shrink_window(1);
    let last = group.driver(1).node().last_index().0;
    let mut timeout_now = message(&mut group, MessageType::MsgTimeoutNow);
    timeout_now.term += 1;
    let mut rejected = message(&mut group, MessageType::MsgAppendResponse);
    rejected.term = timeout_now.term + 1;
    rejected.index = last;
    rejected.reject = true;
    // Both messages arrive before the driver advances.
    for message in [timeout_now, rejected] {
        group.driver(1).step(message).expect("it is valid or ignored");
    }
    group.work(1);
    group.put(1, "b", "2");
    group.settle();
    group.check_equal();
    group.check_acknowledged();
}

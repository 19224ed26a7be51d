//! Single rules of whole members. The simulator runs them together, with faults.

mod cluster;
mod disk_space;
mod failover;
mod long_writes;
mod world;

use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::block_on;
use raft::eraftpb::{Entry, Message, MessageType};
use urd_base::ids::{LeaseId, MemberId, Revision};
use urd_proto::etcdserverpb::{self, LeaseGrantRequest, PutRequest};
use urd_store::View;
use urd_store::command::{BatchBuilder, Command, MemberAdd};

use self::cluster::{ELECTION_TIMEOUT, Node, SEGMENT_BYTES, deliver, led_by_1, sole_leader};
use crate::condition::{Condition, DiskState};
use crate::defragmentation::DefragmentationStatus;
use crate::lease_request::LeaseRequest;
use crate::peer_events::PeerEvents;
use crate::peer_request::PeerResponse;
use crate::{Member, MemberEvent, PeerEvent, ShardRequest, ShardResponse, World, snapshots};

/// Longer than a commit notice waits, and than a write takes to be late.
const MOMENT: Duration = Duration::from_millis(50);

/// A put with the lease `lease`, or with none for 0.
fn put(lease: i64) -> Command {
    Command::Put(PutRequest { key: Bytes::from_static(b"key"), lease, ..PutRequest::default() })
}

fn revision(node: &Node) -> Revision {
    node.member.driver.published().revision()
}

/// Takes the messages that the member has sent, and returns their types.
fn take_sent(node: &Node) -> Vec<MessageType> {
    node.world().messages.take().iter().map(Message::get_msg_type).collect()
}

#[test]
fn followers_apply_the_last_put_without_a_heartbeat() {
    let mut nodes = led_by_1();
    nodes[0].propose(&put(0));
    deliver(&mut nodes);
    nodes[0].advance(MOMENT);
    deliver(&mut nodes);
    assert_eq!(nodes.each_ref().map(revision), [Revision(2); 3]);
}

#[test]
fn a_leader_with_a_late_write_is_ahead_of_its_disk_until_that_completes() {
    let mut nodes = led_by_1();
    let state = |node: &Node| (revision(node), node.member.driver.is_ahead_of_disk());
    nodes[0].world().holds_writes.set(true);
    nodes[0].propose(&put(0));
    deliver(&mut nodes);
    let [leader, ..] = &mut nodes;
    assert_eq!(state(leader), (Revision(1), false));
    leader.advance(MOMENT);
    assert_eq!(state(leader), (Revision(2), true));
    leader.world().holds_writes.set(false);
    leader.work();
    assert_eq!(state(leader), (Revision(2), false));
}

#[test]
fn the_leader_proposes_a_membership_change_that_a_follower_forwards() {
    let mut nodes = led_by_1();
    let add = Command::MemberAdd(MemberAdd {
        id: 4,
        peer_urls: vec!["http://127.0.0.1:4".to_owned()],
        is_learner: true,
        learners_max: 1,
        ..MemberAdd::default()
    });
    let change = BatchBuilder::of_command(&add).finish();
    let request = ShardRequest::ChangeMembers { key: 5, change };
    nodes[1].receive(MemberEvent::Request { shard: 0, request });
    let (to, _, request) = nodes[1].world().requests.take().pop().unwrap();
    assert_eq!(to, MemberId(1));

    nodes[0].receive(MemberEvent::Peer(PeerEvent::Request { ticket: 7, request }));
    assert_eq!(nodes[0].world().peer_responses.take(), [(7, PeerResponse::ChangeMembers(Ok(())))]);
    deliver(&mut nodes);
    assert!(nodes[1].member.driver.members().is_learner(MemberId(4)));
    let responses = nodes[1].world().shard_responses.take();
    assert!(matches!(responses[..], [ShardResponse::Applied { key: 5, .. }]));
}

#[test]
fn an_append_without_space_delays_later_ones_unless_the_disk_is_full() {
    let append = |index, bytes| {
        let entry = Entry { data: vec![0; bytes].into(), ..Entry::default() };
        let mut message = Message { term: 9, index, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.entries.push(entry);
        PeerEvent::Message(message)
    };
    let first_stepped = |node: &mut Node| {
        node.work();
        let mut events = PeerEvents::default();
        events.push(append(1, 2 * SEGMENT_BYTES as usize));
        events.push(append(2, 1));
        match events.next_to_handle(&node.member.driver, &node.member.upkeep, usize::MAX) {
            Some(PeerEvent::Message(message)) => Some(message.index),
            _ => None,
        }
    };
    let mut node = Node::new(2, 3);
    assert_eq!(first_stepped(&mut node), None, "both wait for the log");
    let mut node = Node::new(2, 3);
    node.disk.set_capacity(0);
    assert_eq!(first_stepped(&mut node), None, "both wait while space is reclaimed");
    node.run_for(2 * ELECTION_TIMEOUT);
    assert_eq!(first_stepped(&mut node), Some(2), "no segment will come, so the first is dropped");
}

#[test]
fn either_a_stuck_disk_or_a_lack_of_space_sheds_clients_that_wait() {
    let sheds = |condition, waited| {
        let Member { world, settings, driver, upkeep, health, .. } = &mut Node::new(2, 3).member;
        health.update_condition(world, settings, driver, upkeep);
        health.condition = condition;
        [1, 2].map(|_tick| {
            health.decide_shedding(
                world.now() + waited,
                settings,
                driver,
                Some(world.now()),
                false,
            );
            health.sheds_clients()
        })
    };
    let healthy = Condition::default();
    assert_eq!(sheds(healthy, ELECTION_TIMEOUT), [false, false]);
    let stuck = Condition { disk: DiskState::Stuck, ..healthy };
    let full = Condition { lacks_space: true, ..healthy };
    for faulty in [stuck, full] {
        assert_eq!(sheds(faulty, ELECTION_TIMEOUT), [false, true], "{faulty:?}");
        assert_eq!(sheds(faulty, Duration::ZERO), [false, false], "{faulty:?}");
    }
}

#[test]
fn a_pending_membership_change_does_not_hide_a_waiting_write() {
    let [_, mut follower, _] = led_by_1();
    let add = Command::MemberAdd(MemberAdd { id: 4, ..MemberAdd::default() });
    let change = BatchBuilder::of_command(&add).finish();
    let request = ShardRequest::ChangeMembers { key: 5, change };
    follower.receive(MemberEvent::Request { shard: 0, request });
    follower.propose(&put(0));
    assert_eq!(follower.member.driver.pending_proposals(), 2);
    assert!(follower.member.oldest_request_at().is_some());
}

#[test]
fn a_member_campaigns_at_its_start_for_one_election_timeout_only() {
    // Of members with equal ranks, the one with the highest id campaigns first.
    let mut node = Node::new(3, 3);
    node.member.settings.failover.campaigns_at_start = true;
    for time in [Duration::ZERO, MOMENT] {
        node.advance(time);
        assert_eq!(take_sent(&node), [MessageType::MsgRequestPreVote; 2]);
    }
    for time in [ELECTION_TIMEOUT, MOMENT] {
        node.advance(time);
        assert_eq!(take_sent(&node), [], "raft's own timers take over");
    }
}

/// Lets `node` receive `view` as a snapshot of member 1. `is_for_repair` sets `reject` in the
/// announcement.
fn receive_snapshot(node: &mut Node, view: &View, is_for_repair: bool) {
    let to = node.member.settings.member.0;
    let term = view.term().0;
    let mut message = Message { from: 1, to, term, reject: is_for_repair, ..Message::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    let metadata = message.mut_snapshot().mut_metadata();
    metadata.index = view.applied().0;
    metadata.term = term;
    metadata.mut_conf_state().voters = vec![1, 2, 3];
    let mut export = view.export();
    let next = async |_| Ok(export.next_chunk().unwrap().map(Bytes::from));
    let arrived = block_on(snapshots::receive(node.disk.clone(), message, false, next, |_, _| {}));
    let arrived = block_on(arrived.unwrap().verify());
    node.receive(MemberEvent::SnapshotArrived(Box::new(arrived.unwrap())));
}

#[test]
fn a_needless_snapshot_is_discarded_and_acknowledged_unless_it_is_for_a_repair() {
    let mut nodes = led_by_1();
    nodes[0].advance(MOMENT);
    deliver(&mut nodes);
    let [leader, follower, _] = &mut nodes;
    let view = leader.member.driver.published();
    receive_snapshot(follower, view, false);
    assert_eq!(take_sent(follower), [MessageType::MsgAppendResponse]);
    receive_snapshot(follower, view, true);
    assert_eq!(take_sent(follower), []);
    assert!(matches!(follower.world().snapshot_outcomes.take()[..], [Err(_), Err(_)]));
}

#[test]
fn a_compaction_is_urgent_only_while_it_runs_under_a_quota_alarm() {
    let mut node = sole_leader();
    node.propose(&put(0));
    node.propose(&put(0));
    node.world().holds_jobs.set(true);
    node.propose(&Command::Compaction(etcdserverpb::CompactionRequest {
        revision: 3,
        physical: false,
    }));
    assert!(!node.world().are_jobs_urgent.get());
    node.propose(&Command::Alarm(etcdserverpb::AlarmRequest {
        action: etcdserverpb::alarm_request::AlarmAction::Activate.into(),
        member_id: 1,
        alarm: etcdserverpb::AlarmType::Nospace.into(),
    }));
    assert!(node.world().are_jobs_urgent.get());
    node.world().holds_jobs.set(false);
    node.work();
    assert!(!node.world().are_jobs_urgent.get());
}

#[test]
fn a_defragmentation_is_done_after_its_last_job() {
    let mut node = sole_leader();
    node.propose(&put(0));
    let request = node.defragmentations.ask();
    let mut jobs = 0;
    node.member.pass().unwrap();
    while node.defragmentations.status(request) == DefragmentationStatus::Running {
        let done = node.world().next_event().expect("a job of the defragmentation");
        node.member.receive(done).unwrap();
        node.member.pass().unwrap();
        jobs += 1;
    }
    assert_eq!(node.defragmentations.status(request), DefragmentationStatus::Done);
    assert!(jobs > 1, "the first job only writes the changes that are in memory");
}

#[test]
fn a_lease_expires_with_and_without_memory_pressure() {
    for has_memory_pressure in [false, true] {
        let mut node = sole_leader();
        node.world().has_memory_pressure.set(has_memory_pressure);
        node.propose(&Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 3 }));
        node.propose(&put(7));
        let run_two_seconds = |node: &mut Node| {
            for _ in 0..20 {
                node.member.tick();
                node.advance(Duration::from_millis(100));
            }
        };
        run_two_seconds(&mut node);
        node.advance(Duration::from_secs(60));
        assert_eq!(revision(&node), Revision(2), "the pause of the process does not count");
        run_two_seconds(&mut node);
        assert_eq!(revision(&node), Revision(3), "the lease's key is deleted");
    }
}

#[test]
fn an_unused_prefetch_of_leases_does_not_count_for_later_ones() {
    let mut node = sole_leader();
    node.world().has_memory_pressure.set(true);
    node.propose(&put(0));
    let Member { world, driver, prefetch, .. } = &mut node.member;
    prefetch.finish_lease_job();
    assert!(prefetch.ensure_leases_prefetched(world, driver.published(), Vec::new()));
    assert!(!prefetch.ensure_leases_prefetched(world, driver.published(), vec![LeaseId(7)]));
}

#[test]
fn compressed_puts_of_one_entry_share_a_prefetch_job() {
    let numbers: String = (0..200).map(|number| number.to_string()).collect();
    let value = Bytes::from(numbers.repeat(4));
    let request = PutRequest { key: Bytes::from_static(b"key"), value, ..PutRequest::default() };
    let compressed_put = Command::Put(request).compressed().expect("the value repeats itself");
    let mut batch = BatchBuilder::of_command(&compressed_put);
    batch.append_command(&compressed_put);

    let mut node = sole_leader();
    node.world().has_memory_pressure.set(true);
    let request = ShardRequest::Propose { key: 0, since: node.world().now(), batch };
    node.member.receive(MemberEvent::Request { shard: 0, request }).unwrap();
    let mut jobs = 0;
    for _pass in 0..100 {
        node.member.pass().unwrap();
        let Some(event) = node.world().next_event() else { continue };
        if matches!(event, MemberEvent::Prefetched(_)) {
            jobs += 1;
        }
        node.member.receive(event).unwrap();
    }
    assert_eq!(revision(&node), Revision(3));
    assert_eq!(jobs, 1);
}

#[test]
fn a_leaders_decision_is_not_applied_in_another_term() {
    let mut nodes = led_by_1();
    let term = nodes[0].member.driver.node().term();
    let propose = |node: &mut Node| {
        let batch = BatchBuilder::of_command(&put(0));
        let request = ShardRequest::ProposeAsLeader { key: 0, term, batch };
        node.receive(MemberEvent::Request { shard: 0, request });
    };
    let elect = |nodes: &mut [Node; 3], from, to: u64| {
        let node = &mut nodes[to as usize - 1];
        let term = node.member.driver.node().term().0;
        let msg_type = MessageType::MsgTimeoutNow;
        let message = Message { msg_type, from, to, term, ..Message::default() };
        node.receive(MemberEvent::Peer(PeerEvent::Message(message)));
        deliver(nodes);
        nodes[to as usize - 1].advance(MOMENT);
        deliver(nodes);
        assert!(nodes[to as usize - 1].member.leads());
    };
    let assert_failed = |nodes: &mut [Node; 3], when| {
        deliver(nodes);
        let responses = nodes[0].world().shard_responses.take();
        assert!(responses.iter().any(|it| matches!(it, ShardResponse::Failed { .. })), "{when}");
        assert!(nodes.iter().all(|node| revision(node) == Revision(2)), "{when}");
    };
    propose(&mut nodes[0]);
    deliver(&mut nodes);
    assert_eq!(revision(&nodes[0]), Revision(2));

    propose(&mut nodes[0]);
    nodes[0].world().messages.take();
    elect(&mut nodes, 1, 2);
    assert_failed(&mut nodes, "lost in the election");
    propose(&mut nodes[0]);
    assert_failed(&mut nodes, "as a follower");
    elect(&mut nodes, 2, 1);
    propose(&mut nodes[0]);
    assert_failed(&mut nodes, "as the leader of a later term");
}

#[test]
fn a_lagging_learner_does_not_delay_the_promotion_of_another() {
    let mut leader = sole_leader();
    leader.member.settings.promotes_learners = true;
    for id in [2, 3] {
        let add = Command::MemberAdd(MemberAdd {
            id,
            peer_urls: vec![format!("http://127.0.0.1:{id}")],
            is_learner: true,
            learners_max: 2,
            ..MemberAdd::default()
        });
        let change = BatchBuilder::of_command(&add).finish();
        let request = ShardRequest::ChangeMembers { key: 0, change };
        leader.receive(MemberEvent::Request { shard: 0, request });
        let started = etcdserverpb::Member { id, name: format!("m{id}"), ..Default::default() };
        leader.propose(&Command::MemberPublish(started));
    }
    let term = leader.member.driver.node().term().0;
    for (from, index) in [(2, 1), (3, leader.member.driver.node().last_index().0)] {
        let msg_type = MessageType::MsgAppendResponse;
        let response = Message { msg_type, from, to: 1, term, index, ..Message::default() };
        leader.receive(MemberEvent::Peer(PeerEvent::Message(response)));
    }
    leader.member.tick();
    leader.work();
    let voters: Vec<_> = leader.member.driver.members().voter_ids().collect();
    assert_eq!(voters, [MemberId(1), MemberId(3)]);
}

#[test]
fn a_starting_member_serves_only_after_it_has_applied_earlier_writes() {
    let mut nodes = [1, 2, 3].map(|id| Node::new(id, 3));
    nodes[0].member.driver.campaign().unwrap();
    nodes[0].work();
    deliver(&mut nodes[..2]);
    nodes[0].propose(&put(0));
    deliver(&mut nodes[..2]);
    let mut tick_and_lose = |lost: MessageType| {
        for node in &mut nodes {
            node.member.tick();
            node.work();
        }
        for sender in (0..3).cycle().take(30) {
            for message in nodes[sender].world().messages.take() {
                if message.get_msg_type() != lost {
                    let receiver = &mut nodes[message.to as usize - 1];
                    receiver.receive(MemberEvent::Peer(PeerEvent::Message(message)));
                }
            }
        }
        (nodes[2].member.serving_state().name(), revision(&nodes[2]))
    };
    assert_eq!(tick_and_lose(MessageType::MsgHeartbeat), ("awaiting_leader", Revision(1)));
    assert_eq!(tick_and_lose(MessageType::MsgAppend), ("catching_up", Revision(1)));
    assert_eq!(tick_and_lose(MessageType::MsgHup), ("serving", Revision(2)));
}

#[test]
fn grants_are_refused_while_the_leases_fill_their_memory() {
    let mut node = sole_leader();
    node.member.settings.bounds.lease_bytes = 2 * crate::lessor::BYTES_PER_LEASE;
    let grant = |id| Command::LeaseGrant(LeaseGrantRequest { id, ttl: 60 });
    let revoke = Command::LeaseRevoke(etcdserverpb::LeaseRevokeRequest { id: 1 });
    let refuses_after = [grant(1), put(1), grant(2), revoke].map(|command| {
        node.propose(&command);
        node.member.health.refuses_leases
    });
    assert_eq!(refuses_after, [false, false, true, false]);
}

#[test]
fn a_renewal_counts_from_its_arrival_while_entries_wait_to_be_applied() {
    let mut node = sole_leader();
    for id in [1, 2] {
        node.propose(&Command::LeaseGrant(LeaseGrantRequest { id, ttl: 5 }));
    }
    node.member.tick();
    // The put is committed, and waits for its pages.
    node.world().has_memory_pressure.set(true);
    node.world().holds_jobs.set(true);
    node.propose(&put(0));
    let request = ShardRequest::Leases(vec![(9, LeaseRequest::Renew(LeaseId(1)))]);
    node.receive(MemberEvent::Request { shard: 0, request });
    node.world().shard_responses.take();
    node.run_for(Duration::from_secs(6));
    assert!(node.world().shard_responses.take().is_empty());
    node.world().holds_jobs.set(false);
    node.run_for(Duration::from_secs(1));
    let exists = |id| node.member.driver.published().lease(LeaseId(id)).unwrap().is_some();
    assert_eq!([1, 2].map(exists), [true, false]);
}

#[test]
fn the_smallest_memory_limit_counts_while_its_member_is_away() {
    let mut nodes = led_by_1();
    let Node { member, .. } = &mut nodes[0];
    for silent in [None, Some(MemberId(2))] {
        member.world.silent.set(silent);
        member.tick();
        assert_eq!(member.health.smallest_memory_limit(&member.settings), 2 << 30);
    }
}

//! Changes of the leader and stalls of disks, as clients see them.

use urd_base::ids::MemberId;

use super::cluster::{ELECTION_TIMEOUT, Node, deliver, led_by_1};
use super::{MOMENT, put, revision, take_sent};
use crate::{MemberEvent, PeerEvent, ShardRequest, ShardResponse};

/// Lets `count` heartbeat intervals pass on all of `nodes`.
fn tick(nodes: &mut [Node], count: usize) {
    for _ in 0..count {
        for node in nodes.iter_mut() {
            node.member.tick();
            node.advance(ELECTION_TIMEOUT / 10);
        }
        deliver(nodes);
    }
}

fn set_stalled(node: &mut Node, is_stalled: bool) {
    node.world().holds_writes.set(is_stalled);
    node.work();
}

/// Delivers only what the member at index `from` has sent so far.
fn deliver_from(nodes: &mut [Node], from: usize) {
    for message in nodes[from].world().messages.take() {
        nodes[message.to as usize - 1].receive(MemberEvent::Peer(PeerEvent::Message(message)));
    }
}

#[test]
fn a_read_that_reaches_a_leader_before_its_first_commit_needs_no_tick() {
    let mut nodes = led_by_1();
    nodes[0].member.driver.transfer_leader(MemberId(2));
    nodes[0].work();
    for from in [0, 1, 2] {
        deliver_from(&mut nodes, from);
    }
    let request = ShardRequest::ReadIndex { key: 5 };
    nodes[2].receive(MemberEvent::Request { shard: 0, request });
    set_stalled(&mut nodes[2], true);
    for from in [1, 2] {
        deliver_from(&mut nodes, from);
    }
    assert_eq!(nodes[2].member.driver.node().leader(), Some(MemberId(2)));
    assert!(!nodes[1].member.leads(), "it has committed nothing yet");
    set_stalled(&mut nodes[2], false);
    deliver(&mut nodes);
    nodes[1].advance(MOMENT);
    deliver(&mut nodes);
    let responses = nodes[2].world().shard_responses.take();
    assert!(matches!(responses[..], [ShardResponse::Readable { key: 5, outcome: Ok(()) }]));
}

#[test]
fn a_followers_read_survives_round_trips_of_most_of_an_election_timeout() {
    let mut nodes = led_by_1();
    let request = ShardRequest::ReadIndex { key: 5 };
    nodes[2].receive(MemberEvent::Request { shard: 0, request });
    // Each message takes three ticks, and the confirmation needs four messages.
    let mut in_flight = std::collections::VecDeque::from([Vec::new(), Vec::new()]);
    for _ in 0..14 {
        in_flight.push_back(nodes.iter().flat_map(|node| node.world().messages.take()).collect());
        for node in &mut nodes {
            node.member.tick();
            node.advance(ELECTION_TIMEOUT / 10);
        }
        for message in in_flight.pop_front().unwrap() {
            nodes[message.to as usize - 1].receive(MemberEvent::Peer(PeerEvent::Message(message)));
        }
    }
    let responses = nodes[2].world().shard_responses.take();
    assert!(matches!(responses[..], [ShardResponse::Readable { key: 5, outcome: Ok(()) }]));
}

#[test]
fn a_leader_serves_through_short_stalls_and_hands_over_in_a_long_one() {
    let mut nodes = led_by_1();
    let write_for = |nodes: &mut [Node], ticks, is_stalled| {
        set_stalled(&mut nodes[0], is_stalled);
        for _ in 0..ticks {
            nodes[0].propose(&put(0));
            tick(nodes, 1);
        }
    };
    for _stall in 0..4 {
        let before = revision(&nodes[0]);
        write_for(&mut nodes, 25, true);
        assert_eq!(revision(&nodes[0]).0, before.0 + 25);
        assert!(!nodes[0].member.health.sheds_clients());
        write_for(&mut nodes, 10, false);
        assert!(nodes[0].member.leads());
    }
    write_for(&mut nodes, 1, true);
    tick(&mut nodes, 55);
    assert!(nodes[1..].iter().any(|node| node.member.leads()));
}

#[test]
fn a_slow_vote_costs_no_further_term() {
    let [_, mut nodes @ ..] = led_by_1();
    let term = nodes[0].member.driver.node().term();
    for node in &nodes {
        node.world().gone.set(&[MemberId(1)]);
    }
    set_stalled(&mut nodes[0], true);
    nodes[1].work();
    deliver(&mut nodes);
    tick(&mut nodes, 4);
    set_stalled(&mut nodes[0], false);
    deliver(&mut nodes);
    assert!(nodes[1].member.leads());
    assert_eq!(nodes[1].member.driver.node().term().0, term.0 + 1);
}

#[test]
fn clients_see_a_suspected_leader_for_an_election_timeout() {
    let [_, mut follower, _] = led_by_1();
    follower.world().gone.set(&[MemberId(1)]);
    for (time, expected) in [(MOMENT, Some(MemberId(1))), (ELECTION_TIMEOUT, None)] {
        follower.advance(time);
        let node = follower.member.driver.node();
        assert_eq!(node.leader(), None);
        assert_eq!(follower.member.failure_detector.presumed_leader(node), expected);
    }
}

#[test]
fn a_follower_that_has_lost_all_connections_does_not_campaign_early() {
    let [_, _, mut follower] = led_by_1();
    follower.world().gone.set(&[MemberId(1), MemberId(2)]);
    follower.advance(MOMENT);
    follower.world().gone.set(&[MemberId(1)]);
    follower.advance(MOMENT);
    assert_eq!(take_sent(&follower), []);
}

#[test]
fn an_idle_follower_with_a_stalled_disk_does_not_depose_a_paused_leader() {
    for stalled in [None, Some(0), Some(1)] {
        let [_, mut nodes @ ..] = led_by_1();
        let term = nodes[0].member.driver.node().term();
        for (position, node) in nodes.iter_mut().enumerate() {
            node.member.settings.failover.silence_min = 3 * ELECTION_TIMEOUT / 10;
            set_stalled(node, stalled == Some(position));
            node.world().silent.set(Some(MemberId(1)));
        }
        tick(&mut nodes, 7);
        let has_new_term = nodes.iter().any(|node| node.member.driver.node().term() > term);
        assert_eq!(has_new_term, stalled.is_none(), "{stalled:?}");
    }
}

#[test]
fn leadership_does_not_move_to_an_idle_follower_with_a_stalled_disk() {
    for is_stalled in [false, true] {
        let mut nodes = led_by_1();
        tick(&mut nodes, 30);
        set_stalled(&mut nodes[1], is_stalled);
        nodes[0].world().silent.set(Some(MemberId(3)));
        let term = nodes[1].member.driver.node().term();
        tick(&mut nodes, 25);
        assert_eq!(nodes[1].member.driver.node().term() == term, is_stalled);
    }
}

#[test]
fn a_leader_moves_leadership_on_before_its_first_commit() {
    let mut nodes = led_by_1();
    nodes[0].member.driver.transfer_leader(MemberId(2));
    nodes[0].work();
    for from in [0, 1, 2] {
        deliver_from(&mut nodes, from);
    }
    assert!(!nodes[1].member.leads(), "it has committed nothing yet");
    let request = ShardRequest::MoveLeader { key: 5, to: MemberId(3) };
    nodes[1].receive(MemberEvent::Request { shard: 0, request });
    tick(&mut nodes, 2);
    assert!(nodes[2].member.leads());
}

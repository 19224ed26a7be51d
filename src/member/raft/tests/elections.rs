//! Elections around membership changes, restarts and full disks.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::block_on;
use urd_base::ids::{Index, MemberId, Revision, Term};
use urd_proto::etcdserverpb::MemberRemoveRequest;
use urd_store::command::Command;

use super::group::Group;
use crate::raft::driver::writes::SYNC_MARKER_TICKS;
use crate::raft::replay::ApplyObserver;

/// Two members, led by member 1.
fn led_by_1() -> Group {
    led_by_1_of(2)
}

fn led_by_1_of(members: u64) -> Group {
    let mut group = Group::new(members);
    lead(&mut group, 1);
    group
}

fn lead(group: &mut Group, id: u64) {
    while !group.driver(id).node().leads() {
        group.tick(id);
        group.deliver(0, 0, 1000);
    }
}

fn remove(group: &mut Group, at: u64, id: u64) {
    let command = Command::MemberRemove(MemberRemoveRequest { id });
    group.change(at, &format!("remove {id}"), &command);
}

/// Two members. Member 1 has proposed the removal of member 2, which has become leader with that
/// entry in its log. The acknowledgement that commits the removal is in flight.
fn led_by_2_with_its_removal() -> Group {
    let mut group = led_by_1();
    make_2_lead_with_its_removal(&mut group);
    assert_eq!(group.driver(2).node().last_index().0, group.driver(2).node().committed().0 + 2);
    group
}

fn make_2_lead_with_its_removal(group: &mut Group) {
    remove(group, 1, 2);
    group.deliver(1, 2, 1000);
    for _ in 0..40 {
        group.network.clear();
        group.tick(1);
    }
    group.network.clear();
    while group.driver(2).node().leader() != Some(MemberId(2)) {
        group.tick(2);
        group.deliver(2, 1, 1000);
        group.deliver(1, 2, 1000);
    }
    group.deliver(2, 1, 1000);
}

/// Two members. Member 2 leads and has committed its removal, which member 1 does not know.
fn led_by_removed_2() -> Group {
    let mut group = led_by_2_with_its_removal();
    group.deliver(1, 2, 1000);
    group.network.clear();
    group
}

fn check_that_1_continues(group: &mut Group) {
    assert!(!group.driver(2).node().is_leaving() && group.driver(1).node().is_alone());
    group.settle();
    assert!(group.driver(1).node().leads());
}

#[test]
fn a_leader_transfers_leadership_before_its_removal() {
    let mut group = led_by_1();
    remove(&mut group, 1, 1);
    assert!(group.output.ends_with("1: cannot remove 1: no leader\n"), "{}", group.output);
    group.deliver(0, 0, 1000);
    assert!(group.driver(2).node().leads());
    remove(&mut group, 2, 1);
    group.deliver(0, 0, 1000);
    assert!(group.driver(2).node().is_alone());
    group.put(2, "a", "1");
    group.check_acknowledged();
    assert_eq!(group.acknowledged.len(), 1, "without an election");
}

/// raft-rs wins an election that needs no other vote at once, and panics unless all entries are
/// durable.
#[test]
fn the_last_member_leads_once_its_entries_are_durable() {
    for gets_timeout_now in [true, false] {
        let mut group = led_by_2_with_its_removal();
        group.deliver(1, 2, 1000);
        group.put(2, "a", "1");
        let put = group.network.pop_back().expect("the put");
        assert_eq!((put.to, put.entries.len()), (1, 1));
        // The message that reports the commit is lost. The next heartbeat reports it again.
        group.network.clear();
        group.tick(2);
        group.deliver(2, 1, 1000);
        assert!(group.driver(1).node().is_alone());
        group.node(1).holds_writes = true;
        group.deliver_one(put);
        if !gets_timeout_now {
            group.cuts.insert((2, 1));
        }
        group.deliver(0, 0, 1000);
        assert!(!group.driver(2).node().is_leaving(), "member 1 knows of the removal");
        for _ in 0..50 {
            group.tick(1);
        }
        assert!(!group.driver(1).node().leads(), "an entry is not durable");
        group.node(1).holds_writes = false;
        group.work(1);
        group.settle();
        assert!(group.driver(1).node().leads());
        group.put(1, "b", "2");
        group.check_acknowledged();
        assert_eq!(group.acknowledged.last().map(|(key, ..)| &key[..]), Some("b"));
    }
}

/// Otherwise the other member would need its vote forever.
#[test]
fn a_removed_leader_stays_until_the_other_member_knows() {
    let mut group = led_by_removed_2();
    assert!(group.driver(2).node().is_leaving() && !group.driver(1).node().is_alone());
    assert!(!group.driver(2).node().can_propose() && !group.driver(2).node().can_read());
    group.tick(2);
    group.deliver(0, 0, 1000);
    check_that_1_continues(&mut group);
}

/// Other heartbeat responses do not wait for the disk.
#[test]
fn a_heartbeat_response_reports_a_removal_once_it_is_durable() {
    let mut group = led_by_removed_2();
    group.node(1).holds_writes = true;
    group.tick(2);
    group.deliver(0, 0, 1000);
    assert!(group.driver(1).node().committed() == group.driver(2).node().committed());
    assert!(group.driver(2).node().is_leaving() && !group.driver(1).node().is_alone());
    group.node(1).holds_writes = false;
    group.work(1);
    group.deliver(0, 0, 1000);
    assert!(!group.driver(2).node().is_leaving() && group.driver(1).node().is_alone());
}

/// It steps down meanwhile. It can still vote and be elected when the other member is connected
/// again.
#[test]
fn a_removed_leader_waits_for_an_isolated_member() {
    for is_first in [true, false] {
        let mut group = led_by_removed_2();
        group.cuts.extend([(1, 2), (2, 1)]);
        for _ in 0..200 {
            group.tick(1);
            group.tick(2);
            group.network.clear();
        }
        assert!(group.driver(2).node().is_leaving() && group.driver(2).node().leader().is_none());
        group.cuts.clear();
        for _ in 0..60 {
            group.tick(if is_first { 1 } else { 2 });
            group.deliver(0, 0, 1000);
        }
        check_that_1_continues(&mut group);
    }
}

/// With and without an entry after the removal that the other member lacks.
#[test]
fn a_removed_member_waits_after_a_restart_too() {
    for is_longer in [true, false] {
        let mut group = led_by_2_with_its_removal();
        if is_longer {
            group.put(2, "a", "1");
        }
        group.deliver(1, 2, 1000);
        assert!(group.driver(2).node().is_leaving());
        group.network.clear();
        assert_eq!(
            group.driver(2).node().last_index() > group.driver(1).node().last_index(),
            is_longer
        );
        group.crash(2);
        group.start(2);
        for _ in 0..200 {
            group.tick(2);
            group.network.clear();
        }
        assert!(group.driver(2).node().is_leaving() && !group.driver(2).node().can_propose());
        for _ in 0..100 {
            group.tick(1);
            group.tick(2);
            group.deliver(0, 0, 1000);
        }
        check_that_1_continues(&mut group);
        group.put(1, "c", "3");
        group.check_acknowledged();
        assert_eq!(group.acknowledged.last().map(|(key, ..)| &key[..]), Some("c"));
    }
}

/// A learner cannot inform the remaining voter.
#[test]
fn a_removed_leader_does_not_stop_when_only_a_learner_knows() {
    let mut group = led_by_1();
    group.add_member(1, 3, true);
    group.deliver(0, 0, 1000);
    group.add(3);
    for _ in 0..5 {
        group.tick(1);
        group.deliver(0, 0, 1000);
    }
    assert_eq!(group.driver(3).applied(), group.driver(1).applied());
    group.cuts.extend([(1, 3), (3, 1)]);
    make_2_lead_with_its_removal(&mut group);
    group.cuts.insert((2, 1));
    for _ in 0..100 {
        group.tick(2);
        group.deliver(0, 0, 1000);
    }
    assert!(group.driver(2).node().is_leaving() && !group.driver(1).node().is_alone());
    assert_eq!(group.driver(3).applied(), group.driver(2).applied());
    group.cuts.clear();
    group.settle();
    assert!(!group.driver(2).node().is_leaving() && group.driver(1).node().leads());
}

/// Three members, led by member 1, which proposes its own removal after a failed leadership
/// transfer.
fn led_by_1_that_removes_itself() -> Group {
    let mut group = led_by_1_of(3);
    group.cuts.insert((1, 3));
    remove(&mut group, 1, 1);
    for _ in 0..15 {
        group.tick(1);
        group.deliver(0, 0, 1000);
    }
    assert!(group.driver(1).node().leads());
    remove(&mut group, 1, 1);
    group
}

#[test]
fn a_leader_removes_itself_after_a_failed_transfer() {
    let mut group = led_by_1_that_removes_itself();
    group.deliver(0, 0, 1000);
    assert!(group.output.ends_with("1: remove 1 done\n"), "{}", group.output);
    group.cuts.clear();
    group.settle();
    assert!(!group.driver(1).node().leads());
}

/// The others do not wait for an election timeout.
#[test]
fn a_removed_leader_transfers_leadership_when_it_is_stopped() {
    let mut group = led_by_1_that_removes_itself();
    while !group.driver(1).node().is_leaving() {
        let message = group.network.pop_front().expect("a message that commits the removal");
        group.deliver_one(message);
    }
    group.network.clear();
    let messages = group.driver(1).leave_now();
    group.network.extend(messages);
    group.cuts.clear();
    group.deliver(1, 0, 1000);
    group.crash(1);
    group.deliver(0, 0, 1000);
    assert!(group.driver(2).node().leads());
}

/// The removed member stops when it learns of its removal. If the leader then forgot the commit, it
/// would need that vote forever.
#[test]
fn a_removal_is_reported_once_it_is_durable() {
    let mut group = led_by_1();
    remove(&mut group, 1, 2);
    group.deliver(1, 2, 1000);
    group.node(1).holds_writes = true;
    for _ in 0..5 {
        group.deliver(0, 0, 1000);
        group.tick(1);
    }
    assert!(group.driver(1).node().committed() > group.driver(2).node().committed());
    group.crash(1);
    group.start(1);
    group.node(1).holds_writes = false;
    group.settle();
    group.put(1, "a", "1");
    group.deliver(0, 0, 1000);
    group.check_acknowledged();
    assert_eq!(group.acknowledged.len(), 1);
}

/// raft-rs takes the index in a read index response for committed.
#[test]
fn a_read_index_response_waits_for_a_removal_to_be_durable() {
    let mut group = led_by_1_of(3);
    remove(&mut group, 1, 2);
    group.deliver(1, 2, 1000);
    group.deliver(1, 3, 1000);
    group.cuts.insert((3, 1));
    group.deliver(3, 1, 1000);
    group.cuts.clear();
    group.node(1).holds_writes = true;
    group.deliver(2, 1, 1000);
    let removal = group.driver(1).node().committed();
    assert_eq!(group.driver(3).node().last_index(), removal);
    group.read(3, "read");
    for _ in 0..3 {
        group.deliver(3, 1, 1000);
        group.deliver(1, 3, 1000);
    }
    assert!(group.driver(3).node().committed() < removal);
    assert!(!group.output.contains("3: reads"), "{}", group.output);
    group.node(1).holds_writes = false;
    group.work(1);
    group.deliver(0, 0, 1000);
    assert!(group.output.contains(&format!("3: reads read at {removal}")), "{}", group.output);
}

/// raft-rs assumes that a leader's vote is durable. A sole voter leads before that, and after a
/// crash could lead again in the same term.
#[test]
fn a_sole_voter_sends_nothing_before_its_vote_is_durable() {
    let mut group = Group::new(1);
    lead(&mut group, 1);
    group.add_member(1, 2, true);
    group.add(2);
    group.settle();
    group.crash(1);
    group.start(1);
    group.node(1).holds_writes = true;
    while group.driver(1).node().leader() != Some(MemberId(1)) {
        group.tick(1);
    }
    // The learner forwards a proposal before the vote is durable.
    group.deliver(1, 2, 1000);
    group.put(2, "a", "from the learner");
    group.deliver(0, 0, 1000);
    group.crash(1);
    group.start(1);
    group.node(1).holds_writes = false;
    lead(&mut group, 1);
    group.put(1, "a", "from the voter");
    group.settle();
    group.check_equal();
    group.check_acknowledged();
}

/// All members of a group of three pass `ticks`.
fn pass(group: &mut Group, ticks: usize) {
    for _ in 0..ticks {
        (1..=3).for_each(|id| group.tick(id));
        group.deliver(0, 0, 1000);
    }
}

/// No client proposes anything after the write that does not complete.
#[test]
fn a_leader_with_a_stuck_disk_hands_over_after_an_election_timeout() {
    let mut group = led_by_1_of(3);
    group.node(1).holds_writes = true;
    group.put(1, "a", "1");
    pass(&mut group, 10);
    assert!(group.driver(1).node().leads());
    pass(&mut group, 3);
    assert!(group.driver(2).node().leads() || group.driver(3).node().leads());
    assert_eq!(group.driver(1).disks().transfers(), 1);
    group.node(1).holds_writes = false;
    group.work(1);
    pass(&mut group, 50);
    assert!(!group.driver(1).node().leads(), "it does not take leadership back");
    group.check_equal();
}

#[test]
fn a_leader_stays_if_all_disks_are_stuck() {
    let mut group = led_by_1_of(3);
    let term = group.driver(1).node().term();
    (1..=3).for_each(|id| group.node(id).holds_writes = true);
    group.put(1, "a", "1");
    pass(&mut group, 40);
    // Their writes complete one after another.
    for id in [2, 3, 1] {
        group.node(id).holds_writes = false;
        group.work(id);
        group.deliver(0, 0, 1000);
    }
    pass(&mut group, 50);
    assert!(group.driver(1).node().leads() && group.driver(1).node().term() == term);
    assert_eq!(group.driver(1).disks().transfers(), 0);
    group.check_acknowledged();
}

/// Each write takes three ticks.
#[test]
fn a_leader_with_a_slow_disk_hands_over_once() {
    let mut group = led_by_1_of(3);
    for round in 0..60 {
        group.node(1).holds_writes = true;
        let leader = (1..=3).find(|id| group.driver(*id).node().leads()).unwrap_or(1);
        group.put(leader, "a", &round.to_string());
        pass(&mut group, 3);
        group.node(1).holds_writes = false;
        group.work(1);
        group.deliver(0, 0, 1000);
    }
    assert!(!group.driver(1).node().leads());
    assert_eq!(group.driver(1).disks().transfers(), 1);
    let leader = (2..=3).find(|id| group.driver(*id).node().leads()).expect("a leader");
    assert_eq!(group.driver(leader).disks().slow().clone()[..], [MemberId(1)], "the leader knows");
    assert_eq!(group.driver(1).disks().slow().clone()[..], [MemberId(1)]);
    group.check_acknowledged();
}

/// Three members with full disks, led by member 1.
fn full() -> Group {
    let mut group = led_by_1_of(3);
    // From now on, a leader's first entry has a nonce.
    group.identify_log(1);
    group.settle();
    for id in 1..=3 {
        group.fill_disk(id);
    }
    let value = "v".repeat(500);
    while (1..=3).all(|id| group.driver(id).writer().has_space(1, 2 * value.len())) {
        group.put(1, "a", &value);
        group.deliver(0, 0, 1000);
    }
    while group.driver(1).writer().has_space(1, 50) {
        group.put(1, "a", "1");
        group.deliver(0, 0, 1000);
    }
    group
}

/// The log keeps space for the entry that a new leader appends.
#[test]
fn members_whose_disks_are_full_elect_a_leader() {
    let mut group = full();
    group.crash(1);
    let leads = |group: &mut Group| (2..=3).any(|id| group.driver(id).node().leads());
    for _ in 0..200 {
        (2..=3).for_each(|id| group.tick(id));
        group.deliver(0, 0, 1000);
        if leads(&mut group) {
            break;
        }
    }
    assert!(leads(&mut group));
    group.check_equal();
    group.check_acknowledged();
}

#[test]
fn a_membership_change_is_refused_when_the_disk_is_full() {
    let mut group = full();
    remove(&mut group, 1, 3);
    assert!(group.output.ends_with("1: cannot remove 3: no space left on the disk\n"));
    group.settle();
    assert_eq!(group.driver(1).members().len(), 3);
}

/// Its log may contain a membership change, committed or not.
#[test]
fn a_forced_new_cluster_keeps_its_sole_member() {
    let mut group = led_by_1();
    group.cuts.insert((1, 2));
    group.add_member(1, 3, false);
    group.put(1, "a", "1");
    group.crash(1);
    group.crash(2);
    group.start_alone(1);
    lead(&mut group, 1);
    group.put(1, "b", "2");
    let ids: Vec<u64> = group.driver(1).members().to_vec().iter().map(|it| it.id).collect();
    assert_eq!(ids, [1]);
    group.check_acknowledged();
    assert_eq!(group.acknowledged.len(), 1);
    group.crash(1);
    group.start(1);
    lead(&mut group, 1);
    group.check_acknowledged();
}

#[test]
fn a_forced_member_doubts_only_the_writes_whose_commit_it_has_not_recorded() {
    for (members, is_idle, expected) in [(2, false, Some(2)), (2, true, None), (1, false, None)] {
        let mut group = led_by_1_of(members);
        for value in ["1", "2"] {
            group.put(1, "a", value);
            group.deliver(0, 0, 1000);
        }
        if is_idle {
            for _ in 0..SYNC_MARKER_TICKS {
                group.tick(1);
                group.deliver(0, 0, 1000);
            }
            let write = group.driver(1).write_sync_marker().unwrap();
            group.driver(1).write_completed(block_on(write.done).unwrap());
        }
        group.crash(1);
        group.start_alone(1);
        let store = group.driver(1).store();
        assert_eq!(store.revision(), Revision(3));
        assert_eq!(store.gaps().confirmed().map(|it| it.revision.0), expected);
    }
}

#[test]
fn each_member_records_the_nonce_of_a_new_leader() {
    let mut group = led_by_1_of(3);
    group.identify_log(1);
    group.settle();
    group.crash(1);
    group.settle();
    let term = group.driver(2).node().term();
    let nonces = [2, 3].map(|id| group.driver(id).members().recorded().nonces.clone());
    assert_eq!(nonces[0].last().map(|nonce| nonce.term), Some(term.0));
    assert_eq!(nonces[0], nonces[1]);
}

#[test]
fn a_learner_forgets_a_silent_leader_until_it_hears_from_it() {
    let mut group = Group::new(1);
    lead(&mut group, 1);
    group.add_member(1, 2, true);
    group.add(2);
    group.settle();
    (0..20).for_each(|_| group.tick(2));
    assert_eq!(group.driver(2).node().leader(), None);
    group.tick(1);
    group.deliver(0, 0, 1000);
    assert_eq!(group.driver(2).node().leader(), Some(MemberId(1)));
}

#[test]
fn heartbeats_continue_while_the_commit_of_a_membership_change_is_written() {
    let mut group = led_by_1_of(3);
    group.add_member(1, 4, true);
    group.node(1).holds_writes = true;
    group.deliver(0, 0, 1000);
    pass(&mut group, 4);
    assert_eq!(group.driver(2).node().silent_ticks(), 0);
    assert!(group.driver(2).node().committed() < group.driver(1).node().committed());
    pass(&mut group, 60);
    assert!((2..=3).any(|id| group.driver(id).node().leads()), "a stuck leader is replaced");
}

struct ElectionCounter(Rc<Cell<u32>>);

impl ApplyObserver for ElectionCounter {
    fn applied(&mut self, _: Index, _: Term, _: Option<Revision>, _: &[u8], _: Bytes, _: bool) {}

    fn leads(&mut self) {
        self.0.set(self.0.get() + 1);
    }

    fn needed(&self) -> Option<Index> {
        None
    }
}

/// The acknowledgements of the first entry may be of any age when the leader reads them, so the
/// archive can only rely on a time before that entry was sent.
#[test]
fn the_observer_learns_of_an_election_before_the_first_commit() {
    let mut group = Group::new(3);
    let elections = Rc::new(Cell::new(0));
    group.crash(1);
    group.node(1).observer = Some(Box::new(ElectionCounter(Rc::clone(&elections))));
    group.start(1);
    while group.driver(1).node().leader().is_none() {
        if group.network.is_empty() {
            group.tick(1);
        }
        group.deliver(0, 0, 1);
    }
    assert_eq!((elections.get(), group.driver(1).node().leads()), (1, false));
    group.deliver(0, 0, 1000);
    assert_eq!((elections.get(), group.driver(1).node().leads()), (1, true));
}

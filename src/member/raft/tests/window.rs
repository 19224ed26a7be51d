//! Which applied entries the members keep, in memory and on disk.

use raft::eraftpb::{Entry, Message, MessageType};
use urd_base::ids::MemberId;

use super::group::Group;
use crate::raft::Fatal;

/// The window's limit. A sixteenth of it is two entries.
const WINDOW_ENTRIES: usize = 32;
const CATCH_UP_ENTRIES: usize = 400;
const VALUE_BYTES: usize = 1000;

/// Three members, of which the first leads.
fn elected_group() -> Group {
    let mut group = Group::with_retention(3, WINDOW_ENTRIES, CATCH_UP_ENTRIES);
    (0..20).for_each(|_| group.tick(1));
    group.deliver(0, 0, usize::MAX);
    group
}

/// Commits `count` entries, and then lets the leader send heartbeats.
fn put(group: &mut Group, count: usize) {
    for _ in 0..count {
        group.put(1, "key", &"v".repeat(VALUE_BYTES));
        group.deliver(0, 0, usize::MAX);
    }
    let leader = group.driver(1).node().leader().expect("a leader");
    (0..2).for_each(|_| group.tick(leader.0));
    group.deliver(0, 0, usize::MAX);
}

fn kept_values(group: &mut Group, id: u64) -> usize {
    group.driver(id).node().window_bytes() / VALUE_BYTES
}

#[test]
fn leader_and_followers_drop_the_entries_that_all_have() {
    let mut group = elected_group();
    put(&mut group, 20);
    assert_eq!([1, 2, 3].map(|id| kept_values(&mut group, id)), [2; 3]);
}

#[test]
fn a_follower_keeps_what_a_third_member_lacks_and_sends_it_as_the_next_leader() {
    let mut group = elected_group();
    put(&mut group, 5);
    group.crash(3);
    put(&mut group, 20);
    assert_eq!([1, 2].map(|id| kept_values(&mut group, id)), [20; 2]);
    group.driver(1).transfer_leader(MemberId(2));
    group.work(1);
    group.deliver(0, 0, usize::MAX);
    assert!(group.driver(2).node().leads());
    group.start(3);
    group.settle();
    group.check_equal();
    assert!(!group.output.contains("snapshot"), "{}", group.output);
}

#[test]
fn any_leader_sends_missed_entries_from_disk_until_they_exceed_the_limit() {
    for (leader, missed) in [(1, 300), (2, 300), (1, 500), (2, 500)] {
        let mut group = elected_group();
        put(&mut group, 5);
        group.crash(3);
        for _ in 0..missed / 100 {
            put(&mut group, 100);
            group.checkpoint(1);
            group.checkpoint(2);
            group.driver(1).transfer_leader(MemberId(leader));
            group.work(1);
            group.deliver(0, 0, usize::MAX);
        }
        assert!(group.driver(leader).node().leads());
        assert!(kept_values(&mut group, leader) <= WINDOW_ENTRIES);
        let retains = |group: &mut Group, id| {
            let log = group.driver(id).log();
            log.first_retained() < log.first_index()
        };
        assert_eq!([1, 2].map(|id| retains(&mut group, id)), [missed < CATCH_UP_ENTRIES; 2]);

        group.start(3);
        group.settle();
        group.check_equal();
        assert_eq!(group.output.contains("snapshot"), missed > CATCH_UP_ENTRIES);
        put(&mut group, 1);
        assert_eq!([1, 2].map(|id| retains(&mut group, id)), [false; 2]);
    }
}

#[test]
fn members_that_have_restarted_still_send_the_entries_on_their_disks() {
    for (missed, restarts) in [(1, 1), (1, 3), (300, 1), (100, 3)] {
        let mut group = elected_group();
        put(&mut group, 5);
        group.crash(3);
        for _ in 0..restarts {
            put(&mut group, missed);
            for id in [1, 2] {
                group.checkpoint(id);
                group.work(id);
                group.crash(id);
            }
            group.start(1);
            group.start(2);
            while !group.driver(1).node().leads() {
                [1, 2].into_iter().for_each(|id| group.tick(id));
                group.driver(2).transfer_leader(MemberId(1));
                group.work(2);
                group.deliver(0, 0, usize::MAX);
            }
        }
        group.start(3);
        group.settle();
        group.check_equal();
        assert!(!group.output.contains("snapshot"), "{missed} x {restarts}");
    }
}

/// Members 1 and 2 have started on older copies of their directories, and have elected a leader.
#[test]
fn a_leader_that_replaces_a_committed_entry_is_noticed_however_old_that_is() {
    for later_entries in [0, 1, 2, 3, 2 * WINDOW_ENTRIES] {
        let mut group = elected_group();
        put(&mut group, 1);
        let term = group.driver(3).node().term().0;
        let replaced = group.driver(3).node().committed().0;
        put(&mut group, later_entries);
        let append_with = |entry_term| Message {
            msg_type: MessageType::MsgAppend,
            from: 2,
            to: 3,
            term: term + 1,
            index: replaced - 1,
            log_term: term,
            entries: vec![Entry { index: replaced, term: entry_term, ..Entry::default() }].into(),
            ..Message::default()
        };
        group.driver(3).step(append_with(term)).expect("the same entry again");
        let ended = group.driver(3).step(append_with(term + 1));
        assert!(
            matches!(ended, Err(Fatal::Diverged { index, .. }) if index == replaced),
            "{later_entries}: {ended:?}"
        );
    }
}

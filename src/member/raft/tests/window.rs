//! Which applied entries the members keep in memory.

use urd_base::ids::MemberId;

use super::group::Group;

/// The window's limit. A sixteenth of it is two entries.
const WINDOW_ENTRIES: usize = 32;
const VALUE_BYTES: usize = 1000;

/// Three members, of which the first leads.
fn elected_group() -> Group {
    let mut group = Group::with_window(3, WINDOW_ENTRIES);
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
    (0..2).for_each(|_| group.tick(1));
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

//! A follower cannot date an entry that the others have committed while it heard nothing.

use super::group::Group;

/// Whether member 3 applies a put late, if `interlude` comes between the entry and its commit.
fn is_late_after(interlude: impl FnOnce(&mut Group)) -> bool {
    let mut group = Group::new(3);
    while !group.driver(1).node().leads() {
        group.tick(1);
        group.deliver(0, 0, 1000);
    }
    group.put(1, "key", "value");
    let index = group.driver(1).node().last_index();
    group.deliver(1, 3, 1000);
    assert_eq!(group.driver(3).node().last_index(), index);
    assert!(group.driver(3).applied() < index);

    interlude(&mut group);
    group.deliver(0, 0, 1000);
    group.tick(1);
    group.deliver(0, 0, 1000);
    assert_eq!(group.driver(3).applied(), index);
    group.last_late(3) == index
}

#[test]
fn an_entry_is_late_if_its_commit_arrives_after_a_pause_or_a_silence() {
    assert!(!is_late_after(|group| group.tick(3)));
    assert!(is_late_after(|group| group.driver(3).report_pause()));
    assert!(is_late_after(|group| (0..8).for_each(|_| group.tick(3))));
}

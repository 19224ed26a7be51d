//! A follower cannot date an entry that the others have committed while it heard nothing.

use super::group::Group;

/// Whether member 3 applies a put late, if `interlude` precedes its commit. With `has_entry`, the
/// entry has arrived before that.
fn is_late_after(has_entry: bool, interlude: impl FnOnce(&mut Group)) -> bool {
    let mut group = Group::new(3);
    while !group.driver(1).node().leads() {
        group.tick(1);
        group.deliver(0, 0, 1000);
    }
    group.put(1, "key", "value");
    let index = group.driver(1).node().last_index();
    if has_entry {
        group.deliver(1, 3, 1000);
    }
    assert_eq!(group.driver(3).node().last_index() == index, has_entry);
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
    for has_entry in [true, false] {
        assert!(!is_late_after(has_entry, |group| group.tick(3)));
        assert!(is_late_after(has_entry, |group| group.driver(3).report_pause()));
        for ticks in [9, 40] {
            assert!(is_late_after(has_entry, |group| (0..ticks).for_each(|_| group.tick(3))));
        }
    }
}

//! Watchers after a recovery.

use std::time::Duration;

use urd_store::history::Identify;

use super::*;

/// Recovered at revision 3. Returns the end of the gap too.
fn recovered() -> (World, i64) {
    let mut world = World::new();
    world.put("a", "1");
    world.put("a", "2");
    world.store.begin_cluster(&[]).unwrap();
    let view = world.apply(&[Command::Identify(Identify::default().with_time(Duration::ZERO))]);
    (world, view.gaps().closed()[0].end.0)
}

fn open_from(world: &mut World, start_revision: i64, feeds_cache: bool) -> usize {
    let stream = world.hub.open();
    let (prev_kv, progress_notify) = (feeds_cache, feeds_cache);
    let request = WatchCreateRequest { start_revision, prev_kv, progress_notify, ..on("a", "") };
    world.watch(stream, request);
    stream
}

/// The revisions of the events, and the compact revision of the last response.
fn outcome(world: &mut World, stream: usize) -> (Vec<i64>, i64) {
    let responses = world.receive(stream);
    let events = responses.iter().flat_map(|response| &response.events);
    let revisions = events.map(|event| event.kv.as_ref().unwrap().mod_revision).collect();
    (revisions, responses.last().map_or(0, |last| last.compact_revision))
}

#[test]
fn only_watchers_that_start_in_the_lost_part_end() {
    for is_before_write in [true, false] {
        let (mut world, end) = recovered();
        let cases = [
            (3, true, (vec![3, end + 1], 0)),
            (4, false, (vec![end + 1], 0)),
            (4, true, (vec![], end)),
            (5, false, (vec![], end)),
            (end - 1, false, (vec![], end)),
            (end, true, (vec![end + 1], 0)),
            (end + 1, true, (vec![end + 1], 0)),
        ];
        if !is_before_write {
            world.put("a", "3");
        }
        let streams = cases.each_ref().map(|case| open_from(&mut world, case.0, case.1));
        if is_before_write {
            world.put("a", "3");
        }
        for (stream, (start, _, expected)) in streams.into_iter().zip(cases) {
            assert_eq!(outcome(&mut world, stream), expected, "{start} {is_before_write}");
        }
    }
}

#[test]
fn a_lost_watcher_ends_only_once_the_revision_has_passed_the_gap() {
    let compaction = Command::Compaction(CompactionRequest { revision: 7, physical: false });
    for passing in [Command::Identify(Identify::passing_gap()), compaction] {
        let (mut world, end) = recovered();
        let lost = open_from(&mut world, 9, false);
        let current = open_from(&mut world, 0, true);
        assert_eq!(outcome(&mut world, lost), (vec![], 0));
        world.apply(&[passing]);
        assert_eq!(outcome(&mut world, lost), (vec![], end));
        world.put("a", "3");
        assert_eq!(outcome(&mut world, current), (vec![end + 1], 0));
    }
}

#[test]
fn a_watcher_that_has_seen_an_unconfirmed_revision_ends() {
    for is_gap_open in [true, false] {
        let mut world = World::new();
        world.put("a", "1");
        let confirmed = world.store.confirmed();
        world.put("a", "2");
        world.put("a", "3");
        world.store.record_unconfirmed(confirmed).unwrap();
        world.store.begin_cluster(&[]).unwrap();
        let close = [Command::Identify(Identify::default().with_time(Duration::ZERO))];
        world.apply(if is_gap_open { &[] } else { &close });
        let streams = [3, 4, 5].map(|start| open_from(&mut world, start, false));
        let end = world.apply(&close).gaps().closed()[0].end.0;
        let expected =
            [(vec![3, 4, end + 1], 0), (vec![], if is_gap_open { 5 } else { end }), (vec![], end)];
        assert_eq!(streams.map(|stream| outcome(&mut world, stream)), expected);
    }
}

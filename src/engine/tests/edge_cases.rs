//! Large and unusual data.

use std::collections::BTreeSet;

use futures_lite::future::block_on;
use urd_base::ids::Revision;
use urd_wal::disk::memory::MemoryDisk;

use super::{open_small, small_engine};
use crate::run::filter::{FilterProbe, KeyHash};
use crate::{AllowedJobs, ChangeId, CountProgress, Engine, EngineSizes, KeyCursor, Residence};

pub(super) fn key(number: u64) -> Vec<u8> {
    format!("/registry/pods/{number:08}").into()
}

/// Makes the next revision. Without a value it is a deletion.
pub(super) fn write(engine: &mut Engine, revision: &mut u64, key: &[u8], value: Option<&[u8]>) {
    *revision += 1;
    let id = ChangeId::first_of(Revision(*revision as i64));
    let (point, _) = engine.look_up_for_write(key).unwrap();
    match value {
        Some(value) => engine.put(point, id, key, b"head", value),
        None => engine.delete(point, id, key),
    }
}

fn defragment(engine: &mut Engine) {
    engine.set_defragmenting(true);
    let wanted = AllowedJobs { merges: true, ..AllowedJobs::default() };
    block_on(engine.run_all_jobs(&MemoryDisk::new(512), wanted)).unwrap();
    engine.publish().check().unwrap();
}

/// A cursor yields the deleted keys that it steps over, so their number is its work.
#[test]
fn the_work_of_finding_live_keys_does_not_grow_with_the_deleted_ones() {
    const KEYS: u64 = 40_000;
    // A queue deletes its keys in their order, and the holders of a lock in any.
    for (stride, sizes) in [(1, EngineSizes::PRODUCTION), (7919, EngineSizes::SMALL)] {
        let mut engine = Engine::new().with_sizes(sizes);
        let mut revision = 0;
        let live = [0, 9000, 9001, 31_234].map(key);
        for number in 0..KEYS + 500 {
            if number < KEYS {
                write(&mut engine, &mut revision, &key(number * stride % KEYS), Some(b""));
            }
            let old_key = number.checked_sub(500).map(|old| key(old * stride % KEYS));
            if let Some(old_key) = old_key.filter(|old_key| !live.contains(old_key)) {
                write(&mut engine, &mut revision, &old_key, None);
            }
        }
        let before_last = ChangeId::last_of(Revision(revision as i64));
        write(&mut engine, &mut revision, &live[2], None);
        for (until, live_keys) in [(before_last, 4), (ChangeId::MAX, 3)] {
            let limit = key(1);
            for (mut cursor, limit, expected) in [
                (engine.keys_from(&[], until).unwrap(), None, live_keys),
                (engine.keys_before(None, until).unwrap(), Some(&limit[..]), live_keys - 1),
            ] {
                let steps: Vec<_> =
                    std::iter::from_fn(|| cursor.try_next(limit).unwrap()).collect();
                let found = steps.iter().filter(|(_, entry)| entry.is_some_and(|it| it.is_live));
                assert_eq!(found.count(), expected);
                assert!(steps.len() < 600, "{} steps", steps.len());
            }
        }
    }
}

#[test]
fn gaps_of_any_length_hide_no_live_key_at_any_revision() {
    for seed in 0..12 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut engine = small_engine();
        // Long keys make tall runs.
        let padding = vec![b'p'; if seed % 3 == 0 { 700 } else { 0 }];
        let key = |number: u64| [&padding[..], number.to_string().as_bytes()].concat();
        let mut revision = 0;
        let mut live = BTreeSet::new();
        let mut states = Vec::new();
        for _ in 0..24 {
            let first = random.u64(..1500);
            let (is_put, is_hot_key) = (random.u8(..5) < 2, random.u8(..6) == 0);
            for number in first..first + random.u64(..700) {
                let key = key(if is_hot_key { first } else { number });
                let is_put = is_put != (random.u8(..) == 0) || is_hot_key && random.bool();
                write(&mut engine, &mut revision, &key, is_put.then_some(b""));
                _ = if is_put { live.insert(key) } else { live.remove(&key) };
            }
            states.push((ChangeId::last_of(Revision(revision as i64)), live.clone()));
        }
        for (until, live) in states {
            let mut ends = [key(random.u64(..2000)), key(random.u64(..2000))];
            ends.sort();
            let [from, to] = &ends;
            let read = |mut cursor: KeyCursor<'_>, limit: &[u8]| -> Vec<Vec<u8>> {
                let steps = std::iter::from_fn(|| cursor.try_next(Some(limit)).unwrap());
                steps.filter_map(|(_, it)| Some(it.filter(|it| it.is_live)?.key.to_vec())).collect()
            };
            let expected = live.range(from.clone()..to.clone());
            assert!(expected.clone().eq(&read(engine.keys_from(from, until).unwrap(), to)));
            assert!(expected.rev().eq(&read(engine.keys_before(Some(to), until).unwrap(), from)));
        }
    }
}

#[test]
fn deleted_keys_are_skipped_and_counted_in_a_deep_tree() {
    let mut engine = small_engine();
    let mut revision = 0;
    let keys = 12_000;
    for number in 0..keys {
        write(&mut engine, &mut revision, &key(number), Some(b""));
    }
    let is_kept = |number: &u64| [0, 700, 701, 9000].contains(number);
    for number in (0..keys).filter(|number| !is_kept(number)) {
        write(&mut engine, &mut revision, &key(number), None);
    }
    for _ in 0..2 {
        let mut walk = engine.keys_from(&[], ChangeId::MAX).unwrap();
        let live =
            std::iter::from_fn(|| walk.next_live(None).unwrap()).map(|entry| entry.key.to_vec());
        assert!(live.eq((0..keys).filter(is_kept).map(key)));
        for (until, expected) in [(5000, 4900), (keys, 11_800), (keys + 999, 10_900), (revision, 3)]
        {
            let mut count = CountProgress::default();
            let from = key(100);
            let to = key(11_900);
            let until = ChangeId::last_of(Revision(until as i64));
            let mut steps = std::iter::repeat_with(|| {
                engine.count_at(&mut count, &from, Some(&to), until, &mut 500).unwrap()
            });
            assert_eq!(steps.find_map(|count| count), Some(expected));
        }
        defragment(&mut engine);
    }
}

#[test]
fn a_count_at_an_old_revision_does_not_read_updates() {
    let mut engine = small_engine();
    let mut revision = 0;
    let keys = 4000;
    for number in 0..3 * keys {
        write(&mut engine, &mut revision, &key(number % keys), Some(b""));
    }
    defragment(&mut engine);
    let until = ChangeId::last_of(Revision(2 * keys as i64));
    let count =
        engine.count_at(&mut CountProgress::default(), &key(10), None, until, &mut 200).unwrap();
    assert_eq!(count, Some(keys - 10));
}

#[test]
fn keys_may_be_longer_than_a_node_and_have_many_versions() {
    let mut engine = small_engine();
    let mut revision = 0;
    let long = |number: u8| [vec![b'x'; 70_000], vec![number]].concat();
    for number in 0..40 {
        write(&mut engine, &mut revision, &long(number % 10), Some(&[number]));
        for _ in 0..50 {
            write(&mut engine, &mut revision, b"hot", Some(b""));
        }
    }
    defragment(&mut engine);
    for number in 0..40 {
        let until = ChangeId::last_of(Revision(i64::from(number) * 51 + 20));
        let entry = engine.find(&long(number % 10), until).unwrap().unwrap();
        assert_eq!(engine.change(entry.id).unwrap().unwrap().value, [number]);
        assert_eq!(engine.find(b"hot", until).unwrap().unwrap().id.revision, until.revision);
        let visible = engine.keys_before(None, until).unwrap().filter_map(|(_, entry)| entry);
        assert_eq!(visible.count(), usize::from(number).min(9) + 2);
    }
}

#[test]
fn a_hundred_keys_with_a_long_common_prefix_make_three_levels_of_branches() {
    let mut engine = small_engine();
    let mut revision = 0;
    let long = |number| [vec![b'x'; 1000], key(number)].concat();
    for number in 0..100 {
        write(&mut engine, &mut revision, &long(number), Some(b""));
    }
    defragment(&mut engine);
    assert_eq!(engine.keys.runs[0].footer.newest.height, 3);
    assert_eq!(engine.count(&long(7), Some(&long(93))).unwrap(), 86);
}

#[test]
fn every_file_of_keys_but_the_oldest_has_a_filter() {
    let disk = MemoryDisk::new(512);
    let mut engine = small_engine();
    let mut revision = 0;
    let wanted = AllowedJobs { checkpoint: true, ..AllowedJobs::default() };
    for number in 0..3 {
        write(&mut engine, &mut revision, &key(number), Some(b""));
        block_on(engine.run_all_jobs(&disk, wanted)).unwrap();
    }
    let missing = &FilterProbe::new(KeyHash::of(b"missing"));
    let is_searched: Vec<_> =
        engine.keys.runs.iter().map(|run| run.may_have(missing).unwrap()).collect();
    assert_eq!(is_searched, [true, false, false]);
}

#[test]
fn a_range_of_records_includes_its_start_and_excludes_its_end() {
    let mut engine = small_engine();
    for number in 0..5 {
        engine.insert(&key(number), b"").unwrap();
    }
    engine.remove_range(&key(1), &key(3)).unwrap();
    let left: Vec<_> = engine.cursor_at(&[]).unwrap().map(|(key, _)| key).collect();
    assert_eq!(left, [0, 3, 4].map(key));
}

#[test]
fn a_known_record_is_inserted_replaced_and_removed() {
    let mut engine = small_engine();
    let mut before = None;
    for value in [Some(&b"1"[..]), Some(b"longer"), Some(b"longer"), None, None, Some(b"")] {
        engine.set_known(b"a", before, value);
        assert_eq!(engine.get(b"a").unwrap(), value);
        engine.publish().check().unwrap();
        before = value;
    }
}

#[test]
#[should_panic(expected = "invariant: a write has whole pages")]
fn sizes_out_of_bounds_are_refused() {
    Engine::new().set_sizes(EngineSizes { write_bytes: 5000, ..EngineSizes::SMALL });
}

#[test]
fn an_earlier_look_up_does_not_bring_back_a_key_whose_deletion_is_gone() {
    for is_adopted_first in [true, false] {
        let mut engine = small_engine();
        let mut revision = 0;
        write(&mut engine, &mut revision, b"a", Some(b"1"));
        let mut found =
            Some(engine.publish().look_up([&b"a"[..]].into_iter(), Residence::Disk).unwrap());
        write(&mut engine, &mut revision, b"a", None);
        write(&mut engine, &mut revision, b"b", Some(b"2"));
        if is_adopted_first {
            engine.cache_look_ups(found.take().unwrap());
        }
        engine.set_defragmenting(true);
        let wanted = AllowedJobs {
            checkpoint: false,
            compact_until: Some(Revision(revision as i64)),
            merges: true,
        };
        block_on(engine.run_all_jobs(&MemoryDisk::new(512), wanted)).unwrap();
        if let Some(found) = found {
            engine.cache_look_ups(found);
        }
        assert_eq!(engine.look_up_for_write(b"a").unwrap().1, None);
    }
}

#[test]
fn a_checkpoint_whose_keys_are_all_gone_opens_again_and_again() {
    let disk = MemoryDisk::new(512);
    let mut engine = small_engine();
    let mut revision = 0;
    for (key, value) in [(b"a", Some(&b"1"[..])), (b"a", None)] {
        write(&mut engine, &mut revision, key, value);
        engine.publish();
    }
    for (checkpoint, compacted) in [(false, Some(Revision(revision as i64 + 1))), (true, None)] {
        block_on(engine.run_all_jobs(
            &disk,
            AllowedJobs { checkpoint, compact_until: compacted, merges: false },
        ))
        .unwrap();
    }
    let has_keys = || disk.names().iter().any(|name| name.contains(".keys"));
    assert!(has_keys(), "the run without entries is written");
    for _ in 0..2 {
        engine = open_small(&disk).unwrap();
    }
    block_on(
        engine.run_all_jobs(&disk, AllowedJobs { checkpoint: true, ..AllowedJobs::default() }),
    )
    .unwrap();
    assert!(!has_keys() && open_small(&disk).unwrap().live_keys() == 0);
}

#[test]
fn leaves_that_are_not_cached_give_the_same_entries() {
    // The usual directory for temporary files may be in memory.
    let directory = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap());
    let directory = directory.unwrap();
    let disk = urd_wal::disk::plain::PlainDisk::open(directory.path()).unwrap();
    let mut engine = small_engine();
    let mut revision = 0;
    // Some leaves are longer than a page.
    let key = |number| [key(number), vec![0; if number % 999 == 0 { 9000 } else { 0 }]].concat();
    for number in (0..30_000).step_by(2) {
        write(&mut engine, &mut revision, &key(number), Some(b""));
    }
    block_on(
        engine.run_all_jobs(&disk, AllowedJobs { checkpoint: true, ..AllowedJobs::default() }),
    )
    .unwrap();
    drop(engine);
    for first in [0, 1, 998] {
        let mut engine = open_small(&disk).unwrap();
        for file in std::fs::read_dir(directory.path()).unwrap() {
            let mut file = std::fs::File::open(file.unwrap().path()).unwrap();
            // Wait for the kernel's read-ahead: pages that are being read cannot be dropped.
            std::io::copy(&mut file, &mut std::io::sink()).unwrap();
            rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
        engine.expect_scattered_reads(true);
        let numbers = (first..30_000).step_by(333);
        let keys: Vec<_> = numbers.clone().map(key).collect();
        engine.cache_look_ups(
            engine.look_up(keys.iter().map(Vec::as_slice), Residence::Disk).unwrap(),
        );
        for (number, key) in numbers.zip(&keys) {
            let found =
                engine.look_up_for_write(key).unwrap().1.map(|entry| entry.id.revision.0 as u64);
            let expected = (number % 2 == 0).then_some(number / 2 + 1);
            assert_eq!(found, expected, "{number}");
        }
    }
}

#[test]
fn a_negative_revision_is_before_all_changes() {
    let mut engine = Engine::new();
    write(&mut engine, &mut 0, b"a", Some(b"1"));
    let snapshot = engine.publish();
    for id in [Revision(-1), Revision(i64::MIN)].map(ChangeId::last_of) {
        assert_eq!(snapshot.find(b"a", id).unwrap(), None);
        assert_eq!(snapshot.record(id), None);
        assert_eq!(snapshot.changes(id).unwrap().count(), 1);
        let count = snapshot.count_at(&mut CountProgress::default(), b"", None, id, &mut 10);
        assert_eq!(count.unwrap(), Some(0));
    }
}

#[test]
fn one_change_is_published_without_a_run() {
    let mut engine = Engine::new();
    let (point, _) = engine.look_up_for_write(b"key").unwrap();
    engine.put(point, ChangeId::first_of(Revision(2)), b"key", b"", b"value");
    engine.insert(b"table", b"old").unwrap();
    let snapshot = engine.publish();
    engine.insert(b"table", b"new").unwrap();
    assert!(snapshot.keys.runs.is_empty() && snapshot.tables.runs.is_empty());
    for reader in [&*snapshot, &snapshot.sealed()] {
        reader.check().unwrap();
        assert_eq!(reader.get(b"table").unwrap(), Some(&b"old"[..]));
        assert_eq!(reader.versions(b"").unwrap().try_next().unwrap().unwrap().key, b"key");
    }
}

//! The two trees of a run.

use std::sync::Arc;

use futures_lite::future::block_on;
use urd_base::ids::Revision;
use urd_wal::disk::memory::MemoryDisk;

use super::edge_cases::{key, write};
use super::small_engine;
use crate::blob::Blob;
use crate::run::{Merge, Run, RunFormat};
use crate::{AllowedJobs, ChangeId, ChangeQuery, Engine, KeyCursor, Residence};

const CHECKPOINT: AllowedJobs =
    AllowedJobs { checkpoint: true, compact_until: None, merges: false };

/// A copy of `run` in which every read of the older tree fails, because its root has no cells.
fn without_older_root(run: &Run) -> Arc<Run> {
    let mut body = run.blob.raw_bytes()[..run.blob.len()].to_vec();
    if run.footer.older.entry_count > 0 {
        body[run.footer.older.root_offset as usize..][..8].fill(0);
    }
    Arc::new(Run::open(Blob::in_memory(body)).unwrap())
}

#[test]
fn reads_of_the_present_touch_no_older_tree() {
    const KEYS: u64 = 300;
    let (mut engine, disk, mut revision) = (Engine::new(), MemoryDisk::new(512), 0);
    engine.use_block_checksums();
    for round in 0..100 {
        (0..KEYS).for_each(|number| write(&mut engine, &mut revision, &key(number), Some(b"")));
        if round % 40 == 39 {
            block_on(engine.run_all_jobs(&disk, CHECKPOINT)).unwrap();
        }
    }
    let mut reader = engine.publish().clone_for_readers();
    for runs in <[_; 2]>::from(reader.keys.runs.split_at(2)) {
        assert!(runs[0].footer.newest.entry_count == KEYS && runs[0].footer.older.height > 0);
    }
    reader.keys.runs = reader.keys.runs.iter().map(|run| without_older_root(run)).collect();

    let now = ChangeId::last_of(Revision(revision as i64));
    let revisions = |keys: KeyCursor<'_>| -> Vec<u64> {
        keys.map(|(_, entry)| entry.unwrap().id.revision.0 as u64).collect()
    };
    let newest = revision - KEYS + 1..=revision;
    assert!(newest.clone().eq(revisions(reader.keys_from(&[], now).unwrap())));
    assert!(newest.rev().eq(revisions(reader.keys_before(None, now).unwrap())));
    for key in (0..=KEYS).map(key) {
        assert_eq!(reader.find(&key, now).unwrap(), engine.find(&key, now).unwrap());
        reader.look_up([&key[..]].into_iter(), Residence::Memory).unwrap();
    }
    assert!(reader.keys_from(&[], ChangeId::last_of(Revision(1000))).is_err());
}

/// Long keys give both trees several levels, and one key has many leaves of versions.
fn engine_with_tall_trees() -> (Engine, Vec<(Vec<u8>, i64)>) {
    let (mut engine, mut revision) = (small_engine(), 0);
    let mut versions = Vec::new();
    for number in (0..300).map(|it| it % 100).chain([50; 100]) {
        let key = [vec![b'x'; 1000], key(number)].concat();
        write(&mut engine, &mut revision, &key, Some(b""));
        versions.push((key, revision as i64));
    }
    block_on(engine.run_all_jobs(&MemoryDisk::new(512), CHECKPOINT)).unwrap();
    let footer = engine.keys.runs[0].footer;
    assert!(footer.newest.height >= 3 && footer.older.height >= 3, "{footer:?}");
    versions.sort_by(|one, other| one.0.cmp(&other.0).then(other.1.cmp(&one.1)));
    (engine, versions)
}

#[test]
fn a_scan_follows_both_trees_from_any_key() {
    let (mut engine, versions) = engine_with_tall_trees();
    engine.publish().check().unwrap();
    for of_key in versions.chunk_by(|one, other| one.0 == other.0) {
        let from = &of_key[0].0;
        let mut cursor = engine.versions(from).unwrap();
        let found = std::iter::from_fn(|| cursor.try_next().unwrap());
        let expected = versions.iter().filter(|(key, _)| key >= from);
        assert!(
            found.map(|it| (it.key, it.id.revision.0)).eq(expected.map(|it| (&it.0[..], it.1)))
        );
    }
}

#[test]
fn the_check_rejects_every_forged_pointer_and_height() {
    let (engine, _) = engine_with_tall_trees();
    // In memory no checksum stands in the way.
    let mut merge = Merge::new(engine.keys.runs.clone(), Revision(0), true, RunFormat::Memory);
    let run = merge.run_in_memory();
    let body = run.blob.raw_bytes();
    let (newest, older) = (run.footer.newest, run.footer.older);
    let number_at = |at: usize| u64::from_le_bytes(*body[at..].first_chunk().unwrap());
    let footer = body.len() - 14 * 8;
    let mut numbers = vec![footer, footer + 8, footer + 9 * 8, footer + 10 * 8];
    let mut branches = Vec::new();
    let mut node = 0;
    while node <= newest.root_offset.max(older.root_offset) as usize {
        let end = node + number_at(node) as u32 as usize;
        if body[node + 6] & 1 == 1 {
            branches.push(node as u64);
            // The payload of the last cell begins with the offset of the last child.
            numbers.push(end - 32);
        }
        node = end;
    }
    for at in numbers {
        let enclosing = branches.iter().copied().rfind(|branch| *branch < at as u64).unwrap();
        let forgeries = [0, 64, u64::MAX, enclosing, newest.root_offset, older.root_offset];
        for number in forgeries.into_iter().filter(|number| *number != number_at(at)) {
            let mut forged = body.to_vec();
            forged[at..at + 8].copy_from_slice(&number.to_le_bytes());
            let checked = Run::open(Blob::in_memory(forged)).and_then(|run| run.check());
            assert!(checked.is_err(), "{number} at {at}");
        }
    }
}

#[test]
fn a_search_for_changes_counts_an_unchanged_key_once() {
    let (mut engine, mut revision) = (small_engine(), 0);
    for number in (0..1000).map(|it| it % 500).chain([7, 7]) {
        write(&mut engine, &mut revision, &key(number), Some(b""));
    }
    block_on(engine.run_all_jobs(&MemoryDisk::new(512), CHECKPOINT)).unwrap();
    let query = ChangeQuery {
        first_key: &[],
        last_key: std::ops::Bound::Unbounded,
        revisions: Revision(1001)..Revision(1003),
        changes_max: 10,
    };
    assert_eq!(engine.find_changes(&query).unwrap().unwrap().changes.len(), 2);
}

#[test]
fn branches_add_little_to_long_keys() {
    for key_bytes in [2000, 8000, 100_000] {
        let (mut engine, mut revision) = (Engine::new(), 0);
        for number in 0..300 {
            let key = format!("{}{number:08}", "k".repeat(key_bytes));
            write(&mut engine, &mut revision, key.as_bytes(), Some(b""));
            engine.insert(key.as_bytes(), b"").unwrap();
        }
        let held: u64 = engine.publish().blobs().map(|blob| blob.stored_bytes()).sum();
        // The history has each key once, and each of the two indexes a third more.
        assert!(held < 300 * 4 * key_bytes as u64, "{key_bytes}: {held}");
    }
}

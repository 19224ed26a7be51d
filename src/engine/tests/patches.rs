//! Repairs of single history files.

use futures_lite::future::{block_on, poll_once};
use urd_base::ids::Revision;
use urd_wal::disk::memory::{MemoryDisk, Survival};

use super::small_engine;
use crate::{AllowedJobs, ChangeId, Engine, EngineSizes, HistoryPatch};

/// Several history files, of which the first has dead records.
fn filled(prefix: &str) -> (MemoryDisk, Engine) {
    let disk = MemoryDisk::new(512);
    let mut engine = small_engine();
    for revision in 2..200 {
        let key = format!("{prefix}{:03}", if revision % 5 == 0 { 0 } else { revision });
        let (point, _) = engine.look_up_for_write(key.as_bytes()).unwrap();
        engine.put(point, ChangeId::first_of(Revision(revision)), key.as_bytes(), b"m", &[7; 300]);
    }
    for (checkpoint, compact_until) in [(true, None), (false, Some(Revision(100))), (true, None)] {
        let jobs = AllowedJobs { checkpoint, compact_until, merges: false };
        block_on(engine.run_all_jobs(&disk, jobs)).unwrap();
    }
    (disk, engine)
}

fn damage_first(disk: &MemoryDisk, suffix: &str) -> String {
    let name = disk.names().into_iter().filter(|it| it.ends_with(suffix)).min().unwrap();
    let mut bytes = disk.bytes(&name);
    bytes[..2000].fill(0xa5);
    disk.put(&name, bytes);
    name
}

fn fetched_patch(disk: &MemoryDisk, peer: &Engine) -> HistoryPatch {
    let mut patch = block_on(HistoryPatch::plan(disk)).unwrap();
    for id in patch.missing() {
        assert!(patch.offer(id, peer.record(id).unwrap()));
    }
    patch
}

fn assert_whole(engine: &Engine, peer: &Engine) {
    engine.check().unwrap();
    let [ours, theirs] = [engine, peer].map(|it| it.changes(ChangeId::default()).unwrap());
    assert!(ours.eq(theirs));
}

#[test]
fn only_the_damaged_file_is_replaced() {
    let (disk, peer) = filled("key");
    let disk = disk.copy();
    let before = disk.names();
    let damaged = damage_first(&disk, ".history");
    let staged = block_on(fetched_patch(&disk, &peer).stage(&disk, EngineSizes::SMALL)).unwrap();
    assert_whole(&block_on(staged.install()).unwrap(), &peer);
    let after = disk.names();
    assert_eq!(after.len(), before.len());
    assert_eq!(Vec::from_iter(before.into_iter().filter(|it| !after.contains(it))), [damaged]);
}

#[test]
fn a_patch_can_be_repeated_after_a_power_cut() {
    let (whole, peer) = filled("key");
    for steps in 0.. {
        let disk = whole.copy();
        damage_first(&disk, ".history");
        let repair = async |disk: &MemoryDisk, patch: HistoryPatch| {
            patch.stage(disk, EngineSizes::SMALL).await.unwrap().install().await.unwrap()
        };
        let patch = fetched_patch(&disk, &peer);
        disk.crash_at(disk.operations() + steps);
        if block_on(poll_once(repair(&disk, patch))).is_some() {
            return assert!(steps > 3);
        }
        let disk = disk.after_crash(Survival::WholeWrites, steps);
        let mut engine = block_on(crate::open(&disk)).unwrap();
        if engine.check().is_err() {
            engine = block_on(repair(&disk, fetched_patch(&disk, &peer)));
        }
        assert_whole(&engine, &peer);
    }
}

#[test]
fn the_record_of_another_history_is_refused() {
    let (disk, _) = filled("key");
    let (_, stranger) = filled("kez");
    damage_first(&disk, ".history");
    let mut patch = block_on(HistoryPatch::plan(&disk)).unwrap();
    let id = patch.missing()[0];
    assert!(!patch.offer(id, stranger.record(id).unwrap()));
}

#[test]
fn a_record_that_replaces_another_version_is_refused() {
    let [(disk, peer), (_, stranger)] = [[b"a", b"b", b"a"], [b"b", b"a", b"a"]].map(|keys| {
        let (disk, mut engine) = (MemoryDisk::new(512), small_engine());
        for (revision, key) in (2..).zip(keys) {
            let (point, _) = engine.look_up_for_write(key).unwrap();
            let value = vec![7; if revision == 4 { 10_000 } else { 1 }];
            engine.put(point, ChangeId::first_of(Revision(revision)), key, b"m", &value);
        }
        let jobs = AllowedJobs { checkpoint: true, compact_until: None, merges: false };
        block_on(engine.run_all_jobs(&disk, jobs)).unwrap();
        (disk, engine)
    });
    damage_first(&disk, ".history");
    let mut patch = block_on(HistoryPatch::plan(&disk)).unwrap();
    let id = ChangeId::first_of(Revision(4));
    assert!(!patch.offer(id, stranger.record(id).unwrap()));
    assert!(patch.offer(id, peer.record(id).unwrap()));
}

#[test]
fn there_is_no_patch_for_intact_files_or_a_damaged_index() {
    let (disk, _) = filled("key");
    assert!(block_on(HistoryPatch::plan(&disk)).is_none());
    damage_first(&disk, ".history");
    damage_first(&disk, ".keys");
    assert!(block_on(HistoryPatch::plan(&disk)).is_none());
}

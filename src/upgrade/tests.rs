//! Conversions from and to the tree of earlier releases keep all data, also if the power fails or
//! the disk is full.

use std::pin::pin;

use futures_lite::future::{block_on, poll_once};
use urd_base::ids::Revision;
use urd_base::version::FIRST;
use urd_wal::disk::memory::{MemoryDisk, Survival};

use super::generator::Generator;
use super::load::Changes;
use super::{Feed, STEP_BYTES, ok, open, put, receive};
use crate::Store;
use crate::command::Command;
use crate::storage::{self, CHECKPOINT_FILE, EngineError, SnapshotExport};

fn random_feed(seed: u64, entries: u64) -> Feed {
    let mut feed = Feed::upgraded();
    let mut generator = Generator::new(seed);
    for index in 0..entries {
        let command = generator.command(feed.view().revision().0, index);
        // The store may reject it.
        drop(feed.apply(&command));
        if generator.rng().u8(..9) == 0 {
            feed.store.run_compaction();
        }
    }
    feed.view();
    feed
}

/// All changes that a compaction keeps, the hash, and the tables.
fn contents(store: &mut Store) -> impl PartialEq + std::fmt::Debug + use<> {
    assert_eq!(store.check(), []);
    while !store.run_compaction() {}
    let view = store.publish();
    let records = crate::tests::records(view.snapshot().cursor_at(&[]));
    let records: Vec<_> = records.map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
    (
        Changes::of(&view),
        view.hash_kv(Revision(0)).unwrap(),
        records,
        view.snapshot().kept_changes(),
    )
}

fn tree_of(feed: &Feed) -> MemoryDisk {
    let disk = MemoryDisk::new(512);
    block_on(storage::downgrade(&disk, &feed.store.view())).unwrap();
    disk
}

/// Runs `work` until the disk crashes. False if it has ended before.
fn crashes<T>(disk: &MemoryDisk, work: impl Future<Output = T>) -> bool {
    let mut work = pin!(work);
    while !disk.crashed() {
        if block_on(poll_once(&mut work)).is_some() {
            return false;
        }
    }
    true
}

#[test]
fn files_and_streams_keep_all_data() {
    for seed in 0..24 {
        let mut feed = random_feed(seed, [0, 5, 60, 300][seed as usize % 4]);
        let disk = tree_of(&feed);
        let view = feed.store.view();
        assert_eq!(disk.names(), [CHECKPOINT_FILE]);
        let read = Store::open(block_on(storage::read(&disk, &mut Vec::new())).unwrap()).unwrap();
        let of_tree =
            block_on(SnapshotExport::for_version(&MemoryDisk::new(512), &view, FIRST, 1)).unwrap();
        let expected = contents(&mut feed.store);
        for mut store in
            [read, open(&disk), open(&disk), receive(of_tree), receive(SnapshotExport::of(&view))]
        {
            assert_eq!(contents(&mut store), expected, "seed {seed}");
        }
    }
}

/// A leaf holds keys of up to 1024 bytes, and records of up to half a page. Longer ones have pages
/// of their own.
#[test]
fn long_keys_and_values_are_kept() {
    let mut feed = Feed::new();
    // The tree adds some bytes to a key, so try all lengths near the limit.
    for key_bytes in (1000..1030).chain([5000]) {
        ok(feed.apply(&Command::Put(put(&"k".repeat(key_bytes), "short"))));
    }
    for value_bytes in [3000, 20_000] {
        ok(feed.apply(&Command::Put(put("key", &"v".repeat(value_bytes)))));
    }
    let view = feed.view();
    let disk = tree_of(&feed);
    let of_tree =
        block_on(SnapshotExport::for_version(&MemoryDisk::new(512), &view, FIRST, 1)).unwrap();
    let expected = contents(&mut feed.store);
    assert_eq!(contents(&mut open(&disk)), expected);
    assert_eq!(contents(&mut receive(of_tree)), expected);
}

#[test]
fn a_conversion_needs_the_space_of_the_values_once() {
    const VALUE_BYTES: u64 = 100_000;
    let mut feed = Feed::new();
    ok(feed.apply(&Command::Put(put("key", &"v".repeat(VALUE_BYTES as usize)))));
    feed.view();
    let disk = tree_of(&feed);
    let failure = block_on(storage::open(&disk, VALUE_BYTES)).unwrap_err();
    assert!(matches!(failure, EngineError::Full { .. }), "{failure}");
    block_on(storage::open(&disk, VALUE_BYTES * 3 / 2)).unwrap();
}

#[test]
fn a_power_cut_in_a_conversion_loses_nothing() {
    let mut feed = random_feed(1, 60);
    let tree = tree_of(&feed);
    let files = tree_of(&feed);
    let view = open(&files).view();
    let expected = contents(&mut feed.store);
    for (before, is_upgrade) in [(tree, true), (files, false)] {
        for cut in 0.. {
            let disk = before.copy();
            disk.crash_at(cut);
            let convert = async {
                if is_upgrade {
                    storage::open_in_steps(&disk, u64::MAX, STEP_BYTES).await.map(drop)
                } else {
                    storage::downgrade(&disk, &view).await
                }
            };
            if !crashes(&disk, convert) {
                assert!(cut > 4, "{cut} operations");
                break;
            }
            for survival in Survival::ALL {
                let mut store = open(&disk.after_crash(survival, cut));
                assert_eq!(contents(&mut store), expected, "operation {cut}, {survival:?}");
            }
        }
    }
}

#[test]
fn a_conversion_says_how_much_space_it_needs() {
    let disk = tree_of(&random_feed(1, 60));
    let before = disk.bytes(CHECKPOINT_FILE);
    let failure = block_on(storage::open(&disk, 10)).unwrap_err();
    assert!(matches!(failure, EngineError::Full { .. }), "{failure}");
    assert!(failure.to_string().contains("needs up to 1 MB, and 0 MB are free"), "{failure}");
    assert_eq!(
        (disk.names(), disk.bytes(CHECKPOINT_FILE)),
        (vec![CHECKPOINT_FILE.to_owned()], before)
    );
}

//! The removal of superseded changes table by table: it has the result of the removal in pairs, after a restart too, and copies
//! fewer pages.

use std::ops::ControlFlow;

use fastrand::Rng;
use futures_lite::future::block_on;
use urd_wal::disk::memory::MemoryDisk;

use super::{Feed, assert_sound, compact, delete, ok, put};
use crate::store::command::Command;
use crate::store::{Store, View, for_each_version};
use crate::tree::{Format, checkpoint};

/// Applies random puts and deletions, and a compaction of most of them.
fn write_and_compact(feed: &mut Feed, seed: u64, keys: usize, changes: usize) {
    let mut rng = Rng::with_seed(seed);
    for _ in 0..changes {
        let key = format!("key {:05}", rng.usize(..keys));
        ok(feed.apply(&match rng.u8(..10) {
            0 => Command::DeleteRange(delete(&key, &format!("{}5", &key[..key.len() - 1]))),
            _ => Command::Put(put(&key, "value")),
        }));
    }
    let revision = feed.view().revision().0;
    ok(feed.apply(&compact(revision - 20)));
}

/// Key and revision of all versions in the tree.
fn versions(view: &View) -> Vec<(Vec<u8>, i64)> {
    let mut versions = Vec::new();
    let walked = for_each_version(view, &[], |version| {
        versions.push((version.key, version.mod_revision.0));
        ControlFlow::<()>::Continue(())
    });
    assert!(walked.is_continue());
    versions
}

#[test]
fn a_restart_at_any_slice_gives_the_result_of_a_removal_in_pairs() {
    let mut in_pairs = Feed::new();
    write_and_compact(&mut in_pairs, 1, 100, 1200);
    let hash = in_pairs.view().hash_kv(0);
    while !in_pairs.store.compact_slice(50) {}
    let expected = versions(&in_pairs.view());

    let disk = MemoryDisk::new(512);
    let opened = block_on(checkpoint::open(disk.clone(), "checkpoint")).unwrap();
    let mut feed = Feed { store: Store::open(opened.tree).unwrap(), ..Feed::default() };
    feed.upgrade();
    write_and_compact(&mut feed, 1, 100, 1200);
    let mut formats = Vec::new();
    loop {
        let is_done = feed.store.compact_slice(50);
        // The search has to pause several times.
        feed.store.removal.iter_mut().for_each(|removal| removal.list_words_max = 8);
        assert_sound(&feed.view());
        let checkpoint = feed.store.begin_checkpoint();
        formats.push(checkpoint.format());
        feed.store.end_checkpoint(block_on(checkpoint.write(&opened.file)).unwrap());

        let copy = block_on(checkpoint::open(disk.copy(), "checkpoint")).unwrap();
        let mut restarted = Feed { store: Store::open(copy.tree).unwrap(), index: feed.index };
        assert_eq!(restarted.view().hash_kv(0), hash);
        while !restarted.store.compact_slice(200) {}
        assert_eq!(versions(&restarted.view()), expected);
        restarted.finish();
        if is_done {
            break;
        }
    }
    // The first release must not open a store in the middle of this removal.
    assert_eq!(formats.pop(), Some(Format::V1));
    assert!(formats.len() > 10 && formats.iter().all(|format| *format == Format::V2));
}

#[test]
fn a_cluster_of_an_older_version_has_each_change_in_both_tables() {
    let mut feed = Feed::new();
    write_and_compact(&mut feed, 2, 100, 600);
    while !feed.store.compact_slice(20) {
        let view = feed.view();
        // The other record has the store's numbers.
        assert_eq!(feed.store.statistics().records, 2 * versions(&view).len() as u64 + 1);
    }
    feed.finish();
}

#[test]
fn a_removal_by_table_copies_fewer_pages() {
    let copies = |mut feed: Feed| {
        write_and_compact(&mut feed, 3, 100, 20_000);
        let (mut copies, mut is_done) = (0, false);
        while !is_done {
            // A view that is held keeps the pages that the slice replaces.
            let held = feed.view();
            while !feed.store.free_pages(usize::MAX) {}
            let before = feed.store.statistics().pages_waiting;
            is_done = feed.store.compact_slice(100);
            feed.view();
            copies += feed.store.statistics().pages_waiting - before;
            drop(held);
        }
        feed.finish();
        copies
    };
    let (by_table, in_pairs) = (copies(Feed::upgraded()), copies(Feed::new()));
    assert!(3 * by_table < in_pairs, "{by_table} and {in_pairs} pages");
}

//! Work in slices keeps to its budget, and has the same result as in one piece.

use bytes::{Bytes, BytesMut};
use prost::Message;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};

use super::model::{range_in_parts, range_in_slices};
use super::{Feed, delete, ok, put, range, txn_of};
use crate::command::Command;
use crate::{HashScan, KeptChanges, LargeRead, RangeScan, RangeStep, StoreHash, watch};

const KEYS: usize = 200;
const VERSIONS: usize = 40;

/// Some keys with one version, some with many, some deleted.
fn feed() -> Feed {
    let mut feed = Feed::new();
    for key in 0..KEYS {
        let versions = if key % 10 == 0 { VERSIONS } else { 1 };
        for version in 0..versions {
            let value = format!("{version}");
            ok(feed.apply(&Command::Put(put(&format!("key{key:04}"), &value))));
        }
        if key % 7 == 0 {
            ok(feed.apply(&Command::DeleteRange(delete(&format!("key{key:04}"), ""))));
        }
    }
    feed
}

#[test]
fn slices_of_any_size_give_the_same_range() {
    let mut feed = feed();
    let view = feed.view();
    let newest = view.revision().0;
    for revision in [0, newest / 2, newest / 3, 1] {
        for (sort_order, sort_target) in [(0, 0), (2, 0), (1, 4), (2, 3)] {
            for limit in [0, 1, 50] {
                let all = range("key", "\0");
                let request = RangeRequest { revision, sort_order, sort_target, limit, ..all };
                let expected = view.range(&request).unwrap();
                for budget in [0, 1, 100, 10_000] {
                    let sliced = range_in_slices(&view, &request, budget);
                    assert_eq!(sliced, expected, "budget {budget}: {request:?}");
                }
            }
        }
    }
    feed.finish();
}

#[test]
fn a_sort_holds_only_the_keys_within_its_limit_and_orders_them_in_slices() {
    const LIMIT: usize = 100;
    let request =
        RangeRequest { sort_order: 2, sort_target: 3, limit: LIMIT as i64, ..range("key", "\0") };
    let mut scan = RangeScan::new(feed().view(), &request).unwrap().unwrap();
    let mut held = Vec::new();
    while scan.step(1, &mut BytesMut::new()).unwrap() == RangeStep::More {
        held.push(scan.held_bytes());
    }
    assert_eq!(held.iter().max(), Some(&(LIMIT * ("key0000".len() + 232))));
    assert_eq!(scan.held_bytes(), 0);
    // Each step walks, sorts or sends one key. Only the last of a stage may begin the next one.
    assert!(held.len() + 3 >= KEYS + 2 * LIMIT, "{}", held.len());
}

#[test]
fn a_step_can_be_repeated_in_a_view_with_more_keys_to_skip() {
    let mut feed = feed();
    let mut scan = RangeScan::new(feed.view(), &range("key", "\0")).unwrap().unwrap();
    (0..KEYS).for_each(|key| _ = ok(feed.apply(&Command::Put(put(&format!("key{key:04}+"), "")))));
    loop {
        let (mut start, mut first, mut again) = (scan.clone(), BytesMut::new(), BytesMut::new());
        let step = scan.step(500, &mut first).unwrap();
        assert!(start.move_to(&feed.view()));
        start.repeat_step(first.len(), &mut again).unwrap();
        assert_eq!(first, again);
        if step != RangeStep::More {
            break;
        }
    }
}

/// The slices before the measurement end in each stage of a scan: its walk, its sort and its
/// output.
#[test]
fn a_range_may_go_on_in_parts_after_any_slice() {
    let view = feed().view();
    let rng = &mut fastrand::Rng::with_seed(1);
    for (sort_order, sort_target) in [(0, 0), (2, 0), (1, 4), (2, 3)] {
        for limit in [0, 150] {
            let request = RangeRequest { sort_order, sort_target, limit, ..range("key", "\0") };
            let expected = view.range(&request).unwrap();
            for budget in (1000..30_000).step_by(1500) {
                let parts = range_in_parts(&view, &request, budget, rng);
                assert_eq!(parts, expected, "budget {budget}: {request:?}");
            }
        }
    }
}

#[test]
fn no_part_is_much_longer_than_asked_for_because_of_a_long_key() {
    let mut feed = Feed::new();
    for (nth, value_bytes) in [0, 5, 50_000].into_iter().enumerate() {
        let key = format!("key{nth}{}", "-".repeat(100_000));
        ok(feed.apply(&Command::Put(put(&key, &"v".repeat(value_bytes)))));
    }
    let view = feed.view();
    for keys_only in [false, true] {
        let request = RangeRequest { keys_only, ..range("key", "\0") };
        let scan = RangeScan::new(view.clone(), &request).unwrap().unwrap();
        let mut read = LargeRead::range(scan, Bytes::new());
        while !read.measure(usize::MAX).unwrap() {}
        let (mut message, mut received) =
            (read.into_message(ResponseHeader::default()), Vec::new());
        while message.left() > 0 {
            let part = message.part(3000).unwrap();
            assert!(part.len() < 3100, "{}", part.len());
            received.extend_from_slice(&part);
        }
        let response = RangeResponse::decode(&received[..]).unwrap();
        assert!(response.kvs == view.range(&request).unwrap().unwrap().kvs);
    }
}

#[test]
fn long_keys_and_bounds_select_the_same_keys_in_slices() {
    const KEY_BYTES: usize = 5000;
    let key = |nth: usize| format!("key{nth:02}{}", "-".repeat(KEY_BYTES * (nth % 5).min(1)));
    let mut feed = Feed::new();
    for nth in 0..40 {
        ok(feed.apply(&Command::Put(put(&key(nth), "value"))));
    }
    for nth in (0..40).filter(|nth| nth % 7 < 3) {
        ok(feed.apply(&Command::DeleteRange(delete(&key(nth), ""))));
    }
    let view = feed.view();
    let rng = &mut fastrand::Rng::with_seed(1);
    let long = |prefix: &str| format!("{prefix}{}", "+".repeat(KEY_BYTES));
    let bounds = [long("a"), "key".into(), key(3), key(7), long("key12"), key(31), long("z")];
    for (sort_order, revision) in [(0, 0), (2, 0), (0, 20), (2, 20)] {
        let whole = RangeRequest { sort_order, revision, ..range("key", "\0") };
        let all = view.range(&whole).unwrap().expect("readable").kvs;
        let ends = || bounds.iter().map(String::as_str).chain(["", "\0"]);
        for (from, to) in bounds.iter().flat_map(|from| ends().map(move |to| (from, to))) {
            let is_within = |key: &[u8]| match to {
                "" => key == from.as_bytes(),
                _ => key >= from.as_bytes() && (to == "\0" || key < to.as_bytes()),
            };
            let within = all.iter().filter(|kv| is_within(&kv.key));
            let expected = (within.clone().count() as i64, within.take(9).cloned().collect());
            let request = RangeRequest { sort_order, revision, limit: 9, ..range(from, to) };
            let sliced = range_in_slices(&view, &request, 0);
            for response in [sliced, range_in_parts(&view, &request, 100, rng)] {
                let response = response.expect("readable");
                assert!((response.count, response.kvs) == expected, "{from:.9} to {to:.9}");
            }
        }
    }
    let all = Command::DeleteRange(delete("key", "\0"));
    ok(feed.apply(&all));
    assert_eq!(feed.view().range(&range("key", "\0")).unwrap().expect("readable").count, 0);
    feed.finish();
}

#[test]
fn a_slice_keeps_to_its_budget() {
    const BUDGET: usize = 1000;
    // One key-value may exceed the budget, and none here is larger than this.
    const BYTES_MAX: usize = BUDGET + 64;
    let mut feed = feed();
    let view = feed.view();
    for sort_target in [0, 1] {
        let request = RangeRequest { sort_target, ..range("key", "\0") };
        let mut scan = RangeScan::new(view.clone(), &request).unwrap().expect("readable");
        let mut out = BytesMut::new();
        let mut steps = 1;
        while scan.step(BUDGET, &mut out).unwrap() == RangeStep::More {
            assert!(out.len() <= BYTES_MAX, "{} bytes", out.len());
            out.clear();
            steps += 1;
        }
        assert!(steps > 5, "{steps} steps");
    }
    feed.finish();
}

#[test]
fn a_part_of_a_large_response_fills_its_space() {
    const SPACE: usize = 500;
    // One key-value may exceed the space, and none here is larger than this.
    const BYTES_MAX: usize = SPACE + 64;
    let scan = RangeScan::new(feed().view(), &range("key", "\0")).unwrap().expect("readable");
    let mut read = LargeRead::range(scan, Bytes::new());
    while !read.measure(usize::MAX).unwrap() {}
    let mut message = read.into_message(ResponseHeader::default());
    assert!(message.left() > 3 * SPACE as u64);
    while message.left() > BYTES_MAX as u64 {
        let bytes = message.part(SPACE).unwrap().len();
        assert!((SPACE..=BYTES_MAX).contains(&bytes), "{bytes} bytes");
    }
}

#[test]
fn a_slice_of_changes_ends_only_between_revisions() {
    let mut feed = Feed::new();
    for _ in 0..2 {
        let puts = ["a", "b", "c"].map(|key| Request::RequestPut(put(key, "1")));
        ok(feed.apply(&Command::Txn(txn_of(puts.to_vec()))));
    }
    let mut revisions = Vec::new();
    let next = watch::for_each_change(&feed.view(), Revision(2)..Revision(4), 1, |change| {
        revisions.push(change.revision());
        Ok(0)
    });
    assert_eq!(revisions, [Revision(2); 3]);
    assert_eq!(next.unwrap(), Revision(3));
}

/// An export to etcd's format announces its length first, and omits compacted changes that the
/// member has not removed yet.
#[test]
fn blocks_of_the_history_are_read_as_they_were_measured() {
    let mut feed = feed();
    let newest = feed.view().revision().0;
    ok(feed.apply(&super::compact(newest / 2)));
    let mut changes = KeptChanges::new(feed.view(), 1000);
    let blocks = (0..100_000).find_map(|_| changes.measure(3).unwrap());
    let mut revisions = Vec::new();
    for block in blocks.expect("each step makes progress") {
        let mut out = BytesMut::new();
        changes
            .for_each(block.first, block.changes, |place, key_value| {
                revisions.push(place.main);
                key_value.encode(&mut out);
            })
            .unwrap();
        assert_eq!(out.len() as u64, block.bytes, "{block:?}");
    }
    while !feed.store.run_compaction() {}
    let compacted = feed.view();
    let kept = super::history(compacted.snapshot().changes(Default::default()));
    assert_eq!(revisions, kept.map(|change| change.id.revision).collect::<Vec<_>>());
}

/// Leaves with creations from both before and after the revision are read, and cost budget.
#[test]
fn counting_an_old_revision_is_sliced() {
    let mut feed = feed();
    let view = feed.view();
    let revision = view.revision().0 / 2;
    let request = RangeRequest { revision, count_only: true, ..range("key", "\0") };
    // Without a limit, the walk counts the keys, and the count is not remembered.
    let whole = RangeRequest { count_only: false, ..request.clone() };
    let expected = view.range(&whole).unwrap().expect("readable").count;
    let mut scan = RangeScan::new(view, &request).unwrap().expect("readable");
    let mut out = BytesMut::new();
    let mut steps = 1;
    let tail = loop {
        match scan.step(1, &mut out).unwrap() {
            RangeStep::More => steps += 1,
            RangeStep::Done(tail) => break tail,
        }
    };
    assert_eq!((tail.count, out.len()), (expected, 0));
    assert!(steps > 2, "{steps} steps");
    feed.finish();
}

#[test]
fn a_scan_reads_its_own_view_despite_later_changes() {
    let mut feed = feed();
    let view = feed.view();
    let request = range("key", "\0");
    let expected = view.range(&request).unwrap().expect("readable");
    let mut scan = RangeScan::new(view, &request).unwrap().expect("readable");
    let mut out = BytesMut::new();
    assert_eq!(scan.step(500, &mut out).unwrap(), RangeStep::More);
    ok(feed.apply(&Command::DeleteRange(delete("key", "\0"))));
    let revision = feed.view().revision().0;
    ok(feed.apply(&super::compact(revision)));
    while !feed.store.run_compaction() {}
    feed.view();
    let tail = loop {
        if let RangeStep::Done(tail) = scan.step(500, &mut out).unwrap() {
            break tail;
        }
    };
    assert_eq!((tail.count, tail.more), (expected.count, expected.more));
    let read = RangeResponse::decode(out.freeze()).expect("own bytes");
    assert_eq!(read.kvs, expected.kvs);
    feed.finish();
}

#[test]
fn slices_of_any_size_give_the_same_hash() {
    let mut feed = feed();
    let newest = feed.view().revision().0;
    ok(feed.apply(&super::compact(newest / 2)));
    feed.store.run_compaction();
    let view = feed.view();
    for revision in [newest / 2, newest - 5, newest].map(Revision) {
        let expected = view.hash_kv(revision).unwrap().expect("readable");
        let mut scan = HashScan::new(view.clone(), revision).expect("readable");
        let mut steps = 1;
        let hash = loop {
            match scan.step(200).unwrap() {
                Some(hash) => break hash,
                None => steps += 1,
            }
        };
        assert_eq!(hash, expected, "revision {revision}");
        assert!(steps > 5, "{steps} steps");
    }
    let whole = StoreHash::new(view.clone()).step(usize::MAX).unwrap();
    let mut scan = StoreHash::new(view);
    let sliced = loop {
        if let hash @ Some(_) = scan.step(300).unwrap() {
            break hash;
        }
    };
    assert_eq!(sliced, whole);
    feed.finish();
}

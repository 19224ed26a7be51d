//! An entry of any cost is applied in slices of bounded work, and its outcome holds no values.

use bytes::Bytes;
use fastrand::Rng;
use urd_base::error::Rejected;
use urd_base::limits::COMPARED_KEYS_MAX;
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    TxnRequest,
};

use super::model::complete;
use super::{Feed, bytes, delete, ok, put, range, txn_of};
use crate::command::{Batch, BatchBuilder, Command, LeaseExpiry};
use crate::work::{COMPARED_KEY_COST, DELETED_KEY_COST, OPERATION_COST};
use crate::{CommandResponse, LargeRead, StoreHash, migration, v2};

const KEYS: usize = 1000;
const VALUE: &str = "a value that no outcome may contain";
const WORK: usize = 16 * DELETED_KEY_COST;

fn key(number: usize) -> String {
    format!("k{number:04}")
}

/// All keys are attached to lease 1.
fn feed() -> Feed {
    let mut feed = Feed::upgraded();
    ok(feed.apply(&Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 60 })));
    let puts = (0..KEYS).map(|number| PutRequest { lease: 1, ..put(&key(number), VALUE) });
    ok(feed.apply(&Command::Txn(txn_of(puts.map(Request::RequestPut).collect()))));
    feed.view();
    feed
}

/// Holds for all keys from `from` on.
fn exist(from: &str) -> Compare {
    Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Version.into(),
        key: bytes(from),
        range_end: bytes("l"),
        target_union: Some(TargetUnion::Version(0)),
    }
}

/// A transaction with many ranges, nested `depth` deep, and the keys that its compares read.
fn long_txn(rng: &mut Rng, depth: usize, puts: &mut usize) -> (TxnRequest, usize) {
    let firsts: Vec<usize> = (0..rng.usize(..4)).map(|_| rng.usize(..KEYS)).collect();
    let mut compared = firsts.iter().map(|first| KEYS - first).sum();
    let mut operations = Vec::new();
    for _ in 0..rng.usize(2..7) {
        let from = key(rng.usize(..KEYS));
        let to = key(rng.usize(..KEYS));
        operations.push(match rng.u8(..8) {
            0 => Request::RequestDeleteRange(DeleteRangeRequest {
                prev_kv: true,
                ..delete(&from, &to)
            }),
            1 => {
                *puts += 1;
                Request::RequestPut(put(&format!("new {puts}"), ""))
            }
            2..5 if depth > 0 => {
                let (nested, keys) = long_txn(rng, depth - 1, puts);
                compared += keys;
                Request::RequestTxn(nested)
            }
            _ => Request::RequestRange(RangeRequest { limit: rng.i64(0..50), ..range(&from, "z") }),
        });
    }
    let compare = firsts.into_iter().map(|first| exist(&key(first))).collect();
    (TxnRequest { compare, ..txn_of(operations) }, compared)
}

/// Applies `command` in slices of [`WORK`], each of which may change only so many records. Returns
/// the response and the number of slices.
fn apply_bounded(feed: &mut Feed, command: &Command) -> (CommandResponse, usize) {
    let mut records = feed.store.statistics().records;
    let mut slices = 0;
    let mut outcomes = feed.apply_in_slices(&[command], WORK, |store| {
        let now = store.statistics().records;
        let changed = now.abs_diff(std::mem::replace(&mut records, now));
        assert!(
            changed as usize <= 2 * (WORK / OPERATION_COST + 1),
            "{changed} records in a slice"
        );
        slices += 1;
    });
    (ok(outcomes.remove(0)), slices)
}

fn hash(feed: &mut Feed) -> Option<u32> {
    StoreHash::new(feed.view()).step(usize::MAX).unwrap()
}

#[test]
fn nested_transactions_take_bounded_slices_and_hold_no_values() {
    for seed in 0..8 {
        let rng = &mut Rng::with_seed(seed);
        let (txn, compared) = long_txn(rng, 3, &mut 0);
        let command = Command::Txn(txn);
        let mut sliced = feed();
        let mut whole = feed();
        let (response, slices) = apply_bounded(&mut sliced, &command);
        assert!(
            slices >= compared * COMPARED_KEY_COST / (WORK + COMPARED_KEY_COST),
            "seed {seed}: {slices}"
        );
        assert!(!format!("{response:?}").contains(VALUE), "seed {seed}");
        let response = match response {
            CommandResponse::Draft(draft) => complete(&sliced.view(), *draft, 1000, rng),
            whole => whole,
        };
        assert_eq!(Ok(response), whole.apply(&command), "seed {seed}");
        assert_eq!(hash(&mut sliced), hash(&mut whole), "seed {seed}");
        sliced.finish();
    }
}

#[test]
fn deletions_and_leases_with_many_keys_take_bounded_slices_and_one_revision() {
    for command in [
        Command::DeleteRange(DeleteRangeRequest { prev_kv: true, ..delete("k", "l") }),
        Command::LeaseRevoke(LeaseRevokeRequest { id: 1 }),
        Command::LeaseExpiry(LeaseExpiry { as_of: 9, leases: vec![2, 1, 3] }),
    ] {
        let mut feed = feed();
        let before = feed.view().revision();
        let (response, slices) = apply_bounded(&mut feed, &command);
        assert!(slices >= KEYS * DELETED_KEY_COST / WORK, "{command:?}: {slices}");
        assert!(!format!("{response:?}").contains(VALUE));
        let view = feed.view();
        assert_eq!((view.live_keys(), view.revision()), (0, before.next()), "{command:?}");
        feed.finish();
    }
}

#[test]
fn a_directory_of_v2_is_removed_in_bounded_slices() {
    let request = |action: v2::WriteAction, path: &str| v2::V2Request {
        action: action.into(),
        path: path.to_owned(),
        history: 10,
        ..v2::V2Request::default()
    };
    let deletion = v2::V2Request { recursive: true, ..request(v2::WriteAction::Delete, "/d") };
    let expiry = v2::Expiry { cutoff: i64::MAX, nodes_max: 5, history: 10 };
    for command in [Command::V2(deletion), Command::V2Expiry(expiry)] {
        let mut feed = Feed::new();
        let expiration = Some(i64::MAX - 1);
        ok(feed.apply(&Command::V2(v2::V2Request {
            dir: true,
            expiration,
            ..request(v2::WriteAction::Set, "/d")
        })));
        for number in 0..KEYS {
            ok(feed.apply(&Command::V2(request(v2::WriteAction::Set, &format!("/d/{number}")))));
        }
        let (_, slices) = apply_bounded(&mut feed, &command);
        assert!(slices >= KEYS * DELETED_KEY_COST / WORK, "{command:?}: {slices}");
        assert!(feed.store.statistics().records < 20, "only the history is left");
        feed.finish();
    }
}

#[test]
fn a_large_revision_of_a_migration_is_written_in_bounded_slices() {
    let step = |step| Command::Migration(migration::MigrationRequest { step: Some(step) });
    let change = |number| migration::Change {
        revision: 2,
        sub: number as u32,
        key: key(number).into(),
        create_revision: 2,
        version: 1,
        ..migration::Change::default()
    };
    let mut feed = Feed::upgraded();
    ok(feed.apply(&step(migration::Step::Begin(migration::Begin { cluster_id: 7 }))));
    let changes = (0..KEYS).map(change).collect();
    let changes = migration::Changes { changes, ..migration::Changes::default() };
    let (_, slices) = apply_bounded(&mut feed, &step(migration::Step::Changes(changes)));
    assert!(slices >= KEYS * DELETED_KEY_COST / WORK, "{slices}");
    assert_eq!((feed.view().live_keys(), feed.view().revision().0), (KEYS as u64, 2));
    feed.finish();
}

#[test]
fn deleted_keys_cost_compares_and_deletions_nothing() {
    let mut feed = feed();
    ok(feed.apply(&Command::DeleteRange(delete("k", &key(KEYS - 1)))));
    let deletions = vec![Request::RequestDeleteRange(delete("k", "l")); 5];
    let txn = TxnRequest { compare: vec![exist("k"); 5], ..txn_of(deletions) };
    assert_eq!(apply_bounded(&mut feed, &Command::Txn(txn)).1, 1);
    assert_eq!(feed.view().live_keys(), 0);
    feed.finish();
}

/// Members of an older release apply the entry, so all do until the cluster version says otherwise.
#[test]
fn compares_are_limited_from_their_cluster_version_on() {
    const VALUE_BYTES: usize = 8 << 20;
    let compare = Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Value.into(),
        key: bytes("a"),
        ..Compare::default()
    };
    let most = COMPARED_KEYS_MAX as usize / (VALUE_BYTES / COMPARED_KEY_COST + 1);
    let txn = |compares| {
        let compare = vec![compare.clone(); compares];
        Command::Txn(TxnRequest { compare, ..txn_of(vec![Request::RequestPut(put("b", ""))]) })
    };
    let mut feed = Feed::new();
    let value = Bytes::from(vec![1; VALUE_BYTES]);
    ok(feed.apply(&Command::Put(PutRequest { value, ..put("a", "") })));
    ok(feed.apply(&txn(most + 1)));
    feed.upgrade();
    ok(feed.apply(&txn(most)));
    assert_eq!(feed.apply(&txn(most + 1)), Err(Rejected::TooManyCompared));
    assert_eq!(feed.view().revision().0, 4);
}

#[test]
fn only_entries_whose_work_depends_on_the_data_have_no_bound() {
    let work_max = |command: &Command| {
        let mut batch = BatchBuilder::default();
        batch.append_command(command);
        Batch::decode(batch.finish()).expect("own bytes").work_max()
    };
    let one_key = Compare { range_end: Bytes::new(), ..exist("k0001") };
    let update = txn_of(vec![Request::RequestPut(put("k0001", VALUE))]);
    for command in [
        Command::Put(put("k0001", VALUE)),
        Command::DeleteRange(delete("k0001", "")),
        Command::Txn(TxnRequest { compare: vec![one_key], ..update.clone() }),
    ] {
        assert!(work_max(&command) < 2 * DELETED_KEY_COST, "{command:?}");
    }
    for command in [
        Command::DeleteRange(delete("k", "l")),
        Command::LeaseRevoke(LeaseRevokeRequest { id: 1 }),
        Command::Put(PutRequest { ignore_value: true, ..put("k0001", "") }),
        Command::Txn(txn_of(vec![Request::RequestTxn(TxnRequest {
            compare: vec![exist("k")],
            ..update
        })])),
    ] {
        assert_eq!(work_max(&command), usize::MAX / 2, "{command:?}");
    }
}

#[test]
fn the_value_of_a_v2_request_counts_as_work() {
    const VALUE_BYTES: usize = 10_000;
    let value = Bytes::from(vec![1; VALUE_BYTES]);
    let request = Command::V2(v2::V2Request { value, ..v2::V2Request::default() });
    let batch = Batch::decode(BatchBuilder::of_command(&request).finish()).unwrap();
    assert_eq!(batch.work_max(), OPERATION_COST + VALUE_BYTES);
}

#[test]
fn sorts_by_value_hold_the_values_of_one_range_at_a_time() {
    const VALUE_BYTES: usize = 10_000;
    let mut feed = Feed::new();
    for number in 0..100 {
        let value = Bytes::from(vec![number as u8; VALUE_BYTES]);
        ok(feed.apply(&Command::Put(PutRequest { value, ..put(&key(number), "") })));
    }
    let sorted = RangeRequest { keys_only: true, sort_target: 4, sort_order: 2, ..range("k", "l") };
    let txn = Command::Txn(txn_of(vec![Request::RequestRange(sorted); 8]));
    let CommandResponse::Draft(draft) = apply_bounded(&mut feed, &txn).0 else {
        panic!("no draft")
    };
    let mut read = LargeRead::draft(feed.view(), *draft);
    let mut held = vec![read.held_bytes()];
    while !read.measure(5 * VALUE_BYTES).unwrap() {
        held.push(read.held_bytes());
    }
    let most = held.iter().max().expect("there are some");
    assert!((90 * VALUE_BYTES..120 * VALUE_BYTES).contains(most), "{most}");
    assert!(held.windows(2).all(|pair| pair[1] < pair[0] + 7 * VALUE_BYTES), "a slice is bounded");
}

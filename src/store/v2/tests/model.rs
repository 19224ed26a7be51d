//! Compares outcomes, reads and events with the model after each random request. The data do not
//! depend on when entries are published.

use fastrand::Rng;
use futures_lite::future::block_on;
use urd_base::ids::{Revision, Term};
use urd_wal::disk::memory::MemoryDisk;

use super::oracle::Oracle;
use super::{Feed, SECOND, START, first_event};
use crate::command::{Batch, BatchBuilder, Command};
use crate::v2::{
    EventNode, Expiry, Interest, Outcome, V2ErrorCode, V2Listing, V2Path, V2Request, WriteAction,
};
use crate::{Store, StoreHash, View};

const REQUESTS: usize = 600;
const SEEDS: u64 = 12;

/// Names that are prefixes of each other, hidden, unusual, or must be cleaned first.
const PATHS: &[&str] = &[
    "/",
    "/a",
    "/a/b",
    "/a/b/c",
    "/a/b/c/d",
    "/a-b",
    "/ab",
    "/a/_h",
    "/a/_h/x",
    "/_h",
    "/_h/y",
    "/b",
    "/b/c",
    "/a\0",
    "/a\0/b",
    "/a\u{1}",
    "/a\u{1}/b",
    "a//b/",
    "/b/../a/.",
    "/c/d/e/f",
    "/ü/ö",
];

const ACTIONS: &[WriteAction] = &[
    WriteAction::Set,
    WriteAction::Set,
    WriteAction::Set,
    WriteAction::Create,
    WriteAction::CreateInOrder,
    WriteAction::Update,
    WriteAction::CompareAndSwap,
    WriteAction::Delete,
    WriteAction::CompareAndDelete,
];

fn path(rng: &mut Rng) -> &'static str {
    PATHS[rng.usize(..PATHS.len())]
}

fn value(rng: &mut Rng) -> bytes::Bytes {
    match rng.u8(..12) {
        0 => bytes::Bytes::new(),
        1 => vec![b'v'; 3000].into(),
        3..=5 => vec![rng.alphabetic() as u8; rng.usize(500..530)].into(),
        2 => bytes::Bytes::from_static(b"\xff\0"),
        _ => rng.u8(..3).to_string().into(),
    }
}

fn request(rng: &mut Rng, index: u64, now: i64, history: u64) -> V2Request {
    let action = ACTIONS[rng.usize(..ACTIONS.len())];
    let expiration = match rng.u8(..10) {
        0..=2 => Some(now + rng.i64(0..10) * SECOND / 2),
        3 => Some(rng.i64(..)),
        _ => None,
    };
    let compares = matches!(action, WriteAction::CompareAndSwap | WriteAction::CompareAndDelete);
    V2Request {
        action: action.into(),
        path: path(rng).to_owned(),
        value: if rng.u8(..4) == 0 { bytes::Bytes::new() } else { value(rng) },
        dir: rng.u8(..4) == 0,
        recursive: rng.u8(..3) == 0,
        refresh: rng.u8(..6) == 0,
        prev_value: if compares && rng.bool() { value(rng) } else { bytes::Bytes::new() },
        prev_index: if compares && rng.bool() { rng.u64(0..=index) } else { 0 },
        expiration,
        now,
        history,
        auth: false,
        is_guest: false,
    }
}

/// Total length of the keys and values in a node.
fn content_bytes(node: &EventNode) -> usize {
    let value = |node: &EventNode| node.value.as_ref().map_or(0, bytes::Bytes::len);
    let bytes = |node: &EventNode| node.key.len() + value(node) + content_bytes(node);
    node.nodes.iter().map(bytes).sum()
}

/// Reads in slices, as a shard does.
fn listed(view: &View, path: &V2Path, recursive: bool, now: i64, slice: usize) -> Outcome {
    let mut listing = V2Listing::new(view.clone(), path, recursive, now).unwrap()?;
    loop {
        if let Some(event) = listing.step(slice).unwrap() {
            assert!(listing.bytes() >= content_bytes(&event.node), "{}", event.node.key);
            return Ok(event);
        }
    }
}

fn run(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let mut feed = Feed::new();
    feed.history = rng.u64(1..30);
    let bound = feed.history as usize;
    let mut oracle = Oracle::new();
    for step in 0..REQUESTS {
        let at = format!("seed {seed}, step {step}");
        feed.now += rng.i64(0..SECOND);
        if step as u64 == 20 * seed {
            feed.store_values_apart();
        }
        if rng.u8(..8) == 0 {
            let nodes_max = rng.u64(1..5);
            let events = oracle.expire(feed.now, nodes_max as usize, bound);
            assert_eq!(feed.expire(nodes_max), events, "{at}");
        } else {
            let request = request(&mut rng, oracle.index, feed.now, feed.history);
            let expected = oracle.apply(&request, bound);
            assert_eq!(feed.apply(request.clone()), expected, "{at}: {request:?}");
        }
        let view = feed.view();
        assert_eq!(view.v2_index(), oracle.index, "{at}");
        let wanted = V2Path::new(path(&mut rng));
        let recursive = rng.bool();
        let expected = oracle.get(wanted.as_str(), recursive, feed.now);
        assert_eq!(view.v2_get(&wanted, recursive, feed.now).unwrap(), expected, "{at}: {wanted}");
        let slice = rng.usize(1..4);
        assert_eq!(listed(&view, &wanted, recursive, feed.now, slice), expected, "{at}: {wanted}");
        let interest = Interest { path: wanted, recursive, hidden: rng.bool() };
        let since = rng.u64(oracle.index.saturating_sub(40)..oracle.index + 3);
        let found = first_event(&view, &interest, since);
        match oracle.event_since(&interest, since, feed.history) {
            Ok(event) => assert_eq!(found, Ok(event), "{at}: {interest:?} since {since}"),
            Err(()) => {
                let code = found.map_err(|error| error.code);
                assert_eq!(code, Err(V2ErrorCode::EventIndexCleared), "{at}: since {since}");
            }
        }
        if step % 5 == 0 {
            assert_eq!(crate::check(&view), [], "{at}");
        }
    }
    feed.finish();
}

#[test]
fn random_requests_agree_with_the_model() {
    (0..SEEDS).for_each(run);
}

/// Entries from a seed, each with several requests of v2 and v3.
fn entries(seed: u64) -> Vec<Batch> {
    let mut rng = Rng::with_seed(seed);
    let mut now = START;
    (0..200)
        .map(|nth| {
            let mut batch = BatchBuilder::default();
            for _ in 0..rng.usize(1..4) {
                now += rng.i64(0..SECOND);
                if rng.u8(..8) == 0 {
                    let expiry = Expiry { cutoff: now, nodes_max: 3, history: 20 };
                    batch.append_command(&Command::V2Expiry(expiry));
                } else {
                    batch.append_v2(&request(&mut rng, 3 + nth, now, 20));
                }
            }
            Batch::decode(batch.finish()).expect("own bytes")
        })
        .collect()
}

/// Outcomes, the hash of all records, and v3's hash.
fn outcomes(seed: u64, publish: impl Fn(usize) -> bool) -> (Vec<String>, u32, u32) {
    let mut store = Store::new();
    let mut outcomes = Vec::new();
    for (nth, entry) in entries(seed).iter().enumerate() {
        let applied = store.apply(store.applied().next(), Term(1), entry).unwrap();
        outcomes.extend(applied.iter().map(|outcome| format!("{outcome:?}")));
        if publish(nth) {
            store.publish();
        }
    }
    let view = store.publish();
    assert_eq!(store.check(), []);
    assert_eq!(view.revision(), Revision(1), "v3 knows nothing of it");
    let all = StoreHash::new(view.clone()).step(usize::MAX).unwrap().expect("there is no bound");
    (outcomes, all, view.hash_kv(Revision(0)).unwrap().expect("the newest").hash)
}

#[test]
fn the_same_entries_give_the_same_data() {
    for seed in 0..4 {
        let each = outcomes(seed, |_| true);
        assert_eq!(outcomes(seed, |nth| nth % 7 == 0), each);
        assert_eq!(outcomes(seed, |_| false), each);
        let empty = Store::new().publish().hash_kv(Revision(0)).unwrap().expect("the newest").hash;
        assert_eq!(each.2, empty, "v3's hash covers v3's keys alone");
    }
}

/// After a restart, nodes, index, events and expirations continue as before.
#[test]
fn a_reopened_store_continues_like_the_original() {
    let disk = MemoryDisk::new(512);
    let mut store = Store::new();
    let entries = entries(7);
    let (before, after) = entries.split_at(entries.len() / 2);
    let apply = |store: &mut Store, entries: &[Batch]| -> Vec<String> {
        let index = |store: &Store| store.applied().next();
        entries
            .iter()
            .map(|it| format!("{:?}", store.apply(index(store), Term(1), it).unwrap()))
            .collect()
    };
    apply(&mut store, before);
    block_on(store.write_checkpoint(&disk)).expect("a disk without faults");

    let reopened = block_on(urd_engine::open(&disk.copy())).expect("sound files");
    let mut copy = Store::open(reopened).expect("a store");
    let view = store.view();
    let copied = copy.view();
    assert_eq!(copied.v2(), view.v2());
    assert_eq!(copied.v2_hash().unwrap(), view.v2_hash().unwrap());
    assert_eq!(apply(&mut copy, after), apply(&mut store, after));
    assert_eq!(copy.publish().v2_hash().unwrap(), store.publish().v2_hash().unwrap());
    assert_ne!(store.view().v2_hash().unwrap(), view.v2_hash().unwrap());
    assert_eq!((store.check(), copy.check()), (vec![], vec![]));
}

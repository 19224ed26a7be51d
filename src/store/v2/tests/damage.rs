//! Invalid bytes are refused, and the check finds each kind of damage.

use fastrand::Rng;
use urd_engine::Engine;

use super::super::value::{NodeValue, ValueRef};
use super::super::{history, keys, record::NodeRecord};
use super::{Feed, SECOND, START, request, set};
use crate::command::{Batch, BatchBuilder, DecodeError};
use crate::compactions::Compactions;
use crate::keys::V2_NUMBERS_KEY;
use crate::state::StoreState;
use crate::v2::{V2Meta, V2Request, WriteAction};
use crate::view::ViewParts;
use crate::{View, check};

#[test]
fn random_bytes_are_refused() {
    let mut rng = Rng::with_seed(1);
    let mut read = 0;
    for _ in 0..20_000 {
        let bytes: Vec<u8> = (0..rng.usize(..24)).map(|_| rng.u8(..)).collect();
        if let Some(record) = NodeRecord::read(&bytes) {
            assert_eq!(NodeRecord::read(&record.encode()), Some(record));
            read += 1;
        }
        std::hint::black_box((history::decode_event(1, &bytes), V2Meta::decode(&bytes)));
        std::hint::black_box((keys::parse_node_path(&bytes), keys::parse_expiring_key(&bytes)));
    }
    assert!(read > 0, "some of it looks like one");
}

#[test]
fn an_unknown_action_is_refused() {
    let mut batch = BatchBuilder::default();
    batch.append_v2(&set("/a", "1"));
    batch.append_v2(&V2Request { action: 7, ..V2Request::default() });
    let entry = batch.finish();
    let refused = Batch::decode(entry.clone());
    assert!(matches!(refused, Err(DecodeError::V2Action { found: 7, .. })), "{refused:?}");
    for end in 1..entry.len() {
        // Truncated bytes are decoded or refused.
        std::hint::black_box(Batch::decode(entry.slice(..end)).is_ok());
    }
}

/// The records of a store. They are written to a new tree, so that single ones can be changed.
struct Bench {
    records: Vec<(Vec<u8>, Vec<u8>)>,
    view: View,
}

impl Bench {
    fn new() -> Self {
        let mut feed = Feed::new();
        feed.apply(set("/a/b", "1")).expect("the request is valid");
        let expiration = Some(START + SECOND);
        let expiring = V2Request { expiration, ..request(WriteAction::Set, "/c") };
        feed.apply(expiring).expect("the request is valid");
        let view = feed.view();
        let records = crate::tests::records(view.snapshot().cursor_at(&[]));
        let records = records.map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
        Self { records, view }
    }

    fn faults(&self, change: impl FnOnce(&mut Engine)) -> usize {
        let mut engine = Engine::new();
        for (key, value) in &self.records {
            engine.insert(key, value).unwrap();
        }
        change(&mut engine);
        check(&View::new(ViewParts {
            snapshot: engine.publish(),
            state: StoreState {
                meta: *self.view.meta(),
                v2: *self.view.v2(),
                ..StoreState::default()
            },
            compactions: Compactions {
                removal_started: self.view.started_compaction(),
                previous_compacted: None,
            },
        }))
        .len()
    }
}

#[test]
fn the_check_finds_each_fault() {
    let bench = Bench::new();
    assert_eq!(bench.faults(|_| {}), 0);
    let event = |index| keys::history(index).to_vec();
    let expiring = |created| keys::expiring(START + SECOND, created, &keys::node("/c"));
    let written = |record: NodeRecord| record.encode();
    let file = |index| NodeRecord { dir: false, ..NodeRecord::implicit_directory(index) };
    let put = |key: Vec<u8>, value: Vec<u8>| {
        bench.faults(move |engine| engine.insert(&key, &value).unwrap())
    };
    let remove = |key: Vec<u8>| bench.faults(move |engine| assert!(engine.remove(&key).unwrap()));
    assert_eq!(remove(keys::node("/a")), 1, "no directory");
    assert_eq!(put(keys::node("/a"), written(file(4))), 1, "a file is no directory");
    assert_eq!(put(keys::node("/x"), written(file(9))), 1, "beyond the index");
    assert_eq!(put(keys::node("/x"), b"\xff".to_vec()), 1, "not readable");
    assert_eq!(put(keys::node("/c"), written(file(5))), 1, "does not expire");
    assert_eq!(remove(expiring(5)), 2, "not among those that expire");
    assert_eq!(put(expiring(4), Vec::new()), 1, "a missing node");
    assert_eq!(remove(event(5)), 2, "an event is missing, and its bytes");
    assert_eq!(put(event(5), b"\xff".to_vec()), 1, "not readable");
    assert_eq!(put(event(9), b"\x1a\x00".to_vec()), 1, "not readable either");
    assert_eq!(put(keys::value(4).to_vec(), b"1".to_vec()), 1, "nothing refers to it");
    let value = NodeValue::Apart(ValueRef { id: 4, bytes: 1 });
    assert_eq!(put(keys::node("/x"), written(NodeRecord { value, ..file(4) })), 1, "no value");
    assert_eq!(remove(V2_NUMBERS_KEY.to_vec()), 1, "the numbers");
    assert_eq!(put(V2_NUMBERS_KEY.to_vec(), b"1".to_vec()), 1, "not readable");
}

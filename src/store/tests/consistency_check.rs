//! The check finds each kind of damage in an otherwise sound store.

use urd_base::ids::{LeaseId, Revision};
use urd_engine::{ChangeId, Engine};

use crate::compactions::Compactions;
use crate::meta::StoreMeta;
use crate::mvcc::append;
use crate::record::KeyRecord;
use crate::state::StoreState;
use crate::view::{View, ViewParts};
use crate::{Store, StoreFault, StoredValue, check, keys};

/// A store with one key: created in revision 2, changed in 3, deleted in 4 and created again in 5.
struct Bench {
    engine: Engine,
    meta: StoreMeta,
}

fn meta() -> StoreMeta {
    StoreMeta { revision: Revision(9), ..StoreMeta::default() }
}

impl Bench {
    fn new() -> Self {
        let meta = meta();
        let mut bench = Self { engine: Engine::new(), meta };
        bench.engine.insert(keys::META_KEY, &meta.encode()).unwrap();
        bench.put(2, 2, 1, 0);
        bench.put(3, 2, 2, 0);
        bench.append(4, None);
        bench.put(5, 5, 1, 0);
        bench
    }

    fn put(&mut self, main: i64, created: i64, version: i64, lease: i64) {
        let create_revision = Revision(created);
        let value = StoredValue::plain(b"");
        self.append(
            main,
            Some(&KeyRecord { create_revision, version, lease: LeaseId(lease), value }),
        );
    }

    fn append(&mut self, main: i64, record: Option<&KeyRecord<'_>>) {
        let (place, _) = self.engine.look_up_for_write(b"a").unwrap();
        append(&mut self.engine, place, at(main), b"a", record, &mut Vec::new());
    }

    fn view(&mut self) -> View {
        View::new(ViewParts {
            snapshot: self.engine.publish(),
            state: StoreState { meta: self.meta, ..StoreState::default() },
            compactions: Compactions {
                removal_started: self.meta.finished_compaction,
                previous_compacted: None,
            },
        })
    }

    fn faults(mut self) -> Vec<StoreFault> {
        check(&self.view())
    }
}

fn at(main: i64) -> ChangeId {
    ChangeId::first_of(Revision(main))
}

#[track_caller]
fn finds(damage: impl FnOnce(&mut Bench), fault: &str) {
    let mut bench = Bench::new();
    damage(&mut bench);
    let faults = bench.faults();
    assert!(faults.iter().any(|found| found.to_string().contains(fault)), "{faults:#?}");
}

#[test]
fn a_sound_store_has_no_faults() {
    assert_eq!(Bench::new().faults(), []);
}

/// Key `a` has lease 7 in its newest version, and is attached to it.
fn with_lease(bench: &mut Bench) {
    bench.put(6, 5, 2, 7);
    // TTL, remaining, granted.
    bench.engine.insert(&lease(7), &[9, 0, 1]).unwrap();
    bench.engine.insert(&attached(7, b"a"), &[]).unwrap();
}

fn lease(id: i64) -> Vec<u8> {
    keys::lease(LeaseId(id)).to_vec()
}

fn attached(id: i64, user_key: &[u8]) -> Vec<u8> {
    let mut key = Vec::new();
    keys::encode_attached(&mut key, LeaseId(id), user_key);
    key
}

#[test]
fn contradicting_leases_are_found() {
    let mut sound = Bench::new();
    with_lease(&mut sound);
    assert_eq!(sound.faults(), []);
    let leased = |damage: fn(&mut Bench) -> bool| {
        move |bench: &mut Bench| {
            with_lease(bench);
            assert!(damage(bench));
        }
    };
    finds(
        leased(|bench| bench.engine.remove(&lease(7)).unwrap()),
        "has lease 7, which is not there",
    );
    finds(
        leased(|bench| bench.engine.remove(&attached(7, b"a")).unwrap()),
        "is not attached to its lease 7",
    );
    let stray = |bench: &mut Bench, key: &[u8]| {
        with_lease(bench);
        bench.engine.insert(key, &[]).unwrap();
    };
    finds(|bench| stray(bench, &attached(7, b"b")), "2 keys are attached, 1 have a lease");
    finds(|bench| stray(bench, &attached(-8, b"a")), "2 keys are attached, 1 have a lease");
}

#[test]
fn gaps_between_versions_are_found() {
    finds(|bench| bench.put(6, 5, 3, 0), "the version after it");
    finds(|bench| bench.put(6, 6, 2, 0), "the version after it");
    finds(|bench| bench.put(6, 6, 1, 0), "the version after it");
}

#[test]
fn wrong_numbers_are_found() {
    finds(|bench| bench.meta.revision = Revision(4), "beyond revision 4");
    finds(|bench| bench.meta.compacted = Revision(3), "the view has");
}

/// Unreadable records are reported, even if the page is sound.
#[test]
fn unreadable_records_are_found() {
    // No numbers, an endless one, a creation before the first revision, no lease, and another
    // length than the value's.
    for metadata in
        [&b""[..], b"\x00\xff", b"\x00\x09\x01\x00", b"\x02\x00\x01", b"\x00\x01\x02\x07"]
    {
        let put = |bench: &mut Bench| {
            bench.engine.put(
                bench.engine.look_up_for_write(b"a").unwrap().0,
                at(6),
                b"a",
                metadata,
                b"",
            );
        };
        finds(put, "not readable");
    }
    for (key, value) in [(lease(7), &b"\x01"[..]), (b"\x09".to_vec(), b""), (b"\xf0".to_vec(), b"")]
    {
        finds(|bench| bench.engine.insert(&key, value).unwrap(), "not readable");
    }
}

#[test]
fn an_invalid_source_of_a_migration_is_found() {
    // No protobuf, and a message without a history.
    for record in [&b"\xff"[..], b""] {
        finds(|bench| bench.engine.insert(keys::SOURCE_KEY, record).unwrap(), "not readable");
    }
}

/// Numbers are checked before anything is added to them.
#[test]
fn numbers_out_of_range_are_refused() {
    let sound = StoreMeta { compacted: Revision(4), finished_compaction: Revision(3), ..meta() };
    assert_eq!(StoreMeta::decode(&sound.encode()), Some(sound));
    for wrong in [
        StoreMeta { revision: Revision(0), ..meta() },
        StoreMeta { revision: Revision(i64::MAX), ..meta() },
        StoreMeta { compacted: Revision(10), ..sound },
        StoreMeta { finished_compaction: Revision(5), ..sound },
        StoreMeta { finished_compaction: Revision(-2), ..sound },
    ] {
        assert_eq!(StoreMeta::decode(&wrong.encode()), None, "{wrong:?}");
        let mut engine = Engine::new();
        engine.insert(keys::META_KEY, &wrong.encode()).unwrap();
        let Err(fault) = Store::open(engine) else { panic!("{wrong:?}") };
        assert!(fault.to_string().contains("not readable"), "{fault}");
    }
}

//! A store that is built from the changes and tables of another one has the same records.

use std::ops::ControlFlow;

use urd_base::ids::{Index, LeaseId, Revision, Term};
use urd_base::version::Feature;
use urd_proto::authpb::{Permission, Role};

use super::generator::Generator;
use super::{Feed, put};
use crate::command::Command;
use crate::load::{ImportedChange, ImportedTables, LoadError, LoadPosition, Loader, Orphans};
use crate::{KeyRecord, Store, StoredValue, View, for_each_version, keys};

#[derive(Debug, PartialEq)]
pub(super) struct Changes(Vec<Owned>);

#[derive(Clone, Debug, PartialEq)]
struct Owned {
    revision: (i64, i64),
    key: Vec<u8>,
    put: Option<(i64, i64, i64, Vec<u8>)>,
}

impl Changes {
    pub(super) fn of(view: &View) -> Self {
        let mut changes = Vec::new();
        let all = for_each_version(view, &[], |version| {
            let put = version.value.map(|value| {
                (
                    value.create_revision.0,
                    value.version,
                    value.lease.0,
                    value.value.to_bytes().into(),
                )
            });
            let revision = (version.mod_revision.0, version.sub.into());
            changes.push(Owned { revision, key: version.key, put });
            ControlFlow::<()>::Continue(())
        })
        .unwrap();
        assert!(all.is_continue());
        changes.sort_by_key(|change| change.revision);
        Self(changes)
    }

    fn iter(&self) -> impl Iterator<Item = Result<ImportedChange<'_>, String>> {
        self.0.iter().map(|Owned { revision, key, put }| {
            let put = put.as_ref().map(|(create_revision, version, lease, value)| KeyRecord {
                create_revision: Revision(*create_revision),
                version: *version,
                lease: LeaseId(*lease),
                value: StoredValue::plain(value),
            });
            Ok(ImportedChange { revision: Revision(revision.0), sub: revision.1, key, put })
        })
    }
}

fn position(view: &View) -> LoadPosition {
    let meta = view.meta();
    let compaction = |revision: Revision| Some(revision).filter(|revision| revision.0 >= 0);
    LoadPosition {
        index: meta.applied,
        term: meta.term,
        revision: meta.revision,
        compacted: compaction(meta.compacted),
    }
}

fn build(
    contents: ImportedTables,
    position: &LoadPosition,
    changes: &Changes,
) -> Result<Store, LoadError<String>> {
    contents.build(position, || changes.iter(), |_| Ok(()))
}

fn contents(view: &View) -> ImportedTables {
    let mut contents = ImportedTables::default();
    view.for_each_lease(LeaseId(i64::MIN), usize::MAX, |id, lease| {
        contents.lease(id, lease.ttl, lease.remaining);
    })
    .unwrap();
    view.alarms(Default::default()).iter().for_each(|alarm| contents.alarm(alarm));
    contents
}

/// The keys of all table records except the compression flag, because building a store compresses
/// long values.
fn table_keys(view: &View) -> Vec<Vec<u8>> {
    let all = crate::tests::records(view.snapshot().cursor_at(&[])).map(|(key, _)| key.to_vec());
    all.filter(|key| key != keys::HAS_COMPRESSED_KEY).collect()
}

#[test]
fn a_store_built_from_random_changes_has_the_same_records() {
    for seed in 0..40 {
        let mut feed = Feed::new();
        let mut generator = Generator::new(seed);
        for entries in 0..[5, 60, 400][generator.rng().usize(..3)] {
            let command = generator.command(feed.view().revision().0, entries);
            // The store may reject it.
            drop(feed.apply(&command));
            if generator.rng().u8(..9) == 0 {
                feed.store.run_compaction();
            }
        }
        let view = feed.view();
        let position = position(&view);
        let changes = Changes::of(&view);
        let built = build(contents(&view), &position, &changes).expect("sound changes");
        assert_eq!(built.check(), [], "seed {seed}");
        assert_eq!(Changes::of(&built.view()), changes, "seed {seed}");
        assert_eq!(table_keys(&built.view()), table_keys(&view), "seed {seed}");
        assert_eq!(built.view().hash_kv(Revision(0)).unwrap(), view.hash_kv(Revision(0)).unwrap());
    }
}

#[test]
fn the_tables_equal_those_of_a_restore_by_the_previous_release() {
    let mut random = fastrand::Rng::with_seed(1);
    let document: String = (0..1500)
        .map(|_| format!("{{\"service\":\"web\",\"port\":{},\"tier\":\"front\"}}", random.u16(..)))
        .collect();
    // zstd shrinks the repeated document beyond the maximum ratio, so 0.5.0 leaves it plain.
    for (value, is_recorded) in [(document.repeat(12), false), (document, true)] {
        let mut feed = Feed::new();
        super::ok(feed.apply(&Command::Put(put("key", &value))));
        let view = feed.view();
        let built = build(contents(&view), &position(&view), &Changes::of(&view));
        let built = built.expect("sound changes");
        assert_eq!(built.check(), []);
        let built = built.view();
        assert!(built.snapshot().bytes_in_use() < value.len() as u64 / 2);
        assert_eq!(built.snapshot().get(keys::HAS_COMPRESSED_KEY).unwrap().is_some(), is_recorded);
    }
}

#[test]
fn a_live_key_whose_lease_is_gone_has_none() {
    let mut feed = Feed::new();
    for nth in 0..3 {
        super::ok(feed.apply(&Command::Put(put("key", &nth.to_string()))));
    }
    let view = feed.view();
    let mut changes = Changes::of(&view);
    for change in &mut changes.0 {
        change.put.as_mut().expect("puts only").2 = 5;
    }
    let built =
        build(ImportedTables::default(), &position(&view), &changes).expect("sound changes");
    assert_eq!(built.check(), []);
    let mut leases = Vec::new();
    let all = for_each_version(&built.view(), b"key", |version| {
        leases.push(version.value.expect("puts only").lease.0);
        ControlFlow::<()>::Continue(())
    })
    .unwrap();
    // Older versions keep their leases.
    assert!(all.is_continue() && leases == [0, 5, 5], "{leases:?}");
}

#[test]
fn invalid_changes_are_refused() {
    let mut feed = Feed::new();
    for key in ["a", "b", "c"] {
        super::ok(feed.apply(&Command::Put(put(key, "value"))));
    }
    let view = feed.view();
    let sound = Changes::of(&view).0;
    type Damage = fn(&mut Vec<Owned>);
    let damages: [(Damage, &str); 7] = [
        (|changes| changes.swap(0, 1), "not after the change before it"),
        (|changes| changes[1].revision.0 = i64::MAX, "revision out of range"),
        (|changes| changes[1].revision.1 = -1, "revision out of range"),
        (|changes| changes[1].key.clear(), "the key is empty"),
        (|changes| changes[1].put.as_mut().expect("a put").0 = 77, "create revision out of range"),
        (|changes| changes[1].put.as_mut().expect("a put").1 = 0, "version out of range"),
        (|changes| changes[1].put.as_mut().expect("a put").1 = i64::MAX, "version out of range"),
    ];
    for (damage, expected) in damages {
        let mut changes = Changes(sound.clone());
        damage(&mut changes.0);
        match build(ImportedTables::default(), &position(&view), &changes) {
            Err(LoadError::Change { reason, .. }) => assert_eq!(reason, expected),
            other => panic!("{expected}: {:?}", other.map(drop)),
        }
    }
}

#[test]
fn a_loader_finds_the_keys_whose_lease_is_gone() {
    let mut feed = Feed::new();
    super::ok(feed.apply(&Command::Put(put("key", "value"))));
    let view = feed.view();
    let mut changes = Changes::of(&view);
    changes.0[0].put.as_mut().expect("a put").2 = 5;
    let load = |orphans| {
        let mut loader = Loader::new(orphans);
        loader.add_all(changes.iter(), |_| Ok(())).expect("sound changes");
        loader
    };
    let contents = ImportedTables::default();
    let orphans = load(Orphans::default()).find_orphans(&contents).unwrap().expect("one key");
    let loader = load(orphans);
    assert!(loader.find_orphans(&contents).unwrap().is_none());
    assert_eq!(loader.finish(&contents, &position(&view)).expect("a store").check(), []);
}

#[test]
fn a_permission_without_a_key_raises_the_first_cluster_version() {
    let needed = Feature::InvalidPermissions.needs();
    for (key, is_raised) in [("", true), ("a", false)] {
        let permission =
            Permission { key: key.into(), range_end: "b".into(), ..Default::default() };
        let role = Role { name: "old".into(), key_permission: vec![permission] };
        let built = || {
            let mut contents = ImportedTables::default();
            contents.role(role.clone()).unwrap();
            build(contents, &position(&Feed::new().view()), &Changes(Vec::new()))
        };

        let mut restored = built().expect("a store");
        restored.begin_cluster_without_gap(&[]).unwrap();
        assert_eq!(restored.members().version() >= needed, is_raised, "{key:?}");

        let mut taken_over = built().expect("a store");
        taken_over.continue_cluster(&[], &[], Index(1), Term(1)).unwrap();
        assert_eq!(taken_over.members().version() >= needed, is_raised, "{key:?}");
    }
}

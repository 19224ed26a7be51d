//! Checks the copies of a store: backups, converted files and standby clusters. The expected
//! versions of keys come from the events of the run, and the other tables from the original.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::{ControlFlow, RangeInclusive};

use urd_base::ids::{LeaseId, Revision};
use urd_proto::etcdserverpb::AlarmType;
use urd_proto::mvccpb::Event;
use urd_proto::mvccpb::event::EventType;
use urd_store::migration::Change;
use urd_store::v2::EventNode;
use urd_store::{View, for_each_version};

pub(super) const SOUND: &str = "the files are sound";

/// All changes of keys in a run, in their order.
pub(super) struct KeyChanges(Vec<Change>);

impl KeyChanges {
    pub(super) fn new(events: &[(i64, Vec<Event>)]) -> Self {
        let mut changes = Vec::new();
        for (revision, events) in events {
            for (sub, event) in (0..).zip(events) {
                let kv = event.kv.clone().expect("an event has a key");
                let mut change =
                    Change { revision: *revision, sub, key: kv.key, ..Change::default() };
                if event.r#type() == EventType::Put {
                    change.value = kv.value;
                    change.create_revision = kv.create_revision;
                    change.version = kv.version;
                    change.lease = kv.lease;
                }
                changes.push(change);
            }
        }
        Self(changes)
    }

    /// Adds the changes of `view` that come `after` a revision.
    pub(super) fn extend(&mut self, view: &View, after: i64) {
        self.0.extend(stored_changes(view).into_iter().filter(|change| change.revision > after));
    }

    pub(super) fn until(&self, revision: i64) -> Self {
        Self(self.0.iter().take_while(|change| change.revision <= revision).cloned().collect())
    }

    pub(super) fn all_begin_with_a_put(&self, mut revisions: RangeInclusive<i64>) -> bool {
        revisions.all(|revision| {
            self.0.iter().any(|it| (it.revision, it.sub) == (revision, 0) && it.version > 0)
        })
    }

    /// The changes up to `revision` that a compaction to `compacted` keeps.
    fn kept(&self, revision: i64, compacted: i64) -> Vec<Change> {
        let end = self.0.partition_point(|change| change.revision <= revision);
        compact(&self.0[..end], compacted)
    }

    /// Checks that `view` has exactly these changes up to `revision`, except for compacted ones.
    pub(super) fn check(&self, view: &View, revision: i64) -> Result<(), String> {
        let mut found = stored_changes(view);
        found.retain(|change| change.revision <= revision);
        let compacted = view.compacted().0;
        same_items("change", &compact(&found, compacted), &self.kept(revision, compacted))
    }
}

/// Keeps the changes after `compacted`, and the puts of the keys that are live at that revision.
fn compact(changes: &[Change], compacted: i64) -> Vec<Change> {
    let (old, new) = changes.split_at(changes.partition_point(|it| it.revision <= compacted));
    let newest: BTreeMap<_, _> = old.iter().map(|change| (&change.key, change)).collect();
    let mut live: Vec<&Change> = newest.into_values().filter(|it| it.version > 0).collect();
    live.sort_by_key(|change| (change.revision, change.sub));
    live.into_iter().chain(new).cloned().collect()
}

fn stored_changes(view: &View) -> Vec<Change> {
    let mut changes = Vec::new();
    let read = for_each_version(view, &[], |version| {
        let revision = version.mod_revision.0;
        let key = version.key.into();
        let mut change = Change { revision, sub: version.sub, key, ..Change::default() };
        if let Some(record) = version.value {
            change.value = record.value.to_bytes();
            change.create_revision = record.create_revision.0;
            change.version = record.version;
            change.lease = record.lease.0;
        }
        changes.push(change);
        ControlFlow::<()>::Continue(())
    });
    assert!(read.expect(SOUND).is_continue());
    changes.sort_by_key(|change| (change.revision, change.sub));
    changes
}

/// The granted and the remaining TTL of each lease.
pub(super) fn leases(view: &View) -> BTreeMap<i64, (i64, i64)> {
    let mut leases = BTreeMap::new();
    view.for_each_lease(LeaseId(i64::MIN), usize::MAX, |id, lease| {
        leases.insert(id.0, (lease.ttl, lease.remaining));
    })
    .expect(SOUND);
    leases
}

/// Compares the revisions, and the hash of the keys' history.
pub(super) fn same_hash(copy: &View, original: &View) -> Result<(), String> {
    let hash = |view: &View| view.hash_kv(Revision(0)).expect(SOUND);
    same("HashKV", &hash(copy), &hash(original))
}

/// Compares leases, alarms, users, roles and v2's data, and checks that the copy is consistent.
pub(super) fn same_tables(copy: &View, original: &View) -> Result<(), String> {
    same("leases", &leases(copy), &leases(original))?;
    same("alarms", &copy.alarms(AlarmType::None), &original.alarms(AlarmType::None))?;
    same("users and roles", copy.auth(), original.auth())?;
    same_items("node of v2", &v2_nodes(copy), &v2_nodes(original))?;
    same("v2's index", &copy.v2_index(), &original.v2_index())?;
    same("v2's statistics", &copy.v2_statistics(), &original.v2_statistics())?;
    let first = copy.v2_first_event();
    same_items("event of v2", &v2_events(copy, first), &v2_events(original, first))?;
    same_items("fault", &urd_store::check(copy), &[])
}

fn v2_nodes(view: &View) -> Vec<EventNode> {
    let mut nodes = Vec::new();
    view.v2_for_each_node(|node| nodes.push(node)).expect(SOUND);
    nodes
}

/// The events from index `first` on, each with whether it is a refresh.
fn v2_events(view: &View, first: u64) -> Vec<(urd_store::v2::V2Event, bool)> {
    let mut events = Vec::new();
    let read = view.v2_for_each_event(first, usize::MAX, |found| {
        events.push((found.event(), found.is_refresh()));
        true
    });
    read.expect(SOUND).expect("a copy has no older events than its original");
    events
}

pub(super) fn same<T: PartialEq + Debug>(
    what: &str,
    found: &T,
    expected: &T,
) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    Err(format!("{what}: the copy has {found:?}, but must have {expected:?}"))
}

/// Reports the first item that differs.
fn same_items<T: PartialEq + Debug>(what: &str, found: &[T], expected: &[T]) -> Result<(), String> {
    let count = found.len().max(expected.len());
    (0..count).try_for_each(|nth| same(what, &found.get(nth), &expected.get(nth)))
}

//! All states of a store, and the result of a request at any of them.
//!
//! The model keeps all versions of each key. A compaction removes nothing. It only makes the model
//! refuse the requests that a server refuses.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use urd_proto::mvccpb::event::EventType;
use urd_proto::mvccpb::{Event, KeyValue};

use super::execute::{Executed, ModelRefusal, ModelState, Point, end_lease, execute};
use super::history::{ClientRequest, EventTimeline, FIRST_REVISION, in_range, key_of, revision_of};

#[derive(Clone, Debug)]
pub struct StoreModel {
    revision: i64,
    compacted: i64,
    /// By key: its versions in ascending order.
    keys: BTreeMap<Bytes, Vec<Version>>,
    /// The live keys of each lease at the newest revision.
    attached: BTreeMap<i64, BTreeSet<Bytes>>,
    /// The existing leases. `None`: unknown, so any lease may be used.
    leases: Option<BTreeSet<i64>>,
}

#[derive(Clone, Debug)]
struct Version {
    revision: i64,
    /// `None`: deleted.
    kv: Option<KeyValue>,
}

impl Default for StoreModel {
    fn default() -> StoreModel {
        StoreModel::new()
    }
}

impl StoreModel {
    /// An empty store. Any lease may be used, as revisions do not show when a lease was granted.
    pub fn new() -> StoreModel {
        StoreModel {
            revision: FIRST_REVISION,
            compacted: -1,
            keys: BTreeMap::new(),
            attached: BTreeMap::new(),
            leases: None,
        }
    }

    /// An empty store that knows all leases, for callers that run all requests in order.
    pub fn with_leases() -> StoreModel {
        StoreModel { leases: Some(BTreeSet::new()), ..StoreModel::new() }
    }

    /// The states of a timeline.
    pub fn of(timeline: &EventTimeline) -> StoreModel {
        let mut model = StoreModel::new();
        for (_, events) in timeline.since(FIRST_REVISION) {
            model.apply(events);
        }
        model
    }

    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The result of a request at the newest revision.
    pub fn execute(&self, request: &ClientRequest) -> Result<Executed, ModelRefusal> {
        self.execute_at(self.revision, request)
    }

    /// The result of a request at the state in which `revision` was the newest.
    pub fn execute_at(
        &self,
        revision: i64,
        request: &ClientRequest,
    ) -> Result<Executed, ModelRefusal> {
        execute(self, self.point(revision), request)
    }

    /// Runs a request and keeps its changes.
    pub fn run(&mut self, request: &ClientRequest) -> Result<Executed, ModelRefusal> {
        let executed = self.execute(request)?;
        self.apply(&executed.events);
        match (request, &mut self.leases) {
            (ClientRequest::Compaction(compaction), _) => self.compacted = compaction.revision,
            (ClientRequest::LeaseGrant(grant), Some(leases)) => {
                leases.insert(grant.id);
            }
            (ClientRequest::LeaseRevoke(revoke), Some(leases)) => {
                leases.remove(&revoke.id);
            }
            _ => {}
        }
        Ok(executed)
    }

    /// Ends an expired lease. Returns the events.
    pub fn expire(&mut self, id: i64) -> Vec<Event> {
        let events = self.end_of_lease(id);
        self.apply(&events);
        if let Some(leases) = &mut self.leases {
            leases.remove(&id);
        }
        events
    }

    /// The events of a lease's end at the newest revision.
    pub fn end_of_lease(&self, id: i64) -> Vec<Event> {
        if !self.attached.contains_key(&id) {
            return Vec::new();
        }
        end_lease(self, self.point(self.revision), id)
    }

    /// Applies the events of the next revision.
    pub fn apply(&mut self, events: &[Event]) {
        for event in events {
            self.revision = revision_of(event);
            let Some(kv) = &event.kv else { continue };
            let before = self.find(&kv.key, self.revision).map_or(0, |before| before.lease);
            let now = match event.r#type() {
                EventType::Put => Some(kv.clone()),
                EventType::Delete => None,
            };
            let lease = now.as_ref().map_or(0, |now| now.lease);
            self.move_lease(&kv.key, before, lease);
            let version = Version { revision: self.revision, kv: now };
            let versions = self.keys.entry(kv.key.clone()).or_default();
            match versions.last_mut() {
                // A transaction may change a key twice. Only the last version is ever visible.
                Some(last) if last.revision == version.revision => *last = version,
                _ => versions.push(version),
            }
        }
    }

    fn move_lease(&mut self, key: &Bytes, from: i64, to: i64) {
        if let Some(keys) = self.attached.get_mut(&from) {
            keys.remove(key);
            if keys.is_empty() {
                self.attached.remove(&from);
            }
        }
        if to != 0 {
            self.attached.entry(to).or_default().insert(key.clone());
        }
    }

    /// Whether a live key was attached to the lease at a revision.
    pub fn is_attached(&self, id: i64, revision: i64) -> bool {
        self.select(&[], &[0], revision).iter().any(|kv| kv.lease == id)
    }

    /// The lease of an event's key at the newest revision.
    pub fn lease_of(&self, event: &Event) -> Option<i64> {
        let kv = self.find(key_of(event), self.revision)?;
        Some(kv.lease).filter(|lease| *lease != 0)
    }

    fn point(&self, newest: i64) -> Point {
        Point { newest, next: newest + 1, compacted: self.compacted }
    }
}

impl ModelState for StoreModel {
    fn find(&self, key: &[u8], revision: i64) -> Option<&KeyValue> {
        self.keys.get(key).and_then(|versions| live_at(versions, revision))
    }

    fn select(&self, key: &[u8], end: &[u8], revision: i64) -> Vec<&KeyValue> {
        let from = (Bound::Included(key), Bound::Unbounded);
        let candidates = self.keys.range::<[u8], _>(from);
        let selected = candidates.take_while(|(at, _)| in_range(at, key, end));
        selected.filter_map(|(_, versions)| live_at(versions, revision)).collect()
    }

    fn has_lease(&self, id: i64) -> Option<bool> {
        self.leases.as_ref().map(|leases| leases.contains(&id))
    }
}

fn live_at(versions: &[Version], revision: i64) -> Option<&KeyValue> {
    let later = versions.partition_point(|version| version.revision <= revision);
    later.checked_sub(1).and_then(|nth| versions.get(nth)).and_then(|version| version.kv.as_ref())
}

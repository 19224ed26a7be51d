//! Puts and deletions: one request's changes to keys, all at one new revision.
//!
//! As in etcd, the first change of a request takes the next main revision, further ones increment the sub-revision, and a
//! request that changes nothing takes none. A key's version counts from 1 after its creation; after a deletion the next put
//! creates the key anew. A request's reads see its own changes so far.
//!
//! Every change writes two records, one in `kv` and one in `rev`, and clears the `Counted` flag of the record that it
//! supersedes. So exactly the newest versions of live keys are counted. Exactly the live keys whose newest version names a
//! lease are attached to it.

use std::ops::ControlFlow;
use std::task::Poll;

use urd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};

use super::compressed::Values;
use super::keys::{self, ChangeId, ChangeKind, KvKey, UserKey};
use super::lease::{self, Lease};
use super::record::{Record, TOMBSTONE_RECORD};
use super::walk::{Bounds, Live, find, walk_newest};
use super::work::{self, spend};
use crate::error::Rejected;
use crate::ids::{LeaseId, Revision};
use crate::tree::{Counted, Cursor, Read, Tree};

/// Work of the keys that a deletion collects before it deletes them.
const ROUND_WORK: usize = 1024 * work::DELETED_KEY;

/// Buffers for keys and records, reused by all requests.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    key: Vec<u8>,
    record: Vec<u8>,
}

/// Applies one write request.
#[derive(Debug)]
pub(super) struct Writer<'a> {
    tree: &'a mut Tree,
    scratch: &'a mut Scratch,
    /// The newest revision before this request.
    begin: Revision,
    changes: u32,
    /// How the puts of the request have their values.
    values: Values,
}

impl<'a> Writer<'a> {
    pub(super) fn new(tree: &'a mut Tree, scratch: &'a mut Scratch, begin: Revision) -> Self {
        Self { tree, scratch, begin, changes: 0, values: Values::Plain }
    }

    /// Continues a request that has made `changes` in earlier slices.
    pub(super) fn resume(self, values: Values, changes: u32) -> Self {
        Self { values, changes, ..self }
    }

    /// The state with the changes so far.
    pub(super) fn tree(&self) -> &Tree {
        self.tree
    }

    /// For tables that changes of keys do not use.
    pub(super) fn tree_mut(&mut self) -> &mut Tree {
        self.tree
    }

    /// The newest revision, with the changes so far.
    pub(super) fn revision(&self) -> Revision {
        if self.changes == 0 { self.begin } else { self.begin.next() }
    }

    /// The last change so far, of this request or an earlier one.
    pub(super) fn last_change(&self) -> ChangeId {
        match self.changes.checked_sub(1) {
            Some(sub) => ChangeId { main: self.begin.next(), sub },
            None => ChangeId::last_of(self.begin),
        }
    }

    pub(super) fn changes(&self) -> u32 {
        self.changes
    }

    fn next_change(&mut self) -> ChangeId {
        let change = ChangeId { main: self.begin.next(), sub: self.changes };
        self.changes = self.changes.checked_add(1).expect("invariant: fewer keys than u32::MAX");
        change
    }

    /// Applies a put that [`check_put`] has accepted. Returns whether the key existed.
    pub(super) fn put(&mut self, request: &PutRequest, work: &mut usize) -> bool {
        let at = self.next_change();
        let Scratch { key, record } = &mut *self.scratch;
        keys::kv_prefix(key, &request.key);

        let (mut lease_before, mut lease) = (0, request.lease);
        let value = self.values.of(request);
        let mut value_bytes = value.other_len();
        // The newest record of a key is its first one, and the new record goes before it. So one search is enough, unless the
        // place is at the end of a page.
        let place = self.tree.find_place(key);
        let next = self.tree.record_after(&place);
        let has_next = next.is_some();
        let build = |previous: Live<'_>| {
            assert!(previous.key.change < at, "revisions grow: {:?}, {at:?}", previous.key.change);
            lease_before = previous.record.lease;
            if request.ignore_lease {
                lease = lease_before;
            }
            let value = if request.ignore_value { previous.record.value } else { value };
            value_bytes = value.other_len();
            Record {
                create_revision: previous.record.create_revision,
                version: previous.record.version + 1,
                lease,
                value,
            }
            .write(at, record);
            previous.key.change
        };
        let superseded = match next {
            Some((next, value)) if next.starts_with(key) => Live::read(next, value).map(build),
            Some(_) => None,
            None => newest(self.tree, key, build),
        };
        if superseded.is_none() {
            Record { create_revision: at.main, version: 1, lease, value }.write(at, record);
        }
        spend(work, work::OPERATION + request.key.len() + record.len());
        let leases = (lease_before, lease);
        if has_next {
            keys::kv_push_change(key, at);
            self.tree.insert_newest(place, key, record, superseded.is_some());
            self.insert_change(at, &request.key, value_bytes, leases);
        } else {
            self.supersede(superseded);
            self.insert_version(at, &request.key, value_bytes, leases);
        }
        superseded.is_some()
    }

    /// Writes a version with the numbers of another store. Change `at` must be later than all changes of the key.
    pub(super) fn copy_version(&mut self, at: ChangeId, user_key: &[u8], version: &Record<'_>) {
        keys::kv_prefix(&mut self.scratch.key, user_key);
        let (superseded, lease_before) = self.newest_change();
        version.write(at, &mut self.scratch.record);
        self.supersede(superseded);
        let leases = (lease_before.0, version.lease);
        self.insert_version(at, user_key, version.value.other_len(), leases);
        self.changes += 1;
    }

    /// Writes a deletion with the number of another store, which may have compacted all other changes of the key. Change `at`
    /// must be later than all of them.
    pub(super) fn copy_tombstone(&mut self, at: ChangeId, user_key: &[u8]) {
        keys::kv_prefix(&mut self.scratch.key, user_key);
        let (superseded, lease) = self.newest_change();
        self.supersede(superseded);
        let prefix = self.scratch.key.clone();
        self.insert_tombstone(at, &prefix);
        self.detach(lease, user_key);
        self.changes += 1;
    }

    /// The newest change of the key whose prefix is in the scratch buffer, and its lease. `None` if the key is not live.
    fn newest_change(&self) -> (Option<ChangeId>, LeaseId) {
        let found = newest(self.tree, &self.scratch.key, |live| {
            (Some(live.key.change), LeaseId(live.record.lease))
        });
        found.unwrap_or((None, Lease::NONE))
    }

    /// Marks a change as no longer the newest of the key whose prefix is in the scratch buffer.
    fn supersede(&mut self, change: Option<ChangeId>) {
        let Some(change) = change else { return };
        let key = &mut self.scratch.key;
        let prefix_bytes = key.len();
        keys::kv_push_change(key, change);
        let found = self.tree.set_counted(key, Counted::No);
        assert!(found, "invariant: a record that was found is there");
        key.truncate(prefix_bytes);
    }

    /// Inserts the record in the scratch buffer for the key whose prefix is there, too. `leases`: the one before and its own.
    fn insert_version(
        &mut self,
        at: ChangeId,
        user_key: &[u8],
        value_bytes: Option<usize>,
        leases: (i64, i64),
    ) {
        let Scratch { key, record } = &mut *self.scratch;
        keys::kv_push_change(key, at);
        self.tree.insert(key, record, Counted::Yes);
        self.insert_change(at, user_key, value_bytes, leases);
    }

    /// Inserts the record of the change, and attaches the key to its lease.
    fn insert_change(
        &mut self,
        at: ChangeId,
        user_key: &[u8],
        value_bytes: Option<usize>,
        (lease_before, lease): (i64, i64),
    ) {
        let record = &mut self.scratch.record;
        keys::rev_put(record, value_bytes);
        record.extend_from_slice(user_key);
        self.tree.insert(&keys::rev(at), record, Counted::No);
        if lease != lease_before {
            self.detach(LeaseId(lease_before), user_key);
            self.attach(LeaseId(lease), user_key);
        }
    }

    /// Deletes the keys of a range, in key order. The next slice needs no position: these keys are not live any more.
    pub(super) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        work: &mut usize,
    ) -> Poll<()> {
        let mut bounds = Bounds::new(&request.key, &request.range_end);
        spend(work, work::OPERATION);
        self.delete_rounds(work, |tree, victims, work| {
            walk_newest(tree, &mut bounds, work, |live| ControlFlow::Continue(victims.push(&live)))
        })
    }

    /// Deletes the keys attached to a lease, in key order.
    pub(super) fn delete_attached(&mut self, id: LeaseId, work: &mut usize) -> Poll<()> {
        let mut prefix = Vec::new();
        self.delete_rounds(work, |tree, victims, work| {
            let mut progress = Poll::Ready(());
            lease::walk_attached(tree, id, &[], |user_key| {
                if *work == 0 && !victims.is_empty() {
                    progress = Poll::Pending;
                    return false;
                }
                keys::kv_prefix(&mut prefix, user_key);
                let units = newest(tree, &prefix, |live| victims.push(&live));
                spend(work, units.expect("invariant: an attached key is live"));
                true
            });
            progress
        })
    }

    /// Deletes the keys that `collect` finds for the work that it is given, again and again.
    fn delete_rounds(
        &mut self,
        work: &mut usize,
        mut collect: impl FnMut(&Tree, &mut Victims, &mut usize) -> Poll<()>,
    ) -> Poll<()> {
        loop {
            let given = ROUND_WORK.min(*work);
            let (mut victims, mut left) = (Victims::default(), given);
            let progress = collect(self.tree, &mut victims, &mut left);
            self.delete_all(&victims);
            spend(work, given - left);
            if progress.is_ready() || *work == 0 {
                return progress;
            }
        }
    }

    fn attach(&mut self, lease: LeaseId, user_key: &[u8]) {
        if lease != Lease::NONE {
            keys::attached(&mut self.scratch.key, lease, user_key);
            self.tree.insert(&self.scratch.key, &[], Counted::No);
        }
    }

    fn detach(&mut self, lease: LeaseId, user_key: &[u8]) {
        if lease != Lease::NONE {
            keys::attached(&mut self.scratch.key, lease, user_key);
            let found = self.tree.remove(&self.scratch.key);
            assert!(found, "invariant: a live key with a lease is attached to it");
        }
    }

    fn delete_all(&mut self, victims: &Victims) {
        for (newest, lease) in victims.iter() {
            self.delete(newest);
            if lease != Lease::NONE {
                self.detach(lease, &KvKey::split(newest).user_key().to_vec());
            }
        }
    }

    /// Deletes the key whose newest record, a live one, is `newest`. The caller detaches it from its lease.
    fn delete(&mut self, newest: &[u8]) {
        let at = self.next_change();
        let KvKey { prefix, change } = KvKey::split(newest);
        assert!(change < at, "revisions grow: {change:?}, {at:?}");
        let found = self.tree.set_counted(newest, Counted::No);
        assert!(found, "invariant: a record that was found is there");
        self.insert_tombstone(at, prefix);
    }

    fn insert_tombstone(&mut self, at: ChangeId, prefix: &[u8]) {
        let Scratch { key, record } = &mut *self.scratch;
        key.clear();
        key.extend_from_slice(prefix);
        keys::kv_push_change(key, at);
        self.tree.insert(key, TOMBSTONE_RECORD, Counted::No);

        keys::rev_mark(record, ChangeKind::Tombstone);
        UserKey::of_prefix(prefix).write(record);
        self.tree.insert(&keys::rev(at), record, Counted::No);
    }
}

/// Checks a put against the state that it is applied to.
pub(super) fn check_put<R: Read>(
    reader: &R,
    request: &PutRequest,
    newest: Revision,
) -> Result<(), Rejected> {
    check_lease(reader, request)?;
    check_previous(reader, request, newest)
}

/// Checks that the lease of a put exists.
pub(super) fn check_lease<R: Read>(reader: &R, request: &PutRequest) -> Result<(), Rejected> {
    let id = LeaseId(request.lease);
    let is_there = id == Lease::NONE || lease::find(reader, id).is_some();
    if is_there { Ok(()) } else { Err(Rejected::LeaseNotFound) }
}

/// Checks that there is a version if a put keeps its value or lease.
pub(super) fn check_previous<R: Read>(
    reader: &R,
    request: &PutRequest,
    newest: Revision,
) -> Result<(), Rejected> {
    let needs_previous = request.ignore_value || request.ignore_lease;
    if needs_previous && find(reader, &mut Vec::new(), &request.key, newest, |_| ()).is_none() {
        return Err(Rejected::KeyNotFound);
    }
    Ok(())
}

/// Calls `show` with the newest version of a key, unless that is a tombstone.
fn newest<R: Read, T>(reader: &R, prefix: &[u8], show: impl FnOnce(Live<'_>) -> T) -> Option<T> {
    let cursor = reader.cursor_at(prefix);
    if !cursor.valid() || !cursor.key().starts_with(prefix) {
        return None;
    }
    Live::read(cursor.key(), cursor.value()).map(show)
}

/// The newest records of keys to delete, in one allocation, and their leases. They are collected first, because a cursor
/// cannot continue in a changed tree.
#[derive(Debug, Default)]
struct Victims {
    bytes: Vec<u8>,
    ends: Vec<(usize, LeaseId)>,
}

impl Victims {
    /// Returns the work of deleting the key.
    fn push(&mut self, live: &Live<'_>) -> usize {
        self.bytes.extend_from_slice(live.key.prefix);
        keys::kv_push_change(&mut self.bytes, live.key.change);
        self.ends.push((self.bytes.len(), LeaseId(live.record.lease)));
        work::DELETED_KEY + live.key.prefix.len()
    }

    fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], LeaseId)> {
        let starts = std::iter::once(0).chain(self.ends.iter().map(|&(end, _)| end));
        starts.zip(&self.ends).map(|(start, &(end, lease))| (&self.bytes[start..end], lease))
    }
}

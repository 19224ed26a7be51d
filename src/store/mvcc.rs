//! Puts and deletions: one request's changes to keys, all at one new revision.
//!
//! As in etcd, the first change of a request takes the next main revision, further ones increment the sub-revision, and a
//! request that changes nothing takes none. A key's version counts from 1 after its creation; after a deletion the next put
//! creates the key anew. A request's reads see its own changes so far.
//!
//! Exactly the live keys whose newest version names a lease are attached to it.

use std::ops::ControlFlow;
use std::task::Poll;

use urd_base::coverage::RarePath;
use urd_base::error::Rejected;
use urd_base::ids::{LeaseId, Revision};
use urd_engine::{Checked, Engine, EngineReader, InsertionPoint};
use urd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};

use super::change_id::ChangeId;
use super::compressed::ValueEncoding;
use super::failure::RequestFailure;
use super::keys;
use super::lease::{self, Lease};
use super::record::{KeyRecord, Live, VersionRecord};
use super::value::{StoredValue, UnreadValue};
use super::walk::{KeyBounds, newest, walk_newest};
use super::work::{self, spend};

/// Work budget for one batch of a range deletion or a lease revocation, which collects up to 1024 keys and then deletes them.
const ROUND_WORK: usize = 1024 * work::DELETED_KEY;

/// Buffers for encoding table keys and the metadata of versions, reused by all requests.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    key: Vec<u8>,
    head: Vec<u8>,
}

/// Applies one write request.
#[derive(Debug)]
pub(super) struct KeyWriter<'a> {
    engine: &'a mut Engine,
    scratch: &'a mut Scratch,
    /// The newest revision before this request.
    begin: Revision,
    changes: u32,
    /// Whether the values of the request's puts begin with a byte that names their compression.
    values: ValueEncoding,
}

impl<'a> KeyWriter<'a> {
    pub(super) fn new(engine: &'a mut Engine, scratch: &'a mut Scratch, begin: Revision) -> Self {
        Self { engine, scratch, begin, changes: 0, values: ValueEncoding::Plain }
    }

    /// Sets how the request's values are encoded, and how many key `changes` it made before a pause; 0 for a new request.
    pub(super) fn resume(self, values: ValueEncoding, changes: u32) -> Self {
        Self { values, changes, ..self }
    }

    /// The engine, which includes the changes that the request has made so far.
    pub(super) fn engine(&self) -> &Engine {
        self.engine
    }

    /// The engine, for writing lease records. Clients' keys must be changed only through `KeyWriter`'s other methods.
    pub(super) fn engine_mut(&mut self) -> &mut Engine {
        self.engine
    }

    /// The store's revision, counting the request's own once it has changed a key.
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
    pub(super) fn put(&mut self, request: &PutRequest, work: &mut usize) -> Checked<bool> {
        let at = self.next_change();
        let (place, previous) = self.place(&request.key)?;
        let lease_before = previous.map_or(Lease::NONE, |previous| previous.lease);
        let lease = if request.ignore_lease { lease_before } else { LeaseId(request.lease) };
        let (create_revision, version) =
            previous.map_or((at.main, 1), |it| (it.create_revision, it.version + 1));
        // With `ignore_value` the old value is copied, because it borrows from the engine that is about to be written.
        let kept;
        let value = match previous {
            Some(previous) if request.ignore_value => {
                kept = previous.value.read()?.stored_bytes().to_vec();
                StoredValue::stored(previous.value.form, &kept)
            }
            _ => self.values.of(request),
        };
        spend(work, work::OPERATION + request.key.len() + value.stored_bytes().len());
        let existed = previous.is_some();
        let record = KeyRecord { create_revision, version, lease, value };
        self.write(place, lease_before, at, &request.key, Some(&record));
        Ok(existed)
    }

    /// Writes a change with the revision and version that another store gave it, in a migration or an import. Earlier versions of
    /// the key may be missing. `at` must be later than all stored changes. Without a record, the change is a deletion.
    pub(super) fn copy(
        &mut self,
        at: ChangeId,
        key: &[u8],
        record: Option<&KeyRecord<'_>>,
    ) -> Checked<()> {
        let (place, previous) = self.place(key)?;
        let lease_before = previous.map_or(Lease::NONE, |previous| previous.lease);
        self.write(place, lease_before, at, key, record);
        Ok(())
    }

    /// Looks up a key. Returns the index position at which to insert its next change, and its newest version if the key exists.
    #[inline]
    fn place(
        &self,
        key: &[u8],
    ) -> Checked<(InsertionPoint, Option<VersionRecord<UnreadValue<'_>>>)> {
        let (place, entry) = self.engine.look_up_for_write(key)?;
        Ok((
            place,
            entry.and_then(|entry| Live::of_entry(self.engine, entry)).map(|live| live.record),
        ))
    }

    /// Appends a change, and moves the key from its previous lease to the new one.
    #[inline]
    fn write(
        &mut self,
        place: InsertionPoint,
        lease_before: LeaseId,
        at: ChangeId,
        key: &[u8],
        record: Option<&KeyRecord<'_>>,
    ) {
        append(self.engine, place, at, key, record, &mut self.scratch.head);
        let lease = record.map_or(Lease::NONE, |record| record.lease);
        if lease != lease_before {
            self.set_attached(lease_before, key, false);
            self.set_attached(lease, key, true);
        }
    }

    /// Deletes the keys of a range in key order, until `work` is spent. The next call continues at the first key still live.
    pub(super) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        work: &mut usize,
    ) -> Poll<Checked<()>> {
        let mut bounds = KeyBounds::new(&request.key, &request.range_end);
        spend(work, work::OPERATION);
        self.delete_rounds(work, |engine, victims, work| {
            walk_newest(engine, &mut bounds, work, |live| {
                Ok(ControlFlow::Continue(victims.push(&live)))
            })
        })
    }

    /// Deletes the keys attached to a lease, in key order. `Pending` if the budget `work` runs out first.
    pub(super) fn delete_attached(&mut self, id: LeaseId, work: &mut usize) -> Poll<Checked<()>> {
        self.delete_rounds(work, |engine, victims, work| {
            let mut attached = lease::attached(engine, id, &[])?;
            while let Some(user_key) = attached.try_next()? {
                if *work == 0 && !victims.is_empty() {
                    RarePath::PausedRevocation.mark();
                    return Poll::Pending;
                }
                let units = newest(engine, user_key)?.map(|live| victims.push(&live));
                spend(work, units.expect("invariant: an attached key is live"));
            }
            Poll::Ready(Ok(()))
        })
    }

    /// Deletes keys in batches, until none is left or the budget `work` is spent. `collect` finds the keys of each batch.
    fn delete_rounds(
        &mut self,
        work: &mut usize,
        mut collect: impl FnMut(&EngineReader, &mut Victims, &mut usize) -> Poll<Checked<()>>,
    ) -> Poll<Checked<()>> {
        loop {
            let given = ROUND_WORK.min(*work);
            let mut victims = Victims::default();
            let mut left = given;
            let progress = collect(self.engine, &mut victims, &mut left)?;
            self.delete_all(&victims)?;
            spend(work, given - left);
            if progress.is_ready() || *work == 0 {
                RarePath::PausedDeletion.mark_if(progress.is_pending());
                return progress.map(Ok);
            }
        }
    }

    /// Attaches a key to a lease, or detaches it. Does no look-up: the caller must know that the key is in the opposite state.
    fn set_attached(&mut self, lease: LeaseId, user_key: &[u8], is_attached: bool) {
        if lease != Lease::NONE {
            keys::attached(&mut self.scratch.key, lease, user_key);
            let record: Option<&[u8]> = Some(&[]);
            let (before, after) = if is_attached { (None, record) } else { (record, None) };
            self.engine.set_known(&self.scratch.key, before, after);
        }
    }

    /// Writes a tombstone for each of the keys, which must be live, and detaches it from its lease.
    fn delete_all(&mut self, victims: &Victims) -> Checked<()> {
        for key in victims.iter() {
            let at = self.next_change();
            let (place, previous) = self.place(key)?;
            let lease = previous.expect("invariant: a key that was found is live").lease;
            self.write(place, lease, at, key, None);
        }
        Ok(())
    }
}

/// Appends a key's version or deletion to the engine, without attaching the key to a lease or detaching it. `head` is scratch
/// space for encoding the version's metadata.
#[inline]
pub(super) fn append(
    engine: &mut Engine,
    place: InsertionPoint,
    at: ChangeId,
    key: &[u8],
    record: Option<&KeyRecord<'_>>,
    head: &mut Vec<u8>,
) {
    let Some(record) = record else { return engine.delete(place, at.into(), key) };
    record.write_head(at, head);
    engine.put(place, at.into(), key, head, record.value.stored_bytes());
}

/// Checks that a put's lease exists, and that its key exists if the put has `ignore_value` or `ignore_lease`.
pub(super) fn check_put(reader: &EngineReader, request: &PutRequest) -> Result<(), RequestFailure> {
    let id = LeaseId(request.lease);
    if id != Lease::NONE && lease::find(reader, id)?.is_none() {
        return Err(Rejected::LeaseNotFound.into());
    }
    let needs_previous = request.ignore_value || request.ignore_lease;
    if needs_previous && newest(reader, &request.key)?.is_none() {
        return Err(Rejected::KeyNotFound.into());
    }
    Ok(())
}

/// The keys to delete, in one allocation. They are collected first, because a deletion would invalidate the iterator over them.
#[derive(Debug, Default)]
struct Victims {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Victims {
    /// Adds a key to those to delete. Returns the cost of its deletion, in units of about one copied byte.
    fn push(&mut self, live: &Live<'_>) -> usize {
        self.bytes.extend_from_slice(live.key);
        self.ends.push(self.bytes.len());
        work::DELETED_KEY + live.key.len()
    }

    fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        starts.zip(&self.ends).map(|(start, &end)| &self.bytes[start..end])
    }
}

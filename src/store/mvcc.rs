//! Puts and deletions: one request's changes to keys, all at one new revision.
//!
//! As in etcd, the first change of a request takes the next main revision, further ones increment
//! the sub-revision, and a request that changes nothing takes none. A key's version counts from 1
//! after its creation; after a deletion the next put creates the key anew. A request's reads see
//! its own changes so far.
//!
//! Exactly the live keys whose newest version names a lease are attached to it.

use std::ops::ControlFlow;
use std::task::Poll;

use urd_base::coverage::RarePath;
use urd_base::error::Rejected;
use urd_base::ids::{LeaseId, Revision};
use urd_engine::{ChangeId, Checked, Engine, EngineReader, InsertionPoint};
use urd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};

use super::compressed::ValueEncoding;
use super::failure::RequestFailure;
use super::gaps::Gaps;
use super::keys;
use super::lease::{self, Lease};
use super::record::{KeyRecord, LiveKeyValue, VersionRecord};
use super::value::{StoredValue, UnreadValue};
use super::walk::{Unvisited, UserKeyBounds, find_newest, walk_newest};
use super::work::{self, spend};

/// Work budget for one batch of a range deletion or a lease revocation, which collects up to 1024
/// keys and then deletes them.
const BATCH_WORK: usize = 1024 * work::DELETED_KEY_COST;

/// Buffers for encoding table keys and the metadata of versions, reused by all requests.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    key: Vec<u8>,
    metadata: Vec<u8>,
}

/// Applies one write request.
#[derive(Debug)]
pub(super) struct KeyWriter<'a> {
    engine: &'a mut Engine,
    scratch: &'a mut Scratch,
    /// The newest revision before this request.
    revision_before: Revision,
    /// The revision of this request's changes.
    new_revision: Revision,
    change_count: u32,
    value_encoding: ValueEncoding,
}

impl<'a> KeyWriter<'a> {
    pub(super) fn new(
        engine: &'a mut Engine,
        scratch: &'a mut Scratch,
        revision_before: Revision,
    ) -> Self {
        Self {
            engine,
            scratch,
            revision_before,
            new_revision: revision_before.next(),
            change_count: 0,
            value_encoding: ValueEncoding::Plain,
        }
    }

    /// Sets how the request's values are encoded, and how many key changes it made before a pause;
    /// 0 for a new request.
    pub(super) fn with_progress(self, value_encoding: ValueEncoding, change_count: u32) -> Self {
        Self { value_encoding, change_count, ..self }
    }

    /// Lets the request's changes pass the gap that follows the newest revision, if there is one.
    #[inline]
    pub(super) fn skipping(self, gaps: &Gaps) -> Self {
        Self { new_revision: gaps.skip_forward(self.revision_before).next(), ..self }
    }

    /// The engine, which includes the changes that the request has made so far.
    pub(super) fn engine(&self) -> &Engine {
        self.engine
    }

    /// The store's revision, counting the request's own once it has changed a key.
    pub(super) fn revision(&self) -> Revision {
        if self.change_count == 0 { self.revision_before } else { self.new_revision }
    }

    /// The last change so far, of this request or an earlier one.
    pub(super) fn last_change(&self) -> ChangeId {
        match self.change_count.checked_sub(1) {
            Some(sub) => ChangeId { revision: self.new_revision, sub },
            None => ChangeId::last_of(self.revision_before),
        }
    }

    pub(super) fn change_count(&self) -> u32 {
        self.change_count
    }

    fn take_next_change_id(&mut self) -> ChangeId {
        let change = ChangeId { revision: self.new_revision, sub: self.change_count };
        self.change_count =
            self.change_count.checked_add(1).expect("invariant: fewer keys than u32::MAX");
        change
    }

    /// Applies a put that [`check_put`] has accepted, and returns whether the key existed.
    pub(super) fn put(&mut self, request: &PutRequest, work: &mut usize) -> Checked<bool> {
        let change_id = self.take_next_change_id();
        let (insertion_point, previous) = self.look_up_key(&request.key)?;
        let lease_before = previous.map_or(Lease::NONE, |previous| previous.lease);
        let lease = if request.ignore_lease { lease_before } else { LeaseId(request.lease) };
        let (create_revision, version) =
            previous.map_or((change_id.revision, 1), |it| (it.create_revision, it.version + 1));
        // With `ignore_value` the old value is copied, because it borrows from the engine that is
        // about to be written.
        let old_value;
        let value = match previous {
            Some(previous) if request.ignore_value => {
                old_value = previous.value.read()?.stored_bytes().to_vec();
                StoredValue::stored(previous.value.form, &old_value)
            }
            _ => self.value_encoding.value_of(request),
        };
        spend(work, work::OPERATION_COST + request.key.len() + value.stored_bytes().len());
        let existed = previous.is_some();
        let record = KeyRecord { create_revision, version, lease, value };
        self.write_change(insertion_point, lease_before, change_id, &request.key, Some(&record));
        Ok(existed)
    }

    /// Puts a live key again, with its value and lease.
    pub(super) fn rewrite(&mut self, key: &[u8]) -> Checked<()> {
        let old = self.look_up_key(key)?.1.expect("invariant: the key is live");
        let VersionRecord { create_revision, version, lease, value } = old;
        let (form, bytes) = (value.form, value.read()?.stored_bytes().to_vec());
        let value = StoredValue::stored(form, &bytes);
        let record = KeyRecord { create_revision, version: version + 1, lease, value };
        let change_id = self.take_next_change_id();
        self.write_copied(change_id, key, Some(&record))
    }

    /// Writes a change with the revision and version that another store gave it, in a migration or
    /// an import. Earlier versions of the key may be missing. `change_id` must be later than all
    /// stored changes. Without a record, the change is a deletion.
    pub(super) fn write_copied(
        &mut self,
        change_id: ChangeId,
        key: &[u8],
        record: Option<&KeyRecord<'_>>,
    ) -> Checked<()> {
        let (insertion_point, previous) = self.look_up_key(key)?;
        let lease_before = previous.map_or(Lease::NONE, |previous| previous.lease);
        self.write_change(insertion_point, lease_before, change_id, key, record);
        Ok(())
    }

    /// Looks up a key. Returns the index position at which to insert its next change, and its
    /// newest version if the key exists.
    #[inline]
    fn look_up_key(
        &self,
        key: &[u8],
    ) -> Checked<(InsertionPoint, Option<VersionRecord<UnreadValue<'_>>>)> {
        let (insertion_point, entry) = self.engine.look_up_for_write(key)?;
        Ok((
            insertion_point,
            entry
                .and_then(|entry| LiveKeyValue::of_entry(self.engine, entry))
                .map(|live| live.record),
        ))
    }

    /// Appends a key's new version, or without `record` its deletion. Moves the key from its
    /// previous lease to the new one. `insertion_point` is the key's position in the index, which
    /// `look_up_key` has just returned.
    #[inline]
    fn write_change(
        &mut self,
        insertion_point: InsertionPoint,
        lease_before: LeaseId,
        change_id: ChangeId,
        key: &[u8],
        record: Option<&KeyRecord<'_>>,
    ) {
        append(self.engine, insertion_point, change_id, key, record, &mut self.scratch.metadata);
        let lease = record.map_or(Lease::NONE, |record| record.lease);
        if lease != lease_before {
            self.move_attachment(key, lease_before, lease);
        }
    }

    /// The key of the last change, if the request has made more than `change_count`. A deletion
    /// continues there, instead of searching its own tombstones for the next live key.
    fn last_key_after(&self, change_count: u32) -> Checked<Option<Vec<u8>>> {
        if self.change_count == change_count {
            return Ok(None);
        }
        Ok(self.engine.change(self.last_change())?.map(|change| change.key.to_vec()))
    }

    /// Deletes the keys of a range in key order, until `work` is spent. The next call continues
    /// there. `changes_before` is the request's number of changes before the first call.
    pub(super) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        changes_before: u32,
        work: &mut usize,
    ) -> Poll<Checked<()>> {
        let last_deleted = self.last_key_after(changes_before)?;
        let from = last_deleted.as_deref().unwrap_or(&request.key);
        let mut bounds = Unvisited::from(UserKeyBounds::new(from, &request.range_end));
        spend(work, work::OPERATION_COST);
        self.delete_in_batches(work, |engine, keys_to_delete, work| {
            walk_newest(engine, &mut bounds, work, |live, work| {
                keys_to_delete.push(live.key, work);
                Ok(ControlFlow::Continue(()))
            })
        })
    }

    /// Deletes a lease's keys in key order, until `work` is spent.
    pub(super) fn delete_attached(&mut self, id: LeaseId, work: &mut usize) -> Poll<Checked<()>> {
        let mut from = self.last_key_after(0)?.unwrap_or_default();
        self.delete_in_batches(work, |engine, keys_to_delete, work| {
            let mut attached_keys = lease::attached_keys_from(engine, id, &from)?;
            while let Some(user_key) = attached_keys.try_next()? {
                if *work == 0 && !keys_to_delete.is_empty() {
                    RarePath::PausedRevocation.mark_test_coverage();
                    from = user_key.to_vec();
                    return Poll::Pending;
                }
                let live =
                    find_newest(engine, user_key)?.expect("invariant: an attached key is live");
                keys_to_delete.push(live.key, work);
            }
            Poll::Ready(Ok(()))
        })
    }

    /// Deletes keys in batches, until none is left or the budget `work` is spent. `collect` finds
    /// the keys of each batch.
    fn delete_in_batches(
        &mut self,
        work: &mut usize,
        mut collect: impl FnMut(&EngineReader, &mut KeysToDelete, &mut usize) -> Poll<Checked<()>>,
    ) -> Poll<Checked<()>> {
        loop {
            let batch_work = BATCH_WORK.min(*work);
            let mut keys_to_delete = KeysToDelete::default();
            let mut batch_work_left = batch_work;
            let progress = collect(self.engine, &mut keys_to_delete, &mut batch_work_left)?;
            self.delete_all(&keys_to_delete)?;
            spend(work, batch_work - batch_work_left);
            if progress.is_ready() || *work == 0 {
                RarePath::PausedDeletion.mark_test_coverage_if(progress.is_pending());
                return progress.map(Ok);
            }
        }
    }

    /// Either lease may be [`Lease::NONE`]. There is no look-up, so the caller must know that the
    /// key is attached to `from`.
    fn move_attachment(&mut self, user_key: &[u8], from: LeaseId, to: LeaseId) {
        // An attachment is a table record with an empty value.
        const ATTACHED: Option<&[u8]> = Some(&[]);
        const DETACHED: Option<&[u8]> = None;
        if from != Lease::NONE {
            keys::encode_attached(&mut self.scratch.key, from, user_key);
            self.engine.set_known(&self.scratch.key, ATTACHED, DETACHED);
        }
        if to != Lease::NONE {
            keys::encode_attached(&mut self.scratch.key, to, user_key);
            self.engine.set_known(&self.scratch.key, DETACHED, ATTACHED);
        }
    }

    /// Writes a tombstone for each of the keys, which must be live, and detaches it from its lease.
    fn delete_all(&mut self, keys_to_delete: &KeysToDelete) -> Checked<()> {
        for key in keys_to_delete.iter() {
            let change_id = self.take_next_change_id();
            let (insertion_point, previous) = self.look_up_key(key)?;
            let lease = previous.expect("invariant: a key that was found is live").lease;
            self.write_change(insertion_point, lease, change_id, key, None);
        }
        Ok(())
    }
}

/// Appends a key's version or deletion to the engine, without attaching the key to a lease or
/// detaching it. `metadata` is a scratch buffer.
#[inline]
pub(super) fn append(
    engine: &mut Engine,
    insertion_point: InsertionPoint,
    change_id: ChangeId,
    key: &[u8],
    record: Option<&KeyRecord<'_>>,
    metadata: &mut Vec<u8>,
) {
    let Some(record) = record else { return engine.delete(insertion_point, change_id, key) };
    record.encode_metadata_and_length(change_id, metadata);
    engine.put(insertion_point, change_id, key, metadata, record.value.stored_bytes());
}

/// Checks that a put's lease exists, and that its key exists if the put has `ignore_value` or
/// `ignore_lease`.
pub(super) fn check_put(reader: &EngineReader, request: &PutRequest) -> Result<(), RequestFailure> {
    let id = LeaseId(request.lease);
    if id != Lease::NONE && lease::find(reader, id)?.is_none() {
        return Err(Rejected::LeaseNotFound.into());
    }
    let needs_previous = request.ignore_value || request.ignore_lease;
    if needs_previous && find_newest(reader, &request.key)?.is_none() {
        return Err(Rejected::KeyNotFound.into());
    }
    Ok(())
}

/// The keys to delete, in one allocation. They are collected first, because a deletion would
/// invalidate the iterator over them.
#[derive(Debug, Default)]
struct KeysToDelete {
    key_bytes: Vec<u8>,
    /// For each key, its end offset in `key_bytes`.
    key_ends: Vec<usize>,
}

impl KeysToDelete {
    fn push(&mut self, key: &[u8], work: &mut usize) {
        self.key_bytes.extend_from_slice(key);
        self.key_ends.push(self.key_bytes.len());
        spend(work, work::DELETED_KEY_COST + key.len());
    }

    fn is_empty(&self) -> bool {
        self.key_ends.is_empty()
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(0).chain(self.key_ends.iter().copied());
        starts.zip(&self.key_ends).map(|(start, &end)| &self.key_bytes[start..end])
    }
}

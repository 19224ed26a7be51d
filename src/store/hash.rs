//! Hashes with which members compare their data.
//!
//! [`HashScan`] computes etcd's HashKV, so that equal histories give equal hashes on Urd and on
//! etcd: CRC-32C over `"key"` and then, in order of revision, each change's revision (main, `_`,
//! sub, big-endian, `t` after a tombstone's) and its `mvccpb.KeyValue` (for a tombstone only the
//! key).
//!
//! Members remove compacted changes at their own pace, so the hash must not depend on which of them
//! are still there. For a hash up to revision r, of the changes at or before the compacted revision
//! c:
//! - the newest change of its key at r counts, unless it is a tombstone;
//! - if *no* key lives at r, all changes count that the compaction keeps (etcd drops its rule if
//!   its set of kept revisions is empty);
//! - a tombstone at c itself never counts (versions of etcd differ in keeping it).
//!
//! [`StoreHash`] covers the tables and the history, for `Maintenance.Hash`. Like etcd's, it differs
//! between members whose removal of compacted changes has progressed differently. It hashes values
//! as they are stored, so it can also differ between members that different releases have imported.

use std::ops::ControlFlow;
use std::sync::Arc;

use crc32c::{crc32c, crc32c_append};
use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked, HistoryChange, ReplacedVersions};

use super::hashed_blocks::{CompactedBlocks, HashedBlocks};
use super::view::View;
use super::walk::{Direction, UserKeyBounds, Walk, WalkProgress};
use super::work::spend;

/// The name of etcd's bucket of keys, which HashKV hashes first.
const ETCD_KEY_BUCKET: &[u8] = b"key";
/// Fixed overhead that each hashed change is charged.
const CHANGE_COST_BYTES: usize = 64;
/// Fixed overhead that [`StoreHash`] charges for each part of a record, such as its key or its
/// value.
const PART_COST_BYTES: usize = 32;

/// The CRC-32C of the keys' history as etcd's `HashKV` returns it, with the revisions that it
/// covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    /// The compacted revision when the hash began. -1 if nothing was compacted.
    pub compact_revision: Revision,
    /// The last revision that the hash covers.
    pub revision: Revision,
}

/// The hash that a member keeps for the revision of a compaction.
#[derive(Debug)]
pub enum CompactionHash {
    Known(HashKv),
    /// The scan that yields it, while the member is still computing it in the background.
    Pending(Box<HashScan>),
}

/// Computes the HashKV of one view.
#[derive(Debug)]
pub struct HashScan {
    view: View,
    /// The last revision to hash. It may be negative, because clients may request any number.
    revision: Revision,
    /// The compacted revision. Up to it, superseded changes and tombstones are not hashed, whether
    /// removed yet or not.
    compacted: Revision,
    /// Superseded key versions up to the compacted revision, which HashKV skips. `None` until the
    /// scan begins to collect them.
    superseded: Option<ReplacedVersions>,
    /// A resumable search for any live key at `revision`: etcd's HashKV treats compacted revisions
    /// differently if there is none.
    live_key_search: Walk,
    /// The changes after the compacted revision that were read to collect `superseded`. Hashing
    /// them then spares a second read.
    newer_changes: HashedBlocks,
    /// The changes from the beginning of the history up to the first that `newer_changes` has.
    older_changes: HashedBlocks,
    /// The change at which `older_changes` continues.
    next_change: ChangeId,
    /// Only for the hash of a compaction: where it finds the previous one's blocks, and leaves its own.
    compacted_blocks: Option<Arc<CompactedBlocks>>,
    /// The previous compaction's blocks, and how many of them `older_changes` has passed.
    known_changes: HashedBlocks,
    passed_blocks: usize,
}

impl View {
    /// The hash of all revisions up to `revision` (0: the newest), equal to etcd's for the same
    /// history. [`HashScan`] does the same in slices.
    pub fn hash_kv(&self, revision: Revision) -> Checked<Result<HashKv, Rejected>> {
        let hash = match HashScan::new(self.clone(), revision) {
            Ok(mut scan) => scan.step(usize::MAX)?,
            Err(rejected) => return Ok(Err(rejected)),
        };
        Ok(Ok(hash.expect("invariant: the budget is unbounded")))
    }

    /// The hash up to `revision` that this view would have after a compaction at `compacted`.
    /// `None` if that is before its own compaction, or if it cannot read `revision` then.
    pub fn hash_kv_as_compacted(
        &self,
        revision: Revision,
        compacted: Revision,
    ) -> Checked<Option<u32>> {
        if ![self.compacted(), compacted, revision, self.revision()].is_sorted() {
            return Ok(None);
        }
        Ok(HashScan::up_to(self.clone(), revision, compacted).step(usize::MAX)?.map(|it| it.hash))
    }
}

impl HashScan {
    /// Begins a HashKV of `view` up to `revision`; 0 means the newest. Fails for a compacted or
    /// future revision.
    pub fn new(view: View, revision: Revision) -> Result<Self, Rejected> {
        let newest = view.revision();
        let compacted = view.compacted();
        let revision = match revision {
            Revision(0) => newest,
            negative @ Revision(..0) => negative,
            requested => view.state().check_stored(requested).map(|()| requested)?,
        };
        Ok(Self::up_to(view, revision, compacted))
    }

    /// Begins a HashKV up to the last compacted revision, as if only the compaction before it
    /// (`previous_compacted`) had happened. `None` if the last compaction has begun to remove
    /// versions, or if there was none since the member started.
    pub fn before_compaction(view: View) -> Option<Self> {
        let previous_compacted = view.previous_compacted()?;
        // Without any compaction, `started_compaction` may be 0 while the compacted revision is -1.
        if view.started_compaction() > previous_compacted.max(Revision(0)) {
            return None;
        }
        let revision = view.compacted();
        let compacted_blocks = view.compacted_blocks();
        Some(Self { compacted_blocks, ..Self::up_to(view, revision, previous_compacted) })
    }

    /// Another scan for the same hash, which shares nothing with this one.
    #[must_use]
    pub fn restarted(&self) -> Self {
        Self::up_to(self.view.clone(), self.revision, self.compacted)
    }

    /// Begins a HashKV of the changes up to `revision`, as if the store were compacted at
    /// `compacted`. `step` does the work.
    fn up_to(view: View, revision: Revision, compacted: Revision) -> Self {
        Self {
            view,
            revision,
            compacted,
            superseded: None,
            live_key_search: Walk::new(
                UserKeyBounds::all().into(),
                ChangeId::last_of(revision),
                Direction::Ascending,
            ),
            newer_changes: HashedBlocks::default(),
            older_changes: HashedBlocks::default(),
            next_change: ChangeId::first_of(Revision(0)),
            compacted_blocks: None,
            known_changes: HashedBlocks::default(),
            passed_blocks: 0,
        }
    }

    /// Continues the HashKV over about `budget_bytes` of the store. Returns `None` until the hash
    /// is complete.
    pub fn step(&mut self, mut budget_bytes: usize) -> Checked<Option<HashKv>> {
        if self.superseded.is_none() {
            let Some(reference) = self.find_reference_revision(&mut budget_bytes)? else {
                return Ok(None);
            };
            self.superseded = Some(ReplacedVersions::new(
                self.compacted.max(Revision(0)),
                reference.max(Revision(0)),
            ));
            if let Some(blocks) = &self.compacted_blocks {
                self.known_changes = blocks.take(self.compacted);
            }
        }
        if !self.hash_slice(budget_bytes)? {
            return Ok(None);
        }
        let mut changes = std::mem::take(&mut self.older_changes);
        changes.append(std::mem::take(&mut self.newer_changes));
        let hash = changes.hash_after(crc32c(ETCD_KEY_BUCKET));
        if let Some(blocks) = &self.compacted_blocks {
            blocks.keep(self.revision, changes);
        }
        Ok(Some(HashKv { hash, compact_revision: self.compacted, revision: self.revision }))
    }

    /// Of the key versions up to the compacted revision, HashKV includes only those still current
    /// at a reference revision. Returns that revision: the requested one, or as in etcd the
    /// compacted one if the requested one has no live key. `None` if `budget_bytes` run out.
    fn find_reference_revision(&mut self, budget_bytes: &mut usize) -> Checked<Option<Revision>> {
        let compacted = self.compacted;
        if compacted < Revision(0) || self.revision < Revision(0) {
            // Skip the search for a live key: with nothing compacted or a negative revision, HashKV
            // hashes no compacted version.
            return Ok(Some(compacted));
        }
        // etcd's compaction keeps the tombstones of its own revision, so its set is never empty.
        if self.compacted_blocks.is_some() {
            return Ok(Some(self.revision));
        }
        let mut reference = compacted;
        let progress = self.live_key_search.run(self.view.snapshot(), budget_bytes, |_| {
            reference = self.revision;
            Ok(ControlFlow::Break(()))
        })?;
        Ok((progress == WalkProgress::Done).then_some(reference))
    }

    /// Hashes changes until `budget_bytes` are spent. Returns whether the hash is complete.
    fn hash_slice(&mut self, mut budget_bytes: usize) -> Checked<bool> {
        let Self {
            view,
            revision,
            compacted,
            superseded,
            newer_changes,
            older_changes,
            next_change,
            compacted_blocks,
            known_changes,
            passed_blocks,
            ..
        } = self;
        // The version that a change replaces, if that matters to a compaction's blocks.
        let replaced_by = |change: &HistoryChange<'_>| {
            change
                .previous
                .filter(|_| compacted_blocks.is_some() && change.id.revision > *compacted)
        };
        let reader = view.snapshot();
        let superseded = superseded.as_mut().expect("invariant: `step` has set it");
        // First pass: find the superseded versions, up to the reference revision, and hash the
        // changes after `compacted` on the way. It may begin before `compacted`, because versions
        // are removed in the background.
        let hash_if_later = |change: &HistoryChange<'_>| {
            let is_later = change.id.revision > (*compacted).max(Revision(0));
            let bytes = if is_later { newer_changes.add(change) } else { change.value.len() };
            match replaced_by(change) {
                Some(id) if id.revision > *compacted => newer_changes.mark_replaced(id),
                Some(id) => known_changes.mark_replaced(id),
                None => {}
            }
            // Twice the usual overhead, since each change also causes a look-up.
            2 * CHANGE_COST_BYTES + bytes
        };
        if !reader.collect_replaced(superseded, &mut budget_bytes, hash_if_later)? {
            return Ok(false);
        }
        // Second pass: hash from the beginning of the history up to the first change that is hashed
        // already.
        let is_earlier =
            |id: &ChangeId| id.revision <= *revision && Some(*id) != newer_changes.first_change();
        let mut changes = reader.changes(*next_change)?;
        while let Some(id) = changes.peek()?.filter(is_earlier) {
            if budget_bytes == 0 {
                *next_change = id;
                return Ok(false);
            }
            spend(&mut budget_bytes, CHANGE_COST_BYTES);
            if let Some(block) = known_changes.reusable_at(id, passed_blocks) {
                older_changes.add_block(block);
                changes = reader.changes(ChangeId { sub: block.last.sub + 1, ..block.last })?;
                continue;
            }
            // Skip what the compaction removes, whether this member has removed it yet or not:
            // superseded versions here, and tombstones below.
            if superseded.skip(&mut changes)? {
                continue;
            }
            let change = changes.try_next()?.expect("invariant: it was peeked");
            if id.revision > *compacted || change.is_live {
                spend(&mut budget_bytes, older_changes.add(&change));
                if let Some(replaced) = replaced_by(&change) {
                    older_changes.mark_replaced(replaced);
                }
            }
        }
        Ok(true)
    }
}

/// Computes a hash of all tables and changes of a view.
#[derive(Debug)]
pub struct StoreHash {
    view: View,
    hash: u32,
    /// The next key to hash in the store's unversioned tables, such as leases and users. `None`
    /// once all are hashed.
    next_table_key: Option<Vec<u8>>,
    next_change: ChangeId,
}

impl StoreHash {
    pub fn new(view: View) -> Self {
        Self {
            view,
            hash: crc32c(&[]),
            next_table_key: Some(Vec::new()),
            next_change: Default::default(),
        }
    }

    /// Hashes about `budget_bytes` more of the store's tables and history. Returns `None` until the
    /// hash is complete.
    pub fn step(&mut self, mut budget_bytes: usize) -> Checked<Option<u32>> {
        let Self { view, hash, next_table_key, next_change } = self;
        if let Some(from) = next_table_key.take() {
            let mut cursor = view.snapshot().cursor_at(&from)?;
            while let Some((key, value)) = cursor.try_next()? {
                if budget_bytes == 0 {
                    *next_table_key = Some(key.to_vec());
                    return Ok(None);
                }
                hash_record(hash, &[key, value], &mut budget_bytes);
            }
        }
        let mut cursor = view.snapshot().changes(*next_change)?;
        while let Some(change) = cursor.try_next()? {
            if budget_bytes == 0 {
                *next_change = change.id;
                return Ok(None);
            }
            let revision = change.id.revision.0.to_be_bytes();
            hash_record(
                hash,
                &[&revision, change.key, change.metadata, change.value],
                &mut budget_bytes,
            );
        }
        Ok(Some(*hash))
    }
}

fn hash_record(hash: &mut u32, parts: &[&[u8]], budget_bytes: &mut usize) {
    for part in parts {
        *hash = crc32c_append(*hash, part);
        spend(budget_bytes, part.len() + PART_COST_BYTES);
    }
}

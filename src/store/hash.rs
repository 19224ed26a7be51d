//! Hashes with which members compare their data.
//!
//! [`HashScan`] computes etcd's HashKV, so that equal histories give equal hashes on Urd and on etcd: CRC-32C over `"key"`
//! and then, in order of revision, each change's revision (main, `_`, sub, big-endian, `t` after a tombstone's) and its
//! `mvccpb.KeyValue` (for a tombstone only the key).
//!
//! Members remove compacted changes at their own pace, so for changes at or before the compacted revision c a rule decides
//! that does not depend on whether they are still there. For a hash up to r:
//! - the newest change of its key at r counts, unless it is a tombstone;
//! - if *no* key lives at r, all changes count that the compaction keeps (etcd drops its rule if its set of kept revisions
//!   is empty);
//! - a tombstone at c itself never counts (versions of etcd differ in keeping it).
//!
//! [`TreeHash`] covers the tables and the history, for `Maintenance.Hash`. Like etcd's, it differs between members whose
//! removal of compacted changes has progressed differently.

use std::ops::ControlFlow;

use crc32c::{crc32c, crc32c_append};

use super::change_id::ChangeId;
use super::encoding::{KeyValueFields, Shape, encode_tombstone};
use super::record::Live;
use super::view::View;
use super::walk::{Bounds, Direction, Progress, Walk, is_newest};
use crate::error::Rejected;
use crate::ids::Revision;

/// The name of etcd's table, with which the hash begins.
const BUCKET: &[u8] = b"key";
/// Cost of one change in a slice's budget, besides its bytes.
const CHANGE_COST_BYTES: usize = 64;

/// The result of a [`HashScan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    /// The compacted revision when the hash began.
    pub compact_revision: i64,
    /// The last revision that it covers.
    pub revision: i64,
}

/// Which of the changes at or before the compacted revision count.
#[derive(Clone, Copy, Debug)]
enum Kept {
    /// Not known before the search for a live key.
    Unknown,
    /// The newest changes at this revision.
    NewestAt(Revision),
}

/// Computes the HashKV of one view.
#[derive(Debug)]
pub struct HashScan {
    view: View,
    /// The last revision to cover. Clients may request any number.
    revision: Revision,
    /// Up to this revision, changes count by the rule above.
    compacted: Revision,
    kept: Kept,
    /// The search for a live key.
    search: Walk,
    hash: u32,
    next: ChangeId,
    /// Reused.
    buffer: Vec<u8>,
}

impl View {
    /// The hash of all revisions up to `revision` (0: the newest), equal to etcd's for the same history. [`HashScan`] does the
    /// same in slices.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, Rejected> {
        let mut scan = HashScan::new(self.clone(), revision)?;
        let hash = scan.step(usize::MAX);
        Ok(hash.expect("invariant: the budget is unbounded"))
    }
}

impl HashScan {
    /// Hashes up to `revision`; 0 means the newest.
    pub fn new(view: View, revision: i64) -> Result<Self, Rejected> {
        let (newest, compacted) = (view.revision(), view.compacted());
        let revision = match Revision(revision) {
            Revision(0) => newest,
            asked if asked > Revision(0) && asked < compacted => return Err(Rejected::Compacted),
            asked if asked > newest => return Err(Rejected::FutureRevision),
            asked => asked,
        };
        Ok(Self::up_to(view, revision, compacted))
    }

    /// Hashes up to the last compacted revision, with the data as before that compaction. `None` if superseded changes may
    /// have been removed since, or if nothing was compacted since the start.
    pub(crate) fn before_compaction(view: View) -> Option<Self> {
        let before = view.compacted_before()?;
        if view.started_compaction() > before.max(Revision(0)) {
            return None;
        }
        let revision = view.compacted();
        Some(Self::up_to(view, revision, before))
    }

    fn up_to(view: View, revision: Revision, compacted: Revision) -> Self {
        Self {
            view,
            revision,
            compacted,
            kept: Kept::Unknown,
            search: Walk::new(Bounds::all(), revision, Direction::Ascending),
            hash: crc32c(BUCKET),
            next: ChangeId::first_of(Revision(0)),
            buffer: Vec::new(),
        }
    }

    /// Processes about `budget_bytes`. Returns the hash at the end.
    pub fn step(&mut self, mut budget_bytes: usize) -> Option<HashKv> {
        let view = self.view.clone();
        let kept = match self.kept {
            Kept::NewestAt(revision) => revision,
            Kept::Unknown => {
                let revision = self.find_kept(&view, &mut budget_bytes)?;
                self.kept = Kept::NewestAt(revision);
                revision
            }
        };
        self.hash_slice(&view, kept, budget_bytes).then_some(HashKv {
            hash: self.hash,
            compact_revision: self.compacted.0,
            revision: self.revision.0,
        })
    }

    /// The revision whose newest changes count; `None` while the search continues.
    fn find_kept(&mut self, view: &View, budget: &mut usize) -> Option<Revision> {
        let compacted = self.compacted;
        if compacted < Revision(0) || self.revision < Revision(0) {
            // No change is both that old and covered by the hash, so the rule does not matter.
            return Some(compacted);
        }
        let mut kept = compacted;
        let progress = self.search.run(view.snapshot(), budget, |_| {
            kept = self.revision;
            ControlFlow::Break(())
        });
        (progress == Progress::Done).then_some(kept)
    }

    /// True at the end.
    fn hash_slice(&mut self, view: &View, kept: Revision, mut budget: usize) -> bool {
        let Self { revision, compacted, hash, next, buffer, .. } = self;
        let reader = view.snapshot();
        let mut changes = reader.changes((*next).into());
        while let Some(id) = changes.peek().map(ChangeId::from).filter(|id| id.main <= *revision) {
            if budget == 0 {
                *next = id;
                return false;
            }
            let change = changes.next().expect("invariant: it was peeked");
            budget = budget.saturating_sub(CHANGE_COST_BYTES + change.value.len());
            if id.main > *compacted || change.is_live && is_newest(reader, &change, kept) {
                let live = Live::of_change(&change);
                budget = budget.saturating_sub(live.map_or(0, |live| live.record.value.len()));
                *hash = hash_change(*hash, id, change.key, live.as_ref(), buffer);
            }
        }
        true
    }
}

/// Adds one change to the hash. `live` is its record, `None` for a tombstone.
fn hash_change(
    hash: u32,
    change: ChangeId,
    user_key: &[u8],
    live: Option<&Live<'_>>,
    buffer: &mut Vec<u8>,
) -> u32 {
    buffer.clear();
    buffer.extend_from_slice(&change.main.0.to_be_bytes());
    buffer.push(b'_');
    buffer.extend_from_slice(&u64::from(change.sub).to_be_bytes());
    let Some(live) = live else {
        buffer.push(b't');
        encode_tombstone(user_key, buffer);
        return crc32c_append(hash, buffer);
    };
    let message = KeyValueFields::of(live, Shape::Whole);
    message.encode_head(buffer);
    let hash = crc32c_append(hash, buffer);
    let hash = message.value().with(|value| crc32c_append(hash, value));
    buffer.clear();
    message.encode_tail(buffer);
    crc32c_append(hash, buffer)
}

/// Computes a hash of all tables and changes of a view.
#[derive(Debug)]
pub struct TreeHash {
    view: View,
    hash: u32,
    /// The next record of the tables. `None` after the last one.
    next: Option<Vec<u8>>,
    next_change: urd_engine::ChangeId,
}

impl TreeHash {
    pub fn new(view: View) -> Self {
        Self { view, hash: crc32c(&[]), next: Some(Vec::new()), next_change: Default::default() }
    }

    /// Processes about `budget_bytes`. Returns the hash at the end.
    pub fn step(&mut self, mut budget_bytes: usize) -> Option<u32> {
        let Self { view, hash, next, next_change } = self;
        // Returns false, and adds nothing, once the budget is spent.
        let mut add = |parts: &[&[u8]]| {
            let has_budget = budget_bytes > 0;
            for part in parts.iter().filter(|_| has_budget) {
                *hash = crc32c_append(*hash, part);
                budget_bytes = budget_bytes.saturating_sub(part.len() + CHANGE_COST_BYTES / 2);
            }
            has_budget
        };
        if let Some(mut cursor) = next.take().map(|from| view.snapshot().cursor_at(&from)) {
            while cursor.valid() {
                if !add(&[cursor.key(), cursor.value()]) {
                    *next = Some(cursor.key().to_vec());
                    return None;
                }
                cursor.next();
            }
        }
        for change in view.snapshot().changes(*next_change) {
            if !add(&[&change.id.revision.to_be_bytes(), change.key, change.head, change.value]) {
                *next_change = change.id;
                return None;
            }
        }
        Some(*hash)
    }
}

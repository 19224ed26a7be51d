//! All changes that the store keeps, in the order of revisions, for copies of the store in etcd's
//! format.
//!
//! Such a copy begins with its length. [`KeptChanges::measure`] computes it, and divides the changes into
//! blocks of similar length. [`KeptChanges::for_each`] then reads a block. Both omit the changes
//! that the last compaction made unreadable, even if this member has not removed them yet: the rest
//! is what an etcd has after that compaction.

use bytes::BytesMut;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked, HistoryChange, HistoryCursor, ReplacedVersions};

use super::encoding::{KeyValueFields, KeyValueShape, delimited_field_bytes, encode_key};
use super::record::LoadedKeyValue;
use super::view::View;

const BLOCK_CHANGES_MAX: usize = 32 * 1024;
/// In the budget of [`KeptChanges::measure`], this many bytes of a value count as one more record.
const VALUE_BYTES_PER_RECORD: usize = 1024;

/// The position of a put or deletion in the history: main revision and sub revision, as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangePlace {
    pub main: Revision,
    pub sub: u32,
    pub is_deletion: bool,
}

impl ChangePlace {
    fn of(change: &HistoryChange<'_>) -> Self {
        Self { main: change.id.revision, sub: change.id.sub, is_deletion: !change.is_live }
    }
}

/// Consecutive changes that are read together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeBlock {
    pub first: ChangePlace,
    /// Number of changes in the block; at least 1.
    pub changes: usize,
    /// Total length of the `mvccpb.KeyValue` messages of the block's changes.
    pub bytes: u64,
}

/// The `mvccpb.KeyValue` message of a change. For a deletion it has only the key.
#[derive(Clone, Copy, Debug)]
pub struct ChangeKeyValue<'a>(pub(super) &'a HistoryChange<'a>);

impl ChangeKeyValue<'_> {
    #[inline]
    pub fn encode(&self, out: &mut BytesMut) {
        match LoadedKeyValue::of_change(self.0) {
            Some(live) => KeyValueFields::of(&live, KeyValueShape::Whole).encode(out),
            None => encode_key(self.0.key, out),
        }
    }
}

/// The changes of a view that survive its last compaction.
#[derive(Debug)]
pub struct KeptChanges {
    view: View,
    /// The compacted versions that this member has not removed yet.
    replaced: ReplacedVersions,
    block_bytes_max: u64,
    next_change: ChangeId,
    blocks: Vec<ChangeBlock>,
}

impl KeptChanges {
    pub fn new(view: View, block_bytes_max: u64) -> Self {
        let compacted = view.compacted().max(Revision(0));
        let replaced = ReplacedVersions::new(compacted, compacted);
        Self {
            view,
            replaced,
            block_bytes_max,
            next_change: ChangeId::default(),
            blocks: Vec::new(),
        }
    }

    /// Measures about `records_left` more changes. Returns all blocks once it is done.
    pub fn measure(&mut self, mut records_left: usize) -> Checked<Option<Vec<ChangeBlock>>> {
        let cost = |change: &HistoryChange<'_>| 1 + change.value.len() / VALUE_BYTES_PER_RECORD;
        let reader = self.view.snapshot();
        if !reader.collect_replaced(&mut self.replaced, &mut records_left, cost)? {
            return Ok(None);
        }
        let mut changes = reader.changes(self.next_change)?;
        while let Some(id) = changes.peek()? {
            if records_left == 0 {
                self.next_change = id;
                return Ok(None);
            }
            let change = self.take_if_kept(&mut changes)?;
            records_left = records_left.saturating_sub(change.as_ref().map_or(1, cost));
            let Some(change) = change else { continue };
            let encoded_bytes = match LoadedKeyValue::of_change(&change) {
                Some(live) => KeyValueFields::of(&live, KeyValueShape::Whole).encoded_len(),
                None => delimited_field_bytes(change.key.len()),
            } as u64;
            match self.blocks.last_mut() {
                Some(last_block)
                    if last_block.bytes + encoded_bytes <= self.block_bytes_max
                        && last_block.changes < BLOCK_CHANGES_MAX =>
                {
                    last_block.changes += 1;
                    last_block.bytes += encoded_bytes;
                }
                _ => self.blocks.push(ChangeBlock {
                    first: ChangePlace::of(&change),
                    changes: 1,
                    bytes: encoded_bytes,
                }),
            }
        }
        Ok(Some(std::mem::take(&mut self.blocks)))
    }

    /// Calls `visit` for `count` consecutive changes from `first` on. They must be measured.
    pub fn for_each(
        &self,
        first: ChangePlace,
        mut count: usize,
        mut visit: impl FnMut(ChangePlace, ChangeKeyValue<'_>),
    ) -> Checked<()> {
        let first = ChangeId { revision: first.main, sub: first.sub };
        let mut changes = self.view.snapshot().changes(first)?;
        while count > 0 && changes.peek()?.is_some() {
            if let Some(change) = self.take_if_kept(&mut changes)? {
                count -= 1;
                visit(ChangePlace::of(&change), ChangeKeyValue(&change));
            }
        }
        Ok(())
    }

    /// Moves past the change that was peeked. As in etcd, a deletion at the compacted revision
    /// itself is kept.
    fn take_if_kept<'a>(
        &self,
        changes: &mut HistoryCursor<'a>,
    ) -> Checked<Option<HistoryChange<'a>>> {
        if self.replaced.skip(changes)? {
            return Ok(None);
        }
        Ok(changes.try_next()?.filter(|it| it.is_live || it.id.revision >= self.view.compacted()))
    }
}

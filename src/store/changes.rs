//! All changes that the store keeps, in the order of revisions, for copies of the store in etcd's
//! format.
//!
//! Such a copy begins with its length. [`HistoryMeasure`] computes it, and divides the changes into
//! blocks of similar length. [`for_each_kept_change`] then reads a block. Both omit the changes
//! that the last compaction made unreadable, even if this member has not removed them yet: the rest
//! is what an etcd has after that compaction.

use bytes::BytesMut;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked, HistoryChange};

use super::encoding::{KeyValueFields, KeyValueShape, delimited_field_bytes, encode_key};
use super::record::LoadedKeyValue;
use super::view::View;
use super::walk::is_newest_at;

const BLOCK_CHANGES_MAX: usize = 32 * 1024;
/// In the budget of [`HistoryMeasure::step`], this many bytes of a value count as one more record.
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

/// Divides a view's history into blocks, and adds up their encoded sizes.
#[derive(Debug)]
pub struct HistoryMeasure {
    view: View,
    block_bytes_max: u64,
    next_change: ChangeId,
    blocks: Vec<ChangeBlock>,
}

impl HistoryMeasure {
    pub fn new(view: View, block_bytes_max: u64) -> Self {
        Self { view, block_bytes_max, next_change: Default::default(), blocks: Vec::new() }
    }

    /// Measures about `records_left` more changes. Returns all blocks once it is done.
    pub fn step(&mut self, mut records_left: usize) -> Checked<Option<Vec<ChangeBlock>>> {
        let mut changes = self.view.snapshot().changes(self.next_change)?;
        while let Some(change) = changes.try_next()? {
            if records_left == 0 {
                self.next_change = change.id;
                return Ok(None);
            }
            records_left =
                records_left.saturating_sub(1 + change.value.len() / VALUE_BYTES_PER_RECORD);
            if !survives_compaction(&self.view, &change)? {
                continue;
            }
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
}

/// Whether a change survives the last compaction, regardless of how much this member has physically
/// removed so far.
fn survives_compaction(view: &View, change: &HistoryChange<'_>) -> Checked<bool> {
    let revision = change.id.revision;
    let compacted = view.compacted();
    // Up to the compacted revision, a put survives if it is its key's newest change there, and a
    // tombstone only at that revision itself. Once the removal has finished, all remaining changes
    // are survivors.
    if revision > compacted || view.finished_compaction() == compacted {
        Ok(true)
    } else if change.is_live {
        is_newest_at(view.snapshot(), change, compacted)
    } else {
        Ok(revision == compacted)
    }
}

/// Calls `visit` for `change_count` consecutive changes from `first` on. Compacted changes are
/// skipped, and not counted.
pub fn for_each_kept_change(
    view: &View,
    first: ChangePlace,
    change_count: usize,
    mut visit: impl FnMut(ChangePlace, ChangeKeyValue<'_>),
) -> Checked<()> {
    let first = ChangeId { revision: first.main, sub: first.sub };
    let mut cursor = view.snapshot().changes(first)?;
    let mut changes_left = change_count;
    while changes_left > 0
        && let Some(change) = cursor.try_next()?
    {
        if !survives_compaction(view, &change)? {
            continue;
        }
        changes_left -= 1;
        visit(ChangePlace::of(&change), ChangeKeyValue(&change));
    }
    Ok(())
}

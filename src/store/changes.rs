//! All changes that the store keeps, in the order of revisions, for copies of the store in etcd's format.
//!
//! Such a copy begins with its length. [`HistoryMeasure`] computes it, and divides the changes into blocks of similar length.
//! [`View::for_each_change`] then reads a block. Both omit the changes that the last compaction made unreadable, even if
//! this member has not removed them yet: the rest is what an etcd has after that compaction.

use bytes::BytesMut;
use urd_base::ids::Revision;
use urd_engine::{Checked, HistoryChange};

use super::change_id::ChangeId;
use super::encoding::{KeyValueFields, KeyValueShape, encode_key, field_bytes};
use super::record::Loaded;
use super::view::View;
use super::walk::is_newest;

/// The most changes in one block of an export to etcd's format.
const CHANGES_MAX: usize = 32 * 1024;
/// [`HistoryMeasure::step`] handles a limited number of records per call. A value counts as one extra record per this many bytes.
const RECORD_BYTES: usize = 1024;

/// The position of a put or deletion in the history: main revision and sub revision, as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangePlace {
    pub main: Revision,
    pub sub: u32,
    pub is_deletion: bool,
}

impl ChangePlace {
    fn of(change: &HistoryChange<'_>) -> Self {
        let ChangeId { main, sub } = change.id.into();
        Self { main, sub, is_deletion: !change.is_live }
    }
}

/// Consecutive changes of the history that an export to etcd's format reads together.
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
        match Loaded::of_change(self.0) {
            Some(live) => KeyValueFields::of(&live, KeyValueShape::Whole).encode(out),
            None => encode_key(self.0.key, out),
        }
    }
}

/// Divides the history of a view into blocks and adds up their encoded sizes, for an export to etcd's format.
#[derive(Debug)]
pub struct HistoryMeasure {
    view: View,
    block_bytes: u64,
    next: urd_engine::ChangeId,
    blocks: Vec<ChangeBlock>,
}

impl HistoryMeasure {
    /// Begins to divide the history of `view` into blocks of about `block_bytes`, for an export to etcd's format.
    pub fn new(view: View, block_bytes: u64) -> Self {
        Self { view, block_bytes, next: Default::default(), blocks: Vec::new() }
    }

    /// Measures about `records` more changes for an export to etcd's format. Returns all blocks once every change is measured.
    pub fn step(&mut self, mut records: usize) -> Checked<Option<Vec<ChangeBlock>>> {
        let mut changes = self.view.snapshot().changes(self.next)?;
        while let Some(change) = changes.try_next()? {
            if records == 0 {
                self.next = change.id;
                return Ok(None);
            }
            records = records.saturating_sub(1 + change.value.len() / RECORD_BYTES);
            if !self.view.keeps(&change)? {
                continue;
            }
            let bytes = match Loaded::of_change(&change) {
                Some(live) => KeyValueFields::of(&live, KeyValueShape::Whole).encoded_len(),
                None => field_bytes(change.key.len()),
            } as u64;
            match self.blocks.last_mut() {
                Some(last)
                    if last.bytes + bytes <= self.block_bytes && last.changes < CHANGES_MAX =>
                {
                    last.changes += 1;
                    last.bytes += bytes;
                }
                _ => self.blocks.push(ChangeBlock {
                    first: ChangePlace::of(&change),
                    changes: 1,
                    bytes,
                }),
            }
        }
        Ok(Some(std::mem::take(&mut self.blocks)))
    }
}

impl View {
    /// Whether a change survives the last compaction, regardless of how much this member has physically removed so far.
    pub(super) fn keeps(&self, change: &HistoryChange<'_>) -> Checked<bool> {
        let main = ChangeId::from(change.id).main;
        let compacted = self.compacted();
        Ok(match change.is_live {
            _ if main > compacted || self.finished_compaction() == compacted => true,
            true => is_newest(self.snapshot(), change, compacted)?,
            false => main == compacted,
        })
    }

    /// Calls `show` for `changes` consecutive changes from `first` on. Compacted changes are skipped, and not counted.
    pub fn for_each_change(
        &self,
        first: ChangePlace,
        changes: usize,
        mut show: impl FnMut(ChangePlace, ChangeKeyValue<'_>),
    ) -> Checked<()> {
        let first = ChangeId { main: first.main, sub: first.sub };
        let mut cursor = self.snapshot().changes(first.into())?;
        let mut left = changes;
        while left > 0
            && let Some(change) = cursor.try_next()?
        {
            if !self.keeps(&change)? {
                continue;
            }
            left -= 1;
            show(ChangePlace::of(&change), ChangeKeyValue(&change));
        }
        Ok(())
    }
}

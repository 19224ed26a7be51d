//! An index: runs from the oldest to the newest, and a write buffer for the entries that are in no
//! run yet.
//!
//! The runs in files come first. The newest entry of a key hides the older ones.

mod cached;
mod changes;
mod count;
mod gaps;
mod keys;
mod waste;
mod writer;

use std::sync::Arc;

use urd_base::ids::Revision;

use self::cached::CachedEntry;
pub use self::cached::CachedLookUps;
pub use self::changes::{ChangeQuery, FoundChanges};
pub use self::count::CountProgress;
pub use self::keys::{KeyCursor, TableCursor};
pub(crate) use self::waste::Charging;
pub(crate) use self::writer::{MemoryMerges, run_count_to_merge};
use crate::change::ChangeId;
use crate::damage::{Checked, unwrap_heap_read};
use crate::run::filter::{FilterProbe, KeyHash};
use crate::run::{IndexEntry, Run, RunCursor, RunNode, RunQueue, find_newest, trees_of};

/// The compacted revision of the tables. They have no history, so all their entries have the
/// default id, and a merge keeps only the newest of each key.
pub(crate) const ALL_COMPACTED: Revision = Revision::MAX;

#[derive(Default)]
pub(crate) struct Index {
    pub(crate) runs: Vec<Arc<Run>>,
    /// The offsets in `buffer_cells` of the buffered entries, sorted by key, the newest change
    /// first.
    buffer_slots: Vec<[u8; 4]>,
    buffer_cells: Vec<u8>,
    pub(crate) live_keys: u64,
    /// The total length of those keys. It can be too high for data that were in format 4.
    pub(crate) live_key_bytes: u64,
    /// Identifies this index and its snapshots by pointer equality, so that key look-ups made in
    /// another index are not reused.
    pub(crate) identity: Arc<()>,
    pub(crate) cached_look_ups: Option<CachedLookUps>,
}

impl Index {
    /// Discards `look_ups` if they are from another index, or older than `compacted_before`: a key
    /// may have been deleted since, and a merge may have dropped its tombstone.
    pub(crate) fn cache_look_ups(&mut self, look_ups: CachedLookUps, compacted_before: Revision) {
        let is_valid = Arc::ptr_eq(&look_ups.index_identity, &self.identity)
            && compacted_before <= look_ups.stale_from;
        self.cached_look_ups = is_valid.then_some(look_ups);
    }

    /// An index of `runs`. `None` if the runs delete more keys than they create.
    pub(crate) fn from_runs(runs: Vec<Arc<Run>>) -> Option<Self> {
        let live_keys =
            runs.iter().map(|run| run.footer.live_key_delta).sum::<i64>().try_into().ok()?;
        Some(Self { runs, live_keys, ..Self::default() })
    }

    /// A copy for readers that shares the runs.
    pub(crate) fn clone_for_readers(&self) -> Self {
        Self {
            runs: self.runs.clone(),
            buffer_slots: self.buffer_slots.clone(),
            buffer_cells: self.buffer_cells.clone(),
            live_keys: self.live_keys,
            live_key_bytes: self.live_key_bytes,
            identity: Arc::clone(&self.identity),
            cached_look_ups: None,
        }
    }

    /// Call [`Index::seal_buffer`] first.
    pub(crate) fn debug_check_count(&self) {
        debug_assert_eq!(
            self.runs
                .iter()
                .fold(0, |sum: u64, run| sum.wrapping_add_signed(run.footer.live_key_delta)),
            self.live_keys,
            "invariant: the weights of the runs add up to the live keys"
        );
    }

    /// Presents the write buffer as a leaf, so that it is searched and merged like a run.
    fn buffer_as_leaf(&self) -> RunNode<'_> {
        RunNode::leaf_over(&self.buffer_slots, &self.buffer_cells)
    }

    pub(crate) fn runs_in_files(&self) -> usize {
        self.runs.partition_point(|run| run.blob.file_id().is_some())
    }

    /// Reads all entries from the key `from` on: sorted by key, each key's newest entry
    /// first.
    pub(crate) fn entries(&self, from: &[u8]) -> Checked<RunQueue<'_>> {
        let trees = trees_of(&self.runs).map(RunCursor::new);
        let mut entries =
            RunQueue::new(trees.chain([RunCursor::of_leaf(self.buffer_as_leaf())]).collect());
        entries.seek(from)?;
        Ok(entries)
    }

    /// The number of entries in the write buffer that sort before `(key, id)`.
    #[inline]
    pub(crate) fn buffer_position_of(&self, key: &[u8], id: ChangeId) -> usize {
        unwrap_heap_read(self.buffer_as_leaf().count_before(key, id))
    }

    /// The position of a new entry of `key`, which is likely to follow all that are in the write buffer.
    #[inline]
    pub(crate) fn buffer_position_in_order(&self, key: &[u8]) -> usize {
        let buffer = self.buffer_as_leaf();
        let last = unwrap_heap_read(buffer.get(buffer.len().wrapping_sub(1)));
        if last.is_none_or(|last| last.key < key) {
            return buffer.len();
        }
        self.buffer_position_of(key, ChangeId::MAX)
    }

    /// Returns the newest entry of `key` up to `until`, and the position of `(key, until)` in the
    /// write buffer.
    #[inline]
    pub(crate) fn find(
        &self,
        key: &[u8],
        until: ChangeId,
    ) -> Checked<(Option<IndexEntry<'_>>, usize)> {
        let position = self.buffer_position_of(key, until);
        let entry = match unwrap_heap_read(self.buffer_as_leaf().get(position)) {
            Some(entry) if entry.key == key => Some(entry),
            _ => self.find_in_runs(key, until)?,
        };
        Ok((entry, position))
    }

    /// A cached look-up has only the newest entry, so it cannot serve a read of the past.
    #[inline]
    fn find_in_runs(&self, key: &[u8], until: ChangeId) -> Checked<Option<IndexEntry<'_>>> {
        let hash = KeyHash::of(key);
        let cached = match &self.cached_look_ups {
            Some(look_ups) if until == ChangeId::MAX => look_ups.get(key, hash).unwrap_or_default(),
            _ => CachedEntry::default(),
        };
        // Without a cached look-up, `stale_from` is 0, and all runs are searched.
        let runs = self
            .runs
            .iter()
            .rev()
            .take_while(|run| run.footer.newest_revision >= cached.stale_from);
        Ok(find_newest(runs, key, &FilterProbe::new(hash), until)?.or(cached.entry))
    }

    /// Does nothing if there are cached look-ups, because then only a few small runs are searched.
    #[inline]
    pub(crate) fn prefetch_filter_blocks(&self, key: &[u8]) {
        if self.cached_look_ups.is_none() {
            let hash = KeyHash::of(key);
            for run in self.runs.iter().rev() {
                run.prefetch_filter_block(hash);
            }
        }
    }
}

//! An index: runs from the oldest to the newest, and the entries that are in no run yet.
//!
//! The runs in files come first. The newest entry of a key hides the older ones.

mod count;
mod found;
mod keys;
mod writer;

use std::sync::Arc;

pub use self::count::CountProgress;
use self::found::CachedEntry;
pub use self::found::CachedLookUps;
pub use self::keys::{KeyCursor, TableCursor};
pub(crate) use self::writer::{MemoryMerges, tier};
use crate::change::ChangeId;
use crate::damage::{Checked, of_heap};
use crate::run::filter::KeyHash;
use crate::run::{IndexEntry, Run, RunCursor, RunNode, RunQueue, find_newest};

/// The compacted revision for merging tables without history, such as leases: each key keeps only its newest entry.
pub(crate) const ALL_COMPACTED: u64 = u64::MAX;

#[derive(Default)]
pub(crate) struct Index {
    pub(crate) runs: Vec<Arc<Run>>,
    /// The offsets in `cells` of the buffered entries, sorted by key, the newest change first.
    slots: Vec<[u8; 4]>,
    cells: Vec<u8>,
    /// The number of live keys.
    pub(crate) live: u64,
    /// Identifies this index and its snapshots by pointer equality, so that key look-ups made in another index are not reused.
    pub(crate) lineage: Arc<()>,
    pub(crate) found: Option<CachedLookUps>,
}

impl Index {
    /// Caches `found`, key look-ups that were done in advance. Discards them if they are from another index, or older than the
    /// revision `compacted_before`: a key may have been deleted since, and a merge may have dropped its tombstone.
    pub(crate) fn cache_look_ups(&mut self, found: CachedLookUps, compacted_before: u64) {
        let is_valid =
            Arc::ptr_eq(&found.lineage, &self.lineage) && compacted_before <= found.since;
        self.found = if is_valid { Some(found) } else { None };
    }

    /// An index of `runs`. `None` if the runs delete more keys than they create.
    pub(crate) fn of(runs: Vec<Arc<Run>>) -> Option<Self> {
        let live = runs.iter().map(|run| run.footer.weight).sum::<i64>().try_into().ok()?;
        Some(Self { runs, live, ..Self::default() })
    }

    /// A copy for readers that shares the runs. Call [`Index::seal`] first.
    pub(crate) fn share(&self) -> Self {
        assert!(self.slots.is_empty(), "invariant: pending entries are sealed first");
        let runs = self.runs.clone();
        let lineage = Arc::clone(&self.lineage);
        Self { runs, slots: Vec::new(), cells: Vec::new(), live: self.live, lineage, found: None }
    }

    /// Asserts, in debug builds, that the counter of live keys agrees with the runs. Call [`Index::seal`] first.
    pub(crate) fn check_count(&self) {
        debug_assert_eq!(
            self.runs.iter().fold(0, |sum: u64, run| sum.wrapping_add_signed(run.footer.weight)),
            self.live,
            "invariant: the weights of the runs add up to the live keys"
        );
    }

    fn pending(&self) -> RunNode<'_> {
        RunNode::of(&self.slots, &self.cells)
    }

    /// The number of the index's sorted runs that are in files, and not only in memory.
    pub(crate) fn files(&self) -> usize {
        self.runs.partition_point(|run| run.blob.file().is_some())
    }

    /// Reads the entries of all runs from the key `from` on: sorted by key, each key's newest entry first.
    pub(crate) fn entries(&self, from: &[u8]) -> Checked<RunQueue<'_>> {
        let mut entries = RunQueue::new(self.runs.iter().map(|run| RunCursor::new(run)).collect());
        entries.seek(from)?;
        Ok(entries)
    }

    /// The number of entries in the write buffer that sort before `(key, id)`.
    #[inline]
    pub(crate) fn position_of(&self, key: &[u8], id: ChangeId) -> usize {
        of_heap(self.pending().before(key, id))
    }

    /// Returns (the newest entry of `key` at or before the change `until`, if any; the key's position in the write buffer).
    #[inline]
    pub(crate) fn find(
        &self,
        key: &[u8],
        until: ChangeId,
    ) -> Checked<(Option<IndexEntry<'_>>, usize)> {
        let position = self.position_of(key, until);
        let entry = match of_heap(self.pending().get(position)) {
            Some(entry) if entry.key == key => Some(entry),
            _ => self.find_in_runs(key, until)?,
        };
        Ok((entry, position))
    }

    /// The newest entry of `key` in the runs, at or before the change `until`. A cached look-up spares the search of older runs.
    #[inline]
    fn find_in_runs(&self, key: &[u8], until: ChangeId) -> Checked<Option<IndexEntry<'_>>> {
        let hash = KeyHash::of(key);
        let cached = match &self.found {
            Some(found) if until == ChangeId::MAX => found.get(key, hash).unwrap_or_default(),
            _ => CachedEntry::default(),
        };
        let runs = self.runs.iter().rev().take_while(|run| run.footer.newest >= cached.since);
        Ok(find_newest(runs, key, hash, until)?.or(cached.entry))
    }

    /// Prefetches the Bloom filter blocks of `key` in all runs into the CPU's cache. Does nothing while look-ups made in advance
    /// are cached (`found`): with those, only the newest, small runs are searched.
    #[inline]
    pub(crate) fn prefetch_filter_blocks(&self, key: &[u8]) {
        if self.found.is_none() {
            let hash = KeyHash::of(key);
            for run in self.runs.iter().rev() {
                run.prefetch_filter_block(hash);
            }
        }
    }
}

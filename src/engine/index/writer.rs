//! Adds entries to an index, and merges its runs in memory.
//!
//! The writer merges small runs at once, and larger ones in steps that are proportional to the new entries. So no write waits
//! long, and the number of runs grows with the logarithm of the entries.

use std::sync::Arc;

use urd_base::coverage::RarePath;

use super::Index;
use crate::blob::Blob;
use crate::change::ChangeId;
use crate::damage::of_heap;
use crate::run::{IndexEntry, Merge, Run};
use crate::sizes::EngineSizes;

/// The write buffer becomes a run at this size, even with fewer than [`EngineSizes::buffer_entries`] entries.
const PENDING_BYTES_MAX: usize = 1 << 20;
/// Bytes that each incremental merge of index runs reads per byte added to the index.
const PACE: usize = 4;
/// Minimum number of sorted runs of the index that are merged into one.
const FAN_IN: usize = 4;

/// How many of the newest runs to merge, or 0. `sizes` lists the oldest run first. Takes as many runs as possible, at least
/// `FAN_IN`, such that the oldest has at most 3/8 of the others' total size. So a merge about quadruples a run's size.
pub(crate) fn tier(sizes: impl DoubleEndedIterator<Item = u64>) -> usize {
    let mut newer = 0;
    let mut most = 0;
    for (before, size) in sizes.rev().enumerate() {
        if before + 1 >= FAN_IN && size * 8 <= newer * 3 {
            most = before + 1;
        }
        newer += size;
    }
    most
}

/// The state of the incremental merges of an index's in-memory runs.
#[derive(Default)]
pub(crate) struct MemoryMerges {
    /// The unfinished merges, oldest first, each with its output so far.
    merges: Vec<(Merge, Vec<u8>)>,
    /// The newest index run that a checkpoint in progress writes to disk. Only newer runs may be merged in memory meanwhile.
    frozen: Option<Arc<Run>>,
}

impl MemoryMerges {
    /// Reserves the current runs of `index` for a checkpoint: drops their unfinished merges, and starts no new ones.
    pub(crate) fn freeze(&mut self, index: &Index) {
        debug_assert!(index.slots.is_empty(), "invariant: a checkpoint leaves out no entry");
        RarePath::MergeDropped.mark_if(!self.merges.is_empty());
        *self = Self { merges: Vec::new(), frozen: index.runs.last().cloned() };
    }

    pub(crate) fn thaw(&mut self) {
        self.frozen = None;
    }
}

impl Index {
    /// Adds an entry to the write buffer, at the position from [`Index::find`].
    #[inline]
    pub(crate) fn insert(&mut self, position: usize, entry: &IndexEntry<'_>) {
        debug_assert_eq!(
            position,
            self.position_of(entry.key, ChangeId::MAX),
            "invariant: the position is of this key, and nothing was sealed since the look-up"
        );
        let offset = u32::try_from(self.cells.len()).expect("invariant: few entries are pending");
        self.slots.insert(position, offset.to_le_bytes());
        entry.encode(&mut self.cells);
        let live = self.live.checked_add_signed(entry.weight());
        self.live = live.expect("invariant: a key is deleted only while it is live");
    }

    #[inline]
    pub(crate) fn is_buffer_full(&self, sizes: &EngineSizes) -> bool {
        self.slots.len() >= sizes.buffer_entries || self.cells.len() >= PENDING_BYTES_MAX
    }

    /// Turns the index's write buffer into a sorted run, and advances the unfinished merges of runs. Of a key's changes before
    /// the revision `compacted_before`, a merge keeps at most the newest.
    pub(crate) fn seal(
        &mut self,
        merges: &mut MemoryMerges,
        compacted_before: u64,
        sizes: &EngineSizes,
    ) {
        if self.slots.is_empty() {
            return;
        }
        let budget = (self.cells.len() * PACE).max(sizes.merge_step_bytes);
        merges.merges.retain_mut(|(merge, out)| {
            let is_complete = of_heap(merge.step(budget, out));
            if is_complete {
                RarePath::MergeInSteps.mark();
                self.replace(&merge.inputs, in_memory(std::mem::take(out)));
            }
            !is_complete
        });
        // Only the runs from `free` on may be merged: earlier ones are in files, or are taken by a merge or a checkpoint.
        let busy = merges.merges.last().and_then(|(merge, _)| merge.inputs.last());
        let busy = busy.or(merges.frozen.as_ref()).and_then(|last| self.position(last));
        let free = busy.map_or(0, |last| last + 1).max(self.files());
        let pending = (self.cells.len() + 4 * self.slots.len() + 128) as u64;
        let run_bytes = self.runs[free..].iter().map(|run| run.blob.size());
        let first = self.runs.len() - tier(run_bytes.chain([pending])).saturating_sub(1);
        let bytes: u64 = self.runs[first..].iter().map(|run| run.blob.size()).sum();
        // Merge the buffer with the runs from `first` on at once if they are small. Otherwise begin a merge in steps below.
        let now = if bytes <= sizes.merge_at_once_bytes { first } else { self.runs.len() };
        let run =
            in_memory(of_heap(Merge::at_once(&self.runs[now..], self.pending(), compacted_before)));
        self.runs.truncate(now);
        if !run.is_empty() {
            self.runs.push(Arc::new(run));
        }
        self.slots.clear();
        self.cells.clear();
        self.cells.shrink_to(2 * PENDING_BYTES_MAX);
        if now > first {
            let merge = Merge::new(self.runs[first..].to_vec(), compacted_before, true);
            merges.merges.push((merge, Vec::with_capacity((bytes + pending) as usize)));
        }
    }

    pub(crate) fn position(&self, run: &Arc<Run>) -> Option<usize> {
        self.runs.iter().position(|other| Arc::ptr_eq(other, run))
    }

    /// Puts the result of a merge in the place of its inputs.
    pub(crate) fn replace(&mut self, inputs: &[Arc<Run>], run: Run) {
        let first = self.position(&inputs[0]).expect("invariant: a run is in one merge at most");
        let weight: i64 = inputs.iter().map(|run| run.footer.weight).sum();
        assert_eq!(run.footer.weight, weight, "invariant: a merge keeps the number of keys");
        let new = if run.is_empty() { None } else { Some(Arc::new(run)) };
        let old = self.runs.splice(first..first + inputs.len(), new);
        assert!(
            old.zip(inputs).all(|(old, input)| Arc::ptr_eq(&old, input)),
            "invariant: the inputs of a merge are adjacent"
        );
    }
}

fn in_memory(mut body: Vec<u8>) -> Run {
    if body.capacity() > 2 * body.len() {
        body.shrink_to_fit();
    }
    of_heap(Run::open(Blob::in_memory(body)))
}

//! Adds entries to an index, and merges its runs in memory.
//!
//! The writer merges small runs at once, and larger ones in steps that are proportional to the new
//! entries. So no write waits long, and the number of runs grows with the logarithm of the entries.

use std::sync::Arc;

use urd_base::coverage::RarePath;
use urd_base::ids::Revision;

use super::Index;
use crate::change::ChangeId;
use crate::damage::unwrap_heap_read;
use crate::run::{IndexEntry, Merge, Run, RunFormat, total_bytes};
use crate::sizes::EngineSizes;

/// The write buffer becomes a run at this size, even with fewer than
/// [`EngineSizes::buffer_entries`] entries.
const BUFFER_BYTES_MAX: usize = 1 << 20;
/// Readers get a copy of a write buffer up to this size, which costs far less than building a run.
const COPIED_BUFFER_BYTES_MAX: usize = 768;
/// Bytes that each incremental merge of index runs reads per byte added to the index.
const MERGE_BYTES_PER_NEW_BYTE: usize = 4;
/// Approximate size of a small run without its entries and their offsets.
const RUN_OVERHEAD_BYTES: usize = 160;
const MERGED_RUNS_MIN: usize = 4;

/// How many of the newest runs to merge, or 0. `sizes` lists the oldest run first. Takes as many
/// runs as possible, at least `MERGED_RUNS_MIN`, such that the oldest has at most 3/8 of the
/// others' total size. So a merge about quadruples a run's size.
pub(crate) fn run_count_to_merge(sizes: impl DoubleEndedIterator<Item = u64>) -> usize {
    let mut newer_bytes = 0;
    let mut count = 0;
    for (newer_runs, run_bytes) in sizes.rev().enumerate() {
        if newer_runs + 1 >= MERGED_RUNS_MIN && run_bytes * 8 <= newer_bytes * 3 {
            count = newer_runs + 1;
        }
        newer_bytes += run_bytes;
    }
    count
}

/// The state of the incremental merges of an index's in-memory runs.
#[derive(Default)]
pub(crate) struct MemoryMerges {
    /// The unfinished merges, oldest first, each with its output so far.
    unfinished: Vec<(Merge, Vec<u8>)>,
    /// The newest run that the current job reads. Only newer runs may be merged meanwhile.
    last_frozen_run: Option<Arc<Run>>,
}

impl MemoryMerges {
    /// Reserves the current runs of `index` for a job: drops their unfinished merges, and
    /// starts no new ones.
    pub(crate) fn freeze(&mut self, index: &Index) {
        RarePath::MergeDropped.mark_test_coverage_if(!self.unfinished.is_empty());
        *self = Self { unfinished: Vec::new(), last_frozen_run: index.runs.last().cloned() };
    }

    /// Releases the runs when the job has ended.
    pub(crate) fn unfreeze(&mut self) {
        self.last_frozen_run = None;
    }
}

impl Index {
    /// Adds an entry to the write buffer, at the position from [`Index::find`].
    #[inline]
    pub(crate) fn insert(&mut self, position: usize, entry: &IndexEntry<'_>) {
        debug_assert_eq!(
            position,
            self.buffer_position_of(entry.key, ChangeId::MAX),
            "invariant: the position is of this key, and nothing was sealed since the look-up"
        );
        let offset =
            u32::try_from(self.buffer_cells.len()).expect("invariant: few entries are pending");
        self.buffer_slots.insert(position, offset.to_le_bytes());
        entry.encode(&mut self.buffer_cells);
        let live_keys = self.live_keys.checked_add_signed(entry.live_key_delta());
        self.live_keys = live_keys.expect("invariant: a key is deleted only while it is live");
        let added_bytes = entry.live_key_delta() * entry.key.len() as i64;
        let live_key_bytes = self.live_key_bytes.saturating_add_signed(added_bytes);
        self.live_key_bytes = if self.live_keys == 0 { 0 } else { live_key_bytes };
    }

    #[inline]
    pub(crate) fn is_buffer_full(&self, entries_max: usize) -> bool {
        self.buffer_slots.len() >= entries_max || self.buffer_cells.len() >= BUFFER_BYTES_MAX
    }

    pub(crate) fn is_buffer_cheap_to_copy(&self) -> bool {
        self.buffer_cells.len() <= COPIED_BUFFER_BYTES_MAX
    }

    /// Turns the write buffer into a run, and advances the unfinished merges.
    pub(crate) fn seal_buffer(
        &mut self,
        merges: &mut MemoryMerges,
        compacted_before: Revision,
        sizes: &EngineSizes,
    ) {
        if self.buffer_slots.is_empty() {
            return;
        }
        self.advance_merges(merges, sizes);
        // The buffer counts as the newest run when we choose what to merge.
        let buffer_run_bytes = (self.buffer_cells.len()
            + self.buffer_slots.as_flattened().len()
            + RUN_OVERHEAD_BYTES) as u64;
        let run_bytes = self.runs_free_to_merge(merges).iter().map(|run| run.blob.stored_bytes());
        let first_to_merge = self.runs.len()
            - run_count_to_merge(run_bytes.chain([buffer_run_bytes])).saturating_sub(1);
        let bytes_to_merge = total_bytes(&self.runs[first_to_merge..]);
        // Small runs are merged with the buffer at once, and larger ones in steps.
        let first_merged_now = if bytes_to_merge <= sizes.merge_at_once_bytes {
            first_to_merge
        } else {
            self.runs.len()
        };
        let run = Run::in_memory(unwrap_heap_read(Merge::at_once(
            &self.runs[first_merged_now..],
            self.buffer_as_leaf(),
            buffer_run_bytes,
            compacted_before,
        )));
        self.runs.truncate(first_merged_now);
        self.runs.extend(run.unless_empty());
        self.buffer_slots.clear();
        self.buffer_cells.clear();
        self.buffer_cells.shrink_to(2 * BUFFER_BYTES_MAX);
        if first_merged_now > first_to_merge {
            let has_filter = true;
            let merge = Merge::new(
                self.runs[first_to_merge..].to_vec(),
                compacted_before,
                has_filter,
                RunFormat::Memory,
            );
            merges.unfinished.push((merge, Merge::buffer_for(bytes_to_merge + buffer_run_bytes)));
        }
    }

    /// Takes a step in each unfinished merge, in proportion to the write buffer's size. A complete
    /// merge replaces its inputs.
    fn advance_merges(&mut self, merges: &mut MemoryMerges, sizes: &EngineSizes) {
        let step_bytes =
            (self.buffer_cells.len() * MERGE_BYTES_PER_NEW_BYTE).max(sizes.merge_step_bytes);
        merges.unfinished.retain_mut(|(merge, out)| {
            let is_complete = unwrap_heap_read(merge.step(step_bytes, out));
            if is_complete {
                RarePath::MergeInSteps.mark_test_coverage();
                self.replace_runs(&merge.inputs, Run::in_memory(std::mem::take(out)));
            }
            !is_complete
        });
    }

    /// The newest runs, which a merge in memory may take. Earlier ones are in files, or are taken
    /// by a merge or a job.
    fn runs_free_to_merge(&self, merges: &MemoryMerges) -> &[Arc<Run>] {
        let last_merged = merges.unfinished.last().and_then(|(merge, _)| merge.inputs.last());
        let last_claimed = last_merged
            .or(merges.last_frozen_run.as_ref())
            .and_then(|last| self.position_of_run(last));
        &self.runs[last_claimed.map_or(0, |last| last + 1).max(self.runs_in_files())..]
    }

    pub(crate) fn position_of_run(&self, run: &Arc<Run>) -> Option<usize> {
        self.runs.iter().position(|other| Arc::ptr_eq(other, run))
    }

    /// Puts the result of a merge in the place of its inputs.
    pub(crate) fn replace_runs(&mut self, inputs: &[Arc<Run>], run: Run) {
        let first_position =
            self.position_of_run(&inputs[0]).expect("invariant: a run is in one merge at most");
        let live_key_delta: i64 = inputs.iter().map(|run| run.footer.live_key_delta).sum();
        assert_eq!(
            run.footer.live_key_delta, live_key_delta,
            "invariant: a merge keeps the number of keys"
        );
        let old =
            self.runs.splice(first_position..first_position + inputs.len(), run.unless_empty());
        assert!(
            old.zip(inputs).all(|(old, input)| Arc::ptr_eq(&old, input)),
            "invariant: the inputs of a merge are adjacent"
        );
    }
}

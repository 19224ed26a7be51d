//! Merges adjacent runs into one, in steps.
//!
//! Of a key's changes below the revision `compacted_before`, only the newest can still be read. It
//! replaces all of them, and takes over their effect on the number of live keys. If the key was
//! live neither before nor after them, nothing stays.

use std::sync::Arc;

use urd_base::ids::Revision;
use urd_base::io_scheduler::JobPace;

use super::build::RunBuilder;
use super::cursor::RunPosition;
use super::{
    Run, RunCursor, RunFormat, RunNode, RunQueue, filter, total_bytes, total_entries, trees_of,
};
use crate::damage::{Checked, unwrap_heap_read};

/// Bytes that a job reads before it yields the CPU. Reading them takes about 300 us.
pub(crate) const STEP_BYTES: usize = 64 << 10;

pub(crate) struct Merge {
    /// The runs to merge, the oldest first.
    pub(crate) inputs: Vec<Arc<Run>>,
    /// Where the merge resumes in each tree of the inputs.
    resume_positions: Vec<RunPosition>,
    builder: RunBuilder,
    compacted_before: Revision,
}

impl Merge {
    /// The oldest run of an index needs no Bloom filter, since nearly all look-ups that reach it
    /// find their key.
    pub(crate) fn new(
        inputs: Vec<Arc<Run>>,
        compacted_before: Revision,
        has_filter: bool,
        format: RunFormat,
    ) -> Self {
        let filter_bytes =
            if has_filter { filter::bytes_for(first_tree_entries_max(&inputs, format)) } else { 0 };
        Self {
            resume_positions: vec![RunPosition::default(); trees_of(&inputs).count()],
            inputs,
            builder: RunBuilder::new(filter_bytes, compacted_before, format),
            compacted_before,
        }
    }

    /// Merges about `bytes` of input entries, and appends the new run's next bytes to `out`. True
    /// once the merge is complete.
    pub(crate) fn step(&mut self, bytes: usize, out: &mut Vec<u8>) -> Checked<bool> {
        let inputs = trees_of(&self.inputs).zip(&self.resume_positions);
        let cursors = inputs.map(|(tree, from)| RunCursor::for_full_scan(tree, *from));
        let mut queue = RunQueue::new(cursors.collect::<Checked<_>>()?);
        let is_complete = merge(&mut queue, self.compacted_before, bytes, &mut self.builder, out)?;
        self.resume_positions = queue.cursors.iter().map(RunCursor::resume_position).collect();
        Ok(is_complete)
    }

    /// Takes all steps of a background job whose inputs and result are in memory.
    pub(crate) fn run_in_memory(&mut self) -> Run {
        let mut pace = JobPace::start();
        let mut out = Self::buffer_for(total_bytes(&self.inputs));
        while !unwrap_heap_read(self.step(STEP_BYTES, &mut out)) {
            pace.pause();
        }
        Run::in_memory(out)
    }

    /// A buffer that holds the result of merging `input_bytes` without growing, which would double it.
    /// Branches add up to a third.
    pub(crate) fn buffer_for(input_bytes: u64) -> Vec<u8> {
        Vec::with_capacity(input_bytes as usize / 3 * 4)
    }

    /// Merges `runs` and the newer entries of `leaf` in one step, and returns the new run.
    pub(crate) fn at_once(
        runs: &[Arc<Run>],
        leaf: RunNode<'_>,
        leaf_bytes: u64,
        compacted_before: Revision,
    ) -> Checked<Vec<u8>> {
        let mut cursors = trees_of(runs)
            .map(|tree| RunCursor::for_full_scan(tree, RunPosition::default()))
            .collect::<Checked<Vec<_>>>()?;
        let mut leaf_cursor = RunCursor::of_leaf(leaf.clone());
        leaf_cursor.load_entry()?;
        cursors.push(leaf_cursor);
        let format = RunFormat::Memory;
        let entry_count = first_tree_entries_max(runs, format) + leaf.len() as u64;
        let mut builder = RunBuilder::new(filter::bytes_for(entry_count), compacted_before, format);
        let mut out = Self::buffer_for(total_bytes(runs) + leaf_bytes);
        merge(&mut RunQueue::new(cursors), compacted_before, usize::MAX, &mut builder, &mut out)?;
        Ok(out)
    }
}

/// The most entries that the first tree has after a merge of `runs`.
fn first_tree_entries_max(runs: &[Arc<Run>], format: RunFormat) -> u64 {
    if format.has_older_tree() {
        runs.iter().map(|run| run.footer.newest.entry_count).sum()
    } else {
        total_entries(runs)
    }
}

/// Passes about `budget_bytes` of entries from `queue` to `builder`. Returns true if these were the
/// last, and the new run is complete.
fn merge(
    queue: &mut RunQueue<'_>,
    compacted_before: Revision,
    mut budget_bytes: usize,
    builder: &mut RunBuilder,
    out: &mut Vec<u8>,
) -> Checked<bool> {
    while budget_bytes > 0
        && let Some(RunCursor { entry: Some(entry), cell, .. }) = queue.first()
    {
        budget_bytes = budget_bytes.saturating_sub(cell.len());
        if entry.id.revision >= compacted_before {
            builder.push(entry, Some(cell), out);
            queue.advance()?;
            continue;
        }
        let (mut entry, cell) = (*entry, *cell);
        let encoded_was_live = entry.was_live;
        queue.advance()?;
        while let Some(RunCursor { entry: Some(older), cell, .. }) = queue.first()
            && older.key == entry.key
        {
            entry.was_live = older.was_live;
            budget_bytes = budget_bytes.saturating_sub(cell.len());
            queue.advance()?;
        }
        if !entry.is_live && !entry.was_live {
            continue;
        }
        // The encoded entry is out of date if `was_live` has changed.
        let cell = (entry.was_live == encoded_was_live).then_some(cell);
        builder.push(&entry, cell, out);
    }
    if queue.sorted.is_empty() {
        builder.finish(out);
    }
    Ok(queue.sorted.is_empty())
}

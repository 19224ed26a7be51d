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
use super::{IndexEntry, Run, RunCursor, RunNode, RunQueue, filter, total_bytes, total_entries};
use crate::blocks::Salt;
use crate::damage::{Checked, unwrap_heap_read};

/// Bytes that a job reads before it yields the CPU. Reading them takes about 300 us.
pub(crate) const STEP_BYTES: usize = 64 << 10;

pub(crate) struct Merge {
    /// The runs to merge, the oldest first.
    pub(crate) inputs: Vec<Arc<Run>>,
    /// Where the merge resumes in each input run.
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
        salt: Option<Salt>,
    ) -> Self {
        let filter_bytes = if has_filter { filter::bytes_for(total_entries(&inputs)) } else { 0 };
        Self {
            resume_positions: vec![RunPosition::default(); inputs.len()],
            inputs,
            builder: RunBuilder::new(filter_bytes, compacted_before, salt),
            compacted_before,
        }
    }

    /// Merges about `bytes` of input entries, and appends the new run's next bytes to `out`. True
    /// once the merge is complete.
    pub(crate) fn step(&mut self, bytes: usize, out: &mut Vec<u8>) -> Checked<bool> {
        let inputs = self.inputs.iter().zip(&self.resume_positions);
        let cursors = inputs.map(|(run, from)| RunCursor::for_full_scan(run, *from));
        let mut queue = RunQueue::new(cursors.collect::<Checked<_>>()?);
        let is_complete = merge(&mut queue, self.compacted_before, bytes, &mut self.builder, out)?;
        self.resume_positions = queue.cursors.iter().map(RunCursor::resume_position).collect();
        Ok(is_complete)
    }

    /// Takes all steps of a background job whose inputs and result are in memory.
    pub(crate) fn run_in_memory(&mut self) -> Run {
        let mut pace = JobPace::start();
        let mut out = Vec::with_capacity(total_bytes(&self.inputs) as usize);
        while !unwrap_heap_read(self.step(STEP_BYTES, &mut out)) {
            pace.pause();
        }
        Run::in_memory(out)
    }

    /// Merges `runs` and the newer entries of `leaf` in one step, and returns the new run.
    pub(crate) fn at_once(
        runs: &[Arc<Run>],
        leaf: RunNode<'_>,
        compacted_before: Revision,
    ) -> Checked<Vec<u8>> {
        let mut cursors = runs
            .iter()
            .map(|run| RunCursor::for_full_scan(run, RunPosition::default()))
            .collect::<Checked<Vec<_>>>()?;
        let mut leaf_cursor = RunCursor::of_leaf(leaf.clone());
        leaf_cursor.load_entry()?;
        cursors.push(leaf_cursor);
        let entry_count = total_entries(runs) + leaf.len() as u64;
        let mut builder = RunBuilder::new(filter::bytes_for(entry_count), compacted_before, None);
        // The capacity is only an estimate.
        let mut out = Vec::with_capacity(total_bytes(runs) as usize + 64 * leaf.len() + 256);
        merge(&mut RunQueue::new(cursors), compacted_before, usize::MAX, &mut builder, &mut out)?;
        Ok(out)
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

impl Run {
    /// Verifies the whole run: its entries must be sorted, and encoding them again must give the
    /// same bytes.
    pub(crate) fn check(&self) -> Checked<()> {
        let mut builder = RunBuilder::new(
            self.footer.filter_bytes as usize,
            self.footer.compacted_before,
            self.salt,
        );
        let mut cursor = RunCursor::for_full_scan(self, RunPosition::default())?;
        let mut rebuilt = Vec::new();
        let mut compared_bytes = 0;
        let mut previous: Option<IndexEntry<'_>> = None;
        while let Some(entry) = cursor.entry {
            let is_in_order =
                previous.is_none_or(|previous| previous.compare_with(entry.key, entry.id).is_lt());
            // A stored revision that is out of range is decoded as `Revision::MAX`, which no change
            // has.
            if !is_in_order || entry.id.revision == Revision::MAX {
                return Err(self.blob.damage(cursor.leaf_offset(), "an entry is out of order"));
            }
            // Pass no encoded bytes, so that the builder encodes the entry anew.
            builder.push(&entry, None, &mut rebuilt);
            if !rebuilt.is_empty() {
                compared_bytes = self.expect_bytes(compared_bytes, &rebuilt)?;
                rebuilt.clear();
            }
            previous = Some(entry);
            cursor.next_entry()?;
        }
        builder.finish(&mut rebuilt);
        if self.expect_bytes(compared_bytes, &rebuilt)? != self.blob.len() {
            return Err(self.blob.damage(self.nodes_end(), "the run is longer than its entries"));
        }
        Ok(())
    }

    /// Fails unless the run has the bytes `expected` at `offset`. Returns the offset after them.
    fn expect_bytes(&self, offset: usize, expected: &[u8]) -> Checked<usize> {
        let end = offset + expected.len();
        if self.blob.read(offset..end)? != expected {
            return Err(self.blob.damage(offset, "the nodes do not match the entries"));
        }
        Ok(end)
    }
}

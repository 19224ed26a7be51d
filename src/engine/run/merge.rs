//! Merges adjacent runs into one, in steps.
//!
//! Of a key's changes below the revision `compacted_before`, only the newest can still be read. It replaces all of them, with
//! the sum of their weights. If the key was live neither before nor after them, nothing stays.

use std::sync::Arc;

use urd_base::numbers::NUMBER_LIMIT;

use super::build::RunBuilder;
use super::{IndexEntry, Run, RunCursor, RunNode, RunQueue, filter, total_bytes, total_entries};
use crate::change::ChangeId;
use crate::damage::Checked;

pub(crate) struct Merge {
    /// The runs to merge, the oldest first.
    pub(crate) inputs: Vec<Arc<Run>>,
    /// Where the merge resumes in each input run: the byte offset of a node, and the index of the next entry in that node.
    places: Vec<(usize, usize)>,
    builder: RunBuilder,
    compacted_before: u64,
}

impl Merge {
    /// Begins a merge of `inputs`. `has_filter` gives the new run a Bloom filter. The index's oldest run needs none, since nearly
    /// all look-ups that reach it find their key.
    pub(crate) fn new(inputs: Vec<Arc<Run>>, compacted_before: u64, has_filter: bool) -> Self {
        let filter_bytes = if has_filter { filter::bytes_for(total_entries(&inputs)) } else { 0 };
        let builder = RunBuilder::new(filter_bytes, compacted_before);
        Self { places: vec![(0, 0); inputs.len()], inputs, builder, compacted_before }
    }

    /// Merges about `bytes` of input entries, and appends the new run's next bytes to `out`. True once the merge is complete.
    pub(crate) fn step(&mut self, bytes: usize, out: &mut Vec<u8>) -> Checked<bool> {
        let inputs = self.inputs.iter().zip(&self.places);
        let cursors = inputs.map(|(run, &(offset, index))| RunCursor::copying(run, offset, index));
        let mut queue = RunQueue::new(cursors.collect::<Checked<_>>()?);
        let is_complete = merge(&mut queue, self.compacted_before, bytes, &mut self.builder, out)?;
        self.places = queue.cursors.iter().map(RunCursor::place).collect();
        Ok(is_complete)
    }

    /// Merges `runs` and the newer entries of `leaf` in one step. Returns the bytes of the new run.
    pub(crate) fn at_once(
        runs: &[Arc<Run>],
        leaf: RunNode<'_>,
        compacted_before: u64,
    ) -> Checked<Vec<u8>> {
        let mut cursors =
            runs.iter().map(|run| RunCursor::copying(run, 0, 0)).collect::<Checked<Vec<_>>>()?;
        let mut newest = RunCursor::of_leaf(leaf);
        newest.load()?;
        cursors.push(newest);
        let entries = total_entries(runs) + leaf.len() as u64;
        let mut builder = RunBuilder::new(filter::bytes_for(entries), compacted_before);
        let mut out = Vec::with_capacity(total_bytes(runs) as usize + 64 * leaf.len() + 256);
        merge(&mut RunQueue::new(cursors), compacted_before, usize::MAX, &mut builder, &mut out)?;
        Ok(out)
    }
}

/// Passes about `bytes` of entries from `queue` to `builder`. Returns true if these were the last, and the new run is complete.
fn merge(
    queue: &mut RunQueue<'_>,
    compacted_before: u64,
    mut bytes: usize,
    builder: &mut RunBuilder,
    out: &mut Vec<u8>,
) -> Checked<bool> {
    while bytes > 0
        && let Some((mut entry, cell)) = queue.try_next()?
    {
        let was_live = entry.was_live;
        bytes = bytes.saturating_sub(cell.len());
        // Of a key's compacted changes, keep only the newest, which takes over whether the key existed before the oldest. Drop it
        // too if the key existed neither before nor after them.
        if entry.id.revision < compacted_before {
            while queue.peek() == Some(entry.key)
                && let Some((older, cell)) = queue.try_next()?
            {
                entry.was_live = older.was_live;
                bytes = bytes.saturating_sub(cell.len());
            }
            if !entry.is_live && !entry.was_live {
                continue;
            }
        }
        // An entry that has taken over the weight of older ones must be encoded again.
        let cell = if entry.was_live == was_live { Some(cell) } else { None };
        builder.push(&entry, cell, out);
    }
    if queue.order.is_empty() {
        builder.finish(out);
    }
    Ok(queue.order.is_empty())
}

impl Run {
    /// Verifies the whole run: its entries must be sorted, and encoding them again must give the same bytes.
    pub(crate) fn check(&self) -> Checked<()> {
        let mut builder =
            RunBuilder::new(self.footer.filter_bytes as usize, self.footer.compacted_before);
        let mut cursor = RunCursor::copying(self, 0, 0)?;
        let mut out = Vec::new();
        let mut offset = 0;
        let mut compare = |out: &mut Vec<u8>| {
            if self.blob.verified(offset..offset + out.len())? != &out[..] {
                return Err(self.blob.damage(offset, "the nodes do not match the entries"));
            }
            offset += out.len();
            out.clear();
            Ok(offset)
        };
        let mut last: Option<IndexEntry<'_>> = None;
        while let Some(entry) = cursor.entry {
            let is_next = last.is_none_or(|last| last.order(entry.key, entry.id).is_lt());
            if !is_next || entry.id >= ChangeId::first_of(NUMBER_LIMIT) {
                return Err(self.blob.damage(cursor.offset, "an entry is out of order"));
            }
            builder.push(&entry, None, &mut out);
            if !out.is_empty() {
                compare(&mut out)?;
            }
            last = Some(entry);
            cursor.step()?;
        }
        builder.finish(&mut out);
        if compare(&mut out)? != self.blob.len() {
            return Err(self.blob.damage(self.end(), "the run is longer than its entries"));
        }
        Ok(())
    }
}

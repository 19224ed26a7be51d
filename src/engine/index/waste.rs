//! Lets range reads pay for the merges that make them cheaper.
//!
//! A read steps over a key once in each run that has it, and over deleted keys. The size of the
//! runs does not show that, because it may concern only the range that clients happen to list. So
//! cursors charge the steps that a merge would save to the runs, and these are merged once the
//! charges equal the cost. Merging then takes at most as much work as the reads have wasted.
//!
//! Compacted deletions pay in advance, so that many of them are dropped before a read meets them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use urd_base::ids::Revision;

use super::Index;
use crate::run::{Run, total_bytes, total_entries};
use crate::sizes::EngineSizes;

/// A merge in memory copies this many bytes in the time of a cursor's step.
const MEMORY_BYTES_PER_STEP: u64 = 32;
/// A merge of files counts as four times as costly, since it also uses the disk.
const FILE_BYTES_PER_STEP: u64 = 8;
/// A compacted deletion pays for merging this many entries in files.
const ENTRIES_PER_DELETION: u64 = 32;

/// What a cursor must know to charge its wasted steps.
#[derive(Clone, Copy)]
pub(crate) struct Charging {
    /// A merge drops the keys that were deleted before this revision.
    pub(super) compacted_before: Revision,
    /// The steps that are charged at a time.
    pub(super) portion: u64,
}

impl Charging {
    pub(crate) fn new(compacted_before: Revision, sizes: &EngineSizes) -> Self {
        Self { compacted_before, portion: sizes.merge_start_steps / 256 }
    }
}

impl Index {
    /// Charges the deletions of the runs that end in the newly `compacted` revisions. The oldest run
    /// gets the charge, because only a merge that includes it is certain to drop them.
    pub(crate) fn charge_deletions(&self, compacted: Range<Revision>) {
        let Some(oldest) = self.runs.first() else { return };
        let footers = self.runs.iter().map(|run| &run.footer);
        let ended = footers.filter(|footer| compacted.contains(&footer.newest_revision));
        let entries = ENTRIES_PER_DELETION * ended.map(|footer| footer.deletions()).sum::<u64>();
        let entry_bytes = total_bytes(&self.runs) / total_entries(&self.runs);
        oldest.wasted_steps.fetch_add(entries * entry_bytes / FILE_BYTES_PER_STEP, Relaxed);
    }

    /// The positions of the newest runs in memory, if reads have paid for their merge.
    pub(crate) fn wasteful_runs_in_memory(&self, sizes: &EngineSizes) -> Option<Range<usize>> {
        let first = self.runs_in_files();
        let paid = first_paid(&self.runs[first..], MEMORY_BYTES_PER_STEP, sizes.merge_start_steps)?;
        Some(first + paid..self.runs.len())
    }

    /// The same for the newest runs in files, which have a higher fixed cost.
    pub(crate) fn wasteful_runs_in_files(&self, sizes: &EngineSizes) -> Option<Range<usize>> {
        let end = self.runs_in_files();
        Some(first_paid(&self.runs[..end], FILE_BYTES_PER_STEP, 16 * sizes.merge_start_steps)?..end)
    }
}

/// The oldest charged run from which on the charges cover the cost of a merge.
fn first_paid(runs: &[Arc<Run>], bytes_per_step: u64, start_steps: u64) -> Option<usize> {
    let (mut charged, mut cost, mut first) = (0, start_steps, None);
    for (position, run) in runs.iter().enumerate().rev() {
        let steps = run.wasted_steps.load(Relaxed);
        charged += steps;
        cost += run.blob.len() as u64 / bytes_per_step;
        if steps > 0 && charged >= cost {
            first = Some(position);
        }
    }
    first
}

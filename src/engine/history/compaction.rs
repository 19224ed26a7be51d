//! Marks the records that a compaction makes dead.
//!
//! The job reads the changes from the last compaction to the new one. Each marks the version that
//! it replaces. A deletion before the compacted revision also marks itself; one at that revision
//! stays, because a watcher may begin there. So the work grows with the changes, and not with the
//! keys.

use std::sync::Arc;
use std::time::Duration;

use urd_base::coverage::RarePath;
use urd_base::ids::Revision;
use urd_base::io_scheduler::JobPace;

use super::replaced::VersionLocator;
use super::segment::{SLOT_BYTES, bytes_in_history_and_index};
use super::{DeadRecords, History, HistoryPart, RecordLocation};
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::sizes::EngineSizes;

pub(crate) struct Compaction {
    /// A copy of the history in which all segments are frozen.
    history: History,
    target_revision: Revision,
    /// The job stops at the end of a revision after about this many changes, and leaves the rest to
    /// the next job.
    changes_max: usize,
    /// It also stops this long after its first wait for the I/O budget.
    wait_max: Duration,
}

#[derive(Default)]
pub(crate) struct CompactionResult {
    /// The new bitmap of each segment, or `None` if it is unchanged.
    dead_by_segment: Vec<Option<DeadRecords>>,
    pub(crate) removed_records: u64,
    /// The size of the removed records in the history and the index.
    removed_bytes: u64,
    /// The part of `removed_bytes` that is in the history.
    removed_record_bytes: u64,
    compacted_before: Revision,
}

impl Compaction {
    /// Prepares a compaction up to and including `target_revision`. It freezes the segments, so
    /// that the result still fits them after later writes. Call [`History::seal_buffer`] first.
    pub(crate) fn new(
        history: &mut History,
        target_revision: Revision,
        sizes: &EngineSizes,
    ) -> Self {
        assert!(
            target_revision >= history.compacted_before,
            "invariant: a revision is compacted once"
        );
        history.freeze();
        Self {
            history: history.clone_for_readers(),
            target_revision,
            changes_max: sizes.compaction_changes,
            wait_max: sizes.compaction_wait,
        }
    }

    /// Finds the dead records. The history changes only when the result is installed.
    pub(crate) fn run(&self) -> Checked<CompactionResult> {
        let history = &self.history;
        let mut pace = JobPace::start();
        let mut end_revision = self.end_revision()?;
        let mut last_revision = history.compacted().unwrap_or_default();
        let mut result = CompactionResult {
            dead_by_segment: vec![None; history.frozen.len()],
            ..CompactionResult::default()
        };
        // Begin at the previously compacted revision: its deletions were kept for watchers that
        // start there, and can go now.
        let first = history.changes(ChangeId::first_of(last_revision))?;
        let mut replaced = Vec::new();
        'changes: for (segment_number, part) in
            history.frozen.iter().enumerate().skip(first.segment_number)
        {
            let records = part.records();
            let begin = if segment_number == first.segment_number { first.record_index } else { 0 };
            for record_index in (begin..records.len()).filter(|index| !records.is_dead(*index)) {
                let revision = records.id(record_index)?.revision;
                if revision > end_revision {
                    break 'changes;
                }
                // The last revision keeps its deletions, so it is chosen before its first change.
                if revision > last_revision && pace.paced_for >= self.wait_max {
                    end_revision = revision;
                }
                last_revision = revision;
                let change = records.read_sequentially(record_index)?;
                pace.count_record(change.value.len());
                if !change.is_live && change.id.revision < end_revision {
                    result.mark_dead(history, segment_number, record_index, change.key.len())?;
                }
                // Changes at the previously compacted revision have had their replaced versions
                // removed already.
                if let Some(previous) = change.previous
                    && change.id.revision >= history.compacted_before
                {
                    replaced.push((previous, change.key.len()));
                }
                // Bound the memory of the list.
                if replaced.len() == self.changes_max {
                    RarePath::CompactionInParts.mark_test_coverage();
                    result.mark_all_dead(history, &mut replaced, &mut pace)?;
                }
            }
        }
        result.mark_all_dead(history, &mut replaced, &mut pace)?;
        RarePath::CompactionCutShort.mark_test_coverage_if(end_revision < self.target_revision);
        result.compacted_before = end_revision.next();
        Ok(result)
    }

    /// The target revision, or an earlier one if `changes_max` is reached first.
    fn end_revision(&self) -> Checked<Revision> {
        let first = self.history.changes(ChangeId::first_of(self.history.compacted_before))?;
        let mut index = first.record_index + self.changes_max;
        for part in &self.history.frozen[first.segment_number..] {
            let records = part.records();
            if index < records.len() {
                return Ok(records.id(index)?.revision.min(self.target_revision));
            }
            index -= records.len();
        }
        Ok(self.target_revision)
    }
}

impl CompactionResult {
    /// Marks `versions` as dead, and empties the list. Each comes with the length of its key. They
    /// are sorted by revision first, which saves cache misses and disk seeks.
    fn mark_all_dead(
        &mut self,
        history: &History,
        versions: &mut Vec<(ChangeId, usize)>,
        pace: &mut JobPace,
    ) -> Checked<()> {
        versions.sort_unstable_by_key(|(id, _)| id.revision);
        let mut locator = VersionLocator::new(history);
        for &(id, key_bytes) in versions.iter() {
            pace.count_record(0);
            let RecordLocation { segment_number, record_index, .. } = *locator.find(id)?;
            self.mark_dead(history, segment_number, record_index, key_bytes)?;
        }
        versions.clear();
        Ok(())
    }

    fn mark_dead(
        &mut self,
        history: &History,
        segment_number: usize,
        index: usize,
        key_bytes: usize,
    ) -> Checked<()> {
        let part = &history.frozen[segment_number];
        let records = part.records();
        let dead = self.dead_by_segment[segment_number].get_or_insert_with(|| match &part.dead {
            Some(dead) => DeadRecords::clone(dead),
            None => DeadRecords { bits: vec![0; records.len().div_ceil(64)], count: 0, bytes: 0 },
        });
        assert!(!dead.has(index), "invariant: a version has one successor");
        let record_bytes = records.byte_range(index)?.len();
        dead.bits[index / 64] |= 1 << (index % 64);
        dead.count += 1;
        dead.bytes += (record_bytes + SLOT_BYTES) as u64;
        self.removed_records += 1;
        self.removed_bytes += bytes_in_history_and_index(record_bytes, key_bytes);
        self.removed_record_bytes += (record_bytes + SLOT_BYTES) as u64;
        Ok(())
    }

    /// Applies the result to `history`, whose first segments must be those that the job has read.
    /// Removes and returns the segments that are entirely dead.
    pub(crate) fn install(self, history: &mut History) -> Vec<HistoryPart> {
        let parts = Arc::make_mut(&mut history.frozen);
        assert!(
            self.dead_by_segment.len() <= parts.len(),
            "invariant: no segment goes during a compaction"
        );
        for (part, dead) in parts.iter_mut().zip(self.dead_by_segment) {
            if let Some(dead) = dead {
                part.dead = Some(Arc::new(dead));
            }
        }
        history.kept_records -= self.removed_records;
        history.kept_bytes -= self.removed_bytes;
        history.kept_record_bytes -= self.removed_record_bytes;
        history.compacted_before = self.compacted_before;
        parts.extract_if(.., |part| part.kept_records() == 0).collect()
    }
}

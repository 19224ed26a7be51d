//! Marks the records that a compaction makes dead.
//!
//! The job reads the changes from the last compaction to the new one. Each marks the version that it replaces. A deletion before
//! the compacted revision also marks itself; one at that revision stays, because a watcher may begin there. So the work grows
//! with the changes, and not with the keys.

use std::sync::Arc;

use urd_base::coverage::RarePath;

use super::segment::{SLOT_BYTES, cost};
use super::{DeadRecords, History, HistoryPart, RecordLocation};
use crate::change::ChangeId;
use crate::cpu::yield_cpu;
use crate::damage::Checked;
use crate::sizes::EngineSizes;

/// While old key versions are marked as dead, the one that is this many further on is prefetched into the CPU's cache.
const SLOTS_AHEAD: usize = 8;
/// Number of changes after which a compaction yields the CPU.
const STEP: usize = 4096;

pub(crate) struct Compaction {
    /// The history to compact. None of its segments is changed by later writes.
    history: History,
    target: u64,
    /// The job ends after about this many changes, at the end of a revision.
    changes_max: usize,
}

pub(crate) struct CompactionResult {
    /// For each segment, its new bitmap of dead records. `None` if the compaction has not changed the segment.
    dead: Vec<Option<DeadRecords>>,
    pub(crate) changes: u64,
    cost: u64,
    /// The part of `cost` that is in the history.
    record_bytes: u64,
    compacted_before: u64,
}

impl Compaction {
    pub(crate) fn new(history: &mut History, target: u64, sizes: &EngineSizes) -> Self {
        assert!(target >= history.compacted_before, "invariant: a revision is compacted once");
        history.seal(sizes);
        history.freeze();
        Self { history: history.share(), target, changes_max: sizes.compaction_changes }
    }

    /// Finds the records that the compaction removes (makes dead): the versions that changes up to the target revision have
    /// replaced, and the deletions before that revision. The history changes only when the result is installed.
    pub(crate) fn run(&self) -> Checked<CompactionResult> {
        let history = &self.history;
        let target = self.end()?;
        RarePath::CompactionCutShort.mark_if(target < self.target);
        let dead = vec![None; history.sealed.len()];
        let mut compacted = CompactionResult {
            dead,
            changes: 0,
            cost: 0,
            record_bytes: 0,
            compacted_before: target + 1,
        };
        // Begin at the previously compacted revision: its deletions were kept for watchers that start there, and can go now.
        let (first, mut begin) =
            history.locate(ChangeId::first_of(history.compacted_before.saturating_sub(1)))?;
        let mut replaced = Vec::new();
        'changes: for (number, part) in history.sealed.iter().enumerate().skip(first) {
            let records = part.segment.records();
            for index in std::mem::take(&mut begin)..records.len() {
                if records.id(index)?.revision > target {
                    break 'changes;
                }
                if index % STEP == STEP - 1 {
                    yield_cpu();
                }
                if part.is_dead(index) {
                    continue;
                }
                let (change, _) = records.read_next(index)?;
                if !change.is_live && change.id.revision < target {
                    compacted.mark(history, number, index, change.key.len())?;
                }
                if let Some(previous) = change.previous
                    && change.id.revision >= history.compacted_before
                {
                    replaced.push((previous, change.key.len()));
                }
                if replaced.len() == self.changes_max {
                    RarePath::CompactionInParts.mark();
                    compacted.mark_all(history, &mut replaced)?;
                }
            }
        }
        compacted.mark_all(history, &mut replaced)?;
        Ok(compacted)
    }

    /// The revision up to which this job compacts: the requested one, or an earlier one after about `changes_max` changes.
    fn end(&self) -> Checked<u64> {
        let (first, index) =
            self.history.locate(ChangeId::first_of(self.history.compacted_before))?;
        let mut index = index + self.changes_max;
        for part in &self.history.sealed[first..] {
            let records = part.segment.records();
            if index < records.len() {
                return Ok(records.id(index)?.revision.min(self.target));
            }
            index -= records.len();
        }
        Ok(self.target)
    }
}

impl CompactionResult {
    /// Marks `versions` as dead, and empties the list. Each comes with the length of its key. They are sorted by revision first,
    /// which saves cache misses and disk seeks.
    fn mark_all(
        &mut self,
        history: &History,
        versions: &mut Vec<(ChangeId, usize)>,
    ) -> Checked<()> {
        versions.sort_unstable_by_key(|(id, _)| id.revision);
        for (position, &(id, key_bytes)) in versions.iter().enumerate() {
            if let Some((ahead, _)) = versions.get(position + SLOTS_AHEAD) {
                history.prefetch_slot(*ahead);
            }
            if position % STEP == STEP - 1 {
                yield_cpu();
            }
            let RecordLocation { number, index, .. } = history.replaced_version(id)?;
            self.mark(history, number, index, key_bytes)?;
        }
        versions.clear();
        Ok(())
    }

    /// Marks record `index` of segment `number` as dead (compacted) in a copy of the segment's bitmap, and adds its size to the
    /// totals that this compaction frees.
    fn mark(
        &mut self,
        history: &History,
        number: usize,
        index: usize,
        key_bytes: usize,
    ) -> Checked<()> {
        let part = &history.sealed[number];
        let records = part.segment.records();
        let dead = self.dead[number].get_or_insert_with(|| {
            let none = || DeadRecords {
                bits: vec![0; records.len().div_ceil(64)],
                ..DeadRecords::default()
            };
            part.dead.as_deref().cloned().unwrap_or_else(none)
        });
        assert!(!dead.has(index), "invariant: a version has one successor");
        let bytes = records.range(index)?.len();
        dead.bits[index / 64] |= 1 << (index % 64);
        dead.count += 1;
        dead.bytes += (bytes + SLOT_BYTES) as u64;
        self.changes += 1;
        self.cost += cost(bytes, key_bytes);
        self.record_bytes += (bytes + SLOT_BYTES) as u64;
        Ok(())
    }

    /// Applies the compaction's result to `history`, whose first segments must be those that the job has read. Returns the
    /// segments that are removed because all their records are dead.
    pub(crate) fn install(self, history: &mut History) -> Vec<HistoryPart> {
        let parts = Arc::make_mut(&mut history.sealed);
        assert!(self.dead.len() <= parts.len(), "invariant: no segment goes during a compaction");
        for (part, dead) in parts.iter_mut().zip(self.dead) {
            if let Some(dead) = dead {
                part.dead = Some(Arc::new(dead));
            }
        }
        history.kept -= self.changes;
        history.kept_bytes -= self.cost;
        history.record_bytes -= self.record_bytes;
        history.compacted_before = self.compacted_before;
        parts.extract_if(.., |part| part.kept() == 0).collect()
    }
}

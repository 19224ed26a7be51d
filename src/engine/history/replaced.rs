//! Finds the old versions that later changes have replaced, without the index: each change names the version before it.

use super::{History, HistoryCursor, RecordLocation};
use crate::change::ChangeId;
use crate::damage::Checked;

/// Number of old key versions that are looked up in the history together, so that their CPU cache misses overlap.
const BATCH: usize = 32;
/// Bytes that reading a change takes from the caller's budget, in addition to the length of its value.
const CHANGE_BYTES: usize = 128;

/// The set of key versions up to revision `versions_until` that were overwritten or deleted up to revision `changes_until`. It
/// takes a bit for each record of the history, and is valid for one snapshot only.
#[derive(Debug)]
pub struct ReplacedVersions {
    versions_until: u64,
    changes_until: u64,
    /// The change at which `collect` resumes its scan of the history. `None` once the scan is complete.
    next: Option<ChangeId>,
    /// For each history segment, a bitmap of the records that later changes have replaced. Empty until one of its bits is set.
    segments: Vec<Vec<u64>>,
}

impl ReplacedVersions {
    /// An empty set of replaced key versions, which `collect` fills. `changes_until` must not be before the compacted revision.
    pub fn new(versions_until: u64, changes_until: u64) -> Self {
        let next = Some(ChangeId::default());
        Self { versions_until, changes_until, next, segments: Vec::new() }
    }

    /// Scans `history` for overwritten or deleted key versions until `budget` bytes are spent. Returns true at the scan's end.
    pub(crate) fn collect(&mut self, history: &History, budget: &mut usize) -> Checked<bool> {
        let Some(next) = self.next else { return Ok(true) };
        // Skip the compacted revisions: the versions that their changes replaced are already removed.
        let mut changes =
            history.changes(next.max(ChangeId::first_of(history.compacted_before)))?;
        let mut paused_at = None;
        let mut versions = Vec::with_capacity(BATCH);
        while let Some(id) = changes.peek()?.filter(|id| id.revision <= self.changes_until) {
            if *budget == 0 {
                paused_at = Some(id);
                break;
            }
            let change = changes.try_next()?.expect("invariant: it was peeked");
            *budget = budget.saturating_sub(CHANGE_BYTES + change.value.len());
            if let Some(id) = change.previous.filter(|id| id.revision <= self.versions_until) {
                history.prefetch_slot(id);
                versions.push(id);
            }
            if versions.len() == BATCH {
                for id in versions.drain(..) {
                    self.add(history, id)?;
                }
            }
        }
        for id in versions {
            self.add(history, id)?;
        }
        self.next = paused_at;
        Ok(paused_at.is_none())
    }

    /// Adds the key version `id` to the set, by setting its bit in the bitmap of its history segment.
    fn add(&mut self, history: &History, id: ChangeId) -> Checked<()> {
        let RecordLocation { number, records, index, .. } = history.replaced_version(id)?;
        self.segments.resize_with(self.segments.len().max(number + 1), Vec::new);
        let bits = &mut self.segments[number];
        bits.resize(records.len().div_ceil(64), 0);
        bits[index / 64] |= 1 << (index % 64);
        Ok(())
    }

    /// Skips the next of `changes` only if its version was replaced later, and then returns true. Call [`HistoryCursor::peek`]
    /// first.
    #[inline]
    pub fn skip(&self, changes: &mut HistoryCursor<'_>) -> bool {
        assert!(self.next.is_none(), "invariant: all versions are collected");
        let word = self.segments.get(changes.number).and_then(|bits| bits.get(changes.index / 64));
        let is_replaced = word.is_some_and(|word| word >> (changes.index % 64) & 1 != 0);
        if is_replaced {
            changes.index += 1;
        }
        is_replaced
    }
}

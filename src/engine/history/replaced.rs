//! Finds the old versions that later changes have replaced, without the index: each change names
//! the version before it.

use urd_base::ids::Revision;

use super::{History, HistoryChange, HistoryCursor, RecordLocation};
use crate::change::ChangeId;
use crate::damage::Checked;

/// Versions are prefetched and looked up in batches, so that their cache misses overlap.
const VERSIONS_PER_BATCH: usize = 32;

/// The set of key versions that were written up to revision `written_until`, and overwritten or
/// deleted up to revision `replaced_until`. It takes a bit for each record of the history, and is
/// valid for one snapshot only.
#[derive(Debug)]
pub struct ReplacedVersions {
    written_until: Revision,
    replaced_until: Revision,
    /// The change at which `collect` resumes its scan of the history. `None` once the scan is
    /// complete.
    resume_at: Option<ChangeId>,
    /// A bitmap for each segment, which stays empty until one of its bits is set.
    bitmaps: Vec<Vec<u64>>,
}

impl ReplacedVersions {
    /// An empty set. `replaced_until` must not be before the compacted revision.
    pub fn new(written_until: Revision, replaced_until: Revision) -> Self {
        Self {
            written_until,
            replaced_until,
            resume_at: Some(ChangeId::default()),
            bitmaps: Vec::new(),
        }
    }

    /// Fills the set; see `EngineReader::collect_replaced`.
    pub(crate) fn collect(
        &mut self,
        history: &History,
        budget_bytes: &mut usize,
        mut visit: impl FnMut(&HistoryChange<'_>) -> usize,
    ) -> Checked<bool> {
        let Some(resume_at) = self.resume_at else { return Ok(true) };
        // Skip the compacted revisions: the versions that their changes replaced are already
        // removed.
        let mut changes =
            history.changes(resume_at.max(ChangeId::first_of(history.compacted_before)))?;
        let mut paused_at = None;
        let mut batch = Vec::with_capacity(VERSIONS_PER_BATCH);
        while let Some(id) = changes.peek()?.filter(|id| id.revision <= self.replaced_until) {
            if *budget_bytes == 0 {
                paused_at = Some(id);
                break;
            }
            let change = changes.try_next()?.expect("invariant: it was peeked");
            *budget_bytes = budget_bytes.saturating_sub(visit(&change));
            if let Some(id) = change.previous.filter(|id| id.revision <= self.written_until) {
                history.prefetch_slot(id);
                batch.push(id);
            }
            if batch.len() == VERSIONS_PER_BATCH {
                self.add_all(history, &mut batch)?;
            }
        }
        self.add_all(history, &mut batch)?;
        self.resume_at = paused_at;
        Ok(paused_at.is_none())
    }

    fn add_all(&mut self, history: &History, batch: &mut Vec<ChangeId>) -> Checked<()> {
        for id in batch.drain(..) {
            let RecordLocation { segment_number, records, record_index, .. } =
                history.replaced_version(id)?;
            self.bitmaps.resize_with(self.bitmaps.len().max(segment_number + 1), Vec::new);
            let bits = &mut self.bitmaps[segment_number];
            bits.resize(records.len().div_ceil(64), 0);
            bits[record_index / 64] |= 1 << (record_index % 64);
        }
        Ok(())
    }

    /// Skips the next of `changes` only if its version was replaced later, and then returns true.
    /// Call [`HistoryCursor::peek`] first.
    #[inline]
    pub fn skip(&self, changes: &mut HistoryCursor<'_>) -> Checked<bool> {
        assert!(self.resume_at.is_none(), "invariant: all versions are collected");
        let word = self
            .bitmaps
            .get(changes.segment_number)
            .and_then(|bits| bits.get(changes.record_index / 64));
        let is_replaced = word.is_some_and(|word| word >> (changes.record_index % 64) & 1 != 0);
        if is_replaced && let Some(records) = changes.skip_dead_records() {
            records.read_ahead(changes.record_index)?;
            changes.record_index += 1;
        }
        Ok(is_replaced)
    }
}

//! Finds the old versions that later changes have replaced, without the index: each change names
//! the version before it.

use urd_base::ids::Revision;

use super::{History, HistoryChange, HistoryCursor, RecordLocation};
use crate::change::ChangeId;
use crate::damage::Checked;

/// So many versions are sorted and then looked up together, which takes about a millisecond.
const VERSIONS_PER_BATCH: usize = if cfg!(test) { 32 } else { 16 * 1024 };
const IS_KEPT: &str = "invariant: a version is kept until a compaction reaches its successor";

/// Finds the records of versions that uncompacted changes have replaced. Each search begins where
/// the last one ended, so it is fast if the versions are sorted.
pub(super) struct VersionLocator<'a> {
    history: &'a History,
    last: Option<(ChangeId, RecordLocation<'a>)>,
}

impl<'a> VersionLocator<'a> {
    pub(super) fn new(history: &'a History) -> Self {
        Self { history, last: None }
    }

    #[inline(always)]
    pub(super) fn find(&mut self, id: ChangeId) -> Checked<&RecordLocation<'a>> {
        let is_in_last_segment = self.last.as_ref().is_some_and(|(_, last)| last.records.spans(id));
        if !is_in_last_segment {
            self.last = self.history.location_of(id)?.map(|location| (id, location));
        }
        let Some((last_id, location)) = &mut self.last else { panic!("{id:?}: {IS_KEPT}") };
        let start = (location.record_index, *last_id);
        location.record_index = location.records.count_before_from(start, id)?;
        *last_id = id;
        location.records.prefetch_slots_after(location.record_index);
        assert!(location.records.id(location.record_index)? == id, "{id:?}: {IS_KEPT}");
        Ok(location)
    }
}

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
    /// Versions that are not in `bitmaps` yet.
    batch: Vec<ChangeId>,
}

impl ReplacedVersions {
    /// An empty set. `replaced_until` must not be before the compacted revision.
    pub fn new(written_until: Revision, replaced_until: Revision) -> Self {
        Self {
            written_until,
            replaced_until,
            resume_at: Some(ChangeId::default()),
            bitmaps: Vec::new(),
            batch: Vec::new(),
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
        while let Some(id) = changes.peek()?.filter(|id| id.revision <= self.replaced_until) {
            if *budget_bytes == 0 {
                self.resume_at = Some(id);
                return Ok(false);
            }
            let change = changes.try_next()?.expect("invariant: it was peeked");
            *budget_bytes = budget_bytes.saturating_sub(visit(&change));
            self.batch.extend(change.previous.filter(|id| id.revision <= self.written_until));
            if self.batch.len() == VERSIONS_PER_BATCH {
                self.add_batch(history)?;
            }
        }
        self.add_batch(history)?;
        self.resume_at = None;
        Ok(true)
    }

    fn add_batch(&mut self, history: &History) -> Checked<()> {
        self.batch.sort_unstable_by_key(|id| id.revision);
        let mut locator = VersionLocator::new(history);
        for id in self.batch.drain(..) {
            let &RecordLocation { segment_number, ref records, record_index } = locator.find(id)?;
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
        if is_replaced && let Some(records) = &changes.records {
            records.read_ahead(changes.record_index, &records.byte_range(changes.record_index)?)?;
            changes.record_index += 1;
        }
        Ok(is_replaced)
    }
}

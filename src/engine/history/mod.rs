//! The history: all changes with their values, in the order of their ids.
//!
//! Segments are numbered from the oldest: first the frozen ones, beginning with those in files,
//! then the recent ones, and finally the write buffer. A compaction only marks records as *dead* in
//! a bitmap beside their segment. All other records are *kept*.

mod compaction;
mod replaced;
mod rewrite;
mod segment;

use std::sync::Arc;

use urd_base::ids::Revision;

pub(crate) use self::compaction::{Compaction, CompactionResult};
pub use self::replaced::ReplacedVersions;
pub use self::rewrite::Replacements;
pub(crate) use self::rewrite::{Rewrite, range_worth_rewriting};
pub use self::segment::HistoryChange;
pub(crate) use self::segment::{
    CHECKSUM_BYTES, DeadRecords, Records, SLOT_BYTES, Segment, bytes_in_history_and_index,
};
use self::segment::{FOOTER_BYTES, INDEX_ENTRY_OVERHEAD_BYTES, REVISION_SPAN_MAX, RecordBuffer};
use crate::blob::Blob;
use crate::change::ChangeId;
use crate::damage::{Checked, unwrap_heap_read};
use crate::sizes::EngineSizes;

/// Number of recent segments at which they are frozen together. Each freezing copies the list of
/// all frozen segments.
const RECENT_SEGMENTS_MAX: usize = 24;
/// A segment up to this size is cheap to copy, so it is joined with new records however few they
/// are.
const TINY_SEGMENT_BYTES: usize = 256;

/// A segment with the bitmap of its dead records.
#[derive(Clone)]
pub(crate) struct HistoryPart {
    /// A copy of the segment's first change id, so that a binary search over the segments follows
    /// no pointer.
    first_id: ChangeId,
    pub(crate) segment: Arc<Segment>,
    pub(crate) dead: Option<Arc<DeadRecords>>,
}

impl HistoryPart {
    pub(crate) fn new(segment: Segment) -> Self {
        Self { first_id: segment.first_id, segment: Arc::new(segment), dead: None }
    }

    /// All records, including the dead ones.
    #[inline]
    pub(crate) fn records(&self) -> Records<'_> {
        self.segment.records(self.dead.as_deref())
    }

    pub(crate) fn dead_bytes(&self) -> u64 {
        self.dead.as_ref().map_or(0, |dead| dead.bytes)
    }

    pub(crate) fn bytes_without_dead(&self) -> u64 {
        self.kept_record_bytes() + FOOTER_BYTES as u64
    }

    /// The size of the kept records and their slots.
    pub(crate) fn kept_record_bytes(&self) -> u64 {
        self.segment.record_bytes().saturating_sub(self.dead_bytes())
    }

    pub(crate) fn kept_records(&self) -> u64 {
        self.segment.record_count as u64 - self.dead.as_ref().map_or(0, |dead| dead.count)
    }
}

struct RecordLocation<'a> {
    segment_number: usize,
    records: Records<'a>,
    record_index: usize,
}

#[derive(Default)]
pub(crate) struct History {
    /// The older segments, which new writes no longer change. Snapshots share this list, so each
    /// change copies it.
    pub(crate) frozen: Arc<Vec<HistoryPart>>,
    /// The newest segments, of which small ones are still joined. Each snapshot copies this list,
    /// so it is kept short.
    recent: Vec<HistoryPart>,
    buffer: RecordBuffer,
    /// The number of kept records. `kept_bytes` is their size in the history and the index.
    pub(crate) kept_records: u64,
    pub(crate) kept_bytes: u64,
    /// The size of those records in the history alone, with their slots.
    pub(crate) kept_record_bytes: u64,
    /// One more than the revision up to which the history is compacted. 0 before the first
    /// compaction.
    pub(crate) compacted_before: Revision,
}

impl History {
    pub(crate) fn from_segments(
        parts: Vec<HistoryPart>,
        kept_bytes: u64,
        compacted_before: Revision,
    ) -> Self {
        Self {
            kept_records: parts.iter().map(HistoryPart::kept_records).sum(),
            kept_record_bytes: parts.iter().map(HistoryPart::kept_record_bytes).sum(),
            frozen: Arc::new(parts),
            kept_bytes,
            compacted_before,
            ..Self::default()
        }
    }

    /// The revision up to which the history is compacted. `None` before the first compaction.
    pub(crate) fn compacted(&self) -> Option<Revision> {
        match self.compacted_before {
            Revision(0) => None,
            Revision(next) => Some(Revision(next - 1)),
        }
    }

    /// The total key length of the kept records. It follows from the counters, because an index
    /// entry counts as its key plus a fixed overhead.
    pub(crate) fn key_bytes(&self) -> u64 {
        self.kept_bytes
            .saturating_sub(self.kept_record_bytes + self.kept_records * INDEX_ENTRY_OVERHEAD_BYTES)
    }

    /// Shares the segments. Call [`History::seal_buffer`] first.
    pub(crate) fn clone_for_readers(&self) -> Self {
        assert!(self.buffer.data.is_empty(), "invariant: pending records are sealed first");
        Self {
            frozen: Arc::clone(&self.frozen),
            recent: self.recent.clone(),
            buffer: RecordBuffer::default(),
            ..*self
        }
    }

    /// Call [`History::seal_buffer`] first.
    pub(crate) fn debug_check_count(&self) {
        debug_assert_eq!(
            self.parts().map(HistoryPart::kept_records).sum::<u64>(),
            self.kept_records,
            "invariant: the segments have the records that are counted"
        );
    }

    /// All segments from the oldest, without the write buffer.
    pub(crate) fn parts(&self) -> impl DoubleEndedIterator<Item = &HistoryPart> {
        self.frozen.iter().chain(&self.recent)
    }

    pub(crate) fn segments_in_files(&self) -> usize {
        self.frozen.partition_point(|part| part.segment.blob.file_id().is_some())
    }

    #[inline]
    pub(crate) fn last_change_id(&self) -> Option<ChangeId> {
        if !self.buffer.data.is_empty() {
            return Some(self.buffer.slot_table.last_id);
        }
        self.parts().next_back().map(|part| part.segment.last_id)
    }

    /// Appends a change, and returns the bytes that it takes in memory.
    #[inline]
    pub(crate) fn push(&mut self, change: &HistoryChange<'_>, sizes: &EngineSizes) -> u64 {
        let id = change.id;
        assert!(
            self.last_change_id() < Some(id),
            "invariant: {id:?} is after {:?}",
            self.last_change_id()
        );
        assert!(id.revision >= self.compacted_before, "invariant: {id:?} is after the compaction");
        let exceeds_revision_span =
            id.revision.0 - self.buffer.slot_table.first_id.revision.0 > REVISION_SPAN_MAX;
        if exceeds_revision_span || !self.buffer.has_space_for(change) {
            self.seal_buffer(sizes);
            self.buffer.allocate(sizes.memory_segment_bytes, change);
        }
        let record_bytes = self.buffer.push(change);
        self.kept_records += 1;
        self.kept_bytes += bytes_in_history_and_index(record_bytes, change.key.len());
        self.kept_record_bytes += (record_bytes + SLOT_BYTES) as u64;
        (record_bytes + SLOT_BYTES) as u64
    }

    /// Moves the buffered records into a new segment in memory. A small one is joined with the
    /// newest segments, so that many small writes leave few segments.
    pub(crate) fn seal_buffer(&mut self, sizes: &EngineSizes) {
        if self.buffer.data.is_empty() {
            return;
        }
        let last_id = self.buffer.slot_table.last_id;
        let first_joined = self.first_segment_to_join(sizes);
        // With nothing to join, a full buffer becomes the segment without a copy.
        let body = if first_joined == self.recent.len() && self.buffer.is_nearly_full() {
            self.buffer.take_as_segment()
        } else {
            let joined = self.recent[first_joined..].iter().map(HistoryPart::records);
            unwrap_heap_read(segment::join(
                &joined.chain([self.buffer.records()]).collect::<Vec<_>>(),
            ))
        };
        let segment = unwrap_heap_read(Segment::open(Blob::in_memory(body)));
        debug_assert_eq!(
            segment.last_id, last_id,
            "invariant: a new segment ends with the last change"
        );
        self.recent.truncate(first_joined);
        self.recent.push(HistoryPart::new(segment));
        self.buffer.data.clear();
        self.buffer.slot_table.slots.clear();
        if self.recent.len() >= RECENT_SEGMENTS_MAX {
            self.freeze();
        }
    }

    /// The position of the first recent segment that is to be joined with the buffer. A segment is
    /// joined if it is small, and at most about twice as large as all that follows it. So a record
    /// is copied only a few times.
    fn first_segment_to_join(&self, sizes: &EngineSizes) -> usize {
        let small_bytes = sizes.memory_segment_bytes / 2;
        let last_revision = self.buffer.slot_table.last_id.revision;
        let mut joined_bytes = self.buffer.data.len();
        let mut first_joined = self.recent.len();
        while let Some(part) = self.recent[..first_joined].last()
            && joined_bytes.max(part.segment.blob.len()) < small_bytes
            && part.segment.blob.len() <= 2 * joined_bytes + TINY_SEGMENT_BYTES
            && last_revision.0 - part.first_id.revision.0 <= REVISION_SPAN_MAX
        {
            joined_bytes += part.segment.blob.len();
            first_joined -= 1;
        }
        first_joined
    }

    /// Stops joining the recent segments with newer ones, so that they stay the same while a job
    /// runs.
    pub(crate) fn freeze(&mut self) {
        if !self.recent.is_empty() {
            Arc::make_mut(&mut self.frozen).append(&mut self.recent);
        }
    }

    /// Replaces the adjacent segments `inputs` with `new`, which must have all their kept records.
    pub(crate) fn replace_segments(&mut self, inputs: &[HistoryPart], new: Segment) {
        let first_position = self.frozen.partition_point(|part| part.first_id < inputs[0].first_id);
        let new = HistoryPart::new(new);
        let kept_records: u64 = inputs.iter().map(HistoryPart::kept_records).sum();
        assert_eq!(new.kept_records(), kept_records, "invariant: no record is lost");
        let old = Arc::make_mut(&mut self.frozen)
            .splice(first_position..first_position + inputs.len(), [new]);
        let is_unchanged = |(old, input): (HistoryPart, &HistoryPart)| {
            Arc::ptr_eq(&old.segment, &input.segment) && old.kept_records() == input.kept_records()
        };
        assert!(
            old.zip(inputs).all(is_unchanged),
            "invariant: one job at a time changes a segment"
        );
    }

    #[inline(always)]
    fn segment_at(&self, number: usize) -> Option<Records<'_>> {
        let buffer_number = self.frozen.len() + self.recent.len();
        match self.frozen.get(number).or_else(|| self.recent.get(number - self.frozen.len())) {
            Some(part) => Some(part.records()),
            None if number == buffer_number && !self.buffer.data.is_empty() => {
                Some(self.buffer.records())
            }
            None => None,
        }
    }

    /// The last segment that begins at or before `id`, or else 0.
    #[inline]
    fn segment_number_of(&self, id: ChangeId) -> usize {
        let count_begun = |parts: &[HistoryPart]| parts.partition_point(|part| part.first_id <= id);
        let mut begun_segments = count_begun(&self.frozen) + count_begun(&self.recent);
        if !self.buffer.data.is_empty() && self.buffer.slot_table.first_id <= id {
            begun_segments += 1;
        }
        begun_segments.saturating_sub(1)
    }

    /// Speeds up a later search for `id`.
    #[inline]
    pub(crate) fn prefetch_slot(&self, id: ChangeId) {
        if let Some(records) = self.segment_at(self.segment_number_of(id)) {
            records.prefetch_slot(id);
        }
    }

    /// Also finds dead records.
    #[inline(always)]
    fn location_of(&self, id: ChangeId) -> Checked<Option<RecordLocation<'_>>> {
        let segment_number = self.segment_number_of(id);
        let Some(records) = self.segment_at(segment_number) else { return Ok(None) };
        let record_index = records.count_before(id)?;
        if record_index >= records.len() || records.id(record_index)? != id {
            return Ok(None);
        }
        Ok(Some(RecordLocation { segment_number, records, record_index }))
    }

    /// The segment and the index of the record `id`, unless it is missing or dead.
    #[inline]
    pub(crate) fn find(&self, id: ChangeId) -> Checked<Option<(Records<'_>, usize)>> {
        Ok(match self.location_of(id)? {
            Some(RecordLocation { records, record_index, .. })
                if !records.is_dead(record_index) =>
            {
                Some((records, record_index))
            }
            _ => None,
        })
    }

    /// The bytes of a record, even a dead one. `None` if it is missing or damaged.
    pub(crate) fn record(&self, id: ChangeId) -> Option<&[u8]> {
        let RecordLocation { records, record_index, .. } = self.location_of(id).ok().flatten()?;
        let (_, record) = records.read(record_index).ok()?;
        Some(record)
    }

    /// A cursor at the first record at or after `from`. It may be at the end of a segment.
    pub(crate) fn changes(&self, from: ChangeId) -> Checked<HistoryCursor<'_>> {
        let segment_number = self.segment_number_of(from);
        let records = self.segment_at(segment_number);
        let record_index = match &records {
            Some(records) => records.count_before(from)?,
            None => 0,
        };
        Ok(HistoryCursor { history: self, records, segment_number, record_index })
    }
}

/// Iterates over the changes that no compaction has removed, in the order of their ids.
pub struct HistoryCursor<'a> {
    history: &'a History,
    /// The segment `segment_number`. `None` at the end of the history.
    records: Option<Records<'a>>,
    segment_number: usize,
    record_index: usize,
}

impl<'a> HistoryCursor<'a> {
    #[inline(always)]
    fn skip_dead_records(&mut self) {
        while let Some(records) = &self.records {
            while self.record_index < records.len() {
                if !records.is_dead(self.record_index) {
                    return;
                }
                self.record_index += 1;
            }
            self.next_segment();
        }
    }

    #[cold]
    fn next_segment(&mut self) {
        self.segment_number += 1;
        self.record_index = 0;
        self.records = self.history.segment_at(self.segment_number);
    }

    /// The id of the next change, without reading its record.
    #[inline(always)]
    pub fn peek(&mut self) -> Checked<Option<ChangeId>> {
        self.skip_dead_records();
        self.records.as_ref().map(|records| records.id(self.record_index)).transpose()
    }

    #[inline(always)]
    pub fn try_next(&mut self) -> Checked<Option<HistoryChange<'a>>> {
        self.skip_dead_records();
        let Some(records) = &self.records else { return Ok(None) };
        let change = records.read_sequentially(self.record_index)?;
        self.record_index += 1;
        Ok(Some(change))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(history: &mut History, revision: i64, value: &[u8]) {
        let id = ChangeId::first_of(Revision(revision));
        let change =
            HistoryChange { id, key: b"key", is_live: true, previous: None, metadata: b"", value };
        history.push(&change, &EngineSizes::PRODUCTION);
    }

    #[test]
    fn a_full_buffer_becomes_a_segment_without_a_copy() {
        for value_bytes in [100, 20_000, 70_000, 300_000] {
            let mut history = History::default();
            let value = vec![7; value_bytes];
            put(&mut history, 1, &value);
            let address = history.buffer.data.as_ptr();
            for revision in 2..=2 + 200_000 / value_bytes as i64 {
                put(&mut history, revision, &value);
            }
            let first = history.parts().next().unwrap();
            assert_eq!(first.segment.blob.raw_bytes().as_ptr(), address, "{value_bytes}");
        }
    }

    #[test]
    fn a_segment_does_not_keep_a_half_empty_buffer() {
        let mut history = History::default();
        for revision in 1..=70 {
            put(&mut history, revision, &[7; 1000]);
        }
        let address = history.buffer.data.as_ptr();
        history.seal_buffer(&EngineSizes::PRODUCTION);
        assert_eq!(history.buffer.data.as_ptr(), address);
    }

    #[test]
    fn snapshots_share_the_list_of_most_segments() {
        let mut history = History::default();
        let mut copies = 0;
        for revision in 1..=240 {
            let snapshot = history.clone_for_readers();
            put(&mut history, revision, &vec![7; 140_000]);
            history.seal_buffer(&EngineSizes::PRODUCTION);
            copies += usize::from(!Arc::ptr_eq(&snapshot.frozen, &history.frozen));
        }
        assert_eq!(history.parts().count(), 240);
        assert_eq!(copies, 240 / RECENT_SEGMENTS_MAX);
    }
}

//! The history: all changes with their values, in the order of their ids.
//!
//! The segments in files come first. Each has marks for the records that a compaction has made *dead*.

mod compaction;
mod replaced;
mod rewrite;
mod segment;

use std::sync::Arc;

pub(crate) use self::compaction::{Compaction, CompactionResult};
pub use self::replaced::ReplacedVersions;
pub(crate) use self::rewrite::{Rewrite, worth_rewriting};
pub use self::segment::HistoryChange;
use self::segment::{ENTRY_BYTES, FOOTER_BYTES};
use self::segment::{PendingRecords, SPAN_MAX};
pub(crate) use self::segment::{Records, SLOT_BYTES, Segment, cost};
use crate::blob::Blob;
use crate::change::ChangeId;
use crate::damage::{Checked, of_heap};
use crate::sizes::EngineSizes;

/// The records of a segment that compactions have removed (dead records). They take space until the segment is rewritten.
#[derive(Clone, Default)]
pub(crate) struct DeadRecords {
    /// A bit for each record of the segment, set if a compaction has removed the record.
    pub(crate) bits: Vec<u64>,
    pub(crate) count: u64,
    /// Bytes that the compacted records take in the segment, including their entries in its table of record ids and offsets.
    pub(crate) bytes: u64,
}

impl DeadRecords {
    #[inline]
    fn has(&self, index: usize) -> bool {
        self.bits[index / 64] >> (index % 64) & 1 != 0
    }
}

#[derive(Clone)]
pub(crate) struct HistoryPart {
    /// A copy of the segment's first change id, so that a binary search over the segments follows no pointer.
    first: ChangeId,
    pub(crate) segment: Arc<Segment>,
    pub(crate) dead: Option<Arc<DeadRecords>>,
}

impl HistoryPart {
    pub(crate) fn new(segment: Segment) -> Self {
        Self { first: segment.first, segment: Arc::new(segment), dead: None }
    }

    #[inline]
    pub(crate) fn is_dead(&self, index: usize) -> bool {
        self.dead.as_ref().is_some_and(|dead| dead.has(index))
    }

    pub(crate) fn dead_bytes(&self) -> u64 {
        self.dead.as_ref().map_or(0, |dead| dead.bytes)
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.segment.blob.len() as u64 - self.dead_bytes()
    }

    /// The number of records that no compaction has removed.
    pub(crate) fn kept(&self) -> u64 {
        self.segment.records().len() as u64 - self.dead.as_ref().map_or(0, |dead| dead.count)
    }
}

/// Where a record is in the history.
struct RecordLocation<'a> {
    /// The number of the record's segment.
    number: usize,
    /// That segment. `None` for the write buffer.
    part: Option<&'a HistoryPart>,
    records: Records<'a>,
    /// The record's position in `records`.
    index: usize,
}

impl RecordLocation<'_> {
    #[inline]
    fn is_dead(&self) -> bool {
        self.part.is_some_and(|part| part.is_dead(self.index))
    }
}

#[derive(Default)]
pub(crate) struct History {
    /// The older segments, which new writes no longer change. Snapshots share this list, which changes rarely.
    pub(crate) sealed: Arc<Vec<HistoryPart>>,
    /// The newest segments. They are small, and are joined as more come.
    young: Vec<HistoryPart>,
    pending: PendingRecords,
    /// The number of records that no compaction has removed. `kept_bytes` is their size in the history and the index.
    pub(crate) kept: u64,
    pub(crate) kept_bytes: u64,
    /// The size of those records in the history alone, with their slots.
    pub(crate) record_bytes: u64,
    /// One more than the revision up to which the history is compacted. 0 before the first compaction.
    pub(crate) compacted_before: u64,
}

impl History {
    /// The history of a checkpoint, from its segments `parts`. Computes the counters that the checkpoint's manifest does not
    /// store.
    pub(crate) fn of(parts: Vec<HistoryPart>, kept_bytes: u64, compacted_before: u64) -> Self {
        let kept = parts.iter().map(HistoryPart::kept).sum();
        let records = |part: &HistoryPart| part.live_bytes().saturating_sub(FOOTER_BYTES as u64);
        let record_bytes = parts.iter().map(records).sum();
        let sealed = Arc::new(parts);
        Self { sealed, kept, kept_bytes, record_bytes, compacted_before, ..Self::default() }
    }

    /// The lengths of the keys of all records that no compaction has removed.
    pub(crate) fn key_bytes(&self) -> u64 {
        self.kept_bytes.saturating_sub(self.record_bytes + self.kept * ENTRY_BYTES)
    }

    /// A copy of the history for readers, which shares the segments' memory. Call [`History::seal`] first.
    pub(crate) fn share(&self) -> Self {
        assert!(self.pending.data.is_empty(), "invariant: pending records are sealed first");
        let sealed = Arc::clone(&self.sealed);
        let young = self.young.clone();
        Self { sealed, young, pending: PendingRecords::default(), ..*self }
    }

    /// Asserts, in debug builds, that the counter `kept` agrees with the segments. Call [`History::seal`] first.
    pub(crate) fn check_count(&self) {
        debug_assert_eq!(
            self.parts().map(HistoryPart::kept).sum::<u64>(),
            self.kept,
            "invariant: the segments have the records that are counted"
        );
    }

    pub(crate) fn parts(&self) -> impl DoubleEndedIterator<Item = &HistoryPart> {
        self.sealed.iter().chain(&self.young)
    }

    /// The number of segments that are in files.
    pub(crate) fn files(&self) -> usize {
        self.sealed.partition_point(|part| part.segment.blob.file().is_some())
    }

    pub(crate) fn last(&self) -> Option<ChangeId> {
        if !self.pending.data.is_empty() {
            return Some(self.pending.slots.last);
        }
        self.parts().next_back().map(|part| part.segment.last)
    }

    /// Appends a put or a deletion to the history, and returns the bytes that its record takes in memory.
    #[inline]
    pub(crate) fn push(&mut self, change: &HistoryChange<'_>, sizes: &EngineSizes) -> u64 {
        let id = change.id;
        assert!(self.last() < Some(id), "invariant: {id:?} is after {:?}", self.last());
        assert!(id.revision >= self.compacted_before, "invariant: {id:?} is after the compaction");
        let is_far = id.revision - self.pending.slots.first.revision > SPAN_MAX;
        if is_far || self.pending.data.len() >= sizes.memory_segment_bytes {
            self.seal(sizes);
        }
        let bytes = self.pending.push(change);
        self.kept += 1;
        self.kept_bytes += cost(bytes, change.key.len());
        self.record_bytes += (bytes + SLOT_BYTES) as u64;
        (bytes + SLOT_BYTES) as u64
    }

    /// Moves the buffered records into a new segment in memory. Joins it with the newest segments that are at most about twice as
    /// large, so that many small writes leave few segments.
    pub(crate) fn seal(&mut self, sizes: &EngineSizes) {
        if self.pending.data.is_empty() {
            return;
        }
        let full_bytes = sizes.memory_segment_bytes;
        let mut bytes = self.pending.data.len();
        let mut first = self.young.len();
        while let Some(part) = first.checked_sub(1).map(|before| &self.young[before])
            && bytes < full_bytes
            && part.segment.blob.len() <= 2 * bytes + 256
            && self.pending.slots.last.revision - part.first.revision <= SPAN_MAX
        {
            bytes += part.segment.blob.len();
            first -= 1;
        }
        let last = self.pending.slots.last;
        // With nothing to join, a buffer that is more than half full becomes the segment without a copy.
        let body = if first == self.young.len() && 2 * bytes > self.pending.data.capacity() {
            self.pending.take(full_bytes + full_bytes / 8)
        } else {
            let joined = self.young[first..].iter().map(|part| part.segment.records());
            of_heap(segment::join(&joined.chain([self.pending.records()]).collect::<Vec<_>>()))
        };
        let segment = of_heap(Segment::open(Blob::in_memory(body)));
        debug_assert_eq!(segment.last, last, "invariant: a new segment ends with the last change");
        self.young.truncate(first);
        self.young.push(HistoryPart::new(segment));
        self.pending.data.clear();
        self.pending.data.shrink_to(2 * full_bytes);
        self.pending.slots.slots.clear();
        if bytes >= full_bytes {
            self.freeze();
        }
    }

    /// Stops merging the existing in-memory segments with newer ones, so that they stay the same while a background job runs.
    pub(crate) fn freeze(&mut self) {
        if !self.young.is_empty() {
            Arc::make_mut(&mut self.sealed).append(&mut self.young);
        }
    }

    /// Replaces the adjacent segments `inputs` by `new`, which must have all their records that are not compacted.
    pub(crate) fn replace(&mut self, inputs: &[HistoryPart], new: Segment) {
        let first = self.sealed.partition_point(|part| part.first < inputs[0].first);
        let new = HistoryPart::new(new);
        let kept: u64 = inputs.iter().map(HistoryPart::kept).sum();
        assert_eq!(new.kept(), kept, "invariant: no record is lost");
        let old = Arc::make_mut(&mut self.sealed).splice(first..first + inputs.len(), [new]);
        let is_same = |(old, input): (HistoryPart, &HistoryPart)| {
            Arc::ptr_eq(&old.segment, &input.segment) && old.kept() == input.kept()
        };
        assert!(old.zip(inputs).all(is_same), "invariant: one job at a time changes a segment");
    }

    /// Looks up segment `number`: (records, segment, last change id). The write buffer comes last, with `None` as its segment.
    #[inline]
    fn get(&self, number: usize) -> Option<(Records<'_>, Option<&HistoryPart>, ChangeId)> {
        let young = number.wrapping_sub(self.sealed.len());
        match self.sealed.get(number).or_else(|| self.young.get(young)) {
            Some(part) => Some((part.segment.records(), Some(part), part.segment.last)),
            None if young == self.young.len() && !self.pending.data.is_empty() => {
                Some((self.pending.records(), None, self.pending.slots.last))
            }
            None => None,
        }
    }

    /// The number of the segment that would have change `id`: the last one that begins at or before `id`, or else 0.
    #[inline]
    fn segment_of(&self, id: ChangeId) -> usize {
        let begun = |parts: &[HistoryPart]| parts.partition_point(|part| part.first <= id);
        let mut count = begun(&self.sealed) + begun(&self.young);
        if !self.pending.data.is_empty() && self.pending.slots.first <= id {
            count += 1;
        }
        count.saturating_sub(1)
    }

    /// Speeds up a later search for change `id`: prefetches its likely place in a segment's table of ids into the CPU's cache.
    #[inline]
    pub(crate) fn prefetch_slot(&self, id: ChangeId) {
        if let Some((records, _, last)) = self.get(self.segment_of(id)) {
            records.prefetch_slot(id, last);
        }
    }

    /// Finds the first record at or after `id`: (segment number, index in the segment). The index may be the segment's end.
    #[inline]
    fn locate(&self, id: ChangeId) -> Checked<(usize, usize)> {
        let number = self.segment_of(id);
        let index =
            self.get(number).map_or(Ok(0), |(records, _, last)| records.before(id, last))?;
        Ok((number, index))
    }

    /// The location of the record `id`, even of a dead one. `None` if no segment has it.
    #[inline(always)]
    fn location_of(&self, id: ChangeId) -> Checked<Option<RecordLocation<'_>>> {
        let (number, index) = self.locate(id)?;
        let Some((records, part, _)) = self.get(number) else { return Ok(None) };
        if index >= records.len() || records.id(index)? != id {
            return Ok(None);
        }
        Ok(Some(RecordLocation { number, part, records, index }))
    }

    /// The location of the version `id`, which a change that is not compacted names as its previous one.
    #[inline]
    fn replaced_version(&self, id: ChangeId) -> Checked<RecordLocation<'_>> {
        match self.location_of(id)? {
            Some(location) => Ok(location),
            None => panic!("invariant: {id:?} is kept until a compaction reaches its successor"),
        }
    }

    /// The segment and the index of the record `id`, unless it is missing or compacted.
    #[inline]
    pub(crate) fn find(&self, id: ChangeId) -> Checked<Option<(Records<'_>, usize)>> {
        Ok(match self.location_of(id)? {
            Some(found) if !found.is_dead() => Some((found.records, found.index)),
            _ => None,
        })
    }

    /// The bytes of a record, even a compacted one that is still in its segment. `None` if it is missing or damaged.
    pub(crate) fn record(&self, id: ChangeId) -> Option<&[u8]> {
        let RecordLocation { records, index, .. } = self.location_of(id).ok().flatten()?;
        let (_, record) = records.read(index).ok()?;
        Some(record)
    }

    pub(crate) fn changes(&self, from: ChangeId) -> Checked<HistoryCursor<'_>> {
        let (number, index) = self.locate(from)?;
        Ok(HistoryCursor { history: self, number, index })
    }
}

/// Iterates over the changes that no compaction has removed, in the order of their ids.
pub struct HistoryCursor<'a> {
    history: &'a History,
    number: usize,
    index: usize,
}

impl<'a> HistoryCursor<'a> {
    /// Skips compacted records, and returns the records of the segment that has the next change. `None` at the history's end.
    #[inline]
    fn find(&mut self) -> Option<Records<'a>> {
        loop {
            let (records, part, _) = self.history.get(self.number)?;
            while self.index < records.len() {
                if !part.is_some_and(|part| part.is_dead(self.index)) {
                    return Some(records);
                }
                self.index += 1;
            }
            self.number += 1;
            self.index = 0;
        }
    }

    /// The id of the next change, without reading its record. `None` at the end of the history.
    #[inline]
    pub fn peek(&mut self) -> Checked<Option<ChangeId>> {
        self.find().map(|records| records.id(self.index)).transpose()
    }

    /// The next change. `None` at the end of the history.
    #[inline]
    pub fn try_next(&mut self) -> Checked<Option<HistoryChange<'a>>> {
        let Some(records) = self.find() else { return Ok(None) };
        let (change, _) = records.read_next(self.index)?;
        self.index += 1;
        Ok(Some(change))
    }
}

//! A segment: the records of consecutive changes, followed by a table of slots and a footer.
//!
//! A *slot* has the id and the end offset of one record. In a file, the slots are followed by the
//! checksums of their [blocks](crate::blocks). The footer has the record count and the first revision.

use std::cell::Cell;
use std::ops::Range;

use urd_base::ids::Revision;
use urd_base::numbers::{ByteReader, NUMBER_LIMIT, put_numbers, put_varint};

use crate::blob::{Blob, BlobFooter, PAGE_BYTES};
use crate::blocks::{
    BLOCK_BYTES, BLOCK_CHECKSUM_BYTES, SALT_BYTES, Salt, blocks_of, checksum_bytes_for,
};
use crate::change::ChangeId;
use crate::damage::{Checked, Damage};
use crate::map::prefetch_lines;

pub(crate) const SLOT_BYTES: usize = 12;
pub(super) const FOOTER_BYTES: usize = 16;
/// Limit of a segment's last revision minus its first: revisions are stored as 32-bit offsets from
/// the first.
pub(crate) const REVISION_SPAN_MAX: i64 = u32::MAX as i64;
/// Approximate size of an index entry without its key.
pub(super) const INDEX_ENTRY_OVERHEAD_BYTES: u64 = 20;

/// A sequential reader requests the slots from the disk in batches of this many.
const SLOTS_PER_READ_AHEAD: usize = 8192;
/// A sequential reader prefetches this far ahead into the CPU's cache.
const PREFETCH_DISTANCE_BYTES: usize = 1024;
/// A search for a record interpolates this many probes before it bisects.
const INTERPOLATED_PROBES: usize = 8;
/// Cache lines to prefetch at the start of a record.
const RECORD_LINES: usize = 8;
/// Cache lines to prefetch at the block with the estimated slot of a record.
const SLOT_LINES: usize = 3;

/// Size of the checksum with which a record begins.
pub(crate) const CHECKSUM_BYTES: usize = 4;
/// The most bytes of a record before its key: the checksum and four varints.
const RECORD_HEAD_BYTES_MAX: usize = CHECKSUM_BYTES + 4 * 10;
const IS_LIVE: u64 = 1;
const HAS_PREVIOUS: u64 = 2;

/// One change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryChange<'a> {
    pub id: ChangeId,
    pub key: &'a [u8],
    /// False for a deletion, whose `metadata` and `value` are empty.
    pub is_live: bool,
    /// The version that this change replaces or deletes. A compaction may have removed that
    /// version.
    pub previous: Option<ChangeId>,
    /// The short metadata of this version of the key. Unlike the value, it is stored in the index
    /// as well as in the history.
    pub metadata: &'a [u8],
    pub value: &'a [u8],
}

impl<'a> HistoryChange<'a> {
    /// An upper bound for the size of the change's record and slot.
    #[inline]
    fn segment_bytes_max(&self) -> usize {
        RECORD_HEAD_BYTES_MAX + self.key.len() + self.metadata.len() + self.value.len() + SLOT_BYTES
    }

    /// A record has a checksum, the length of `metadata` above two flag bits, the key's length, the
    /// previous version's id, and then the data.
    fn encode(&self, out: &mut Vec<u8>) {
        let begin = out.len();
        out.extend_from_slice(&[0; CHECKSUM_BYTES]);
        let flags = u64::from(self.is_live) + u64::from(self.previous.is_some()) * HAS_PREVIOUS;
        put_varint(out, (self.metadata.len() as u64) << 2 | flags);
        put_varint(out, self.key.len() as u64);
        if let Some(previous) = self.previous {
            put_varint(out, (self.id.revision.0 - previous.revision.0).cast_unsigned());
            put_varint(out, previous.sub.into());
        }
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.metadata);
        out.extend_from_slice(self.value);
        let (checksum, rest) = out[begin..].split_at_mut(CHECKSUM_BYTES);
        checksum.copy_from_slice(&record_checksum(self.id, rest).to_le_bytes());
    }

    /// `None` if the record is malformed or its checksum is wrong.
    #[inline(always)]
    pub(crate) fn decode(id: ChangeId, record: &'a [u8]) -> Option<Self> {
        let mut input = ByteReader { unread: record };
        if input.u32()? != record_checksum(id, input.unread) {
            return None;
        }
        let metadata_bytes_and_flags = input.varint()?;
        let key_bytes = input.varint()?;
        let mut previous = None;
        if metadata_bytes_and_flags & HAS_PREVIOUS != 0 {
            // The previous version's revision is stored as its distance from this one.
            let revision = id.revision.0.cast_unsigned().checked_sub(input.varint()?)?;
            previous = Some(ChangeId {
                revision: Revision(revision.cast_signed()),
                sub: input.varint()?.try_into().ok()?,
            });
        }
        let key = input.bytes(key_bytes)?;
        let metadata = input.bytes(metadata_bytes_and_flags >> 2)?;
        Some(Self {
            id,
            key,
            is_live: metadata_bytes_and_flags & IS_LIVE != 0,
            previous,
            metadata,
            value: input.unread,
        })
    }
}

/// The checksum also covers the id, so that a damaged slot cannot lead to another valid record.
#[inline]
fn record_checksum(id: ChangeId, bytes: &[u8]) -> u32 {
    let id = (id.revision.0.cast_unsigned() ^ u64::from(id.sub) << 32)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (twox_hash::XxHash3_64::oneshot(bytes) ^ id >> 32) as u32
}

pub(crate) fn bytes_in_history_and_index(record_bytes: usize, key_bytes: usize) -> u64 {
    (record_bytes + SLOT_BYTES + key_bytes) as u64 + INDEX_ENTRY_OVERHEAD_BYTES
}

/// A bitmap of a segment's dead records. They take space until the segment is rewritten.
#[derive(Clone, Default)]
pub(crate) struct DeadRecords {
    pub(crate) bits: Vec<u64>,
    pub(crate) count: u64,
    /// The size of the dead records and their slots.
    pub(crate) bytes: u64,
}

impl DeadRecords {
    #[inline]
    pub(super) fn has(&self, index: usize) -> bool {
        self.bits[index / 64] >> (index % 64) & 1 != 0
    }
}

struct RecordSlot {
    revisions_after_first: u32,
    sub: u32,
    record_end: u32,
}

impl RecordSlot {
    #[inline(always)]
    fn decode(slot: &[u8; SLOT_BYTES]) -> Self {
        let (numbers, _) = slot.as_chunks();
        Self {
            revisions_after_first: u32::from_le_bytes(numbers[0]),
            sub: u32::from_le_bytes(numbers[1]),
            record_end: u32::from_le_bytes(numbers[2]),
        }
    }
}

/// Read access to the records of a segment, or of the write buffer. It remembers which slots it has
/// just verified, so it must not be kept beyond one read.
#[derive(Clone)]
pub(crate) struct Records<'a> {
    first_revision: Revision,
    last_id: ChangeId,
    data: &'a [u8],
    slots: &'a [[u8; SLOT_BYTES]],
    /// The file that has the records. `None` if they are in the heap.
    file: Option<&'a Blob>,
    salt: Option<Salt>,
    /// The beginning and the end of the bytes of `slots` that need no verification.
    verified: Cell<(usize, usize)>,
    dead: Option<&'a DeadRecords>,
}

impl<'a> Records<'a> {
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    pub(crate) fn is_dead(&self, index: usize) -> bool {
        self.dead.is_some_and(|dead| dead.has(index))
    }

    #[cold]
    fn damage(&self, offset: usize, what: &str) -> Box<Damage> {
        self.file.unwrap_or(&Blob::in_memory(Vec::new())).damage(offset, what)
    }

    #[inline(always)]
    fn verified_slots(&self, first: usize, last: usize) -> Checked<&'a [[u8; SLOT_BYTES]]> {
        let (begin, end) = (first * SLOT_BYTES, (last + 1) * SLOT_BYTES);
        let (verified_begin, verified_end) = self.verified.get();
        if begin < verified_begin || end > verified_end {
            self.verify_slots(begin..end)?;
        }
        Ok(&self.slots[first..=last])
    }

    /// `range` counts from the first slot.
    #[inline(never)]
    fn verify_slots(&self, range: Range<usize>) -> Checked<()> {
        let file = self.file.expect("invariant: the slots in memory need no verification");
        let slots_offset = self.data.len();
        let Some(salt) = self.salt else {
            let (begin, end) = (slots_offset + range.start, slots_offset + range.end);
            file.read(begin..end)?;
            let first_page = begin / PAGE_BYTES * PAGE_BYTES;
            let pages_end = end.next_multiple_of(PAGE_BYTES);
            self.verified.set((first_page.saturating_sub(slots_offset), pages_end - slots_offset));
            return Ok(());
        };
        let slots = self.slots.as_flattened();
        let (checksums, _) = self.slot_checksums().as_chunks::<BLOCK_CHECKSUM_BYTES>();
        let (verified_begin, verified_end) = self.verified.get();
        let blocks = blocks_of(range);
        for number in blocks.clone() {
            let begin = number * BLOCK_BYTES;
            let block = &slots[begin..slots.len().min(begin + BLOCK_BYTES)];
            if !(verified_begin..verified_end).contains(&begin)
                && salt.checksum(number, block) != checksums[number]
            {
                return Err(self.damage(slots_offset + begin, "the block checksum does not match"));
            }
        }
        self.verified.set((blocks.start * BLOCK_BYTES, blocks.end * BLOCK_BYTES));
        Ok(())
    }

    /// The bytes that follow the slots in a file.
    #[inline(always)]
    fn slot_checksums(&self) -> &'a [u8] {
        self.file.map_or(&[], |file| &file.raw_bytes()[self.data.len() + size_of_val(self.slots)..])
    }

    #[inline(always)]
    fn slot(&self, index: usize) -> Checked<RecordSlot> {
        Ok(RecordSlot::decode(&self.verified_slots(index, index)?[0]))
    }

    /// The revision saturates only in a damaged file.
    #[inline(always)]
    fn id_in(&self, slot: &RecordSlot) -> ChangeId {
        let revision = self.first_revision.0.saturating_add(slot.revisions_after_first.into());
        ChangeId { revision: Revision(revision), sub: slot.sub }
    }

    #[inline(always)]
    pub(crate) fn id(&self, index: usize) -> Checked<ChangeId> {
        Ok(self.id_in(&self.slot(index)?))
    }

    #[inline(always)]
    pub(super) fn id_and_range(&self, index: usize) -> Checked<(ChangeId, Range<usize>)> {
        let slots = self.verified_slots(index.saturating_sub(1), index)?;
        let begin = if index == 0 { 0 } else { RecordSlot::decode(&slots[0]).record_end };
        let slot = RecordSlot::decode(&slots[slots.len() - 1]);
        Ok((self.id_in(&slot), begin as usize..slot.record_end as usize))
    }

    #[inline(always)]
    pub(crate) fn byte_range(&self, index: usize) -> Checked<Range<usize>> {
        Ok(self.id_and_range(index)?.1)
    }

    /// Verifies the checksum of record `index`, and returns the decoded change and the record's
    /// bytes.
    #[inline]
    pub(crate) fn read(&self, index: usize) -> Checked<(HistoryChange<'a>, &'a [u8])> {
        let (id, range) = self.id_and_range(index)?;
        let record = self.data.get(range.clone()).unwrap_or_default();
        Ok((self.decode(id, range)?, record))
    }

    #[inline(always)]
    fn decode(&self, id: ChangeId, range: Range<usize>) -> Checked<HistoryChange<'a>> {
        let change = HistoryChange::decode(id, self.data.get(range.clone()).unwrap_or_default());
        change.ok_or_else(|| self.damage(range.start, "the record checksum does not match"))
    }

    /// The bytes of a record, to be copied with its checksum. Only a record in a file is verified.
    #[inline(always)]
    pub(super) fn bytes_to_copy(&self, id: ChangeId, range: Range<usize>) -> Checked<&'a [u8]> {
        if self.file.is_some() {
            self.decode(id, range.clone())?;
        }
        Ok(&self.data[range])
    }

    /// Like `read`, but with read-ahead.
    #[inline(always)]
    pub(crate) fn read_sequentially(&self, index: usize) -> Checked<HistoryChange<'a>> {
        let (id, range) = self.id_and_range(index)?;
        self.read_ahead(index, &range)?;
        prefetch_lines(self.data.get(range.end + PREFETCH_DISTANCE_BYTES..).unwrap_or_default(), 2);
        self.decode(id, range)
    }

    /// Prefetches from the disk for a reader that has moved to the record `index`, at `range`, from
    /// the last one before it that is not dead.
    #[inline(always)]
    pub(super) fn read_ahead(&self, index: usize, range: &Range<usize>) -> Checked<()> {
        let Some(file) = self.file else { return Ok(()) };
        let from = (0..index).rfind(|it| !self.is_dead(*it)).map_or(0, |previous| previous + 1);
        let from_offset = if from == index { range.start } else { self.byte_range(from)?.start };
        file.read_ahead(from_offset, range.end);
        // The slots follow all records, so they need their own read-ahead.
        if from.next_multiple_of(SLOTS_PER_READ_AHEAD) <= index {
            let offset = self.data.len() + index * SLOT_BYTES;
            file.prefetch_from_disk(offset..offset + 2 * SLOTS_PER_READ_AHEAD * SLOT_BYTES);
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn unverified_bytes(&self, range: Range<usize>) -> &'a [u8] {
        self.data.get(range).unwrap_or_default()
    }

    /// Prefetches the beginning of a record into the CPU's cache.
    #[inline]
    pub(crate) fn prefetch_record(&self, range: Range<usize>) {
        prefetch_lines(self.unverified_bytes(range), RECORD_LINES);
    }

    /// Prefetches the slot where `id` probably is into the CPU's cache.
    #[inline]
    pub(crate) fn prefetch_slot(&self, id: ChangeId) {
        let estimated_index = id.revision.0.saturating_sub(self.first_revision.0) as f64
            * self.records_per_revision();
        let block =
            (estimated_index as usize).saturating_sub(1).min(self.len()) * SLOT_BYTES / BLOCK_BYTES;
        prefetch_lines(&self.slots.as_flattened()[block * BLOCK_BYTES..], SLOT_LINES);
        prefetch_lines(
            self.slot_checksums().get(block * BLOCK_CHECKSUM_BYTES..).unwrap_or_default(),
            1,
        );
    }

    /// For a reader that moves through the slots in small leaps.
    #[inline]
    pub(super) fn prefetch_slots_after(&self, index: usize) {
        let ahead = self.slots.as_flattened().get(index * SLOT_BYTES + PREFETCH_DISTANCE_BYTES..);
        prefetch_lines(ahead.unwrap_or_default(), 4);
    }

    #[inline]
    fn records_per_revision(&self) -> f64 {
        self.len() as f64 / (self.last_id.revision.0 - self.first_revision.0 + 1) as f64
    }

    pub(crate) fn prefetch_from_disk(&self, range: Range<usize>) {
        if let Some(file) = self.file {
            file.prefetch_from_disk(range);
        }
    }

    /// Whether `id` is in a later revision than the first record, and not after the last.
    #[inline]
    pub(super) fn spans(&self, id: ChangeId) -> bool {
        id.revision > self.first_revision && id <= self.last_id
    }

    /// Counts the segment's records before change `id`.
    #[inline]
    pub(crate) fn count_before(&self, id: ChangeId) -> Checked<usize> {
        if id > self.last_id {
            return Ok(self.len());
        }
        if id.revision < self.first_revision {
            return Ok(0);
        }
        self.count_before_from((0, ChangeId::first_of(self.first_revision)), id)
    }

    /// Like `count_before`, with the index and the id of a record nearby. The first probes
    /// interpolate, with the density between the last two, because compactions leave fewer old
    /// records than new ones. Later probes bisect.
    #[inline]
    pub(super) fn count_before_from(
        &self,
        near: (usize, ChangeId),
        id: ChangeId,
    ) -> Checked<usize> {
        let mut records_per_revision = self.records_per_revision();
        let mut last_probe = (near.0, near.1.revision);
        let mut low = 0;
        let mut high = self.len();
        let mut estimated_index =
            near.0 as f64 + (id.revision.0 - near.1.revision.0) as f64 * records_per_revision;
        let mut probes = 0;
        while low < high {
            let middle = if probes < INTERPOLATED_PROBES {
                (estimated_index as usize).clamp(low, high - 1)
            } else {
                (low + high) / 2
            };
            let probed_id = self.id(middle)?;
            if probed_id == id {
                return Ok(middle);
            }
            if probed_id < id {
                low = middle + 1;
            } else {
                high = middle;
            }
            let (last_index, last_revision) =
                std::mem::replace(&mut last_probe, (middle, probed_id.revision));
            // Records that are close together say little about the density.
            if middle.abs_diff(last_index) >= 8 && probed_id.revision != last_revision {
                records_per_revision = middle.abs_diff(last_index) as f64
                    / probed_id.revision.0.abs_diff(last_revision.0) as f64;
            }
            // Estimate the next probe from the signed distance to `id`: in revisions, or within one
            // revision in sub revisions.
            let distance = match id.revision.0 - probed_id.revision.0 {
                0 => f64::from(id.sub) - f64::from(probed_id.sub),
                revisions => revisions as f64 * records_per_revision,
            };
            // Adding 0.5 makes the conversion to an index round to the nearest one.
            estimated_index = middle as f64 + 0.5 + distance;
            probes += 1;
        }
        Ok(low)
    }
}

pub(crate) struct Segment {
    pub(crate) blob: Blob,
    pub(crate) record_count: usize,
    pub(crate) first_id: ChangeId,
    pub(crate) last_id: ChangeId,
    /// `None` without block checksums: in memory, and in a file of format 4.
    pub(crate) salt: Option<Salt>,
    slots_offset: usize,
}

impl Segment {
    pub(crate) fn open(blob: Blob) -> Checked<Self> {
        let BlobFooter { mut numbers, offset, salt } = blob.footer(FOOTER_BYTES)?;
        let footer = numbers.numbers().filter(|&[count, first_revision]| {
            (1..=(offset / SLOT_BYTES) as u64).contains(&count) && first_revision < NUMBER_LIMIT
        });
        let invalid = |blob: &Blob| blob.damage(blob.len(), "the segment's footer is invalid");
        let [count, first_revision] = footer.ok_or_else(|| invalid(&blob))?;
        let slot_bytes = count as usize * SLOT_BYTES;
        let slots_offset = (offset - slot_bytes)
            .checked_sub(salt.map_or(0, |_| checksum_bytes_for(slot_bytes)))
            .ok_or_else(|| invalid(&blob))?;
        let first_revision = Revision(first_revision.cast_signed());
        // The ids are provisional: the real ones can only be read through a `Segment`.
        let first = ChangeId::first_of(first_revision);
        let mut segment = Self {
            blob,
            record_count: count as usize,
            first_id: first,
            last_id: first,
            salt,
            slots_offset,
        };
        let records = segment.records(None);
        let first = records.id(0)?;
        let last = records.id(records.len() - 1)?;
        if first.revision != first_revision || last < first {
            return Err(invalid(&segment.blob));
        }
        segment.first_id = first;
        segment.last_id = last;
        Ok(segment)
    }

    /// The size of the records and their slots, which is the same in every format.
    pub(crate) fn record_bytes(&self) -> u64 {
        (self.slots_offset + self.record_count * SLOT_BYTES) as u64
    }

    /// The bytes from which the id of record `index` is decoded: its slot and the footer.
    pub(crate) fn byte_ranges_of_id(&self, index: usize) -> impl Iterator<Item = Range<usize>> {
        let footer_offset = self.blob.len() - FOOTER_BYTES - self.salt.map_or(0, |_| SALT_BYTES);
        let slot_offset = self.slots_offset + index * SLOT_BYTES;
        [slot_offset..slot_offset + SLOT_BYTES, footer_offset..self.blob.len()].into_iter()
    }

    /// Checksums are verified only when a record or slot is read.
    #[inline]
    pub(super) fn records<'a>(&'a self, dead: Option<&'a DeadRecords>) -> Records<'a> {
        let (data, slots) =
            self.blob.raw_bytes()[..self.record_bytes() as usize].split_at(self.slots_offset);
        Records {
            first_revision: self.first_id.revision,
            last_id: self.last_id,
            data,
            slots: slots.as_chunks().0,
            file: self.blob.file_id().map(|_| &self.blob),
            salt: self.salt,
            verified: Cell::new((0, if self.blob.needs_checks() { 0 } else { usize::MAX })),
            dead,
        }
    }
}

/// The slots of a segment under construction.
#[derive(Default)]
pub(crate) struct SlotTable {
    pub(crate) slots: Vec<[u8; SLOT_BYTES]>,
    pub(crate) first_id: ChangeId,
    pub(crate) last_id: ChangeId,
    records_end: usize,
}

impl SlotTable {
    #[inline]
    pub(crate) fn push(&mut self, id: ChangeId, record_bytes: usize) {
        if self.slots.is_empty() {
            self.first_id = id;
            self.records_end = 0;
        } else {
            assert!(id > self.last_id, "invariant: {id:?} is after {:?}", self.last_id);
        }
        self.last_id = id;
        self.records_end += record_bytes;
        let to_u32 = |number: i64| u32::try_from(number).expect("invariant: a segment is bounded");
        let numbers = [
            to_u32(id.revision.0 - self.first_id.revision.0),
            id.sub,
            to_u32(self.records_end as i64),
        ];
        let mut slot = [0; SLOT_BYTES];
        slot.copy_from_slice(numbers.map(u32::to_le_bytes).as_flattened());
        self.slots.push(slot);
    }

    /// Completes the segment in `out` with the slots and the footer, and clears the table for
    /// reuse. With a `salt`, the slots get checksums.
    pub(crate) fn finish(&mut self, salt: Option<Salt>, out: &mut Vec<u8>) {
        let slots = self.slots.as_flattened();
        let extra_bytes = salt.map_or(0, |_| checksum_bytes_for(slots.len()) + SALT_BYTES);
        out.reserve_exact(slots.len() + FOOTER_BYTES + extra_bytes);
        out.extend_from_slice(slots);
        if let Some(salt) = salt {
            let blocks = slots.chunks(BLOCK_BYTES).enumerate();
            out.extend(blocks.flat_map(|(number, block)| salt.checksum(number, block)));
        }
        put_numbers(out, &[self.slots.len() as u64, self.first_id.revision.0.cast_unsigned()]);
        if let Some(salt) = salt {
            salt.encode(out);
        }
        self.slots.clear();
    }
}

/// The history's write buffer: records that are not in a segment yet.
#[derive(Default)]
pub(crate) struct RecordBuffer {
    pub(crate) data: Vec<u8>,
    pub(crate) slot_table: SlotTable,
}

impl RecordBuffer {
    /// Whether the buffer can take `change`, and then become a segment, without moving its records
    /// to a larger allocation.
    #[inline]
    pub(crate) fn has_space_for(&self, change: &HistoryChange<'_>) -> bool {
        self.segment_bytes() + change.segment_bytes_max() <= self.data.capacity()
    }

    /// Whether the buffer would waste at most an eighth of its memory as a segment. Limits on
    /// memory count only the records.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.segment_bytes() >= self.data.capacity() / 8 * 7
    }

    /// The length of the segment that the buffer would become now.
    #[inline]
    fn segment_bytes(&self) -> usize {
        self.data.len() + self.slot_table.slots.len() * SLOT_BYTES + FOOTER_BYTES
    }

    /// Gives the empty buffer space for at least `bytes`, and for a whole number of changes like
    /// `change`.
    pub(crate) fn allocate(&mut self, bytes: usize, change: &HistoryChange<'_>) {
        debug_assert!(self.data.is_empty(), "invariant: the records are sealed first");
        let capacity = bytes.next_multiple_of(change.segment_bytes_max()) + FOOTER_BYTES;
        self.data = Vec::with_capacity(capacity);
    }

    /// Returns the length of the record.
    #[inline]
    pub(crate) fn push(&mut self, change: &HistoryChange<'_>) -> usize {
        let begin = self.data.len();
        change.encode(&mut self.data);
        self.slot_table.push(change.id, self.data.len() - begin);
        self.data.len() - begin
    }

    /// Turns the buffer into a segment without copying the records.
    pub(crate) fn take_as_segment(&mut self) -> Vec<u8> {
        self.slot_table.finish(None, &mut self.data);
        std::mem::take(&mut self.data)
    }

    pub(crate) fn records(&self) -> Records<'_> {
        let SlotTable { slots, first_id, last_id, .. } = &self.slot_table;
        Records {
            first_revision: first_id.revision,
            last_id: *last_id,
            data: &self.data,
            slots,
            file: None,
            salt: None,
            verified: Cell::new((0, usize::MAX)),
            dead: None,
        }
    }
}

/// Concatenates `parts`, which are in the heap, into the bytes of one segment.
pub(crate) fn join(parts: &[Records<'_>]) -> Checked<Vec<u8>> {
    let record_count = parts.iter().map(Records::len).sum();
    let record_bytes: usize = parts.iter().map(|part| part.data.len()).sum();
    let mut out = Vec::with_capacity(record_bytes + record_count * SLOT_BYTES + FOOTER_BYTES);
    let mut slot_table =
        SlotTable { slots: Vec::with_capacity(record_count), ..SlotTable::default() };
    for part in parts {
        out.extend_from_slice(part.data);
        for index in 0..part.len() {
            let (id, range) = part.id_and_range(index)?;
            slot_table.push(id, range.len());
        }
    }
    slot_table.finish(None, &mut out);
    Ok(out)
}

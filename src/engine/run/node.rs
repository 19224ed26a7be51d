//! The nodes of a run.
//!
//! A node has a header, slots and cells. A *cell* is an encoded entry. The *slots* are sorted, and
//! each has a cell's 16-bit offset and a *hint*: the two key bytes after the node's common prefix,
//! which narrow a search without touching the cells. If the offsets need more bits, the slots have
//! no hints.
//!
//! In a file, the header is followed by a checksum for each [block](crate::blocks) of the node. A
//! [`RunNode`] verifies a block when it first reads it, so it must not be kept beyond one read.

use std::cell::Cell;
use std::cmp::Ordering;
use std::ops::Range;

use urd_base::numbers::{ByteReader, put_varint};

use crate::blob::Blob;
use crate::blocks::{BLOCK_BYTES, BLOCK_CHECKSUM_BYTES, Salt, blocks_of, checksum_bytes_for};
use crate::change::{ChangeId, decode_revision, encode_revision};
use crate::damage::{Checked, Damage};
use crate::map::prefetch_lines;

/// A branch node is complete once it has reached this size and has at least two children.
pub(super) const BRANCH_BYTES: usize = 4096;
const HEADER_BYTES: usize = 8;
const SLOT_BYTES: usize = 4;
/// Cache lines to prefetch where a search probably ends. They hold a few typical cells.
const PREFETCHED_CELL_LINES: usize = 4;

/// A node remembers for this many blocks that it has verified them.
const REMEMBERED_BLOCKS: usize = 63;

/// More entries than this with the same hint are often the versions of one key.
const FEW_ENTRIES: usize = 4;

const IS_BRANCH: u8 = 1;
const HAS_32_BIT_OFFSETS: u8 = 2;

const IS_LIVE: u64 = 1;
const WAS_LIVE: u64 = 2;

/// One change of a key, as the index has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry<'a> {
    pub key: &'a [u8],
    pub id: ChangeId,
    /// Whether the key exists after this change: false for a deletion.
    pub is_live: bool,
    /// Whether the key existed before this change.
    pub(crate) was_live: bool,
    /// The metadata of a key's version, or the value of a record in the unversioned tables.
    pub payload: &'a [u8],
}

impl<'a> IndexEntry<'a> {
    pub(crate) fn live_key_delta(&self) -> i64 {
        i64::from(self.is_live) - i64::from(self.was_live)
    }

    /// Compares this entry with `(key, id)` in the index's order: by key, then the newest change
    /// first.
    #[inline]
    pub(crate) fn compare_with(&self, key: &[u8], id: ChangeId) -> Ordering {
        self.key.cmp(key).then(id.cmp(&self.id))
    }

    /// The first varint has the payload's length above two flag bits.
    #[inline]
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let flags = u64::from(self.is_live) * IS_LIVE + u64::from(self.was_live) * WAS_LIVE;
        put_varint(out, (self.payload.len() as u64) << 2 | flags);
        put_varint(out, self.key.len() as u64);
        out.extend_from_slice(self.key);
        put_varint(out, encode_revision(self.id.revision));
        put_varint(out, self.id.sub.into());
        out.extend_from_slice(self.payload);
    }

    #[inline(always)]
    fn decode(input: &mut ByteReader<'a>) -> Option<Self> {
        let payload_bytes_and_flags = input.varint()?;
        let key_bytes = input.varint()?;
        let key = input.bytes(key_bytes)?;
        let id = ChangeId {
            revision: decode_revision(input.varint()?),
            sub: input.varint()?.try_into().ok()?,
        };
        let is_live = payload_bytes_and_flags & IS_LIVE != 0;
        let was_live = payload_bytes_and_flags & WAS_LIVE != 0;
        Some(Self {
            key,
            id,
            is_live,
            was_live,
            payload: input.bytes(payload_bytes_and_flags >> 2)?,
        })
    }
}

#[derive(Clone, Default)]
pub(crate) struct RunNode<'a> {
    slots: &'a [[u8; SLOT_BYTES]],
    cells: &'a [u8],
    /// The run's data that contains the node. `None` for a node in the write buffer.
    blob: Option<&'a Blob>,
    /// The offset of the node in `blob`.
    offset: usize,
    /// The offset of `cells` in the node.
    cells_offset: u32,
    flags: u8,
    /// Length of the prefix that all keys have in common.
    prefix_bytes: u8,
    /// For the checksums of this node. It covers the header and the offset.
    salt: Salt,
    /// A bit for each block that must be verified before it is read. The highest one stands for all
    /// further blocks.
    unverified: Cell<u64>,
}

impl<'a> RunNode<'a> {
    /// The node at `offset` of a run that has `salt`.
    #[inline(always)]
    pub(super) fn read(blob: &'a Blob, salt: Option<Salt>, offset: usize) -> Checked<Self> {
        let node = Self::unverified(blob, salt, offset);
        let node = node.ok_or_else(|| blob.damage(offset, "an invalid node"))?;
        if salt.is_some() {
            node.unverified.set(u64::MAX);
            let slots_end = node.cells_offset as usize;
            node.verify_blocks(slots_end - size_of_val(node.slots)..slots_end)?;
        } else if blob.needs_checks() {
            blob.read(offset..node.end_offset())?;
        }
        Ok(node)
    }

    /// Only for prefetching. `None` if the node is empty or truncated.
    #[inline(always)]
    pub(super) fn unverified(blob: &'a Blob, salt: Option<Salt>, offset: usize) -> Option<Self> {
        let bytes = blob.raw_bytes().get(offset..blob.len())?;
        let header = *bytes.first_chunk::<HEADER_BYTES>()?;
        let [length @ .., count_low, count_high, flags, prefix_bytes] = header;
        let length = u32::from_le_bytes(length) as usize;
        let count = usize::from(u16::from_le_bytes([count_low, count_high]));
        let slots_offset = HEADER_BYTES + salt.map_or(0, |_| checksum_bytes_for(length));
        let (slots, cells) =
            bytes.get(slots_offset..length)?.split_at_checked(count * SLOT_BYTES)?;
        (count > 0).then(|| Self {
            slots: slots.as_chunks().0,
            cells,
            blob: Some(blob),
            offset,
            cells_offset: (slots_offset + slots.len()) as u32,
            flags,
            prefix_bytes,
            salt: node_salt(salt.unwrap_or_default(), header, offset),
            unverified: Cell::new(0),
        })
    }

    pub(crate) fn leaf_over(slots: &'a [[u8; SLOT_BYTES]], cells: &'a [u8]) -> Self {
        Self { slots, cells, flags: HAS_32_BIT_OFFSETS, ..Self::default() }
    }

    #[inline(always)]
    pub(super) fn offset(&self) -> usize {
        self.offset
    }

    /// The offset of the next node.
    #[inline(always)]
    pub(super) fn end_offset(&self) -> usize {
        self.offset + self.cells_offset as usize + self.cells.len()
    }

    /// Verifies the first `bytes` bytes of the cell at `offset`.
    #[inline(always)]
    fn verify_cell(&self, offset: usize, bytes: usize) -> Checked<()> {
        let unverified = self.unverified.get();
        if unverified == 0 {
            return Ok(());
        }
        let begin = self.cells_offset as usize + offset;
        let bit_of = |byte: usize| (byte / BLOCK_BYTES).min(REMEMBERED_BLOCKS);
        let bits = u64::MAX << bit_of(begin) & u64::MAX >> (63 - bit_of(begin + bytes - 1));
        if unverified & bits == 0 { Ok(()) } else { self.verify_blocks(begin..begin + bytes) }
    }

    /// `range` counts from the beginning of the node.
    #[inline(never)]
    fn verify_blocks(&self, range: Range<usize>) -> Checked<()> {
        let blob = self.blob.expect("invariant: only the nodes of runs have checksums");
        let node = &blob.raw_bytes()[self.offset..self.end_offset()];
        let slots_offset = self.cells_offset as usize - size_of_val(self.slots);
        let (checksums, _) = node[HEADER_BYTES..slots_offset].as_chunks::<BLOCK_CHECKSUM_BYTES>();
        let mut unverified = self.unverified.get();
        for number in blocks_of(range) {
            if number < REMEMBERED_BLOCKS {
                if unverified >> number & 1 == 0 {
                    continue;
                }
                unverified &= !(1 << number);
            }
            if self.salt.checksum(number, block(node, slots_offset, number)) != checksums[number] {
                let offset = self.offset + number * BLOCK_BYTES;
                return Err(blob.damage(offset, "the block checksum does not match"));
            }
        }
        self.unverified.set(unverified);
        Ok(())
    }

    pub(super) fn is_branch(&self) -> bool {
        self.flags & IS_BRANCH != 0
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    #[inline(always)]
    fn cell_offset(&self, index: usize) -> usize {
        let slot = u32::from_le_bytes(self.slots[index]);
        (if self.flags & HAS_32_BIT_OFFSETS == 0 { slot & 0xffff } else { slot }) as usize
    }

    /// Decodes the cell at `offset`, and returns its entry with its encoded bytes.
    #[inline(always)]
    fn decode_unverified(&self, offset: usize) -> Checked<(IndexEntry<'a>, &'a [u8])> {
        let bytes = self.cells.get(offset..).unwrap_or_default();
        let mut input = ByteReader { unread: bytes };
        match IndexEntry::decode(&mut input) {
            Some(entry) => Ok((entry, &bytes[..bytes.len() - input.unread.len()])),
            None => Err(self.damage()),
        }
    }

    /// The node's entry `index`, with its encoded bytes.
    #[inline(always)]
    pub(super) fn cell(&self, index: usize) -> Checked<(IndexEntry<'a>, &'a [u8])> {
        let offset = self.cell_offset(index);
        let (entry, cell) = self.decode_unverified(offset)?;
        self.verify_cell(offset, cell.len())?;
        Ok((entry, cell))
    }

    /// The entry `index` without its payload, which may be long.
    #[inline(always)]
    pub(super) fn head(&self, index: usize) -> Checked<IndexEntry<'a>> {
        let offset = self.cell_offset(index);
        let (entry, cell) = self.decode_unverified(offset)?;
        self.verify_cell(offset, cell.len() - entry.payload.len())?;
        Ok(IndexEntry { payload: &[], ..entry })
    }

    #[inline(always)]
    pub(crate) fn entry(&self, index: usize) -> Checked<IndexEntry<'a>> {
        Ok(self.cell(index)?.0)
    }

    #[inline(always)]
    pub(crate) fn get(&self, index: usize) -> Checked<Option<IndexEntry<'a>>> {
        if index < self.len() { self.entry(index).map(Some) } else { Ok(None) }
    }

    /// The error for an undecodable entry.
    #[cold]
    #[inline(never)]
    pub(super) fn damage(&self) -> Box<Damage> {
        let blob = self.blob.expect("invariant: the write buffer is valid");
        blob.damage(self.offset, "an invalid cell")
    }

    /// Reads only the first byte of the cell.
    #[inline]
    pub(super) fn live_key_delta(&self, index: usize) -> Checked<i64> {
        let offset = self.cell_offset(index);
        let tag = u64::from(*self.cells.get(offset).ok_or_else(|| self.damage())?);
        self.verify_cell(offset, 1)?;
        Ok(i64::from(tag & IS_LIVE != 0) - i64::from(tag & WAS_LIVE != 0))
    }

    /// The number of the node's entries that sort before `(key, id)`.
    #[inline]
    pub(crate) fn count_before(&self, key: &[u8], id: ChangeId) -> Checked<usize> {
        self.search(key, id, Ordering::is_lt)
    }

    /// The number of the node's entries whose key is not after `key`.
    pub(super) fn count_up_to_key(&self, key: &[u8]) -> Checked<usize> {
        self.count_before(key, ChangeId::MIN)
    }

    /// The position of the child of this branch node in which a search for `(key, id)` continues.
    #[inline]
    pub(super) fn child_index_for(&self, key: &[u8], id: ChangeId) -> Checked<usize> {
        Ok(self.count_up_to(key, id)?.saturating_sub(1))
    }

    /// The number of the node's entries that do not sort after `(key, id)`.
    #[inline]
    pub(super) fn count_up_to(&self, key: &[u8], id: ChangeId) -> Checked<usize> {
        self.search(key, id, Ordering::is_le)
    }

    /// Prefetches the cells at which a search for `key` probably ends, judging by the hints alone.
    #[inline]
    pub(super) fn prefetch_near(&self, key: &[u8]) {
        // Begin one entry earlier: in a branch, a search follows the last entry that is not after
        // `key`.
        let offset = self.cell_offset(self.positions_with_hint_of(key).start.saturating_sub(1));
        prefetch_lines(self.cells.get(offset..).unwrap_or_default(), PREFETCHED_CELL_LINES);
    }

    /// Assumes that `key` has the node's common prefix. Returns all positions if the node has no
    /// hints.
    #[inline(always)]
    fn positions_with_hint_of(&self, key: &[u8]) -> Range<usize> {
        if self.flags & HAS_32_BIT_OFFSETS != 0 {
            return 0..self.len();
        }
        let wanted = key_hint(key, self.prefix_bytes.into());
        let hint_in = |slot: &[u8; SLOT_BYTES]| u16::from_le_bytes([slot[2], slot[3]]);
        let first = self.slots.partition_point(|slot| hint_in(slot) < wanted);
        let rest = &self.slots[first..];
        let count = match rest.get(FEW_ENTRIES) {
            Some(slot) if hint_in(slot) == wanted => {
                rest.partition_point(|it| hint_in(it) == wanted)
            }
            _ => rest.iter().take_while(|slot| hint_in(slot) == wanted).count(),
        };
        first..first + count
    }

    /// Searches `positions` for the first entry that is not `is_before`. Returns their end if there
    /// is none.
    #[inline(always)]
    fn partition_point(
        &self,
        positions: Range<usize>,
        is_before: impl Fn(IndexEntry<'a>) -> Checked<bool>,
    ) -> Checked<usize> {
        let Range { start: mut low, end: mut high } = positions;
        while low < high {
            let middle = (low + high) / 2;
            if is_before(self.head(middle)?)? {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    /// Counts the node's leading entries whose order relative to `(key, id)` satisfies `is_before`,
    /// by binary search.
    #[inline(always)]
    fn search(
        &self,
        key: &[u8],
        id: ChangeId,
        is_before: impl Fn(Ordering) -> bool,
    ) -> Checked<usize> {
        let prefix_bytes = usize::from(self.prefix_bytes);
        let mut positions = self.positions_with_hint_of(key);
        // Among the versions of one key, a search for the key or its end stops at either end.
        if positions.len() > FEW_ENTRIES {
            let Range { start, end } = positions;
            if id == ChangeId::MAX && !is_before(self.head(start)?.compare_with(key, id)) {
                positions = start..start;
            } else if id == ChangeId::MIN && is_before(self.head(end - 1)?.compare_with(key, id)) {
                positions = end..end;
            }
        }
        let count =
            self.partition_point(positions, |entry| Ok(is_before(entry.compare_with(key, id))))?;
        if prefix_bytes == 0 {
            return Ok(count);
        }
        // The hints ignore the prefix that all keys of the node share, so compare it with `key`
        // now. Any entry has it. To save a cache miss, take the one that the caller reads next: the
        // last counted child of a branch, or a leaf's next entry.
        let nearby_index = if self.is_branch() { count.saturating_sub(1) } else { count };
        let nearby_index = nearby_index.min(self.len() - 1);
        let common_prefix =
            self.head(nearby_index)?.key.get(..prefix_bytes).ok_or_else(|| self.damage())?;
        Ok(match key[..key.len().min(prefix_bytes)].cmp(common_prefix) {
            Ordering::Less => 0,
            Ordering::Equal => count,
            Ordering::Greater => self.len(),
        })
    }
}

#[inline(always)]
fn node_salt(of_run: Salt, header: [u8; HEADER_BYTES], offset: usize) -> Salt {
    of_run.with(offset as u64).with(u64::from_le_bytes(header))
}

/// The bytes of `node` that the checksum `number` covers. The header and the checksums are left out.
#[inline(always)]
fn block(node: &[u8], slots_offset: usize, number: usize) -> &[u8] {
    let bound = |number: usize| (number * BLOCK_BYTES).max(slots_offset).min(node.len());
    &node[bound(number)..bound(number + 1)]
}

#[inline]
fn key_hint(key: &[u8], prefix: usize) -> u16 {
    let byte = |at| key.get(at).copied().unwrap_or(0);
    u16::from_be_bytes([byte(prefix), byte(prefix + 1)])
}

pub(super) fn common_prefix_length(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

#[derive(Default)]
pub(super) struct NodeBuilder {
    cells: Vec<u8>,
    offsets: Vec<u32>,
}

impl NodeBuilder {
    /// Adds an entry. `cell` is the encoded entry, if the caller already has it.
    #[inline(always)]
    pub(super) fn push(&mut self, entry: &IndexEntry<'_>, cell: Option<&[u8]>) {
        self.offsets.push(self.cells.len().try_into().expect("invariant: a node is small"));
        match cell {
            Some(cell) => self.cells.extend_from_slice(cell),
            None => entry.encode(&mut self.cells),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.offsets.len()
    }

    /// The length of the node without checksums.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        HEADER_BYTES + self.offsets.len() * SLOT_BYTES + self.cells.len()
    }

    /// Appends zeros until the encoded node is `bytes` long.
    pub(super) fn pad(&mut self, bytes: usize) {
        self.cells.resize(self.cells.len() + bytes - self.bytes(), 0);
    }

    pub(super) fn entry(&self, index: usize) -> IndexEntry<'_> {
        let cell = IndexEntry::decode(&mut ByteReader {
            unread: &self.cells[self.offsets[index] as usize..],
        });
        cell.expect("invariant: the cell was encoded here")
    }

    #[inline(always)]
    pub(super) fn last_key(&self) -> Option<&[u8]> {
        self.offsets.last().map(|offset| self.key(*offset))
    }

    #[inline(always)]
    fn key(&self, offset: u32) -> &[u8] {
        let mut input = ByteReader { unread: &self.cells[offset as usize..] };
        // Skip the first varint, which has the payload's length and the flags. The second is the
        // key's length.
        let key = input.varint().and(input.varint()).and_then(|bytes| input.bytes(bytes));
        key.expect("invariant: the cell was encoded here")
    }

    /// Appends the node to `out`, and begins the next one. `offset` is that of the node in a run that
    /// has `salt`. Returns its length.
    pub(super) fn finish(
        &mut self,
        is_branch: bool,
        salt: Option<Salt>,
        offset: usize,
        out: &mut Vec<u8>,
    ) -> usize {
        let last_offset = *self.offsets.last().expect("invariant: a node has a cell");
        let is_wide = last_offset > 0xffff;
        // The keys are sorted, so all share the common prefix of the first and the last. Its length
        // must fit one byte.
        let prefix_bytes = if is_wide {
            0
        } else {
            common_prefix_length(self.key(0), self.key(last_offset)).min(255)
        };
        // The checksums take a part of the blocks that they are counted by.
        let blocks = salt.map_or(0, |_| self.bytes().div_ceil(BLOCK_BYTES - BLOCK_CHECKSUM_BYTES));
        let length = self.bytes() + blocks * BLOCK_CHECKSUM_BYTES;
        let bytes = u32::try_from(length).expect("invariant: keys and records are bounded");
        let count = u16::try_from(self.len()).expect("invariant: a node is small");
        let flags = u8::from(is_branch) * IS_BRANCH + u8::from(is_wide) * HAS_32_BIT_OFFSETS;
        let ([a, b, c, d], [count_low, count_high]) = (bytes.to_le_bytes(), count.to_le_bytes());
        let header = [a, b, c, d, count_low, count_high, flags, prefix_bytes as u8];
        let begin = out.len();
        let slots_offset = HEADER_BYTES + blocks * BLOCK_CHECKSUM_BYTES;
        out.extend_from_slice(&header);
        out.resize(begin + slots_offset, 0);
        for &offset in &self.offsets {
            let hint = if is_wide { 0 } else { key_hint(self.key(offset), prefix_bytes) };
            out.extend_from_slice(&(u32::from(hint) << 16 | offset).to_le_bytes());
        }
        out.extend_from_slice(&self.cells);
        let node = &mut out[begin..];
        let salt = node_salt(salt.unwrap_or_default(), header, offset);
        for number in 0..blocks {
            let checksum = salt.checksum(number, block(node, slots_offset, number));
            node[HEADER_BYTES..].as_chunks_mut().0[number] = checksum;
        }
        self.cells.clear();
        self.offsets.clear();
        length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_compares_only_the_keys_with_the_same_two_bytes_after_the_prefix() {
        let mut builder = NodeBuilder::default();
        let mut bytes = Vec::new();
        let id = ChangeId::default();
        for key in ["pod/a", "pod/ab1", "pod/ab2", "pod/ac", "pod/ba"].map(str::as_bytes) {
            builder
                .push(&IndexEntry { key, id, is_live: true, was_live: false, payload: b"" }, None);
        }
        builder.finish(false, None, 0, &mut bytes);
        let blob = Blob::in_memory(bytes);
        let node = RunNode::read(&blob, None, 0).unwrap();
        assert_eq!(node.positions_with_hint_of(b"pod/a"), 0..1);
        assert_eq!(node.positions_with_hint_of(b"pod/ab9"), 1..3);
        assert_eq!(node.positions_with_hint_of(b"pod/ad"), 4..4);
    }

    #[test]
    fn no_flipped_bit_changes_what_a_node_of_any_length_returns() {
        let salt = crate::blocks::FileFormat::BlockChecksums.salt_for(7);
        for payload_bytes in (0..140).chain([4000, 9000]) {
            let payload = vec![7; payload_bytes];
            let id = ChangeId::default();
            let entry =
                |key| IndexEntry { key, id, is_live: true, was_live: false, payload: &payload };
            let entries = [entry(b"key/a"), entry(b"key/b")];
            let mut builder = NodeBuilder::default();
            entries.iter().for_each(|entry| builder.push(entry, None));
            let mut bytes = vec![0; 3];
            builder.finish(false, salt, 3, &mut bytes);
            let is_right = |bytes| -> Checked<bool> {
                let blob = Blob::in_memory(bytes);
                let node = RunNode::read(&blob, salt, 3)?;
                Ok(node.count_before(b"key/b", id)? == 1
                    && node.live_key_delta(1)? == 1
                    && [node.entry(0)?, node.entry(1)?] == entries
                    && (node.len(), node.end_offset()) == (2, blob.len()))
            };
            assert!(is_right(bytes.clone()).unwrap());
            for offset in 3..bytes.len() {
                let mut flipped = bytes.clone();
                flipped[offset] ^= 1 << ((offset + payload_bytes) % 8);
                assert!(is_right(flipped).unwrap_or(true), "{payload_bytes}: {offset}");
            }
        }
    }
}

//! Leaves and branches, as the bytes they have in memory and in a file.
//!
//! `FORMAT.md` specifies the layout. A page is a header, an array of slots in key order that grows
//! up, and a heap of cells that grows down from the end. Pages of earlier releases may have holes
//! in the heap.
//!
//! A slot holds its cell's offset and the *head* of its key: the four bytes after the prefix that
//! all keys of the page share. A search compares heads, which are adjacent, and reads a cell only
//! if heads are equal; otherwise each comparison would read another cache line. A new key may
//! shorten the prefix.
//!
//! The functions here keep one page sound, its sum of live keys included. They do not compare keys,
//! because that may need overflow pages (`read`). They trust the bytes: pages are made by this
//! process, or verified when they are read from a file.

use std::ops::Range;

use urd_base::numbers::u64_at;

use super::cell::{
    BRANCH_CELL_HEADER_BYTES, BranchCell, CHILD_AT, CHILD_LIVE_KEYS_AT, CellKey, FLAG_LIVE_KEY,
    KEY_LEN_AT, KEY_PREFIX_BYTES, LEAF_CELL_HEADER_BYTES, LeafCell, VALUE_LEN_AT, read_cell_key,
};
use super::layout::{PAGE_BYTES, TRAILER_BYTES, set_u16_at, u16_at, write_trailer};
use super::page_id::PageId;

/// Size of a page in memory, where it lacks the trailer that it has in a file.
pub(super) const BODY_BYTES: usize = PAGE_BYTES - TRAILER_BYTES;
/// Size of a page's header, which the slots follow.
pub(super) const HEADER_BYTES: usize = 26;
/// Size of a slot: the key's head (4), the cell's offset (2).
pub(super) const SLOT_BYTES: usize = 6;
pub(super) const SLOT_HEAD_AT: usize = 0;
pub(super) const SLOT_OFFSET_AT: usize = 4;
/// Bytes of a page that are available for slots and cells.
pub(super) const USABLE_BYTES: usize = BODY_BYTES - HEADER_BYTES;

/// Size limit of a cell. Two cells always fit in a page, so a page that overflows by one can always
/// be split in two.
pub(super) const CELL_BYTES_MAX: usize = USABLE_BYTES / 2 - SLOT_BYTES;
/// The longest key that a leaf cell holds inline. Longer keys are in overflow pages.
pub(super) const LEAF_KEY_BYTES_MAX: usize = 1024;
/// The longest separator that a branch cell holds inline. So a branch has space for at least 14
/// children, which bounds the depth.
pub(super) const BRANCH_KEY_BYTES_MAX: usize = 256;
/// The longest common prefix. The head that follows it must lie within the `KEY_PREFIX_BYTES` that
/// a page holds of a long key.
pub(super) const COMMON_BYTES_MAX: usize = KEY_PREFIX_BYTES - HEAD_BYTES;
const HEAD_BYTES: usize = 4;

/// A page's header stores the number of the last inserted cell in twelve bits, so a page must have
/// fewer than 4,096 cells.
const _: () = assert!(USABLE_BYTES / (SLOT_BYTES + LEAF_CELL_HEADER_BYTES) < 1 << 12);
const _: () = assert!(BODY_BYTES <= u16::MAX as usize);
const _: () = assert!(LEAF_CELL_HEADER_BYTES + LEAF_KEY_BYTES_MAX + 64 <= CELL_BYTES_MAX);
const _: () = assert!(COMMON_BYTES_MAX <= u8::MAX as usize);
const _: () = assert!(KEY_PREFIX_BYTES < BRANCH_KEY_BYTES_MAX);
const _: () = assert!(
    14 * (BRANCH_CELL_HEADER_BYTES + BRANCH_KEY_BYTES_MAX + SLOT_BYTES) <= USABLE_BYTES,
    "the depth bound counts on this fan-out"
);

/// Byte offsets of the fields in a page's header.
pub(super) const KIND_AT: usize = 0;
pub(super) const PREFIX_LEN_AT: usize = 1;
pub(super) const CELL_COUNT_AT: usize = 2;
pub(super) const HEAP_START_AT: usize = 4;
pub(super) const HOLES_AT: usize = 6;
pub(super) const LIVE_KEYS_AT: usize = 8;
pub(super) const COMMIT_AT: usize = 16;
pub(super) const SPLIT_HINT_AT: usize = 24;

pub(super) const KIND_LEAF: u8 = 1;
pub(super) const KIND_BRANCH: u8 = 2;
pub(super) const KIND_OVERFLOW: u8 = 3;

/// One page of the B+tree: a leaf or a branch.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(super) struct TreeNode {
    bytes: [u8; BODY_BYTES],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageKind {
    Leaf,
    Branch,
}

impl TreeNode {
    pub(super) fn new(kind: PageKind, commit_number: u64) -> TreeNode {
        let mut node = TreeNode { bytes: [0; BODY_BYTES] };
        node.bytes[KIND_AT] = match kind {
            PageKind::Leaf => KIND_LEAF,
            PageKind::Branch => KIND_BRANCH,
        };
        set_u16_at(&mut node.bytes, HEAP_START_AT, BODY_BYTES);
        node.put_u64(COMMIT_AT, commit_number);
        node
    }

    /// Wraps a page's bytes without checking them. The caller must verify them.
    pub(super) fn from_body(bytes: [u8; BODY_BYTES]) -> TreeNode {
        TreeNode { bytes }
    }

    #[inline]
    pub(super) fn kind(&self) -> PageKind {
        if self.bytes[KIND_AT] == KIND_LEAF { PageKind::Leaf } else { PageKind::Branch }
    }

    #[inline]
    pub(super) fn cell_count(&self) -> usize {
        u16_at(&self.bytes, CELL_COUNT_AT)
    }

    /// Number of live user keys in this leaf, or beneath this branch.
    #[inline]
    pub(super) fn live_keys(&self) -> u64 {
        u64_at(&self.bytes, LIVE_KEYS_AT)
    }

    #[inline]
    pub(super) fn commit_number(&self) -> u64 {
        u64_at(&self.bytes, COMMIT_AT)
    }

    /// The page's bytes without its trailer (id and checksum).
    pub(super) fn body(&self) -> &[u8; BODY_BYTES] {
        &self.bytes
    }

    /// Appends the page to `out` as it is stored in a file: with a trailer that has `id` and a
    /// checksum.
    pub(super) fn write(&self, id: PageId, out: &mut Vec<u8>) {
        let begin = out.len();
        out.extend_from_slice(&self.bytes);
        out.resize(begin + PAGE_BYTES, 0);
        write_trailer(id, &mut out[begin..]);
    }

    /// Offset in the page at which the cell heap begins: at its lowest cell or hole.
    pub(super) fn heap_start(&self) -> usize {
        u16_at(&self.bytes, HEAP_START_AT)
    }

    /// Bytes left for slots and cells, including the holes between cells.
    pub(super) fn free_bytes(&self) -> usize {
        self.gap().len() + u16_at(&self.bytes, HOLES_AT)
    }

    pub(super) fn used_bytes(&self) -> usize {
        USABLE_BYTES - self.free_bytes()
    }

    /// Whether there is space for another cell of `len` bytes.
    pub(super) fn fits(&self, len: usize) -> bool {
        self.free_bytes() >= len + SLOT_BYTES
    }

    #[inline]
    pub(super) fn key(&self, index: usize) -> CellKey<'_> {
        read_cell_key(self.cell(index), self.cell_header_bytes())
    }

    /// Length of a prefix, not always the longest, that all keys of the page share. A branch's
    /// first key is empty and exempt.
    #[inline]
    pub(super) fn common_prefix_len(&self) -> usize {
        usize::from(self.bytes[PREFIX_LEN_AT])
    }

    #[inline]
    pub(super) fn head(&self, index: usize) -> Head {
        Head::read(&self.bytes, slot_at(index) + SLOT_HEAD_AT)
    }

    /// The index of the first cell with a real key: 0 in a leaf, 1 in a branch. A branch's first
    /// key is empty: no lower bound.
    #[inline]
    pub(super) fn first_keyed_cell(&self) -> usize {
        match self.kind() {
            PageKind::Leaf => 0,
            PageKind::Branch => 1,
        }
    }

    #[inline]
    pub(super) fn record(&self, index: usize) -> LeafCell<'_> {
        debug_assert_eq!(self.kind(), PageKind::Leaf);
        LeafCell::read(self.cell(index))
    }

    #[inline]
    pub(super) fn child(&self, index: usize) -> PageId {
        debug_assert_eq!(self.kind(), PageKind::Branch);
        PageId(u64_at(self.cell(index), CHILD_AT))
    }

    /// Number of live user keys in cell `index`: 0 or 1 in a leaf, and in a branch the total of
    /// that child's subtree.
    #[inline]
    pub(super) fn live_keys_of_cell(&self, index: usize) -> u64 {
        match self.kind() {
            PageKind::Leaf => u64::from(self.cell(index)[0] & FLAG_LIVE_KEY != 0),
            PageKind::Branch => u64_at(self.cell(index), CHILD_LIVE_KEYS_AT),
        }
    }

    /// Encoded length of cell `index`: its header, its key, and in a leaf its value.
    pub(super) fn cell_len(&self, index: usize) -> usize {
        let cell = self.cell(index);
        let value_len = if self.kind() == PageKind::Leaf { u16_at(cell, VALUE_LEN_AT) } else { 0 };
        self.cell_header_bytes() + u16_at(cell, KEY_LEN_AT) + value_len
    }

    /// Appends a record to a leaf. There must be space.
    pub(super) fn push_record(&mut self, cell: &LeafCell<'_>) {
        debug_assert_eq!(self.kind(), PageKind::Leaf);
        cell.write(self.push_cell(cell.len()));
        self.write_last_head(cell.key.inline_bytes());
        self.put_u64(LIVE_KEYS_AT, self.live_keys() + u64::from(cell.is_live_key));
    }

    /// Appends a child to a branch. There must be space.
    pub(super) fn push_child(&mut self, cell: &BranchCell<'_>) {
        debug_assert_eq!(self.kind(), PageKind::Branch);
        cell.write(self.push_cell(cell.len()));
        // The first child of a branch has no key.
        if self.cell_count() > self.first_keyed_cell() {
            self.write_last_head(cell.key.inline_bytes());
        }
        self.put_u64(LIVE_KEYS_AT, self.live_keys() + cell.live_keys);
    }

    /// Writes the head of the cell just appended. If `key` does not share the common prefix,
    /// shortens the prefix and rewrites all heads.
    fn write_last_head(&mut self, key: &[u8]) {
        let first_index = self.first_keyed_cell();
        let last_index = self.cell_count() - 1;
        let prefix_len_max =
            if last_index == first_index { COMMON_BYTES_MAX } else { self.common_prefix_len() };
        let pairs = key.iter().zip(self.key(first_index).inline_bytes()).take(prefix_len_max);
        let prefix_len = pairs.take_while(|(a, b)| a == b).count();
        let first_outdated_slot =
            if prefix_len == self.common_prefix_len() { last_index } else { first_index };
        self.bytes[PREFIX_LEN_AT] =
            u8::try_from(prefix_len).expect("invariant: at most COMMON_BYTES_MAX");
        for index in first_outdated_slot..=last_index {
            let head = Head::new(self.key(index).inline_bytes(), prefix_len);
            head.write(&mut self.bytes, slot_at(index) + SLOT_HEAD_AT);
        }
    }

    /// Appends a cell of `len` bytes with its slot, and returns the cell's bytes for the caller to
    /// fill.
    fn push_cell(&mut self, len: usize) -> &mut [u8] {
        assert!(
            self.gap().len() >= len + SLOT_BYTES,
            "invariant: the caller begins another page when this one is full"
        );
        let index = self.cell_count();
        let offset = self.heap_start() - len;
        set_u16_at(&mut self.bytes, slot_at(index) + SLOT_OFFSET_AT, offset);
        set_u16_at(&mut self.bytes, CELL_COUNT_AT, index + 1);
        set_u16_at(&mut self.bytes, HEAP_START_AT, offset);
        // Record in the header that cells were inserted in ascending order. Earlier releases use
        // this hint to split the page. The hint has the cell's index in 12 bits, and then two bits
        // each for recent insertions in rising and in falling order.
        let rising = index.min(3);
        // Those releases count an insertion at the hint's previous index as falling, and an empty
        // page's hint has index 0.
        let falling = usize::from(index == 0);
        set_u16_at(&mut self.bytes, SPLIT_HINT_AT, index | rising << 12 | falling << 14);
        &mut self.bytes[offset..offset + len]
    }

    /// The unused bytes between a page's slots and its cells.
    fn gap(&self) -> Range<usize> {
        slot_at(self.cell_count())..self.heap_start()
    }

    #[inline]
    fn cell_header_bytes(&self) -> usize {
        match self.kind() {
            PageKind::Leaf => LEAF_CELL_HEADER_BYTES,
            PageKind::Branch => BRANCH_CELL_HEADER_BYTES,
        }
    }

    #[inline]
    pub(super) fn cell_offset(&self, index: usize) -> usize {
        debug_assert!(index < self.cell_count());
        u16_at(&self.bytes, slot_at(index) + SLOT_OFFSET_AT)
    }

    /// The bytes from the start of cell `index` to the end of the page.
    #[inline]
    fn cell(&self, index: usize) -> &[u8] {
        &self.bytes[self.cell_offset(index)..]
    }

    fn put_u64(&mut self, at: usize, value: u64) {
        self.bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
    }
}

/// The four bytes of a key that follow its page's common prefix, padded with zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Head(u32);

impl Head {
    #[inline]
    pub(super) fn new(key: &[u8], common_prefix_len: usize) -> Head {
        let rest = key.get(common_prefix_len..).unwrap_or_default();
        Head(u32::from_be_bytes(std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0))))
    }

    #[inline]
    fn read(bytes: &[u8; BODY_BYTES], at: usize) -> Head {
        let head = bytes[at..].first_chunk().expect("invariant: a slot lies within the page");
        Head(u32::from_be_bytes(*head))
    }

    fn write(self, bytes: &mut [u8; BODY_BYTES], at: usize) {
        bytes[at..at + HEAD_BYTES].copy_from_slice(&self.0.to_be_bytes());
    }
}

#[inline]
fn slot_at(index: usize) -> usize {
    HEADER_BYTES + index * SLOT_BYTES
}

//! Leaves and branches, as the bytes they have in memory and in a file.
//!
//! `FORMAT.md` specifies the layout. A page is a header, an array of slots in key order that grows
//! up, and a heap of cells that grows down from the end. The heap may have holes.
//!
//! A slot holds its cell's offset and the *head* of its key: the four bytes after the prefix that
//! all keys of the page share. A search compares heads, which are adjacent, and reads a cell only
//! if heads are equal; otherwise each comparison would read another cache line. A new key may
//! shorten the prefix.
//!
//! The functions here trust the bytes, which `untrusted` has checked.

use std::ops::Range;

use urd_base::numbers::u64_at;

use super::cell::{
    BRANCH_CELL_HEADER_BYTES, CHILD_AT, CellKey, KEY_LEN_AT, KEY_PREFIX_BYTES,
    LEAF_CELL_HEADER_BYTES, LeafCell, VALUE_LEN_AT, read_cell_key,
};
use super::layout::{PAGE_BYTES, TRAILER_BYTES, u16_at};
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
/// The longest common prefix. The head that follows it must lie within the `KEY_PREFIX_BYTES` that
/// a page holds of a long key.
pub(super) const COMMON_BYTES_MAX: usize = KEY_PREFIX_BYTES - HEAD_BYTES;
const HEAD_BYTES: usize = 4;

/// Byte offsets of the fields in a page's header.
pub(super) const KIND_AT: usize = 0;
pub(super) const PREFIX_LEN_AT: usize = 1;
pub(super) const CELL_COUNT_AT: usize = 2;
pub(super) const HEAP_START_AT: usize = 4;
pub(super) const HOLES_AT: usize = 6;
pub(super) const COMMIT_AT: usize = 16;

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

    /// The page's bytes without its trailer (id and checksum).
    pub(super) fn body(&self) -> &[u8; BODY_BYTES] {
        &self.bytes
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

    /// Encoded length of cell `index`: its header, its key, and in a leaf its value.
    pub(super) fn cell_len(&self, index: usize) -> usize {
        let cell = self.cell(index);
        let value_len = if self.kind() == PageKind::Leaf { u16_at(cell, VALUE_LEN_AT) } else { 0 };
        self.cell_header_bytes() + u16_at(cell, KEY_LEN_AT) + value_len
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
}

#[inline]
fn slot_at(index: usize) -> usize {
    HEADER_BYTES + index * SLOT_BYTES
}

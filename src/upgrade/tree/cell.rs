//! The encoding of a page's cells: one record in a leaf, one child in a branch.
//!
//! A cell is read through a type that borrows the page. Keys and values too
//! long for a page leave an [`OverflowRef`] in the cell; a key also leaves its first bytes, which
//! decide most comparisons without its overflow pages.

use urd_base::numbers::u64_at;

use super::layout::u16_at;
use super::page_id::PageId;

/// Bytes of a long key that are also in its cell. The whole key is in overflow pages.
pub(super) const KEY_PREFIX_BYTES: usize = 128;

/// Size of a leaf cell's head: flags (1), key part length (2), value part length (2).
pub(super) const LEAF_CELL_HEADER_BYTES: usize = 5;
/// Size of a branch cell's header: flags (1), key part length (2), child page (8), live keys
/// beneath the child (8).
pub(super) const BRANCH_CELL_HEADER_BYTES: usize = 19;
/// Size of a reference to overflow pages: first page (8), length (4).
pub(super) const OVERFLOW_REF_BYTES: usize = 12;

pub(super) const FLAG_LIVE_KEY: u8 = 1;
pub(super) const FLAG_KEY_OVERFLOWS: u8 = 2;
pub(super) const FLAG_VALUE_OVERFLOWS: u8 = 4;

/// Byte offsets of the fields in the header of a B+tree cell.
const FLAGS_AT: usize = 0;
pub(super) const KEY_LEN_AT: usize = 1;
pub(super) const VALUE_LEN_AT: usize = 3;
pub(super) const CHILD_AT: usize = 3;

/// A reference to a run: consecutive overflow pages that hold one long key or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OverflowRef {
    /// The first of the overflow pages.
    pub(super) page: PageId,
}

impl OverflowRef {
    fn read(bytes: &[u8]) -> OverflowRef {
        OverflowRef { page: PageId(u64_at(bytes, 0)) }
    }
}

/// A key as a cell stores it: inline, or as a prefix with a reference to overflow pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CellKey<'a> {
    Inline(&'a [u8]),
    /// The key's first [`KEY_PREFIX_BYTES`], and the overflow pages that hold all of it.
    Overflow {
        prefix: &'a [u8],
        overflow: OverflowRef,
    },
}

impl<'a> CellKey<'a> {
    #[inline]
    fn read(flags: u8, stored: &'a [u8]) -> CellKey<'a> {
        if flags & FLAG_KEY_OVERFLOWS == 0 {
            return CellKey::Inline(stored);
        }
        let (prefix, overflow) = stored.split_at(stored.len() - OVERFLOW_REF_BYTES);
        CellKey::Overflow { prefix, overflow: OverflowRef::read(overflow) }
    }

    /// The key's bytes that are in its cell: all of a short key, or the prefix of a long one.
    #[inline]
    pub(super) fn inline_bytes(&self) -> &'a [u8] {
        match self {
            CellKey::Inline(bytes) | CellKey::Overflow { prefix: bytes, .. } => bytes,
        }
    }

    pub(super) fn overflow(&self) -> Option<OverflowRef> {
        match self {
            CellKey::Inline(_) => None,
            CellKey::Overflow { overflow, .. } => Some(*overflow),
        }
    }
}

/// A value as a leaf cell stores it: inline, or as a reference to overflow pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CellValue<'a> {
    Inline(&'a [u8]),
    Overflow(OverflowRef),
}

impl CellValue<'_> {
    pub(super) fn overflow(&self) -> Option<OverflowRef> {
        match self {
            CellValue::Inline(_) => None,
            CellValue::Overflow(overflow) => Some(*overflow),
        }
    }
}

/// One record in a leaf page: a key and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeafCell<'a> {
    pub(super) key: CellKey<'a>,
    pub(super) value: CellValue<'a>,
}

impl<'a> LeafCell<'a> {
    /// Decodes the cell at the start of `bytes`.
    #[inline]
    pub(super) fn read(bytes: &'a [u8]) -> LeafCell<'a> {
        let flags = bytes[FLAGS_AT];
        let key_len = u16_at(bytes, KEY_LEN_AT);
        let value_len = u16_at(bytes, VALUE_LEN_AT);
        let (key, rest) = bytes[LEAF_CELL_HEADER_BYTES..].split_at(key_len);
        let value = &rest[..value_len];
        LeafCell {
            key: CellKey::read(flags, key),
            value: if flags & FLAG_VALUE_OVERFLOWS == 0 {
                CellValue::Inline(value)
            } else {
                CellValue::Overflow(OverflowRef::read(value))
            },
        }
    }
}

#[inline]
pub(super) fn read_cell_key(bytes: &[u8], header_bytes: usize) -> CellKey<'_> {
    let key_len = u16_at(bytes, KEY_LEN_AT);
    CellKey::read(bytes[FLAGS_AT], &bytes[header_bytes..header_bytes + key_len])
}

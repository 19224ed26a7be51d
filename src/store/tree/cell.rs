//! The encoding of a page's cells: one record in a leaf, one child in a branch.
//!
//! A cell is read and written through the same type, which borrows the page. Keys and values too long for a page leave a
//! [`RunRef`] in the cell; a key also leaves its first bytes, which decide most comparisons without its overflow pages.

use bytes::BufMut;
use urd_base::numbers::{u32_at, u64_at};

use super::layout::{to_u16, u16_at};
use super::page_id::PageId;

/// Bytes of a long key that are also in its cell. The whole key is in overflow pages.
pub(super) const KEY_PREFIX_BYTES: usize = 128;

/// Size of a leaf cell's head: flags (1), key part length (2), value part length (2).
pub(super) const LEAF_HEAD_BYTES: usize = 5;
/// Size of a branch cell's header: flags (1), key part length (2), child page (8), live keys beneath the child (8).
pub(super) const BRANCH_HEAD_BYTES: usize = 19;
/// Size of a reference to overflow pages: first page (8), length (4).
pub(super) const RUN_REF_BYTES: usize = 12;

pub(super) const FLAG_COUNTED: u8 = 1;
pub(super) const FLAG_KEY_IN_RUN: u8 = 2;
pub(super) const FLAG_VALUE_IN_RUN: u8 = 4;

/// Byte offsets of the fields in the header of a B+tree cell.
pub(super) const KEY_LEN_AT: usize = 1;
pub(super) const VALUE_LEN_AT: usize = 3;
pub(super) const CHILD_AT: usize = 3;
pub(super) const COUNTED_AT: usize = 11;

/// A reference to a run: consecutive overflow pages that hold one long key or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RunRef {
    /// The first of the overflow pages.
    pub(super) page: PageId,
    /// Length of the key or value in the overflow pages, in bytes.
    pub(super) len: u32,
}

impl RunRef {
    fn read(bytes: &[u8]) -> RunRef {
        RunRef { page: PageId(u64_at(bytes, 0)), len: u32_at(bytes, 8) }
    }

    fn write(self, out: &mut impl BufMut) {
        out.put_u64_le(self.page.0);
        out.put_u32_le(self.len);
    }
}

/// A key as a cell stores it: inline, or as a prefix with a reference to overflow pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CellKey<'a> {
    /// A key that is short enough to be stored whole in its cell.
    Inline(&'a [u8]),
    /// The key's first [`KEY_PREFIX_BYTES`], and the overflow pages that hold all of it.
    Run { prefix: &'a [u8], run: RunRef },
}

impl<'a> CellKey<'a> {
    pub(super) const EMPTY: CellKey<'static> = CellKey::Inline(&[]);

    #[inline]
    fn read(flags: u8, part: &'a [u8]) -> CellKey<'a> {
        if flags & FLAG_KEY_IN_RUN == 0 {
            return CellKey::Inline(part);
        }
        let (prefix, run) = part.split_at(part.len() - RUN_REF_BYTES);
        CellKey::Run { prefix, run: RunRef::read(run) }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            CellKey::Inline(key) => key.len(),
            CellKey::Run { prefix, .. } => prefix.len() + RUN_REF_BYTES,
        }
    }

    #[inline]
    pub(super) fn part(&self) -> &'a [u8] {
        match self {
            CellKey::Inline(part) | CellKey::Run { prefix: part, .. } => part,
        }
    }

    pub(super) fn run(&self) -> Option<RunRef> {
        match self {
            CellKey::Inline(_) => None,
            CellKey::Run { run, .. } => Some(*run),
        }
    }

    fn flag(&self) -> u8 {
        match self {
            CellKey::Inline(_) => 0,
            CellKey::Run { .. } => FLAG_KEY_IN_RUN,
        }
    }

    fn write(&self, out: &mut impl BufMut) {
        out.put_slice(self.part());
        if let Some(run) = self.run() {
            run.write(out);
        }
    }
}

/// A value as a leaf cell stores it: inline, or as a reference to overflow pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CellValue<'a> {
    Inline(&'a [u8]),
    Run(RunRef),
}

impl CellValue<'_> {
    fn len(&self) -> usize {
        match self {
            CellValue::Inline(value) => value.len(),
            CellValue::Run(_) => RUN_REF_BYTES,
        }
    }

    pub(super) fn run(&self) -> Option<RunRef> {
        match self {
            CellValue::Inline(_) => None,
            CellValue::Run(run) => Some(*run),
        }
    }
}

/// One record in a leaf page: a key and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeafCell<'a> {
    pub(super) counted: bool,
    pub(super) key: CellKey<'a>,
    pub(super) value: CellValue<'a>,
}

impl<'a> LeafCell<'a> {
    /// Decodes the leaf cell at the start of `bytes`.
    #[inline]
    pub(super) fn read(bytes: &'a [u8]) -> LeafCell<'a> {
        let flags = bytes[0];
        let key_len = u16_at(bytes, KEY_LEN_AT);
        let value_len = u16_at(bytes, VALUE_LEN_AT);
        let (key, rest) = bytes[LEAF_HEAD_BYTES..].split_at(key_len);
        let value = &rest[..value_len];
        LeafCell {
            counted: flags & FLAG_COUNTED != 0,
            key: CellKey::read(flags, key),
            value: if flags & FLAG_VALUE_IN_RUN == 0 {
                CellValue::Inline(value)
            } else {
                CellValue::Run(RunRef::read(value))
            },
        }
    }

    pub(super) fn len(&self) -> usize {
        LEAF_HEAD_BYTES + self.key.len() + self.value.len()
    }

    /// Encodes the leaf cell into `out`, which must have exactly the cell's encoded length.
    pub(super) fn write(&self, mut out: &mut [u8]) {
        let counted = if self.counted { FLAG_COUNTED } else { 0 };
        let value_flag = if self.value.run().is_some() { FLAG_VALUE_IN_RUN } else { 0 };
        out.put_u8(counted | self.key.flag() | value_flag);
        out.put_u16_le(to_u16(self.key.len()));
        out.put_u16_le(to_u16(self.value.len()));
        self.key.write(&mut out);
        match self.value {
            CellValue::Inline(bytes) => out.put_slice(bytes),
            CellValue::Run(run) => run.write(&mut out),
        }
    }
}

/// One child of a branch. It covers the keys from `key` on, up to the next cell's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BranchCell<'a> {
    pub(super) key: CellKey<'a>,
    pub(super) child: PageId,
    /// Number of live user keys in the child's subtree.
    pub(super) counted: u64,
}

impl BranchCell<'_> {
    pub(super) fn len(&self) -> usize {
        BRANCH_HEAD_BYTES + self.key.len()
    }

    /// Encodes the branch cell into `out`, which must have exactly the cell's encoded length.
    pub(super) fn write(&self, mut out: &mut [u8]) {
        out.put_u8(self.key.flag());
        out.put_u16_le(to_u16(self.key.len()));
        out.put_u64_le(self.child.0);
        out.put_u64_le(self.counted);
        self.key.write(&mut out);
    }
}

/// Reads the key of the cell at the start of `bytes`. `head` is the length of the cell's header.
#[inline]
pub(super) fn key_part(bytes: &[u8], head: usize) -> CellKey<'_> {
    let key_len = u16_at(bytes, KEY_LEN_AT);
    CellKey::read(bytes[0], &bytes[head..head + key_len])
}

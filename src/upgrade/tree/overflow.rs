//! Overflow pages: consecutive pages that hold one long key or value, with one header and one
//! trailer.
//!
//! `FORMAT.md` and error messages call them a run.

use super::cell::OverflowRef;
use super::layout::{PAGE_BYTES, TRAILER_BYTES, write_trailer};
use super::page::{KIND_AT, KIND_OVERFLOW};
use super::page_id::PageId;

/// Size of the header of overflow pages: kind (1), zero (3), length (4), commit number (8).
pub(super) const OVERFLOW_HEADER_BYTES: usize = 16;
pub(super) const OVERFLOW_LEN_AT: usize = 4;
pub(super) const OVERFLOW_COMMIT_AT: usize = 8;

/// Appends `data` to `out` as overflow pages that begin at page `id`, with the tree's
/// `commit_number` in their header.
pub(super) fn write_overflow_pages(
    data: &[u8],
    commit_number: u64,
    id: PageId,
    out: &mut Vec<u8>,
) -> OverflowRef {
    let len = u32::try_from(data.len()).expect("invariant: keys and values are bounded");
    let begin = out.len();
    out.resize(begin + overflow_page_count(data.len()) * PAGE_BYTES, 0);
    let pages = &mut out[begin..];
    pages[KIND_AT] = KIND_OVERFLOW;
    pages[OVERFLOW_LEN_AT..][..4].copy_from_slice(&len.to_le_bytes());
    pages[OVERFLOW_COMMIT_AT..][..8].copy_from_slice(&commit_number.to_le_bytes());
    pages[OVERFLOW_HEADER_BYTES..][..data.len()].copy_from_slice(data);
    write_trailer(id, pages);
    OverflowRef { page: id, len }
}

/// Number of overflow pages that a key or value of `len` bytes takes.
pub(super) fn overflow_page_count(len: usize) -> usize {
    (OVERFLOW_HEADER_BYTES + len + TRAILER_BYTES).div_ceil(PAGE_BYTES)
}

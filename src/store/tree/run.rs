//! A run: consecutive pages that hold one long key or value, whole and contiguous.
//!
//! A run takes as many pages as header, data and trailer need.

use super::cell::RunRef;
use super::layout::{PAGE_BYTES, TRAILER_BYTES, seal};
use super::page::{KIND_AT, KIND_RUN};
use super::page_id::PageId;

/// Size of the header of overflow pages: kind (1), zero (3), length (4), version (8).
pub(super) const RUN_HEADER_BYTES: usize = 16;
pub(super) const RUN_LEN_AT: usize = 4;
pub(super) const RUN_VERSION_AT: usize = 8;

/// Appends `data` to `out` as overflow pages that begin at page `id`, with the tree's `version` in their header.
pub(super) fn write_run(data: &[u8], version: u64, id: PageId, out: &mut Vec<u8>) -> RunRef {
    let len = u32::try_from(data.len()).expect("invariant: keys and values are bounded");
    let begin = out.len();
    out.resize(begin + run_pages(data.len()) * PAGE_BYTES, 0);
    let run = &mut out[begin..];
    run[KIND_AT] = KIND_RUN;
    run[RUN_LEN_AT..][..4].copy_from_slice(&len.to_le_bytes());
    run[RUN_VERSION_AT..][..8].copy_from_slice(&version.to_le_bytes());
    run[RUN_HEADER_BYTES..][..data.len()].copy_from_slice(data);
    seal(id, run);
    RunRef { page: id, len }
}

/// Number of overflow pages that a key or value of `len` bytes takes.
pub(super) fn run_pages(len: usize) -> usize {
    (RUN_HEADER_BYTES + len + TRAILER_BYTES).div_ceil(PAGE_BYTES)
}

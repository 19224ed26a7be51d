//! The size of all pages, and the trailer that they have in a file.
//!
//! `FORMAT.md` specifies the bytes.

use urd_base::numbers::{u32_at, u64_at};

use super::damage::PageMismatch;
use super::page_id::PageId;

pub(super) const PAGE_BYTES: usize = 4096;
/// Size of the trailer (page id and checksum) that ends each page in a file. It is as large as an
/// `Arc`'s two reference counts, so that earlier releases could keep a page without its trailer in
/// an `Arc` of exactly 4 KiB.
pub(super) const TRAILER_BYTES: usize = 16;
/// The most pages that a tree may have, live and free: one tebibyte.
pub(super) const PAGES_MAX: u64 = 1 << 28;
/// The most pages from the root to a leaf, both included.
pub(super) const DEPTH_MAX: usize = 12;
/// The first page after the meta pages.
pub(super) const FIRST_PAGE: PageId = PageId(2);

const _: () = assert!(PAGES_MAX as u128 * PAGE_BYTES as u128 == 1 << 40);

/// Byte offsets of the fields in a page's trailer: the page id and the checksum.
pub(super) const TRAILER_PAGE_AT: usize = 0;
pub(super) const TRAILER_CRC_AT: usize = 12;

/// The id in the trailer of `pages`: one page, or consecutive overflow pages.
pub(super) fn trailer_page(pages: &[u8]) -> PageId {
    PageId(u64_at(pages, pages.len() - TRAILER_BYTES + TRAILER_PAGE_AT))
}

pub(super) fn verify_trailer(id: PageId, pages: &[u8]) -> Result<(), PageMismatch> {
    let trailer_offset = pages.len() - TRAILER_BYTES;
    let (covered, crc) = pages.split_at(trailer_offset + TRAILER_CRC_AT);
    compare_checksums(crc32fast::hash(covered), u32_at(crc, 0))?;
    let stored_id = trailer_page(pages);
    if stored_id != id {
        return Err(PageMismatch::new(format!("page {id}"), format!("page {stored_id}")));
    }
    Ok(())
}

pub(super) fn compare_checksums(expected: u32, found: u32) -> Result<(), PageMismatch> {
    if expected == found {
        return Ok(());
    }
    Err(PageMismatch::new(format!("checksum {expected:08x}"), format!("checksum {found:08x}")))
}

#[inline]
pub(super) fn u16_at(bytes: &[u8], at: usize) -> usize {
    usize::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]))
}

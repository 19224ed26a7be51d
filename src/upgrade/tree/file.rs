//! The meta pages of a checkpoint file, and its formats.
//!
//! `FORMAT.md` specifies them; a test compares it with the constants here.

use urd_base::ids::{Index, Term};
use urd_base::numbers::{u32_at, u64_at};
use urd_store::Stamp;

use super::damage::PageMismatch;
use super::layout::{PAGE_BYTES, verify_trailer};
use super::page_id::PageId;

/// The first bytes of a meta page.
pub(super) const MAGIC: [u8; 8] = *b"urd-tree";
/// Number of meta pages in the file. Checkpoints alternate between them: checkpoint `n` uses page
/// `n % META_PAGES`.
pub(super) const META_PAGES: u64 = 2;

/// Offsets within a meta page.
pub(super) const META_MAGIC_AT: usize = 0;
pub(super) const META_FORMAT_AT: usize = 8;
pub(super) const META_PAGE_BYTES_AT: usize = 12;
pub(super) const META_NUMBER_AT: usize = 16;
pub(super) const META_COMMIT_AT: usize = 24;
pub(super) const META_ROOT_AT: usize = 32;
pub(super) const META_DEPTH_AT: usize = 40;
pub(super) const META_RECORDS_AT: usize = 48;
pub(super) const META_END_AT: usize = 56;
pub(super) const META_FREE_AT: usize = 64;
pub(super) const META_INDEX_AT: usize = 72;
pub(super) const META_TERM_AT: usize = 80;

/// Formats 1 to 3 have the same pages, and differ only in the records that they may contain.
pub(super) const NEWEST_FORMAT: u32 = 3;

/// The meta page of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MetaPage {
    /// Counts the file's checkpoints from 1.
    pub(super) checkpoint_number: u64,
    /// Counts the commits of the copy-on-write tree: earlier releases raised it each time they
    /// published the tree to readers. No page may have a higher one. `FORMAT.md` calls it the
    /// version.
    pub(super) commit_number: u64,
    pub(super) root: PageId,
    /// Number of pages on a path from the root to a leaf, both included.
    pub(super) depth: u64,
    pub(super) records: u64,
    /// The id after the last page in use, which is the file's minimum length in pages.
    pub(super) end_page: PageId,
    /// The first page of the bitmap of free pages.
    pub(super) free_bitmap: PageId,
    pub(super) stamp: Stamp,
}

/// The format number of the meta page `page`, if it is newer than this release reads. `None` also
/// if the number is only damaged: the checksum then matches once a known number is substituted. A
/// newer format may change all other fields.
pub(super) fn newer_format(page_id: PageId, page: &[u8]) -> Option<u32> {
    let format = u32_at(page, META_FORMAT_AT);
    if !page.starts_with(&MAGIC) || format <= NEWEST_FORMAT {
        return None;
    }
    let is_only_damaged = (1..=NEWEST_FORMAT).any(|known_format| {
        let mut page = page.to_vec();
        page[META_FORMAT_AT..META_PAGE_BYTES_AT].copy_from_slice(&known_format.to_le_bytes());
        verify_trailer(page_id, &page).is_ok()
    });
    (!is_only_damaged).then_some(format)
}

impl MetaPage {
    pub(super) fn page_id(&self) -> PageId {
        PageId(self.checkpoint_number % META_PAGES)
    }

    /// Decodes and verifies the meta page that was read from `page_id`.
    pub(super) fn decode(page_id: PageId, page: &[u8]) -> Result<MetaPage, PageMismatch> {
        verify_trailer(page_id, page)?;
        let magic = &page[META_MAGIC_AT..META_FORMAT_AT];
        if magic != MAGIC {
            return Err(PageMismatch::new("a meta page", magic.escape_ascii()));
        }
        let format_number = u32_at(page, META_FORMAT_AT);
        if !(1..=NEWEST_FORMAT).contains(&format_number) {
            let expected = format!("format 1 to {NEWEST_FORMAT}");
            return Err(PageMismatch::new(expected, format!("format {format_number}")));
        }
        let page_bytes = u32_at(page, META_PAGE_BYTES_AT);
        if page_bytes as usize != PAGE_BYTES {
            let show = |bytes| format!("pages of {bytes} bytes");
            return Err(PageMismatch::new(show(PAGE_BYTES), show(page_bytes as usize)));
        }
        let number = |at| u64_at(page, at);
        let meta = MetaPage {
            checkpoint_number: number(META_NUMBER_AT),
            commit_number: number(META_COMMIT_AT),
            root: PageId(number(META_ROOT_AT)),
            depth: number(META_DEPTH_AT),
            records: number(META_RECORDS_AT),
            end_page: PageId(number(META_END_AT)),
            free_bitmap: PageId(number(META_FREE_AT)),
            stamp: Stamp { index: Index(number(META_INDEX_AT)), term: Term(number(META_TERM_AT)) },
        };
        if meta.page_id() != page_id {
            let found = format!("checkpoint {}", meta.checkpoint_number);
            return Err(PageMismatch::new(format!("a checkpoint of page {page_id}"), found));
        }
        Ok(meta)
    }
}

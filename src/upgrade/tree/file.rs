//! The meta pages of a checkpoint file, and its formats.
//!
//! `FORMAT.md` specifies them; a test compares it with the constants here.

use std::fmt;

use urd_base::ids::{Index, Term};
use urd_base::numbers::{u32_at, u64_at};

use super::damage::PageMismatch;
use super::layout::{PAGE_BYTES, verify_trailer, write_trailer};
use super::page_id::PageId;
use crate::meta::Stamp;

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

/// The format of a checkpoint. A release refuses formats that it does not know. Pages have the same
/// layout in all of them; the records differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u32)]
pub(crate) enum TreeFormat {
    /// The original format, which every release reads.
    #[default]
    V1 = 1,
    /// The checkpoint format that adds users, roles and migration state. A release that knows only
    /// `V1` must refuse such data.
    V2 = 2,
    /// The checkpoint format that extends `V2` with compressed values.
    V3 = 3,
}

impl TreeFormat {
    /// The newest format that this release reads.
    pub(super) const NEWEST: Self = Self::V3;
    const ALL: [Self; 3] = [Self::V1, Self::V2, Self::V3];

    pub(super) fn from_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|format| *format as u32 == number)
    }
}

impl fmt::Display for TreeFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (*self as u32).fmt(f)
    }
}

/// The meta page of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MetaPage {
    /// The format that a release must understand to read the records.
    pub(super) format: TreeFormat,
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
    if !page.starts_with(&MAGIC) || format <= TreeFormat::NEWEST as u32 {
        return None;
    }
    let is_only_damaged = TreeFormat::ALL.into_iter().any(|known_format| {
        let mut page = page.to_vec();
        page[META_FORMAT_AT..META_PAGE_BYTES_AT]
            .copy_from_slice(&(known_format as u32).to_le_bytes());
        verify_trailer(page_id, &page).is_ok()
    });
    (!is_only_damaged).then_some(format)
}

impl MetaPage {
    pub(super) fn page_id(&self) -> PageId {
        PageId(self.checkpoint_number % META_PAGES)
    }

    /// The meta page's offset in the file.
    pub(super) fn offset(&self) -> u64 {
        self.page_id().0 * PAGE_BYTES as u64
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut page = vec![0; PAGE_BYTES];
        page[META_MAGIC_AT..META_FORMAT_AT].copy_from_slice(&MAGIC);
        page[META_FORMAT_AT..META_PAGE_BYTES_AT]
            .copy_from_slice(&(self.format as u32).to_le_bytes());
        let page_bytes = u32::try_from(PAGE_BYTES).expect("invariant: a page is small");
        page[META_PAGE_BYTES_AT..META_NUMBER_AT].copy_from_slice(&page_bytes.to_le_bytes());
        for (at, number) in [
            (META_NUMBER_AT, self.checkpoint_number),
            (META_COMMIT_AT, self.commit_number),
            (META_ROOT_AT, self.root.0),
            (META_DEPTH_AT, self.depth),
            (META_RECORDS_AT, self.records),
            (META_END_AT, self.end_page.0),
            (META_FREE_AT, self.free_bitmap.0),
            (META_INDEX_AT, self.stamp.index.0),
            (META_TERM_AT, self.stamp.term.0),
        ] {
            page[at..at + 8].copy_from_slice(&number.to_le_bytes());
        }
        write_trailer(self.page_id(), &mut page);
        page
    }

    /// Decodes and verifies the meta page that was read from `page_id`.
    pub(super) fn decode(page_id: PageId, page: &[u8]) -> Result<MetaPage, PageMismatch> {
        verify_trailer(page_id, page)?;
        let magic = &page[META_MAGIC_AT..META_FORMAT_AT];
        if magic != MAGIC {
            return Err(PageMismatch::new("a meta page", magic.escape_ascii()));
        }
        let format_number = u32_at(page, META_FORMAT_AT);
        let Some(format) = TreeFormat::from_number(format_number) else {
            let expected = format!("format {} to {}", TreeFormat::V1, TreeFormat::NEWEST);
            return Err(PageMismatch::new(expected, format!("format {format_number}")));
        };
        let page_bytes = u32_at(page, META_PAGE_BYTES_AT);
        if page_bytes as usize != PAGE_BYTES {
            let show = |bytes| format!("pages of {bytes} bytes");
            return Err(PageMismatch::new(show(PAGE_BYTES), show(page_bytes as usize)));
        }
        let number = |at| u64_at(page, at);
        let meta = MetaPage {
            format,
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

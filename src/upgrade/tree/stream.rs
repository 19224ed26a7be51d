//! The format of a snapshot in transfer: a header, pages in a fixed order, and an end.
//!
//! `FORMAT.md` specifies and explains it. `export` makes the stream, `assemble` reads it.

use urd_base::ids::{Index, Term};
use urd_base::numbers::{u32_at, u64_at};
use urd_base::version::NEWER;

use super::cell::OverflowRef;
use super::damage::PageMismatch;
use super::file::TreeFormat;
use super::layout::{PAGE_BYTES, compare_checksums};
use super::map::Shape;
use super::page::{PageKind, TreeNode};
use super::page_id::PageId;
use crate::meta::Stamp;

/// Size limit of one chunk of a snapshot stream. The receiver verifies and writes one chunk at a
/// time.
pub(super) const CHUNK_BYTES: usize = 512 << 10;
/// Size of the sequence number with which each chunk of a snapshot stream begins.
pub(super) const CHUNK_NUMBER_BYTES: usize = 8;

pub(super) const MAGIC: [u8; 8] = *b"urd-copy";
/// The version of the snapshot stream's framing (`FORMAT.md`). Pages have a format number of their
/// own.
pub(super) const FORMAT: u32 = 1;
/// The magic bytes that follow the last page of a snapshot stream.
pub(super) const END_MAGIC: [u8; 8] = *b"urd-done";

/// Byte offsets of the fields in a snapshot stream's header.
pub(super) const MAGIC_AT: usize = 0;
pub(super) const FORMAT_AT: usize = 8;
pub(super) const PAGE_FORMAT_AT: usize = 12;
pub(super) const PAGE_BYTES_AT: usize = 16;
pub(super) const COMMIT_AT: usize = 24;
pub(super) const ROOT_AT: usize = 32;
pub(super) const DEPTH_AT: usize = 40;
pub(super) const RECORDS_AT: usize = 48;
pub(super) const PAGES_AT: usize = 56;
pub(super) const INDEX_AT: usize = 64;
pub(super) const TERM_AT: usize = 72;
pub(super) const CRC_AT: usize = 80;
pub(super) const HEADER_BYTES: usize = 84;

/// Byte offsets of the fields in a snapshot stream's trailer.
pub(super) const END_MAGIC_AT: usize = 0;
pub(super) const END_PAGES_AT: usize = 8;
pub(super) const END_CRC_AT: usize = 16;
pub(super) const END_BYTES: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// The data format of the snapshot's records, which the receiving release must understand.
    pub(super) format: TreeFormat,
    /// Counts the commits of the sender's copy-on-write tree. No page may have a higher number.
    pub(super) commit_number: u64,
    /// The root's page id at the sender.
    pub(super) root: PageId,
    /// Pages from the root to a leaf, both included.
    pub(super) depth: u64,
    pub(super) records: u64,
    /// Approximate number of pages in the snapshot, for progress reports.
    pub(super) pages: u64,
    pub(super) stamp: Stamp,
}

/// A reference to a tree node, or to the overflow pages of a long key or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reference {
    pub(super) shape: Shape,
    pub(super) page: PageId,
}

impl Reference {
    pub(super) fn node(page: PageId) -> Reference {
        Reference { shape: Shape::Node, page }
    }

    fn overflow(overflow: OverflowRef) -> Reference {
        Reference { shape: Shape::Overflow, page: overflow.page }
    }
}

/// The children and overflow pages of a B+tree node, in the order in which they follow it in a
/// snapshot stream.
pub(super) fn references(node: &TreeNode) -> impl DoubleEndedIterator<Item = Reference> + '_ {
    (0..node.cell_count()).flat_map(|index| {
        let key_overflow = node.key(index).overflow().map(Reference::overflow);
        let child_or_value_overflow = match node.kind() {
            PageKind::Branch => Some(Reference::node(node.child(index))),
            PageKind::Leaf => node.record(index).value.overflow().map(Reference::overflow),
        };
        key_overflow.into_iter().chain(child_or_value_overflow)
    })
}

impl Header {
    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[MAGIC_AT..FORMAT_AT].copy_from_slice(&MAGIC);
        let page_bytes = u32::try_from(PAGE_BYTES).expect("invariant: a page is small");
        for (at, number) in
            [(FORMAT_AT, FORMAT), (PAGE_FORMAT_AT, self.format as u32), (PAGE_BYTES_AT, page_bytes)]
        {
            bytes[at..at + 4].copy_from_slice(&number.to_le_bytes());
        }
        for (at, number) in [
            (COMMIT_AT, self.commit_number),
            (ROOT_AT, self.root.0),
            (DEPTH_AT, self.depth),
            (RECORDS_AT, self.records),
            (PAGES_AT, self.pages),
            (INDEX_AT, self.stamp.index.0),
            (TERM_AT, self.stamp.term.0),
        ] {
            bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
        }
        let crc = crc32fast::hash(&bytes[..CRC_AT]);
        bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a snapshot stream's header. Checks the two format numbers before the checksum, so
    /// that a newer format is not reported as damage.
    pub(super) fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Header, PageMismatch> {
        let magic = &bytes[MAGIC_AT..FORMAT_AT];
        if magic != MAGIC {
            return Err(PageMismatch::new("the beginning of a tree", magic.escape_ascii()));
        }
        let stream_format = u32_at(bytes, FORMAT_AT);
        refuse_newer("a stream of format", FORMAT, stream_format)?;
        if stream_format != FORMAT {
            return Err(PageMismatch::new(format!("a stream of format {FORMAT}"), stream_format));
        }
        let format = u32_at(bytes, PAGE_FORMAT_AT);
        refuse_newer("pages of format", TreeFormat::NEWEST as u32, format)?;
        let page_bytes = u32_at(bytes, PAGE_BYTES_AT);
        if page_bytes as usize != PAGE_BYTES {
            return Err(PageMismatch::new(format!("bytes a page: {PAGE_BYTES}"), page_bytes));
        }
        compare_checksums(crc32fast::hash(&bytes[..CRC_AT]), u32_at(bytes, CRC_AT))?;
        let format = TreeFormat::from_number(format)
            .ok_or_else(|| PageMismatch::new("pages of format 1, 2 or 3", format))?;
        let number = |at| u64_at(bytes, at);
        Ok(Header {
            format,
            commit_number: number(COMMIT_AT),
            root: PageId(number(ROOT_AT)),
            depth: number(DEPTH_AT),
            records: number(RECORDS_AT),
            pages: number(PAGES_AT),
            stamp: Stamp { index: Index(number(INDEX_AT)), term: Term(number(TERM_AT)) },
        })
    }
}

fn refuse_newer(label: &str, newest: u32, found: u32) -> Result<(), PageMismatch> {
    if found <= newest {
        return Ok(());
    }
    Err(PageMismatch::new(format!("{label} {newest}"), format!("{found}, {NEWER}")))
}

/// Encodes the trailer of a snapshot stream with `pages` pages, except for the final checksum,
/// which also covers these bytes.
pub(super) fn encode_trailer(pages: u64) -> [u8; END_CRC_AT] {
    let mut bytes = [0; END_CRC_AT];
    bytes[END_MAGIC_AT..END_PAGES_AT].copy_from_slice(&END_MAGIC);
    bytes[END_PAGES_AT..].copy_from_slice(&pages.to_le_bytes());
    bytes
}

//! The stream of a tree in an archive's base: a header, pages, and an end.

use urd_base::ids::{Index, Term};
use urd_base::limits::RECEIVED_NUMBER_MAX;
use urd_base::numbers::{u32_at, u64_at};
use urd_base::version::NEWER;
use urd_store::Stamp;

use super::damage::PageMismatch;
use super::file::{MetaPage, NEWEST_FORMAT};
use super::layout::{DEPTH_MAX, PAGE_BYTES, compare_checksums};
use super::map::Map;
use super::open::Tree;
use super::page_id::PageId;

/// Size of the sequence number with which each chunk of a stream begins.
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
pub(super) const INDEX_AT: usize = 64;
pub(super) const TERM_AT: usize = 72;
pub(super) const CRC_AT: usize = 80;
pub(super) const HEADER_BYTES: usize = 84;

/// Byte offsets of the fields in a snapshot stream's trailer.
pub(super) const END_MAGIC_AT: usize = 0;
pub(super) const END_PAGES_AT: usize = 8;
pub(super) const END_CRC_AT: usize = 16;
pub(super) const END_BYTES: usize = 20;

/// Opens the stream in the first `len` bytes of `map`, which lack the numbers of its chunks.
pub(super) fn open(map: Map, len: usize) -> Result<Tree, PageMismatch> {
    let bytes = map.bytes().get(..len).unwrap_or_default();
    let Some(page_bytes) = bytes.len().checked_sub(HEADER_BYTES + END_BYTES) else {
        return Err(PageMismatch::new("a whole stream", format!("{} bytes", bytes.len())));
    };
    let pages = HEADER_BYTES..HEADER_BYTES + page_bytes;
    let page_count = (page_bytes / PAGE_BYTES) as u64;
    let meta = decode_header(&bytes[..HEADER_BYTES], page_count)?;
    let end = &bytes[pages.end..];
    let is_complete = end[END_MAGIC_AT..END_PAGES_AT] == END_MAGIC
        && u64_at(end, END_PAGES_AT) == page_count
        && page_bytes.is_multiple_of(PAGE_BYTES);
    if !is_complete {
        return Err(PageMismatch::new("the end of the stream", "other bytes"));
    }
    compare_checksums(crc32fast::hash(&bytes[..pages.end + END_CRC_AT]), u32_at(end, END_CRC_AT))?;
    Ok(Tree { map: map.of_stream(pages).refusing_commits_after(meta.commit_number), meta })
}

/// Checks the two format numbers before the checksum, so that a newer format is not reported as
/// damage.
fn decode_header(bytes: &[u8], page_count: u64) -> Result<MetaPage, PageMismatch> {
    let magic = &bytes[MAGIC_AT..FORMAT_AT];
    if magic != MAGIC {
        return Err(PageMismatch::new("the beginning of a tree", magic.escape_ascii()));
    }
    refuse_newer("a stream of format", FORMAT, u32_at(bytes, FORMAT_AT))?;
    refuse_newer("pages of format", NEWEST_FORMAT, u32_at(bytes, PAGE_FORMAT_AT))?;
    let page_bytes = u32_at(bytes, PAGE_BYTES_AT);
    if page_bytes as usize != PAGE_BYTES {
        return Err(PageMismatch::new(format!("bytes a page: {PAGE_BYTES}"), page_bytes));
    }
    compare_checksums(crc32fast::hash(&bytes[..CRC_AT]), u32_at(bytes, CRC_AT))?;
    let [commit_number, root, depth, records, index, term] =
        [COMMIT_AT, ROOT_AT, DEPTH_AT, RECORDS_AT, INDEX_AT, TERM_AT].map(|at| u64_at(bytes, at));
    if !(1..=DEPTH_MAX as u64).contains(&depth) {
        return Err(PageMismatch::new(format!("a depth of 1 to {DEPTH_MAX}"), depth));
    }
    let highest = commit_number.max(index).max(term);
    if highest > RECEIVED_NUMBER_MAX {
        return Err(PageMismatch::new(format!("numbers up to {RECEIVED_NUMBER_MAX}"), highest));
    }
    // A stream is no checkpoint of a file, and has no free pages.
    Ok(MetaPage {
        checkpoint_number: 0,
        commit_number,
        root: PageId(root),
        depth,
        records,
        end_page: PageId(page_count),
        free_bitmap: PageId(0),
        stamp: Stamp { index: Index(index), term: Term(term) },
    })
}

fn refuse_newer(label: &str, newest: u32, found: u32) -> Result<(), PageMismatch> {
    if found <= newest {
        return Ok(());
    }
    Err(PageMismatch::new(format!("{label} {newest}"), format!("{found}, {NEWER}")))
}

//! The pages of a file, mapped into memory for reading. It is the only file of the tree with
//! `unsafe` code.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use memmap2::Mmap;
use urd_base::numbers::{u32_at, u64_at};
use urd_engine::EngineError;
use urd_wal::disk::ReadDisk;

use super::damage::{TreeDamage, ensure};
use super::layout::{PAGE_BYTES, PAGES_MAX, TRAILER_BYTES, trailer_page, verify_trailer};
use super::page::{
    BODY_BYTES, COMMIT_AT, KIND_AT, KIND_BRANCH, KIND_LEAF, KIND_OVERFLOW, TreeNode,
};
use super::page_id::PageId;

/// Size of the header of overflow pages, which `FORMAT.md` and error messages call a run: kind (1),
/// zero (3), length (4), commit number (8).
pub(super) const OVERFLOW_HEADER_BYTES: usize = 16;
pub(super) const OVERFLOW_LEN_AT: usize = 4;
pub(super) const OVERFLOW_COMMIT_AT: usize = 8;

/// Number of overflow pages that a key or value of `len` bytes takes.
fn overflow_page_count(len: usize) -> usize {
    (OVERFLOW_HEADER_BYTES + len + TRAILER_BYTES).div_ceil(PAGE_BYTES)
}

/// The type of page that a reference expects: a tree node, or overflow pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Node,
    /// The consecutive pages of a long key or value.
    Overflow,
}

pub(super) struct Map {
    bytes: Bytes,
    /// The name of the mapped file, for error messages.
    name: String,
    /// The commit number of the opened checkpoint. A page with a higher one is invalid: a later,
    /// lost checkpoint has written it.
    commit_number_max: u64,
    /// The position of each page of a stream. `None` for a file, where that is the page's id.
    positions: Option<BTreeMap<PageId, u64>>,
}

#[allow(unsafe_code)]
fn map_file(path: &Path) -> io::Result<Bytes> {
    // SAFETY: the bytes must not change, and the file must not shrink. This process never writes to
    // a tree's file once it is complete, and the data directory is locked. The bytes are read as
    // `u8`, which has no invalid values.
    Ok(Bytes::from_owner(unsafe { Mmap::map(&File::open(path)?) }?))
}

impl Map {
    /// Accepts pages of any commit, until [`Map::refusing_commits_after`] sets a limit.
    pub(super) async fn of_file<D: ReadDisk>(disk: &D, name: &str) -> Result<Map, EngineError> {
        let io_error = EngineError::of(disk, "map", name);
        let bytes = if let Some(path) = disk.file_path(name) {
            map_file(&path).map_err(io_error)?
        } else {
            // The disk is not a real file system, so read the whole file into memory.
            let listed = disk.list().await.map_err(&io_error)?;
            let len = listed.iter().find(|file| file.name == name).map_or(0, |file| file.bytes);
            Bytes::copy_from_slice(disk.map(name, 0..len).map_err(io_error)?.as_ref())
        };
        Ok(Map { bytes, name: disk.path(name), commit_number_max: u64::MAX, positions: None })
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The pages in the byte range `pages` of a stream. They are in the order of their keys, so
    /// only their trailers tell their ids.
    pub(super) fn of_stream(self, pages: Range<usize>) -> Map {
        let map = Map { bytes: self.bytes.slice(pages), ..self };
        let mut positions = BTreeMap::new();
        let mut next = 0;
        while next < map.end().0 {
            let page_count = map.header(PageId(next)).page_count();
            let end = next + page_count as u64;
            if end <= map.end().0 {
                positions.insert(trailer_page(map.pages(PageId(next), page_count)), next);
            }
            next = end;
        }
        Map { positions: Some(positions), ..map }
    }

    /// The number of pages before the page `id`. At least [`Map::end`] if there is no such page.
    pub(super) fn position(&self, id: PageId) -> u64 {
        self.positions.as_ref().map_or(id.0, |all| all.get(&id).copied().unwrap_or(u64::MAX))
    }

    pub(super) fn refusing_commits_after(self, commit_number_max: u64) -> Map {
        Map { commit_number_max, ..self }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The id after the file's last complete page, which is also its number of pages.
    pub(super) fn end(&self) -> PageId {
        PageId(PAGES_MAX.min((self.bytes.len() / PAGE_BYTES) as u64))
    }

    /// The B+tree's leaf or branch in page `id`. The caller must have verified that page.
    #[allow(unsafe_code)]
    pub(super) fn node(&self, id: PageId) -> &TreeNode {
        // SAFETY: `TreeNode` is a transparent wrapper of `[u8; BODY_BYTES]`, the type that the
        // pointer is cast from.
        unsafe { &*std::ptr::from_ref(self.header(id).0).cast::<TreeNode>() }
    }

    /// The key or value in the overflow pages that start at `id`. The caller must have verified
    /// those pages.
    pub(super) fn overflow_data(&self, id: PageId) -> &[u8] {
        let len = self.header(id).overflow_len();
        &self.pages(id, overflow_page_count(len))
            [OVERFLOW_HEADER_BYTES..OVERFLOW_HEADER_BYTES + len]
    }

    /// The node or the overflow pages at `id`, with the trailer. Verifies the checksum, the commit
    /// number, and that they match `shape`.
    pub(super) fn verified_pages(&self, shape: Shape, id: PageId) -> Result<&[u8], TreeDamage> {
        let end = self.end();
        ensure!(
            self.position(id) < end.0,
            id,
            expected = format!("page {id} in the file"),
            found = format!("a file of {end} pages")
        );
        let header = self.header(id);
        let page_count = header.page_count();
        ensure!(
            self.position(id) + page_count as u64 <= end.0,
            id,
            expected = format!("a run of {page_count} pages in the file"),
            found = format!("a file of {end} pages")
        );
        verify_trailer(id, self.pages(id, page_count)).map_err(|mismatch| mismatch.at(id))?;
        let kind = header.kind();
        ensure!(
            [KIND_LEAF, KIND_BRANCH, KIND_OVERFLOW].contains(&kind),
            id,
            expected = "a leaf, a branch or a run",
            found = format!("kind {kind}")
        );
        let commit_number = header.commit_number();
        let commit_number_max = self.commit_number_max;
        ensure!(
            commit_number <= commit_number_max,
            id,
            expected = format!("a page of publication {commit_number_max} or before"),
            found = format!("one of publication {commit_number}")
        );
        match (shape, kind) {
            (Shape::Overflow, KIND_OVERFLOW) | (Shape::Node, KIND_LEAF | KIND_BRANCH) => {
                Ok(self.pages(id, page_count))
            }
            (Shape::Overflow, _) => Err(TreeDamage::new(id, "a run", format!("kind {kind}"))),
            (Shape::Node, _) => {
                Err(TreeDamage::new(id, "a leaf or a branch", format!("kind {kind}")))
            }
        }
    }

    /// The bytes of the tree's meta page `id`. `None` if the file ends before it.
    pub(super) fn meta_page(&self, id: PageId) -> Option<&[u8]> {
        (id < self.end()).then(|| self.pages(id, 1))
    }

    fn header(&self, id: PageId) -> Header<'_> {
        Header(self.pages(id, 1).first_chunk().expect("invariant: a page is longer than its body"))
    }

    fn pages(&self, id: PageId, pages: usize) -> &[u8] {
        &self.bytes[self.position(id) as usize * PAGE_BYTES..][..pages * PAGE_BYTES]
    }
}

struct Header<'a>(&'a [u8; BODY_BYTES]);

impl Header<'_> {
    fn kind(&self) -> u8 {
        self.0[KIND_AT]
    }

    /// Length of the key or value that overflow pages hold.
    fn overflow_len(&self) -> usize {
        u32_at(self.0, OVERFLOW_LEN_AT) as usize
    }

    fn page_count(&self) -> usize {
        if self.kind() == KIND_OVERFLOW { overflow_page_count(self.overflow_len()) } else { 1 }
    }

    fn commit_number(&self) -> u64 {
        u64_at(self.0, if self.kind() == KIND_OVERFLOW { OVERFLOW_COMMIT_AT } else { COMMIT_AT })
    }
}

//! The pages of a file, mapped into memory for reading. It is the only file of the tree with
//! `unsafe` code.

use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use memmap2::Mmap;
use urd_base::numbers::{u32_at, u64_at};

use super::damage::{TreeDamage, ensure};
use super::layout::{PAGE_BYTES, PAGES_MAX, verify_trailer};
use super::overflow::{
    OVERFLOW_COMMIT_AT, OVERFLOW_HEADER_BYTES, OVERFLOW_LEN_AT, overflow_page_count,
};
use super::page::{
    BODY_BYTES, COMMIT_AT, KIND_AT, KIND_BRANCH, KIND_LEAF, KIND_OVERFLOW, TreeNode,
};
use super::page_id::PageId;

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
}

impl Map {
    /// Accepts pages of any commit, until [`Map::refusing_commits_after`] sets a limit.
    #[allow(unsafe_code)]
    pub(super) fn of_file(name: String, path: &Path) -> io::Result<Map> {
        // SAFETY: the bytes must not change, and the file must not shrink. This process never
        // writes to a tree's file once it is complete, and the data directory is locked. The bytes
        // are read as `u8`, which has no invalid values.
        let mapped = unsafe { Mmap::map(&File::open(path)?) }?;
        Ok(Map { bytes: Bytes::from_owner(mapped), name, commit_number_max: u64::MAX })
    }

    /// Like [`Map::of_file`], for a file that was read into memory.
    pub(super) fn loaded(name: String, bytes: Vec<u8>) -> Map {
        Map { bytes: bytes.into(), name, commit_number_max: u64::MAX }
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
            id < end,
            id,
            expected = format!("page {id} in the file"),
            found = format!("a file of {end} pages")
        );
        let header = self.header(id);
        let page_count = header.page_count();
        ensure!(
            id.0 + page_count as u64 <= end.0,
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
        &self.bytes[id.0 as usize * PAGE_BYTES..][..pages * PAGE_BYTES]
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

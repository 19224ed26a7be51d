//! The pages of a file, mapped into memory for reading. It is the only file of the tree with `unsafe` code.

use std::fs::File;
use std::io;
use std::path::Path;

use memmap2::Mmap;
use urd_base::numbers::{u32_at, u64_at};

use super::damage::{Damage, Mismatch};
use super::layout::{PAGE_BYTES, PAGES_MAX, verify};
use super::page::{BODY_BYTES, KIND_AT, KIND_BRANCH, KIND_LEAF, KIND_RUN, Node, VERSION_AT};
use super::page_id::PageId;
use super::run::{RUN_HEADER_BYTES, RUN_LEN_AT, RUN_VERSION_AT, run_pages};

/// The type of page that a reference expects: a tree node, or overflow pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// A page with a leaf or a branch of the B+tree.
    Node,
    Run,
}

enum Bytes {
    Mapped(Mmap),
    Loaded(Vec<u8>),
}

pub(super) struct Map {
    bytes: Bytes,
    /// The name of the mapped file, for error messages.
    name: String,
    /// The tree version of the opened checkpoint. A page with a higher one is invalid: a later, lost checkpoint has written it.
    version_max: u64,
}

impl Map {
    #[allow(unsafe_code)]
    pub(super) fn of_file(name: String, path: &Path) -> io::Result<Map> {
        // SAFETY: the bytes must not change, and the file must not shrink. This process never writes to a tree's file once it is
        // complete, and the data directory is locked. The bytes are read as `u8`, which has no invalid values.
        let mapped = unsafe { Mmap::map(&File::open(path)?) }?;
        Ok(Map { bytes: Bytes::Mapped(mapped), name, version_max: u64::MAX })
    }

    /// Wraps the contents of a tree file that was read into memory instead of being mapped.
    pub(super) fn loaded(name: String, bytes: Vec<u8>) -> Map {
        Map { bytes: Bytes::Loaded(bytes), name, version_max: u64::MAX }
    }

    pub(super) fn with_versions_up_to(self, version_max: u64) -> Map {
        Map { version_max, ..self }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    fn all(&self) -> &[u8] {
        match &self.bytes {
            Bytes::Mapped(mapped) => mapped,
            Bytes::Loaded(bytes) => bytes,
        }
    }

    /// The id after the file's last complete page, which is also its number of pages.
    pub(super) fn end(&self) -> PageId {
        PageId(PAGES_MAX.min((self.all().len() / PAGE_BYTES) as u64))
    }

    /// The B+tree's leaf or branch in page `id`. The caller must have verified that page.
    #[allow(unsafe_code)]
    pub(super) fn node(&self, id: PageId) -> &Node {
        // SAFETY: `Node` is a transparent wrapper of `[u8; BODY_BYTES]`, the type that the pointer is cast from.
        unsafe { &*std::ptr::from_ref(self.header(id).0).cast::<Node>() }
    }

    /// The key or value in the overflow pages that start at `id`. The caller must have verified those pages.
    pub(super) fn run(&self, id: PageId) -> &[u8] {
        let len = self.header(id).run_bytes();
        &self.pages(id, run_pages(len))[RUN_HEADER_BYTES..RUN_HEADER_BYTES + len]
    }

    /// The node or the overflow pages at `id`, with the trailer. Verifies the checksum, the version, and that they match `shape`.
    /// A checksum alone would accept the stale page that a lost write leaves.
    pub(super) fn verified(&self, shape: Shape, id: PageId) -> Result<&[u8], Damage> {
        self.try_verify(shape, id).map_err(|mismatch| mismatch.at(id))
    }

    /// Returns the node or the overflow pages (a run) at `id`, if they are within the file, intact, and of the expected `shape`.
    fn try_verify(&self, shape: Shape, id: PageId) -> Result<&[u8], Mismatch> {
        if id >= self.end() {
            let found = format!("a file of {} pages", self.end());
            return Err(Mismatch::new(format!("page {id} in the file"), found));
        }
        let header = self.header(id);
        let pages = header.pages();
        if id.0 + pages as u64 > self.end().0 {
            let found = format!("a file of {} pages", self.end());
            return Err(Mismatch::new(format!("a run of {pages} pages in the file"), found));
        }
        verify(id, self.pages(id, pages))?;
        let kind = header.kind();
        if ![KIND_LEAF, KIND_BRANCH, KIND_RUN].contains(&kind) {
            return Err(Mismatch::new("a leaf, a branch or a run", format!("kind {kind}")));
        }
        let version = header.version();
        let newest = self.version_max;
        // A page's version counts the publications of the tree to readers. A higher one is from a later checkpoint, which was
        // lost.
        if version > newest {
            let expected = format!("a page of publication {newest} or before");
            return Err(Mismatch::new(expected, format!("one of publication {version}")));
        }
        match (shape, kind) {
            (Shape::Run, KIND_RUN) | (Shape::Node, KIND_LEAF | KIND_BRANCH) => {
                Ok(self.pages(id, pages))
            }
            (Shape::Run, _) => Err(Mismatch::new("a run", format!("kind {kind}"))),
            (Shape::Node, _) => Err(Mismatch::new("a leaf or a branch", format!("kind {kind}"))),
        }
    }

    /// The bytes of the tree's meta page with the page id `place`. `None` if the file ends before it.
    pub(super) fn meta_page(&self, place: PageId) -> Option<&[u8]> {
        if place >= self.end() {
            return None;
        }
        Some(self.pages(place, 1))
    }

    fn header(&self, id: PageId) -> Header<'_> {
        Header(self.pages(id, 1).first_chunk().expect("invariant: a page is longer than its body"))
    }

    fn pages(&self, id: PageId, pages: usize) -> &[u8] {
        &self.all()[id.0 as usize * PAGE_BYTES..][..pages * PAGE_BYTES]
    }
}

/// Reads type, length and version from the header of a tree node or of overflow pages.
struct Header<'a>(&'a [u8; BODY_BYTES]);

impl Header<'_> {
    fn kind(&self) -> u8 {
        self.0[KIND_AT]
    }

    /// Length of the key or value that overflow pages hold.
    fn run_bytes(&self) -> usize {
        u32_at(self.0, RUN_LEN_AT) as usize
    }

    fn pages(&self) -> usize {
        if self.kind() == KIND_RUN { run_pages(self.run_bytes()) } else { 1 }
    }

    fn version(&self) -> u64 {
        u64_at(self.0, if self.kind() == KIND_RUN { RUN_VERSION_AT } else { VERSION_AT })
    }
}

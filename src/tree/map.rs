//! The checkpoint file, mapped into memory for reading. The only file of the tree with `unsafe` code.
//!
//! A page has the same bytes in the file and in the heap, so readers get references into the mapping. The whole range that
//! a file may ever grow to is mapped at once (addresses, not memory), so the mapping never moves.
//!
//! A process may have fewer addresses: 39 bits on some arm64 kernels, or a limit by `ulimit -v`. Then the file is mapped again,
//! twice as long, whenever it outgrows its mapping ([`Growing`]). Earlier mappings stay, so references remain valid.
//!
//! # Why a page does not change while it is read
//!
//! A reference lives as long as the snapshot it was reached from, or as long as the writer does not change its tree. A
//! page that a snapshot, the writer or the newest durable checkpoint sees is not free (`retired`), so it is not allocated
//! again (`freelist`), and a checkpoint writes only pages that were allocated since the last one. The mapping is
//! read-only, the file is not truncated below a page in use, and the data directory is locked to one process.
//!
//! # Page faults
//!
//! The first access to a page maps it. If the kernel has evicted the page, the thread waits for the disk, and so does its
//! whole shard. A shard that serves connections accepts that for reads, because it delays only its own connections. The log
//! shard would delay all clients, so while pages are being evicted, other threads prefetch what it will need
//! (`store::prefetch`). Its budget and later evictions leave some faults. While the data fits into memory, a first access
//! costs a microsecond at most.
//!
//! # Damage
//!
//! A page is verified at the first read after a start, by its checksum and page id. A damaged page ends the process with a
//! panic that names file, page and offset.
//!
//! A disk in memory cannot be mapped. Its file is read once, at the start, and pages written later stay in the heap
//! ([`Map::is_live`]).

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use memmap2::{Advice, MmapOptions, MmapRaw};

use super::damage::{Damage, Mismatch};
use super::layout::{PAGE_BYTES, PAGES_MAX, u64_at, verify};
use super::page::{BODY_BYTES, KIND_AT, KIND_BRANCH, KIND_LEAF, KIND_RUN, Node, VERSION_AT};
use super::run::{RUN_HEADER_BYTES, RUN_LEN_AT, RUN_VERSION_AT, run_pages};
use crate::ids::PageId;

/// The shape of page that a reference expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A leaf or a branch.
    Node,
    Run,
}

enum Bytes {
    Mapped(MmapRaw),
    Growing(Box<Growing>),
    Loaded(Box<[u8]>),
}

/// Pages of the shortest mapping of a [`Growing`]: 64 MiB.
const GROWING_PAGES_MIN: u64 = 1 << 14;
const GROWING_STEPS: usize = (PAGES_MAX / GROWING_PAGES_MIN).ilog2() as usize + 1;

/// Mappings of one file, all from its first byte on. Together they take up to four times its length in addresses.
struct Growing {
    file: File,
    /// Mapping `n` has `GROWING_PAGES_MIN << n` pages.
    mappings: [OnceLock<MmapRaw>; GROWING_STEPS],
    /// Index of the longest mapping.
    longest: AtomicUsize,
}

impl Growing {
    fn new(file: File, pages: u64) -> io::Result<Growing> {
        let growing = Growing { file, mappings: Default::default(), longest: AtomicUsize::new(0) };
        growing.cover(pages)?;
        Ok(growing)
    }

    #[inline]
    fn longest(&self) -> &MmapRaw {
        let mapping = &self.mappings[self.longest.load(Ordering::Acquire)];
        mapping.get().expect("invariant: a mapping is set before its index")
    }

    /// Makes the longest mapping at least `pages` long.
    fn cover(&self, pages: u64) -> io::Result<()> {
        let pages = pages.clamp(GROWING_PAGES_MIN, PAGES_MAX).next_power_of_two();
        let step = (pages / GROWING_PAGES_MIN).ilog2() as usize;
        if step < self.longest.load(Ordering::Acquire) || self.mappings[step].get().is_some() {
            return Ok(());
        }
        let mapping = map(&self.file, pages).map_err(|error| {
            let mib = (pages * PAGE_BYTES as u64) >> 20;
            let text = format!(
                "this process has no address space for another {mib} MiB ({error}): lift the limit with `ulimit -v \
                 unlimited`, or LimitAS=infinity in a systemd unit"
            );
            io::Error::new(error.kind(), text)
        })?;
        self.mappings[step].get_or_init(|| mapping);
        self.longest.fetch_max(step, Ordering::Release);
        Ok(())
    }
}

pub(super) struct Map {
    bytes: Bytes,
    /// The file's name for messages.
    name: String,
    /// The readable length, in pages.
    end: AtomicU64,
    /// A newer page was written by a later checkpoint that is lost.
    version_max: AtomicU64,
    verified: Verified,
    expects_scattered_reads: AtomicBool,
}

impl Map {
    /// Maps the file at `path`.
    pub(super) fn of_file(name: String, path: &Path) -> io::Result<Map> {
        let file = File::open(path)?;
        let pages = file.metadata()?.len() / PAGE_BYTES as u64;
        let bytes = match map(&file, PAGES_MAX) {
            Ok(mapped) => Bytes::Mapped(mapped),
            Err(_) => Bytes::Growing(Box::new(Growing::new(file, pages)?)),
        };
        Ok(Map::new(bytes, name, pages))
    }

    /// Uses the bytes of a file that was read as a whole.
    pub(super) fn loaded(name: String, bytes: Vec<u8>) -> Map {
        let pages = (bytes.len() / PAGE_BYTES) as u64;
        Map::new(Bytes::Loaded(bytes.into_boxed_slice()), name, pages)
    }

    fn new(bytes: Bytes, name: String, pages: u64) -> Map {
        let (end, version_max) = (AtomicU64::new(pages.min(PAGES_MAX)), AtomicU64::new(u64::MAX));
        let (verified, expects_scattered_reads) = (Verified::new(), AtomicBool::new(false));
        Map { bytes, name, end, version_max, verified, expects_scattered_reads }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Sets the highest valid version of pages that this process has not written itself.
    pub(super) fn expect_versions_up_to(&self, version: u64) {
        self.version_max.store(version, Ordering::Relaxed);
    }

    /// Whether pages that are written to the file can be read here.
    pub(super) fn is_live(&self) -> bool {
        self.mapping().is_some()
    }

    fn mapping(&self) -> Option<&MmapRaw> {
        match &self.bytes {
            Bytes::Mapped(mapped) => Some(mapped),
            Bytes::Growing(growing) => Some(growing.longest()),
            Bytes::Loaded(_) => None,
        }
    }

    /// Reserves addresses for the pages before `end`. Must succeed before [`Map::set_end`] is called with such an end.
    pub(super) fn reserve(&self, end: PageId) -> io::Result<()> {
        if let Bytes::Growing(growing) = &self.bytes {
            growing.cover(end.0)?;
            self.expect_scattered_reads(self.expects_scattered_reads());
        }
        Ok(())
    }

    /// Whether the kernel reads only the pages that are used or requested.
    pub(super) fn expects_scattered_reads(&self) -> bool {
        self.expects_scattered_reads.load(Ordering::Relaxed)
    }

    /// Tells the kernel whether reads are scattered over the file, so that read-ahead does not help.
    pub(super) fn expect_scattered_reads(&self, scattered: bool) {
        self.expects_scattered_reads.store(scattered, Ordering::Relaxed);
        if let Some(mapped) = self.mapping() {
            let advice = if scattered { Advice::Random } else { Advice::Normal };
            // An error is harmless: the kernel then reads more than needed.
            mapped.advise(advice).ok();
        }
    }

    /// Requests `pages` pages from `id` on from the kernel, without waiting for them.
    pub(super) fn prefetch(&self, id: PageId, pages: usize) {
        if let Some(mapped) = self.mapping()
            && let Ok(at) = usize::try_from(id.0)
        {
            // An error is harmless: the page is then read when it is used.
            mapped.advise_range(Advice::WillNeed, at * PAGE_BYTES, pages * PAGE_BYTES).ok();
        }
    }

    /// The readable length of the file, in pages.
    pub(super) fn end(&self) -> PageId {
        PageId(self.end.load(Ordering::Acquire))
    }

    pub(super) fn set_end(&self, end: PageId) {
        let is_mapped = |mapped: &MmapRaw| end.0 <= (mapped.len() / PAGE_BYTES) as u64;
        assert!(self.mapping().is_none_or(is_mapped), "invariant: addresses are reserved first");
        self.end.store(end.0, Ordering::Release);
    }

    /// How many pages and runs have been read, and so verified.
    #[cfg(test)]
    pub(super) fn pages_read(&self) -> usize {
        self.verified.len()
    }

    /// Marks page `id`, which this process has written, as verified.
    pub(super) fn set_verified(&self, id: PageId) {
        self.verified.insert(id);
    }

    /// The leaf or branch at `id`. The caller's snapshot must see it.
    #[inline]
    pub(super) fn node(&self, id: PageId) -> &Node {
        if !self.verified.contains(id) {
            self.insist(id, self.verify(id));
        }
        as_node(self.body(id))
    }

    /// The data of the run that starts at `id`.
    pub(super) fn run(&self, id: PageId) -> &[u8] {
        if !self.verified.contains(id) {
            self.insist(id, self.verify(id));
        }
        let len = self.header(id).run_bytes();
        &self.pages(id, run_pages(len))[RUN_HEADER_BYTES..RUN_HEADER_BYTES + len]
    }

    pub(super) fn version(&self, id: PageId) -> u64 {
        self.verified_header(id).version()
    }

    /// Number of pages that the page or run at `id` takes.
    pub(super) fn pages_at(&self, id: PageId) -> usize {
        self.verified_header(id).pages()
    }

    fn verified_header(&self, id: PageId) -> Header<'_> {
        if !self.verified.contains(id) {
            self.insist(id, self.verify(id));
        }
        self.header(id)
    }

    /// Verifies the page or run at `id`, even if it was read before.
    fn verify(&self, id: PageId) -> Result<(), Damage> {
        self.try_verify(id).map_err(|mismatch| mismatch.at(id))
    }

    /// Also checks that it has the shape that a reference expects. A lost write leaves an older page there, which is sound
    /// by itself.
    pub(super) fn verify_as(&self, shape: Shape, id: PageId) -> Result<(), Damage> {
        self.verify(id)?;
        let (is_run, kind) = (shape == Shape::Run, self.header(id).kind());
        if is_run == (kind == KIND_RUN) {
            return Ok(());
        }
        let expected = if is_run { "a run" } else { "a leaf or a branch" };
        Err(Mismatch::new(expected, format!("kind {kind}")).at(id))
    }

    /// Appends the page or run at `id` to `out`, with its trailer, if it has the expected shape.
    pub(super) fn copy(&self, shape: Shape, id: PageId, out: &mut Vec<u8>) -> Result<(), Damage> {
        self.verify_as(shape, id)?;
        out.extend_from_slice(self.pages(id, self.header(id).pages()));
        Ok(())
    }

    fn try_verify(&self, id: PageId) -> Result<(), Mismatch> {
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
        let (version, newest) = (header.version(), self.version_max.load(Ordering::Relaxed));
        if version > newest && !self.verified.contains(id) {
            let expected = format!("a page of publication {newest} or before");
            return Err(Mismatch::new(expected, format!("one of publication {version}")));
        }
        self.verified.insert(id);
        Ok(())
    }

    /// Meta page `place`, if the file is long enough.
    pub(super) fn meta_page(&self, place: PageId) -> Option<&[u8]> {
        (place < self.end()).then(|| self.pages(place, 1))
    }

    /// Describes damage with file and offset.
    pub(super) fn describe(&self, damage: &Damage) -> String {
        // A damaged reference may name any page.
        let offset = u128::from(damage.page.0) * PAGE_BYTES as u128;
        format!("{}: damaged at offset {offset}: {damage}", self.name)
    }

    #[cold]
    fn insist(&self, id: PageId, verified: Result<(), Damage>) {
        if let Err(damage) = verified {
            panic!("{}; reached page {id} while reading", self.describe(&damage));
        }
    }

    fn header(&self, id: PageId) -> Header<'_> {
        Header(self.body(id))
    }

    fn body(&self, id: PageId) -> &[u8; BODY_BYTES] {
        self.pages(id, 1).first_chunk().expect("invariant: a page is longer than its body")
    }

    #[inline]
    #[allow(unsafe_code)]
    fn pages(&self, id: PageId, pages: usize) -> &[u8] {
        let end = self.end.load(Ordering::Acquire);
        assert!(
            id.0 < end && pages as u64 <= end - id.0,
            "{}: {pages} pages at page {id} of a file of {end}",
            self.name
        );
        #[expect(clippy::cast_possible_truncation, reason = "a page of the file is addressable")]
        let (at, len) = (id.0 as usize * PAGE_BYTES, pages * PAGE_BYTES);
        let mapped = match &self.bytes {
            Bytes::Loaded(bytes) => return &bytes[at..at + len],
            Bytes::Mapped(mapped) => mapped,
            Bytes::Growing(growing) => growing.longest(),
        };
        // SAFETY: the range lies within the mapping, which covered `end` before that was set, and within the file, whose length
        // is at least `end`. The mapping lives as long as `self`. The bytes do not change while the reference lives: see the
        // module's documentation. They are read as `u8`, which has no invalid values.
        unsafe { std::slice::from_raw_parts(mapped.as_ptr().add(at), len) }
    }
}

#[allow(unsafe_code)]
fn as_node(body: &[u8; BODY_BYTES]) -> &Node {
    // SAFETY: `Node` is a transparent wrapper of exactly these bytes.
    unsafe { &*std::ptr::from_ref(body).cast::<Node>() }
}

/// The first bytes of a page or run.
struct Header<'a>(&'a [u8; BODY_BYTES]);

impl Header<'_> {
    fn kind(&self) -> u8 {
        self.0[KIND_AT]
    }

    /// Bytes of data in a run.
    fn run_bytes(&self) -> usize {
        let bytes = self.0[RUN_LEN_AT..RUN_LEN_AT + 4].try_into();
        u32::from_le_bytes(bytes.expect("invariant: four bytes")) as usize
    }

    fn pages(&self) -> usize {
        if self.kind() == KIND_RUN { run_pages(self.run_bytes()) } else { 1 }
    }

    fn version(&self) -> u64 {
        u64_at(self.0, if self.kind() == KIND_RUN { RUN_VERSION_AT } else { VERSION_AT })
    }
}

/// Maps the first `pages` pages of a file, which may be shorter.
fn map(file: &File, pages: u64) -> io::Result<MmapRaw> {
    let len = usize::try_from(pages * PAGE_BYTES as u64).map_err(io::Error::other)?;
    MmapOptions::new().len(len).map_raw_read_only(file)
}

/// The pages that were verified since the start. Grows in chunks that never move.
struct Verified {
    chunks: Box<[OnceLock<Chunk>]>,
}

type Chunk = Box<[AtomicU64]>;

const CHUNK_WORDS: usize = 1 << 12;
const CHUNK_PAGES: usize = CHUNK_WORDS * WORD_BITS;
const WORD_BITS: usize = u64::BITS as usize;

impl Verified {
    fn new() -> Verified {
        #[expect(clippy::cast_possible_truncation, reason = "a constant far below the bound")]
        const CHUNKS: usize = PAGES_MAX as usize / CHUNK_PAGES;
        Verified { chunks: (0..CHUNKS).map(|_| OnceLock::new()).collect() }
    }

    #[inline]
    fn contains(&self, id: PageId) -> bool {
        let (chunk, word, bit) = position(id);
        let words = self.chunks[chunk].get();
        words.is_some_and(|words| words[word].load(Ordering::Acquire) & bit != 0)
    }

    #[cfg(test)]
    fn len(&self) -> usize {
        let words = self.chunks.iter().filter_map(OnceLock::get).flatten();
        words.map(|word| word.load(Ordering::Acquire).count_ones() as usize).sum()
    }

    fn insert(&self, id: PageId) {
        let (chunk, word, bit) = position(id);
        let new = || (0..CHUNK_WORDS).map(|_| AtomicU64::new(0)).collect();
        self.chunks[chunk].get_or_init(new)[word].fetch_or(bit, Ordering::Release);
    }
}

#[inline]
#[expect(clippy::cast_possible_truncation, reason = "an id is below PAGES_MAX")]
fn position(id: PageId) -> (usize, usize, u64) {
    let id = id.0 as usize;
    (id / CHUNK_PAGES, id % CHUNK_PAGES / WORD_BITS, 1 << (id % WORD_BITS))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn references_stay_valid_while_a_mapping_grows() {
        let file = tempfile::tempfile().unwrap();
        let write = |id: PageId, byte| {
            file.write_all_at(&[byte; PAGE_BYTES], id.0 * PAGE_BYTES as u64).unwrap();
        };
        write(PageId(0), 1);
        let growing = Growing::new(file.try_clone().unwrap(), 1).unwrap();
        let map = Map::new(Bytes::Growing(Box::new(growing)), String::new(), 1);
        let first = map.pages(PageId(0), 1);
        let far = PageId(2 * GROWING_PAGES_MIN);
        write(far, 2);
        map.reserve(PageId(far.0 + 1)).unwrap();
        map.reserve(PageId(GROWING_PAGES_MIN + 1)).unwrap();
        map.set_end(PageId(far.0 + 1));
        assert_eq!([first[9], map.pages(PageId(0), 1)[9], map.pages(far, 1)[9]], [1, 1, 2]);
    }
}

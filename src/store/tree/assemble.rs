//! Rebuilds a tree from a stream: verifies each page, gives it the next page id, and lays it out for a file.
//!
//! # Verification
//!
//! The bytes come from another process, so nothing in them is trusted. A page must be sound by itself (`untrusted`), be
//! the one that the page above refers to, and fit the others: keys rise over the whole stream, each separator lies between
//! the keys that it separates, and sums of live keys, depth and number of records are exact. Pages come in
//! key order, so comparing each key with the one before is enough. No page can be
//! missing or come twice, because each takes the place of one reference.
//!
//! # New ids
//!
//! A page gets its id once all pages beneath it have theirs; its references are set then. So the file has no holes and is
//! written from front to back, and memory holds only the pages from the root to the newest one, and one long key or value.
//!
//! [`receive`](super::receive) writes the pages.

use urd_base::limits::RECEIVED_NUMBER_MAX;
use urd_engine::EngineError;

use super::cell::{CellKey, CellValue, RunRef};
use super::damage::{Damage, Mismatch, ensure, show};
use super::file::{META_PAGES, Meta};
use super::layout::{DEPTH_MAX, FIRST_PAGE, PAGE_BYTES, PAGES_MAX, seal, u32_at, u64_at, verify};
use super::page::{BRANCH_KEY_BYTES_MAX, KIND_AT, KIND_RUN, Kind, LEAF_KEY_BYTES_MAX, Node};
use super::page_id::PageId;
use super::run::{RUN_HEADER_BYTES, RUN_LEN_AT, RUN_VERSION_AT, run_pages, write_run};
use super::stream::{
    self, CHUNK_BYTES, CHUNK_HEAD_BYTES, END_BYTES, END_CRC_AT, HEADER_BYTES, Header,
};
use super::untrusted;
use crate::meta::Stamp;

/// Length limit of a key or value in a received B+tree, well above the size of the largest request.
pub(super) const RUN_BYTES_MAX: usize = 64 << 20;
/// Page ids that a received tree must leave unused, for the bitmap of free pages at the end of the file.
const PAGES_RESERVED: u64 = 1 << 14;

/// Damage in a received snapshot: in one of its pages, or in its header, chunk numbers or trailer.
#[derive(Debug, thiserror::Error)]
enum Wrong {
    #[error(transparent)]
    Page(#[from] Damage),
    #[error(transparent)]
    Stream(#[from] Mismatch),
}

#[derive(Default)]
pub(super) struct Assembly {
    intake: Intake,
    /// The sequence number that the next received chunk of the snapshot must have.
    chunk: u64,
    builder: Option<Builder>,
    is_ended: bool,
}

/// Buffers the received bytes of a snapshot until a whole page has arrived, and computes their checksum.
#[derive(Default)]
struct Intake {
    bytes: Vec<u8>,
    /// Number of buffered bytes that were already consumed.
    taken: usize,
    /// Offset of the first buffered byte in the received snapshot stream.
    before: u64,
    checksum: crc32fast::Hasher,
}

impl Intake {
    /// Consumes the next `len` bytes. `None` if they have not all arrived.
    fn take(&mut self, len: usize) -> Option<&[u8]> {
        let taken = self.bytes.get(self.taken..)?.get(..len)?;
        self.checksum.update(taken);
        self.taken += len;
        Some(taken)
    }

    fn has_more(&self) -> bool {
        self.taken < self.bytes.len()
    }

    fn offset(&self) -> u64 {
        self.before + self.taken as u64
    }

    fn add(&mut self, bytes: &[u8]) {
        self.before = self.offset();
        self.bytes.drain(..self.taken);
        self.taken = 0;
        self.bytes.extend_from_slice(bytes);
    }
}

impl Assembly {
    /// Verifies the next chunk of a snapshot, and assembles the pages that it completes.
    pub(super) fn take(&mut self, chunk: &[u8]) -> Result<(), EngineError> {
        let begin = self.intake.offset();
        self.number(chunk).map_err(|wrong| self.error(begin, &wrong.into()))?;
        self.intake.add(&chunk[CHUNK_HEAD_BYTES..]);
        loop {
            let begin = self.intake.offset();
            match self.step() {
                Ok(true) => {}
                Ok(false) => break,
                Err(wrong) => return Err(self.error(begin, &wrong)),
            }
        }
        self.chunk += 1;
        Ok(())
    }

    /// Takes the assembled pages, for the caller to append to the tree's file. Their ids are consecutive, from `FIRST_PAGE`.
    pub(super) fn pages(&mut self) -> Vec<u8> {
        self.builder.as_mut().map(|builder| std::mem::take(&mut builder.out)).unwrap_or_default()
    }

    /// Returns the bitmap of free pages, which ends the tree's file, and the meta page. Fails if the snapshot is incomplete.
    pub(super) fn finish(&self) -> Result<(Vec<u8>, Meta), EngineError> {
        let (builder, root) = match &self.builder {
            Some(builder @ Builder { root: Some(root), .. }) if self.is_ended => (builder, *root),
            _ => {
                let begin = self.intake.offset();
                let wrong = Mismatch::new("the rest of the stream", "no more chunks");
                return Err(self.error(begin, &wrong.into()));
            }
        };
        let header = &builder.header;
        let free = builder.next;
        let pages = full_set(free, header.version);
        let meta = Meta {
            format: header.format,
            number: 1,
            version: header.version,
            root,
            depth: header.depth,
            records: header.records,
            end: PageId(free.0 + (pages.len() / PAGE_BYTES) as u64),
            free,
            stamp: header.stamp,
        };
        Ok((pages, meta))
    }

    fn error(&self, offset: u64, wrong: &Wrong) -> EngineError {
        EngineError::Refused(format!("chunk {}, byte {offset} of the stream: {wrong}", self.chunk))
    }

    /// Checks that a received snapshot chunk has the expected sequence number, and is not too long.
    fn number(&self, chunk: &[u8]) -> Result<(), Mismatch> {
        let Some(number) = chunk.first_chunk::<CHUNK_HEAD_BYTES>() else {
            return Err(Mismatch::new("a chunk", format!("{} bytes", chunk.len())));
        };
        let number = u64::from_le_bytes(*number);
        if number != self.chunk {
            return Err(Mismatch::new(format!("chunk {}", self.chunk), format!("chunk {number}")));
        }
        if chunk.len() > CHUNK_BYTES {
            let expected = format!("a chunk up to {CHUNK_BYTES} bytes");
            return Err(Mismatch::new(expected, chunk.len()));
        }
        Ok(())
    }

    /// Consumes the next part of a received snapshot: its header, a page or its trailer. False if that has not arrived yet.
    fn step(&mut self) -> Result<bool, Wrong> {
        let Some(builder) = &mut self.builder else {
            let Some(header) = self.intake.take(HEADER_BYTES) else { return Ok(false) };
            let header = header.first_chunk().expect("invariant: of the requested length");
            self.builder = Some(Builder::new(Header::decode(header)?)?);
            return Ok(true);
        };
        if let Some(wanted) = builder.wanted {
            let Some(bytes) = self.intake.take(wanted.bytes()) else { return Ok(false) };
            builder.put(wanted, bytes)?;
            return Ok(true);
        }
        if self.is_ended {
            return match self.intake.has_more() {
                true => Err(Mismatch::new("nothing after the end", "more").into()),
                false => Ok(false),
            };
        }
        let expected = self.intake.checksum.clone();
        let pages = builder.pages();
        let Some(end) = self.intake.take(END_BYTES) else { return Ok(false) };
        check_end(end, pages, expected)?;
        let records = builder.records;
        let promised = builder.header.records;
        if records != promised {
            return Err(Mismatch::new(format!("{promised} records"), records).into());
        }
        self.is_ended = true;
        Ok(true)
    }
}

/// Checks the page count and the CRC in `found`, a snapshot stream's trailer. `checksum` covers all bytes before the trailer.
fn check_end(found: &[u8], pages: u64, mut checksum: crc32fast::Hasher) -> Result<(), Mismatch> {
    let end = stream::end(pages);
    if !found.starts_with(&end) {
        let show = |bytes: &[u8]| bytes.escape_ascii().to_string();
        let found = show(&found[..END_CRC_AT]);
        return Err(Mismatch::new(format!("the end after {pages} pages, {}", show(&end)), found));
    }
    checksum.update(&end);
    let expected = checksum.finalize();
    let found = u32_at(found, END_CRC_AT);
    if expected != found {
        let show = |crc| format!("a stream of checksum {crc:08x}");
        return Err(Mismatch::new(show(expected), show(found)));
    }
    Ok(())
}

/// Encodes the bitmap of free pages, with no page marked as free. It begins at page `free`, after the tree's last page.
pub(super) fn full_set(free: PageId, version: u64) -> Vec<u8> {
    let bytes = |end: u64| 8 * end.div_ceil(u64::from(u64::BITS));
    // The bitmap of free pages needs bits for its own pages too: compute its length first without them, then with them.
    let len = |end| usize::try_from(bytes(end)).expect("invariant: below PAGES_MAX");
    let len = len(free.0 + run_pages(len(free.0)) as u64 + 1);
    let mut pages = Vec::new();
    write_run(&vec![0; len], version, free, &mut pages);
    pages
}

/// The page that must come next in a received snapshot: a tree node, or the overflow pages of a long key or value.
#[derive(Clone, Copy)]
enum Wanted {
    Node(PageId),
    Key(RunRef),
    Value(RunRef),
}

impl Wanted {
    fn bytes(self) -> usize {
        match self {
            Wanted::Node(_) => PAGE_BYTES,
            Wanted::Key(run) | Wanted::Value(run) => run_pages(run.len as usize) * PAGE_BYTES,
        }
    }
}

/// A received page that still waits for some of its children or overflow pages.
struct Frame {
    /// The page's id in the tree of the member that sends the snapshot.
    page: PageId,
    node: Box<Node>,
    /// Index of the page's cell that is being verified.
    cell: usize,
    /// Whether the key at position `cell` of this B+tree page has been received and checked.
    has_key: bool,
}

impl Frame {
    fn next_cell(&mut self) {
        self.cell += 1;
        self.has_key = false;
    }

    /// The longest key that a cell of this page stores inline.
    fn inline_max(&self) -> usize {
        match self.node.kind() {
            Kind::Leaf => LEAF_KEY_BYTES_MAX,
            Kind::Branch => BRANCH_KEY_BYTES_MAX,
        }
    }
}

struct Builder {
    header: Header,
    /// The tree node or overflow pages that must come next in the snapshot stream. `None` once the whole tree has arrived.
    wanted: Option<Wanted>,
    /// The nodes that are not complete yet, from the root down.
    stack: Vec<Frame>,
    order: Order,
    records: u64,
    /// The next page id to give out.
    next: PageId,
    /// Verified and renumbered pages that are yet to be taken for writing to the tree's file.
    out: Vec<u8>,
    root: Option<PageId>,
}

impl Builder {
    fn new(header: Header) -> Result<Builder, Mismatch> {
        let Stamp { index, term } = header.stamp;
        for (what, number) in [("version", header.version), ("index", index.0), ("term", term.0)] {
            if number > RECEIVED_NUMBER_MAX {
                let expected = format!("{what}: up to {RECEIVED_NUMBER_MAX}");
                return Err(Mismatch::new(expected, number));
            }
        }
        if !(1..=DEPTH_MAX as u64).contains(&header.depth) {
            return Err(Mismatch::new(format!("a depth up to {DEPTH_MAX}"), header.depth));
        }
        Ok(Builder {
            wanted: Some(Wanted::Node(header.root)),
            header,
            stack: Vec::new(),
            order: Order::default(),
            records: 0,
            next: FIRST_PAGE,
            out: Vec::new(),
            root: None,
        })
    }

    /// Number of the snapshot's pages received so far.
    fn pages(&self) -> u64 {
        self.next.0 - FIRST_PAGE.0 + self.stack.len() as u64
    }

    /// Verifies `bytes` as the page that `wanted` describes, and determines which page must follow.
    fn put(&mut self, wanted: Wanted, bytes: &[u8]) -> Result<(), Damage> {
        match wanted {
            Wanted::Node(page) => self.node(page, bytes)?,
            Wanted::Key(run) => self.key_run(run, bytes)?,
            Wanted::Value(run) => self.value_run(run, bytes)?,
        }
        self.wanted = self.advance()?;
        Ok(())
    }

    fn node(&mut self, page: PageId, bytes: &[u8]) -> Result<(), Damage> {
        verify(page, bytes).map_err(|mismatch| mismatch.at(page))?;
        let body = bytes.first_chunk().expect("invariant: a page is longer than its body");
        let node = untrusted::node(page, body)?;
        self.check_version(page, node.version())?;
        let depth = self.stack.len() as u64 + 1;
        let (expected, fits) = match node.kind() {
            Kind::Leaf => ("a branch", depth == self.header.depth),
            Kind::Branch => ("a leaf", depth < self.header.depth),
        };
        ensure!(fits, page, format!("{expected} at depth {depth}"), "the other");
        let needed = match node.kind() {
            Kind::Leaf if depth > 1 => 1,
            Kind::Leaf => 0,
            Kind::Branch if depth > 1 => 1,
            Kind::Branch => 2,
        };
        ensure!(node.count() >= needed, page, format!("{needed} cells or more"), node.count());
        self.stack.push(Frame { page, node, cell: 0, has_key: false });
        Ok(())
    }

    fn key_run(&mut self, run: RunRef, bytes: &[u8]) -> Result<(), Damage> {
        let id = self.run(run, bytes)?;
        let frame = self.stack.last_mut().expect("invariant: a page refers to the run");
        let key = &bytes[RUN_HEADER_BYTES..RUN_HEADER_BYTES + run.len as usize];
        let page = frame.page;
        let inline_max = frame.inline_max();
        let prefix = frame.node.key(frame.cell).part();
        ensure!(key.len() > inline_max, page, "a short key in its cell", "in a run");
        ensure!(key.starts_with(prefix), page, "the run's first bytes", show(prefix));
        self.order.check_next(frame, key)?;
        frame.node.set_key_run(frame.cell, id);
        frame.has_key = true;
        Ok(())
    }

    fn value_run(&mut self, run: RunRef, bytes: &[u8]) -> Result<(), Damage> {
        let id = self.run(run, bytes)?;
        let frame = self.stack.last_mut().expect("invariant: a page refers to the run");
        frame.node.set_value_run(frame.cell, id);
        frame.next_cell();
        Ok(())
    }

    /// Verifies the overflow pages of a long key or value, and appends them to the output. Returns their new page id.
    fn run(&mut self, run: RunRef, bytes: &[u8]) -> Result<PageId, Damage> {
        let page = run.page;
        verify(page, bytes).map_err(|mismatch| mismatch.at(page))?;
        ensure!(bytes[KIND_AT] == KIND_RUN, page, "a run", format!("kind {}", bytes[KIND_AT]));
        let len = u32_at(bytes, RUN_LEN_AT);
        ensure!(len == run.len, page, format!("a run of {} bytes", run.len), len);
        self.check_version(page, u64_at(bytes, RUN_VERSION_AT))?;
        let id = self.allocate(page, run_pages(len as usize))?;
        let begin = self.out.len();
        self.out.extend_from_slice(bytes);
        seal(id, &mut self.out[begin..]);
        Ok(id)
    }

    fn check_version(&self, page: PageId, found: u64) -> Result<(), Damage> {
        let newest = self.header.version;
        ensure!(found <= newest, page, format!("a version up to {newest}"), found);
        Ok(())
    }

    fn allocate(&mut self, page: PageId, pages: usize) -> Result<PageId, Damage> {
        let id = self.next;
        let end = id.0 + pages as u64;
        let bound = PAGES_MAX - PAGES_RESERVED;
        ensure!(end <= bound, page, format!("a tree of up to {bound} pages"), end);
        self.next = PageId(end);
        Ok(id)
    }

    /// Returns the page that must come next in the snapshot, or `None` after the last. Queues fully verified pages for writing.
    fn advance(&mut self) -> Result<Option<Wanted>, Damage> {
        while let Some(frame) = self.stack.last_mut() {
            if frame.cell == frame.node.count() {
                self.complete()?;
                continue;
            }
            let key = frame.node.key(frame.cell);
            if !frame.has_key {
                let is_first = frame.node.kind() == Kind::Branch && frame.cell == 0;
                match key {
                    _ if is_first => {
                        let is_empty = key == CellKey::EMPTY;
                        ensure!(is_empty, frame.page, "an empty first separator", key.len());
                    }
                    CellKey::Inline(key) => {
                        let max = frame.inline_max();
                        let len = key.len();
                        ensure!(len <= max, frame.page, format!("a key up to {max}"), len);
                        self.order.check_next(frame, key)?;
                    }
                    CellKey::Run { run, .. } => return bounded(frame.page, Wanted::Key(run)),
                }
                frame.has_key = true;
            }
            match frame.node.kind() {
                Kind::Branch => return Ok(Some(Wanted::Node(frame.node.child(frame.cell)))),
                Kind::Leaf => match frame.node.record(frame.cell).value {
                    CellValue::Inline(_) => frame.next_cell(),
                    CellValue::Run(run) => return bounded(frame.page, Wanted::Value(run)),
                },
            }
        }
        Ok(None)
    }

    /// Finishes the tree node on top of `stack`, once all its children have arrived: gives it a new page id, queues it for
    /// writing, and stores that id in its parent.
    fn complete(&mut self) -> Result<(), Damage> {
        let Some(Frame { page, node, .. }) = self.stack.pop() else { return Ok(()) };
        if node.kind() == Kind::Leaf {
            self.records += node.count() as u64;
        }
        // The page's total of live keys must be the sum over its entries. A branch's entries were checked against its children.
        let sum = (0..node.count()).try_fold(0_u64, |sum, at| sum.checked_add(node.weight(at)));
        ensure!(sum == Some(node.sum()), page, format!("a sum of {sum:?}"), node.sum());
        let id = self.allocate(page, 1)?;
        node.write(id, &mut self.out);
        let Some(above) = self.stack.last_mut() else {
            self.root = Some(id);
            return Ok(());
        };
        let counted = above.node.weight(above.cell);
        let beneath = node.sum();
        ensure!(counted == beneath, above.page, format!("{beneath} beneath page {page}"), counted);
        above.node.set_child(above.cell, id);
        above.next_cell();
        Ok(())
    }
}

/// Rejects a reference to an overlong key or value, before memory is allocated for it.
fn bounded(page: PageId, wanted: Wanted) -> Result<Option<Wanted>, Damage> {
    if let Wanted::Key(run) | Wanted::Value(run) = wanted {
        let is_bounded = run.len as usize <= RUN_BYTES_MAX;
        ensure!(is_bounded, page, format!("a run up to {RUN_BYTES_MAX} bytes"), run.len);
    }
    Ok(Some(wanted))
}

/// Remembers the previous leaf key or branch separator of a received snapshot, to check that keys ascend.
#[derive(Default)]
struct Order {
    last: Vec<u8>,
    kind: Option<Kind>,
}

impl Order {
    /// Checks that `key` sorts after the snapshot's previous key. Only a leaf key may equal the branch separator before it.
    fn check_next(&mut self, frame: &Frame, key: &[u8]) -> Result<(), Damage> {
        let kind = frame.node.kind();
        let follows = match (self.kind, kind) {
            (None, _) => true,
            (Some(Kind::Branch), Kind::Leaf) => key >= &self.last[..],
            (Some(_), _) => key > &self.last[..],
        };
        ensure!(follows, frame.page, format!("a key after {}", show(&self.last)), show(key));
        self.kind = Some(kind);
        key.clone_into(&mut self.last);
        Ok(())
    }
}

/// File offset of the first page after the meta pages.
pub(super) const BEGIN_BYTES: u64 = FIRST_PAGE.0 * PAGE_BYTES as u64;

const _: () = assert!(FIRST_PAGE.0 == META_PAGES);

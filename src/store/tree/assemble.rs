//! Rebuilds a tree from a stream: verifies each page, and builds a new tree from the records.
//!
//! # Verification
//!
//! The bytes come from another process, so nothing in them is trusted. A page must be sound by itself (`untrusted`), be
//! the one that the page above refers to, and fit the others: keys rise over the whole stream, each separator lies between
//! the keys that it separates, and sums of live keys, depth and number of records are exact. Pages come in
//! key order, so comparing each key with the one before is enough. No page can be
//! missing or come twice, because each takes the place of one reference.
//!
//! # Memory
//!
//! Each record goes to a [`Build`] when it has arrived. So memory holds only the pages from the root to the newest one, of both
//! trees, and their long keys. [`receive`](super::receive) writes the new pages.

use bytes::BytesMut;
use urd_base::limits::RECEIVED_NUMBER_MAX;
use urd_base::numbers::{u32_at, u64_at};
use urd_engine::EngineError;

use super::build::{Build, Piece};
use super::cell::{CellKey, CellValue, RunRef};
use super::damage::{Damage, Mismatch, ensure, show};
use super::layout::{DEPTH_MAX, FIRST_PAGE, PAGE_BYTES, PAGES_MAX, verify};
use super::page::{BRANCH_KEY_BYTES_MAX, KIND_AT, KIND_RUN, Kind, LEAF_KEY_BYTES_MAX, Node};
use super::page_id::PageId;
use super::run::{RUN_HEADER_BYTES, RUN_LEN_AT, RUN_VERSION_AT, run_pages};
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
    /// `None` until the header has arrived.
    tree: Option<IncomingTree>,
    is_ended: bool,
}

/// Buffers the received bytes of a snapshot until a whole page has arrived, and computes their checksum.
#[derive(Default)]
struct Intake {
    bytes: BytesMut,
    /// Offset of the first buffered byte in the received snapshot stream.
    offset: u64,
    checksum: crc32fast::Hasher,
}

impl Intake {
    /// Consumes the next `len` bytes. `None` if they have not all arrived.
    fn take(&mut self, len: usize) -> Option<BytesMut> {
        self.checksum.update(self.bytes.get(..len)?);
        self.offset += len as u64;
        Some(self.bytes.split_to(len))
    }
}

impl Assembly {
    /// Verifies the next chunk of a snapshot. Returns the pages of the new tree that it completes.
    pub(super) fn take(&mut self, chunk: &[u8]) -> Result<Piece, EngineError> {
        self.number(chunk).map_err(|wrong| self.error(self.intake.offset, &wrong.into()))?;
        self.intake.bytes.extend_from_slice(&chunk[CHUNK_HEAD_BYTES..]);
        loop {
            let begin = self.intake.offset;
            match self.step() {
                Ok(true) => {}
                Ok(false) => break,
                Err(wrong) => return Err(self.error(begin, &wrong)),
            }
        }
        self.chunk += 1;
        Ok(self.tree.as_mut().map(|tree| tree.build.take_pages()).unwrap_or_default())
    }

    /// Returns the remaining pages of the new tree, and its meta page. Fails if the snapshot is incomplete.
    pub(super) fn finish(self) -> Result<[Piece; 2], EngineError> {
        match self.tree {
            Some(IncomingTree { build, header, .. }) if self.is_ended => {
                Ok(build.finish(header.stamp, header.format))
            }
            _ => {
                let wrong = Mismatch::new("the rest of the stream", "no more chunks");
                Err(self.error(self.intake.offset, &wrong.into()))
            }
        }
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
        let Some(tree) = &mut self.tree else {
            let Some(header) = self.intake.take(HEADER_BYTES) else { return Ok(false) };
            let header = header.first_chunk().expect("invariant: of the requested length");
            self.tree = Some(IncomingTree::new(Header::decode(header)?)?);
            return Ok(true);
        };
        if let Some(wanted) = tree.wanted {
            let Some(bytes) = self.intake.take(wanted.bytes()) else { return Ok(false) };
            tree.put(wanted, &bytes)?;
            return Ok(true);
        }
        if self.is_ended {
            return match self.intake.bytes.is_empty() {
                true => Ok(false),
                false => Err(Mismatch::new("nothing after the end", "more").into()),
            };
        }
        let expected = self.intake.checksum.clone();
        let Some(end) = self.intake.take(END_BYTES) else { return Ok(false) };
        check_end(&end, tree.pages, expected)?;
        let promised = tree.header.records;
        if tree.records != promised {
            return Err(Mismatch::new(format!("{promised} records"), tree.records).into());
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

/// Verifies the pages of a received tree in the order of the stream, and copies its records.
struct IncomingTree {
    header: Header,
    /// The tree node or overflow pages that must come next in the snapshot stream. `None` once the whole tree has arrived.
    wanted: Option<Wanted>,
    /// The nodes that are not complete yet, from the root down.
    stack: Vec<Frame>,
    order: Order,
    records: u64,
    /// Number of the snapshot's pages received so far.
    pages: u64,
    build: Build,
}

impl IncomingTree {
    /// Checks the numbers in a snapshot's header, and expects the root page next. The bounds keep later additions from
    /// overflowing.
    fn new(header: Header) -> Result<IncomingTree, Mismatch> {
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
        Ok(IncomingTree {
            wanted: Some(Wanted::Node(header.root)),
            header,
            stack: Vec::new(),
            order: Order::default(),
            records: 0,
            pages: 0,
            build: Build::default(),
        })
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

    /// Verifies a received leaf or branch, and pushes it on `stack`, where it waits for the pages that it refers to.
    fn node(&mut self, page: PageId, bytes: &[u8]) -> Result<(), Damage> {
        self.accept(page, bytes)?;
        let body = bytes.first_chunk().expect("invariant: a page is longer than its body");
        let node = untrusted::node(page, body)?;
        self.check_version(page, node.version())?;
        let depth = self.stack.len() as u64 + 1;
        let (expected, fits) = match node.kind() {
            Kind::Leaf => ("a branch", depth == self.header.depth),
            Kind::Branch => ("a leaf", depth < self.header.depth),
        };
        ensure!(fits, page, format!("{expected} at depth {depth}"), "the other");
        // Only the root of an empty tree has no cells, and a root that is a branch has at least two children.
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

    /// Verifies the overflow pages (a run) of the current cell's long key: it must match the cell's prefix, and be next in order.
    fn key_run(&mut self, run: RunRef, bytes: &[u8]) -> Result<(), Damage> {
        let key = self.run(run, bytes)?;
        let frame = self.stack.last_mut().expect("invariant: a page refers to the run");
        let page = frame.page;
        let inline_max = frame.inline_max();
        let prefix = frame.node.key(frame.cell).part();
        ensure!(key.len() > inline_max, page, "a short key in its cell", "in a run");
        ensure!(key.starts_with(prefix), page, "the run's first bytes", show(prefix));
        self.order.check_next(frame, key)?;
        frame.has_key = true;
        Ok(())
    }

    /// Verifies the overflow pages (a run) of the current cell's long value, and adds the record to the new tree.
    fn value_run(&mut self, run: RunRef, bytes: &[u8]) -> Result<(), Damage> {
        let value = self.run(run, bytes)?;
        let frame = self.stack.last_mut().expect("invariant: a page refers to the run");
        self.build.add(&self.order.last, value, frame.node.record(frame.cell).counted);
        frame.next_cell();
        Ok(())
    }

    /// Verifies the overflow pages of a long key or value, and returns that key or value.
    fn run<'a>(&mut self, run: RunRef, bytes: &'a [u8]) -> Result<&'a [u8], Damage> {
        let page = run.page;
        self.accept(page, bytes)?;
        ensure!(bytes[KIND_AT] == KIND_RUN, page, "a run", format!("kind {}", bytes[KIND_AT]));
        let len = u32_at(bytes, RUN_LEN_AT);
        ensure!(len == run.len, page, format!("a run of {} bytes", run.len), len);
        self.check_version(page, u64_at(bytes, RUN_VERSION_AT))?;
        Ok(&bytes[RUN_HEADER_BYTES..][..len as usize])
    }

    fn check_version(&self, page: PageId, found: u64) -> Result<(), Damage> {
        let newest = self.header.version;
        ensure!(found <= newest, page, format!("a version up to {newest}"), found);
        Ok(())
    }

    /// Verifies the trailer of a node or of overflow pages, and counts the pages.
    fn accept(&mut self, page: PageId, bytes: &[u8]) -> Result<(), Damage> {
        verify(page, bytes).map_err(|mismatch| mismatch.at(page))?;
        self.pages += (bytes.len() / PAGE_BYTES) as u64;
        // Both the received tree and the rebuilt one must leave page ids for the bitmap of free pages.
        let end = self.build.next_page().0.max(FIRST_PAGE.0 + self.pages);
        let bound = PAGES_MAX - PAGES_RESERVED;
        ensure!(end <= bound, page, format!("a tree of up to {bound} pages"), end);
        Ok(())
    }

    /// Returns the page that must come next in the snapshot, or `None` after the last. Copies the records before that page.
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
            if frame.node.kind() == Kind::Branch {
                return Ok(Some(Wanted::Node(frame.node.child(frame.cell))));
            }
            let record = frame.node.record(frame.cell);
            match record.value {
                CellValue::Inline(value) => self.build.add(&self.order.last, value, record.counted),
                CellValue::Run(run) => return bounded(frame.page, Wanted::Value(run)),
            }
            frame.next_cell();
        }
        Ok(None)
    }

    /// Removes the tree node on top of `stack`, once all its children have arrived, and checks its sum of live keys.
    fn complete(&mut self) -> Result<(), Damage> {
        let Some(Frame { page, node, .. }) = self.stack.pop() else { return Ok(()) };
        if node.kind() == Kind::Leaf {
            self.records += node.count() as u64;
        }
        // The page's total of live keys must be the sum over its entries. A branch's entries were checked against its children.
        let sum = (0..node.count()).try_fold(0_u64, |sum, at| sum.checked_add(node.weight(at)));
        ensure!(sum == Some(node.sum()), page, format!("a sum of {sum:?}"), node.sum());
        let Some(above) = self.stack.last_mut() else { return Ok(()) };
        let counted = above.node.weight(above.cell);
        let beneath = node.sum();
        ensure!(counted == beneath, above.page, format!("{beneath} beneath page {page}"), counted);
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

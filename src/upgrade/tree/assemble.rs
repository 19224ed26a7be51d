//! Rebuilds a tree from a stream: verifies each page, and builds a new tree from the records.
//!
//! # Verification
//!
//! The bytes come from another process, so nothing in them is trusted. A page must be sound by
//! itself (`untrusted`), be the one that the page above refers to, and fit the others: keys rise
//! over the whole stream, each separator lies between the keys that it separates, and sums of live
//! keys, depth and number of records are exact. Pages come in key order, so comparing each key with
//! the one before is enough. No page can be missing or come twice, because each takes the place of
//! one reference.
//!
//! # Memory
//!
//! Each record goes to a [`Build`] when it has arrived. So memory holds only the pages from the
//! root to the newest one, of both trees, and their long keys. [`receive`](super::receive) writes
//! the new pages.

use bytes::BytesMut;
use urd_base::limits::RECEIVED_NUMBER_MAX;
use urd_base::numbers::{u32_at, u64_at};
use urd_engine::EngineError;

use super::build::{Build, Piece};
use super::cell::{CellKey, CellValue, OverflowRef};
use super::damage::{PageMismatch, TreeDamage, ensure, quote_key};
use super::layout::{DEPTH_MAX, FIRST_PAGE, PAGE_BYTES, PAGES_MAX, verify_trailer};
use super::overflow::{
    OVERFLOW_COMMIT_AT, OVERFLOW_HEADER_BYTES, OVERFLOW_LEN_AT, overflow_page_count,
};
use super::page::{
    BRANCH_KEY_BYTES_MAX, KIND_AT, KIND_OVERFLOW, LEAF_KEY_BYTES_MAX, PageKind, TreeNode,
};
use super::page_id::PageId;
use super::stream::{
    self, CHUNK_BYTES, CHUNK_NUMBER_BYTES, END_BYTES, END_CRC_AT, HEADER_BYTES, Header,
};
use super::untrusted;
use crate::meta::Stamp;

/// Length limit of a key or value in a received B+tree, well above the size of the largest request.
pub(super) const OVERFLOW_BYTES_MAX: usize = 64 << 20;
/// Page ids that a received tree must leave unused, for the bitmap of free pages at the end of the
/// file.
const PAGES_RESERVED: u64 = 1 << 14;

/// Damage in a received snapshot: in one of its pages, or in its header, chunk numbers or trailer.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error(transparent)]
    Page(#[from] TreeDamage),
    #[error(transparent)]
    Stream(#[from] PageMismatch),
}

#[derive(Default)]
pub(super) struct Assembly {
    input: InputBuffer,
    next_chunk_number: u64,
    /// `None` until the header has arrived.
    tree: Option<IncomingTree>,
    has_trailer: bool,
}

/// Buffers the received bytes of a snapshot until a whole page has arrived, and computes their
/// checksum.
#[derive(Default)]
struct InputBuffer {
    bytes: BytesMut,
    /// Offset of the first buffered byte in the received snapshot stream.
    offset: u64,
    checksum: crc32fast::Hasher,
}

impl InputBuffer {
    /// Consumes the next `len` received bytes, and adds them to the stream's checksum. `None` if
    /// they have not all arrived.
    fn take(&mut self, len: usize) -> Option<BytesMut> {
        self.checksum.update(self.bytes.get(..len)?);
        self.offset += len as u64;
        Some(self.bytes.split_to(len))
    }
}

impl Assembly {
    /// Verifies the next chunk of a snapshot. Returns the pages of the new tree that it completes,
    /// with their offset in the file.
    pub(super) fn add_chunk(&mut self, chunk: &[u8]) -> Result<Piece, EngineError> {
        self.check_chunk(chunk).map_err(|error| self.refusal(self.input.offset, &error.into()))?;
        self.input.bytes.extend_from_slice(&chunk[CHUNK_NUMBER_BYTES..]);
        loop {
            let offset = self.input.offset;
            match self.consume_next() {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => return Err(self.refusal(offset, &error)),
            }
        }
        self.next_chunk_number += 1;
        Ok(self.tree.as_mut().map(|tree| tree.build.take_pages()).unwrap_or_default())
    }

    /// Returns the remaining pages of the new tree, and its meta page. Fails if the snapshot is
    /// incomplete.
    pub(super) fn finish(self) -> Result<[Piece; 2], EngineError> {
        match self.tree {
            Some(IncomingTree { build, header, .. }) if self.has_trailer => {
                Ok(build.finish(header.stamp, header.format))
            }
            _ => {
                let error = PageMismatch::new("the rest of the stream", "no more chunks");
                Err(self.refusal(self.input.offset, &error.into()))
            }
        }
    }

    fn refusal(&self, offset: u64, error: &StreamError) -> EngineError {
        EngineError::Refused(format!(
            "chunk {}, byte {offset} of the stream: {error}",
            self.next_chunk_number
        ))
    }

    fn check_chunk(&self, chunk: &[u8]) -> Result<(), PageMismatch> {
        let Some(number) = chunk.first_chunk::<CHUNK_NUMBER_BYTES>() else {
            return Err(PageMismatch::new("a chunk", format!("{} bytes", chunk.len())));
        };
        let number = u64::from_le_bytes(*number);
        if number != self.next_chunk_number {
            return Err(PageMismatch::new(
                format!("chunk {}", self.next_chunk_number),
                format!("chunk {number}"),
            ));
        }
        if chunk.len() > CHUNK_BYTES {
            let expected = format!("a chunk up to {CHUNK_BYTES} bytes");
            return Err(PageMismatch::new(expected, chunk.len()));
        }
        Ok(())
    }

    /// Consumes the next part of a received snapshot: its header, a page or its trailer. False if
    /// that has not arrived yet.
    fn consume_next(&mut self) -> Result<bool, StreamError> {
        let Some(tree) = &mut self.tree else {
            let Some(header) = self.input.take(HEADER_BYTES) else { return Ok(false) };
            let header = header.first_chunk().expect("invariant: of the requested length");
            self.tree = Some(IncomingTree::new(Header::decode(header)?)?);
            return Ok(true);
        };
        if let Some(expected_page) = tree.expected_page {
            let Some(bytes) = self.input.take(expected_page.len_bytes()) else { return Ok(false) };
            tree.receive_page(expected_page, &bytes)?;
            return Ok(true);
        }
        if self.has_trailer {
            return if self.input.bytes.is_empty() {
                Ok(false)
            } else {
                Err(PageMismatch::new("nothing after the end", "more").into())
            };
        }
        // Copy the checksum first: taking the trailer adds the trailer's own bytes to it.
        let checksum = self.input.checksum.clone();
        let Some(trailer) = self.input.take(END_BYTES) else { return Ok(false) };
        check_trailer(&trailer, tree.pages, checksum)?;
        let records_in_header = tree.header.records;
        if tree.build.records != records_in_header {
            return Err(PageMismatch::new(
                format!("{records_in_header} records"),
                tree.build.records,
            )
            .into());
        }
        self.has_trailer = true;
        Ok(true)
    }
}

/// `checksum` covers all bytes before the trailer.
fn check_trailer(
    trailer: &[u8],
    pages: u64,
    mut checksum: crc32fast::Hasher,
) -> Result<(), PageMismatch> {
    let expected_start = stream::encode_trailer(pages);
    if !trailer.starts_with(&expected_start) {
        let show = |bytes: &[u8]| bytes.escape_ascii().to_string();
        let found = show(&trailer[..END_CRC_AT]);
        return Err(PageMismatch::new(
            format!("the end after {pages} pages, {}", show(&expected_start)),
            found,
        ));
    }
    checksum.update(&expected_start);
    let expected = checksum.finalize();
    let found = u32_at(trailer, END_CRC_AT);
    if expected != found {
        let show = |crc| format!("a stream of checksum {crc:08x}");
        return Err(PageMismatch::new(show(expected), show(found)));
    }
    Ok(())
}

/// The page that must come next in the stream.
#[derive(Clone, Copy)]
enum ExpectedPage {
    Node(PageId),
    Key(OverflowRef),
    Value(OverflowRef),
}

impl ExpectedPage {
    fn len_bytes(self) -> usize {
        match self {
            ExpectedPage::Node(_) => PAGE_BYTES,
            ExpectedPage::Key(overflow) | ExpectedPage::Value(overflow) => {
                overflow_page_count(overflow.len as usize) * PAGE_BYTES
            }
        }
    }
}

/// A received page that still waits for some of its children or overflow pages.
struct OpenNode {
    /// The page's id at the sender.
    page: PageId,
    node: Box<TreeNode>,
    /// Index of the page's cell that is being verified.
    cell_index: usize,
    is_key_checked: bool,
}

impl OpenNode {
    fn next_cell(&mut self) {
        self.cell_index += 1;
        self.is_key_checked = false;
    }

    fn inline_key_bytes_max(&self) -> usize {
        match self.node.kind() {
            PageKind::Leaf => LEAF_KEY_BYTES_MAX,
            PageKind::Branch => BRANCH_KEY_BYTES_MAX,
        }
    }
}

/// Verifies the pages of a received tree in the order of the stream, and copies its records.
struct IncomingTree {
    header: Header,
    /// `None` once the whole tree has arrived.
    expected_page: Option<ExpectedPage>,
    /// The nodes that are not complete yet, from the root down.
    stack: Vec<OpenNode>,
    key_order: KeyOrder,
    pages: u64,
    build: Build,
}

impl IncomingTree {
    /// Bounds the header's numbers, so that later additions cannot overflow.
    fn new(header: Header) -> Result<IncomingTree, PageMismatch> {
        let Stamp { index, term } = header.stamp;
        for (what, number) in
            [("version", header.commit_number), ("index", index.0), ("term", term.0)]
        {
            if number > RECEIVED_NUMBER_MAX {
                let expected = format!("{what}: up to {RECEIVED_NUMBER_MAX}");
                return Err(PageMismatch::new(expected, number));
            }
        }
        if !(1..=DEPTH_MAX as u64).contains(&header.depth) {
            return Err(PageMismatch::new(format!("a depth up to {DEPTH_MAX}"), header.depth));
        }
        Ok(IncomingTree {
            expected_page: Some(ExpectedPage::Node(header.root)),
            header,
            stack: Vec::new(),
            key_order: KeyOrder::default(),
            pages: 0,
            build: Build::default(),
        })
    }

    /// Verifies `bytes` as the page that `expected_page` describes, and determines which page must
    /// follow.
    fn receive_page(
        &mut self,
        expected_page: ExpectedPage,
        bytes: &[u8],
    ) -> Result<(), TreeDamage> {
        match expected_page {
            ExpectedPage::Node(page) => self.receive_node(page, bytes)?,
            ExpectedPage::Key(overflow) => self.receive_long_key(overflow, bytes)?,
            ExpectedPage::Value(overflow) => self.receive_long_value(overflow, bytes)?,
        }
        self.expected_page = self.find_next_page()?;
        Ok(())
    }

    /// Verifies a received leaf or branch, and pushes it on `stack`, where it waits for the pages
    /// that it refers to.
    fn receive_node(&mut self, page: PageId, bytes: &[u8]) -> Result<(), TreeDamage> {
        self.verify_trailer_and_count_pages(page, bytes)?;
        let body = bytes.first_chunk().expect("invariant: a page is longer than its body");
        let node = untrusted::validate_node(page, body)?;
        self.check_not_newer_than_snapshot(page, node.commit_number())?;
        let depth = self.stack.len() as u64 + 1;
        // All leaves, and only leaves, are at the depth that the header names. `expected` is for
        // the error message.
        let (expected, is_at_right_depth) = match node.kind() {
            PageKind::Leaf => ("a branch", depth == self.header.depth),
            PageKind::Branch => ("a leaf", depth < self.header.depth),
        };
        ensure!(
            is_at_right_depth,
            page,
            expected = format!("{expected} at depth {depth}"),
            found = "the other"
        );
        // Only the root of an empty tree has no cells, and a root that is a branch has at least two
        // children.
        let cells_min = match node.kind() {
            _ if depth > 1 => 1,
            PageKind::Leaf => 0,
            PageKind::Branch => 2,
        };
        ensure!(
            node.cell_count() >= cells_min,
            page,
            expected = format!("{cells_min} cells or more"),
            found = node.cell_count()
        );
        self.stack.push(OpenNode { page, node, cell_index: 0, is_key_checked: false });
        Ok(())
    }

    /// Verifies the current cell's long key, which must match the cell's prefix and be next in
    /// order.
    fn receive_long_key(&mut self, overflow: OverflowRef, bytes: &[u8]) -> Result<(), TreeDamage> {
        let key = self.verify_overflow(overflow, bytes)?;
        let open_node = self.stack.last_mut().expect("invariant: a node refers to these pages");
        let page = open_node.page;
        let inline_key_bytes_max = open_node.inline_key_bytes_max();
        let prefix = open_node.node.key(open_node.cell_index).inline_bytes();
        ensure!(
            key.len() > inline_key_bytes_max,
            page,
            expected = "a short key in its cell",
            found = "in a run"
        );
        ensure!(
            key.starts_with(prefix),
            page,
            expected = "the run's first bytes",
            found = quote_key(prefix)
        );
        self.key_order.check_next(open_node, key)?;
        open_node.is_key_checked = true;
        Ok(())
    }

    /// Verifies the current cell's long value, and adds the record under the key that was checked
    /// last.
    fn receive_long_value(
        &mut self,
        overflow: OverflowRef,
        bytes: &[u8],
    ) -> Result<(), TreeDamage> {
        let value = self.verify_overflow(overflow, bytes)?;
        let open_node = self.stack.last_mut().expect("invariant: a node refers to these pages");
        self.build.add(
            &self.key_order.last_key,
            value,
            open_node.node.record(open_node.cell_index).is_live_key,
        );
        open_node.next_cell();
        Ok(())
    }

    /// Verifies and counts overflow pages, and returns their data.
    fn verify_overflow<'a>(
        &mut self,
        overflow: OverflowRef,
        bytes: &'a [u8],
    ) -> Result<&'a [u8], TreeDamage> {
        let page = overflow.page;
        self.verify_trailer_and_count_pages(page, bytes)?;
        ensure!(
            bytes[KIND_AT] == KIND_OVERFLOW,
            page,
            expected = "a run",
            found = format!("kind {}", bytes[KIND_AT])
        );
        let len = u32_at(bytes, OVERFLOW_LEN_AT);
        ensure!(
            len == overflow.len,
            page,
            expected = format!("a run of {} bytes", overflow.len),
            found = len
        );
        self.check_not_newer_than_snapshot(page, u64_at(bytes, OVERFLOW_COMMIT_AT))?;
        Ok(&bytes[OVERFLOW_HEADER_BYTES..][..len as usize])
    }

    fn check_not_newer_than_snapshot(
        &self,
        page: PageId,
        page_commit: u64,
    ) -> Result<(), TreeDamage> {
        let snapshot_commit = self.header.commit_number;
        ensure!(
            page_commit <= snapshot_commit,
            page,
            expected = format!("a version up to {snapshot_commit}"),
            found = page_commit
        );
        Ok(())
    }

    fn verify_trailer_and_count_pages(
        &mut self,
        page: PageId,
        bytes: &[u8],
    ) -> Result<(), TreeDamage> {
        verify_trailer(page, bytes).map_err(|mismatch| mismatch.at(page))?;
        self.pages += (bytes.len() / PAGE_BYTES) as u64;
        // `self.build` packs the received records into a new tree, whose size may differ. Both
        // trees must leave page ids for the bitmap of free pages.
        let page_count = self.build.next_page().0.max(FIRST_PAGE.0 + self.pages);
        let pages_max = PAGES_MAX - PAGES_RESERVED;
        ensure!(
            page_count <= pages_max,
            page,
            expected = format!("a tree of up to {pages_max} pages"),
            found = page_count
        );
        Ok(())
    }

    /// Walks the received nodes depth first, up to the next page that has not arrived, and returns
    /// that page; `None` after the last. On the way, checks the order of keys, and adds complete
    /// records to the new tree.
    fn find_next_page(&mut self) -> Result<Option<ExpectedPage>, TreeDamage> {
        while let Some(open_node) = self.stack.last_mut() {
            if open_node.cell_index == open_node.node.cell_count() {
                self.complete_node()?;
                continue;
            }
            if !open_node.is_key_checked
                && let Some(overflow) = self.key_order.check_cell(open_node)?
            {
                check_overflow_len(open_node.page, overflow)?;
                return Ok(Some(ExpectedPage::Key(overflow)));
            }
            if open_node.node.kind() == PageKind::Branch {
                return Ok(Some(ExpectedPage::Node(open_node.node.child(open_node.cell_index))));
            }
            let record = open_node.node.record(open_node.cell_index);
            // The record's whole key is the one whose order was checked last.
            match record.value {
                CellValue::Inline(value) => {
                    self.build.add(&self.key_order.last_key, value, record.is_live_key)
                }
                CellValue::Overflow(overflow) => {
                    check_overflow_len(open_node.page, overflow)?;
                    return Ok(Some(ExpectedPage::Value(overflow)));
                }
            }
            open_node.next_cell();
        }
        Ok(None)
    }

    /// Removes the tree node on top of `stack`, once all its children have arrived, and checks its
    /// sum of live keys.
    fn complete_node(&mut self) -> Result<(), TreeDamage> {
        let Some(OpenNode { page, node, .. }) = self.stack.pop() else { return Ok(()) };
        // The page's total of live keys must be the sum over its entries. A branch's entries were
        // checked against its children.
        let sum = (0..node.cell_count())
            .try_fold(0_u64, |sum, index| sum.checked_add(node.live_keys_of_cell(index)));
        ensure!(
            sum == Some(node.live_keys()),
            page,
            expected = format!("a sum of {sum:?}"),
            found = node.live_keys()
        );
        let Some(parent) = self.stack.last_mut() else { return Ok(()) };
        let live_keys_in_parent = parent.node.live_keys_of_cell(parent.cell_index);
        let live_keys_in_node = node.live_keys();
        ensure!(
            live_keys_in_parent == live_keys_in_node,
            parent.page,
            expected = format!("{live_keys_in_node} beneath page {page}"),
            found = live_keys_in_parent
        );
        parent.next_cell();
        Ok(())
    }
}

/// Rejects an overlong key or value that `page` refers to, before memory is allocated for it.
fn check_overflow_len(page: PageId, overflow: OverflowRef) -> Result<(), TreeDamage> {
    let is_bounded = overflow.len as usize <= OVERFLOW_BYTES_MAX;
    ensure!(
        is_bounded,
        page,
        expected = format!("a key or value of up to {OVERFLOW_BYTES_MAX} bytes"),
        found = overflow.len
    );
    Ok(())
}

/// Remembers the previous leaf key or branch separator of a received snapshot, to check that keys
/// ascend.
#[derive(Default)]
struct KeyOrder {
    last_key: Vec<u8>,
    /// Whether `last_key` was in a leaf or in a branch. `None` before the first key.
    last_kind: Option<PageKind>,
}

impl KeyOrder {
    /// Checks the length and the order of the key in the current cell of `open_node`, and marks it
    /// as checked. A long key cannot be checked yet: then this returns the overflow pages that must
    /// arrive first.
    fn check_cell(&mut self, open_node: &mut OpenNode) -> Result<Option<OverflowRef>, TreeDamage> {
        match open_node.node.key(open_node.cell_index) {
            key if open_node.node.kind() == PageKind::Branch && open_node.cell_index == 0 => {
                ensure!(
                    key == CellKey::EMPTY,
                    open_node.page,
                    expected = "an empty first separator",
                    found = key.len()
                );
            }
            CellKey::Inline(key) => {
                let key_bytes_max = open_node.inline_key_bytes_max();
                ensure!(
                    key.len() <= key_bytes_max,
                    open_node.page,
                    expected = format!("a key up to {key_bytes_max}"),
                    found = key.len()
                );
                self.check_next(open_node, key)?;
            }
            CellKey::Overflow { overflow, .. } => return Ok(Some(overflow)),
        }
        open_node.is_key_checked = true;
        Ok(None)
    }

    /// Checks that `key` sorts after the snapshot's previous key. Only a leaf key may equal the
    /// branch separator before it.
    fn check_next(&mut self, open_node: &OpenNode, key: &[u8]) -> Result<(), TreeDamage> {
        let kind = open_node.node.kind();
        let follows = match (self.last_kind, kind) {
            (None, _) => true,
            (Some(PageKind::Branch), PageKind::Leaf) => key >= &self.last_key[..],
            (Some(_), _) => key > &self.last_key[..],
        };
        ensure!(
            follows,
            open_node.page,
            expected = format!("a key after {}", quote_key(&self.last_key)),
            found = quote_key(key)
        );
        self.last_kind = Some(kind);
        key.clone_into(&mut self.last_key);
        Ok(())
    }
}

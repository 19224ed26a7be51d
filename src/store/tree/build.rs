//! Builds the pages of a tree from sorted records: each page once, full, and in the order of the file.
//!
//! [`Build`] numbers the pages without holes and lays them out for a checkpoint file. The caller writes them. Memory holds one
//! incomplete page for each level of the tree.

use super::cell::{
    BRANCH_HEAD_BYTES, BranchCell, CellKey, CellValue, KEY_PREFIX_BYTES, LEAF_HEAD_BYTES, LeafCell,
    RUN_REF_BYTES, RunRef,
};
use super::file::{Format, META_PAGES, Meta};
use super::layout::{FIRST_PAGE, PAGE_BYTES};
use super::page::{BRANCH_KEY_BYTES_MAX, CELL_BYTES_MAX, Kind, LEAF_KEY_BYTES_MAX, Node};
use super::page_id::PageId;
use super::run::{run_pages, write_run};
use crate::meta::Stamp;

/// Each page records the version of the copy-on-write tree in which it was written. A newly built file has only this version.
const VERSION: u64 = 1;

const _: () = assert!(FIRST_PAGE.0 == META_PAGES);

/// An offset in the tree's file, and the pages to write there.
pub(super) type Piece = (u64, Vec<u8>);

pub(super) struct Build {
    /// Complete pages that the caller has not taken for writing yet.
    out: Vec<u8>,
    /// The offset in the file at which `out` belongs.
    offset: u64,
    records: u64,
    /// The key of the last record that was added.
    last: Vec<u8>,
    /// The incomplete page of each level of the tree, from the leaf up.
    levels: Vec<OpenPage>,
}

/// A leaf or a branch that still accepts cells.
struct OpenPage {
    node: Node,
    /// The key that separates the page from the previous page of its level.
    separator: Vec<u8>,
}

impl OpenPage {
    fn new(kind: Kind) -> OpenPage {
        OpenPage { node: Node::new(kind, VERSION), separator: Vec::new() }
    }
}

impl Default for Build {
    fn default() -> Build {
        Build {
            out: Vec::new(),
            offset: FIRST_PAGE.0 * PAGE_BYTES as u64,
            records: 0,
            last: Vec::new(),
            levels: vec![OpenPage::new(Kind::Leaf)],
        }
    }
}

impl Build {
    /// Adds a record. Keys must ascend. `counted` says whether the record counts as a live user key.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8], counted: bool) {
        let is_next = self.records == 0 || self.last.as_slice() < key;
        assert!(is_next, "invariant: the records are added in their order");
        let cell_key = self.add_key(key, LEAF_KEY_BYTES_MAX);
        let is_long = LEAF_HEAD_BYTES + key.len() + value.len() > CELL_BYTES_MAX;
        let value = match is_long {
            true => CellValue::Run(self.add_run(value)),
            false => CellValue::Inline(value),
        };
        let cell = LeafCell { counted, key: cell_key, value };
        if !self.levels[0].node.fits(cell.len()) {
            self.end_page(0);
            self.levels[0].separator = separator(&self.last, key);
        }
        self.levels[0].node.push_record(&cell);
        key.clone_into(&mut self.last);
        self.records += 1;
    }

    /// Takes the pages that were completed since the previous call.
    pub(super) fn take_pages(&mut self) -> Piece {
        let offset = self.offset;
        self.offset += self.out.len() as u64;
        (offset, std::mem::take(&mut self.out))
    }

    /// Length of the pages that [`Build::take_pages`] would return.
    pub(super) fn ready_bytes(&self) -> usize {
        self.out.len()
    }

    /// Completes the tree. Returns the remaining pages and the meta page, which must be written in this order.
    pub(super) fn finish(mut self, stamp: Stamp, format: Format) -> [Piece; 2] {
        let mut top = 0;
        while top + 1 < self.levels.len() {
            self.end_page(top);
            top += 1;
        }
        let root = self.next_page();
        self.levels[top].node.write(root, &mut self.out);
        let free = self.add_run(&no_free_pages(self.next_page())).page;
        let meta = Meta {
            format,
            number: 1,
            version: VERSION,
            root,
            depth: self.levels.len() as u64,
            records: self.records,
            end: self.next_page(),
            free,
            stamp,
        };
        [self.take_pages(), (meta.offset(), meta.encode())]
    }

    /// Completes the page of `level`, and appends it to the branch above. If that branch is full, completes it first.
    fn end_page(&mut self, level: usize) {
        let next = OpenPage::new(self.levels[level].node.kind());
        let OpenPage { node, separator } = std::mem::replace(&mut self.levels[level], next);
        let child = self.next_page();
        node.write(child, &mut self.out);
        let above = level + 1;
        if above == self.levels.len() {
            self.levels.push(OpenPage::new(Kind::Branch));
        }
        if !self.levels[above].node.fits(branch_cell_bytes(&separator)) {
            self.end_page(above);
        }
        let key = if self.levels[above].node.count() == 0 {
            // The first child's separator takes no space: it is stored in the branch's parent.
            self.levels[above].separator = separator;
            CellKey::EMPTY
        } else {
            self.add_key(&separator, BRANCH_KEY_BYTES_MAX)
        };
        self.levels[above].node.push_child(&BranchCell { key, child, counted: node.sum() });
    }

    /// The form in which a cell stores `key`. Adds overflow pages for it, if it is longer than `inline_max`.
    fn add_key<'a>(&mut self, key: &'a [u8], inline_max: usize) -> CellKey<'a> {
        match key.len() > inline_max {
            true => CellKey::Run { prefix: &key[..KEY_PREFIX_BYTES], run: self.add_run(key) },
            false => CellKey::Inline(key),
        }
    }

    fn add_run(&mut self, data: &[u8]) -> RunRef {
        write_run(data, VERSION, self.next_page(), &mut self.out)
    }

    /// The id of the next page that is appended to `out`.
    pub(super) fn next_page(&self) -> PageId {
        PageId((self.offset + self.out.len() as u64) / PAGE_BYTES as u64)
    }
}

/// Length of the cell that refers to a child with this separator.
fn branch_cell_bytes(separator: &[u8]) -> usize {
    match separator.len() {
        len @ ..=BRANCH_KEY_BYTES_MAX => BRANCH_HEAD_BYTES + len,
        _ => BRANCH_HEAD_BYTES + KEY_PREFIX_BYTES + RUN_REF_BYTES,
    }
}

/// The bitmap of free pages, with no page marked as free. It will be stored at page `free`, after the tree's last page.
fn no_free_pages(free: PageId) -> Vec<u8> {
    let bytes = |pages: usize| 8 * pages.div_ceil(u64::BITS as usize);
    let tree_pages = usize::try_from(free.0).expect("invariant: below PAGES_MAX");
    // The bitmap needs bits for its own pages too: compute its length first without them, then with them.
    vec![0; bytes(tree_pages + run_pages(bytes(tree_pages)) + 1)]
}

/// The shortest key that is after `before` and not after `first`.
fn separator(before: &[u8], first: &[u8]) -> Vec<u8> {
    let common = before.iter().zip(first).take_while(|(a, b)| a == b).count();
    first[..(common + 1).min(first.len())].to_vec()
}

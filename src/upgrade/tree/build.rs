//! Builds the pages of a tree from sorted records: each page once, full, and in the order of the
//! file.
//!
//! [`Build`] numbers the pages without holes and lays them out for a checkpoint file. The caller
//! writes them. Memory holds one incomplete page for each level of the tree.

use super::cell::{
    BRANCH_CELL_HEADER_BYTES, BranchCell, CellKey, CellValue, KEY_PREFIX_BYTES,
    LEAF_CELL_HEADER_BYTES, LeafCell, OVERFLOW_REF_BYTES, OverflowRef,
};
use super::file::{META_PAGES, MetaPage, TreeFormat};
use super::layout::{FIRST_PAGE, PAGE_BYTES};
use super::overflow::{overflow_page_count, write_overflow_pages};
use super::page::{BRANCH_KEY_BYTES_MAX, CELL_BYTES_MAX, LEAF_KEY_BYTES_MAX, PageKind, TreeNode};
use super::page_id::PageId;
use crate::meta::Stamp;

/// Each page records the commit of the copy-on-write tree that wrote it. A newly built file has
/// only this commit.
const FIRST_COMMIT_NUMBER: u64 = 1;

const _: () = assert!(FIRST_PAGE.0 == META_PAGES);

/// An offset in the tree's file, and the pages to write there.
pub(super) type Piece = (u64, Vec<u8>);

pub(super) struct Build {
    /// Complete pages that the caller has not taken for writing yet.
    ready_pages: Vec<u8>,
    /// The offset in the file at which `ready_pages` belongs.
    ready_offset: u64,
    pub(super) records: u64,
    last_key: Vec<u8>,
    /// The incomplete page of each level of the tree, from the leaf up.
    open_pages: Vec<OpenPage>,
}

/// A leaf or a branch that still accepts cells.
struct OpenPage {
    node: TreeNode,
    /// The key that separates the page from the previous page of its level.
    separator: Vec<u8>,
}

impl OpenPage {
    fn new(kind: PageKind) -> OpenPage {
        OpenPage { node: TreeNode::new(kind, FIRST_COMMIT_NUMBER), separator: Vec::new() }
    }
}

impl Default for Build {
    fn default() -> Build {
        Build {
            ready_pages: Vec::new(),
            ready_offset: FIRST_PAGE.0 * PAGE_BYTES as u64,
            records: 0,
            last_key: Vec::new(),
            open_pages: vec![OpenPage::new(PageKind::Leaf)],
        }
    }
}

impl Build {
    /// Keys must ascend.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8], is_live_key: bool) {
        let is_in_order = self.records == 0 || self.last_key.as_slice() < key;
        assert!(is_in_order, "invariant: the records are added in their order");
        let cell_key = self.add_key(key, LEAF_KEY_BYTES_MAX);
        let value_overflows = LEAF_CELL_HEADER_BYTES + key.len() + value.len() > CELL_BYTES_MAX;
        let value = if value_overflows {
            CellValue::Overflow(self.add_overflow(value))
        } else {
            CellValue::Inline(value)
        };
        let cell = LeafCell { is_live_key, key: cell_key, value };
        // Level 0 is the leaf. If it is full, complete it, and begin the next one.
        if !self.open_pages[0].node.fits(cell.len()) {
            self.end_page(0);
            self.open_pages[0].separator = shortest_separator(&self.last_key, key);
        }
        self.open_pages[0].node.push_record(&cell);
        key.clone_into(&mut self.last_key);
        self.records += 1;
    }

    /// Takes the pages that were completed since the previous call, with their offset in the file.
    pub(super) fn take_pages(&mut self) -> Piece {
        let offset = self.ready_offset;
        self.ready_offset += self.ready_pages.len() as u64;
        (offset, std::mem::take(&mut self.ready_pages))
    }

    /// Length of the pages that [`Build::take_pages`] would return.
    pub(super) fn ready_bytes(&self) -> usize {
        self.ready_pages.len()
    }

    /// Completes the tree. Returns the remaining pages and the meta page, which must be written in
    /// this order.
    pub(super) fn finish(mut self, stamp: Stamp, format: TreeFormat) -> [Piece; 2] {
        // Complete the open page of each level below the root, from the leaf up. That may add a
        // level.
        let mut level = 0;
        while level + 1 < self.open_pages.len() {
            self.end_page(level);
            level += 1;
        }
        let root = self.next_page();
        self.open_pages[level].node.write(root, &mut self.ready_pages);
        let free_bitmap = self.add_overflow(&empty_free_bitmap(self.next_page())).page;
        let meta = MetaPage {
            format,
            checkpoint_number: 1,
            commit_number: FIRST_COMMIT_NUMBER,
            root,
            depth: self.open_pages.len() as u64,
            records: self.records,
            end_page: self.next_page(),
            free_bitmap,
            stamp,
        };
        [self.take_pages(), (meta.offset(), meta.encode())]
    }

    /// Completes the page of `level`, and appends it to the branch above. If that branch is full,
    /// completes it first.
    fn end_page(&mut self, level: usize) {
        let empty_page = OpenPage::new(self.open_pages[level].node.kind());
        let OpenPage { node, separator } =
            std::mem::replace(&mut self.open_pages[level], empty_page);
        let child = self.next_page();
        node.write(child, &mut self.ready_pages);
        let parent_level = level + 1;
        if parent_level == self.open_pages.len() {
            self.open_pages.push(OpenPage::new(PageKind::Branch));
        }
        if !self.open_pages[parent_level].node.fits(branch_cell_bytes(&separator)) {
            self.end_page(parent_level);
        }
        let key = if self.open_pages[parent_level].node.cell_count() == 0 {
            // The first child's separator takes no space: it is stored in the branch's parent.
            self.open_pages[parent_level].separator = separator;
            CellKey::EMPTY
        } else {
            self.add_key(&separator, BRANCH_KEY_BYTES_MAX)
        };
        self.open_pages[parent_level].node.push_child(&BranchCell {
            key,
            child,
            live_keys: node.live_keys(),
        });
    }

    /// The form in which a cell stores `key`. Adds overflow pages for it, if it is longer than
    /// `inline_max`.
    fn add_key<'a>(&mut self, key: &'a [u8], inline_max: usize) -> CellKey<'a> {
        if key.len() > inline_max {
            CellKey::Overflow { prefix: &key[..KEY_PREFIX_BYTES], overflow: self.add_overflow(key) }
        } else {
            CellKey::Inline(key)
        }
    }

    fn add_overflow(&mut self, data: &[u8]) -> OverflowRef {
        write_overflow_pages(data, FIRST_COMMIT_NUMBER, self.next_page(), &mut self.ready_pages)
    }

    /// The id of the next page that is appended to `ready_pages`.
    pub(super) fn next_page(&self) -> PageId {
        PageId((self.ready_offset + self.ready_pages.len() as u64) / PAGE_BYTES as u64)
    }
}

fn branch_cell_bytes(separator: &[u8]) -> usize {
    match separator.len() {
        len @ ..=BRANCH_KEY_BYTES_MAX => BRANCH_CELL_HEADER_BYTES + len,
        _ => BRANCH_CELL_HEADER_BYTES + KEY_PREFIX_BYTES + OVERFLOW_REF_BYTES,
    }
}

/// The bitmap of free pages, with no page marked as free. It will be stored at page `bitmap_page`,
/// after the tree's last page.
fn empty_free_bitmap(bitmap_page: PageId) -> Vec<u8> {
    // One bit for each page, in whole words of 64 bits.
    let bitmap_bytes = |pages: usize| 8 * pages.div_ceil(u64::BITS as usize);
    let tree_pages = usize::try_from(bitmap_page.0).expect("invariant: below PAGES_MAX");
    // The bitmap needs bits for its own pages too: compute its length first without them, then with
    // them. Those bits may make it one page longer, hence the `+ 1`.
    vec![0; bitmap_bytes(tree_pages + overflow_page_count(bitmap_bytes(tree_pages)) + 1)]
}

/// The shortest key that is after `before` and not after `first`.
fn shortest_separator(before: &[u8], first: &[u8]) -> Vec<u8> {
    let common = before.iter().zip(first).take_while(|(a, b)| a == b).count();
    first[..(common + 1).min(first.len())].to_vec()
}

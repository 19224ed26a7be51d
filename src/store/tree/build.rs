//! Builds the pages of a tree from sorted records: each page once, full, and in the order of the file.
//!
//! [`Build`] numbers the pages without holes and lays them out for a checkpoint file. The caller writes them.

use super::assemble::full_set;
use super::cell::{
    BRANCH_HEAD_BYTES, BranchCell, CellKey, CellValue, KEY_PREFIX_BYTES, LEAF_HEAD_BYTES, LeafCell,
    RUN_REF_BYTES, RunRef,
};
use super::file::{Format, Meta};
use super::layout::{FIRST_PAGE, PAGE_BYTES};
use super::page::{
    BRANCH_KEY_BYTES_MAX, CELL_BYTES_MAX, Kind, LEAF_KEY_BYTES_MAX, Node, SLOT_BYTES, USABLE_BYTES,
};
use super::page_id::PageId;
use super::run::{run_pages, write_run};
use crate::meta::Stamp;

/// Each page records the version of the copy-on-write tree in which it was written. A newly built file has only this version.
const VERSION: u64 = 1;

pub(super) struct Build {
    next: PageId,
    /// Complete pages that the caller has not taken for writing yet.
    out: Vec<u8>,
    records: u64,
    /// The leaf that takes the next record.
    leaf: Box<Node>,
    /// The key that separates the current leaf from the previous one.
    separator: Vec<u8>,
    /// The key of the last record that was added.
    last: Vec<u8>,
    /// For each level of the B+tree, lowest first: the branch page that is still being filled.
    levels: Vec<Branch>,
    /// The complete branches of the lowest level. Their parents are written after the last leaf.
    lowest: Vec<Child>,
}

/// A page with the key that separates it from the page before.
struct Child {
    separator: Vec<u8>,
    page: PageId,
    counted: u64,
}

impl Child {
    /// Bytes that the child's separator takes in a branch.
    fn key_bytes(&self) -> usize {
        match self.separator.len() {
            ..=BRANCH_KEY_BYTES_MAX => self.separator.len(),
            _ => KEY_PREFIX_BYTES + RUN_REF_BYTES,
        }
    }
}

/// A branch page that still accepts children.
#[derive(Default)]
struct Branch {
    children: Vec<Child>,
    /// Bytes of the branch page that the references to its children and their separator keys take.
    bytes: usize,
}

impl Default for Build {
    fn default() -> Build {
        Build {
            next: FIRST_PAGE,
            out: Vec::new(),
            records: 0,
            leaf: Box::new(Node::new(Kind::Leaf, VERSION)),
            separator: Vec::new(),
            last: Vec::new(),
            levels: Vec::new(),
            lowest: Vec::new(),
        }
    }
}

impl Build {
    /// Adds a record. Keys must ascend. `counted` says whether the record counts as a live user key.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8], counted: bool) {
        let is_next = self.records == 0 || self.last.as_slice() < key;
        assert!(is_next, "invariant: the records are added in their order");
        let key_run = if key.len() > LEAF_KEY_BYTES_MAX { Some(self.add_run(key)) } else { None };
        let is_long = LEAF_HEAD_BYTES + key.len() + value.len() > CELL_BYTES_MAX;
        let value = match is_long {
            true => CellValue::Run(self.add_run(value)),
            false => CellValue::Inline(value),
        };
        let cell = LeafCell { counted, key: CellKey::new(key, key_run), value };
        if !self.leaf.fits(cell.len()) {
            self.end_leaf();
            self.separator = separator(&self.last, key);
        }
        self.leaf.push_record(&cell);
        key.clone_into(&mut self.last);
        self.records += 1;
    }

    /// Takes the pages built so far. In the tree's file they follow those of the previous call, or begin at `BEGIN_BYTES`.
    pub(super) fn take_pages(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// Length of what [`Build::take_pages`] would return.
    pub(super) fn ready_bytes(&self) -> usize {
        self.out.len()
    }

    /// Completes the tree, and returns its meta page. Write the remaining pages first, and the meta page last.
    pub(super) fn finish(&mut self, stamp: Stamp, format: Format) -> Meta {
        self.end_leaf();
        let (root, depth) = self.end_branches();
        let free = self.next;
        let set = full_set(free, VERSION);
        self.next.0 += (set.len() / PAGE_BYTES) as u64;
        self.out.extend_from_slice(&set);
        Meta {
            format,
            number: 1,
            version: VERSION,
            root,
            depth,
            records: self.records,
            end: self.next,
            free,
            stamp,
        }
    }

    /// Completes the branches. Returns the root and the depth.
    fn end_branches(&mut self) -> (PageId, u64) {
        for child in std::mem::take(&mut self.lowest) {
            self.add_child(1, child);
        }
        let mut level = 0;
        loop {
            let branch = std::mem::take(&mut self.levels[level]);
            level += 1;
            if level == self.levels.len()
                && let [root] = &branch.children[..]
            {
                return (root.page, level as u64);
            }
            let child = self.end_branch(branch);
            self.add_child(level, child);
        }
    }

    fn end_leaf(&mut self) {
        let leaf = std::mem::replace(&mut *self.leaf, Node::new(Kind::Leaf, VERSION));
        let page = self.add_node(&leaf);
        let separator = std::mem::take(&mut self.separator);
        self.add_child(0, Child { separator, page, counted: leaf.sum() });
    }

    /// Appends a page to the incomplete branch of a level. If that branch is full, completes it and begins the next one.
    fn add_child(&mut self, level: usize, child: Child) {
        if self.levels.len() == level {
            self.levels.push(Branch::default());
        }
        let bytes = SLOT_BYTES + BRANCH_HEAD_BYTES;
        if self.levels[level].bytes + bytes + child.key_bytes() > USABLE_BYTES {
            let full = std::mem::take(&mut self.levels[level]);
            let full = self.end_branch(full);
            if level == 0 { self.lowest.push(full) } else { self.add_child(level + 1, full) }
        }
        let branch = &mut self.levels[level];
        // The first child's separator takes no space: it is stored in the branch's parent.
        let key_bytes = if branch.children.is_empty() { 0 } else { child.key_bytes() };
        branch.bytes += bytes + key_bytes;
        branch.children.push(child);
    }

    fn end_branch(&mut self, branch: Branch) -> Child {
        let mut node = Node::new(Kind::Branch, VERSION);
        let mut first = Vec::new();
        for (index, Child { separator, page, counted }) in branch.children.into_iter().enumerate() {
            let is_long = index > 0 && separator.len() > BRANCH_KEY_BYTES_MAX;
            let run = if is_long { Some(self.add_run(&separator)) } else { None };
            let key = if index == 0 { CellKey::EMPTY } else { CellKey::new(&separator, run) };
            node.push_child(&BranchCell { key, child: page, counted });
            if index == 0 {
                first = separator;
            }
        }
        Child { separator: first, page: self.add_node(&node), counted: node.sum() }
    }

    fn add_node(&mut self, node: &Node) -> PageId {
        let page = self.next;
        node.write(page, &mut self.out);
        self.next.0 += 1;
        page
    }

    fn add_run(&mut self, data: &[u8]) -> RunRef {
        let run = write_run(data, VERSION, self.next, &mut self.out);
        self.next.0 += run_pages(data.len()) as u64;
        run
    }
}

/// The shortest key that is after `before` and not after `first`.
fn separator(before: &[u8], first: &[u8]) -> Vec<u8> {
    let common = before.iter().zip(first).take_while(|(a, b)| a == b).count();
    first[..(common + 1).min(first.len())].to_vec()
}

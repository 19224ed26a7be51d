//! Builds the pages of a tree from sorted records: each page once, full, and in the order of the file.
//!
//! [`Build`] numbers the pages without holes and lays them out for a checkpoint file. The records of a range of keys make
//! a [`Part`]. Several parts may be built at a time, each in its own key order, and [`Build::place`] joins them in key
//! order. So a table that is complete early need not wait for earlier tables. A part holds a leaf, the leaves of its last
//! branch, and for each earlier branch a key and a page id.
//!
//! The caller writes the pages. A separator is the shortest key that separates.

use urd_base::ids::PageId;

use super::assemble::full_set;
use super::cell::{
    BRANCH_HEAD_BYTES, BranchCell, CellKey, CellValue, KEY_PREFIX_BYTES, LEAF_HEAD_BYTES, LeafCell,
    RUN_REF_BYTES, RunRef,
};
use super::file::{Format, Meta, Stamp};
use super::layout::{FIRST_PAGE, PAGE_BYTES};
use super::page::{
    BRANCH_KEY_BYTES_MAX, CELL_BYTES_MAX, Kind, LEAF_KEY_BYTES_MAX, Node, SLOT_BYTES, USABLE_BYTES,
};
use super::run::write_run;

/// The version of all pages.
const VERSION: u64 = 1;

/// The error for a record or part that is not after the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unsorted;

pub struct Build {
    next: PageId,
    /// Complete pages that the caller has not taken yet, up to the one before `next`.
    out: Vec<u8>,
    records: u64,
    /// The current branch of each level, the lowest first.
    levels: Vec<Branch>,
    /// The last key placed.
    last: Vec<u8>,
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

/// An incomplete branch.
#[derive(Default)]
struct Branch {
    children: Vec<Child>,
    /// Bytes that the children take in a page.
    bytes: usize,
}

/// The records of a range of keys.
pub struct Part {
    /// The current leaf.
    leaf: Box<Node>,
    separator: Vec<u8>,
    first: Vec<u8>,
    last: Vec<u8>,
    /// The current branch above the leaves.
    branch: Branch,
    /// The completed branches above this part's leaves.
    full: Vec<Child>,
}

/// The end of a finished file.
pub struct Built {
    /// The meta page, which turns the pages before it into a checkpoint. Write it last.
    pub meta: Vec<u8>,
    /// The meta page's offset in the file.
    pub offset: u64,
}

impl Default for Part {
    fn default() -> Part {
        Part {
            leaf: Box::new(Node::new(Kind::Leaf, VERSION)),
            separator: Vec::new(),
            first: Vec::new(),
            last: Vec::new(),
            branch: Branch::default(),
            full: Vec::new(),
        }
    }
}

impl Default for Build {
    fn default() -> Build {
        let (out, levels, last) = (Vec::new(), Vec::new(), Vec::new());
        Build { next: FIRST_PAGE, out, records: 0, levels, last }
    }
}

impl Build {
    /// File offset of the first page that [`Build::take_pages`] returns.
    pub const BEGIN: u64 = FIRST_PAGE.0 * PAGE_BYTES as u64;

    /// Adds a record to a part. Its key must be after that of the record before.
    pub fn add(
        &mut self,
        part: &mut Part,
        key: &[u8],
        value: &[u8],
        counted: bool,
    ) -> Result<(), Unsorted> {
        // A leaf is ended only to make space for the next record.
        let is_first = part.leaf.count() == 0;
        if !is_first && part.last.as_slice() >= key {
            return Err(Unsorted);
        }
        let key_run = (key.len() > LEAF_KEY_BYTES_MAX).then(|| self.add_run(key));
        let is_long = LEAF_HEAD_BYTES + key.len() + value.len() > CELL_BYTES_MAX;
        let value = match is_long {
            true => CellValue::Run(self.add_run(value)),
            false => CellValue::Inline(value),
        };
        let key_part = CellKey::new(key, key_run);
        let cell = LeafCell { counted, key: key_part, value };
        if is_first {
            part.first = key.to_vec();
        } else if !part.leaf.fits(cell.len()) {
            self.end_leaf(part);
            part.separator = separator(&part.last, key);
        }
        part.leaf.insert_record(part.leaf.count(), &cell);
        part.last.clear();
        part.last.extend_from_slice(key);
        self.records += 1;
        Ok(())
    }

    /// Places a part after all earlier ones. Its first key must be after their last one.
    pub fn place(&mut self, mut part: Part) -> Result<(), Unsorted> {
        if part.leaf.count() == 0 {
            return Ok(());
        }
        if !self.levels.is_empty() && self.last >= part.first {
            return Err(Unsorted);
        }
        self.end_leaf(&mut part);
        let Part { first, last, branch, full, .. } = part;
        if !full.is_empty() {
            // The current branch cannot continue after the part's complete branches.
            if let Some(before) = self.levels.first_mut().map(std::mem::take)
                && !before.children.is_empty()
            {
                let before = self.end_branch(before);
                self.add_child(1, before);
            }
        }
        // The part's first page has no separator yet.
        let mut first = Some(separator(&self.last, &first));
        let levels = [(1, full), (0, branch.children)];
        for (level, children) in levels {
            for mut child in children {
                child.separator = first.take().unwrap_or(child.separator);
                self.add_child(level, child);
            }
        }
        self.last = last;
        Ok(())
    }

    /// Returns the complete pages. They follow those of the last call in the file.
    pub(crate) fn take_pages(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// Length of what [`Build::take_pages`] would return.
    pub(crate) fn ready_bytes(&self) -> usize {
        self.out.len()
    }

    /// Completes the tree. Take the last pages afterwards.
    pub fn finish(&mut self, stamp: Stamp, format: Format) -> Built {
        let (root, depth) = self.end_branches();
        let free = self.next;
        let set = full_set(free, VERSION);
        self.next.0 += (set.len() / PAGE_BYTES) as u64;
        self.out.extend_from_slice(&set);
        let meta = Meta {
            format,
            number: 1,
            version: VERSION,
            root,
            depth,
            records: self.records,
            end: self.next,
            free,
            stamp,
        };
        let mut page = vec![0; PAGE_BYTES];
        meta.encode(&mut page);
        Built { meta: page, offset: meta.place().0 * PAGE_BYTES as u64 }
    }

    /// Completes the branches. Returns the root and the depth.
    fn end_branches(&mut self) -> (PageId, u64) {
        let mut level = 0;
        while let Some(branch) = self.levels.get_mut(level).map(std::mem::take) {
            let is_highest = level + 1 == self.levels.len();
            if let (true, [only]) = (is_highest, branch.children.as_slice()) {
                return (only.page, level as u64 + 1);
            }
            let child = self.end_branch(branch);
            if is_highest {
                return (child.page, level as u64 + 2);
            }
            self.add_child(level + 1, child);
            level += 1;
        }
        // Without a record the root is an empty leaf.
        (self.add_node(&Node::new(Kind::Leaf, VERSION)), 1)
    }

    fn end_leaf(&mut self, part: &mut Part) {
        let page = self.add_node(&part.leaf);
        let separator = std::mem::take(&mut part.separator);
        let child = Child { separator, page, counted: part.leaf.sum() };
        part.full.extend(self.extend(&mut part.branch, child));
        *part.leaf = Node::new(Kind::Leaf, VERSION);
    }

    /// Adds a page to the branch of a level, after all others there.
    fn add_child(&mut self, level: usize, child: Child) {
        if self.levels.len() <= level {
            self.levels.resize_with(level + 1, Branch::default);
        }
        let mut branch = std::mem::take(&mut self.levels[level]);
        let full = self.extend(&mut branch, child);
        self.levels[level] = branch;
        if let Some(full) = full {
            self.add_child(level + 1, full);
        }
    }

    /// Adds a page to a branch. If there is no space, begins the next branch and returns the full one.
    fn extend(&mut self, branch: &mut Branch, child: Child) -> Option<Child> {
        let bytes = SLOT_BYTES + BRANCH_HEAD_BYTES;
        let is_full = branch.bytes + bytes + child.key_bytes() > USABLE_BYTES;
        let full = is_full.then(|| self.end_branch(std::mem::take(branch)));
        // The first key of a branch is empty; its separator goes up.
        let key_bytes = if branch.children.is_empty() { 0 } else { child.key_bytes() };
        branch.bytes += bytes + key_bytes;
        branch.children.push(child);
        full
    }

    fn end_branch(&mut self, branch: Branch) -> Child {
        let mut node = Node::new(Kind::Branch, VERSION);
        let mut first = Vec::new();
        for (index, Child { separator, page, counted }) in branch.children.into_iter().enumerate() {
            let is_long = index > 0 && separator.len() > BRANCH_KEY_BYTES_MAX;
            let run = is_long.then(|| self.add_run(&separator));
            let key = if index == 0 { CellKey::EMPTY } else { CellKey::new(&separator, run) };
            node.insert_branch(index, &BranchCell { key, child: page, counted });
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
        let (page, begin) = (self.next, self.out.len());
        write_run(data, VERSION, page, &mut self.out);
        self.next.0 += ((self.out.len() - begin) / PAGE_BYTES) as u64;
        let len = u32::try_from(data.len()).expect("invariant: keys and values are bounded");
        RunRef { page, len }
    }
}

/// The shortest key that is after `before` and not after `first`.
fn separator(before: &[u8], first: &[u8]) -> Vec<u8> {
    let common = before.iter().zip(first).take_while(|(a, b)| a == b).count();
    first[..(common + 1).min(first.len())].to_vec()
}

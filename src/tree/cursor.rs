//! Cursors over the records in key order, in both directions.
//!
//! A cursor holds the path as page ids and cell numbers, and only the current leaf as a page; the branches are looked up
//! again once per leaf. So making a cursor and seeking allocate nothing. A key or value in a run is read when the caller
//! asks for it.

use std::hint::black_box;

use super::cell::{CellKey, CellValue};
use super::page::{Kind, Node};
use super::read::{Cursor, Path, Source, descend, record_index};
use crate::ids::PageId;

pub struct PageCursor<'a, S: Source> {
    source: &'a S,
    /// The branches above `leaf`.
    path: Path,
    /// `None` if the cursor is not valid.
    leaf: Option<&'a Node>,
    index: usize,
}

impl<'a, S: Source> PageCursor<'a, S> {
    pub(super) fn new(source: &'a S) -> PageCursor<'a, S> {
        PageCursor { source, path: Path::default(), leaf: None, index: 0 }
    }

    fn leaf(&self) -> &'a Node {
        self.leaf.expect("invariant: the cursor is valid")
    }

    /// Goes to the leaf of `key`, and there to the first record at or after it, or to the leaf's end.
    fn locate(&mut self, key: &[u8]) {
        let (_, leaf) = descend(self.source, key, &mut self.path);
        self.index = record_index(self.source, leaf, key).0;
        self.leaf = Some(leaf);
    }

    /// Moves from the end of a leaf to the start of the next one.
    fn next_leaf(&mut self) {
        self.leaf = None;
        while let Some(step) = self.path.pop() {
            let index = step.index + 1;
            let node = self.source.node(step.page);
            if index < node.count() {
                self.path.push(step.page, index);
                self.leaf = Some(self.edge_leaf(node.child(index), |_| 0));
                self.index = 0;
                return;
            }
        }
    }

    /// Moves from the start of a leaf to the last record of the one before.
    fn previous_leaf(&mut self) {
        self.leaf = None;
        while let Some(step) = self.path.pop() {
            if let Some(index) = step.index.checked_sub(1) {
                self.path.push(step.page, index);
                let child = self.source.node(step.page).child(index);
                let leaf = self.edge_leaf(child, |node| node.count() - 1);
                self.index = leaf.count() - 1;
                self.leaf = Some(leaf);
                return;
            }
        }
    }

    /// Prefetches the cells of a leaf that the cursor has walked into: it will probably visit all of them.
    fn expect_walk(&self) {
        black_box(self.leaf.map(Node::touch_cells));
    }

    /// A leaf of the subtree at `id`, such as the first or last one. `edge` picks the cell of each branch.
    fn edge_leaf(&mut self, mut id: PageId, edge: impl Fn(&Node) -> usize) -> &'a Node {
        loop {
            let node = self.source.node(id);
            if node.kind() == Kind::Leaf {
                return node;
            }
            let index = edge(node);
            self.path.push(id, index);
            id = node.child(index);
        }
    }
}

impl<S: Source> Cursor for PageCursor<'_, S> {
    fn seek(&mut self, key: &[u8]) {
        self.locate(key);
        if self.index == self.leaf().count() {
            self.next_leaf();
        }
    }

    fn seek_before(&mut self, key: &[u8]) {
        self.locate(key);
        self.previous();
    }

    #[inline]
    fn valid(&self) -> bool {
        self.leaf.is_some()
    }

    fn key(&self) -> &[u8] {
        match self.leaf().key(self.index) {
            CellKey::Inline(key) => key,
            CellKey::Run { run, .. } => self.source.run(run.page),
        }
    }

    fn value(&self) -> &[u8] {
        match self.leaf().record(self.index).value {
            CellValue::Inline(value) => value,
            CellValue::Run(run) => self.source.run(run.page),
        }
    }

    fn value_len(&self) -> usize {
        match self.leaf().record(self.index).value {
            CellValue::Inline(value) => value.len(),
            CellValue::Run(run) => run.len as usize,
        }
    }

    fn counted(&self) -> bool {
        self.leaf().is_counted(self.index)
    }

    fn next(&mut self) {
        self.index += 1;
        if self.index >= self.leaf().count() {
            self.next_leaf();
            self.expect_walk();
        }
    }

    fn skip_uncounted(&mut self) {
        let counted_from =
            |node: &Node, first: usize| (first..node.count()).find(|&at| node.weight(at) > 0);
        if let Some(index) = counted_from(self.leaf(), self.index) {
            self.index = index;
            return;
        }
        self.leaf = None;
        while let Some(step) = self.path.pop() {
            let node = self.source.node(step.page);
            if let Some(index) = counted_from(node, step.index + 1) {
                self.path.push(step.page, index);
                let first = |node: &Node| counted_from(node, 0).expect("invariant: sums are right");
                let leaf = self.edge_leaf(node.child(index), first);
                (self.leaf, self.index) = (Some(leaf), first(leaf));
                return;
            }
        }
    }

    fn previous(&mut self) {
        match self.index.checked_sub(1) {
            Some(index) => self.index = index,
            None => {
                self.previous_leaf();
                self.expect_walk();
            }
        }
    }
}

//! Reads the records of a verified tree in the order of their keys.

use super::cell::{CellKey, CellValue};
use super::open::Tree;
use super::page::{Kind, Node};

/// An iterator over a tree's keys and values, in key order.
pub(super) struct Cursor<'a> {
    tree: &'a Tree,
    /// The pages from the root to a leaf, each with the index of its next cell.
    path: Vec<(&'a Node, usize)>,
}

impl Tree {
    /// The records from `key` on.
    pub(super) fn records(&self, key: &[u8]) -> Cursor<'_> {
        let mut node = self.map.node(self.meta.root);
        let mut path = Vec::with_capacity(4);
        while node.kind() == Kind::Branch {
            let index = self.count_while(node, |separator| separator <= key).max(1);
            path.push((node, index));
            node = self.map.node(node.child(index - 1));
        }
        path.push((node, self.count_while(node, |other| other < key)));
        Cursor { tree: self, path }
    }

    /// Number of keys at the beginning of `node` for which `is_before` holds, by binary search.
    fn count_while(&self, node: &Node, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let mut low = 0;
        let mut high = node.count();
        while low < high {
            let middle = low.midpoint(high);
            match is_before(self.key(node, middle)) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    }

    fn key<'a>(&'a self, node: &'a Node, index: usize) -> &'a [u8] {
        match node.key(index) {
            CellKey::Inline(key) => key,
            CellKey::Run { run, .. } => self.map.run(run.page),
        }
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (node, index) = self.path.pop()?;
            if index >= node.count() {
                continue;
            }
            self.path.push((node, index + 1));
            if node.kind() == Kind::Branch {
                self.path.push((self.tree.map.node(node.child(index)), 0));
                continue;
            }
            let value = match node.record(index).value {
                CellValue::Inline(value) => value,
                CellValue::Run(run) => self.tree.map.run(run.page),
            };
            return Some((self.tree.key(node, index), value));
        }
    }
}

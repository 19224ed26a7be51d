//! Reads the records of a verified tree in the order of their keys.

use super::cell::{CellKey, CellValue};
use super::open::Tree;
use super::page::{PageKind, TreeNode};

/// An iterator over a tree's keys and values, in key order.
pub(super) struct Cursor<'a> {
    tree: &'a Tree,
    /// The pages from the root to a leaf, each with the index of its next cell.
    path: Vec<(&'a TreeNode, usize)>,
}

impl Tree {
    pub(super) fn records_from(&self, key: &[u8]) -> Cursor<'_> {
        let mut node = self.map.node(self.meta.root);
        let mut path = Vec::with_capacity(4);
        while node.kind() == PageKind::Branch {
            // Descend into the last child whose separator is not after `key`.
            let next_cell = self.partition_point(node, |separator| separator <= key).max(1);
            path.push((node, next_cell));
            node = self.map.node(node.child(next_cell - 1));
        }
        path.push((node, self.partition_point(node, |other| other < key)));
        Cursor { tree: self, path }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.records_from(key).next().filter(|(found, _)| *found == key).map(|(_, value)| value)
    }

    /// Number of keys at the beginning of `node` for which `is_before` holds, by binary search.
    fn partition_point(&self, node: &TreeNode, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let mut low = 0;
        let mut high = node.cell_count();
        while low < high {
            let middle = low.midpoint(high);
            if is_before(self.whole_key(node, middle)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    fn whole_key<'a>(&'a self, node: &'a TreeNode, index: usize) -> &'a [u8] {
        match node.key(index) {
            CellKey::Inline(key) => key,
            CellKey::Overflow { overflow, .. } => self.map.overflow_data(overflow.page),
        }
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (node, index) = self.path.pop()?;
            if index >= node.cell_count() {
                continue;
            }
            self.path.push((node, index + 1));
            if node.kind() == PageKind::Branch {
                self.path.push((self.tree.map.node(node.child(index)), 0));
                continue;
            }
            let value = match node.record(index).value {
                CellValue::Inline(value) => value,
                CellValue::Overflow(overflow) => self.tree.map.overflow_data(overflow.page),
            };
            return Some((self.tree.whole_key(node, index), value));
        }
    }
}

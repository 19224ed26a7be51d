//! An interval tree: finds the watched ranges that contain a key.
//!
//! It is an AVL tree, sorted by the first key. Each node also knows the last end in its subtree, so
//! a search skips the subtrees whose ranges all end before the key.

use std::cmp::Ordering;

use super::range::{Selection, WatchedRangeEnd};

/// Maps selections to the ids of their groups.
#[derive(Debug, Default)]
pub(super) struct RangeTree(Option<Box<Node>>);

#[derive(Debug)]
struct Node {
    selection: Selection,
    group: u32,
    height: u8,
    last_end: WatchedRangeEnd,
    /// The lesser and the greater selections.
    children: [RangeTree; 2],
}

impl RangeTree {
    pub(super) const NODE_BYTES: usize = size_of::<Node>();

    pub(super) fn get(&self, selection: &Selection) -> Option<u32> {
        let node = self.0.as_ref()?;
        match node.side_of(selection) {
            Some(side) => node.children[side].get(selection),
            None => Some(node.group),
        }
    }

    /// Appends the groups whose range contains `key`, in the order of their selections.
    pub(super) fn find_all(&self, key: &[u8], found: &mut Vec<u32>) {
        let Some(node) = self.0.as_ref().filter(|node| node.last_end.is_after(key)) else { return };
        let [lesser, greater] = &node.children;
        lesser.find_all(key, found);
        if *node.selection.range.key <= *key {
            if node.selection.range.end.is_after(key) {
                found.push(node.group);
            }
            greater.find_all(key, found);
        }
    }

    pub(super) fn insert(&mut self, selection: Selection, group: u32) {
        let Some(node) = &mut self.0 else {
            let last_end = selection.range.end.clone();
            let node = Node { selection, group, height: 1, last_end, children: Default::default() };
            self.0 = Some(Box::new(node));
            return;
        };
        let side = node.side_of(&selection).expect("invariant: a selection has one group");
        node.children[side].insert(selection, group);
        node.rebalance();
    }

    pub(super) fn remove(&mut self, selection: &Selection) {
        let node = self.0.as_mut().expect("invariant: each group of a range is in the tree");
        match node.side_of(selection) {
            Some(side) => node.children[side].remove(selection),
            None => {
                let Some(successor) = node.children[1].pop_first() else {
                    self.0 = node.children[0].0.take();
                    return;
                };
                (node.selection, node.group) = successor;
            }
        }
        node.rebalance();
    }

    fn pop_first(&mut self) -> Option<(Selection, u32)> {
        let node = self.0.as_mut()?;
        if let Some(first) = node.children[0].pop_first() {
            node.rebalance();
            return Some(first);
        }
        let Node { selection, group, children: [_, greater], .. } = *self.0.take()?;
        *self = greater;
        Some((selection, group))
    }

    fn height(&self) -> u8 {
        self.0.as_ref().map_or(0, |node| node.height)
    }
}

impl Node {
    /// The child in which `selection` belongs. `None` if it is this node's.
    fn side_of(&self, selection: &Selection) -> Option<usize> {
        match selection.cmp(&self.selection) {
            Ordering::Less => Some(0),
            Ordering::Equal => None,
            Ordering::Greater => Some(1),
        }
    }

    /// Restores the balance and the summary, after a child's height has changed by at most one.
    fn rebalance(&mut self) {
        let heights = self.children.each_ref().map(RangeTree::height);
        if heights[0].abs_diff(heights[1]) < 2 {
            return self.summarize();
        }
        let side = usize::from(heights[1] > heights[0]);
        if let Some(child) = &mut self.children[side].0
            && child.children[1 - side].height() > child.children[side].height()
        {
            child.rotate_up(1 - side);
        }
        self.rotate_up(side);
    }

    /// Makes the child at `side` the root of this subtree.
    fn rotate_up(&mut self, side: usize) {
        let mut other =
            self.children[side].0.take().expect("invariant: the higher side has a node");
        self.children[side] = std::mem::take(&mut other.children[1 - side]);
        self.summarize();
        std::mem::swap(self, &mut other);
        self.children[1 - side] = RangeTree(Some(other));
        self.summarize();
    }

    fn summarize(&mut self) {
        self.height = 1 + self.children[0].height().max(self.children[1].height());
        let ends = self.children.iter().filter_map(|child| Some(&child.0.as_ref()?.last_end));
        self.last_end = ends.fold(&self.selection.range.end, Ord::max).clone();
    }
}

#[cfg(test)]
mod tests {
    use super::super::range::{EventOptions, WatchedRange};
    use super::*;

    #[test]
    fn stays_balanced_when_ranges_come_and_go_in_order() {
        let selection = |nth: u32| Selection {
            range: WatchedRange::new(&nth.to_be_bytes(), &(nth + 2).to_be_bytes()),
            options: EventOptions { prev_kv: false, no_put: false, no_delete: false },
        };
        let mut tree = RangeTree::default();
        (0..4000).for_each(|nth| tree.insert(selection(nth), nth));
        assert_eq!(tree.height(), 12);
        (0..3900).for_each(|nth| tree.remove(&selection(nth)));
        assert!(tree.height() <= 9, "{}", tree.height());
        let mut found = Vec::new();
        tree.find_all(&3950_u32.to_be_bytes(), &mut found);
        assert_eq!(found, [3949, 3950]);
    }
}

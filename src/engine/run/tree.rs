//! One of the two B-trees of a run, and the descents from its root.
//!
//! Readers treat a tree like a run of its own, in which the older tree precedes the newest one.
//! That is the order of the changes of each key, although the revisions of both trees overlap.

use std::sync::Arc;

use super::footer::TreeFooter;
use super::{IndexEntry, Run, RunNode};
use crate::change::ChangeId;
use crate::damage::Checked;

#[derive(Clone, Copy)]
pub(crate) struct Tree<'a> {
    pub(crate) run: &'a Run,
    pub(crate) is_older: bool,
}

/// The branch above a leaf. It leads to the next leaf, which may lie behind any number of the other
/// tree's nodes.
#[derive(Default)]
pub(super) struct Parent<'a> {
    /// Empty if the leaf is the root.
    pub(super) node: RunNode<'a>,
    /// The position of the leaf in `node`.
    pub(super) child_index: usize,
    /// Whether the tree is known to end with the last child of `node`.
    pub(super) is_last: bool,
}

/// The trees of `runs` that have entries, the oldest first.
pub(crate) fn trees_of(runs: &[Arc<Run>]) -> impl Iterator<Item = Tree<'_>> {
    runs.iter().flat_map(|run| run.trees())
}

impl Run {
    /// The trees that have entries, the older one first.
    #[inline]
    pub(crate) fn trees(&self) -> impl DoubleEndedIterator<Item = Tree<'_>> {
        let trees = [true, false].map(|is_older| Tree { run: self, is_older });
        trees.into_iter().filter(|tree| tree.footer().entry_count > 0)
    }

    /// Those of the trees that may have a key's newest entry up to `until`.
    #[inline]
    pub(crate) fn trees_at(&self, until: ChangeId) -> impl DoubleEndedIterator<Item = Tree<'_>> {
        let has_begun = self.footer.oldest_revision <= until.revision;
        let has_ended = ChangeId::last_of(self.footer.newest_revision) <= until;
        self.trees().filter(move |tree| has_begun && !(tree.is_older && has_ended))
    }
}

impl<'a> Tree<'a> {
    #[inline]
    pub(super) fn footer(self) -> &'a TreeFooter {
        if self.is_older { &self.run.footer.older } else { &self.run.footer.newest }
    }

    /// Whether an entry creates or deletes its key.
    pub(crate) fn has_weights(self) -> bool {
        self.footer().creations_and_deletions > 0
    }

    /// The leaf in which the entry `(key, id)` belongs. Its parent goes to `parent`.
    #[inline]
    pub(super) fn leaf_of(
        self,
        key: &[u8],
        id: ChangeId,
        parent: &mut Parent<'a>,
    ) -> Checked<RunNode<'a>> {
        let mut offset = self.footer().root_offset as usize;
        let mut is_last = true;
        parent.is_last = true;
        for _ in 0..self.footer().height {
            parent.node = self.run.node(offset)?;
            parent.child_index = parent.node.child_index_for(key, id)?;
            parent.is_last = is_last;
            is_last &= parent.child_index + 1 == parent.node.len();
            offset = parent.node.child_offset(parent.child_index)?;
            self.run.prefetch_slots(offset);
        }
        self.run.node(offset)
    }

    /// The offset of the first leaf that begins at or after the offset `from`, and its parent.
    pub(super) fn first_leaf_from(self, mut from: usize) -> Checked<Option<(usize, Parent<'a>)>> {
        let (mut offset, mut levels) = (self.footer().root_offset as usize, self.footer().height);
        if offset < from {
            return Ok(None);
        }
        let mut parent = Parent { is_last: true, ..Parent::default() };
        // The nearest subtree to the right of the path. It is needed because a branch lies after
        // its leaves, so all of them may be before `from`.
        let mut fallback = None;
        while levels > 0 {
            let node = self.run.node(offset)?;
            let child_index = children_before(&node, from)?;
            if child_index == node.len() {
                let Some(subtree) = fallback else { return Ok(None) };
                // From here on the first child is taken, so even a forged tree falls back only once.
                ((offset, levels), from) = (subtree, 0);
                continue;
            }
            levels -= 1;
            offset = node.child_offset(child_index)?;
            let is_last = fallback.is_none();
            if levels > 0 && child_index + 1 < node.len() {
                fallback = Some((node.child_offset(child_index + 1)?, levels));
            }
            parent = Parent { node, child_index, is_last };
        }
        Ok(Some((offset, parent)))
    }

    /// The tree's last entry before a search bound. `count_before_bound` returns how many of a
    /// node's cells are before that bound.
    pub(super) fn last_entry_before(
        self,
        mut count_before_bound: impl FnMut(&RunNode<'_>) -> Checked<usize>,
    ) -> Checked<Option<IndexEntry<'a>>> {
        self.last_entry_in_subtree(self.footer().root_offset as usize, &mut count_before_bound)
    }

    fn last_entry_in_subtree(
        self,
        offset: usize,
        count_before_bound: &mut impl FnMut(&RunNode<'_>) -> Checked<usize>,
    ) -> Checked<Option<IndexEntry<'a>>> {
        let node = self.run.node(offset)?;
        let mut indexes_before_bound = (0..count_before_bound(&node)?).rev();
        if !node.is_branch() {
            return indexes_before_bound.next().map(|index| node.entry(index)).transpose();
        }
        // Try the children from right to left: a child's separator key may be below the search
        // bound, but none of its entries.
        for index in indexes_before_bound {
            if let Some(entry) =
                self.last_entry_in_subtree(node.child_offset(index)?, count_before_bound)?
            {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}

/// The number of children of `branch` that begin before `offset`.
fn children_before(branch: &RunNode<'_>, offset: usize) -> Checked<usize> {
    let (mut low, mut high) = (0, branch.len());
    while low < high {
        let middle = low.midpoint(high);
        if branch.child_offset(middle)? < offset {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(low)
}

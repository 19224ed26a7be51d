//! Counts the creations minus the deletions of keys in a range of one tree, up to a change.
//!
//! A branch has the sum below each cell, and the revisions of the entries that make it up. So only
//! those subtrees are read in which the range ends, or which have creations or deletions from both
//! before and after the change.

use super::{ChildPointer, Run, RunNode, Tree};
use crate::change::ChangeId;
use crate::damage::Checked;

/// A resumable sum of the creations minus the deletions of keys in one tree.
pub(crate) struct LiveKeyCounter<'a> {
    pub(crate) until: ChangeId,
    /// How many more entries may be read before the count pauses.
    pub(crate) budget_entries: &'a mut usize,
    /// The nodes before this offset are already counted. That covers whole subtrees, because a node
    /// is stored after all nodes below it. Reset it for each tree.
    pub(crate) resume_offset: u64,
    pub(crate) live_keys: i64,
}

/// Start and end of the key range to count. A bound is `None` if it excludes no key of the B-tree
/// node that is being visited.
#[derive(Clone, Copy)]
pub(crate) struct KeyBounds<'a> {
    pub(crate) from: Option<&'a [u8]>,
    pub(crate) to: Option<&'a [u8]>,
}

impl LiveKeyCounter<'_> {
    /// Returns false if the budget ran out first.
    pub(crate) fn add_tree(&mut self, tree: Tree<'_>, bounds: KeyBounds<'_>) -> Checked<bool> {
        let root_offset = tree.footer().root_offset;
        let is_counted = self.resume_offset > root_offset;
        if is_counted
            || !tree.has_weights()
            || tree.run.footer.oldest_revision > self.until.revision
        {
            return Ok(true);
        }
        self.add_node(tree.run, root_offset, bounds)
    }

    pub(crate) fn add_leaf(&mut self, leaf: &RunNode<'_>, bounds: KeyBounds<'_>) -> Checked<()> {
        let first = bounds.from.map_or(Ok(0), |from| leaf.count_before(from, ChangeId::MAX))?;
        let end = bounds.to.map_or(Ok(leaf.len()), |to| leaf.count_before(to, ChangeId::MAX))?;
        for index in first..end {
            let delta = leaf.live_key_delta(index)?;
            // If all changes count, the entry need not be decoded for its id.
            if delta != 0 && (self.until == ChangeId::MAX || leaf.head(index)?.id <= self.until) {
                self.live_keys += delta;
            }
        }
        *self.budget_entries = self.budget_entries.saturating_sub(leaf.len());
        Ok(())
    }

    /// Uses the prefix sums for the children that count as a whole, and descends into the others.
    /// Returns false if the budget has run out.
    fn add_node(&mut self, run: &Run, offset: u64, bounds: KeyBounds<'_>) -> Checked<bool> {
        let node = run.node(offset as usize)?;
        if !node.is_branch() {
            self.add_leaf(&node, bounds)?;
            self.resume_offset = offset + 1;
            return Ok(*self.budget_entries > 0);
        }
        let KeyBounds { from, to } = bounds;
        let first_child = from.map_or(Ok(0), |from| node.child_index_for(from, ChangeId::MAX))?;
        let last_child =
            to.map_or(Ok(node.len() - 1), |to| node.child_index_for(to, ChangeId::MAX))?;
        let prefix_sum_before = |index: usize| match index.checked_sub(1) {
            Some(earlier) => ChildPointer::decode(&node, earlier).map(|child| child.prefix_sum),
            None => Ok(0),
        };
        let is_whole_run_visible = ChangeId::last_of(run.footer.newest_revision) <= self.until;
        let mut index = first_child;
        while index <= last_child {
            let bounds = KeyBounds {
                from: if index == first_child { from } else { None },
                to: if index == last_child { to } else { None },
            };
            let is_within_bounds = bounds.from.is_none() && bounds.to.is_none();
            let first_added = index;
            let mut child = ChildPointer::decode(&node, index)?;
            if child.offset < self.resume_offset || child.oldest_revision > self.until.revision {
                // Skip this subtree: an earlier call has counted it, or all its creations and
                // deletions are later than `until`.
            } else if is_within_bounds && ChangeId::last_of(child.newest_revision) <= self.until {
                if is_whole_run_visible {
                    // Add all children up to the one in which the range ends, in one step.
                    index = if to.is_some() { last_child - 1 } else { last_child };
                    child = ChildPointer::decode(&node, index)?;
                }
                self.live_keys += child.prefix_sum - prefix_sum_before(first_added)?;
                self.resume_offset = child.offset + 1;
            } else if !self.add_node(run, child.offset, bounds)? {
                return Ok(false);
            }
            index += 1;
        }
        self.resume_offset = offset + 1;
        Ok(true)
    }
}

//! Counts the creations minus the deletions of keys in a range of one index run, up to a change.
//!
//! A branch has the sum below each cell, and the revisions of the entries that make it up. So only those subtrees are read in
//! which the range ends, or which have creations or deletions from both before and after the change.

use super::{Child, Run, RunNode};
use crate::change::ChangeId;
use crate::damage::Checked;

/// A resumable sum of the creations minus the deletions of keys in one run.
pub(crate) struct WeightSum<'a> {
    pub(crate) until: ChangeId,
    /// How many more index entries this call may read to count keys. At 0 it returns, and a later call resumes the counting.
    pub(crate) budget: &'a mut usize,
    /// Where a paused count of keys resumes: the run's B-tree nodes before this byte offset are already included in `sum`.
    pub(crate) done: u64,
    pub(crate) sum: i64,
}

/// Start and end of the key range to count. A bound is `None` if it excludes no key of the B-tree node that is being visited.
#[derive(Clone, Copy)]
pub(crate) struct KeyBounds<'a> {
    pub(crate) from: Option<&'a [u8]>,
    pub(crate) to: Option<&'a [u8]>,
}

impl WeightSum<'_> {
    /// Adds the keys that `run` creates within `bounds` to `sum`, minus those it deletes. False if `budget` ran out first.
    pub(crate) fn add_run(&mut self, run: &Run, bounds: KeyBounds<'_>) -> Checked<bool> {
        let footer = &run.footer;
        let is_counted = self.done > footer.root;
        if is_counted || footer.weighted == 0 || footer.oldest > self.until.revision {
            return Ok(true);
        }
        self.add_node(run, footer.root, bounds)
    }

    /// Adds to `sum` the keys that `leaf` creates within `bounds` up to the change `until`, minus those that it deletes. Charges
    /// all of the leaf's entries to `budget`.
    pub(crate) fn add_leaf(&mut self, leaf: &RunNode<'_>, bounds: KeyBounds<'_>) -> Checked<()> {
        let KeyBounds { from, to } = bounds;
        let first = from.map_or(Ok(0), |from| leaf.before(from, ChangeId::MAX))?;
        let end = to.map_or(Ok(leaf.len()), |to| leaf.before(to, ChangeId::MAX))?;
        for index in first..end {
            let weight = leaf.weight(index)?;
            if weight != 0 && (self.until == ChangeId::MAX || leaf.entry(index)?.id <= self.until) {
                self.sum += weight;
            }
        }
        *self.budget = self.budget.saturating_sub(leaf.len());
        Ok(())
    }

    /// Adds to `sum` the keys that the subtree at `offset` creates within `bounds` up to the change `until`, minus those that it
    /// deletes. Uses a branch's prefix sums (`through`) for the children that count as a whole, and descends into the others.
    /// Returns false if `budget` has run out: `done` then has the offset at which a later call resumes.
    fn add_node(&mut self, run: &Run, offset: u64, bounds: KeyBounds<'_>) -> Checked<bool> {
        let (node, _) = run.node(offset as usize)?;
        if !node.is_branch() {
            self.add_leaf(&node, bounds)?;
            self.done = offset + 1;
            return Ok(*self.budget > 0);
        }
        let KeyBounds { from, to } = bounds;
        let first = from.map_or(Ok(0), |from| node.covering(from, ChangeId::MAX))?;
        let last = to.map_or(Ok(node.len() - 1), |to| node.covering(to, ChangeId::MAX))?;
        let before = |index: usize| match index.checked_sub(1) {
            Some(earlier) => Child::of(&node, earlier).map(|child| child.through),
            None => Ok(0),
        };
        let is_all_visible = ChangeId::last_of(run.footer.newest) <= self.until;
        let mut index = first;
        while index <= last {
            let bounds = KeyBounds {
                from: if index == first { from } else { None },
                to: if index == last { to } else { None },
            };
            let is_inner = bounds.from.is_none() && bounds.to.is_none();
            let begin = index;
            let mut child = Child::of(&node, index)?;
            if child.offset < self.done || child.oldest > self.until.revision {
                // Skip this subtree: an earlier call has counted it, or all its creations and deletions are later than `until`.
            } else if is_inner && ChangeId::last_of(child.newest) <= self.until {
                if is_all_visible {
                    // Add all children up to the one in which the range ends, in one step.
                    index = if to.is_some() { last - 1 } else { last };
                    child = Child::of(&node, index)?;
                }
                self.sum += child.through - before(begin)?;
                self.done = child.offset + 1;
            } else if !self.add_node(run, child.offset, bounds)? {
                return Ok(false);
            }
            index += 1;
        }
        self.done = offset + 1;
        Ok(true)
    }
}

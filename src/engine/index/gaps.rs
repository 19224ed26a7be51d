//! Finds the end of a *gap*: a stretch of keys that do not exist as of some change.
//!
//! Tombstones stay in the index until a merge after their compaction, and a queue or a lock leaves
//! any number of them in front of its keys. One run cannot tell whether a key is live, because a
//! newer run may delete it. The sum of all runs' weights can, so the search bisects the range, and
//! [counts](super::count) the keys of the nearer half.

use super::Index;
use crate::change::ChangeId;
use crate::damage::{Checked, unwrap_heap_read};
use crate::run::{Direction, KeyBounds, LiveKeyCounter, Tree, trees_of};

/// The search ends when no tree has more entries in question, because stepping over them is cheaper.
const STEPPED_ENTRIES_MAX: u64 = 8;
/// The entries that one count may read. Only a count of the past can need more than a leaf at each
/// end of each tree.
const COUNTED_ENTRIES_MAX: usize = 16 * 1024;

pub(super) enum Gap<'a> {
    /// No key of the range is live.
    Whole,
    /// The next live key is in these bounds, a few keys from their beginning.
    Narrowed(KeyBounds<'a>),
    /// Counting is no cheaper than stepping.
    Unknown,
}

impl Index {
    /// Searches `bounds` for the first key in `direction` that is live just after the change `until`.
    pub(super) fn gap<'a>(
        &'a self,
        mut bounds: KeyBounds<'a>,
        direction: Direction,
        until: ChangeId,
    ) -> Checked<Gap<'a>> {
        let mut trees: Vec<Tree<'_>> = trees_of(&self.runs).collect();
        trees.retain(|tree| {
            tree.run.footer.oldest_revision <= until.revision
                && (!tree.is_older || tree.has_weights())
        });
        let mut pivot = pivot_of(&mut trees, bounds)?;
        match self.has_live_key(&trees, bounds, until)? {
            Some(true) => {}
            Some(false) => return Ok(Gap::Whole),
            None => return Ok(Gap::Unknown),
        }
        while pivot.is_some() {
            let halves = [KeyBounds { to: pivot, ..bounds }, KeyBounds { from: pivot, ..bounds }];
            let [near, far] = match direction {
                Direction::Ascending => halves,
                Direction::Descending => [halves[1], halves[0]],
            };
            let Some(is_near) = self.has_live_key(&trees, near, until)? else { break };
            bounds = if is_near { near } else { far };
            pivot = pivot_of(&mut trees, bounds)?;
        }
        Ok(Gap::Narrowed(bounds))
    }

    /// `trees` must include all that have a weight in `bounds`. `None` if counting reads too much.
    fn has_live_key(
        &self,
        trees: &[Tree<'_>],
        bounds: KeyBounds<'_>,
        until: ChangeId,
    ) -> Checked<Option<bool>> {
        let budget_entries = &mut { COUNTED_ENTRIES_MAX };
        let mut counter = LiveKeyCounter { until, budget_entries, resume_offset: 0, live_keys: 0 };
        for tree in trees {
            counter.resume_offset = 0;
            if !counter.add_tree(*tree, bounds)? {
                return Ok(None);
            }
        }
        unwrap_heap_read(counter.add_leaf(&self.buffer_as_leaf(), bounds));
        Ok(Some(counter.live_keys != 0))
    }
}

/// A key that halves the entries in `bounds` of the tree that has the most of them, unless it has only
/// a few. Removes the trees that have none.
fn pivot_of<'a>(trees: &mut Vec<Tree<'a>>, bounds: KeyBounds<'_>) -> Checked<Option<&'a [u8]>> {
    let (mut pivot, mut most_entries) = (None, STEPPED_ENTRIES_MAX);
    for position in (0..trees.len()).rev() {
        match trees[position].middle(bounds)? {
            None => _ = trees.swap_remove(position),
            Some(middle) if middle.entries > most_entries => {
                (pivot, most_entries) = (Some(middle.key), middle.entries);
            }
            Some(_) => {}
        }
    }
    Ok(pivot)
}

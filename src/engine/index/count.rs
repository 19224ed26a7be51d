//! Counts the live keys of a range as of any change: the creations minus the deletions in all index
//! runs.

use super::Index;
use crate::change::ChangeId;
use crate::damage::{Checked, unwrap_heap_read};
use crate::run::{KeyBounds, LiveKeyCounter, trees_of};

/// The progress of a resumable count of keys. All its steps must read the same snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub struct CountProgress {
    counted_trees: usize,
    /// Where to resume in the first tree that is not completely counted.
    resume_offset: u64,
    live_keys: i64,
}

impl Index {
    /// See `EngineReader::count_at`.
    pub(crate) fn continue_count(
        &self,
        progress: &mut CountProgress,
        from: &[u8],
        to: Option<&[u8]>,
        until: ChangeId,
        budget_entries: &mut usize,
    ) -> Checked<Option<u64>> {
        if to.is_some_and(|to| to <= from) {
            return Ok(Some(0));
        }
        let from = (!from.is_empty()).then_some(from);
        let bounds = KeyBounds { from, to };
        let mut counter = LiveKeyCounter {
            until,
            budget_entries,
            resume_offset: progress.resume_offset,
            live_keys: progress.live_keys,
        };
        for (tree_index, tree) in trees_of(&self.runs).enumerate().skip(progress.counted_trees) {
            if !counter.add_tree(tree, bounds)? {
                *progress = CountProgress {
                    counted_trees: tree_index,
                    resume_offset: counter.resume_offset,
                    live_keys: counter.live_keys,
                };
                return Ok(None);
            }
            counter.resume_offset = 0;
        }
        unwrap_heap_read(counter.add_leaf(&self.buffer_as_leaf(), bounds));
        Ok(Some(
            counter
                .live_keys
                .try_into()
                .expect("invariant: a key is deleted only while it is live"),
        ))
    }

    pub(crate) fn count(&self, from: &[u8], to: Option<&[u8]>) -> Checked<u64> {
        let mut budget_entries = usize::MAX;
        let count = self.continue_count(
            &mut CountProgress::default(),
            from,
            to,
            ChangeId::MAX,
            &mut budget_entries,
        )?;
        Ok(count.expect("invariant: the budget is unbounded"))
    }
}

//! Counts the live keys of a range as of any change: the creations minus the deletions in all index runs.

use super::Index;
use crate::change::ChangeId;
use crate::damage::{Checked, of_heap};
use crate::run::{IndexEntry, KeyBounds, Run, WeightSum};

/// The progress of a resumable count of keys. All its steps must read the same snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub struct CountProgress {
    /// Number of index runs whose keys are completely counted. The next call of `count_some` skips them.
    runs: usize,
    /// The offset in a partly counted index run at which the next call of `count_some` continues.
    done: u64,
    sum: i64,
}

impl Index {
    /// Continues a count of the live keys in `from..to`. Returns `None` if it pauses after reading `budget` index entries.
    pub(crate) fn count_some(
        &self,
        count: &mut CountProgress,
        from: &[u8],
        to: Option<&[u8]>,
        until: ChangeId,
        budget: &mut usize,
    ) -> Checked<Option<u64>> {
        if to.is_some_and(|to| to <= from) {
            return Ok(Some(0));
        }
        let from = if from.is_empty() { None } else { Some(from) };
        let bounds = KeyBounds { from, to };
        let mut sum = WeightSum { until, budget, done: count.done, sum: count.sum };
        for (number, run) in self.runs.iter().enumerate().skip(count.runs) {
            if !sum.add_run(run, bounds)? {
                *count = CountProgress { runs: number, done: sum.done, sum: sum.sum };
                return Ok(None);
            }
            sum.done = 0;
        }
        of_heap(sum.add_leaf(&self.pending(), bounds));
        Ok(Some(sum.sum.try_into().expect("invariant: a key is deleted only while it is live")))
    }

    /// The number of keys in `from..to` that exist after the newest change. A `to` of `None` means no upper bound.
    pub(crate) fn count(&self, from: &[u8], to: Option<&[u8]>) -> Checked<u64> {
        let mut budget = usize::MAX;
        let count =
            self.count_some(&mut CountProgress::default(), from, to, ChangeId::MAX, &mut budget)?;
        Ok(count.expect("invariant: the budget is unbounded"))
    }

    /// The last key `k` of `run` for which `from..k` has no live key in the whole index. `None` if `run` has no such key.
    pub(super) fn last_dead<'a>(&self, run: &'a Run, from: &[u8]) -> Checked<Option<&'a [u8]>> {
        let is_dead = |entry: IndexEntry<'_>| Ok(self.count(from, Some(entry.key))? == 0);
        let last = run.last_where(|node| node.partition_point(0..node.len(), is_dead))?;
        Ok(last.map(|entry| entry.key))
    }
}

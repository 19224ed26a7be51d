//! Finds the changes that a lagging watcher has missed, in bounded work.
//!
//! A search reads the history directly only as long as the watcher wants a good part of it. It then
//! asks the index, whose cost does not depend on the changes of other keys. The index cannot help
//! with a range of many quiet keys, so such watchers share the [sweep](super::sweep).

use std::ops::{ControlFlow, Range};

use urd_base::ids::Revision;
use urd_store::watch::{
    CHANGE_COST_BYTES, ChangeQuery, ChangeSpan, WatchPosition, find_changes, walk_changes,
};
use urd_store::{Checked, View};

use super::range::Selection;
use super::sizes::STEP_BYTES;

/// Most revisions that one search finds, and so the most in one response, as in etcd.
const REVISIONS_MAX: usize = 1000;
/// The work that a search may spend on unwanted changes before it has found any event.
const WASTED_BYTES_MAX: usize = 128 * CHANGE_COST_BYTES;
/// The further work that a search may waste for each event.
const WASTED_BYTES_PER_EVENT: usize = 8 * CHANGE_COST_BYTES;
/// About the work of asking the index for one key, and for a range.
const KEY_QUERY_COST_BYTES: usize = 16 * CHANGE_COST_BYTES;
const RANGE_QUERY_COST_BYTES: usize = 128 * CHANGE_COST_BYTES;

#[derive(Clone, Debug)]
pub(super) struct Search {
    pub(super) selection: Selection,
    pub(super) revisions: Range<Revision>,
    /// At least one.
    pub(super) spans_max: usize,
}

#[derive(Debug)]
pub(super) struct Found {
    /// One for each revision before `end` that has events.
    pub(super) spans: Vec<ChangeSpan>,
    pub(super) end: Revision,
    /// Whether another search from `end` would cost much and find little.
    pub(super) needs_sweep: bool,
    pub(super) work_bytes: usize,
}

impl Search {
    pub(super) fn run(&self, view: &View) -> Checked<Found> {
        let start = self.revisions.start;
        let mut found = Found { spans: Vec::new(), end: start, needs_sweep: false, work_bytes: 0 };
        // The index is always cheaper for one key, but cannot serve the compacted revision.
        let skips_history = self.selection.range.is_one_key() && start > view.compacted();
        if skips_history || !self.read_history(view, &mut found)? {
            self.ask_index(view, &mut found)?;
        }
        debug_assert!(found.needs_sweep || found.end > start, "invariant: a search makes progress");
        Ok(found)
    }

    fn spans_max(&self) -> usize {
        self.spans_max.min(REVISIONS_MAX)
    }

    /// Returns false if it has stopped because too few changes were wanted, or within the first
    /// revision.
    fn read_history(&self, view: &View, found: &mut Found) -> Checked<bool> {
        let mut wasted_bytes = 0;
        let mut wasted_bytes_max = WASTED_BYTES_MAX;
        let first_change = WatchPosition::first_of(self.revisions.start);
        let stopped_at = walk_changes(view, first_change, self.revisions.end, |change| {
            let is_full = found.spans.len() >= self.spans_max()
                && found.spans.last().is_some_and(|last| last.revision() < change.revision());
            if is_full || wasted_bytes > wasted_bytes_max || found.work_bytes >= STEP_BYTES {
                return Ok(ControlFlow::Break(()));
            }
            found.work_bytes += change.cost_bytes();
            if self.selection.wants(change) {
                wasted_bytes_max += WASTED_BYTES_PER_EVENT;
                found.add(change.position());
            } else {
                wasted_bytes += change.cost_bytes();
            }
            Ok(ControlFlow::Continue(()))
        })?;
        found.end = stopped_at.map_or(self.revisions.end, WatchPosition::revision);
        // The last revision may be only partly read.
        found.spans.pop_if(|last| last.revision() == found.end);
        Ok(stopped_at.is_none() || (wasted_bytes <= wasted_bytes_max && !found.spans.is_empty()))
    }

    fn ask_index(&self, view: &View, found: &mut Found) -> Checked<()> {
        let Selection { range, options } = &self.selection;
        let query = ChangeQuery {
            first_key: &range.key,
            last_key: range.last_key(),
            revisions: found.end..self.revisions.end,
            changes_max: self.spans_max().saturating_sub(found.spans.len()).max(1),
        };
        found.work_bytes +=
            if range.is_one_key() { KEY_QUERY_COST_BYTES } else { RANGE_QUERY_COST_BYTES };
        let end = find_changes(view, &query, |position, is_delete| {
            found.work_bytes += CHANGE_COST_BYTES;
            if options.wants(is_delete) {
                found.add(position);
            }
        })?;
        match end {
            Some(end) => found.end = end,
            None => found.needs_sweep = true,
        }
        Ok(())
    }
}

impl Found {
    fn add(&mut self, position: WatchPosition) {
        match self.spans.last_mut() {
            Some(last) if last.revision() == position.revision() => last.extend_to(position),
            _ => self.spans.push(ChangeSpan::at(position)),
        }
    }
}

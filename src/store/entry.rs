//! Applies the requests of an entry in slices.
//!
//! An entry may delete millions of keys, or compare them. So it can be applied in slices of
//! [`work`](super::work), between which the member responds to its peers. Nothing is published and
//! no other entry is applied until its last slice, so the result does not depend on where the
//! slices end.

use std::task::{Poll, ready};

use urd_base::coverage::RarePath;
use urd_base::ids::Index;
use urd_engine::Checked;

use super::apply::{Applier, RequestProgress};
use super::command::Batch;
use super::failure::separate_damage;
use super::outcome::CommandOutcome;

/// How far a raft entry is applied. The store keeps it while a long entry is paused.
#[derive(Debug)]
pub(super) struct EntryProgress {
    index: Index,
    outcomes: Vec<CommandOutcome>,
    /// How far the next request is applied.
    request_progress: RequestProgress,
}

impl EntryProgress {
    pub(super) fn new(index: Index, batch: &Batch) -> Self {
        Self {
            index,
            outcomes: Vec::with_capacity(batch.len()),
            request_progress: RequestProgress::default(),
        }
    }

    /// Applies the requests that have no outcome yet, and returns the outcomes of all.
    pub(super) fn apply_remaining(
        &mut self,
        applier: &mut Applier<'_>,
        batch: &Batch,
        work: &mut usize,
    ) -> Poll<Checked<Vec<CommandOutcome>>> {
        for (command, caller) in batch.requests().skip(self.outcomes.len()) {
            let request_index = self.outcomes.len();
            applier.look_ups.load_into_engine(applier.engine, batch, request_index)?;
            if *work == 0 {
                RarePath::PausedBetweenRequests.mark_test_coverage();
                return Poll::Pending;
            }
            let result = ready!(applier.apply(command, caller, &mut self.request_progress, work));
            // A rejection is an outcome, equal on all members. Damage concerns only this member,
            // and ends the whole entry.
            let outcome = separate_damage(result)?;
            self.end_request(outcome);
        }
        assert_eq!(self.outcomes.len(), batch.len(), "invariant: each request has one outcome");
        Poll::Ready(Ok(std::mem::take(&mut self.outcomes)))
    }

    #[inline]
    fn end_request(&mut self, outcome: CommandOutcome) {
        self.request_progress.assert_ended();
        self.outcomes.push(outcome);
        self.request_progress = RequestProgress::default();
    }

    pub(super) fn assert_paused_in(&self, index: Index, batch: &Batch) {
        assert_eq!(self.index, index, "invariant: a paused entry is continued first");
        assert!(self.outcomes.len() < batch.len(), "invariant: it paused in this batch");
    }
}

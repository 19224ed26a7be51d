//! The store, its newest published view, and its background work between passes.

use std::sync::Arc;
use std::task::{Poll, ready};

use raft::StateRole;
use raft::eraftpb::Entry;
use urd_base::ids::{Index, Term};
use urd_store::command::Batch;
use urd_store::{Checked, CommandOutcome, LookUp, Store, View};

use super::super::replay::{self, ApplyObserver};
use super::node::RaftNode;

/// An entry's decoded batch and the look-ups of its keys, which any thread can compute before the
/// entry is applied.
#[derive(Debug)]
pub struct PreparedEntry {
    pub(crate) batch: Arc<Batch>,
    pub(crate) look_ups: Vec<LookUp>,
}

/// The store, its newest published view, and an optional observer, such as the archive, that
/// receives each applied entry.
pub(super) struct AppliedState {
    store: Store,
    published: View,
    observer: Option<Box<dyn ApplyObserver>>,
    has_unpublished_changes: bool,
    /// The term in which this member leads. Known only if there is an observer.
    leading_term: Option<Term>,
}

impl AppliedState {
    /// The store starts out as changed, so that the first `Driver::publish` tells raft-rs which
    /// snapshot it can offer.
    pub(super) fn new(store: Store, observer: Option<Box<dyn ApplyObserver>>) -> Self {
        Self {
            published: store.view(),
            store,
            observer,
            has_unpublished_changes: true,
            leading_term: None,
        }
    }

    pub(super) fn observe_leadership(&mut self, node: &RaftNode) {
        let Some(observer) = &mut self.observer else { return };
        // Not `node.leads()`: that waits for the first commit, and the member may be paused and
        // replaced before it reads the acknowledgements.
        let leading_term = (node.raw.raft.state == StateRole::Leader).then(|| node.term());
        if leading_term.is_some() && (leading_term != self.leading_term || node.is_alone()) {
            observer.leads();
        }
        self.leading_term = leading_term;
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// The store, for a change that the next publication must show to readers.
    pub(super) fn store_mut(&mut self) -> &mut Store {
        self.has_unpublished_changes = true;
        &mut self.store
    }

    /// `Pending` if `work_left` runs out before the entry ends.
    pub(super) fn apply(
        &mut self,
        entry: &Entry,
        prepared: &mut PreparedEntry,
        work_left: &mut usize,
    ) -> Poll<Checked<Vec<CommandOutcome>>> {
        let PreparedEntry { batch, look_ups } = prepared;
        if !look_ups.is_empty() {
            // Other threads have looked up the entry's keys in advance. That saves time, and
            // changes no outcome.
            self.store.offer(std::mem::take(look_ups));
        }
        let index = Index(entry.index);
        let term = Term(entry.term);
        let outcomes = ready!(self.store.apply_slice(index, term, batch, work_left))?;
        self.has_unpublished_changes = true;
        let is_own = self.leading_term == Some(term);
        replay::report_applied_entry(&self.store, entry, &mut self.observer, is_own);
        Poll::Ready(Ok(outcomes))
    }

    /// Publishes the store's changes, and returns whether there were any. A partly applied entry is
    /// never published.
    pub(super) fn publish(&mut self) -> bool {
        let has_changed =
            !self.store.is_applying() && std::mem::take(&mut self.has_unpublished_changes);
        if has_changed {
            assert!(
                self.store.applied() >= self.published.applied(),
                "invariant: readers never go back to an earlier entry"
            );
            self.published = self.store.publish();
        }
        debug_assert_eq!(
            self.published.applied(),
            self.store.applied(),
            "invariant: an entry pauses only after all entries before it are published"
        );
        has_changed
    }

    pub(super) fn published(&self) -> &View {
        &self.published
    }

    /// Unlike `store_mut`, does not mark the store as changed.
    pub(super) fn store_for_jobs(&mut self) -> &mut Store {
        &mut self.store
    }

    /// The first entry that the log must keep for the archive, which observes applied entries.
    /// `None` if none is needed.
    pub(super) fn first_needed_by_archive(&self) -> Option<Index> {
        self.observer.as_ref().and_then(|observer| observer.needed())
    }
}

//! The store, its newest published view, and its background work between passes.

use std::task::{Poll, ready};

use raft::eraftpb::Entry;
use urd_wal::disk::Disk;

use super::super::replay::{self, ApplyObserver};
use super::Driver;
use crate::ids::{Index, PageId, Revision, Term};
use crate::limits;
use crate::store::command::Batch;
use crate::store::members::Member;
use crate::store::{CompactionSlice, Outcome, Store, View};
use crate::tree::{Checkpoint, Statistics, Written};

/// The store with what depends on its changes.
pub(super) struct AppliedState {
    store: Store,
    published: View,
    observer: Option<Box<dyn ApplyObserver>>,
    /// Whether the store has changed since the last publication.
    has_changed: bool,
    /// Whether a compaction may have revisions left to remove.
    may_compact: bool,
    /// Whether a checkpoint or a publication may have left pages to free.
    may_free_pages: bool,
}

impl AppliedState {
    pub(super) fn new(store: Store, observer: Option<Box<dyn ApplyObserver>>) -> Self {
        let published = store.view();
        let (has_changed, may_compact, may_free_pages) = (true, true, true);
        Self { store, published, observer, has_changed, may_compact, may_free_pages }
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// See [`Store::force_new_cluster`].
    pub(super) fn force_new_cluster(&mut self, own: &Member) {
        self.has_changed = true;
        self.store.force_new_cluster(own);
    }

    /// See [`Store::apply_slice`]. `batch` is that of `entry`.
    pub(super) fn apply(
        &mut self,
        entry: &Entry,
        batch: &Batch,
        work: &mut usize,
    ) -> Poll<Vec<Outcome>> {
        let (index, term) = (Index(entry.index), Term(entry.term));
        let outcomes = ready!(self.store.apply_slice(index, term, batch, work));
        (self.has_changed, self.may_compact) = (true, true);
        replay::observe(&self.store, entry, &mut self.observer);
        Poll::Ready(outcomes)
    }

    /// Replaces the store by an installed snapshot.
    pub(super) fn replace(&mut self, store: Store) {
        self.store = store;
        (self.has_changed, self.may_compact, self.may_free_pages) = (true, true, true);
    }

    /// Returns whether there was a change to publish. A part of an entry is never published.
    pub(super) fn publish(&mut self) -> bool {
        let has_changed = !self.store.is_applying() && std::mem::take(&mut self.has_changed);
        if has_changed {
            self.may_free_pages = true;
            self.published = self.store.publish();
        }
        has_changed
    }

    pub(super) fn published(&self) -> &View {
        &self.published
    }

    pub(super) fn begin_checkpoint(&mut self) -> Checkpoint {
        self.store.begin_checkpoint()
    }

    pub(super) fn end_checkpoint(&mut self, written: Written) {
        self.store.end_checkpoint(written);
        self.may_free_pages = true;
    }

    pub(super) fn cancel_checkpoint(&mut self, checkpoint: &Checkpoint) {
        self.store.cancel_checkpoint(checkpoint);
        self.may_free_pages = true;
    }

    /// The first entry that the observer needs in the log.
    pub(super) fn needed_by_observer(&self) -> Option<Index> {
        self.observer.as_ref().and_then(|observer| observer.needed())
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Sizes of the tree.
    pub fn statistics(&self) -> Statistics {
        self.state.store.statistics()
    }

    /// Number of changes to keys that were applied since the start.
    pub(crate) fn key_changes(&self) -> u64 {
        self.state.store.changes()
    }

    /// The revision of the compaction that [`Driver::compact_slice`] continues.
    pub(crate) fn pending_compaction(&self) -> Option<Revision> {
        self.state.may_compact.then(|| self.state.store.pending_compaction()).flatten()
    }

    /// See [`Store::next_compaction_slice`].
    pub(crate) fn next_compaction_slice(&self, changes: usize) -> Option<CompactionSlice> {
        self.state.store.next_compaction_slice(changes)
    }

    /// Continues a compaction with the work for `changes` changes. Returns whether it is complete.
    pub(crate) fn compact_slice(&mut self, changes: usize) -> bool {
        let state = &mut self.state;
        if state.may_compact {
            state.has_changed = true;
            state.may_compact = !state.store.compact_slice(changes);
        }
        !state.may_compact
    }

    /// Frees a limited number of pages that are not used any more. Returns whether all are free.
    pub fn free_pages(&mut self) -> bool {
        let state = &mut self.state;
        if state.may_free_pages {
            state.may_free_pages = !state.store.free_pages(limits::EVICT_PAGES_PER_SLICE);
            state.has_changed |= state.store.wants_publication();
        }
        !state.may_free_pages
    }

    /// Whether [`Driver::free_pages`] has work left.
    pub(crate) fn is_freeing_pages(&self) -> bool {
        self.state.may_free_pages
    }

    /// Whether the next [`Driver::publish`] has something to publish.
    pub(crate) fn has_unpublished(&self) -> bool {
        self.state.has_changed
    }

    /// See [`Tree::dense_end`](crate::tree::Tree::dense_end).
    pub(crate) fn dense_end(&self) -> PageId {
        self.state.store.dense_end()
    }

    /// Moves pages of some leaves from `limit` on to the front of the file; see
    /// [`Tree::relocate`](crate::tree::Tree::relocate).
    pub(crate) fn relocate(
        &mut self,
        from: &[u8],
        limit: PageId,
        leaves: usize,
    ) -> Option<Vec<u8>> {
        self.state.has_changed = true;
        self.state.store.relocate(from, limit, leaves)
    }

    /// Fills some leaves; see [`Tree::pack`](crate::tree::Tree::pack).
    pub(crate) fn pack(&mut self, from: &[u8], leaves: usize) -> Option<Vec<u8>> {
        self.state.has_changed = true;
        self.state.store.pack(from, leaves)
    }

    /// Removes free pages at the end of the file.
    pub(crate) fn cut_end(&mut self) {
        self.state.store.cut_end();
    }
}

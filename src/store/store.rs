//! The store: opens it, publishes its views, and runs its background work.

use std::sync::Arc;

use urd_proto::etcdserverpb::{CompactionRequest, CompactionResponse};

use super::alarm::Raised;
use super::apply::Application;
use super::auth;
use super::check::check;
use super::compaction::{CompactionSlice, Removal};
use super::compressed;
use super::encoding::header;
use super::fault::Fault;
use super::keys::{COMPRESSED_KEY, META_KEY, V2_NUMBERS_KEY};
use super::lease::LeaseChange;
use super::members;
use super::meta::Meta;
use super::mirror;
use super::mvcc::Scratch;
use super::v2;
use super::view::{Compaction, Parts, State, View};
use crate::error::Rejected;
use crate::ids::{Index, PageId, Revision, Term};
use crate::tree::{Checkpoint, Counted, Read, Stamp, Statistics, Tree, Written};

/// The replicated state, with its only writer.
#[derive(Debug, Default)]
pub struct Store {
    pub(super) tree: Tree,
    /// As of the last applied entry.
    pub(super) state: State,
    /// As of the last publication.
    published: State,
    pub(super) removal: Option<Removal>,
    /// See [`View::started_compaction`].
    pub(super) started_compaction: Revision,
    /// See [`View::compacted_before`].
    compaction: Option<Compaction>,
    pub(super) scratch: Scratch,
    pub(super) application: Application,
    /// Number of changes to keys since the store was opened.
    pub(super) changes: u64,
    /// The last entry's changes of leases.
    pub(super) lease_changes: Vec<LeaseChange>,
    /// As in the tree.
    pub(super) alarms: Raised,
    /// The last entry's logins and changes that end tokens.
    pub(super) auth_changes: Vec<auth::Change>,
}

impl Store {
    /// An empty store, at revision 1, before the first entry.
    pub fn new() -> Self {
        Self::of(Tree::new())
    }

    /// Opens the store that `tree` holds, for example from a checkpoint file. Fails if the tree is damaged, or was written by a
    /// newer version.
    pub fn open(tree: Tree) -> Result<Self, Fault> {
        tree.verify_path(META_KEY).map_err(|damage| Fault::new(&tree.describe(&damage)))?;
        let meta = match tree.get(META_KEY) {
            Some(numbers) => Meta::decode(numbers)
                .ok_or_else(|| Fault::new("the store's numbers in the tree are not readable"))?,
            None if tree.statistics().records == 0 => return Ok(Self::of(tree)),
            None => return Err(Fault::new("the tree has records, but not the store's numbers")),
        };
        let alarms = Raised::read(&tree);
        let state = State {
            meta,
            members: Arc::new(members::open(&tree)?),
            auth: Arc::new(auth::open(&tree)?),
            v2: v2::Numbers::open(&tree)?,
            mirror: mirror::open(&tree)?.map(Arc::new),
            hold: mirror::Hold::open(&tree)?,
            has_compressed: compressed::open(&tree)?,
            recent_counts: Arc::default(),
        };
        Ok(Self {
            tree,
            published: state.clone(),
            state,
            // The progress of an earlier removal is not known.
            started_compaction: meta.compacted,
            alarms,
            ..Self::default()
        })
    }

    /// Like [`Store::open`], but the tree comes with a log position, which must be the store's own.
    pub fn open_at(tree: Tree, stamp: Stamp) -> Result<Self, Fault> {
        let store = Self::open(tree)?;
        let found = store.state.stamp();
        if found != stamp {
            return Err(Fault::new(&format!(
                "the tree contains {found:?}, but comes with {stamp:?}"
            )));
        }
        Ok(store)
    }

    fn of(tree: Tree) -> Self {
        let mut store = Self { tree, ..Self::default() };
        store.publish_tree();
        store
    }

    /// The last entry's changes of leases, in order. The leader's timers follow them.
    pub fn lease_changes(&self) -> &[LeaseChange] {
        &self.lease_changes
    }

    /// Notes that the tree may have compressed values.
    pub(super) fn note_compressed(&mut self) {
        if !self.state.has_compressed {
            self.state.has_compressed = true;
            self.tree.insert(COMPRESSED_KEY, &[], Counted::No);
        }
    }

    pub(super) fn compact(
        &mut self,
        request: &CompactionRequest,
    ) -> Result<CompactionResponse, Rejected> {
        let revision = Revision(request.revision);
        if revision <= self.state.meta.compacted {
            return Err(Rejected::Compacted);
        }
        if revision > self.state.meta.revision {
            return Err(Rejected::FutureRevision);
        }
        self.compaction = Some(Compaction { from: self.state.meta.compacted, to: revision });
        self.state.meta.compacted = revision;
        Ok(CompactionResponse { header: header(self.state.meta.revision) })
    }

    /// Number of changes to keys since the store was opened.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// A step of the background work after compactions, which takes as long as removing `changes` superseded changes. True when
    /// nothing is left to do.
    pub fn compact_slice(&mut self, changes: usize) -> bool {
        assert!(!self.is_applying(), "invariant: no background work within an entry");
        let Some(target) = self.pending_compaction() else { return true };
        self.started_compaction = self.started_compaction.max(target);
        let order = self.state.removal_order();
        let removal = self.removal.get_or_insert_with(|| Removal::new(target, order));
        let is_complete = removal.step(&mut self.tree, changes);
        if let Some(removal) = self.removal.take_if(|_| is_complete) {
            removal.finish(&mut self.state.meta);
        }
        self.state.meta.check();
        self.pending_compaction().is_none()
    }

    /// Sets the position of a store in a log that begins after it.
    pub(super) fn begin_at(&mut self, applied: Index, term: Term) {
        (self.state.meta.applied, self.state.meta.term) = (applied, term);
    }

    /// The revision of the compaction that [`Store::compact_slice`] would continue with.
    pub fn pending_compaction(&self) -> Option<Revision> {
        let Meta { compacted, finished_compaction, .. } = self.state.meta;
        let target = self.removal.as_ref().map_or(compacted, |removal| removal.target);
        (finished_compaction != compacted && !self.is_copying()).then_some(target)
    }

    /// The work of the next [`Store::compact_slice`] with this argument.
    pub fn next_compaction_slice(&self, changes: usize) -> Option<CompactionSlice> {
        let new = Removal::new(self.pending_compaction()?, self.state.removal_order());
        self.removal.as_ref().unwrap_or(&new).next_slice(changes).map(CompactionSlice)
    }

    /// Removes superseded changes from the beginning again, as changes before the compacted revision have been added.
    pub(super) fn restart_compaction(&mut self) {
        self.removal = None;
        self.state.meta.finished_compaction = Revision(-1);
    }

    /// Makes all applied changes visible to readers.
    pub fn publish(&mut self) -> View {
        self.publish_tree();
        self.view()
    }

    fn publish_tree(&mut self) {
        assert!(!self.is_applying(), "invariant: readers see whole entries");
        if self.is_copying() {
            // A copy changes older revisions.
            self.state.recent_counts = Arc::default();
        }
        self.tree.insert(META_KEY, &self.state.meta.encode(), Counted::No);
        if self.state.v2 != self.published.v2 {
            self.tree.insert(V2_NUMBERS_KEY, &self.state.v2.encode(), Counted::No);
        }
        self.tree.publish();
        self.published.clone_from(&self.state);
    }

    /// The state that was published last.
    pub fn view(&self) -> View {
        View::new(Parts {
            snapshot: self.tree.snapshot(),
            state: self.published.clone(),
            started_compaction: self.started_compaction,
            compaction: self.compaction,
        })
    }

    /// Begins a checkpoint of the published state; see [`Tree::begin_checkpoint`]. All applied entries must be published.
    pub fn begin_checkpoint(&mut self) -> Checkpoint {
        let state = &self.published;
        assert_eq!(self.applied(), state.meta.applied, "a checkpoint follows a publication");
        self.tree.begin_checkpoint(state.stamp(), state.format())
    }

    /// See [`Tree::end_checkpoint`].
    pub fn end_checkpoint(&mut self, written: Written) {
        self.tree.end_checkpoint(written);
    }

    /// See [`Tree::cancel_checkpoint`].
    pub fn cancel_checkpoint(&mut self, checkpoint: &Checkpoint) {
        self.tree.cancel_checkpoint(checkpoint);
    }

    /// See [`Tree::is_checkpointing`].
    pub fn is_checkpointing(&self) -> bool {
        self.tree.is_checkpointing()
    }

    /// See [`Tree::dense_end`].
    pub(crate) fn dense_end(&self) -> PageId {
        self.tree.dense_end()
    }

    /// See [`Tree::relocate`].
    pub(crate) fn relocate(
        &mut self,
        from: &[u8],
        limit: PageId,
        leaves: usize,
    ) -> Option<Vec<u8>> {
        self.tree.relocate(from, limit, leaves)
    }

    /// See [`Tree::pack`].
    pub(crate) fn pack(&mut self, from: &[u8], leaves: usize) -> Option<Vec<u8>> {
        self.tree.pack(from, leaves)
    }

    /// See [`Tree::cut_end`].
    pub(crate) fn cut_end(&mut self) {
        self.tree.cut_end();
    }

    /// See [`Tree::free_pages`].
    pub fn free_pages(&mut self, pages: usize) -> bool {
        self.tree.free_pages(pages)
    }

    /// See [`Tree::wants_publication`].
    pub(crate) fn wants_publication(&self) -> bool {
        self.tree.wants_publication()
    }

    /// The newest revision, published or not.
    pub fn revision(&self) -> Revision {
        self.state.meta.revision
    }

    /// The last applied entry; 0 before the first.
    pub fn applied(&self) -> Index {
        self.state.meta.applied
    }

    pub fn term(&self) -> Term {
        self.state.meta.term
    }

    /// The faults of the newest view and of the tree's page accounting; none if all is well. The time is proportional to the
    /// data.
    pub fn check(&self) -> Vec<Fault> {
        match self.tree.check() {
            Err(damage) => vec![Fault::from(damage)],
            Ok(()) => check(&self.view()),
        }
    }

    /// Inserts a record that no request would write.
    #[cfg(test)]
    pub(crate) fn insert_raw(&mut self, key: &[u8], value: &[u8]) {
        self.tree.insert(key, value, Counted::No);
    }

    #[cfg(test)]
    pub(super) fn pages_read(&self) -> usize {
        self.tree.pages_read()
    }

    pub fn statistics(&self) -> Statistics {
        self.tree.statistics()
    }
}

//! Applies entries, and publishes the result.

use std::sync::Arc;

use urd_proto::etcdserverpb::{
    AlarmResponse, CompactionRequest, CompactionResponse, DeleteRangeResponse, DowngradeResponse,
    LeaseGrantResponse, LeaseRevokeResponse, MemberAddResponse, MemberPromoteResponse,
    MemberRemoveResponse, MemberUpdateResponse, PutRequest, PutResponse, TxnRequest, TxnResponse,
};

use super::ahead::{self, WrittenKeys};
use super::alarm::{self, Raised};
use super::auth::{self, Caller};
use super::check::check;
use super::command::{Batch, Command};
use super::compaction::{CompactionSlice, Removal};
use super::compressed::{self, Values};
use super::encoding::header;
use super::fault::Fault;
use super::keys::{COMPRESSED_KEY, META_KEY, V2_NUMBERS_KEY};
use super::lease::LeaseChange;
use super::lease_requests::Leases;
use super::members;
use super::meta::Meta;
use super::mirror;
use super::mvcc::{Scratch, Writer, check_put};
use super::view::{Compaction, Parts, State, View};
use super::{txn, v2};
use crate::error::Rejected;
use crate::ids::{Index, LeaseId, PageId, Revision, Term};
use crate::tree::{Checkpoint, Counted, Read, Stamp, Statistics, Tree, Written};

/// The result of a request, equal on every member.
pub type Outcome = Result<Response, Rejected>;

/// The response to a request. Its header has only the revision; the api fills the rest.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compaction(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse),
    /// Only the member that proposed it waits for it.
    LeaseCheckpoints,
    /// Only the member that proposed it waits for it.
    LeaseExpiry,
    Alarm(AlarmResponse),
    MemberAdd(MemberAddResponse),
    MemberRemove(MemberRemoveResponse),
    MemberPromote(MemberPromoteResponse),
    MemberUpdate(MemberUpdateResponse),
    /// Only the member itself waits for it.
    MemberPublish,
    /// No request waits for it.
    ClusterVersion,
    Auth(auth::Response),
    V2(Box<v2::Outcome>),
    /// The number of events. Only the member that proposed it waits for it.
    V2Expiry(u64),
    /// Only the follower of another cluster waits for it.
    Mirror,
    Downgrade(DowngradeResponse),
}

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
    ahead: WrittenKeys,
    /// Number of changes to keys since the store was opened.
    pub(super) changes: u64,
    /// The last entry's changes of leases.
    pub(super) lease_changes: Vec<LeaseChange>,
    /// As in the tree.
    alarms: Raised,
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
            has_compressed: compressed::open(&tree)?,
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

    /// Applies one entry: its requests in order, with one outcome for each. Every entry is applied once and in the log's order.
    /// Readers see the changes after [`Store::publish`].
    pub fn apply(&mut self, index: Index, term: Term, batch: &Batch) -> Vec<Outcome> {
        self.begin_entry(index, term);
        let mut requests = batch.requests();
        let mut outcomes = Vec::with_capacity(batch.len());
        for commands in batch.commands().chunks(ahead::REQUESTS) {
            self.tree.warm(self.ahead.of(commands));
            for (command, caller) in requests.by_ref().take(commands.len()) {
                outcomes.push(self.apply_command(index, command, caller));
            }
        }
        self.end_entry(index, term);
        outcomes
    }

    /// Requests the leaves that the puts of `batch` change from the kernel, so that the disk reads them side by side.
    pub(crate) fn request_leaves(&mut self, batch: &Batch) {
        self.tree.prefetch_each(self.ahead.of(batch.commands()));
    }

    /// Applies the requests of an entry until the store has revision `until`, and skips the rest. Returns whether that revision
    /// is reached.
    pub(crate) fn apply_until(
        &mut self,
        index: Index,
        term: Term,
        batch: &Batch,
        until: Revision,
    ) -> bool {
        self.begin_entry(index, term);
        for (command, caller) in batch.requests() {
            for part in command.revisions() {
                if self.state.meta.revision >= until {
                    break;
                }
                // The request got its response when the entry was applied first.
                drop(self.apply_command(index, &part, caller));
            }
        }
        self.end_entry(index, term);
        self.state.meta.revision >= until
    }

    fn begin_entry(&mut self, index: Index, term: Term) {
        let Meta { applied, term: applied_term, .. } = self.state.meta;
        assert!(index > applied, "entry {index} comes after entry {applied}");
        assert!(term >= applied_term, "entry {index} goes back from term {applied_term} to {term}");
        self.lease_changes.clear();
        self.auth_changes.clear();
    }

    fn end_entry(&mut self, index: Index, term: Term) {
        self.state.meta.applied = index;
        self.state.meta.term = term;
        self.state.meta.check();
    }

    fn apply_command(
        &mut self,
        index: Index,
        command: &Command,
        caller: Option<&Caller>,
    ) -> Outcome {
        if let Some(refusal) = self.alarms.refusal(command) {
            return Err(refusal);
        }
        if self.state.mirror.is_some() && !command.is_allowed_in_migration() {
            return Err(Rejected::Migrating);
        }
        if self.state.auth.is_enabled() {
            auth::permit(&self.state.auth, &self.tree, caller, command)?;
        }
        match command {
            Command::Put(request) => self.put(request, Values::Plain),
            Command::CompressedPut(request) => self.put(request, Values::Marked),
            Command::DeleteRange(request) => {
                self.write(|writer, _| Ok(writer.delete_range(request))).map(Response::DeleteRange)
            }
            Command::Txn(request) => self.txn(request, Values::Plain),
            Command::CompressedTxn(request) => self.txn(request, Values::Marked),
            Command::Compaction(request) => self.compact(request).map(Response::Compaction),
            Command::LeaseGrant(request) => {
                self.lease(index, |leases| leases.grant(request)).map(Response::LeaseGrant)
            }
            Command::LeaseRevoke(request) => {
                self.lease(index, |leases| leases.revoke(request)).map(Response::LeaseRevoke)
            }
            Command::LeaseCheckpoints(request) => self.lease(index, |leases| {
                leases.checkpoint(request);
                Ok(Response::LeaseCheckpoints)
            }),
            Command::LeaseExpiry(request) => {
                // Each lease's keys are deleted in a revision of their own.
                for &id in &request.leases {
                    self.lease(index, |leases| {
                        leases.expire(LeaseId(id), Index(request.as_of));
                        Ok(())
                    })?;
                }
                Ok(Response::LeaseExpiry)
            }
            Command::Alarm(request) => {
                let response = alarm::apply(&mut self.tree, self.state.meta.revision, request);
                self.alarms = Raised::read(&self.tree);
                Ok(Response::Alarm(response))
            }
            Command::MemberAdd(_)
            | Command::MemberRemove(_)
            | Command::MemberPromote(_)
            | Command::MemberUpdate(_)
            | Command::MemberPublish(_)
            | Command::ClusterVersion(_)
            | Command::Downgrade(_) => self.change_members(command),
            Command::Auth(request) => self.change_auth(request).map(Response::Auth),
            Command::Mirror(request) => self.change_mirror(index, request),
            Command::V2(request) => {
                let outcome = v2::apply(&mut self.tree, &mut self.state.v2, request);
                Ok(Response::V2(Box::new(outcome)))
            }
            Command::V2Expiry(request) => {
                Ok(Response::V2Expiry(v2::expire(&mut self.tree, &mut self.state.v2, request)))
            }
        }
    }

    fn lease<T>(
        &mut self,
        index: Index,
        request: impl FnOnce(&mut Leases<'_, '_>) -> Result<T, Rejected>,
    ) -> Result<T, Rejected> {
        let mut changes = std::mem::take(&mut self.lease_changes);
        let result = self.write(|writer, _| request(&mut Leases::new(writer, index, &mut changes)));
        self.lease_changes = changes;
        result
    }

    /// The last entry's changes of leases, in order. The leader's timers follow them.
    pub fn lease_changes(&self) -> &[LeaseChange] {
        &self.lease_changes
    }

    fn put(&mut self, request: &PutRequest, values: Values) -> Outcome {
        let put = self.write_values(values, |writer, meta| {
            check_put(writer.tree(), request, meta.revision)?;
            Ok(writer.put(request))
        });
        put.map(Response::Put)
    }

    fn txn(&mut self, request: &TxnRequest, values: Values) -> Outcome {
        self.write_values(values, |writer, meta| txn::apply(writer, meta, request))
            .map(Response::Txn)
    }

    fn write<T>(
        &mut self,
        request: impl FnOnce(&mut Writer<'_>, &Meta) -> Result<T, Rejected>,
    ) -> Result<T, Rejected> {
        self.write_values(Values::Plain, request)
    }

    /// Notes that the tree may have compressed values.
    pub(super) fn note_compressed(&mut self) {
        if !self.state.has_compressed {
            self.state.has_compressed = true;
            self.tree.insert(COMPRESSED_KEY, &[], Counted::No);
        }
    }

    /// Runs a request that may change keys, and updates the revision.
    fn write_values<T>(
        &mut self,
        values: Values,
        request: impl FnOnce(&mut Writer<'_>, &Meta) -> Result<T, Rejected>,
    ) -> Result<T, Rejected> {
        if values == Values::Marked {
            self.note_compressed();
        }
        let begin = self.state.meta.revision;
        let mut writer = Writer::new(&mut self.tree, &mut self.scratch, begin).with_values(values);
        let result = request(&mut writer, &self.state.meta);
        let revision = writer.revision();
        self.changes += u64::from(writer.changes());
        assert!(result.is_ok() || revision == begin, "a rejected request has changed keys");
        self.state.meta.revision = revision;
        result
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

    /// Sets the position of an empty store in the log.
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

//! The store: opens it, publishes its views, and runs its background work.

use std::sync::Arc;

use urd_base::error::Rejected;
use urd_base::ids::{Index, Revision, Term};
use urd_engine::{Disk, Done, Engine, Failure, Finished, Job, Kind, Reader, Statistics, Wanted};
use urd_proto::etcdserverpb::{CompactionRequest, CompactionResponse};

use super::alarm::Raised;
use super::application::Application;
use super::auth;
use super::check::check;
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

/// The state machine that applies raft entries. Only its owner writes; other threads read its published views.
#[derive(Debug, Default)]
pub struct Store {
    pub(super) engine: Engine,
    /// The state as of the last applied entry.
    pub(super) state: State,
    /// The state that readers see: a copy made by the last [`Store::publish`].
    published: State,
    /// The revision up to which a compaction has begun to remove old versions of keys, so that they may be missing.
    pub(super) started_compaction: Revision,
    /// The compacted revision before and after the last compaction. `None` if there was none since the store was opened.
    compaction: Option<Compaction>,
    pub(super) scratch: Scratch,
    pub(super) application: Application,
    /// The changes of leases that the last applied raft entry has made, in order.
    pub(super) lease_changes: Vec<LeaseChange>,
    /// The logins and token invalidations of the last applied entry.
    pub(super) auth_changes: Vec<auth::Change>,
}

impl Store {
    /// An empty store, at revision 1, before the first entry.
    pub fn new() -> Self {
        Self::of(Engine::new())
    }

    /// Opens the store that `engine` holds. Fails if its tables are damaged, or were written by a newer version.
    pub fn open(engine: Engine) -> Result<Self, Fault> {
        engine.verify_small_tables()?;
        let mut meta = match engine.get(META_KEY) {
            Some(numbers) => Meta::decode(numbers)
                .ok_or_else(|| Fault::new("the store's numbers are not readable"))?,
            None if engine.statistics().records == 0 => return Ok(Self::of(engine)),
            None => return Err(Fault::new("there are records, but not the store's numbers")),
        };
        meta.finished_compaction = removed_until(&engine);
        if meta.finished_compaction > meta.compacted {
            return Err(Fault::new("changes are removed that are not compacted"));
        }
        let state = State {
            meta,
            members: Arc::new(members::open(&engine)?),
            auth: Arc::new(auth::open(&engine)?),
            alarms: Raised::read(&engine),
            v2: v2::Numbers::open(&engine)?,
            mirror: mirror::open(&engine)?.map(Arc::new),
            hold: mirror::Hold::open(&engine)?,
            has_compressed: engine.get(COMPRESSED_KEY).is_some(),
            recent_counts: Arc::default(),
        };
        // Assume that all compacted changes may be gone: the data may come from a member or an etcd that has removed them.
        let started_compaction = meta.compacted;
        let mut store = Self { engine, state, started_compaction, ..Self::default() };
        store.publish_engine();
        Ok(store)
    }

    fn of(engine: Engine) -> Self {
        let mut store = Self { engine, ..Self::default() };
        store.publish_engine();
        store
    }

    /// The changes of leases that the last applied entry has made, in order. The leader's lessor sets its timers by them.
    pub fn lease_changes(&self) -> &[LeaseChange] {
        &self.lease_changes
    }

    /// Records that the store may have compressed values.
    pub(super) fn mark_compressed(&mut self) {
        if !self.state.has_compressed {
            self.state.has_compressed = true;
            self.engine.insert(COMPRESSED_KEY, &[]);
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

    /// Sets the applied index and term of a new store. Its raft log will begin after that entry.
    pub(super) fn begin_at(&mut self, applied: Index, term: Term) {
        assert!(!self.is_applying(), "invariant: the position changes between entries");
        self.state.meta.applied = applied;
        self.state.meta.term = term;
    }

    /// The revision of the last compaction, if the engine has yet to remove the old versions of keys. `None` while a migration is
    /// still copying changes up to that revision.
    pub fn pending_compaction(&self) -> Option<Revision> {
        let Meta { compacted, finished_compaction, .. } = self.state.meta;
        let is_complete =
            !self.is_copying() && self.mirror().is_none_or(|it| it.revision >= compacted.0);
        (finished_compaction != compacted && is_complete).then_some(compacted)
    }

    /// The next background job of the engine. All applied entries must be published.
    pub fn next_job(&mut self, wanted: Wanted) -> Option<Job> {
        self.assert_published();
        debug_assert!(
            wanted
                .compacted
                .is_none_or(|target| target.cast_signed() <= self.state.meta.compacted.0),
            "invariant: only compacted changes are removed"
        );
        self.engine.next_job(wanted)
    }

    /// Begins a checkpoint, even if other background jobs are due. All applied entries must be published.
    pub fn begin_checkpoint(&mut self) -> Job {
        self.assert_published();
        self.engine.begin_checkpoint()
    }

    fn assert_published(&self) {
        let is_published = !self.is_applying() && self.applied() == self.published.meta.applied;
        assert!(is_published, "invariant: a checkpoint has whole entries, and their position");
    }

    /// Installs the result of a background job. [`Engine::finish`] lists the errors.
    pub fn finish_job(&mut self, done: Done) -> Result<Finished, Failure> {
        let finished = self.engine.finish(done);
        self.state.meta.finished_compaction = removed_until(&self.engine);
        self.started_compaction = self.started_compaction.max(self.state.meta.finished_compaction);
        self.state.meta.check();
        finished
    }

    /// Does a part of a compaction on this thread, for a store that is only in memory. True when the compaction is complete.
    pub fn run_compaction(&mut self) -> bool {
        let compacted = self.pending_compaction().map(|revision| revision.0.cast_unsigned());
        if let Some(job) = self.engine.next_job(Wanted { compacted, ..Wanted::default() }) {
            self.finish_job(job.compact()).expect("invariant: the data were checked");
        }
        self.pending_compaction().is_none()
    }

    /// Publishes the store, writes a checkpoint, and does all other background work. For tools.
    pub async fn settle<D: Disk>(&mut self, disk: &D) -> Result<(), Failure> {
        let mut checkpoint = true;
        loop {
            self.publish_engine();
            let compacted = self.pending_compaction().map(|revision| revision.0.cast_unsigned());
            let Some(job) = self.next_job(Wanted { checkpoint, compacted, merges: true }) else {
                return Ok(());
            };
            checkpoint &= job.kind() != Kind::Checkpoint;
            self.finish_job(job.run(disk).await)?;
        }
    }

    /// Publishes the store, and writes a checkpoint. No other checkpoint, and no compaction, may be under way.
    pub async fn write_checkpoint<D: Disk>(&mut self, disk: &D) -> Result<(), Failure> {
        self.publish_engine();
        let job = self.begin_checkpoint();
        self.finish_job(job.run(disk).await).map(drop)
    }

    /// The engine, so that callers can inspect its background jobs.
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Begins a defragmentation (`true`), or cancels it (`false`).
    pub fn set_defragmenting(&mut self, is_so: bool) {
        self.engine.set_defragmenting(is_so);
    }

    /// Makes all applied changes visible to readers.
    pub fn publish(&mut self) -> View {
        self.publish_engine();
        self.view()
    }

    fn publish_engine(&mut self) {
        assert!(!self.is_applying(), "invariant: readers see whole entries");
        if self.is_copying() {
            // Drop the cached key counts of ranges: a migration's initial copy adds keys at past revisions, which outdates them.
            self.state.recent_counts = Arc::default();
        }
        self.engine.insert(META_KEY, &self.state.meta.encode());
        if self.state.v2 != self.published.v2 {
            self.engine.insert(V2_NUMBERS_KEY, &self.state.v2.encode());
        }
        self.engine.publish();
        self.published.clone_from(&self.state);
    }

    /// The state that was published last.
    pub fn view(&self) -> View {
        View::new(Parts {
            snapshot: self.engine.snapshot(),
            state: self.published.clone(),
            started_compaction: self.started_compaction,
            compaction: self.compaction,
        })
    }

    /// The newest revision, published or not.
    pub fn revision(&self) -> Revision {
        self.state.meta.revision
    }

    /// The index of the last applied raft entry; 0 before the first.
    pub fn applied(&self) -> Index {
        self.state.meta.applied
    }

    pub fn term(&self) -> Term {
        self.state.meta.term
    }

    /// Checks the consistency of the published data, and returns the faults found. Takes time proportional to the data's size.
    pub fn check(&self) -> Vec<Fault> {
        check(&self.view())
    }

    /// Inserts an arbitrary table record, so that tests can make a damaged store.
    pub fn insert_raw(&mut self, key: &[u8], value: &[u8]) {
        self.engine.insert(key, value);
    }

    pub fn statistics(&self) -> Statistics {
        self.engine.statistics()
    }
}

/// The revision up to which the engine has removed superseded changes. -1 before its first compaction.
fn removed_until(reader: &Reader) -> Revision {
    Revision(reader.compacted().map_or(-1, u64::cast_signed))
}

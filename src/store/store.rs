//! The store: owns the engine and the decoded state, applies entries, publishes views, and hands
//! out background work.

use std::fmt;
use std::sync::Arc;
use std::task::Poll;

use urd_base::error::Rejected;
use urd_base::ids::{Index, Revision, Term};
use urd_base::limits;
use urd_base::version::Feature;
use urd_engine::{
    AllowedJobs, Checked, Damage, Disk, Engine, EngineError, EngineJob, EngineReader,
    EngineStatistics, JobKind, JobResult, JobStatistics,
};
use urd_proto::etcdserverpb::AlarmType;

use super::apply::{Applier, RequestProgress};
use super::auth::{self, Auth, Caller};
use super::check::check;
use super::command::{Batch, Command};
use super::compactions::Compactions;
use super::entry::EntryProgress;
use super::failure::separate_damage;
use super::fault::StoreFault;
use super::gaps::Gaps;
use super::keys::{META_KEY, V2_NUMBERS_KEY};
use super::lease::{self, LeaseChange};
use super::look_ups::LookUps;
use super::members::Members;
use super::meta::{NOT_COMPACTED, StoreMeta};
use super::migration::{Hold, MigrationRecord};
use super::mvcc::Scratch;
use super::outcome::CommandOutcome;
use super::prefetch::LookUp;
use super::state::StoreState;
use super::v2::{V2Importer, V2Meta};
use super::view::{View, ViewParts};
use super::work::without_pausing;

/// The most changes that etcd makes in its v2 store for a change of the members or of the cluster
/// version.
const ETCD_V2_CHANGES_MAX: u32 = 2;

/// Lets [`Store::apply`] spill changes to files. See [`Engine::next_job_within_write`] for the limits.
pub struct BlockingSpill {
    pub spill_bytes: u64,
    pub runs_max: u64,
    pub run: Box<dyn FnMut(EngineJob) -> JobResult + Send + Sync>,
}

impl fmt::Debug for BlockingSpill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BlockingSpill").finish_non_exhaustive()
    }
}

/// The state machine that applies raft entries. Only its owner writes; other threads read its
/// published views.
#[derive(Debug, Default)]
pub struct Store {
    pub(super) engine: Engine,
    /// The state as of the last applied entry.
    pub(super) state: StoreState,
    /// The state that readers see: a copy made by the last [`Store::publish`].
    published: StoreState,
    pub(super) compactions: Compactions,
    scratch: Scratch,
    /// A long entry that is applied in part.
    paused_entry: Option<Box<EntryProgress>>,
    /// The damage that has interrupted an entry. The store then has a part of that entry, and must
    /// be dropped.
    damage: Option<Box<Damage>>,
    /// The meta record as the engine has it. Replacing a record needs its old value, so keeping it
    /// here means that publishing reads no file and cannot fail.
    stored_meta: Option<StoreMeta>,
    /// The same for v2's record.
    stored_v2: Option<V2Meta>,
    look_ups: LookUps,
    lease_changes: Vec<LeaseChange>,
    auth_changes: Vec<auth::TokenChange>,
    blocking_spill: Option<BlockingSpill>,
}

impl Store {
    /// An empty store, at revision 1, before the first entry.
    pub fn new() -> Self {
        Self::with_empty_engine(Engine::new())
    }

    /// Opens the store that `engine` holds. Fails if its tables are damaged, or were written by a
    /// newer version.
    pub fn open(engine: Engine) -> Result<Self, StoreFault> {
        engine.verify_small_tables()?;
        let mut meta = match engine.get(META_KEY)? {
            Some(record) => StoreMeta::decode(record)
                .ok_or_else(|| StoreFault::new("the store's metadata is not readable"))?,
            None if engine.statistics().records == 0 => return Ok(Self::with_empty_engine(engine)),
            None => return Err(StoreFault::new("the store has records but no metadata")),
        };
        let stored_meta = Some(meta);
        let stored_v2 = engine.get(V2_NUMBERS_KEY)?.and_then(V2Meta::decode);
        // The engine itself knows how far it has removed compacted changes.
        meta.finished_compaction = finished_compaction_of(&engine);
        if meta.finished_compaction > meta.compacted {
            return Err(StoreFault::new("uncompacted changes have been removed"));
        }
        let state = StoreState::open(&engine, meta)?;
        // Assume that all compacted changes may be gone: the data may come from a member or an etcd
        // that has removed them.
        let compactions = Compactions { removal_started: meta.compacted, previous_compacted: None };
        let mut store =
            Self { engine, state, compactions, stored_meta, stored_v2, ..Self::default() };
        store.publish_engine();
        Ok(store)
    }

    /// A new store on an engine without records. Publishes its initial state, so that views can be
    /// taken.
    fn with_empty_engine(engine: Engine) -> Self {
        let mut store = Self { engine, ..Self::default() };
        store.publish_engine();
        store
    }

    /// Applies one entry: its requests in order, with one outcome for each. Every entry is applied
    /// once and in the log's order. Readers see the changes after [`Store::publish`].
    pub fn apply(
        &mut self,
        index: Index,
        term: Term,
        batch: &Batch,
    ) -> Checked<Vec<CommandOutcome>> {
        loop {
            let work = &mut { limits::APPLY_WORK_PER_PASS };
            let outcomes = self.apply_slice(index, term, batch, work)?;
            self.spill_if_due()?;
            if let Poll::Ready(outcomes) = outcomes {
                return Ok(outcomes);
            }
        }
    }

    /// Bounds the memory of [`Store::apply`], for a replay of the log.
    pub fn spill_with(&mut self, spill: BlockingSpill) {
        self.blocking_spill = Some(spill);
    }

    fn spill_if_due(&mut self) -> Checked<()> {
        while let Some(BlockingSpill { spill_bytes, runs_max, run }) = &mut self.blocking_spill
            && let Some(job) = self.engine.next_job_within_write(*spill_bytes, *runs_max)
        {
            let result = run(job);
            let kind = result.kind();
            match (self.finish_job(result), &mut self.blocking_spill) {
                (Ok(_), _) => {}
                (Err(EngineError::Damaged(damage)), _) => return Err(self.remember_damage(damage)),
                (Err(_), Some(spill)) if kind == JobKind::Merge => spill.runs_max = u64::MAX,
                // The changes may still fit in memory. If the error lasts, a checkpoint reports it.
                (Err(_), spill) => *spill = None,
            }
        }
        Ok(())
    }

    /// Applies an entry until the [`work`](super::work) budget is spent. After `Pending`, the next
    /// call must be for the same entry.
    ///
    /// # Errors
    /// A file is damaged. The entry has no outcomes, and every later call fails in the same way.
    pub fn apply_slice(
        &mut self,
        index: Index,
        term: Term,
        batch: &Batch,
        work: &mut usize,
    ) -> Poll<Checked<Vec<CommandOutcome>>> {
        self.check_no_damage()?;
        self.continue_entry(index, term, batch, work).map_err(|damage| self.remember_damage(damage))
    }

    fn check_no_damage(&self) -> Checked<()> {
        self.damage.clone().map_or(Ok(()), Err)
    }

    #[cold]
    fn remember_damage(&mut self, damage: Box<Damage>) -> Box<Damage> {
        self.damage.insert(damage).clone()
    }

    /// Begins to apply an entry, or continues the paused one.
    fn continue_entry(
        &mut self,
        index: Index,
        term: Term,
        batch: &Batch,
        work: &mut usize,
    ) -> Poll<Checked<Vec<CommandOutcome>>> {
        let mut progress = if let Some(paused_entry) = self.paused_entry.take() {
            paused_entry.assert_paused_in(index, batch);
            *paused_entry
        } else {
            self.begin_entry(index, term, batch)?;
            EntryProgress::new(index, batch)
        };
        let outcomes = progress.apply_remaining(&mut self.applier(index, batch), batch, work)?;
        match outcomes {
            Poll::Ready(_) => self.end_entry(index, term),
            Poll::Pending => self.paused_entry = Some(Box::new(progress)),
        }
        outcomes.map(Ok)
    }

    /// Applies an entry's requests up to revision `until`, and returns whether the store has
    /// reached it. This is for point-in-time restores: the rest of the entry is dropped for good,
    /// and the entry counts as applied.
    pub fn apply_until(
        &mut self,
        index: Index,
        term: Term,
        batch: &Batch,
        until: Revision,
    ) -> Checked<bool> {
        self.check_no_damage()?;
        self.replay_until(index, term, batch, until).map_err(|damage| self.remember_damage(damage))
    }

    fn replay_until(
        &mut self,
        index: Index,
        term: Term,
        batch: &Batch,
        until: Revision,
    ) -> Checked<bool> {
        self.begin_entry(index, term, batch)?;
        let mut applier = self.applier(index, batch);
        for (command, caller) in batch.requests() {
            for single_revision_request in command.split_by_revision() {
                if applier.state.gaps.skip_forward(applier.state.meta.revision) >= until {
                    break;
                }
                // The client got its outcome when the entry was first applied, so only damage
                // matters here.
                drop(separate_damage(without_pausing(|work| {
                    applier.apply(
                        &single_revision_request,
                        caller,
                        &mut RequestProgress::default(),
                        work,
                    )
                }))?);
            }
        }
        self.end_entry(index, term);
        Ok(self.gaps().skip_forward(self.revision()) >= until)
    }

    fn begin_entry(&mut self, index: Index, term: Term, batch: &Batch) -> Checked<()> {
        let StoreMeta { applied, term: applied_term, .. } = self.state.meta;
        assert!(!self.is_applying(), "invariant: entry {index} begins after the last has ended");
        assert!(index > applied, "invariant: entry {index} comes after entry {applied}");
        assert!(
            term >= applied_term,
            "invariant: no entry goes back from term {applied_term}, but {index} has term {term}"
        );
        self.lease_changes.clear();
        self.auth_changes.clear();
        // etcd keeps its members and its version in its v2 store, where an entry from its log makes
        // up to two changes. Add as many events that clients cannot see, to keep the v2 index equal
        // to etcd's.
        if let Some(etcd_marker) = batch.etcd_marker() {
            for _ in 0..etcd_marker.v2_changes.min(ETCD_V2_CHANGES_MAX) {
                self.v2_importer().add_invisible_event()?;
            }
        }
        Ok(())
    }

    fn applier(&mut self, index: Index, batch: &Batch) -> Applier<'_> {
        Applier {
            engine: &mut self.engine,
            state: &mut self.state,
            compactions: &mut self.compactions,
            scratch: &mut self.scratch,
            look_ups: &mut self.look_ups,
            lease_changes: &mut self.lease_changes,
            auth_changes: &mut self.auth_changes,
            index,
            is_from_etcd: batch.etcd_marker().is_some(),
        }
    }

    fn end_entry(&mut self, index: Index, term: Term) {
        self.look_ups = LookUps::default();
        self.state.meta.applied = index;
        self.state.meta.term = term;
        self.state.meta.assert_valid();
    }

    /// Accepts index look-ups that other threads have made for the next entry's puts. They save
    /// time, and change no outcome.
    pub fn offer(&mut self, look_ups: Vec<LookUp>) {
        self.look_ups.set_made_in_advance(look_ups);
    }

    /// Whether an entry is applied in part. Until its end the store must not be published,
    /// compacted or replaced. An entry that has met damage never ends.
    pub fn is_applying(&self) -> bool {
        self.paused_entry.is_some() || self.damage.is_some()
    }

    /// Write access to v2's nodes and events, for an import from etcd's files.
    pub fn v2_importer(&mut self) -> V2Importer<'_> {
        V2Importer { engine: &mut self.engine, v2_meta: &mut self.state.v2 }
    }

    /// The logins and token invalidations of the last applied entry, in order.
    pub fn auth_changes(&self) -> &[auth::TokenChange] {
        &self.auth_changes
    }

    /// The changes of leases that the last applied entry has made, in order. The leader's lessor
    /// sets its timers by them.
    pub fn lease_changes(&self) -> &[LeaseChange] {
        &self.lease_changes
    }

    /// Whether there are at least `count` leases, published or not.
    #[inline]
    pub fn has_leases(&self, count: u64) -> Checked<bool> {
        Ok(self.engine.table_records() >= count && lease::count(&self.engine)? >= count)
    }

    /// The revision of the last compaction, if the engine has yet to remove the old versions of
    /// keys. `None` while a migration is still copying changes up to that revision.
    pub fn pending_compaction(&self) -> Option<Revision> {
        let StoreMeta { compacted, finished_compaction, .. } = self.state.meta;
        let has_all_changes = !self.state.is_copying()
            && self.migration_record().is_none_or(|it| it.revision >= compacted.0);
        (finished_compaction != compacted && has_all_changes).then_some(compacted)
    }

    /// The engine's next background job among the `allowed` ones, such as a checkpoint or a
    /// compaction. All applied entries must be published.
    #[inline]
    pub fn next_job(&mut self, allowed: AllowedJobs) -> Option<EngineJob> {
        self.assert_published();
        debug_assert!(
            allowed.compact_until.is_none_or(|target| target <= self.state.meta.compacted),
            "invariant: only compacted changes are removed"
        );
        self.engine.next_job(allowed)
    }

    /// See [`Engine::next_job_within_write`].
    pub fn next_job_within_entry(&mut self, spill_bytes: u64, runs_max: u64) -> Option<EngineJob> {
        self.check_no_damage().ok()?;
        self.engine.next_job_within_write(spill_bytes, runs_max)
    }

    /// Begins a checkpoint, even if other background jobs are due. All applied entries must be
    /// published.
    pub fn begin_checkpoint(&mut self) -> EngineJob {
        self.assert_published();
        self.engine.begin_checkpoint()
    }

    /// Publishing stores the applied index, which a checkpoint needs along with the data.
    fn assert_published(&self) {
        let is_published = !self.is_applying() && self.applied() == self.published.meta.applied;
        assert!(is_published, "invariant: a checkpoint has whole entries, and their last index");
    }

    /// Installs the result of a background job. [`Engine::finish`] lists the errors.
    pub fn finish_job(&mut self, result: JobResult) -> Result<JobStatistics, EngineError> {
        let statistics = self.engine.finish(result);
        // The job may have removed compacted changes.
        self.state.meta.finished_compaction = finished_compaction_of(&self.engine);
        // Watchers and hashes assume that the history is complete after the revision up to which
        // removal has started. So raise that revision at least to the one up to which removal has
        // finished.
        self.compactions.record_removal_started(self.state.meta.finished_compaction);
        self.state.meta.assert_valid();
        statistics
    }

    /// Does a part of a compaction on this thread, for a store that is only in memory. True when
    /// the compaction is complete.
    #[cfg(any(test, feature = "rigs"))]
    pub fn run_compaction(&mut self) -> bool {
        let compact_until = self.pending_compaction();
        if let Some(job) =
            self.engine.next_job(AllowedJobs { compact_until, ..AllowedJobs::default() })
        {
            self.finish_job(job.compact()).expect("invariant: the data were checked");
        }
        self.pending_compaction().is_none()
    }

    /// Publishes the store, writes a checkpoint, and does all other background work. For tools.
    pub async fn run_all_jobs<D: Disk>(&mut self, disk: &D) -> Result<(), EngineError> {
        let mut needs_checkpoint = true;
        loop {
            self.publish_engine();
            let allowed = AllowedJobs {
                checkpoint: needs_checkpoint,
                compact_until: self.pending_compaction(),
                merges: true,
            };
            let Some(job) = self.next_job(allowed) else {
                return Ok(());
            };
            if job.kind() == JobKind::Checkpoint {
                needs_checkpoint = false;
            }
            self.finish_job(job.run(disk).await)?;
        }
    }

    /// Publishes the store, and writes a checkpoint. No other checkpoint, and no compaction, may be
    /// under way.
    pub async fn write_checkpoint<D: Disk>(&mut self, disk: &D) -> Result<(), EngineError> {
        self.publish_engine();
        let job = self.begin_checkpoint();
        self.finish_job(job.run(disk).await).map(drop)
    }

    /// The engine, so that callers can inspect its background jobs.
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Begins a defragmentation (`true`), or cancels it (`false`).
    pub fn set_defragmenting(&mut self, enabled: bool) {
        self.engine.set_defragmenting(enabled);
    }

    /// Makes all applied changes visible to readers.
    pub fn publish(&mut self) -> View {
        self.publish_engine();
        self.view()
    }

    /// Writes the meta records, and makes all applied changes visible to new views.
    fn publish_engine(&mut self) {
        assert!(!self.is_applying(), "invariant: readers see whole entries");
        if self.state.is_copying() {
            // Drop the cached key counts and hashes: a migration's initial copy adds keys at past
            // revisions, which outdates them.
            self.state.range_count_cache = Arc::default();
            self.state.compacted_blocks = Arc::default();
        }
        let old_record = self.stored_meta.replace(self.state.meta).map(|it| it.encode());
        let old_record = old_record.as_ref().map(|it| &it[..]);
        self.engine.set_known(META_KEY, old_record, Some(&self.state.meta.encode()));
        if self.state.v2 != self.published.v2 {
            let old_record = self.stored_v2.replace(self.state.v2).map(|it| it.encode());
            let old_record = old_record.as_ref().map(|it| &it[..]);
            self.engine.set_known(V2_NUMBERS_KEY, old_record, Some(&self.state.v2.encode()));
        }
        if self.members().version().has(Feature::BlockChecksums) {
            self.engine.use_block_checksums();
        }
        self.engine.publish();
        self.published.clone_from(&self.state);
    }

    /// The state that was published last.
    pub fn view(&self) -> View {
        View::new(ViewParts {
            snapshot: self.engine.snapshot(),
            state: self.published.clone(),
            compactions: self.compactions,
        })
    }

    /// The newest revision, published or not.
    pub fn revision(&self) -> Revision {
        self.state.meta.revision
    }

    /// The gaps as of the last applied entry, published or not.
    #[inline]
    pub fn gaps(&self) -> &Gaps {
        &self.state.gaps
    }

    /// The index of the last applied raft entry; 0 before the first.
    pub fn applied(&self) -> Index {
        self.state.meta.applied
    }

    pub fn term(&self) -> Term {
        self.state.meta.term
    }

    /// The members as of the last applied entry, published or not.
    pub fn members(&self) -> &Members {
        &self.state.members
    }

    /// The users and roles as of the last applied entry, published or not.
    pub fn auth(&self) -> &Arc<Auth> {
        &self.state.auth
    }

    /// Checks that `caller` may run `command` as the next entry.
    pub fn permit(
        &self,
        caller: Option<&Caller>,
        command: &Command,
    ) -> Checked<Result<(), Rejected>> {
        if !self.auth().is_enabled() {
            return Ok(Ok(()));
        }
        separate_damage(auth::permit(self.auth(), &self.engine, caller, command))
    }

    /// Whether an alarm of this kind is raised as of the last applied entry.
    pub fn has_alarm(&self, kind: AlarmType) -> bool {
        self.state.alarms.has(kind)
    }

    /// Publishes the store, and returns a copy on which entries can be tried. The copy shares this
    /// store's files, so it must not run jobs.
    pub fn scratch_copy(&mut self) -> Result<Self, StoreFault> {
        self.publish_engine();
        Self::open(self.engine.scratch_copy())
    }

    /// Progress of the migration, as of the last applied entry. `None`: this cluster follows no
    /// other one.
    pub fn migration_record(&self) -> Option<&MigrationRecord> {
        self.state.migration_record.as_deref()
    }

    /// The hold on migrated leases, as of the last applied entry.
    pub fn lease_hold(&self) -> Option<Hold> {
        self.state.hold
    }

    /// Checks the consistency of the published data, and returns the faults found. Takes time
    /// proportional to the data's size.
    pub fn check(&self) -> Vec<StoreFault> {
        check(&self.view())
    }

    /// Inserts an arbitrary table record, so that tests can make a damaged store.
    #[cfg(any(test, feature = "rigs"))]
    pub fn insert_raw(&mut self, key: &[u8], value: &[u8]) -> Checked<()> {
        self.engine.insert(key, value)
    }

    #[inline]
    pub fn statistics(&self) -> EngineStatistics {
        self.engine.statistics()
    }
}

/// The revision up to which the engine has removed superseded changes. -1 before its first
/// compaction.
fn finished_compaction_of(reader: &EngineReader) -> Revision {
    reader.compacted().unwrap_or(NOT_COMPACTED)
}

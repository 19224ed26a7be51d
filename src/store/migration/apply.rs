//! Applies the steps of a migration.
//!
//! Every step is checked before it changes anything: the data come from another program, and a
//! leader may have proposed a step for an older state.

use std::sync::Arc;
use std::task::Poll;

use prost::Message;
use urd_base::error::Rejected;
use urd_base::history::{ClusterHistory, Timeline};
use urd_base::ids::{Index, LeaseId, Revision};
use urd_base::limits::{LEASE_TTL_MAX, NUMBER_MAX};
use urd_engine::{Checked, Engine};

use super::staging::{accept_changes, drop_staged_parts};
use super::{
    Begin, Change, Clear, End, Finish, Hold, Leases, MigratedCompaction, MigrationRecord,
    MigrationRequest, Phase, Release, SetPhase, Source, SourceGaps, SourceSnapshot,
    StandbyFailover, Step, Succession, UnwrittenChanges, checked_revision, next_copy,
};
use crate::auth;
use crate::compactions::Compactions;
use crate::failure::{RequestFailure, separate_damage};
use crate::gaps::{Gap, Gaps};
use crate::history::Identify;
use crate::keys::{self, LEASE_HOLD_KEY, MIGRATION_KEY, SOURCE_KEY};
use crate::lease::{self, Lease, LeaseChange};
use crate::meta::{NOT_COMPACTED, StoreMeta};
use crate::mvcc::{KeyWriter, Scratch};
use crate::old_entries;
use crate::record::KeyRecord;
use crate::state::StoreState;
use crate::table_scan::TableScan;
use crate::value::ValueForm;
use crate::work::{self, spend};

/// Placeholder TTL of a lease that a copied key refers to. The lease must not expire before etcd
/// has reported its real TTL.
const PLACEHOLDER_TTL: i64 = LEASE_TTL_MAX;

/// Applies the steps of a migration. A step may change keys, leases, users, the compacted revision
/// and the history.
pub(crate) struct Migrator<'a> {
    pub(crate) engine: &'a mut Engine,
    pub(crate) state: &'a mut StoreState,
    pub(crate) compactions: &'a mut Compactions,
    pub(crate) scratch: &'a mut Scratch,
    pub(crate) lease_changes: &'a mut Vec<LeaseChange>,
    pub(crate) auth_changes: &'a mut Vec<auth::TokenChange>,
    /// Raft index of the entry that is being applied.
    pub(crate) index: Index,
}

impl Migrator<'_> {
    /// Applies a step until `work` is spent. `unwritten` keeps the changes for the next call.
    pub(crate) fn apply(
        &mut self,
        request: &MigrationRequest,
        unwritten: &mut UnwrittenChanges,
        work: &mut usize,
    ) -> Poll<Result<(), RequestFailure>> {
        // If changes are left, this call continues a paused step, and only writes them.
        if unwritten.len() == 0 {
            spend(work, work::OPERATION_COST);
            self.apply_step(request, unwritten)?;
        }
        self.write_changes(unwritten, work).map_err(RequestFailure::from)
    }

    /// Applies a step, except for its key changes, which it leaves in `unwritten`.
    fn apply_step(
        &mut self,
        request: &MigrationRequest,
        unwritten: &mut UnwrittenChanges,
    ) -> Result<(), RequestFailure> {
        let step = request.step.as_ref().ok_or(Rejected::MigrationMismatch)?;
        let mut migration = match (step, self.migration_record()) {
            // `Release` comes after the migration has ended, when there is no record.
            (Step::Release(request), _) => return self.release_leases(request),
            (Step::Begin(request), _) => self.begin_or_resume(*request)?,
            (_, Some(migration)) if migration.phase() != Phase::Aborted => *migration,
            _ => return Err(Rejected::NotMigrating.into()),
        };
        match step {
            Step::Begin(_) | Step::Release(_) => {}
            Step::Snapshot(request) => self.begin_snapshot(&mut migration, *request)?,
            Step::Changes(request) => {
                let changes = accept_changes(self.engine, self.state, &mut migration, request)?;
                *unwritten = changes.into_iter();
                if migration.phase() != Phase::Copying {
                    next_copy::discard(self.engine, &mut migration)?;
                }
            }
            Step::Copied(_) => self.end_copying(&mut migration)?,
            Step::Leases(request) => copy_leases(self.engine, self.index, request)?,
            Step::Users(request) => {
                auth::replace(self.engine, &mut self.state.auth, self.auth_changes, request)?;
                self.state.auth.follow_version(self.state.members.version());
                migration.has_users |= !old_entries::leaves_users_unmarked(request.is_marked);
            }
            Step::Compaction(request) => self.copy_compaction(&migration, *request)?,
            Step::Clear(request) => {
                self.clear_copy(&mut migration, *request)?;
                next_copy::discard(self.engine, &mut migration)?;
            }
            Step::Stage(request) => {
                if next_copy::stage(self.engine, &mut migration, request)? {
                    self.clear_copy(&mut migration, Clear::ALL)?;
                }
            }
            Step::Install(number) => return self.install(migration, *number, unwritten),
            Step::SetPhase(request) => {
                set_phase(&mut migration, *request)?;
                next_copy::discard(self.engine, &mut migration)?;
            }
            Step::Settled(_) if migration.phase() == Phase::Switching => {
                migration.is_settled = true
            }
            Step::Settled(_) => return Err(Rejected::MigrationMismatch.into()),
            Step::Source(request) => record_source(self.engine, request)?,
            Step::Gaps(request) => self.copy_gaps(&mut migration, request)?,
            Step::SwitchOwner(_) if migration.switch_owner != 0 => {}
            Step::SwitchOwner(owner) => migration.switch_owner = *owner,
            Step::Diverged(divergence) => migration.divergence = *divergence,
            Step::Succession(request) => return self.succeed_source(&mut migration, *request),
            Step::Finish(request) => return self.finish_migration(&migration, *request),
            Step::Failover(request) => return self.fail_over(&mut migration, *request),
        }
        self.store_progress(migration)?;
        Ok(())
    }

    /// If the staged step is rejected, the others are discarded, and the leader copies the source
    /// as at the beginning.
    fn install(
        &mut self,
        mut migration: MigrationRecord,
        number: u32,
        unwritten: &mut UnwrittenChanges,
    ) -> Result<(), RequestFailure> {
        let request = next_copy::take(self.engine, &mut migration, number)?;
        self.store_progress(migration)?;
        let applied = separate_damage(self.apply_step(&request, unwritten))?;
        if applied.is_err() {
            let mut migration = self.migration_record().copied().unwrap_or(migration);
            next_copy::discard(self.engine, &mut migration)?;
            self.store_progress(migration)?;
        }
        Ok(applied?)
    }

    fn migration_record(&self) -> Option<&MigrationRecord> {
        self.state.migration_record.as_deref()
    }

    fn begin_hold(&mut self, migration: &MigrationRecord) -> Checked<()> {
        let MigrationRecord { cluster_id, switch_owner, .. } = *migration;
        let hold = Hold { cluster_id, index: self.index.0, switch_owner };
        self.engine.insert(LEASE_HOLD_KEY, &hold.encode_to_vec())?;
        self.state.hold = Some(hold);
        Ok(())
    }

    fn release_leases(&mut self, request: &Release) -> Result<(), RequestFailure> {
        let hold = self.state.hold.ok_or(Rejected::NotMigrating)?;
        for id in request.leases.iter().copied().map(LeaseId) {
            if let Some(lease) =
                lease::find(self.engine, id)?.filter(|lease| hold.covers(lease.granted))
            {
                // Only leases granted up to the end of the migration are held, so moving the grant
                // to this entry releases the lease.
                lease::insert(self.engine, id, &Lease { granted: self.index, ..lease })?;
                self.lease_changes.push(LeaseChange::Released { id });
            }
        }
        if request.ends_hold {
            self.engine.remove(LEASE_HOLD_KEY)?;
            self.state.hold = None;
            self.lease_changes.push(LeaseChange::HoldEnded);
        }
        Ok(())
    }

    /// Ends the migration, and begins a new timeline unless neither cluster has a history.
    fn succeed_source(
        &mut self,
        migration: &mut MigrationRecord,
        request: Succession,
    ) -> Result<(), RequestFailure> {
        if request.undone_switches.is_some_and(|count| count != migration.undone_switches) {
            return Err(Rejected::MigrationMismatch.into());
        }
        let timeline =
            Timeline::unless_zero(request.timeline).ok_or(Rejected::MigrationMismatch)?;
        let next_history = self.branched_history(timeline, Revision(migration.revision))?;
        match request.end.ok_or(Rejected::MigrationMismatch)? {
            End::Finish(request) => self.finish_migration(migration, request)?,
            End::Failover(request) => self.fail_over(migration, request)?,
        }
        if let Some(next_history) = next_history {
            // `Identify` is a compare-and-swap of the history. Here it expects the stored history,
            // so it always matches.
            let request = Identify::history(self.state.members.history(), &next_history);
            request.apply(self.engine, self.state.members.recorded())?;
            self.state.reload_members(self.engine)?;
        }
        Ok(())
    }

    /// The history in which `timeline` branches off after `copied_revision`: from the source's
    /// history if that is recorded, or else from this cluster's. `None` if neither has one.
    fn branched_history(
        &self,
        timeline: Timeline,
        copied_revision: Revision,
    ) -> Checked<Option<ClusterHistory>> {
        Ok(match Source::read(self.engine)? {
            Some(source) => {
                // This is never `None`: `record_source` stores only a source with a valid history.
                source.history().map(|it| it.branch(timeline, source.index(), copied_revision))
            }
            None => {
                let history = self.state.members.history();
                history.map(|it| it.branch(timeline, self.state.meta.applied, copied_revision))
            }
        })
    }

    /// Ends a migration whose copy is complete.
    fn finish_migration(
        &mut self,
        migration: &MigrationRecord,
        request: Finish,
    ) -> Result<(), RequestFailure> {
        if !migration.is_settled || migration.revision != request.revision {
            return Err(Rejected::MigrationMismatch.into());
        }
        if request.holds_leases {
            self.begin_hold(migration)?;
        }
        self.remove_progress()?;
        Ok(())
    }

    /// Removes the migration's records, which ends it.
    fn remove_progress(&mut self) -> Checked<()> {
        self.engine.remove(SOURCE_KEY)?;
        self.engine.remove(MIGRATION_KEY)?;
        self.state.migration_record = None;
        self.lease_changes.push(LeaseChange::Replaced);
        Ok(())
    }

    /// Ends a migration whose source is lost, maybe with changes that were never copied. Raises the
    /// revision with a gap or a compaction, so that no client keeps a lost change in its cache.
    fn fail_over(
        &mut self,
        migration: &mut MigrationRecord,
        request: StandbyFailover,
    ) -> Result<(), RequestFailure> {
        let is_complete =
            migration.phase() != Phase::Copying && migration.revision == request.revision;
        if !is_complete {
            return Err(Rejected::MigrationMismatch.into());
        }
        let raised_revision =
            checked_revision(request.raised).filter(|it| *it > self.state.meta.revision);
        let raised_revision = raised_revision.ok_or(Rejected::MigrationMismatch)?;
        let gap = Gap::new(self.state.meta.revision, raised_revision);
        self.state.meta.revision = raised_revision;
        // The last part of a staged revision will never arrive.
        drop_staged_parts(self.engine, migration)?;
        next_copy::discard(self.engine, migration)?;
        self.remove_progress()?;
        if request.leaves_gap {
            return Ok(self
                .state
                .gaps
                .closed_with(gap)
                .replace(&mut self.state.gaps, self.engine)?);
        }
        Gaps::default().replace(&mut self.state.gaps, self.engine)?;
        Ok(self.compact_and_cut_off_watchers(raised_revision)?)
    }

    fn copy_gaps(
        &mut self,
        migration: &mut MigrationRecord,
        request: &SourceGaps,
    ) -> Result<(), RequestFailure> {
        let gaps = Gaps::decode(&request.encoded).filter(|_| migration.phase() != Phase::Copying);
        let gaps = gaps.ok_or(Rejected::MigrationMismatch)?;
        let gaps = gaps.fitting(self.engine, &self.state.meta)?;
        for gap in gaps.closed() {
            if gap.after.0 == migration.revision && gap.end.0 <= request.source_revision {
                migration.revision = gap.end.0;
                migration.source_revision = migration.source_revision.max(gap.end.0);
                self.state.meta.revision = self.state.meta.revision.max(gap.end);
            }
        }
        Ok(gaps.replace(&mut self.state.gaps, self.engine)?)
    }

    fn store_progress(&mut self, migration: MigrationRecord) -> Checked<()> {
        if self.migration_record() != Some(&migration) {
            self.engine.insert(MIGRATION_KEY, &migration.encode_to_vec())?;
            self.state.migration_record = Some(Arc::new(migration));
        }
        Ok(())
    }

    /// The record of a new migration, which needs an empty store, or of the running one if it has
    /// the same source.
    fn begin_or_resume(&mut self, request: Begin) -> Result<MigrationRecord, RequestFailure> {
        if let Some(migration) = self.migration_record() {
            let is_same_migration =
                migration.cluster_id == request.cluster_id && migration.phase() != Phase::Aborted;
            return if is_same_migration { Ok(*migration) } else { Err(Rejected::NotEmpty.into()) };
        }
        let mut leases = TableScan::new(self.engine, keys::LEASES_BEGIN, keys::parse_lease_key)?;
        let has_leases = leases.try_next()?.is_some();
        if self.state.meta.revision != StoreMeta::default().revision
            || has_leases
            || self.state.auth.has_changed()
        {
            return Err(Rejected::NotEmpty.into());
        }
        // Clear the history first: even an empty store may have been compacted, and copied changes
        // may precede that revision.
        self.remove_all_keys()?;
        // From now on the source expires the leases, so the leader must reset its timers.
        self.lease_changes.push(LeaseChange::Replaced);
        Ok(MigrationRecord {
            cluster_id: request.cluster_id,
            snapshot_compacted: NOT_COMPACTED.0,
            ..MigrationRecord::default()
        })
    }

    /// Records the revisions of the source's snapshot whose keys are copied next. Fails if they do
    /// not fit the data copied so far.
    fn begin_snapshot(
        &mut self,
        migration: &mut MigrationRecord,
        request: SourceSnapshot,
    ) -> Result<(), Rejected> {
        let SourceSnapshot { revision, compacted } = request;
        let is_valid = super::checked_revision(revision).is_some() && compacted <= revision;
        let is_copying = migration.phase() == Phase::Copying;
        if !is_copying || !is_valid || !migration.can_continue_from(request) {
            return Err(Rejected::MigrationMismatch);
        }
        // Copying ends at `snapshot_revision`, which must not go back if a resumed copy gets an
        // older snapshot, for example from a lagging member of the source.
        migration.snapshot_revision = revision.max(migration.revision);
        migration.snapshot_compacted = compacted;
        migration.source_revision = migration.source_revision.max(revision);
        // An empty store has revision 1.
        if self.state.meta.revision > Revision(migration.revision.max(1)) {
            // The store is ahead only if copied keys were deleted to start over, which resets just
            // `migration.revision`. Advance to the snapshot's revisions, so that watchers
            // that missed changes get a compaction error.
            self.state.meta.revision = self.state.meta.revision.max(Revision(revision));
            self.compact_and_cut_off_watchers(Revision(compacted))?;
        }
        Ok(())
    }

    /// Writes copied key changes with the source's revisions and versions, until the budget `work`
    /// is spent.
    fn write_changes(
        &mut self,
        changes: &mut UnwrittenChanges,
        work: &mut usize,
    ) -> Poll<Checked<()>> {
        while *work > 0
            && let Some(change) = changes.next()
        {
            // Each copied change, put or deletion, is charged like the deletion of a key.
            spend(work, work::DELETED_KEY_COST + change.key.len() + change.value.len());
            let record = if change.is_deletion() { None } else { Some(self.prepare_put(&change)?) };
            let mut writer = KeyWriter::new(self.engine, self.scratch, self.state.meta.revision);
            writer.write_copied(change.id(), &change.key, record.as_ref())?;
        }
        if changes.len() == 0 { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Writes the table records that a copied put needs: its lease, and the flag for compressed
    /// values. Returns the key's record.
    fn prepare_put<'a>(&mut self, change: &'a Change) -> Checked<KeyRecord<'a>> {
        let lease = LeaseId(change.lease);
        // A key may arrive before its lease. A placeholder with the longest TTL stands in until the
        // lease is copied.
        if lease != Lease::NONE && lease::find(self.engine, lease)?.is_none() {
            let placeholder = Lease {
                ttl: PLACEHOLDER_TTL,
                remaining: Lease::NO_CHECKPOINT,
                granted: self.index,
            };
            lease::insert(self.engine, lease, &placeholder)?;
        }
        let value = change.stored_value().expect("invariant: an entry's values were checked");
        if value.form() != ValueForm::Plain {
            self.state.record_has_compressed(self.engine)?;
        }
        Ok(KeyRecord {
            create_revision: Revision(change.create_revision),
            version: change.version,
            lease,
            value,
        })
    }

    fn end_copying(&mut self, migration: &mut MigrationRecord) -> Result<(), Rejected> {
        let is_copying = migration.phase() == Phase::Copying
            && !old_entries::is_within_clear_series(migration.revision);
        if !is_copying || migration.revision > migration.snapshot_revision {
            return Err(Rejected::MigrationMismatch);
        }
        // Advance to the revision of the source's snapshot. The last copied change may be older, if
        // later ones were compacted.
        migration.revision = migration.snapshot_revision;
        self.state.meta.revision = self.state.meta.revision.max(Revision(migration.revision));
        migration.set_phase(Phase::Following);
        // The copy lacks the changes that the source had compacted when it made its snapshot.
        self.compact_and_cut_off_watchers(Revision(migration.snapshot_compacted))
    }

    /// Compacts to `revision`, and at once keeps lagging watchers from reading earlier changes,
    /// since some may be missing. A normal compaction lets watchers read those changes until their
    /// removal begins.
    fn compact_and_cut_off_watchers(&mut self, revision: Revision) -> Result<(), Rejected> {
        self.compactions.record_removal_started(revision);
        self.compact_to(revision)
    }

    /// Repeats a compaction of the source. Fails while its snapshot is being copied, or if that
    /// revision is not copied yet.
    fn copy_compaction(
        &mut self,
        migration: &MigrationRecord,
        request: MigratedCompaction,
    ) -> Result<(), Rejected> {
        if migration.phase() == Phase::Copying || request.revision > migration.revision {
            return Err(Rejected::MigrationMismatch);
        }
        self.compact_to(Revision(request.revision))
    }

    fn compact_to(&mut self, revision: Revision) -> Result<(), Rejected> {
        if revision > self.state.meta.compacted {
            self.compactions.compact(&mut self.state.meta, revision)?;
        }
        Ok(())
    }

    /// Removes the data that a migration has copied.
    fn clear_copy(
        &mut self,
        migration: &mut MigrationRecord,
        request: Clear,
    ) -> Result<(), RequestFailure> {
        if !matches!(migration.phase(), Phase::Copying | Phase::Following) {
            return Err(Rejected::MigrationMismatch.into());
        }
        let unfinished = old_entries::revision_within_clear_series(request.up_to, request.is_last)?;
        drop_staged_parts(self.engine, migration)?;
        self.remove_all_keys()?;
        if unfinished.is_none() {
            self.engine.remove_range(keys::LEASES_BEGIN, keys::LEASES_END)?;
        }
        migration.set_phase(Phase::Copying);
        migration.revision = unfinished.unwrap_or(0);
        Ok(())
    }

    /// Removes all keys with their history and their attachments to leases. The engine then has no
    /// compaction either.
    fn remove_all_keys(&mut self) -> Checked<()> {
        self.engine.clear_keys();
        Gaps::default().replace(&mut self.state.gaps, self.engine)?;
        self.state.meta.finished_compaction = NOT_COMPACTED;
        self.engine.remove_range(keys::ATTACHED_BEGIN, keys::ATTACHED_END)
    }
}

/// Aborts a migration, or moves it between following and switching. `is_settled` is reset, because
/// each switch has to compare with the source again. An abort is final, because `apply_step`
/// refuses all later steps.
fn set_phase(migration: &mut MigrationRecord, request: SetPhase) -> Result<(), Rejected> {
    let is_allowed = match (migration.phase(), request.phase()) {
        (_, Phase::Aborted) => true,
        (from, Phase::Following | Phase::Switching) => {
            matches!(from, Phase::Following | Phase::Switching)
        }
        (_, Phase::Copying) => false,
    };
    if !is_allowed {
        return Err(Rejected::MigrationMismatch);
    }
    migration.phase = request.phase;
    migration.is_settled = false;
    if migration.phase() == Phase::Switching {
        migration.switches += 1;
    } else if migration.switch_owner != 0 {
        migration.undone_switches = migration.undone_switches.wrapping_add(1);
    }
    Ok(())
}

fn record_source(engine: &mut Engine, source: &Source) -> Result<(), RequestFailure> {
    let history = source.history().ok_or(Rejected::MigrationMismatch)?;
    if history.timeline == Timeline::PENDING || source.index().0 > NUMBER_MAX {
        return Err(Rejected::MigrationMismatch.into());
    }
    engine.insert(SOURCE_KEY, &source.encode_to_vec())?;
    Ok(())
}

/// Creates, updates and removes leases as a migration's source has them. New ones count as granted
/// at raft index `index`. A lease that still has keys here stays, until a later request lists it
/// again.
fn copy_leases(engine: &mut Engine, index: Index, request: &Leases) -> Result<(), RequestFailure> {
    let is_valid = |lease: &super::MigratedLease| {
        lease.id != Lease::NONE.0
            && (1..=LEASE_TTL_MAX).contains(&lease.ttl)
            && (0..=lease.ttl).contains(&lease.remaining)
    };
    if !request.set.iter().all(is_valid) {
        return Err(Rejected::MigrationMismatch.into());
    }
    for &super::MigratedLease { id, ttl, remaining } in &request.set {
        let id = LeaseId(id);
        let granted = lease::find(engine, id)?.map_or(index, |lease| lease.granted);
        lease::insert(engine, id, &Lease { ttl, remaining, granted })?;
    }
    for id in request.gone.iter().copied().map(LeaseId) {
        if lease::attached_keys(engine, id)?.try_next()?.is_none() {
            lease::remove(engine, id)?;
        }
    }
    Ok(())
}

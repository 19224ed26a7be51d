//! Restores a store from an archive: imports a base into a new directory, and applies the entries
//! that follow it.

use thiserror::Error;
use urd_archive_settings::UtcTime;
use urd_base::history::{ClusterHistory, Origin};
use urd_base::ids::Revision;
use urd_engine::EngineError;
use urd_store::command::{Batch, BatchBuilder, Command};
use urd_store::migration::{
    self, Finish, MigrationRecord, Phase, Release, SetPhase, Settled, Step,
};
use urd_store::{Checked, Damage, Store, StoreFault};
use urd_upgrade::BaseImport;
use urd_wal::disk::Disk;

use super::catalogue::{
    ArchiveFile, ArchiveFileKind, Moment, NotArchived, RestoreFiles, RestoreTarget, UNNAMED,
};
use super::choice::choose;
use super::file::{ArchiveFileError, ArchiveOwner, ArchivedEntry, UNKNOWN_REVISION};
use super::input::{ArchiveReader, LogReader};
use super::times::ClockEvidence;
use super::{ArchiveSource, entry_hash, output};

/// Why nothing was restored.
#[derive(Debug, Error)]
pub enum RestoreError {
    #[error(transparent)]
    NotArchived(#[from] NotArchived),
    #[error(transparent)]
    File(#[from] ArchiveFileError),
    /// The base snapshot is damaged, or the files of the restored store cannot be written.
    #[error(transparent)]
    Storage(#[from] EngineError),
    #[error("the base is not a valid store snapshot: {0}")]
    Store(#[from] StoreFault),
    /// The requested state is incomplete, because a migration was still copying the data.
    #[error(
        "at {0} the cluster was copying data from etcd, and the copy was incomplete: choose a later revision or time"
    )]
    Migrating(UtcTime),
    #[error(
        "this timeline was recovered at revision {recovered}, and has skipped revision {lost}: choose the former timeline, or another revision"
    )]
    Lost { lost: Revision, recovered: Revision },
}

pub struct Restored<D: Disk> {
    /// The restored store. After `restore`, its view includes all restored entries.
    pub store: Store,
    /// The store's directory.
    disk: D,
    pub moment: Moment,
    /// The cluster that wrote the archive.
    pub owner: ArchiveOwner,
}

/// The files that restore `target` from the chosen timeline.
pub fn plan(archive: &ArchiveSource, target: RestoreTarget) -> Result<RestoreFiles, RestoreError> {
    // A log that cannot be read is reported by the restore, if that needs it.
    let time_before_jump = |log: &ArchiveFile| {
        let (source, _) = archive.open_reader(log).ok()?;
        LogReader::new(source, log).and_then(LogReader::time_before_jump).ok()?
    };
    let clocks = ClockEvidence { now: archive.listed_at, time_before_jump: &time_before_jump };
    Ok(archive.choice()?.plan(target, archive.newest_at_shutdown(), &clocks)?)
}

/// Checks that the archive has all files needed to restore its newest state. If it is a local
/// directory, also checks that no file is truncated. Does not verify the files' contents.
pub fn check_files(archive: &ArchiveSource) -> Result<(), RestoreError> {
    if archive.directory().is_some() {
        check_lengths(archive)?;
    }
    // An empty archive lacks no file.
    if archive.catalogue().files().next().is_none() {
        return Ok(());
    }
    // An archive that cannot be restored yet is no error while a base snapshot is being written.
    // That snapshot may also have been completed just now, so list the archive again before
    // failing.
    match (check_newest(archive), archive.directory()) {
        (Err(_), Some(directory)) if output::has_base_draft(directory) => Ok(()),
        (Err(_), Some(directory)) => check_newest(
            &ArchiveSource::open(directory, None)?.with_timeline(archive.timeline.clone()),
        ),
        (checked, _) => checked,
    }
}

/// Passes if there is no single newest state, because the archive is empty or the user has to
/// choose a timeline.
fn check_newest(archive: &ArchiveSource) -> Result<(), RestoreError> {
    if archive.timeline.is_none() && choose(archive.catalogue(), None).is_err() {
        return Ok(());
    }
    let files = plan(archive, RestoreTarget::Newest)?;
    Ok(files.iter().try_for_each(|file| archive.check_readable(file))?)
}

/// Checks that no file is truncated.
fn check_lengths(archive: &ArchiveSource) -> Result<(), RestoreError> {
    for file in archive.catalogue().files() {
        let checked = archive.open_reader(file).and_then(|(mut reader, _)| match file.kind {
            ArchiveFileKind::Log => LogReader::new(reader, file).map(drop),
            ArchiveFileKind::Base => reader.check_chunk_lengths(),
        });
        match checked {
            // Skip a file that is gone: the running member has removed it as expired since the
            // listing.
            Err(error) if error.is_not_found() => {}
            checked => checked?,
        }
    }
    Ok(())
}

/// Restores the store as of `target` into the empty directory `disk`. The data keeps its origin,
/// and begins a new timeline. The caller must write a checkpoint to make the store durable.
pub async fn restore<D: Disk>(
    archive: &ArchiveSource,
    target: RestoreTarget,
    disk: D,
) -> Result<Restored<D>, RestoreError> {
    let mut restored = replay(archive, target, disk).await?;
    // Data from etcd or from an earlier release has no history yet.
    if restored.store.members().history().is_none() {
        // All members that are restored from this cluster's archives must get the same origin.
        let origin = Origin::from_random(entry_hash::hash([restored.owner.cluster.0]));
        restored.store.restore_history(&ClusterHistory::new(origin, UNNAMED))?;
    }
    restored.store.branch_off()?;
    // If the cluster was migrating from etcd at `target`, the store would go on refusing writes.
    restored.end_migration()?;
    restored.store.publish();
    Ok(restored)
}

/// Builds in the empty directory `disk` exactly the store that the cluster had at `target`.
pub async fn replay<D: Disk>(
    archive: &ArchiveSource,
    target: RestoreTarget,
    disk: D,
) -> Result<Restored<D>, RestoreError> {
    let files = plan(archive, target)?;
    let mut restored = Restored::from_base(archive, &files.base, disk).await?;
    restored.apply_logs(archive, &files, target, |_, _| Ok(true)).await?;
    if let RestoreTarget::Revision(lost) = target
        && let Some(gap) = restored.store.gaps().losing(lost).filter(|gap| gap.skips(lost))
    {
        return Err(RestoreError::Lost { lost, recovered: gap.after });
    }
    restored.store.publish();
    Ok(restored)
}

impl<D: Disk> Restored<D> {
    /// Imports `base` into the empty directory `disk`.
    pub(super) async fn from_base(
        archive: &ArchiveSource,
        base: &ArchiveFile,
        disk: D,
    ) -> Result<Self, RestoreError> {
        let (mut reader, owner) = archive.open_reader(base)?;
        let mut import = BaseImport::new(disk.clone());
        let name_damaged_file = |reader: &ArchiveReader, failure| match failure {
            EngineError::Refused(what) => RestoreError::File(reader.damaged(what)),
            failure => failure.into(),
        };
        while let Some(chunk) = reader.next_chunk()? {
            import = import.write(&chunk).await.map_err(|it| name_damaged_file(&reader, it))?;
        }
        let imported = import.finish().await.map_err(|it| name_damaged_file(&reader, it))?;
        let store = Store::open(imported.install().await?)?;
        if store.applied() != base.end.index {
            return Err(reader.damaged("its state does not match its file name").into());
        }
        Ok(Self { store, disk, moment: base.end, owner })
    }

    /// Replays archived log files up to the restore's `target`. After each entry, calls
    /// `should_continue` with the store and the entry's time, and stops early if it returns false.
    pub(super) async fn apply_logs(
        &mut self,
        archive: &ArchiveSource,
        files: &RestoreFiles,
        target: RestoreTarget,
        mut should_continue: impl FnMut(&Store, UtcTime) -> Checked<bool>,
    ) -> Result<(), RestoreError> {
        let target_revision = match target {
            RestoreTarget::Revision(revision) => revision,
            RestoreTarget::Newest | RestoreTarget::Time(_) => Revision(i64::MAX),
        };
        for log in &files.logs {
            let mut reader = self.open_log(archive, log)?;
            while let Some(record) = reader.next_record()? {
                // The first log may begin before the base snapshot's last entry.
                if record.moment.index <= self.store.applied() {
                    continue;
                }
                if matches!(target, RestoreTarget::Time(time) if record.moment.time > time)
                    && record.moment.index > files.certain_until
                {
                    return Ok(());
                }
                let has_reached_target = self.apply(&record, target_revision, &reader.source)?;
                if !should_continue(&self.store, record.moment.time)? || has_reached_target {
                    return Ok(());
                }
                if self.store.engine().is_write_buffer_full() {
                    self.store.run_all_jobs(&self.disk).await?;
                }
            }
        }
        Ok(())
    }

    fn open_log(
        &self,
        archive: &ArchiveSource,
        log: &ArchiveFile,
    ) -> Result<LogReader, ArchiveFileError> {
        let (source, owner) = archive.open_reader(log)?;
        let reader = LogReader::new(source, log)?;
        if owner != self.owner {
            return Err(reader.source.damaged("it belongs to a different member than the base"));
        }
        Ok(reader)
    }

    /// Replays an archived entry's requests, but stops at `target_revision`. Returns true if that
    /// revision is reached. An invalid entry is reported as damage of `file`, from which it was
    /// read.
    fn apply(
        &mut self,
        record: &ArchivedEntry,
        target_revision: Revision,
        file: &ArchiveReader,
    ) -> Result<bool, RestoreError> {
        let ArchivedEntry { moment, term, batch, .. } = record;
        let index = moment.index;
        let damaged = |what: String| RestoreError::File(file.damaged(what));
        if index != self.store.applied().next() || *term < self.store.term() {
            return Err(damaged(format!(
                "entry {index} of term {term} does not follow the previous entry"
            )));
        }
        let batch = Batch::decode(batch.clone())
            .map_err(|error| damaged(format!("entry {index}: {error}")))?;
        let revision_before = self.store.revision();
        let has_reached_target = self.store.apply_until(index, *term, &batch, target_revision)?;
        let revision = self.store.revision();
        if !has_reached_target && moment.revision != UNKNOWN_REVISION && revision != moment.revision
        {
            return Err(damaged(format!(
                "entry {index} leads to revision {revision}, not {}",
                moment.revision
            )));
        }
        // Date the restored state by this entry, unless the target revision was reached before any
        // of the entry's key changes.
        let time = if has_reached_target && revision == revision_before {
            self.moment.time
        } else {
            moment.time
        };
        self.moment = Moment { revision, time, ..*moment };
        Ok(has_reached_target)
    }

    /// Ends a migration from etcd that is under way in the restored state, so that the store takes
    /// writes and its leases expire. Fails if the first copy of etcd's data was incomplete.
    fn end_migration(&mut self) -> Result<(), RestoreError> {
        // The migration's remaining steps are applied as one more entry.
        let steps = match (self.store.migration_record(), self.store.lease_hold()) {
            (Some(&MigrationRecord { revision, .. }), _) => vec![
                Step::SetPhase(SetPhase { phase: Phase::Switching.into() }),
                // Declares that compactions, leases and users are copied completely, which `Finish`
                // requires.
                Step::Settled(Settled {}),
                Step::Finish(Finish { revision, holds_leases: false }),
            ],
            // The migration has ended, but a hold still keeps the leases that came from etcd from
            // expiring.
            (None, Some(_)) => vec![Step::Release(Release { leases: Vec::new(), ends_hold: true })],
            (None, None) => return Ok(()),
        };
        let mut builder = BatchBuilder::default();
        for step in steps {
            builder.append_command(&Command::Migration(migration::MigrationRequest {
                step: Some(step),
            }));
        }
        let batch = Batch::decode(builder.finish()).expect("invariant: it was built here");
        self.store.apply(self.store.applied().next(), self.store.term(), &batch)?;
        if self.store.migration_record().is_some() {
            return Err(RestoreError::Migrating(self.moment.time));
        }
        Ok(())
    }
}

impl From<Box<Damage>> for RestoreError {
    fn from(damage: Box<Damage>) -> Self {
        Self::Storage(damage.into())
    }
}

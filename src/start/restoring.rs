//! `--restore-from`: a first start makes its data from an archive or from a snapshot.
//! Otherwise it refuses to begin without the data that its own archive has.

use std::error::Error;
use std::path::Path;

use futures_lite::future::block_on;
use urd_base::ids::Index;
use urd_config::archive::{Destination, Restore};
use urd_config::{ClusterState, Config};
use urd_formats::archive::catalogue::{self, NotArchived, RestorePriority, Series};
use urd_formats::archive::{ArchiveSource, UtcTime, restore};
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::{self, EtcdFileError, history, snapshot};
use urd_store::Store;
use urd_wal::disk::plain::PlainDisk;

use crate::admission_io::session;
use crate::context::StartContext;
use crate::data_dir::io_error;
use crate::error::RunError;
use crate::new_member::{NewMember, NewMemberError, NewMemberTarget};
use crate::resolver::CachingResolver;
use crate::{bootstrap, discovery};

/// The text that failed health probes show while `--restore-from` is at work.
pub const STATUS: &str = "the member restores its data from an archive";

/// The opened backup of `--restore-from`.
enum Backup {
    Archive(Box<ArchiveSource>),
    Snapshot(Box<Database>),
}

/// The archive that this member writes to.
struct OwnArchive {
    location: String,
    must_be_readable: bool,
}

impl OwnArchive {
    /// `None` also if its directory does not exist yet.
    fn of(config: &Config) -> Option<Self> {
        let destination = &config.archive.as_ref()?.destination;
        let is_missing = |path: &Path| path.try_exists().is_ok_and(|exists| !exists);
        if matches!(destination, Destination::Directory(path) if is_missing(path)) {
            return None;
        }
        let must_be_readable = config.unattended.requires_empty_archive;
        Some(Self { location: destination.to_string(), must_be_readable })
    }

    /// The error is the text of a refusal.
    fn list(&self) -> Result<ArchiveSource, String> {
        ArchiveSource::open(Path::new(&self.location), None).map_err(|error| {
            format!(
                "cannot tell whether there is a backup: {error}. Make the archive readable, or \
                 correct its location"
            )
        })
    }
}

/// Restores the data directory from `--restore-from`, unless the cluster runs already. An error
/// leaves no files.
pub fn run(config: &Config, start: StartContext<'_>) -> Result<(), RunError> {
    let stop = start.stop;
    let Some(restore) = config.restore.clone() else { return Ok(()) };
    // List the archive first, and then ask the peers whether the cluster already runs. If it does
    // not, the listing cannot contain files that the restored cluster has uploaded.
    let thread_restore = restore.clone();
    let own_archive = OwnArchive::of(config);
    let backup = stop.run_on_thread(move || open_backup(&thread_restore, own_archive.as_ref()))?;
    if joins_running_cluster(config, start)? {
        tracing::info!(
            "ignoring --restore-from: the cluster is running, and this member will get its data \
             from the others"
        );
        return Ok(());
    }
    // A backup that cannot be opened is an error only now: a member that joins does not need it.
    let backup = backup?;
    let resolver = CachingResolver::new(stop);
    config.validate_first_start(|urls, others| resolver.are_same(urls, others))?;
    let target = NewMemberTarget {
        data_dir: config.data_dir.clone(),
        wal_dir: config.wal_dir.clone(),
        identity: bootstrap::of_new_cluster(config),
    };
    tracing::info!("restoring the data of --restore-from");
    let work = move || {
        let member = NewMember::begin(target)?;
        let store = match backup {
            Backup::Archive(source) => from_archive(&member, &source, &restore)?,
            Backup::Snapshot(database) => from_snapshot(&member, &database, &restore.location)?,
        };
        let revision = store.view().revision();
        member.finish(store)?;
        tracing::info!(%revision, "restored the data");
        Ok(())
    };
    stop.run_on_thread(work)?
}

/// Refuses to begin an empty cluster unless the archive is known to have no backup. Call it if the
/// data directory is empty. A member that has restarted itself for a repair (`had_opened_data`), or
/// that joins a running cluster, begins no cluster and passes. Returns whether it has passed only
/// because the cluster runs.
pub fn require_empty_archive(config: &Config, start: StartContext<'_>) -> Result<bool, RunError> {
    let Some(archive) = OwnArchive::of(config) else { return Ok(false) };
    if !archive.must_be_readable || start.restarter.had_opened_data() {
        return Ok(false);
    }
    let location = archive.location.clone();
    let find_refusal = move || match archive.list() {
        Ok(source) if source.catalogue().series().is_empty() => None,
        Ok(_) => Some(format!(
            "{location} has a backup, and no member has data. If the data directory is on a volume \
             that is not mounted, mount it. If other members have data, start them first. Otherwise \
             restore the backup with --restore-from (the chart's value `restore`), or start an \
             empty cluster with another prefix or directory"
        )),
        Err(reason) => Some(reason),
    };
    // Another thread lists the archive, so that a signal can end the start meanwhile.
    let Some(reason) = start.stop.run_on_thread(find_refusal)? else { return Ok(false) };
    let resolver = CachingResolver::new(start.stop);
    let config = &discovery::with_discovered_cluster(config, &resolver, start.stop)?;
    if joins_running_cluster(config, start)? {
        Ok(true)
    } else {
        Err(RunError::ArchiveNotEmpty(reason))
    }
}

fn joins_running_cluster(config: &Config, start: StartContext<'_>) -> Result<bool, RunError> {
    Ok(config.initial_cluster_state == ClusterState::Existing
        || session::is_cluster_running(config, start)?)
}

fn restore_error(error: impl Error) -> RunError {
    RunError::Restore(error.to_string())
}

impl From<NewMemberError> for RunError {
    fn from(error: NewMemberError) -> Self {
        restore_error(error)
    }
}

/// Opens the backup of `--restore-from`: a file is a snapshot, and any other place an archive.
fn open_backup(restore: &Restore, own_archive: Option<&OwnArchive>) -> Result<Backup, RunError> {
    let Restore { location, identity: decryption_identity, timeline, target } = restore;
    if !Path::new(location).is_file() {
        let source = ArchiveSource::open(Path::new(location), decryption_identity.as_deref())
            .map_err(restore_error)?;
        return Ok(Backup::Archive(Box::new(source.with_timeline(timeline.clone()))));
    }
    if decryption_identity.is_some() || *target != catalogue::RestoreTarget::Newest {
        return Err(RunError::Restore(format!(
            "{location} is a snapshot: --restore-identity and --restore-to need an archive. Leave them out to \
             restore the snapshot"
        )));
    }
    let database = Database::open(Path::new(location));
    let database = database.map_err(|error| RunError::Restore(format!("{location}: {error}")))?;
    if let Some(archive) = own_archive {
        refuse_superseded_snapshot(&database, restore, archive)?;
    }
    Ok(Backup::Snapshot(Box::new(database)))
}

fn from_archive(
    member: &NewMember,
    source: &ArchiveSource,
    wanted: &Restore,
) -> Result<Store, RunError> {
    let location = &wanted.location;
    if let catalogue::RestoreTarget::Time(time) = wanted.target
        && time > UtcTime::now()
    {
        return Err(RunError::Restore(format!(
            "--restore-to {time} lies in the future: omit the flag to restore the newest state"
        )));
    }
    // An archive may have several timelines, as after an earlier restore. This only logs which one
    // is taken: `restore` below chooses again, and reports any error.
    if let Ok(choice) = source.choice() {
        tracing::info!(timeline = %choice.series.id(), "chose a timeline of the archive");
        for skipped in &choice.skipped {
            tracing::warn!("{skipped}");
        }
    }
    let disk = PlainDisk::open(&member.engine_dir());
    let disk = disk.map_err(|source| io_error("open", &member.engine_dir(), source))?;
    let restored = block_on(restore::restore(source, wanted.target, disk));
    // The errors' texts are written for `urdutl restore`, so add the advice that fits a server's
    // flags.
    let restored = restored.map_err(|error| match error {
        restore::RestoreError::NotArchived(error @ NotArchived::Incomplete { .. }) => {
            RunError::Restore(format!(
                "{location}: {error}, a flag of `urdutl restore`. Here it is --restore-to"
            ))
        }
        restore::RestoreError::NotArchived(error @ NotArchived::Nothing) => {
            RunError::Restore(format!(
                "{location}: {error}. A cluster that begins empty must start without this flag"
            ))
        }
        restore::RestoreError::NotArchived(error) => {
            RunError::Restore(format!("{location}: {error}"))
        }
        error => restore_error(error),
    })?;
    refuse_repetition(source, wanted, restored.moment.index, &restored.store)?;
    tracing::info!(time = %restored.moment.time, "read the archive");
    Ok(restored.store)
}

/// Fails if clients have written to a cluster that was restored to the same entry. `--restore-to`
/// is then presumably left over from that restore, and would discard their writes.
fn refuse_repetition(
    source: &ArchiveSource,
    wanted: &Restore,
    index: Index,
    store: &Store,
) -> Result<(), RunError> {
    if wanted.target == catalogue::RestoreTarget::Newest {
        return Ok(());
    }
    let planned = restore::plan(source, wanted.target).map_err(restore_error)?.base.series;
    // A restored cluster keeps its revision until its first write, so its own series may be the one
    // that has the target.
    let gaps = store.gaps();
    let is_at_recovery =
        gaps.is_open() || gaps.closed().last().is_some_and(|gap| store.revision() <= gap.end);
    let is_earlier_restore = |series: &&Series| {
        let Some(descent) = series.descent() else { return false };
        let branches_here =
            descent.parent == Some(planned.timeline) && descent.branch_index == index;
        let begins_here = is_at_recovery && series.id() == planned;
        series.newest().restore_priority == RestorePriority::Used && (branches_here || begins_here)
    };
    require_consent(
        source.catalogue().series().into_iter().rfind(is_earlier_restore),
        wanted,
        "a cluster has been restored to this moment before",
        "remove --restore-to",
    )
}

/// Fails if the newest data in the member's archive are of a cluster that is not the snapshot's,
/// nor one that it descends from. That cluster has presumably been restored from this snapshot. The
/// archive cannot prove it, because a snapshot of etcd has no timeline to branch from.
fn refuse_superseded_snapshot(
    database: &Database,
    wanted: &Restore,
    archive: &OwnArchive,
) -> Result<(), RunError> {
    let source = match archive.list() {
        Ok(source) => source,
        Err(reason) if archive.must_be_readable => {
            return Err(RunError::Restore(format!(
                "{reason}, or set --require-empty-archive=false"
            )));
        }
        Err(_) => return Ok(()),
    };
    // The restore itself reports a damaged snapshot.
    let Ok(taken) = history::Taken::read(database) else { return Ok(()) };
    let has_timeline = |timeline| {
        taken.as_ref().is_some_and(|history::Taken { history, .. }| {
            history.timeline == timeline || history.branches.iter().any(|it| it.parent == timeline)
        })
    };
    let is_used = |series: &&Series| series.newest().restore_priority == RestorePriority::Used;
    let newest = source.catalogue().series().into_iter().rfind(is_used);
    require_consent(
        newest.filter(|series| !has_timeline(series.id().timeline)),
        wanted,
        &format!("{} has another cluster than that of the snapshot", archive.location),
        "set --restore-from to that archive",
    )
}

/// Fails if the restore would discard the writes in the series `discarded`, unless
/// `--restore-timeline` names it. That permits only one restore, which starts a newer timeline.
fn require_consent(
    discarded: Option<&Series>,
    wanted: &Restore,
    reason: &str,
    remedy: &str,
) -> Result<(), RunError> {
    let Some(timeline) = discarded.map(|series| series.id().timeline) else { return Ok(()) };
    if wanted.timeline.as_ref().is_some_and(|name| name.starts_with(&timeline.to_string())) {
        return Ok(());
    }
    Err(RunError::Restore(format!(
        "{reason}, and its later writes would be lost. To keep them, {remedy} (in the chart, set \
         restore=newest). To discard them, set --restore-timeline={timeline} for this start (in the \
         chart's extraArgs)"
    )))
}

/// `file` is only used in errors.
fn from_snapshot(member: &NewMember, database: &Database, file: &str) -> Result<Store, RunError> {
    let file_error = |error: EtcdFileError| RunError::Restore(format!("{file}: {error}"));
    if !snapshot::has_hash(database) {
        return Err(file_error(EtcdFileError::NoHash));
    }
    snapshot::verify(database).map_err(file_error)?;
    let revision_bump = 0;
    let mut store = member.build(|checkpoint_if_full| {
        etcd::restore::build(database, revision_bump, checkpoint_if_full).map_err(file_error)
    })?;
    // If Urd took the snapshot, record where the restored data branch off from their cluster's
    // history.
    history::restore(database, &mut store).map_err(file_error)?;
    Ok(store)
}

//! `--restore-from`: a first start makes its data from the newest state of an archive.

use std::path::Path;
use std::time::Duration;

use futures_lite::future::block_on;
use urd_config::{ClusterState, Config};
use urd_formats::archive::catalogue::NotArchived;
use urd_formats::archive::{Source, catalogue, restore};
use urd_wal::disk::plain::PlainDisk;

use super::bootstrap;
use super::new_member::{NewMember, Target};
use super::resolver::Resolver;
use crate::server::admission::session::{self, Start};
use crate::server::data_dir::io_error;
use crate::server::error::RunError;

/// The text that failed health probes show while `--restore-from` is at work.
pub const STATUS: &str = "the member restores its data from an archive";
const PATIENCE: Duration = Duration::from_secs(365 * 24 * 3600);

/// Restores the data directory from `--restore-from`, unless the cluster runs already. An error leaves no files.
pub fn run(config: &Config, start: Start<'_>) -> Result<(), RunError> {
    let stop = start.stop;
    let Some(restore) = config.restore.clone() else { return Ok(()) };
    let failed = |error: &dyn std::error::Error| RunError::Restore(error.to_string());
    let place = restore.place.clone();
    // List the archive first, and then ask the peers whether the cluster already runs. If it does not, the listing cannot contain
    // files that the restored cluster has uploaded.
    let open = move || {
        let source = Source::open(Path::new(&restore.place), restore.identity.as_deref());
        source.map(|source| source.with_timeline(restore.timeline))
    };
    let source = stop.unless_set(PATIENCE, open)?.ok_or(RunError::Stopped)?;
    if config.initial_cluster_state == ClusterState::Existing
        || session::cluster_runs(config, start)?
    {
        tracing::info!("ignoring --restore-from: the cluster runs, and this member gets its data");
        return Ok(());
    }
    let (source, resolver) = (source.map_err(|error| failed(&error))?, Resolver::new(stop));
    config.validate_first_start(|urls, others| resolver.are_same(urls, others))?;
    let (data_dir, wal_dir) = (config.data_dir.clone(), config.wal_dir.clone());
    let target = Target { data_dir, wal_dir, identity: bootstrap::of_new_cluster(config) };
    tracing::info!("restoring the newest state of --restore-from");
    if let Ok(choice) = source.choice() {
        tracing::info!(timeline = %choice.series.id(), "chose a timeline of the archive");
        choice.skipped.iter().for_each(|skipped| tracing::warn!("{skipped}"));
    }
    let work = move || {
        let member = NewMember::begin(target).map_err(|error| failed(&error))?;
        let disk = PlainDisk::open(&member.tree_dir());
        let disk = disk.map_err(|source| io_error("open", &member.tree_dir(), source))?;
        let restored = block_on(restore::restore(&source, catalogue::Target::Newest, disk));
        let restored = restored.map_err(|error| match error {
            restore::RestoreError::NotArchived(error @ NotArchived::Incomplete { .. }) => {
                RunError::Restore(format!("{place}: {error}, a flag of `urdutl restore`"))
            }
            restore::RestoreError::NotArchived(error @ NotArchived::NeedsName { .. }) => {
                RunError::Restore(format!("{place}: {error}"))
            }
            restore::RestoreError::NotArchived(error) => RunError::Restore(format!(
                "{place}: {error}. A cluster that begins empty must start without this flag"
            )),
            error => failed(&error),
        })?;
        let catalogue::Moment { revision, time, .. } = restored.moment;
        member.finish(restored.store).map_err(|error| failed(&error))?;
        tracing::info!(%revision, %time, "restored the data");
        Ok(())
    };
    stop.unless_set(PATIENCE, work)?.unwrap_or(Err(RunError::Stopped))
}

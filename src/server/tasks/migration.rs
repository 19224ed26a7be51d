//! Takes part in the migration of `--migrate-from`.
//!
//! A migration begins in an empty cluster, and its progress is in the store until it is finished.
//! When it begins, each member creates the file `migrated`, which lets the member start with the
//! flag afterwards. Data without this file are not from a migration, and a start with the flag is
//! refused.

use std::fs;
use std::path::Path;
use std::rc::Rc;

use urd_api::migration::{Migration, is_empty};
use urd_api::v3;
use urd_base::files::sync_path;
use urd_runtime as runtime;
use urd_shard::ServerShard;
use urd_start::RunError;
use urd_start::data_dir::MIGRATED;
use urd_store::migration::Phase;
use urd_store::{Checked, View};

use crate::tasks::replicator;

/// Checks whether the member's data permit a migration, and starts or continues it.
///
/// # Errors
/// The data are not from a migration, or the marker file `migrated` cannot be written.
pub fn begin(shard: &Rc<ServerShard>, view: &View, state_dir: &Path) -> Result<(), RunError> {
    let migration = &shard.host().shared.migration;
    check_and_mark(migration, view, state_dir)?;
    // The hold on etcd's leases outlasts the migration.
    if let Some(client) = migration.client()
        && (migration.is_on() || view.lease_hold().is_some())
    {
        let replication = replicator::run(Rc::clone(shard), client.clone(), state_dir.to_owned());
        runtime::spawn_local(replication).detach();
        runtime::spawn_local(v3::migration::guard(Rc::clone(shard))).detach();
    }
    Ok(())
}

/// Refuses `--migrate-from` on data that are not from a migration, and marks an empty member as the
/// target of one. Warns if the flag is missing during a migration, or is left after it.
fn check_and_mark(migration: &Migration, view: &View, state_dir: &Path) -> Result<(), RunError> {
    migration.update_progress(view);
    if let Some(migration_record) = view.migration_record() {
        match (migration_record.phase(), migration.client()) {
            (Phase::Aborted, _) => tracing::warn!(
                "the migration from etcd was aborted, so this cluster refuses requests: start a \
                 new cluster with empty data directories"
            ),
            (_, None) => tracing::warn!(
                "this cluster follows an etcd, and this member lacks --migrate-from: it can \
                 neither copy changes nor forward writes"
            ),
            (phase, Some(_)) => {
                tracing::info!(
                    revision = migration_record.revision,
                    ?phase,
                    "continuing the migration"
                );
            }
        }
    } else if view.lease_hold().is_some() {
        // The migration is finished, so it needs no marker.
        warn_of_held_leases(migration, view)?;
    } else if migration.client().is_some() {
        check_or_create_marker(view, state_dir)?;
    }
    Ok(())
}

/// For `--migrate-from` without a migration in progress: an empty member gets the marker file, and
/// one with data must have it.
fn check_or_create_marker(view: &View, state_dir: &Path) -> Result<(), RunError> {
    let marker_file = state_dir.join(MIGRATED);
    if is_empty(view) {
        let synced = fs::File::create(&marker_file)
            .and_then(|file| file.sync_all())
            .and_then(|()| sync_path(state_dir));
        return synced.map_err(|source| RunError::MigrationMarker { path: marker_file, source });
    }
    if !marker_file.exists() {
        return Err(RunError::NotEmpty { revision: view.revision() });
    }
    tracing::warn!(
        "--migrate-from has no effect any more: the migration is finished, and the flag can be removed"
    );
    Ok(())
}

fn warn_of_held_leases(migration: &Migration, view: &View) -> Checked<()> {
    let leases = view.held_leases()?.len();
    if migration.client().is_some() {
        tracing::warn!(
            leases,
            "the migration is finished: stop etcd, run `urdctl migrate release`, and remove --migrate-from"
        );
    } else if leases > 0 {
        tracing::warn!(
            leases,
            "leases from etcd do not expire while this member is the leader, because it lacks --migrate-from: stop etcd, and run \
             `urdctl migrate release`"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use urd_store::Store;

    use super::*;

    #[test]
    fn an_empty_member_without_the_flag_writes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        check_and_mark(&Migration::new(None), &Store::new().view(), directory.path()).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}

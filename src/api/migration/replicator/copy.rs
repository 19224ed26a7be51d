//! Copies a snapshot of etcd. Its database lists all changes in the order of revisions, as the
//! store needs them.
//!
//! The copy continues after the last copied revision. If etcd has compacted later changes, the
//! store is cleared first.

use std::io::Write;
use std::path::{Path, PathBuf};

use tokio::time::Instant;
use urd_base::files::create_private;
use urd_base::ids::Revision;
use urd_base::version::Feature;
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::buckets::{self, ChangeKey, refused};
use urd_formats::etcd::{EtcdFileError, restore, snapshot};
use urd_proto::etcdserverpb as pb;
use urd_rpc::method::Method;
use urd_store::KeyRecord;
use urd_store::migration::{
    Change, Clear, Copied, MigratedLease, MigratedUsers, MigrationRecord, SourceSnapshot, Step,
};
use urd_store::watch::{CHANGE_COST_BYTES, for_each_change};

use super::entries::{ChangeEntries, lease_steps};
use super::{Interruption, MigratingMember, Replicator};

/// Approximate number of copied changes that one raft entry deletes when the copy starts again.
const CLEARED_PER_ENTRY: usize = 10_000;

/// A downloaded and verified snapshot of etcd. Dropping it removes its file.
pub(super) struct Download {
    pub(super) database: Database,
    _file: Temporary,
}

/// The file of the one snapshot that is being downloaded or saved.
pub(super) struct Temporary(pub(super) PathBuf);

impl Temporary {
    pub(super) fn in_directory(directory: &Path) -> Self {
        Self(directory.join("etcd-snapshot.part"))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // If this fails, the next startup removes the file.
        std::fs::remove_file(&self.0).ok();
    }
}

impl<M: MigratingMember> Replicator<M> {
    /// Removes the downloaded snapshot that a killed process may have left.
    pub(super) fn remove_leftover(&self) {
        drop(Temporary::in_directory(&self.directory));
    }

    /// Downloads and verifies a snapshot, either for a full copy or to get changed passwords.
    pub(super) async fn download_snapshot(&self) -> Result<Download, Interruption> {
        let removed_on_drop = Temporary::in_directory(&self.directory);
        let path = removed_on_drop.0.clone();
        let file_error = |error| Interruption::File { path: path.clone(), error };
        let mut file = create_private(&path).map_err(file_error)?;
        let request = pb::SnapshotRequest {};
        let mut responses = self.client.server_streaming(Method::Snapshot.path(), request).await?;
        while let Some(response) = responses.next().await {
            let response: pb::SnapshotResponse = response?;
            file.write_all(&response.blob).map_err(file_error)?;
        }
        drop(file);
        // The source may have been restored or replaced in the meantime.
        self.check_and_record_source_history().await?;
        // Hash on another thread, so that the watch that copies the keys is not delayed.
        let verification = tokio::task::spawn_blocking(move || {
            let database = Database::open(&path)?;
            snapshot::verify(&database).map(|()| database)
        });
        let database =
            verification.await.map_err(|error| Interruption::Refused(error.to_string()))??;
        Ok(Download { database, _file: removed_on_drop })
    }

    pub(super) async fn copy_snapshot(&self, download: &Download) -> Result<(), Interruption> {
        let begun = Instant::now();
        let database = &download.database;
        let position = restore::position(database)?;
        // Use the compacted revision that etcd has recorded (-1: none). The snapshot's oldest
        // change does not show it, since changes from before a compaction may remain.
        let compacted = position.compacted.map_or(-1, |revision| revision.0);
        let snapshot = SourceSnapshot { revision: position.revision.0, compacted };
        tracing::info!(
            revision = snapshot.revision,
            compacted,
            bytes = database.database_bytes(),
            "copying a snapshot of etcd"
        );
        // Copy the users before the data, which their permissions protect.
        self.copy_users(database).await?;
        // Start over if etcd has compacted changes that an earlier attempt has not copied yet.
        if !self.migration_record()?.can_continue_from(snapshot) {
            self.clear_copied_data().await?;
        }
        let copied_revision = self.migration_record()?.revision;
        let mut proposals = self.proposals();
        // `Snapshot` and `Copied` mark the beginning and the end of the copy. Changes up to
        // `copied_revision` are here already.
        proposals.add(Step::Snapshot(snapshot)).await?;
        proposals.add_all(lease_steps(&read_leases(database)?, /* removed_ids */ &[])).await?;
        if let Some(changes) = database.bucket(buckets::KEY.as_bytes())? {
            let mut entries = ChangeEntries::new(Revision(copied_revision));
            entries.raise_source_revision(position.revision);
            let mut first_key = Vec::new();
            ChangeKey { main: Revision(copied_revision + 1), sub: 0, is_deletion: false }
                .encode(&mut first_key);
            for record in changes.entries_from(&first_key) {
                let (key, value) = record?;
                let Some(change) = decode_change(key, value)? else { continue };
                entries.add(change);
                proposals.add_all(entries.by_ref().map(Step::Changes)).await?;
            }
            entries.flush();
            proposals.add_all(entries.by_ref().map(Step::Changes)).await?;
        }
        proposals.add(Step::Copied(Copied {})).await?;
        proposals.wait_for_all().await?;
        tracing::info!(revision = snapshot.revision, took = ?begun.elapsed(), "copied etcd's data");
        Ok(())
    }

    /// Replaces this cluster's users and roles by those in a snapshot of etcd.
    pub(super) async fn copy_users(&self, database: &Database) -> Result<(), Interruption> {
        let (is_enabled, revision) = restore::auth(database)?;
        let users = MigratedUsers {
            is_enabled,
            // Auth revisions begin at 1. The store rejects 0, which means a snapshot without one.
            revision: revision.max(1),
            users: restore::messages(database, buckets::AUTH_USERS)?,
            roles: restore::messages(database, buckets::AUTH_ROLES)?,
            // Earlier releases do not know this flag in the migration record.
            is_marked: self.member.view().members().version().has(Feature::MigrationHold),
        };
        self.propose_all([Step::Users(users)]).await
    }

    pub(super) fn migration_record(&self) -> Result<MigrationRecord, Interruption> {
        self.member.view().migration_record().copied().ok_or(Interruption::PhaseChanged)
    }

    /// Removes the data that this cluster has copied from etcd, by a series of raft entries. This
    /// release removes all keys at the first entry. The series is for members of earlier releases,
    /// which remove the revisions up to each entry's `up_to`.
    pub(super) async fn clear_copied_data(&self) -> Result<(), Interruption> {
        let view = self.member.view();
        let mut proposals = self.proposals();
        let mut next_revision = Revision(1);
        while next_revision <= view.revision() {
            // Skip about `CLEARED_PER_ENTRY` changes. Each costs `CHANGE_COST_BYTES`, and the
            // visitor adds 0 bytes to that.
            let budget_bytes = CLEARED_PER_ENTRY * CHANGE_COST_BYTES;
            next_revision = self.fail_if_damaged(for_each_change(
                &view,
                next_revision..view.revision().next(),
                budget_bytes,
                |_| Ok(0),
            ))?;
            let clear = Clear { up_to: next_revision.0 - 1, is_last: false };
            proposals.add(Step::Clear(clear)).await?;
        }
        // The last entry removes all that is left, including the leases. Its `up_to` is ignored.
        proposals.add(Step::Clear(Clear { up_to: 0, is_last: true })).await?;
        proposals.wait_for_all().await
    }
}

/// Decodes a record of etcd's bucket `key` as a put or a deletion. `None` if the record has no user
/// key.
fn decode_change(key: &[u8], value: &[u8]) -> Result<Option<Change>, EtcdFileError> {
    let Some(change) = restore::change(key, value)? else { return Ok(None) };
    let Revision(revision) = change.revision;
    let sub = u32::try_from(change.sub)
        .map_err(|_| refused(buckets::KEY, key, "too many changes in a revision"))?;
    // A change with `version` 0, the default, is a deletion.
    let deletion = Change { revision, sub, key: change.key.to_vec().into(), ..Change::default() };
    Ok(Some(match change.put {
        None => deletion,
        Some(KeyRecord { create_revision: Revision(create_revision), version, lease, value }) => {
            Change { value: value.to_bytes(), create_revision, version, lease: lease.0, ..deletion }
        }
    }))
}

/// The leases in a snapshot of etcd, each with its whole TTL left (`remaining` is 0). The store
/// rejects a TTL below 1.
fn read_leases(database: &Database) -> Result<Vec<MigratedLease>, EtcdFileError> {
    let leases = restore::messages::<buckets::EtcdLease>(database, buckets::LEASE)?;
    let to_copied_lease = |lease: buckets::EtcdLease| MigratedLease {
        id: lease.id,
        ttl: lease.ttl.max(1),
        remaining: 0,
    };
    Ok(leases.into_iter().map(to_copied_lease).collect())
}

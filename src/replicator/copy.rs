//! Copies a snapshot of etcd. Its database lists all changes in the order of revisions, as the
//! store needs them.

use std::io::Write;
use std::time::Instant;

use futures_lite::StreamExt;
use urd_base::ids::{LeaseId, Revision};
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::buckets::{self, refused};
use urd_formats::etcd::{EtcdFileError, restore};
use urd_proto::etcdserverpb as pb;
use urd_rpc::method::Method;
use urd_store::KeyRecord;
use urd_store::migration::{
    Change, Clear, Copied, MigratedLease, MigratedUsers, SourceSnapshot, Step,
};

use super::entries::{ChangeEntries, lease_steps};
use super::host::{MigratingMember, SnapshotFiles};
use super::interruption::Interruption;
use super::state::Replicator;
use urd_api::migration::leases;

/// The file of the one snapshot that is being downloaded or saved.
pub(crate) const TEMPORARY_FILE: &str = "etcd-snapshot.part";

/// A downloaded and verified snapshot of etcd.
pub(crate) struct Download<'a, M: MigratingMember> {
    pub(crate) database: Database,
    _file: Temporary<'a, M>,
}

/// Removes the [`TEMPORARY_FILE`] when it is dropped.
pub(crate) struct Temporary<'a, M: MigratingMember>(pub(crate) &'a M);

impl<M: MigratingMember> Drop for Temporary<'_, M> {
    fn drop(&mut self) {
        // If this fails, the next startup removes the file.
        self.0.files().remove(TEMPORARY_FILE).ok();
    }
}

impl<M: MigratingMember> Replicator<M> {
    /// Removes the downloaded snapshot that a killed process may have left.
    pub(crate) fn remove_leftover(&self) {
        drop(Temporary(&self.member));
    }

    /// Downloads and verifies a snapshot, either for a full copy or to get changed passwords.
    pub(crate) async fn download_snapshot(&self) -> Result<Download<'_, M>, Interruption> {
        let files = self.member.files();
        let removed_on_drop = Temporary(&self.member);
        let file_error = |error| Interruption::File { path: files.path(TEMPORARY_FILE), error };
        let mut file = files.create(TEMPORARY_FILE).map_err(file_error)?;
        let mut responses =
            self.client.streaming(Method::Snapshot, pb::SnapshotRequest::default()).await?;
        while let Some(response) = responses.next().await {
            let response: pb::SnapshotResponse = response?;
            file.write_all(&response.blob).map_err(file_error)?;
        }
        drop(file);
        // The source may have been restored or replaced in the meantime.
        self.check_and_record_source_history().await?;
        let database = files.open_verified(TEMPORARY_FILE).await?;
        Ok(Download { database, _file: removed_on_drop })
    }

    /// Copies the source into a store without a complete copy. An interrupted attempt is not
    /// continued, because its snapshot may have been of other data.
    pub(crate) async fn make_first_copy(&self) -> Result<(), Interruption> {
        let copied = self.member.view().revision();
        if copied > Revision(1) {
            let found = self.source_revision().await?;
            if found < copied {
                return Err(Interruption::BehindFirstCopy { found, copied });
            }
        }
        let download = self.download_snapshot().await?;
        let begun = self.member.now();
        let steps = self.snapshot_steps(&download.database)?;
        if self.migration_record()?.revision != 0 {
            self.propose_all([Step::Clear(Clear::ALL)]).await?;
        }
        let mut proposals = self.proposals();
        for step in steps {
            proposals.add(step?).await?;
        }
        proposals.wait_for_all().await?;
        self.log_end_of_copy(begun);
        Ok(())
    }

    pub(crate) fn log_end_of_copy(&self, begun: Instant) {
        let (Revision(revision), took) = (self.member.view().revision(), self.member.now() - begun);
        tracing::info!(revision, ?took, "copied etcd's data");
    }

    /// The steps that copy a snapshot into a cleared store.
    pub(crate) fn snapshot_steps<'a>(
        &self,
        database: &'a Database,
    ) -> Result<impl Iterator<Item = Result<Step, EtcdFileError>> + use<'a, M>, Interruption> {
        let position = restore::position(database)?;
        // A store's revision never goes back. The snapshot may be from a member that lags.
        let copied = self.member.view().revision();
        if position.revision < copied {
            return Err(Interruption::Lost { found: position.revision, copied });
        }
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
        let bytes_max = self.member.request_bytes_max();
        // Copy the users before the data, which their permissions protect.
        let mut first_steps = vec![users_step(database)?, Step::Snapshot(snapshot)];
        first_steps.extend(lease_steps(&read_leases(database)?, &[], bytes_max));
        let mut entries = ChangeEntries::new(Revision(0), bytes_max);
        entries.raise_source_revision(position.revision);
        let changes = change_steps(database, entries)?;
        Ok(first_steps.into_iter().map(Ok).chain(changes).chain([Ok(Step::Copied(Copied {}))]))
    }
}

/// Replaces this cluster's users and roles by those in a snapshot of etcd.
pub(crate) fn users_step(database: &Database) -> Result<Step, EtcdFileError> {
    let (is_enabled, revision) = restore::auth(database)?;
    Ok(Step::Users(MigratedUsers {
        is_enabled,
        // Auth revisions begin at 1. The store rejects 0, which means a snapshot without one.
        revision: revision.max(1),
        users: restore::messages(database, buckets::AUTH_USERS)?,
        roles: restore::messages(database, buckets::AUTH_ROLES)?,
        is_marked: true,
    }))
}

/// Reads the bucket `key` only as far as the steps are taken.
fn change_steps(
    database: &Database,
    mut entries: ChangeEntries,
) -> Result<impl Iterator<Item = Result<Step, EtcdFileError>>, EtcdFileError> {
    let bucket = database.bucket(buckets::KEY.as_bytes())?;
    let mut records = bucket.map(|it| it.entries()).into_iter().flatten();
    let mut next_entry = move || loop {
        if let Some(entry) = entries.next() {
            return Ok(Some(entry));
        }
        let Some((key, value)) = records.next().transpose()? else {
            entries.flush();
            return Ok(entries.next());
        };
        if let Some(change) = decode_change(key, value)? {
            entries.add(change);
        }
    };
    Ok(std::iter::from_fn(move || next_entry().map(|it| it.map(Step::Changes)).transpose()))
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

fn read_leases(database: &Database) -> Result<Vec<MigratedLease>, EtcdFileError> {
    let stored = restore::messages::<buckets::EtcdLease>(database, buckets::LEASE)?;
    Ok(stored.into_iter().map(|lease| leases::copied(LeaseId(lease.id), lease.ttl)).collect())
}

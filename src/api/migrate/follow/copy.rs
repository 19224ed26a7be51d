//! Copies a snapshot of etcd. Its database lists all changes in the order of revisions, as the store needs them.
//!
//! The copy continues after the last copied revision. If etcd has compacted later changes, the store is cleared first.

use std::io::Write;
use std::path::PathBuf;

use tokio::time::Instant;
use urd_base::files::create_private;
use urd_base::ids::Revision;
use urd_base::version::Feature;
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::buckets::{self, ChangeKey, refused};
use urd_formats::etcd::{Error, restore, snapshot};
use urd_proto::etcdserverpb as pb;
use urd_rpc::method::Method;
use urd_store::KeyRecord;
use urd_store::mirror::{Change, Clear, Copied, Lease, Mirror, Snapshot, Step, Users};
use urd_store::watch::{CHANGE_COST_BYTES, for_each_change};

use super::entries::{ChangeEntries, lease_steps};
use super::{Follower, Interruption, MigratingMember, Proposals};

const FILE: &str = "etcd-snapshot.part";
/// Approximate number of copied changes that one raft entry deletes when the copy starts again.
const CLEARED_PER_ENTRY: usize = 10_000;

/// A downloaded and verified snapshot of etcd. Dropping it removes its file.
pub(super) struct Download {
    pub(super) database: Database,
    _file: Temporary,
}

struct Temporary(PathBuf);

impl Drop for Temporary {
    fn drop(&mut self) {
        // An error is ignored: the next start removes a leftover download of etcd's snapshot.
        std::fs::remove_file(&self.0).ok();
    }
}

impl<M: MigratingMember> Follower<M> {
    /// Removes the downloaded snapshot that a killed process may have left.
    pub(super) fn remove_leftover(&self) {
        drop(Temporary(self.directory.join(FILE)));
    }

    /// Downloads and checks a snapshot of etcd.
    pub(super) async fn download(&self) -> Result<Download, Interruption> {
        let path = self.directory.join(FILE);
        let failed = |error| Interruption::File { path: path.clone(), error };
        let temporary = Temporary(path.clone());
        let mut file = create_private(&path).map_err(failed)?;
        let request = pb::SnapshotRequest {};
        let mut responses = self.client.server_streaming(Method::Snapshot.path(), request).await?;
        while let Some(response) = responses.next().await {
            let response: pb::SnapshotResponse = response?;
            file.write_all(&response.blob).map_err(failed)?;
            if !self.member.leads() {
                return Err(Interruption::NotLeading);
            }
        }
        drop(file);
        // The source may have been replaced since the last check.
        self.update_history().await?;
        // Verify the snapshot on another thread: hashing gigabytes must not delay the copying of new changes.
        let checked = tokio::task::spawn_blocking(move || {
            let database = Database::open(&path)?;
            snapshot::verify(&database).map(|()| database)
        });
        let database =
            checked.await.map_err(|error| Interruption::Refused(error.to_string()))??;
        Ok(Download { database, _file: temporary })
    }

    /// Copies the users, leases and keys of a downloaded etcd snapshot into this cluster, by proposing them to raft.
    pub(super) async fn copy(&self, download: &Download) -> Result<(), Interruption> {
        let begun = Instant::now();
        let database = &download.database;
        let position = restore::position(database, 0)?;
        // Use the compacted revision that etcd has recorded (-1: none). The snapshot's oldest change does not show it, since
        // changes from before a compaction may remain.
        let compacted = position.compacted.map_or(-1, |revision| revision.0);
        let snapshot = Snapshot { revision: position.revision.0, compacted };
        tracing::info!(
            revision = snapshot.revision,
            compacted,
            bytes = database.database_bytes(),
            "copying a snapshot of etcd"
        );
        // Copy the users before the data, which their permissions protect.
        self.copy_users(database).await?;
        if !self.mirror()?.can_continue_from(snapshot) {
            self.clear().await?;
        }
        let after = self.mirror()?.revision;
        let mut proposals = Proposals::new(&self.member);
        // `Snapshot` and `Copied` mark the beginning and the end of the copy. Changes up to `after` are here already.
        proposals.add(Step::Snapshot(snapshot)).await?;
        let leases = leases(database)?;
        proposals.add_all(lease_steps(&leases, &[])).await?;
        if let Some(changes) = database.bucket(buckets::KEY.as_bytes())? {
            let mut entries = ChangeEntries::new(Revision(after));
            entries.raise_source_revision(position.revision);
            let mut first = Vec::new();
            ChangeKey { main: Revision(after + 1), sub: 0, is_deletion: false }.encode(&mut first);
            for record in changes.entries_from(&first) {
                let (key, value) = record?;
                let Some(change) = change(key, value)? else { continue };
                entries.add(change);
                proposals.add_all(entries.by_ref().map(Step::Changes)).await?;
            }
            entries.end();
            proposals.add_all(entries.by_ref().map(Step::Changes)).await?;
        }
        proposals.add(Step::Copied(Copied {})).await?;
        proposals.end().await?;
        tracing::info!(revision = snapshot.revision, took = ?begun.elapsed(), "copied etcd's data");
        Ok(())
    }

    /// Replaces this cluster's users and roles by those in a snapshot of etcd.
    pub(super) async fn copy_users(&self, database: &Database) -> Result<(), Interruption> {
        let (is_enabled, revision) = restore::auth(database)?;
        let users = Users {
            is_enabled,
            // Auth revisions begin at 1. The store rejects 0, which means a snapshot without one.
            revision: revision.max(1),
            users: restore::messages(database, buckets::AUTH_USERS)?,
            roles: restore::messages(database, buckets::AUTH_ROLES)?,
            // The store records that it has etcd's users only if all members can read that record.
            is_marked: self.member.view().members().version().has(Feature::MigrationHold),
        };
        self.propose_all([Step::Users(users)]).await
    }

    fn mirror(&self) -> Result<Mirror, Interruption> {
        self.member.view().mirror().copied().ok_or(Interruption::Phase)
    }

    /// Removes the data that this cluster has copied from etcd. The work is spread over several raft entries.
    pub(super) async fn clear(&self) -> Result<(), Interruption> {
        let view = self.member.view();
        let mut proposals = Proposals::new(&self.member);
        let mut next = Revision(1);
        while next <= view.revision() {
            // The walk only finds `up_to`, which members of earlier releases need: they clear the data in several steps.
            let budget = CLEARED_PER_ENTRY * CHANGE_COST_BYTES;
            next =
                self.intact(for_each_change(&view, next..view.revision().next(), budget, |_| {
                    Ok(0)
                }))?;
            let clear = Clear { up_to: next.0 - 1, is_last: false };
            proposals.add(Step::Clear(clear)).await?;
        }
        proposals.add(Step::Clear(Clear { up_to: 0, is_last: true })).await?;
        proposals.end().await
    }
}

/// Decodes a record of etcd's bucket `key` as a put or a deletion. `None` if the record has no user key.
fn change(key: &[u8], value: &[u8]) -> Result<Option<Change>, Error> {
    let Some(change) = restore::change(key, value)? else { return Ok(None) };
    let Revision(revision) = change.revision;
    let sub = u32::try_from(change.sub)
        .map_err(|_| refused(buckets::KEY, key, "too many changes in a revision"))?;
    let deletion = Change { revision, sub, key: change.key.to_vec().into(), ..Change::default() };
    Ok(Some(match change.put {
        None => deletion,
        Some(KeyRecord { create_revision: Revision(create_revision), version, lease, value }) => {
            Change { value: value.to_bytes(), create_revision, version, lease: lease.0, ..deletion }
        }
    }))
}

/// The leases in a snapshot of etcd, each with its whole TTL left (`remaining` is 0). The store rejects a TTL below 1.
fn leases(database: &Database) -> Result<Vec<Lease>, Error> {
    let leases = restore::messages::<buckets::Lease>(database, buckets::LEASE)?;
    let copy = |lease: buckets::Lease| Lease { id: lease.id, ttl: lease.ttl.max(1), remaining: 0 };
    Ok(leases.into_iter().map(copy).collect())
}

//! One member's state of a migration: the connection to etcd, and the progress in the newest view
//! of the store.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use urd_base::ids::Revision;
use urd_store::View;
use urd_store::migration::{Divergence, Phase};

use crate::migration::source::SourceClient;

/// How long the migration's status shows an error in copying: longer than the pause before a retry
/// (5 s) plus the retry (7 s).
const FAILURE_AGE_MAX: Duration = Duration::from_secs(15);

/// A member's state of the migration from etcd. All shards share it.
#[derive(Default)]
pub struct Migration {
    client: Option<SourceClient>,
    is_on: AtomicBool,
    /// Id of etcd's cluster. 0: not known yet.
    source_cluster_id: AtomicU64,
    has_copied_data: AtomicBool,
    has_users: AtomicBool,
    /// This member's last error in copying from etcd.
    failure: watch::Sender<Option<Failure>>,
    source_fault: watch::Sender<Option<SourceFault>>,
    source_has_v2_data: AtomicBool,
    progress: watch::Sender<MigrationProgress>,
    is_aborted: watch::Sender<bool>,
}

#[derive(Clone)]
struct Failure {
    time: Instant,
    text: String,
    fault: Option<SourceFault>,
}

/// What a member has found wrong with the cluster that this one follows, or has followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum SourceFault {
    Unavailable = 1,
    Alarm = 2,
    /// Another cluster has taken over from it.
    Switched = 3,
    /// It accepts writes, although this cluster has taken over.
    Writable = 4,
    Diverged = 5,
    /// It has to be copied again, which does not fit on this cluster's disks.
    NoRoomToCopy = 6,
    /// It has v2 keys or users, which are not copied.
    V2Data = 7,
}

/// Progress of the migration from etcd, as of the newest published view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MigrationProgress {
    /// The migration's phase. `None`: there is no migration, and the cluster accepts writes.
    pub phase: Option<Phase>,
    /// The revision of this member's newest published view. It is updated only during a migration.
    pub revision: Revision,
    /// During the switch from etcd to this cluster: whether the copied compactions, leases and
    /// users match etcd's.
    pub is_settled: bool,
    /// etcd was restored or replaced, so its revisions no longer mean the same as this cluster's.
    pub has_diverged: bool,
}

impl MigrationProgress {
    /// Whether etcd's snapshot is not completely copied yet, or the migration was aborted.
    pub fn is_incomplete(&self) -> bool {
        matches!(self.phase, Some(Phase::Copying | Phase::Aborted))
    }
}

impl Migration {
    /// Creates the initial state. With a `client` for the source etcd, it starts as `Copying`, so
    /// that no client can write to the empty cluster before the migration begins.
    #[must_use]
    pub fn new(client: Option<SourceClient>) -> Migration {
        let phase = client.is_some().then_some(Phase::Copying);
        let progress =
            watch::Sender::new(MigrationProgress { phase, ..MigrationProgress::default() });
        Migration { is_on: phase.is_some().into(), progress, client, ..Migration::default() }
    }

    /// Whether there is a migration: about to begin, in progress, or aborted.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// The connection to etcd. `None` without `--migrate-from`.
    pub fn client(&self) -> Option<&SourceClient> {
        self.client.as_ref()
    }

    /// Whether this member has had a complete copy at any time since startup, and so can check key
    /// and lease permissions.
    pub fn has_copied_data(&self) -> bool {
        self.has_copied_data.load(Relaxed)
    }

    /// Whether this member has etcd's users, and so knows whether authentication is enabled.
    pub fn has_users(&self) -> bool {
        self.has_users.load(Acquire)
    }

    /// Whether the data must not be read: the copy is not complete, or the migration was aborted.
    #[inline]
    pub fn is_incomplete(&self) -> bool {
        self.is_on() && self.progress().is_incomplete()
    }

    /// Records a failed copy attempt for `urdctl migrate status`.
    pub fn record_failure(&self, time: Instant, text: String, fault: Option<SourceFault>) {
        self.failure.send_replace(Some(Failure { time, text, fault }));
    }

    pub fn clear_failure(&self) {
        self.failure.send_replace(None);
    }

    /// The last error in copying from etcd, unless it is older than `FAILURE_AGE_MAX`. Only the
    /// leader has one.
    pub fn recent_failure(&self, now: Instant) -> Option<String> {
        Some(self.unexpired_failure(now)?.text)
    }

    fn unexpired_failure(&self, now: Instant) -> Option<Failure> {
        self.failure.borrow().clone().filter(|it| now - it.time < FAILURE_AGE_MAX)
    }

    pub fn source_fault(&self, now: Instant) -> Option<SourceFault> {
        self.progress()
            .has_diverged
            .then_some(SourceFault::Diverged)
            .or(*self.source_fault.borrow())
            .or_else(|| self.unexpired_failure(now)?.fault)
            .or(self.source_has_v2_data.load(Relaxed).then_some(SourceFault::V2Data))
    }

    pub fn replace_source_has_v2_data(&self, has_data: bool) -> bool {
        self.source_has_v2_data.swap(has_data, Relaxed)
    }

    pub fn replace_source_fault(&self, fault: Option<SourceFault>) -> Option<SourceFault> {
        self.source_fault.send_replace(fault)
    }

    pub fn progress(&self) -> MigrationProgress {
        *self.progress.borrow()
    }

    pub async fn wait_for(
        &self,
        condition: impl Fn(&MigrationProgress) -> bool,
    ) -> MigrationProgress {
        let mut progress = self.progress.subscribe();
        let matching = progress.wait_for(condition).await.map(|progress| *progress);
        matching.expect("invariant: the sender is borrowed while callers wait")
    }

    /// Waits until this member has copied etcd's `revision`, or the cluster does not follow etcd,
    /// so that it may never arrive.
    pub async fn wait_for_copy(&self, revision: Revision) -> MigrationProgress {
        self.wait_for(|progress| {
            !matches!(progress.phase, Some(Phase::Following | Phase::Switching))
                || progress.revision >= revision
        })
        .await
    }

    pub async fn wait_until_aborted(&self) {
        let mut is_aborted = self.is_aborted.subscribe();
        is_aborted.wait_for(|it| *it).await.expect("invariant: the sender is borrowed");
    }

    /// Updates the progress from a published view, and wakes the waiting calls.
    pub fn update_progress(&self, view: &View) {
        let migration_record = view.migration_record();
        if migration_record.is_none() && !self.is_on() {
            return;
        }
        // After the migration, the hold on etcd's leases still names that cluster, which is asked
        // when they expire.
        let cluster_id = migration_record
            .map(|record| record.cluster_id)
            .or(view.lease_hold().map(|hold| hold.cluster_id));
        if let (Some(cluster_id), Some(client)) = (cluster_id, &self.client)
            && self.source_cluster_id.swap(cluster_id, Relaxed) != cluster_id
        {
            // Accept only the etcd cluster with which the migration began: `--migrate-from` may
            // name another one by now.
            client.link().stay_with(cluster_id);
        }
        let phase = match migration_record {
            Some(migration_record) => Some(migration_record.phase()),
            None if self.client.is_some() && is_empty(view) => Some(Phase::Copying),
            None => None,
        };
        let is_settled = migration_record.is_some_and(|record| record.is_settled);
        let has_diverged =
            migration_record.is_some_and(|record| record.divergence() != Divergence::None);
        let new_progress =
            MigrationProgress { phase, revision: view.revision(), is_settled, has_diverged };
        if matches!(phase, Some(Phase::Following | Phase::Switching)) {
            self.has_copied_data.store(true, Relaxed);
        }
        // etcd's users are copied before its keys, so a complete copy includes them.
        if self.has_copied_data() || migration_record.is_some_and(|record| record.has_users) {
            self.has_users.store(true, Release);
        }
        if phase == Some(Phase::Aborted) {
            self.is_aborted.send_if_modified(|is_aborted| !std::mem::replace(is_aborted, true));
        }
        self.is_on.store(phase.is_some(), Relaxed);
        self.progress
            .send_if_modified(|progress| std::mem::replace(progress, new_progress) != new_progress);
    }
}

/// Whether a store has never had any key.
#[must_use]
pub fn is_empty(view: &View) -> bool {
    view.revision() <= Revision(1)
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn a_wait_for_an_uncopied_revision_ends_with_the_migration() {
        let migration = Migration::new(None);
        migration.progress.send_modify(|progress| progress.phase = Some(Phase::Following));
        let mut waiting = std::pin::pin!(migration.wait_for_copy(Revision(9)));
        assert!(block_on(poll_once(&mut waiting)).is_none());
        migration.progress.send_modify(|progress| progress.phase = None);
        assert!(block_on(poll_once(&mut waiting)).is_some());
    }
}

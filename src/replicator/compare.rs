//! Copies what a watch does not report: compactions, leases and users. The leader compares them
//! with etcd's regularly, and a last time after etcd's writes are stopped.
//!
//! - **Compactions.** etcd does not report the compacted revision, but refuses to read revisions
//!   before it. A binary search finds it.
//! - **Leases.** `watch` copies a lease together with its keys. This adds the leases without keys,
//!   and removes those that have ended. A lease may end and be granted again with the same id and
//!   another TTL, so each comparison also checks some known TTLs, in turn. When this cluster begins
//!   to accept writes, each lease gets its full TTL again, as after a change of leaders.
//! - **Users.** Only a snapshot has the hashes of passwords. The leader takes one when the
//!   [`AuthVersion`] has changed. If etcd does not report that, the leader compares names, roles
//!   and permissions, and always takes a snapshot in the last comparison.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, SystemTime};

use futures_lite::future::yield_now;
use urd_base::ids::{LeaseId, Revision};
use urd_proto::etcdserverpb as pb;
use urd_rpc::method::Method;
use urd_store::View;
use urd_store::auth::ROOT;
use urd_store::gaps::Gaps;
use urd_store::migration::{MigratedCompaction, Phase, Settled, Step};

use super::copy::users_step;
use super::entries::lease_steps;
use super::host::{MigratingMember, MigrationMeasurement};
use super::interruption::{Interruption, UntilInterrupted};
use super::state::{LEASES_PER_SLICE, Replicator};
use urd_api::migration::leases;
use urd_api::migration::users::AuthVersion;

const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);
/// How often the leader checks, between two comparisons, whether a switch waits for the last one.
const SWITCH_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The interval between comparisons with etcd grows by a second per this many leases, since listing
/// them loads etcd.
const LEASES_PER_EXTRA_SECOND: usize = 10_000;
/// The watch counts as broken if it delivers nothing for this long while etcd has newer revisions.
const WATCH_SILENCE_MAX: Duration = Duration::from_secs(60);
/// How many known TTLs each comparison checks.
const TTLS_COMPARED: usize = 64;
/// The last comparison checks more, because no later one can correct a TTL.
const TTLS_COMPARED_LAST: usize = 512;

impl<M: MigratingMember> Replicator<M> {
    /// The last comparison runs after etcd's writes are stopped. It proposes `Settled`, for which
    /// the switch waits.
    pub(crate) async fn copy_compactions_leases_and_users(&self) -> UntilInterrupted {
        let mut next_comparison = self.member.now();
        // The last copied revision, and the time of the last progress, to detect a watch that has
        // gone silent.
        let mut progress_revision = Revision(0);
        let mut progress_time = self.member.now();
        // Samples of (etcd's newest revision, time). Once a sample's revision is copied, report
        // "caught up as of" its time.
        let mut uncopied_samples: VecDeque<(Revision, SystemTime)> = VecDeque::new();
        loop {
            let migration_record = self.progress_while_following()?;
            while let Some((_, time)) = uncopied_samples
                .pop_front_if(|(revision, _)| revision.0 <= migration_record.revision)
            {
                self.member.measure(MigrationMeasurement::CaughtUp(time));
            }
            // Clients' writes wait for the last comparison, so it repeats without a pause until it
            // succeeds.
            let is_last_comparison =
                migration_record.phase() == Phase::Switching && !migration_record.is_settled;
            if self.member.now() < next_comparison && !is_last_comparison {
                self.member.sleep(SWITCH_POLL_INTERVAL).await;
                continue;
            }
            let comparison_time = self.member.wall_clock();
            // Begin with a linearizable read, so that the responding member of etcd has all leases
            // that were granted before.
            let etcd_revision = self.source_revision().await?;
            let copied_revision = Revision(self.progress_while_following()?.revision);
            self.check_and_record_source_history().await?;
            let gaps = self.source_gaps().await?;
            self.copy_compactions(copied_revision, &gaps).await?;
            self.copy_gaps(&gaps, etcd_revision).await?;
            let are_leases_equal = self.update_leases(is_last_comparison).await?;
            self.update_users(is_last_comparison).await?;
            uncopied_samples.push_back((etcd_revision, comparison_time));
            if copied_revision >= etcd_revision || copied_revision > progress_revision {
                progress_revision = copied_revision;
                progress_time = self.member.now();
            } else if self.member.now() - progress_time > WATCH_SILENCE_MAX {
                self.wants_fragments.set(!self.wants_fragments.get());
                return Err(Interruption::Silent);
            }
            let lease_count = self.fail_if_damaged(self.member.view().lease_count())? as usize;
            let extra_seconds = (lease_count / LEASES_PER_EXTRA_SECOND) as u64;
            next_comparison =
                self.member.now() + COMPARISON_INTERVAL + Duration::from_secs(extra_seconds);
            // The whole comparison must lie within one switch attempt.
            let is_same_attempt =
                is_last_comparison && self.unsettled_switch() == Some(migration_record.switches);
            if is_same_attempt && are_leases_equal && copied_revision >= etcd_revision {
                self.propose_all([Step::Settled(Settled {})]).await?;
            }
        }
    }

    /// The number of the latest switch attempt. `None` once it has settled.
    fn unsettled_switch(&self) -> Option<u32> {
        let view = self.member.view();
        view.migration_record().filter(|record| !record.is_settled).map(|record| record.switches)
    }

    /// Compacts this cluster at etcd's compacted revision, unless that is after `copied_revision`.
    async fn copy_compactions(
        &self,
        copied_revision: Revision,
        gaps: &Gaps,
    ) -> Result<(), Interruption> {
        let compacted_here = self.member.view().compacted();
        // Binary search for etcd's compacted revision: `unreadable` is compacted, `readable` and
        // all later revisions are not.
        let mut unreadable = compacted_here.max(Revision(1));
        let mut readable = copied_revision;
        if unreadable >= readable || self.is_readable(unreadable).await? {
            return Ok(());
        }
        if !self.is_readable(readable).await? {
            // etcd has compacted past the last copied revision. The task that watches etcd catches
            // up or restarts the copy.
            return Ok(());
        }
        while unreadable.next() < readable {
            let middle = Revision(unreadable.0 + (readable.0 - unreadable.0) / 2);
            // A lost revision is never readable, but it is compacted only together with its gap.
            if self.is_readable(gaps.losing(middle).map_or(middle, |gap| gap.confirmed)).await? {
                readable = middle;
            } else {
                unreadable = middle;
            }
        }
        self.propose_all([Step::Compaction(MigratedCompaction { revision: readable.0 })]).await
    }

    /// Copies the differences between etcd's leases and ours. Returns false if a lease that etcd
    /// lacks is still here, because the store keeps a lease while it has keys.
    async fn update_leases(&self, is_last_comparison: bool) -> Result<bool, Interruption> {
        let view = self.member.view();
        let etcd_leases = self.client.unary(Method::LeaseLeases, pb::LeaseLeasesRequest {}).await?;
        let ids_to_check =
            self.next_leases_to_check(&view, etcd_leases, is_last_comparison).await?;
        let lease_times = self.client.link().lease_times(ids_to_check.clone()).await?;
        let mut updated = Vec::new();
        let mut removed_ids = Vec::new();
        for ((id, times), count) in ids_to_check.into_iter().zip(lease_times).zip(1..) {
            if count % LEASES_PER_SLICE == 0 {
                yield_now().await;
            }
            let local = self.fail_if_damaged(view.lease(id))?;
            // A lease exists at etcd if it has a granted TTL, even with no time left: with writes
            // stopped, etcd cannot revoke it.
            if times.granted_ttl > 0 {
                updated.extend(leases::update(id, local, times.granted_ttl));
            } else if local.is_some() {
                removed_ids.push(id.0);
            }
        }
        drop(view);
        self.propose_all(lease_steps(&updated, &removed_ids, self.member.request_bytes_max()))
            .await?;
        let view = self.member.view();
        for ids in removed_ids.chunks(LEASES_PER_SLICE) {
            for id in ids {
                if self.fail_if_damaged(view.lease(LeaseId(*id)))?.is_some() {
                    return Ok(false);
                }
            }
            yield_now().await;
        }
        Ok(true)
    }

    /// The sorted ids of the leases whose TTLs to fetch: those that may differ, and some others in
    /// turn.
    async fn next_leases_to_check(
        &self,
        view: &View,
        etcd_leases: pb::LeaseLeasesResponse,
        is_last_comparison: bool,
    ) -> Result<Vec<LeaseId>, Interruption> {
        let mut only_at_etcd = HashSet::with_capacity(etcd_leases.leases.len());
        for leases in etcd_leases.leases.chunks(LEASES_PER_SLICE) {
            only_at_etcd.extend(leases.iter().map(|lease| LeaseId(lease.id)));
            yield_now().await;
        }
        let mut ids_to_check = Vec::new();
        // Ask etcd again about the leases that its list lacks: the list comes from one member,
        // which may lag.
        let compare = |id, lease| {
            if !only_at_etcd.remove(&id) || leases::is_uncertain(&lease) {
                ids_to_check.push(id);
            }
        };
        self.for_each_lease(view, compare).await?;
        ids_to_check.extend(only_at_etcd);
        // Also check some known leases: one may have been granted again with the same id and
        // another TTL.
        let recheck_count = if is_last_comparison { TTLS_COMPARED_LAST } else { TTLS_COMPARED };
        let first = self.next_lease_to_check.get();
        let next = view.for_each_lease(first, recheck_count, |id, _| ids_to_check.push(id));
        self.next_lease_to_check.set(self.fail_if_damaged(next)?.unwrap_or(LeaseId(i64::MIN)));
        ids_to_check.sort_unstable();
        ids_to_check.dedup();
        Ok(ids_to_check)
    }

    /// Copies etcd's users and roles if they have changed.
    async fn update_users(&self, is_last_comparison: bool) -> Result<(), Interruption> {
        let view = self.member.view();
        let is_equal = match AuthVersion::of_source(&self.client).await? {
            Some(version) => version == AuthVersion::of_copy(&view),
            None if is_last_comparison && view.auth().users().next().is_some() => false,
            None => self.etcd_has_same_users(&view).await?,
        };
        if is_equal {
            return Ok(());
        }
        tracing::info!("users have changed in etcd: taking a snapshot to copy their passwords");
        let snapshot = self.download_snapshot().await?;
        self.propose_all([users_step(&snapshot.database)?]).await
    }

    /// Whether etcd and the view have the same users, roles and permissions.
    async fn etcd_has_same_users(&self, view: &View) -> Result<bool, Interruption> {
        let auth = view.auth();
        if self.client.is_auth_enabled().await? != auth.is_enabled() {
            return Ok(false);
        }
        let users: pb::AuthUserListResponse =
            self.client.unary(Method::AuthUserList, pb::AuthUserListRequest {}).await?;
        let roles: pb::AuthRoleListResponse =
            self.client.unary(Method::AuthRoleList, pb::AuthRoleListRequest {}).await?;
        if (users.users.len(), roles.roles.len()) != (auth.users().len(), auth.roles().len()) {
            return Ok(false);
        }
        for name in users.users {
            let request = pb::AuthUserGetRequest { name: name.clone() };
            let user: pb::AuthUserGetResponse =
                self.client.unary(Method::AuthUserGet, request).await?;
            if auth.user(&name).is_none_or(|local| local.roles() != user.roles) {
                return Ok(false);
            }
        }
        for role in roles.roles {
            let request = pb::AuthRoleGetRequest { role: role.clone() };
            let etcd_role: pb::AuthRoleGetResponse =
                self.client.unary(Method::AuthRoleGet, request).await?;
            // Do not compare the permissions of the role root: it has all, and etcd 3.4 lists none
            // for it.
            let is_root = role == ROOT;
            if auth
                .role(&role)
                .is_none_or(|local| !is_root && local.permissions() != etcd_role.perm)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

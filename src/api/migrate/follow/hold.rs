//! After the switch, releases the [held](urd_store::mirror::Hold) leases that have expired at etcd, and reports the clients
//! that are still connected to etcd.
//!
//! etcd cannot revoke an expired lease while its writes are stopped, but it does not renew it either. While etcd does not
//! respond, no lease is released: its holder may still reach etcd.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_lite::future::or;
use tokio::time::{Instant, sleep};
use urd_base::ids::LeaseId;
use urd_base::throttle::Throttle;
use urd_store::mirror::{Release, Step};

use super::{Follower, Interruption, LOOK_INTERVAL, MigratingMember, NEWEST};
use crate::migrate::watchers;

/// Shortest pause between two checks whether the leases copied from etcd have expired there.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause between two checks for leases that have expired at etcd grows by one second for this many leases still to check.
const LEASES_PER_SECOND: u32 = 10_000;
/// Remaining TTLs from etcd are capped at this time: a member of etcd that has just lost leadership reports centuries.
const REMAINING_MAX: Duration = Duration::from_secs(60);
const LEASES_PER_ENTRY: usize = 1024;
/// Interval at which the leader counts the watchers that are still connected to etcd after a migration, to warn of them.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);
/// Shortest time between two equal warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl<M: MigratingMember> Follower<M> {
    /// Lets each lease that was copied from etcd expire in this cluster once it has expired at etcd. Only the leader acts.
    /// Returns when the lease expiry of this cluster no longer depends on etcd, or when the member stops.
    pub(super) async fn release_leases(&self) {
        let is_on = || self.member.view().hold().is_some() && !self.member.is_stopping();
        while is_on() {
            if self.member.leads() {
                let ended = async {
                    while is_on() && self.member.leads() {
                        sleep(LOOK_INTERVAL).await;
                    }
                };
                or(ended, or(self.release_held_leases(), self.report_watchers())).await;
                self.member.record_held(0);
                self.member.record_watchers(0);
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// Polls etcd for the held leases, and lets those expire here that have expired there. A lease is held if it was copied from
    /// etcd, where its client may still renew it. Never returns.
    async fn release_held_leases(&self) {
        // For each lease, the earliest time at which it can have expired at etcd.
        let mut expiries = BTreeMap::new();
        let mut warnings = Throttle::new(WARNING_INTERVAL);
        loop {
            let Ok(mut due) = self.intact(self.member.view().held_leases()) else {
                // The member restarts for a repair.
                return std::future::pending().await;
            };
            let held = due.len();
            let now = Instant::now();
            self.member.record_held(held);
            if held == 0 {
                // No lease waits for its expiry at etcd any more, and none will again. Idle until the caller drops this future.
                return std::future::pending().await;
            }
            due.retain(|id| expiries.get(id).is_none_or(|expiry| *expiry <= now));
            for ids in due.chunks(LEASES_PER_ENTRY) {
                let Err(reason) = self.release_expired(ids, &mut expiries).await else { continue };
                self.member.record_failure(reason.to_string());
                if warnings.admit() {
                    tracing::warn!(
                        %reason,
                        leases = held,
                        "leases from etcd do not expire while etcd cannot be asked about them: if etcd is stopped for good, run \
                         `urdctl migrate release`"
                    );
                }
                break;
            }
            let more = Duration::from_secs(held as u64) / LEASES_PER_SECOND;
            sleep(INTERVAL + more).await;
        }
    }

    /// Lets the leases in `ids` expire in this cluster if they have expired at etcd. Records the others' earliest expiry.
    async fn release_expired(
        &self,
        ids: &[LeaseId],
        expiries: &mut BTreeMap<LeaseId, Instant>,
    ) -> Result<(), Interruption> {
        let term = self.term_of_etcd().await?;
        let found = self.client.lease_times(ids.to_vec()).await?;
        let now = Instant::now();
        let mut leases = Vec::new();
        for (&id, times) in ids.iter().zip(found) {
            // Only a negative TTL means that the lease has expired: etcd rounds towards zero, so a live lease may report 0.
            match u64::try_from(times.ttl) {
                Ok(seconds) => {
                    expiries.insert(id, now + Duration::from_secs(seconds).min(REMAINING_MAX));
                }
                Err(_) => leases.push(id.0),
            }
        }
        // Let no lease expire if etcd's term has changed: the TTLs may come from a former leader that has missed renewals.
        if leases.is_empty() || self.term_of_etcd().await? != term {
            return Ok(());
        }
        self.propose_all([Step::Release(Release { leases, ends_hold: false })]).await
    }

    /// etcd's current raft term, from the header of a linearizable read.
    async fn term_of_etcd(&self) -> Result<u64, Interruption> {
        Ok(self.range(NEWEST).await?.header.map_or(0, |header| header.raft_term))
    }

    /// After the switch to this cluster, regularly counts and warns of the watchers that are still at etcd. Never returns.
    async fn report_watchers(&self) {
        let mut warnings = Throttle::new(WARNING_INTERVAL);
        loop {
            sleep(COUNT_INTERVAL).await;
            let watchers: i64 =
                watchers::count(&self.client).await.iter().map(|it| it.watchers).sum();
            self.member.record_watchers(watchers);
            if watchers > 0 && warnings.admit() {
                tracing::warn!(
                    watchers,
                    "watchers at etcd get no events since the switch: give their clients this cluster's endpoints, and stop etcd"
                );
            }
        }
    }
}

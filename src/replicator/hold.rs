//! After the switch, releases the [held](urd_store::migration::Hold) leases that have expired at
//! etcd, and reports the clients that are still connected to etcd.
//!
//! etcd cannot revoke an expired lease while its writes are stopped, but it does not renew it
//! either. While etcd does not respond, no lease is released: its holder may still reach etcd.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use urd_base::ids::LeaseId;
use urd_base::throttle::Throttle;
use urd_store::lease::Lease;
use urd_store::migration::{Release, Step};

use super::host::{MigratingMember, MigrationMeasurement};
use super::interruption::Interruption;
use super::probes::NEWEST;
use super::state::{LEADER_CHECK_INTERVAL, Replicator};
use urd_api::migration::watchers;

const EXPIRY_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The poll interval grows by one second for this many held leases.
const LEASES_PER_EXTRA_SECOND: u32 = 10_000;
/// Remaining TTLs from etcd are capped at this time: a member of etcd that has just lost leadership
/// reports centuries.
const REMAINING_MAX: Duration = Duration::from_secs(60);
const LEASES_PER_ENTRY: usize = 1024;
const WATCHER_COUNT_INTERVAL: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl<M: MigratingMember> Replicator<M> {
    /// Runs until the hold ends or the member stops. Only the leader acts.
    pub(crate) async fn release_leases(&self) {
        let is_holding = || self.member.view().lease_hold().is_some() && !self.member.is_stopping();
        while is_holding() {
            let hold_ended = async {
                while is_holding() {
                    self.member.sleep(LEADER_CHECK_INTERVAL).await;
                }
            };
            let work = or(self.release_held_leases(), self.report_watchers());
            self.within_one_term(or(hold_ended, work)).await;
            // Only the leader reports these numbers.
            self.member.measure(MigrationMeasurement::HeldLeases(0));
            self.member.measure(MigrationMeasurement::Watchers(0));
            self.member.sleep(LEADER_CHECK_INTERVAL).await;
        }
    }

    /// Also returns the held leases that `is_selected` accepts.
    async fn count_held_leases(
        &self,
        is_selected: impl Fn(LeaseId) -> bool,
    ) -> Result<(usize, Vec<LeaseId>), Interruption> {
        let view = self.member.view();
        let (mut count, mut selected) = (0, Vec::new());
        if let Some(hold) = view.lease_hold() {
            let visit = |id, lease: Lease| {
                if hold.covers(lease.granted) {
                    count += 1;
                    selected.extend(is_selected(id).then_some(id));
                }
            };
            self.for_each_lease(&view, visit).await?;
        }
        Ok((count, selected))
    }

    /// Polls etcd for the held leases. Never returns.
    async fn release_held_leases(&self) {
        let mut earliest_expiries = HashMap::new();
        let mut warning_throttle = Throttle::new(WARNING_INTERVAL);
        loop {
            let now = self.member.now();
            let is_due = |id| earliest_expiries.get(&id).is_none_or(|expiry| *expiry <= now);
            let Ok((held_count, due_leases)) = self.count_held_leases(is_due).await else {
                // The read has met a damaged file, and the member restarts for a repair.
                return std::future::pending().await;
            };
            self.member.measure(MigrationMeasurement::HeldLeases(held_count));
            if held_count == 0 {
                // No lease will be held again, so idle until the caller drops this future.
                return std::future::pending().await;
            }
            for ids in due_leases.chunks(LEASES_PER_ENTRY) {
                let Err(reason) = self.release_expired(ids, &mut earliest_expiries).await else {
                    continue;
                };
                self.record_failure(&reason);
                if warning_throttle.admit() {
                    tracing::warn!(
                        %reason,
                        leases = held_count,
                        "leases from etcd do not expire while etcd cannot be asked about them: if \
                         etcd is stopped permanently, run `urdctl migrate release`"
                    );
                }
                break;
            }
            let extra_pause = Duration::from_secs(held_count as u64) / LEASES_PER_EXTRA_SECOND;
            self.member.sleep(EXPIRY_POLL_INTERVAL + extra_pause).await;
        }
    }

    /// Releases the leases in `ids` that have expired at etcd, and records the others' earliest
    /// expiry.
    async fn release_expired(
        &self,
        ids: &[LeaseId],
        earliest_expiries: &mut HashMap<LeaseId, Instant>,
    ) -> Result<(), Interruption> {
        let term = self.term_of_etcd().await?;
        let lease_times = self.client.link().lease_times(ids.to_vec()).await?;
        let now = self.member.now();
        let mut expired_ids = Vec::new();
        for (&id, times) in ids.iter().zip(lease_times) {
            // Only a negative TTL means that the lease has expired: etcd rounds towards zero, so a
            // live lease may report 0.
            match u64::try_from(times.ttl) {
                Ok(seconds) => {
                    earliest_expiries
                        .insert(id, now + Duration::from_secs(seconds).min(REMAINING_MAX));
                }
                Err(_) => expired_ids.push(id.0),
            }
        }
        // Let no lease expire if etcd's term has changed: the TTLs may come from a former leader
        // that has missed renewals.
        if expired_ids.is_empty() || self.term_of_etcd().await? != term {
            return Ok(());
        }
        self.propose_all([Step::Release(Release { leases: expired_ids, ends_hold: false })]).await
    }

    /// etcd's current raft term, from the header of a linearizable read.
    async fn term_of_etcd(&self) -> Result<u64, Interruption> {
        Ok(self.probe_read(NEWEST).await?.header.map_or(0, |header| header.raft_term))
    }

    /// Periodically warns about watchers that are still connected to etcd. Never returns.
    async fn report_watchers(&self) {
        let mut warning_throttle = Throttle::new(WARNING_INTERVAL);
        loop {
            self.member.sleep(WATCHER_COUNT_INTERVAL).await;
            let watchers: i64 =
                watchers::count(&self.client).await.iter().map(|endpoint| endpoint.watchers).sum();
            self.member.measure(MigrationMeasurement::Watchers(watchers.unsigned_abs()));
            if watchers > 0 && warning_throttle.admit() {
                tracing::warn!(
                    watchers,
                    "watchers on etcd have received no events since the switch: give their clients this cluster's endpoints, and stop etcd"
                );
            }
        }
    }
}

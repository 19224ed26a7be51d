//! The leases that workloads grant.

use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use urd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
};
use urd_tools::grpc::channel::Channel;

use super::thread::{LoadClient, Method, ScenarioThread};

pub(super) const KIND_GRANT: &str = "lease-grant";
const SHARING_KEYS_MAX: u64 = 1000;
/// Longer than a run, so that sessions need no renewals. The next run deletes the keys of one that was
/// killed.
const SESSION_SECONDS: i64 = 7 * 24 * 3600;

/// Grants a lease, records the latency, and returns its id, which the server chooses.
pub(super) async fn grant_lease(
    thread: &ScenarioThread,
    channel: &Channel,
    ttl_seconds: i64,
) -> Result<i64, String> {
    let begin = Instant::now();
    let request = LeaseGrantRequest { ttl: ttl_seconds, id: 0 };
    let granted = thread.call(channel, Method::LeaseGrant, &request).await;
    let (response, at): (LeaseGrantResponse, _) =
        granted.map_err(|error| format!("granting a lease: {error}"))?;
    if !response.error.is_empty() {
        return Err(format!("granting a lease: {}", response.error));
    }
    thread.record_latency(KIND_GRANT, begin, at);
    if let Some(leases) = &thread.shared.leases {
        leases.lock().push(response.id);
    }
    Ok(response.id)
}

/// A lease that several keys share, as Kubernetes' Event objects do.
#[derive(Default)]
pub(super) struct SharedLease(Mutex<Option<LeaseUse>>);

#[derive(Clone, Copy)]
struct LeaseUse {
    id: i64,
    granted_at: Instant,
    keys: u64,
}

impl SharedLease {
    pub(super) async fn for_next_key(
        &self,
        thread: &ScenarioThread,
        channel: &Channel,
        ttl_seconds: i64,
        shared_for: Duration,
    ) -> Result<i64, String> {
        let has_room =
            |it: &LeaseUse| it.keys < SHARING_KEYS_MAX && it.granted_at.elapsed() < shared_for;
        let mut current = self.0.lock().await;
        let lease = match current.filter(has_room) {
            Some(lease) => lease,
            None => {
                let granted_at = Instant::now();
                LeaseUse {
                    id: grant_lease(thread, channel, ttl_seconds).await?,
                    granted_at,
                    keys: 0,
                }
            }
        };
        *current = Some(LeaseUse { keys: lease.keys + 1, ..lease });
        Ok(lease.id)
    }
}

/// A lease for each client of a thread, with which it takes locks.
#[derive(Default)]
pub(super) struct Sessions(Vec<i64>);

impl Sessions {
    pub(super) async fn open(thread: &ScenarioThread) -> Result<Sessions, String> {
        let mut leases = Vec::new();
        for client in thread.clients() {
            leases.push(grant_lease(thread, &client.channel, SESSION_SECONDS).await?);
        }
        Ok(Sessions(leases))
    }

    pub(super) fn of(&self, client: &LoadClient) -> i64 {
        self.0[client.index_in_thread]
    }

    pub(super) async fn close(&self, thread: &ScenarioThread) {
        let channel = thread.channel(0);
        for &id in &self.0 {
            let request = LeaseRevokeRequest { id };
            let revoked =
                thread.call::<_, LeaseRevokeResponse>(&channel, Method::LeaseRevoke, &request);
            if let Err(error) = revoked.await {
                thread.record_error("lease-revoke", error);
            }
        }
    }
}

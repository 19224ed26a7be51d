//! Lets only the newest run of `member scale` change the members. Two runs with different lists
//! would undo each other's steps.
//!
//! The lock is a lease with a fixed id, so it changes no key and no revision. Each run grants it
//! anew with a random TTL, by which it recognizes its own.

use urd_base::error::Rejected;
use urd_base::random;
use urd_proto::etcdserverpb as pb;

use super::client::Client;
use super::methods::{LEASE_GRANT, LEASE_REVOKE, LEASE_TIME_TO_LIVE};
use crate::failure::Failure;

const LOCK_LEASE_ID: i64 = i64::from_be_bytes(*b"urdscale");
/// The TTL is one to two times this, in seconds. A run may wait for days.
const TTL_SECONDS_MIN: i64 = 30 * 24 * 3600;

pub(super) struct ScaleLock {
    ttl: i64,
}

impl ScaleLock {
    /// Takes the lock from any other run. That one loses it even if the cluster grants no new lease,
    /// as while its quota is used up.
    pub(super) async fn take(client: &Client) -> Result<Self, Failure> {
        let random_number = random::unpredictable().map_err(Failure::error)?;
        let ttl = TTL_SECONDS_MIN + random_number.cast_signed().rem_euclid(TTL_SECONDS_MIN);
        release(client).await;
        // `LeaseExists`: another run has granted the lease meanwhile, or revoking it has failed.
        // The caller tries again.
        match client.call(&LEASE_GRANT, &pb::LeaseGrantRequest { id: LOCK_LEASE_ID, ttl }).await {
            Ok(_) => Ok(Self { ttl }),
            Err(failure) if failure.is_transient() || failure.is(Rejected::LeaseExists) => {
                Err(failure.transient())
            }
            // Waiting runs would later take the lock in any order, so an outdated list could win.
            Err(failure) => Err(failure.context(
                "cannot take the lock; resolve this error and run the command again, or use \
                 `member add` and `member remove`",
            )),
        }
    }

    /// Whether a later run has taken the lock.
    pub(super) async fn is_lost(&self, client: &Client) -> Result<bool, Failure> {
        let lease = client
            .call(
                &LEASE_TIME_TO_LIVE,
                &pb::LeaseTimeToLiveRequest { id: LOCK_LEASE_ID, keys: false },
            )
            .await?;
        Ok(lease.granted_ttl != self.ttl)
    }
}

/// Ignores errors: the lease is usually missing, and a leftover one does no harm.
pub(super) async fn release(client: &Client) {
    client.call(&LEASE_REVOKE, &pb::LeaseRevokeRequest { id: LOCK_LEASE_ID }).await.ok();
}

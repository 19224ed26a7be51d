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

pub(super) enum ScaleLock {
    Held {
        ttl: i64,
    },
    /// The cluster grants no lease, as while its quota is used up.
    Unchecked,
}

impl ScaleLock {
    /// Takes the lock from any other run. If the cluster grants no lease, warns and continues
    /// without the lock.
    ///
    /// # Errors
    /// Only transient ones.
    pub(super) async fn take(client: &Client) -> Result<Self, Failure> {
        let random_number = random::unpredictable().map_err(Failure::error)?;
        let ttl = TTL_SECONDS_MIN + random_number.cast_signed().rem_euclid(TTL_SECONDS_MIN);
        release(client).await;
        // `LeaseExists`: another run has granted the lease meanwhile, or revoking it has failed.
        // The caller tries again.
        match client.call(&LEASE_GRANT, &pb::LeaseGrantRequest { id: LOCK_LEASE_ID, ttl }).await {
            Ok(_) => Ok(Self::Held { ttl }),
            Err(failure) if failure.is_transient() || failure.is(Rejected::LeaseExists) => {
                Err(failure.transient())
            }
            Err(failure) => {
                eprintln!("warning: make sure that no other `member scale` is running: {failure}");
                Ok(Self::Unchecked)
            }
        }
    }

    /// Whether a later run has taken the lock.
    pub(super) async fn is_lost(&self, client: &Client) -> Result<bool, Failure> {
        let Self::Held { ttl } = self else { return Ok(false) };
        let lease = client
            .call(
                &LEASE_TIME_TO_LIVE,
                &pb::LeaseTimeToLiveRequest { id: LOCK_LEASE_ID, keys: false },
            )
            .await?;
        Ok(lease.granted_ttl != *ttl)
    }
}

/// Ignores errors: the lease is usually missing, and a leftover one does no harm.
pub(super) async fn release(client: &Client) {
    client.call(&LEASE_REVOKE, &pb::LeaseRevokeRequest { id: LOCK_LEASE_ID }).await.ok();
}

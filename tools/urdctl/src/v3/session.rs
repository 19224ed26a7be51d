//! A lease that is kept alive for the keys of `lock` and `elect`.

use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use urd_proto::etcdserverpb as pb;

use super::client::{BrokenStream, Client};
use super::interrupts::Interrupts;
use super::methods::{LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE};
use crate::failure::Failure;

/// Pause after a failed renewal of the session's lease.
const RETRY: Duration = Duration::from_millis(200);

pub(crate) struct Session {
    client: Rc<Client>,
    pub lease: i64,
    renewing: JoinHandle<()>,
}

impl Session {
    pub(crate) async fn start(client: Rc<Client>, ttl: i64) -> Result<Session, Failure> {
        let granted = client.call(&LEASE_GRANT, &pb::LeaseGrantRequest { ttl, id: 0 }).await?;
        let lease = granted.id;
        let ttl = Duration::from_secs(u64::try_from(granted.ttl).unwrap_or(1).max(1));
        let renewing = tokio::task::spawn_local(keep(Rc::clone(&client), lease, ttl));
        Ok(Session { client, lease, renewing })
    }

    /// Waits for a signal. Fails with the text `expired` if the lease expires first, or may have. Panics if called after that.
    pub(crate) async fn hold(
        &mut self,
        interrupts: &mut Interrupts,
        expired: &str,
    ) -> Result<(), Failure> {
        match interrupts.unless(&mut self.renewing).await {
            Some(_renewals_ended) => Err(Failure::error(expired)),
            None => Ok(()),
        }
    }

    /// Whether the session's lease has expired, or may have.
    pub(crate) fn is_lost(&self) -> bool {
        self.renewing.is_finished()
    }

    /// Ends the session: stops renewing its lease and revokes it, which deletes the attached keys.
    pub(crate) async fn end(self) {
        self.renewing.abort();
        // An error is ignored: without renewals the lease expires by itself.
        self.client.call(&LEASE_REVOKE, &pb::LeaseRevokeRequest { id: self.lease }).await.ok();
    }
}

/// Renews a lease until it has expired, or may have.
async fn keep(client: Rc<Client>, lease: i64, ttl: Duration) {
    let mut renewed = Instant::now();
    loop {
        sleep_until(renewed + ttl / 3).await;
        match timeout_at(renewed + ttl, renew_with_retries(&client, lease, ttl)).await {
            Ok(Some(asked)) => renewed = asked,
            Ok(None) | Err(_) => return,
        }
    }
}

/// Repeats a lease's renewal until a member responds. Returns when the last attempt began, or `None` if the lease has expired.
async fn renew_with_retries(client: &Client, lease: i64, ttl: Duration) -> Option<Instant> {
    // A member that hangs must leave time to renew the lease at another endpoint.
    let limit = if client.endpoints().len() > 1 { ttl / 3 } else { ttl };
    loop {
        let asked = Instant::now();
        match timeout(limit, renew(client, lease)).await {
            Ok(Ok(response)) if response.ttl > 0 => return Some(asked),
            Ok(Ok(_expired)) => return None,
            Ok(Err(_)) => sleep(RETRY).await,
            Err(_timed_out) => client.disconnect(),
        }
    }
}

/// Renews a lease once. A TTL of 0 in the response means that the lease does not exist.
pub(crate) async fn renew(client: &Client, id: i64) -> Result<pb::LeaseKeepAliveResponse, Failure> {
    let mut tries = client.endpoints().len();
    loop {
        match try_to_renew(client, id).await {
            Ok(response) => return Ok(response),
            Err(broken) if tries > 1 && broken.is_worth_another_try() => {
                tries -= 1;
                client.disconnect();
            }
            Err(broken) => return Err(broken.into()),
        }
    }
}

async fn try_to_renew(
    client: &Client,
    id: i64,
) -> Result<pb::LeaseKeepAliveResponse, BrokenStream> {
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    let requests = tokio_stream::wrappers::ReceiverStream::new(receiver);
    // Cannot fail: the channel is empty, and has capacity for one request.
    sender.try_send(pb::LeaseKeepAliveRequest { id }).ok();
    let mut responses = client.stream(&LEASE_KEEP_ALIVE, requests, false).await?;
    let failed = |status| BrokenStream::Status(client.endpoint(), status);
    let response = responses.message().await.map_err(failed)?;
    // Drop the sender only after the response has arrived, because dropping it closes the stream.
    drop(sender);
    response
        .ok_or_else(|| failed(tonic::Status::unavailable("the stream ended without a response")))
}

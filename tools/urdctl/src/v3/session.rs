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
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(crate) struct Session {
    client: Rc<Client>,
    pub lease: i64,
    /// Renews the lease. It ends when the lease has expired, or may have.
    renewal_task: JoinHandle<()>,
}

impl Session {
    /// Grants a lease of `ttl` seconds, and starts a task that keeps renewing it.
    pub(crate) async fn start(client: Rc<Client>, ttl: i64) -> Result<Session, Failure> {
        // The lease may begin as soon as its request is sent. The time to connect and to log in
        // does not count.
        client.connect().await?;
        let requested_at = Instant::now();
        let granted = client.call(&LEASE_GRANT, &pb::LeaseGrantRequest { ttl, id: 0 }).await?;
        let lease = granted.id;
        // Use the TTL of the response: the server may grant more than was requested.
        let ttl = Duration::from_secs(u64::try_from(granted.ttl).unwrap_or(1).max(1));
        let renewal_task =
            tokio::task::spawn_local(keep_renewing(Rc::clone(&client), lease, ttl, requested_at));
        Ok(Session { client, lease, renewal_task })
    }

    /// Waits for a signal. Fails with `expiry_error` if the lease expires first, or may have.
    /// Panics if called after that.
    pub(crate) async fn hold(
        &mut self,
        interrupts: &mut Interrupts,
        expiry_error: &str,
    ) -> Result<(), Failure> {
        match interrupts.run_until_signal(&mut self.renewal_task).await {
            Some(_renewals_ended) => Err(Failure::error(expiry_error)),
            None => Ok(()),
        }
    }

    /// Whether the session's lease has expired, or may have.
    pub(crate) fn is_lost(&self) -> bool {
        self.renewal_task.is_finished()
    }

    /// Ends the session: stops renewing its lease and revokes it, which deletes the attached keys.
    pub(crate) async fn end(self) {
        self.renewal_task.abort();
        // An error is ignored: without renewals the lease expires by itself.
        self.client.call(&LEASE_REVOKE, &pb::LeaseRevokeRequest { id: self.lease }).await.ok();
    }
}

/// Renews a lease after each third of its `ttl`. Returns when it has expired, or may have: no
/// renewal has succeeded for `ttl`. `renewed_at` is when the lease's grant was requested.
async fn keep_renewing(client: Rc<Client>, lease: i64, ttl: Duration, mut renewed_at: Instant) {
    loop {
        sleep_until(renewed_at + ttl / 3).await;
        match timeout_at(renewed_at + ttl, renew_with_retries(&client, lease, ttl)).await {
            Ok(Some(sent_at)) => renewed_at = sent_at,
            Ok(None) | Err(_) => return,
        }
    }
}

/// Repeats a lease's renewal until a member responds. Returns the time at which the successful
/// attempt began, or `None` if the lease has expired.
async fn renew_with_retries(client: &Client, lease: i64, ttl: Duration) -> Option<Instant> {
    // A member that hangs must leave time to renew the lease at another endpoint.
    let attempt_timeout = if client.endpoints().len() > 1 { ttl / 3 } else { ttl };
    loop {
        let sent_at = Instant::now();
        match timeout(attempt_timeout, renew(client, lease)).await {
            Ok(Ok(response)) if response.ttl > 0 => return Some(sent_at),
            Ok(Ok(_expired)) => return None,
            Ok(Err(_)) => sleep(RETRY_PAUSE).await,
            Err(_timed_out) => client.switch_endpoint(),
        }
    }
}

/// Renews a lease once, with at most one attempt per endpoint. A TTL of 0 in the response means
/// that the lease does not exist.
pub(crate) async fn renew(client: &Client, id: i64) -> Result<pb::LeaseKeepAliveResponse, Failure> {
    let mut attempts_left = client.endpoints().len();
    loop {
        match try_to_renew(client, id).await {
            Ok(response) => return Ok(response),
            Err(broken) if attempts_left > 1 && broken.is_worth_another_try() => {
                attempts_left -= 1;
                client.switch_endpoint();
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
    let mut responses = client.stream(&LEASE_KEEP_ALIVE, requests).await?;
    let broken_stream = |status| BrokenStream::Status(client.endpoint(), status);
    let response = responses.message().await.map_err(broken_stream)?;
    // Drop the sender only after the response has arrived, because dropping it closes the stream.
    drop(sender);
    response.ok_or_else(|| {
        broken_stream(tonic::Status::unavailable("the stream ended without a response"))
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use clap::{Args, Command, FromArgMatches};
    use tokio::net::TcpListener;
    use tokio::task::LocalSet;
    use urd_tools::grpc::unary::framed;

    use super::*;
    use crate::v3::global::Global;

    /// Grants and renews leases of one second on one connection. The response to a grant is later
    /// than that.
    async fn serve_late_grants(listener: TcpListener) {
        let (stream, _) = listener.accept().await.unwrap();
        let mut connection = h2::server::handshake(stream).await.unwrap();
        while let Some(Ok((request, mut responder))) = connection.accept().await {
            let message = if request.uri().path() == LEASE_GRANT.path {
                sleep(Duration::from_millis(1100)).await;
                framed(&pb::LeaseGrantResponse { ttl: 1, ..Default::default() })
            } else {
                framed(&pb::LeaseKeepAliveResponse { ttl: 1, ..Default::default() })
            };
            let head =
                http::Response::builder().header("content-type", "application/grpc").body(());
            let mut response = responder.send_response(head.unwrap(), false).unwrap();
            response.send_data(Bytes::from(message), false).unwrap();
            let mut trailers = http::HeaderMap::new();
            trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
            response.send_trailers(trailers).unwrap();
        }
    }

    #[tokio::test]
    async fn the_first_ttl_counts_from_the_request() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = format!("--endpoints={}", listener.local_addr().unwrap());
        tokio::spawn(serve_late_grants(listener));
        let words = ["urdctl", endpoints.as_str(), "--command-timeout=30s"];
        let flags = Global::augment_args(Command::new("urdctl")).get_matches_from(words);
        let client = Client::new(&Global::from_arg_matches(&flags).unwrap()).unwrap();
        let tasks = LocalSet::new();
        let session = tasks.run_until(Session::start(Rc::new(client), 1)).await.unwrap();
        let ended = tasks.run_until(timeout(Duration::from_secs(30), session.renewal_task)).await;
        assert!(matches!(ended, Ok(Ok(()))), "the session outlives a lease that may have expired");
    }
}

//! A client of etcd's v3 API, with the TLS and the name resolution that servers and tools share.
//! Its calls can be awaited on any executor.
//!
//! ```text
//! shards, log shard ── Client (channels) ──> thread `urd-client` (tokio) ── tonic ──> etcd
//! ```
//!
//! Shards may run on glommio, but tonic needs tokio. So a separate thread has the connections
//! (`endpoints`). It ends with the last [`Client`] and the last stream.
//!
//! **Failover.** All calls use the current connection. If there is none, the endpoints are tried in
//! turn until one responds or the call times out. If the connection breaks during a read, the read
//! is sent again to the next endpoint. A write is not, because it may have been carried out: its
//! status is `Unavailable` with a text that says so. A broken stream is not opened again.
//!
//! - [`failover`] chooses an endpoint, logs in again and fails over, also for `urdctl`.
//! - `endpoints` and `members` decide which endpoints a [`Client`] uses, and learn endpoints from
//!   the list of members.
//! - [`call`] makes one call on one connection, and interprets its status.
//! - [`gate`] holds back a response until there is memory for it.
//! - [`connect`] opens connections: TCP or a unix socket, with or without TLS.
//! - [`http1`] sends HTTP/1.1 requests, also those of the tools and of the archive.
//! - `get`, `forwarding` and `raw` fetch HTTP pages, and pass on the calls of other clients as
//!   bytes.
//! - [`tls`] has the certificates, keys and the encrypted stream, for both ends of a connection.
//! - [`dns`] finds the servers of a service by their SRV records.
//! - [`lookup`] resolves host names and addresses with the system's resolver.
//!
//! # What it may know
//!
//! `urd_base`, and etcd's messages in `urd_proto`. It knows neither the store nor the server's
//! executors.
//!
//! # What always holds
//!
//! - A write that may have been carried out is not sent again.
//! - The system's resolver runs on separate threads, so it blocks no executor.

pub mod call;
pub mod connect;
pub mod dns;
mod endpoints;
pub mod failover;
mod forwarding;
pub mod gate;
pub mod get;
pub mod http1;
pub mod lookup;
mod members;
mod raw;
pub mod tls;

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::stream::{self, Stream, StreamExt};
use prost::Message;
use tokio::runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;
use tonic::{Status, Streaming};
use urd_base::ids::LeaseId;
use urd_base::url::Url;
use urd_proto::etcdserverpb::{
    HashKvResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, StatusResponse,
};

pub use self::call::Metadata;
use self::endpoints::{ClientRole, Endpoints, KEEP_ALIVE, ServerPolicy, TargetLink, has_no_leader};
pub use self::endpoints::{EndpointError, StartError, UNREACHABLE};
use self::failover::Timeout;
pub use self::raw::Raw;
pub use urd_settings::credentials::ClientCredentials;
pub use urd_settings::source::{SourceCluster, Timing};

/// Timeout of [`Client::unary`].
pub const CALL_TIMEOUT: Duration = Duration::from_secs(7);
/// Concurrent requests of [`Client::lease_times`]. A standby waits for the TTLs before it copies
/// the keys, so it keeps up with at most this many new leases per round trip.
const LEASE_REQUESTS_MAX: usize = 512;
/// Messages of a stream that may wait for their reader.
const RESPONSES_MAX: usize = 64;

/// Work that runs on the client's thread.
type Job = Box<dyn FnOnce(Rc<Endpoints>) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// The future of a [`Client`] call.
pub type ClientCall<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A client of an etcd cluster, which runs on a separate thread. Clones share the thread and its
/// connection.
#[derive(Clone)]
pub struct Client {
    jobs: mpsc::UnboundedSender<Job>,
    urls: Arc<str>,
}

impl Client {
    /// Reads the TLS certificates of `source` and starts the client's thread. Connects only at the
    /// first request.
    ///
    /// # Errors
    /// A file cannot be used, or the thread cannot be started.
    pub fn start(source: &SourceCluster) -> Result<Client, StartError> {
        Client::start_with(source, ClientRole::MakesOwnCalls, Timing::default())
    }

    pub fn start_with_timeouts(
        source: &SourceCluster,
        timing: Timing,
    ) -> Result<Client, StartError> {
        Client::start_with(source, ClientRole::MakesOwnCalls, timing)
    }

    /// Starts a client that forwards the calls of other clients ([`Client::forward`]). All streams
    /// share one connection, because there may be thousands.
    pub fn start_forwarding(source: &SourceCluster) -> Result<Client, StartError> {
        Client::start_with(source, ClientRole::ForwardsCalls, Timing::default())
    }

    fn start_with(
        source: &SourceCluster,
        role: ClientRole,
        timing: Timing,
    ) -> Result<Client, StartError> {
        let endpoints = Endpoints::new(ServerPolicy::new(source, role, timing)?);
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let (jobs, mut job_receiver) = mpsc::unbounded_channel::<Job>();
        urd_base::thread::spawn("urd-client", move || {
            let local = LocalSet::new();
            local.spawn_local(async move {
                let endpoints = Rc::new(endpoints);
                while let Some(job) = job_receiver.recv().await {
                    tokio::task::spawn_local(job(Rc::clone(&endpoints)));
                }
            });
            // Runs until all clones of the `Client` are dropped, and all tasks have ended.
            runtime.block_on(local);
        })?;
        let urls: Vec<&str> = source.endpoints.iter().map(Url::as_str).collect();
        Ok(Client { jobs, urls: urls.join(", ").into() })
    }

    /// The URLs of all endpoints, for error messages.
    pub fn endpoints(&self) -> &str {
        &self.urls
    }

    /// Calls the method at `path` (`/package.Service/Method`).
    ///
    /// # Errors
    /// etcd's status, or `Unavailable` if no endpoint responds in time.
    pub async fn unary<Q, A>(&self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        self.unary_within(CALL_TIMEOUT, path, request).await
    }

    /// Like [`Client::unary`], with a custom timeout.
    pub async fn unary_within<Q, A>(
        &self,
        timeout: Duration,
        path: &'static str,
        request: Q,
    ) -> Result<A, Status>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        self.unary_raw(timeout, path, Raw::from_message(&request)).await?.decode_response()
    }

    /// Like [`Client::unary_within`], for a response that `gate` must admit.
    pub async fn unary_gated(
        &self,
        timeout: Duration,
        path: &'static str,
        request: Raw,
        gate: gate::ResponseGate,
    ) -> Result<Raw, Status> {
        self.run_on_thread(async move |endpoints: Rc<Endpoints>| {
            endpoints.unary_gated(timeout, path, request, Some(&gate)).await
        })
        .await
    }

    fn unary_raw(
        &self,
        timeout: Duration,
        path: &'static str,
        request: Raw,
    ) -> ClientCall<'_, Result<Raw, Status>> {
        Box::pin(self.run_on_thread(move |endpoints| async move {
            endpoints.unary(timeout, path, request).await
        }))
    }

    /// Connects to an endpoint, unless there is a connection.
    ///
    /// # Errors
    /// etcd refuses the login, or `Unavailable` with the reason of each endpoint.
    pub fn reach(&self, timeout: Duration) -> ClientCall<'_, Result<(), Status>> {
        let deadline = Timeout::Deadline(Instant::now() + timeout);
        Box::pin(self.run_on_thread(move |endpoints| async move {
            endpoints.connection(deadline).await.map(drop)
        }))
    }

    /// The granted and the remaining TTL of each lease, in the order of `ids`. The granted TTL is 0
    /// if the lease does not exist. Dropping the future cancels the requests that are not sent yet.
    pub fn lease_times(
        &self,
        ids: Vec<LeaseId>,
    ) -> ClientCall<'_, Result<Vec<LeaseTimeToLiveResponse>, Status>> {
        let request_ttl = async |endpoints: Rc<Endpoints>, id| {
            let request = LeaseTimeToLiveRequest { id, keys: false };
            endpoints.unary(CALL_TIMEOUT, "/etcdserverpb.Lease/LeaseTimeToLive", request).await
        };
        Box::pin(self.run_cancellable(async move |endpoints: Rc<Endpoints>| {
            let mut responses = Vec::with_capacity(ids.len());
            for batch in ids.chunks(LEASE_REQUESTS_MAX) {
                let start_request = |id: &LeaseId| {
                    tokio::task::spawn_local(request_ttl(Rc::clone(&endpoints), id.0))
                };
                // Collecting starts all requests of the batch before the first is awaited.
                for task in batch.iter().map(start_request).collect::<Vec<_>>() {
                    responses.push(task.await.map_err(|_| client_ended_status())??);
                }
            }
            Ok(responses)
        }))
    }

    /// Restricts the client to endpoints of the cluster with this id.
    pub fn stay_with(&self, cluster: u64) {
        self.spawn_on_thread(async move |endpoints: Rc<Endpoints>| endpoints.stay_with(cluster));
    }

    /// Each endpoint's URL, with its member's status or the reason why the endpoint cannot be used.
    pub fn statuses(&self) -> ClientCall<'_, Vec<(String, Result<StatusResponse, EndpointError>)>> {
        Box::pin(async move {
            let asked =
                self.run_on_thread(|endpoints| async move { Ok(endpoints.statuses().await) }).await;
            asked.unwrap_or_default()
        })
    }

    /// `HashKV` at `revision` from each endpoint, or the reason why there is none.
    pub fn hashes(
        &self,
        revision: i64,
        timeout: Duration,
    ) -> ClientCall<'_, Vec<(String, Result<HashKvResponse, String>)>> {
        Box::pin(async move {
            let asked = self.run_on_thread(move |endpoints| async move {
                Ok(endpoints.hashes(revision, timeout).await)
            });
            asked.await.unwrap_or_default()
        })
    }

    /// Renews a lease. Returns its TTL in seconds, or 0 if the lease does not exist.
    pub fn keep_alive(&self, id: i64) -> ClientCall<'_, Result<i64, Status>> {
        Box::pin(async move {
            let request = LeaseKeepAliveRequest { id };
            // Keep the sender until the response has arrived: dropping it would end the stream's
            // requests.
            let (_requests, mut responses) =
                self.streaming::<_, LeaseKeepAliveResponse>(KEEP_ALIVE, request).await?;
            let response =
                responses.next().await.unwrap_or_else(|| Err(Status::unavailable("no response")));
            Ok(response?.ttl)
        })
    }

    /// Makes a call with one request and a stream of responses, such as `Maintenance/Snapshot`.
    pub async fn server_streaming<Q, A>(
        &self,
        path: &'static str,
        request: Q,
    ) -> Result<ResponseReceiver<A>, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.open_stream(path, stream::once(request)).await
    }

    /// Opens a call with a stream in each direction, such as `Watch/Watch`. The call carries
    /// `hasleader`, so etcd ends the stream when the member loses its leader.
    pub async fn streaming<Q, A>(
        &self,
        path: &'static str,
        first_request: Q,
    ) -> Result<(RequestSender<Q>, ResponseReceiver<A>), Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (request_sender, later_requests) = request_channel();
        let responses =
            self.open_stream(path, stream::once(first_request).chain(later_requests)).await?;
        Ok((request_sender, responses))
    }

    /// A task on the client's thread forwards the responses to the returned receiver.
    async fn open_stream<Q, A>(
        &self,
        path: &'static str,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<ResponseReceiver<A>, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (sender, receiver) = mpsc::channel(RESPONSES_MAX);
        self.run_on_thread(move |endpoints| async move {
            let (responses, link) = endpoints.streaming(CALL_TIMEOUT, path, requests).await?;
            tokio::task::spawn_local(forward_responses(endpoints, responses, link, sender));
            Ok(())
        })
        .await?;
        Ok(ResponseReceiver(receiver))
    }

    fn spawn_on_thread<F>(&self, work: impl FnOnce(Rc<Endpoints>) -> F + Send + 'static)
    where
        F: Future<Output = ()> + 'static,
    {
        // The send cannot fail: the client's thread ends only after all senders are dropped.
        self.jobs.send(Box::new(move |endpoints| Box::pin(work(endpoints)))).ok();
    }

    /// Like [`Client::run_on_thread`], but dropping the future cancels the work.
    async fn run_cancellable<T, F>(
        &self,
        work: impl FnOnce(Rc<Endpoints>) -> F + Send + 'static,
    ) -> Result<T, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + 'static,
    {
        let (mut sender, receiver) = oneshot::channel();
        self.spawn_on_thread(async move |endpoints| {
            let result = tokio::select! {
                result = work(endpoints) => result,
                () = sender.closed() => return,
            };
            sender.send(result).ok();
        });
        receiver.await.unwrap_or_else(|_| Err(client_ended_status()))
    }

    /// Runs `work` on the client's thread, and returns its result. The work goes on even if this
    /// future is dropped.
    async fn run_on_thread<T, F>(
        &self,
        work: impl FnOnce(Rc<Endpoints>) -> F + Send + 'static,
    ) -> Result<T, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        self.spawn_on_thread(async move |endpoints| {
            sender.send(work(endpoints).await).ok();
        });
        receiver.await.unwrap_or_else(|_| Err(client_ended_status()))
    }
}

fn client_ended_status() -> Status {
    Status::unavailable("the etcd client has stopped")
}

fn request_channel<Q: Send + 'static>() -> (RequestSender<Q>, impl Stream<Item = Q> + Send + 'static)
{
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let request_stream = stream::poll_fn(move |context| receiver.poll_recv(context));
    (RequestSender(sender), request_stream)
}

/// Forwards the messages of a stream until the stream ends or its reader is dropped. `link` keeps
/// the connection open. If that is the shared connection and the member ends the stream because it
/// knows no leader, later calls go to the next endpoint.
async fn forward_responses<A>(
    endpoints: Rc<Endpoints>,
    mut responses: Streaming<A>,
    link: TargetLink,
    sender: mpsc::Sender<Result<A, Status>>,
) {
    loop {
        let message = tokio::select! {
            message = responses.message() => message,
            () = sender.closed() => return,
        };
        let Some(message) = message.transpose() else { return };
        let is_error = message.is_err();
        if let Err(status) = &message
            && has_no_leader(status)
        {
            endpoints.leave(&link, status.message());
        }
        if sender.send(message).await.is_err() || is_error {
            return;
        }
    }
}

/// The request side of a stream. Dropping it ends the requests.
pub struct RequestSender<Q>(mpsc::UnboundedSender<Q>);

impl<Q> RequestSender<Q> {
    /// Sends another request. Has no effect after the end of the stream, which [`ResponseReceiver`]
    /// reports.
    pub fn send(&self, request: Q) {
        self.0.send(request).ok();
    }
}

/// The response side of a stream. Dropping it ends the stream.
pub struct ResponseReceiver<A>(mpsc::Receiver<Result<A, Status>>);

impl<A> ResponseReceiver<A> {
    /// The next message, or `None` after the last one. No message follows an error.
    pub async fn next(&mut self) -> Option<Result<A, Status>> {
        self.0.recv().await
    }
}

#[cfg(test)]
mod tests;

//! `Lease/LeaseKeepAlive`: all clients with the same token share one stream to the cluster. Concurrent requests for the same
//! lease share one renewal. The proxy renews leases only at the request of clients.

use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use urd_api::node::until_stopped;
use urd_api::v3::requests::decode;
use urd_base::error::Unavailable;
use urd_base::ids::LeaseId;
use urd_client::{Metadata, Raw, ResponseReceiver};
use urd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use urd_rpc::{Code, Method, ReplyStream, Status};
use urd_runtime as runtime;

use super::proxy::{Proxy, Renewal, RenewalResult, encode_for_client, is_transient};

/// Most keep-alive requests of one client's stream that wait for a response.
const PENDING_RENEWALS_MAX: usize = 1024;
/// Pause before a broken stream to the cluster is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);
/// How long keep-alive requests wait for an unavailable cluster before they fail.
const OUTAGE_MAX: Duration = Duration::from_secs(5);

/// Serves a client's `LeaseKeepAlive` stream until it ends or the proxy shuts down. All clients with the same auth token
/// share one stream to the cluster.
pub(super) async fn keep_alive(
    proxy: Rc<Proxy>,
    metadata: Metadata,
    mut stream: Box<dyn ReplyStream>,
) {
    let renewals = renewal_sender(&proxy, metadata.token);
    let mut client = KeepAliveClient {
        renewals,
        pending_renewals: VecDeque::new(),
        has_sent_last_request: false,
    };
    let serving = poll_fn(|context| client.poll(&mut *stream, context));
    let end = until_stopped(proxy.wait_for_shutdown(), serving).await;
    if let Some(status) = end {
        stream.finish(status);
    }
}

/// The channel to the task that has the stream to the cluster for all clients with `token`. Starts the task if there is none.
/// The task ends when the last client drops its sender.
fn renewal_sender(proxy: &Rc<Proxy>, token: Option<Bytes>) -> mpsc::UnboundedSender<Renewal> {
    let mut senders = proxy.renewal_senders.borrow_mut();
    if let Some(sender) = senders.get(&token).and_then(mpsc::WeakUnboundedSender::upgrade) {
        return sender;
    }
    let (sender, renewals) = mpsc::unbounded_channel();
    senders.insert(token.clone(), sender.downgrade());
    runtime::spawn_local(forward_renewals(Rc::clone(proxy), token, renewals)).detach();
    sender
}

struct KeepAliveClient {
    renewals: mpsc::UnboundedSender<Renewal>,
    pending_renewals: VecDeque<oneshot::Receiver<RenewalResult>>,
    /// Whether the client has closed its sending side of the keep-alive stream.
    has_sent_last_request: bool,
}

impl KeepAliveClient {
    /// Serves a client's keep-alive stream until it ends: passes its requests to the task that renews leases at the cluster, and
    /// sends the responses in the order of the requests. Returns the final status, or `None` if the client has cancelled.
    fn poll(
        &mut self,
        stream: &mut dyn ReplyStream,
        context: &mut Context<'_>,
    ) -> Poll<Option<Status>> {
        loop {
            while !self.has_sent_last_request && self.pending_renewals.len() < PENDING_RENEWALS_MAX
            {
                match stream.poll_request(context) {
                    Poll::Ready(Some(message)) => match message.and_then(|it| decode(&it)) {
                        Ok(LeaseKeepAliveRequest { id }) => {
                            let (reply, pending) = oneshot::channel();
                            // A failed send drops `reply`, which ends this stream below.
                            self.renewals.send(Renewal { lease: LeaseId(id), reply }).ok();
                            self.pending_renewals.push_back(pending);
                        }
                        Err(status) => return Poll::Ready(Some(status)),
                    },
                    Poll::Ready(None) => self.has_sent_last_request = true,
                    Poll::Pending => break,
                }
            }
            if stream.poll_cancelled(context).is_ready() {
                return Poll::Ready(None);
            }
            let Some(oldest) = self.pending_renewals.front_mut() else {
                return if self.has_sent_last_request {
                    Poll::Ready(Some(Status::OK))
                } else {
                    Poll::Pending
                };
            };
            if ready!(stream.poll_ready(context)).is_err() {
                return Poll::Ready(None);
            }
            match ready!(Pin::new(oldest).poll(context)) {
                Ok(Ok(response)) => stream.send(encode_for_client(&response)),
                Ok(Err(status)) => return Poll::Ready(Some(status)),
                Err(_) => return Poll::Ready(Some(Unavailable::Stopped.into())),
            }
            self.pending_renewals.pop_front();
        }
    }
}

/// Forwards the lease renewals of all clients with `token` to the cluster on one keep-alive stream, until no client needs it.
async fn forward_renewals(
    proxy: Rc<Proxy>,
    token: Option<Bytes>,
    mut renewals: mpsc::UnboundedReceiver<Renewal>,
) {
    let mut waiters_by_lease: BTreeMap<LeaseId, Vec<oneshot::Sender<RenewalResult>>> =
        BTreeMap::new();
    let mut broken_since = None;
    loop {
        let metadata = Metadata { token: token.clone(), needs_leader: false };
        let path = Method::LeaseKeepAlive.path();
        let (requests, mut responses) = proxy.client.pass_stream(path, metadata);
        let renew = |lease: &LeaseId| {
            requests.send(Raw(LeaseKeepAliveRequest { id: lease.0 }.encode_to_vec().into()));
        };
        // Resend the keep-alives that a broken stream has left unanswered. To renew a lease twice does no harm.
        waiters_by_lease.keys().for_each(renew);
        let end = loop {
            match poll_fn(|context| poll_cluster(&mut renewals, &mut responses, context)).await {
                UpstreamEvent::Request(Renewal { lease, reply }) => {
                    if !waiters_by_lease.contains_key(&lease) {
                        renew(&lease);
                    }
                    waiters_by_lease.entry(lease).or_default().push(reply);
                }
                UpstreamEvent::Response(lease, response) => {
                    broken_since = None;
                    reply_to_all(
                        waiters_by_lease.remove(&lease).unwrap_or_default(),
                        &Ok(response),
                    );
                }
                UpstreamEvent::End(status) => break status,
                UpstreamEvent::Unused => {
                    let mut senders = proxy.renewal_senders.borrow_mut();
                    // A new client with this token may have started another task meanwhile.
                    if senders.get(&token).is_some_and(|sender| sender.strong_count() == 0) {
                        senders.remove(&token);
                    }
                    return;
                }
            }
        };
        // The stream to the cluster has broken. Waiting renewals fail after a permanent error, or an outage of `OUTAGE_MAX`.
        if waiters_by_lease.is_empty() {
            broken_since = None;
        }
        let since = *broken_since.get_or_insert_with(Instant::now);
        if !is_transient(&end) || since.elapsed() > OUTAGE_MAX {
            reply_to_all(std::mem::take(&mut waiters_by_lease).into_values().flatten(), &Err(end));
        }
        runtime::sleep(RECONNECT_PAUSE).await;
    }
}

/// Passes the result of one renewal to all clients that wait for it.
fn reply_to_all(
    replies: impl IntoIterator<Item = oneshot::Sender<RenewalResult>>,
    result: &RenewalResult,
) {
    for reply in replies {
        // Ignore a failed send: the client that waited for this keep-alive response has disconnected.
        reply.send(result.clone()).ok();
    }
}

enum UpstreamEvent {
    Request(Renewal),
    Response(LeaseId, Bytes),
    End(Status),
    /// No client needs the shared keep-alive stream to the cluster any more.
    Unused,
}

/// The next event of a shared keep-alive stream: a client's renewal, the cluster's response, or the stream's end. `Unused`:
/// the last client has gone.
fn poll_cluster(
    renewals: &mut mpsc::UnboundedReceiver<Renewal>,
    responses: &mut ResponseReceiver<Raw>,
    context: &mut Context<'_>,
) -> Poll<UpstreamEvent> {
    if let Poll::Ready(renewal) = renewals.poll_recv(context) {
        return Poll::Ready(renewal.map_or(UpstreamEvent::Unused, UpstreamEvent::Request));
    }
    responses.poll_next(context).map(|response| match response {
        Some(Ok(Raw(message))) => match LeaseKeepAliveResponse::decode(message.clone()) {
            Ok(response) => UpstreamEvent::Response(LeaseId(response.id), message),
            Err(error) => UpstreamEvent::End(Status::new(Code::Internal, error.to_string())),
        },
        Some(Err(status)) => UpstreamEvent::End(Status::from(status)),
        None => {
            UpstreamEvent::End(Status::new(Code::Unavailable, "the cluster has ended the stream"))
        }
    })
}

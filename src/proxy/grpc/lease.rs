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

use super::proxy::{Proxy, Renewal, Renewed, copied, is_transient};

/// Most keep-alive requests of one client's stream that wait for a response.
const UNDER_WAY_MAX: usize = 1024;
/// Pause before a broken stream to the cluster is opened again.
const PAUSE: Duration = Duration::from_millis(50);
/// How long keep-alive requests wait for an unavailable cluster before they fail.
const PATIENCE: Duration = Duration::from_secs(5);

/// Serves a client's `LeaseKeepAlive` stream until it ends or the proxy shuts down. All clients with the same auth token
/// share one stream to the cluster.
pub(super) async fn keep_alive(
    proxy: &Rc<Proxy>,
    metadata: Metadata,
    mut stream: Box<dyn ReplyStream>,
) {
    let renewals = shared_stream(proxy, metadata.token);
    let mut client = Client { renewals, under_way: VecDeque::new(), has_ended: false };
    let served = poll_fn(|context| client.poll(&mut *stream, context));
    let end = until_stopped(proxy.drained(), served).await;
    if let Some(status) = end {
        stream.finish(status);
    }
}

/// The channel to the task that has the stream to the cluster for all clients with `token`. Starts the task if there is none.
/// The task ends when the last client drops its sender.
fn shared_stream(proxy: &Rc<Proxy>, token: Option<Bytes>) -> mpsc::UnboundedSender<Renewal> {
    let mut streams = proxy.renewals.borrow_mut();
    if let Some(sender) = streams.get(&token).and_then(mpsc::WeakUnboundedSender::upgrade) {
        return sender;
    }
    let (sender, renewals) = mpsc::unbounded_channel();
    streams.insert(token.clone(), sender.downgrade());
    runtime::spawn_local(keep_upstream(Rc::clone(proxy), token, renewals)).detach();
    sender
}

struct Client {
    renewals: mpsc::UnboundedSender<Renewal>,
    under_way: VecDeque<oneshot::Receiver<Renewed>>,
    /// Whether the client has closed its sending side of the keep-alive stream.
    has_ended: bool,
}

impl Client {
    /// Serves a client's keep-alive stream until it ends. Returns the final status, or `None` if the client has cancelled.
    fn poll(
        &mut self,
        stream: &mut dyn ReplyStream,
        context: &mut Context<'_>,
    ) -> Poll<Option<Status>> {
        loop {
            while !self.has_ended && self.under_way.len() < UNDER_WAY_MAX {
                match stream.poll_request(context) {
                    Poll::Ready(Some(message)) => match message.and_then(|it| decode(&it)) {
                        Ok(LeaseKeepAliveRequest { id }) => {
                            let (reply, renewed) = oneshot::channel();
                            // A failed send drops `reply`, which ends this stream below.
                            self.renewals.send(Renewal { lease: LeaseId(id), reply }).ok();
                            self.under_way.push_back(renewed);
                        }
                        Err(status) => return Poll::Ready(Some(status)),
                    },
                    Poll::Ready(None) => self.has_ended = true,
                    Poll::Pending => break,
                }
            }
            if stream.poll_cancelled(context).is_ready() {
                return Poll::Ready(None);
            }
            let Some(first) = self.under_way.front_mut() else {
                return if self.has_ended { Poll::Ready(Some(Status::OK)) } else { Poll::Pending };
            };
            if ready!(stream.poll_ready(context)).is_err() {
                return Poll::Ready(None);
            }
            match ready!(Pin::new(first).poll(context)) {
                Ok(Ok(response)) => stream.send(copied(&response)),
                Ok(Err(status)) => return Poll::Ready(Some(status)),
                Err(_) => return Poll::Ready(Some(Unavailable::Stopped.into())),
            }
            self.under_way.pop_front();
        }
    }
}

/// Forwards the lease renewals of all clients with `token` to the cluster on one keep-alive stream, until no client needs it.
async fn keep_upstream(
    proxy: Rc<Proxy>,
    token: Option<Bytes>,
    mut renewals: mpsc::UnboundedReceiver<Renewal>,
) {
    let mut waiting: BTreeMap<LeaseId, Vec<oneshot::Sender<Renewed>>> = BTreeMap::new();
    let mut broken_since = None;
    loop {
        let metadata = Metadata { token: token.clone(), needs_leader: false };
        let path = Method::LeaseKeepAlive.path();
        let (requests, mut responses) = proxy.client.pass_stream(path, metadata);
        let renew = |lease: &LeaseId| {
            requests.send(Raw(LeaseKeepAliveRequest { id: lease.0 }.encode_to_vec().into()));
        };
        // Resend the keep-alives that a broken stream has left unanswered. To renew a lease twice does no harm.
        waiting.keys().for_each(renew);
        let end = loop {
            match poll_fn(|context| poll_cluster(&mut renewals, &mut responses, context)).await {
                Next::Request(Renewal { lease, reply }) => {
                    if !waiting.contains_key(&lease) {
                        renew(&lease);
                    }
                    waiting.entry(lease).or_default().push(reply);
                }
                Next::Response(lease, response) => {
                    broken_since = None;
                    answer(waiting.remove(&lease).unwrap_or_default(), &Ok(response));
                }
                Next::End(status) => break status,
                Next::Unused => {
                    let mut streams = proxy.renewals.borrow_mut();
                    // A new client with this token may have started another task meanwhile.
                    if streams.get(&token).is_some_and(|sender| sender.strong_count() == 0) {
                        streams.remove(&token);
                    }
                    return;
                }
            }
        };
        // The stream to the cluster has broken. Waiting renewals fail after a permanent error, or an outage of `PATIENCE`.
        if waiting.is_empty() {
            broken_since = None;
        }
        let since = *broken_since.get_or_insert_with(Instant::now);
        if !is_transient(&end) || since.elapsed() > PATIENCE {
            answer(std::mem::take(&mut waiting).into_values().flatten(), &Err(end));
        }
        runtime::sleep(PAUSE).await;
    }
}

fn answer(replies: impl IntoIterator<Item = oneshot::Sender<Renewed>>, renewed: &Renewed) {
    for reply in replies {
        // Ignore a failed send: the client that waited for this keep-alive response has disconnected.
        reply.send(renewed.clone()).ok();
    }
}

enum Next {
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
) -> Poll<Next> {
    if let Poll::Ready(renewal) = renewals.poll_recv(context) {
        return Poll::Ready(renewal.map_or(Next::Unused, Next::Request));
    }
    responses.poll_next(context).map(|response| match response {
        Some(Ok(Raw(message))) => match LeaseKeepAliveResponse::decode(message.clone()) {
            Ok(response) => Next::Response(LeaseId(response.id), message),
            Err(error) => Next::End(Status::new(Code::Internal, error.to_string())),
        },
        Some(Err(status)) => Next::End(Status::from(status)),
        None => Next::End(Status::new(Code::Unavailable, "the cluster has ended the stream")),
    })
}

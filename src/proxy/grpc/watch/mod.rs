//! `etcdserverpb.Watch`: watchers of the same keys share one watch at the cluster.

mod feed;
pub(super) mod hub;
#[cfg(test)]
mod tests;
mod upstream;

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use urd_api::node::until_stopped;
use urd_api::v3::requests::decode;
use urd_api::v3::watch::{send, watched_keys};
use urd_base::error::Unavailable;
use urd_client::{Metadata, Raw, ResponseReceiver};
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use urd_rpc::{Code, Method, ReplyStream, Status};
use urd_runtime as runtime;

use self::hub::ProxyWatchHub;
use super::proxy::{Proxy, is_transient};
use super::users::WatchIdentity;

/// Most requests that one poll of a client's watch stream handles.
const POLL_REQUESTS: usize = 64;
/// Pause before a broken stream to the cluster is opened again.
const PAUSE: Duration = Duration::from_millis(50);
/// How long the stream to the cluster may be broken before the watch streams of clients that require a leader are ended.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);

/// Serves a client's `Watch` stream until it ends or the proxy shuts down. All streams of one user or token share a stream to
/// the cluster, the upstream. The first of them starts its task.
pub(super) async fn watch(proxy: &Rc<Proxy>, metadata: Metadata, mut stream: Box<dyn ReplyStream>) {
    let Metadata { token, needs_leader } = metadata;
    let identity = proxy.users.borrow().identity(&token);
    let (key, upstream) = proxy.hub.borrow_mut().open(identity.clone(), needs_leader);
    if let Some(upstream) = upstream {
        runtime::spawn_local(keep_upstream(Rc::clone(proxy), upstream, identity.clone())).detach();
    }
    let client = Client { proxy, key, identity, token };
    let mut requests = Requests { client: &client, creating: None, has_ended: false };
    let served = poll_fn(|context| poll(&mut *stream, &mut requests, context));
    let end = until_stopped(proxy.drained(), served).await;
    proxy.hub.borrow_mut().close(key);
    if let Some(status) = end {
        stream.finish(status);
    }
}

/// A client's watch stream.
struct Client<'a> {
    proxy: &'a Proxy,
    /// The stream's key in the hub.
    key: usize,
    identity: WatchIdentity,
    token: Option<Bytes>,
}

struct Requests<'a> {
    client: &'a Client<'a>,
    /// The create request whose permission is being checked. Later requests wait, because clients expect responses in order.
    creating: Option<Pin<Box<dyn Future<Output = ()> + 'a>>>,
    /// The client has closed its sending side. Its watchers continue until it cancels the call.
    has_ended: bool,
}

impl Requests<'_> {
    /// Polls the create request in progress. Returns false while its permission check runs.
    fn is_idle(&mut self, context: &mut Context<'_>) -> bool {
        if let Some(creating) = &mut self.creating
            && creating.as_mut().poll(context).is_ready()
        {
            self.creating = None;
        }
        self.creating.is_none()
    }

    /// Handles one request of a client's watch stream. A create request is left in `creating` while its permission is checked.
    fn take(&mut self, message: Bytes) -> Result<(), Status> {
        let Client { proxy, key, .. } = *self.client;
        match decode::<WatchRequest>(&message)?.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                self.creating = Some(Box::pin(create(self.client, request)));
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                proxy.hub.borrow_mut().cancel(key, cancel.watch_id);
            }
            Some(RequestUnion::ProgressRequest(_)) => proxy.hub.borrow_mut().progress(key),
            // As in etcd, unknown requests are ignored.
            None => {}
        }
        Ok(())
    }
}

/// Creates a watcher if the client may read its keys, and refuses it otherwise.
async fn create(client: &Client<'_>, request: WatchCreateRequest) {
    let checked = check(client, &request).await;
    let mut hub = client.proxy.hub.borrow_mut();
    match checked {
        Ok(()) => hub.create(client.key, &request),
        // End the stream after a transient error, so that the client retries as after the loss of its member.
        Err(status) if is_transient(&status) => hub.streams[client.key].end = Some(status),
        Err(status) => hub.refuse(client.key, &reason(&status)),
    }
}

/// Formats `status` as etcd does in the `cancel_reason` of a refused watch.
fn reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code, status.message)
}

/// Serves a client's stream. Ready when the stream ends: with its status, or with `None` if the client has cancelled it.
fn poll(
    stream: &mut dyn ReplyStream,
    requests: &mut Requests<'_>,
    context: &mut Context<'_>,
) -> Poll<Option<Status>> {
    let Client { proxy, key, .. } = *requests.client;
    let mut taken = 0;
    let mut is_unfinished = false;
    while requests.is_idle(context) && !requests.has_ended {
        // Stop reading requests after `POLL_REQUESTS` of them in this poll, or while the client leaves too many responses unread.
        if taken >= POLL_REQUESTS || proxy.hub.borrow().is_full(key) {
            is_unfinished = true;
            break;
        }
        taken += 1;
        match stream.poll_request(context) {
            Poll::Ready(Some(message)) => {
                if let Err(status) = message.and_then(|it| requests.take(it)) {
                    return Poll::Ready(Some(status));
                }
            }
            Poll::Ready(None) => requests.has_ended = true,
            Poll::Pending => break,
        }
    }
    if requests.has_ended && stream.poll_cancelled(context).is_ready() {
        return Poll::Ready(None);
    }
    proxy.hub.borrow_mut().register(key, context.waker());
    loop {
        let mut hub = proxy.hub.borrow_mut();
        if let Some(status) = hub.ended(key) {
            return Poll::Ready(Some(status));
        }
        if !hub.has_output(key) {
            break;
        }
        if ready!(stream.poll_ready(context)).is_err() {
            return Poll::Ready(None);
        }
        let message = hub.pop(key);
        drop(hub);
        if let Some(message) = message
            && let Err(status) = send(stream, message)
        {
            return Poll::Ready(Some(status));
        }
    }
    if is_unfinished {
        context.waker().wake_by_ref();
    }
    Poll::Pending
}

/// Checks by a `Range` at the cluster that a client may read the keys that it wants to watch. Joining a watch that the proxy
/// already has would skip the cluster's check, although tokens, permissions or the auth setting may have changed since it began.
async fn check(client: &Client<'_>, create: &WatchCreateRequest) -> Result<(), Status> {
    let (key, range_end) = watched_keys(create);
    let range = RangeRequest {
        key,
        range_end,
        serializable: true,
        count_only: true,
        limit: 1,
        ..RangeRequest::default()
    };
    let metadata = Metadata { token: client.token.clone(), needs_leader: false };
    // Send the `Range` that tests the permission through the proxy's cache: many clients may begin the same watch at once.
    client.proxy.respond(Method::Range, metadata, range.encode_to_vec().into()).await?;
    client.proxy.users.borrow_mut().accept(&client.identity, &client.token);
    Ok(())
}

/// Keeps a stream to the cluster for the watches of one user, until no client needs it.
async fn keep_upstream(proxy: Rc<Proxy>, upstream: usize, identity: WatchIdentity) {
    let mut broken_since = None;
    loop {
        if !poll_fn(|context| proxy.hub.borrow_mut().poll_needed(upstream, context)).await {
            return;
        }
        let token = proxy.users.borrow().token(&identity);
        // Require a leader, so that a member without one ends the stream and the proxy can try another member.
        let metadata = Metadata { token: token.clone(), needs_leader: true };
        let (requests, mut responses) = proxy.client.pass_stream(Method::Watch.path(), metadata);
        let end = loop {
            while let Some(request) = proxy.hub.borrow_mut().next_request(upstream) {
                requests.send(Raw(request.encode_to_vec().into()));
            }
            let next = poll_fn(|context| poll_upstream(&proxy, upstream, &mut responses, context));
            match next.await {
                Next::Request => {}
                // If the cluster rejects the stream's token and the user has a newer one, reconnect with the newer token.
                Next::Response(response)
                    if is_of_old_token(&response)
                        && proxy.users.borrow().token(&identity) != token =>
                {
                    break Status::new(Code::Unavailable, response.cancel_reason);
                }
                Next::Response(response) => {
                    broken_since = None;
                    let mut hub = proxy.hub.borrow_mut();
                    if is_of_old_token(&response) && hub.is_restarting(upstream) {
                        // The cluster refuses the auth token that the proxy took from a client. End the clients' watch streams,
                        // so that they reconnect with new tokens.
                        let end = Status::new(Code::Unavailable, response.cancel_reason.clone());
                        hub.end_streams(upstream, false, &end);
                    }
                    hub.take(upstream, response);
                }
                Next::End(status) => break status,
                Next::Unused => return,
            }
        };
        tracing::debug!(reason = %end.message, "the stream of watches to the cluster has broken");
        let since = *broken_since.get_or_insert_with(Instant::now);
        restart(&mut proxy.hub.borrow_mut(), upstream, &end, since);
        runtime::sleep(PAUSE).await;
    }
}

/// Prepares to recreate the watches of a broken stream to the cluster. A permanent error ends the streams of all its clients. An
/// outage longer than `LEADERLESS_MAX` ends those that require a leader.
fn restart(hub: &mut ProxyWatchHub, upstream: usize, end: &Status, broken_since: Instant) {
    hub.lost(upstream);
    if !is_transient(end) {
        hub.end_streams(upstream, false, end);
    } else if broken_since.elapsed() > LEADERLESS_MAX {
        hub.end_streams(upstream, true, &Unavailable::NoLeader.into());
    }
}

/// Whether the cluster has refused a watch because the token has expired, or is older than the newest change of users and roles.
fn is_of_old_token(response: &WatchResponse) -> bool {
    let reasons = ["invalid auth token", "revision of auth store is old"];
    let is_refused = response.created && response.canceled;
    is_refused && reasons.iter().any(|reason| response.cancel_reason.contains(reason))
}

enum Next {
    /// A watch request is ready to be sent to the cluster.
    Request,
    Response(WatchResponse),
    End(Status),
    /// No client needs the proxy's watch stream to the cluster any more.
    Unused,
}

/// The next event of the proxy's watch stream `upstream` to the cluster: a request to send, a response, or the stream's end.
/// `Unused`: its last client has gone.
fn poll_upstream(
    proxy: &Proxy,
    upstream: usize,
    responses: &mut ResponseReceiver<Raw>,
    context: &mut Context<'_>,
) -> Poll<Next> {
    if let Poll::Ready(is_needed) = proxy.hub.borrow_mut().poll_needed(upstream, context) {
        return Poll::Ready(if is_needed { Next::Request } else { Next::Unused });
    }
    responses.poll_next(context).map(|response| match response {
        Some(Ok(Raw(message))) => match WatchResponse::decode(message) {
            Ok(response) => Next::Response(response),
            Err(error) => Next::End(Status::new(Code::Internal, error.to_string())),
        },
        Some(Err(status)) => Next::End(Status::from(status)),
        None => Next::End(Status::OK),
    })
}

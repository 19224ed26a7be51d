//! `etcdserverpb.Watch`: watchers of the same keys share one watch at the cluster.

mod events;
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
use urd_api::node::poll_done;
use urd_api::v3::requests::decode;
use urd_api::v3::watch::{UnsentEvents, watched_keys};
use urd_base::error::Unavailable;
use urd_client::{Metadata, Raw};
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use urd_rpc::status::CANCELLED;
use urd_rpc::{Code, Method, ReplyStream, Status};
use urd_runtime as runtime;

use self::hub::{OpenedStream, ProxyWatchHub};
use self::upstream::AffectedStreams;
use super::proxy::{Proxy, decode_response, is_transient};
use super::users::WatchIdentity;

const REQUESTS_PER_POLL_MAX: usize = 64;
/// Pause before a broken stream to the cluster is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);
/// How long the stream to the cluster may be broken before the watch streams of clients that
/// require a leader are ended.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);

pub(super) async fn watch(proxy: Rc<Proxy>, metadata: Metadata, mut stream: Box<dyn ReplyStream>) {
    let Metadata { token, needs_leader } = metadata;
    let identity = proxy.users.borrow().identity(&token);
    let OpenedStream { stream_key, upstream, is_upstream_new } =
        proxy.hub.borrow_mut().open_stream(identity.clone(), needs_leader);
    if is_upstream_new {
        runtime::spawn_local(run_upstream(Rc::clone(&proxy), upstream, identity.clone())).detach();
    }
    let client = Client { proxy: &proxy, stream_key, identity, token };
    let mut requests =
        RequestReader { client: &client, pending_create: None, has_sent_last_request: false };
    let mut unsent = UnsentEvents::default();
    let serving =
        poll_fn(|context| poll_client_stream(&mut *stream, &mut requests, &mut unsent, context));
    let status = proxy.until_shutdown(serving).await;
    proxy.hub.borrow_mut().close_stream(stream_key);
    stream.finish(status);
}

/// A client's watch stream.
struct Client<'a> {
    proxy: &'a Proxy,
    /// The stream's key in the hub.
    stream_key: usize,
    identity: WatchIdentity,
    token: Option<Bytes>,
}

struct RequestReader<'a> {
    client: &'a Client<'a>,
    /// The create request whose permission is being checked. Later requests wait, because clients
    /// expect responses in order.
    pending_create: Option<Pin<Box<dyn Future<Output = ()> + 'a>>>,
    /// The client has closed its sending side. Its watchers continue until it cancels the call.
    has_sent_last_request: bool,
}

impl RequestReader<'_> {
    fn wants_request(&self) -> bool {
        let is_creating = self.client.proxy.hub.borrow().is_creating(self.client.stream_key);
        !self.has_sent_last_request && self.pending_create.is_none() && !is_creating
    }

    /// Handles a bounded number of the client's requests. Returns true if it stopped at a limit, so
    /// that more may be waiting.
    fn take_requests(
        &mut self,
        stream: &mut dyn ReplyStream,
        context: &mut Context<'_>,
    ) -> Result<bool, Status> {
        let Client { proxy, stream_key, .. } = *self.client;
        let mut requests_read = 0;
        while poll_done(&mut self.pending_create, context) && self.wants_request() {
            if requests_read >= REQUESTS_PER_POLL_MAX || proxy.hub.borrow().is_full(stream_key) {
                return Ok(true);
            }
            requests_read += 1;
            match stream.poll_request(context) {
                Poll::Ready(Some(message)) => self.handle_request(message?)?,
                Poll::Ready(None) => self.has_sent_last_request = true,
                Poll::Pending => break,
            }
        }
        Ok(false)
    }

    fn handle_request(&mut self, message: Bytes) -> Result<(), Status> {
        let Client { proxy, stream_key, .. } = *self.client;
        match decode::<WatchRequest>(&message)?.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                self.pending_create = Some(Box::pin(create_if_permitted(self.client, request)));
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                proxy.hub.borrow_mut().cancel_watcher(stream_key, cancel.watch_id);
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                proxy.hub.borrow_mut().request_progress(stream_key)
            }
            // As in etcd, unknown requests are ignored.
            None => {}
        }
        Ok(())
    }
}

async fn create_if_permitted(client: &Client<'_>, request: WatchCreateRequest) {
    let checked = check_read_permission(client, &request).await;
    let mut hub = client.proxy.hub.borrow_mut();
    match checked {
        Ok(()) => hub.create_watcher(client.stream_key, &request),
        // End the stream after a transient error, so that the client retries as after the loss of
        // its member.
        Err(status) if is_transient(&status) => {
            hub.streams[client.stream_key].end_status = Some(status)
        }
        Err(status) => hub.refuse(client.stream_key, &cancel_reason(&status)),
    }
}

/// Formats `status` as etcd does in the `cancel_reason` of a refused watch.
fn cancel_reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code, status.message)
}

/// Ready only with the error that ends the stream, which is `CANCELLED` if the client has gone.
fn poll_client_stream(
    stream: &mut dyn ReplyStream,
    requests: &mut RequestReader<'_>,
    unsent: &mut UnsentEvents,
    context: &mut Context<'_>,
) -> Poll<Result<(), Status>> {
    let Client { proxy, stream_key, .. } = *requests.client;
    let has_stopped_early = requests.take_requests(stream, context)?;
    // A cancellation also ends the requests, so it needs a separate poll only while none is read.
    if !requests.wants_request() && stream.poll_cancelled(context).is_ready() {
        return Poll::Ready(Err(CANCELLED));
    }
    proxy.hub.borrow_mut().register_waker(stream_key, context.waker());
    loop {
        ready!(unsent.poll_send(stream, context))?;
        let mut hub = proxy.hub.borrow_mut();
        if let Some(status) = hub.take_end_status(stream_key) {
            return Poll::Ready(Err(status));
        }
        if !hub.has_output(stream_key) {
            break;
        }
        ready!(stream.poll_ready(context))?;
        let message = hub.pop_response(stream_key);
        drop(hub);
        if let Some(message) = message {
            *unsent = message.send_head(stream)?;
        }
    }
    if has_stopped_early {
        // Nothing else wakes this task for requests that are still unread, so poll again after the
        // other tasks.
        context.waker().wake_by_ref();
    }
    Poll::Pending
}

/// Checks by a `Range` at the cluster that a client may read the keys that it wants to watch.
/// Joining a watch that the proxy already has would skip the cluster's check, although tokens,
/// permissions or the auth setting may have changed since it began.
async fn check_read_permission(
    client: &Client<'_>,
    create: &WatchCreateRequest,
) -> Result<(), Status> {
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
    // Use the proxy's cache, since many clients may begin the same watch at once. It keeps a
    // response for one second, and only for the same token, so a revocation takes effect that much
    // later.
    client.proxy.respond(Method::Range, metadata, range.encode_to_vec().into()).await?;
    client.proxy.users.borrow_mut().record_accepted_token(&client.identity, &client.token);
    Ok(())
}

/// Keeps a stream to the cluster for the watches of one user, and opens it again if it breaks. Ends
/// when no client needs it.
async fn run_upstream(proxy: Rc<Proxy>, upstream_key: usize, identity: WatchIdentity) {
    let mut broken_since = None;
    while wait_for_request(&proxy, upstream_key).await
        && let Err(end) =
            run_upstream_once(&proxy, upstream_key, &identity, &mut broken_since).await
    {
        tracing::debug!(reason = %end.message, "the watch stream to the cluster was interrupted");
        let since = *broken_since.get_or_insert_with(Instant::now);
        handle_broken_upstream(&mut proxy.hub.borrow_mut(), upstream_key, &end, since);
        runtime::sleep(RECONNECT_PAUSE).await;
    }
}

/// Returns false if no client needs the upstream any more.
async fn wait_for_request(proxy: &Proxy, upstream_key: usize) -> bool {
    poll_fn(|context| proxy.hub.borrow_mut().poll_has_request(upstream_key, context)).await
}

/// Runs one connection of an upstream until no client needs it, or until it breaks with the
/// returned status. Any response clears `broken_since`.
async fn run_upstream_once(
    proxy: &Proxy,
    upstream_key: usize,
    identity: &WatchIdentity,
    broken_since: &mut Option<Instant>,
) -> Result<(), Status> {
    let token = proxy.users.borrow().token(identity);
    // Require a leader, so that a member without one ends the stream and the proxy can try another
    // member.
    let metadata = Metadata { token: token.clone(), needs_leader: true };
    let (requests, mut responses) = proxy.client.forward_stream(Method::Watch.path(), metadata);
    loop {
        while let Some(request) = proxy.hub.borrow_mut().next_request(upstream_key) {
            requests.send(Raw(request.encode_to_vec().into()));
        }
        let Raw(message) = tokio::select! {
            biased;
            is_needed = wait_for_request(proxy, upstream_key) => {
                if !is_needed {
                    return Ok(());
                }
                continue;
            }
            // A stream that the cluster ends with `OK` has broken too. The caller opens a new one.
            response = responses.next() => response.ok_or(Status::OK)??,
        };
        let response: WatchResponse = decode_response(message)?;
        let mut hub = proxy.hub.borrow_mut();
        if is_stale_token_refusal(&response) {
            let end = Status::new(Code::Unavailable, response.cancel_reason.clone());
            // If the user has a newer token, reconnect with that one.
            if proxy.users.borrow().token(identity) != token {
                return Err(end);
            }
            // If the refused watch was running before the stream broke, end the clients' streams,
            // so that they resume it with new tokens. The refusal of a new watch is passed to its
            // clients below.
            if hub.is_resuming_feed(upstream_key) {
                hub.end_streams(upstream_key, AffectedStreams::All, &end);
            }
        }
        *broken_since = None;
        hub.handle_response(upstream_key, response);
    }
}

/// A permanent error ends the streams of all the upstream's clients. An outage longer than
/// `LEADERLESS_MAX` ends those that require a leader.
fn handle_broken_upstream(
    hub: &mut ProxyWatchHub,
    upstream_key: usize,
    status: &Status,
    broken_since: Instant,
) {
    hub.handle_upstream_loss(upstream_key);
    if !is_transient(status) {
        hub.end_streams(upstream_key, AffectedStreams::All, status);
    } else if broken_since.elapsed() > LEADERLESS_MAX {
        hub.end_streams(
            upstream_key,
            AffectedStreams::RequiringLeader,
            &Unavailable::NoLeader.into(),
        );
    }
}

/// Whether the cluster has refused a watch because the token has expired, or is older than the
/// newest change of users and roles.
fn is_stale_token_refusal(response: &WatchResponse) -> bool {
    let reasons = ["invalid auth token", "revision of auth store is old"];
    let is_refused = response.created && response.canceled;
    is_refused && reasons.iter().any(|reason| response.cancel_reason.contains(reason))
}

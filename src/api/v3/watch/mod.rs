//! `etcdserverpb.Watch`.
//!
//! Each stream has a task that takes requests, lets unsynced watchers catch up, and sends
//! responses. One task of the shard reads new events for all synced watchers ([`deliver_events`]).

mod catch_up;
mod census;
mod deliver;
mod events;
mod groups;
pub mod hub;
mod large;
mod outbox;
mod range;
mod sizes;
mod small_set;
mod stream;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_lite::future::{BoxedLocal, or};
use urd_base::error::{Rejected, Unavailable};
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use urd_rpc::call::Credentials;
use urd_rpc::fair::Share;
use urd_rpc::method::Method;
use urd_rpc::reply::{Reply, ReplyStream};
use urd_rpc::status::{Code, Status};
use urd_store::View;
use urd_store::auth::Caller;

pub use self::events::{EncodedEvents, Outgoing, ResponseEvents};
pub use self::hub::{WatchCounts, WatchHub, WatchOwner, check_create, watched_keys};
use self::large::LargeRevision;
pub use self::outbox::NO_WATCH_ID;
use self::outbox::WatchOutput;
pub use self::range::{EventOptions, WatchedRange};
use self::stream::{CLIENT_GONE, WatchStreamEnd};
use super::access;
use super::requests::decode;
use super::waits::until_leaderless_or_migration_aborted;
use crate::node::{DAMAGED, LeaderAccess, Tasks, WatchAccess, fail_if_damaged};

/// Requests that a stream takes before other tasks run.
const REQUESTS_PER_PASS: usize = 64;
/// A large watch request counts as several against the limit `REQUESTS_PER_PASS`: one more for each
/// multiple of this size.
const BYTES_PER_EXTRA_REQUEST: usize = 16 * 1024;

pub fn watch<N: LeaderAccess + WatchAccess>(
    node: &Rc<N>,
    needs_leader: bool,
    credentials: Credentials,
    reply: Box<dyn Reply>,
) {
    let stream_id = node.state().watchers.borrow_mut().open();
    node.state().watchers.borrow_mut().streams[stream_id].client =
        credentials.client.address.map(|address| address.ip());
    let mut task = StreamTask {
        node: Rc::clone(node),
        stream_id,
        share: reply.scheduler_share(),
        stream: reply.stream(),
        credentials,
        is_input_closed: false,
        pending_turn: None,
        prefetch: None,
    };
    node.spawn_with(|node| async move {
        let must_end =
            async { Err(until_leaderless_or_migration_aborted(&*node, needs_leader).await) };
        let Err(end) = or(must_end, task.run()).await;
        let hub = &node.state().watchers;
        hub.borrow_mut().close(stream_id);
        if hub.borrow().is_empty() {
            node.set_watching(false);
        }
        if let Some(status) = end {
            task.stream.finish(status);
        }
    });
}

/// The task of one watch stream.
struct StreamTask<N> {
    node: Rc<N>,
    /// The stream's number in the hub.
    stream_id: usize,
    share: Share,
    stream: Box<dyn ReplyStream>,
    /// The stream's credentials, which apply to all its requests.
    credentials: Credentials,
    /// The client has closed its sending side.
    is_input_closed: bool,
    /// The stream's place in the shard's queue of large reads. Lagging watchers wait there between
    /// two steps of catching up.
    pending_turn: Option<BoxedLocal<()>>,
    /// Reads the history for lagging watchers on another thread, so that the shard does not wait
    /// for the disk.
    prefetch: Option<BoxedLocal<()>>,
}

impl<N: Tasks + WatchAccess> StreamTask<N> {
    async fn run(&mut self) -> Result<Infallible, WatchStreamEnd> {
        loop {
            let large_revision = poll_fn(|context| self.poll_serve(context)).await?;
            large::send(
                &*self.node,
                self.stream_id,
                large_revision,
                &mut *self.stream,
                &self.share,
            )
            .await?;
        }
    }

    /// Handles the stream's requests and sends its responses. Returns `Poll::Ready` when a revision
    /// must be sent in parts, or when the stream ends. After the client has closed its sending
    /// side, its watchers continue until it cancels the call.
    fn poll_serve(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Box<LargeRevision>, WatchStreamEnd>> {
        if self.node.is_draining() {
            return Poll::Ready(Err(Some(Unavailable::Stopped.into())));
        }
        let has_more_requests = self.take_requests(context)?;
        if self.is_input_closed && self.stream.poll_cancelled(context).is_ready() {
            return Poll::Ready(Err(CLIENT_GONE));
        }
        let is_lagging = self.catch_up(context)?;
        let hub = &self.node.state().watchers;
        while hub.borrow().has_output(self.stream_id) {
            ready!(self.stream.poll_ready(context)).map_err(|_| CLIENT_GONE)?;
            let output = hub.borrow_mut().pop(self.stream_id);
            match output {
                Some(WatchOutput::Short(messages)) => self.stream.send_all(messages),
                Some(WatchOutput::Long(message)) => send(&mut *self.stream, message)?,
                Some(WatchOutput::LargeRevision(large)) => return Poll::Ready(Ok(large)),
                None => {}
            }
        }
        if is_lagging {
            self.request_turn(context);
        }
        if has_more_requests {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Handles a bounded number of the stream's requests. Returns true if it stopped at a limit, so
    /// that more may be waiting.
    fn take_requests(&mut self, context: &mut Context<'_>) -> Result<bool, Status> {
        let mut request_weight = 0;
        while !self.is_input_closed {
            if request_weight >= REQUESTS_PER_PASS
                || self.node.state().watchers.borrow().is_full(self.stream_id)
            {
                return Ok(true);
            }
            match self.stream.poll_request(context) {
                Poll::Ready(Some(message)) => {
                    let message = message?;
                    request_weight += 1 + message.len() / BYTES_PER_EXTRA_REQUEST;
                    handle_request(&self.node, self.stream_id, &self.credentials, &message)?;
                }
                Poll::Ready(None) => self.is_input_closed = true,
                Poll::Pending => break,
            }
        }
        Ok(false)
    }

    /// Lets the lagging watchers read some history, once the stream has its turn among the shard's
    /// large reads. If reads may wait for the disk, another thread prefetches it first. True if
    /// some still lag after the read, false also while they wait.
    fn catch_up(&mut self, context: &mut Context<'_>) -> Result<bool, Status> {
        let published = self.node.published();
        let mut hub = self.node.state().watchers.borrow_mut();
        if hub.has_met_damage {
            return Err(DAMAGED);
        }
        hub.register(self.stream_id, context.waker());
        // Lagging watchers read the history only while the client can take responses.
        let is_blocked = hub.has_lagging_watchers(self.stream_id)
            && self.stream.poll_ready(context).is_pending();
        if is_blocked || !poll_done(&mut self.pending_turn, context) {
            return Ok(false);
        }
        if self.prefetch.is_none()
            && self.node.reads_may_block()
            && let Some(prefetch) = hub.prefetch_job(self.stream_id, &published.view)
        {
            self.prefetch = Some(Box::pin(self.node.run_store_read(prefetch)));
        }
        Ok(poll_done(&mut self.prefetch, context)
            && fail_if_damaged(&*self.node, hub.catch_up(self.stream_id, &published.view))?)
    }

    /// Requests a turn in which the lagging watchers can read more history.
    fn request_turn(&mut self, context: &mut Context<'_>) {
        let node = Rc::clone(&self.node);
        let share = self.share.clone();
        self.pending_turn =
            Some(Box::pin(async move { node.state().turns.wait_for_turn(&share).await }));
        if poll_done(&mut self.pending_turn, context) {
            // A future that is ready at once registers no waker, and the turn is used only in the
            // task's next poll.
            context.waker().wake_by_ref();
        }
    }
}

/// Polls the future in `pending`, if any, and removes it once it is ready. True if no future is
/// left.
pub fn poll_done(
    pending: &mut Option<impl Future<Output = ()> + Unpin>,
    context: &mut Context<'_>,
) -> bool {
    if let Some(future) = pending
        && Pin::new(future).poll(context).is_ready()
    {
        *pending = None;
    }
    pending.is_none()
}

/// Queues a bounded number of new events for the synced watchers of this shard. Returns true if
/// events are left.
pub fn deliver_events<N: WatchAccess>(node: &N) -> bool {
    let published = node.published();
    let mut hub = node.state().watchers.borrow_mut();
    // All watch responses take their ids and their term from this header.
    hub.header = node.header(&published);
    let Ok(has_queued_all_events) = fail_if_damaged(node, hub.step(&published.view)) else {
        return false;
    };
    node.allow_compaction_before(hub.next_revision);
    !has_queued_all_events
}

/// Sends a watch response. Long events follow its head as a separate part, so that watchers share
/// them without a copy. An error ends the stream.
pub fn send(stream: &mut dyn ReplyStream, message: Outgoing) -> Result<(), Status> {
    if message.events.is_empty() {
        stream.send(message.head);
        return Ok(());
    }
    let bytes = u32::try_from(message.payload_len()).map_err(|_| {
        let text = "etcdserver: the events of one revision are larger than a message";
        Status::new(Code::ResourceExhausted, text)
    })?;
    stream.begin_message(bytes);
    stream.send_part(message.head.into_payload());
    stream.send_part(message.events);
    Ok(())
}

fn handle_request<N: Tasks + WatchAccess>(
    node: &Rc<N>,
    stream_id: usize,
    credentials: &Credentials,
    message: &Bytes,
) -> Result<(), Status> {
    let request = decode::<WatchRequest>(message)?;
    if matches!(request.request_union, Some(RequestUnion::CreateRequest(_))) {
        // Subscribe this shard to the store's changes before creating the watcher, so that
        // compaction spares unread events.
        node.set_watching(true);
    }
    // Deliver pending events before handling the request. Some may stay pending, but a new watcher
    // without a start revision does not get them: it begins after the published revision.
    deliver_events(&**node);
    let published = node.published();
    let mut hub = node.state().watchers.borrow_mut();
    match request.request_union {
        Some(RequestUnion::CreateRequest(create)) => {
            let owner = authorize_watcher(&**node, &published.view, credentials, &create);
            hub.create(stream_id, &create, &published.view, owner);
        }
        Some(RequestUnion::CancelRequest(cancel)) => {
            hub.cancel(stream_id, cancel.watch_id, published.view.revision());
        }
        Some(RequestUnion::ProgressRequest(_)) => hub.request_progress(stream_id),
        // As in etcd, a watch request of an unknown kind is ignored.
        None => {}
    }
    Ok(())
}

/// Checks that the client may watch the requested keys, and returns the user that will own the
/// watcher, if any.
fn authorize_watcher<N: Tasks>(
    node: &N,
    view: &View,
    credentials: &Credentials,
    request: &WatchCreateRequest,
) -> Result<Option<WatchOwner>, Rejected> {
    let auth = view.auth();
    if !auth.is_enabled() {
        if node.state().limits.requires_auth {
            return Err(Rejected::PermissionDenied);
        }
        // Record the client certificate's common name as the user, so that the watch can go on if
        // auth is enabled later.
        let common_name = credentials.client.common_name.clone();
        return Ok(common_name.map(|user| WatchOwner { user, password_hash: None }));
    }
    let caller = access::identify(node, auth, credentials);
    let (key, end) = watched_keys(request);
    let permitted = caller.clone().and_then(|caller| auth.check_range(caller.as_ref(), &key, &end));
    let caller = caller.ok().flatten();
    match permitted {
        Ok(()) => Ok(caller.map(|Caller { user, .. }| {
            // Keep the password's hash if a token has proved the user, so that a new password ends
            // the watch.
            let has_token = credentials.token.is_some();
            let token_user = if has_token { auth.user(&user) } else { None };
            WatchOwner { password_hash: token_user.map(|user| user.password_hash().clone()), user }
        })),
        Err(rejected) => {
            access::log_stream_refusal(node, Method::Watch, credentials, caller.as_ref(), rejected);
            Err(rejected)
        }
    }
}

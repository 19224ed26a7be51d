//! `etcdserverpb.Watch`.
//!
//! Each stream has a task that takes requests, lets unsynced watchers catch up, and sends responses. One task of the
//! shard reads new events for all synced watchers ([`deliver_events`]).

mod catch_up;
mod deliver;
mod events;
mod few;
mod groups;
pub mod hub;
mod large;
mod outbox;
mod range;
mod sizes;
mod stream;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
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

pub use self::events::Outgoing;
pub use self::hub::{WatchCounts, WatchHub, WatchOwner, check_create, watched_keys};
use self::large::LargeRevision;
pub use self::outbox::NO_WATCH_ID;
use self::outbox::WatchOutput;
pub use self::range::WatchedRange;
use self::stream::WatchStreamEnd;
use super::access;
use super::requests::decode;
use super::waits::end_without_leader;
use crate::node::{DAMAGED, LeaderAccess, Tasks, WatchAccess, intact};

/// Requests that a stream takes before other tasks run.
const REQUESTS_PER_PASS: usize = 64;
/// A large watch request counts as several against the limit `REQUESTS_PER_PASS`: one more for each multiple of this size.
const REQUEST_BYTES: usize = 16 * 1024;

pub fn watch<N: LeaderAccess + WatchAccess>(
    node: &Rc<N>,
    needs_leader: bool,
    credentials: Credentials,
    reply: Box<dyn Reply>,
) {
    let mut turn = Turn { share: reply.share(), waits: None };
    let mut stream = reply.stream();
    let leaderless = end_without_leader(node, needs_leader);
    let key = node.state().watchers.borrow_mut().open();
    let mut prefetch = Prefetch::default();
    let mut requests = Requests { credentials, has_ended: false };
    node.spawn_with(|node| async move {
        let passes = async {
            loop {
                let next = poll_fn(|context| {
                    let stream = &mut *stream;
                    pass(&node, key, stream, &mut requests, &mut prefetch, &mut turn, context)
                });
                let sent = match next.await {
                    Ok(it) => large::send(&*node, key, it, &mut *stream, &turn.share).await,
                    Err(end) => Err(end),
                };
                if let Err(end) = sent {
                    return end;
                }
            }
        };
        let end = or(leaderless, passes).await;
        let hub = &node.state().watchers;
        hub.borrow_mut().close(key);
        if hub.borrow().is_empty() {
            node.set_watching(false);
        }
        if let Some(status) = end {
            stream.finish(status);
        }
    });
}

/// The state of a watch stream's receiving side.
struct Requests {
    /// The stream's credentials, which apply to all its requests.
    credentials: Credentials,
    /// The client has closed its sending side.
    has_ended: bool,
}

/// Prefetches the history for a stream's lagging watchers on another thread, so that the shard does not wait for the disk.
#[derive(Default)]
struct Prefetch(Option<BoxedLocal<()>>);

impl Prefetch {
    /// Starts or polls the prefetch of the history that the stream's lagging watchers read next. False until it has finished.
    fn is_done<N: Tasks>(
        &mut self,
        node: &Rc<N>,
        hub: &WatchHub,
        stream: usize,
        view: &View,
        context: &mut Context<'_>,
    ) -> bool {
        if self.0.is_none() && node.reads_aside() {
            self.0 = hub.reader(stream).map(|read| {
                let view = view.clone();
                Box::pin(node.aside(move || read(&view))) as BoxedLocal<()>
            });
        }
        poll_done(&mut self.0, context)
    }
}

/// A watch stream's place in the shard's queue of large reads. Lagging watchers wait there between two steps of catching up.
struct Turn {
    share: Share,
    waits: Option<BoxedLocal<()>>,
}

impl Turn {
    /// Requests a turn from the shard's scheduler of large reads, so that the stream's lagging watchers can read more history.
    fn request<N: Tasks>(&mut self, node: &Rc<N>, context: &mut Context<'_>) {
        let node = Rc::clone(node);
        let share = self.share.clone();
        self.waits = Some(Box::pin(async move { node.state().turns.next(&share).await }));
        if poll_done(&mut self.waits, context) {
            context.waker().wake_by_ref();
        }
    }
}

/// Polls the future in `wait`, if any, and removes it once it is ready. True if no future is left.
fn poll_done(wait: &mut Option<BoxedLocal<()>>, context: &mut Context<'_>) -> bool {
    if let Some(future) = wait
        && future.as_mut().poll(context).is_ready()
    {
        *wait = None;
    }
    wait.is_none()
}

/// Queues a bounded number of new events for the synced watchers of this shard. Returns true if events are left.
pub fn deliver_events<N: WatchAccess>(node: &N) -> bool {
    let published = node.published();
    let mut hub = node.state().watchers.borrow_mut();
    hub.set_header(node.header(&published));
    let Ok(is_current) = intact(node, hub.step(&published.view)) else { return false };
    node.set_watched(hub.next());
    !is_current
}

/// Handles a watch stream's requests and sends its responses. Returns `Poll::Ready` when a revision must be sent in parts, or
/// when the stream ends. After the client has closed its sending side, its watchers continue until it cancels the call.
fn pass<N: Tasks + WatchAccess>(
    node: &Rc<N>,
    key: usize,
    stream: &mut dyn ReplyStream,
    requests: &mut Requests,
    prefetch: &mut Prefetch,
    turn: &mut Turn,
    context: &mut Context<'_>,
) -> Poll<Result<Box<LargeRevision>, WatchStreamEnd>> {
    if node.is_draining() {
        return Poll::Ready(Err(Some(Unavailable::Stopped.into())));
    }
    let unfinished = take_requests(node, key, stream, requests, context).map_err(Some)?;
    if requests.has_ended && stream.poll_cancelled(context).is_ready() {
        return Poll::Ready(Err(None));
    }
    let more = {
        let published = node.published();
        let mut hub = node.state().watchers.borrow_mut();
        if hub.has_failed {
            return Poll::Ready(Err(Some(DAMAGED)));
        }
        hub.register(key, context.waker());
        // Lagging watchers read the history only while the client can take responses.
        (!hub.is_behind(key) || stream.poll_ready(context).is_ready())
            && poll_done(&mut turn.waits, context)
            && prefetch.is_done(node, &hub, key, &published.view, context)
            && intact(&**node, hub.catch_up(key, &published.view)).map_err(Some)?
    };
    while node.state().watchers.borrow().has_output(key) {
        ready!(stream.poll_ready(context)).map_err(|_| None)?;
        let output = node.state().watchers.borrow_mut().pop(key);
        match output {
            Some(WatchOutput::Short(messages)) => stream.send_all(messages),
            Some(WatchOutput::Long(message)) => send(stream, message).map_err(Some)?,
            Some(WatchOutput::Large(large)) => return Poll::Ready(Ok(large)),
            None => {}
        }
    }
    if more {
        turn.request(node, context);
    }
    if unfinished {
        context.waker().wake_by_ref();
    }
    Poll::Pending
}

/// Handles a bounded number of a watch stream's requests. Returns true if it stopped at a limit, so that more may be waiting.
fn take_requests<N: Tasks + WatchAccess>(
    node: &Rc<N>,
    key: usize,
    stream: &mut dyn ReplyStream,
    requests: &mut Requests,
    context: &mut Context<'_>,
) -> Result<bool, Status> {
    let mut taken = 0;
    while !requests.has_ended {
        // Stop reading watch requests to let other tasks run, or while the client leaves too many responses unread.
        if taken >= REQUESTS_PER_PASS || node.state().watchers.borrow().is_full(key) {
            return Ok(true);
        }
        match stream.poll_request(context) {
            Poll::Ready(Some(message)) => {
                let message = message?;
                taken += 1 + message.len() / REQUEST_BYTES;
                take(node, key, &requests.credentials, &message)?;
            }
            Poll::Ready(None) => requests.has_ended = true,
            Poll::Pending => break,
        }
    }
    Ok(false)
}

/// Sends a response. An error ends the stream.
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

fn take<N: Tasks + WatchAccess>(
    node: &Rc<N>,
    key: usize,
    credentials: &Credentials,
    message: &Bytes,
) -> Result<(), Status> {
    let request = decode::<WatchRequest>(message)?;
    if matches!(request.request_union, Some(RequestUnion::CreateRequest(_))) {
        // Subscribe this shard to the store's changes before creating the watcher, so that compaction spares unread events.
        node.set_watching(true);
    }
    // Deliver pending events before handling the request. Some may stay pending, but a new watcher without a start revision does
    // not get them: it begins after the published revision.
    deliver_events(&**node);
    let published = node.published();
    let mut hub = node.state().watchers.borrow_mut();
    match request.request_union {
        Some(RequestUnion::CreateRequest(create)) => {
            let user = watcher(&**node, &published.view, credentials, &create);
            hub.create(key, &create, &published.view, user);
        }
        Some(RequestUnion::CancelRequest(cancel)) => {
            hub.cancel(key, cancel.watch_id, published.view.revision());
        }
        Some(RequestUnion::ProgressRequest(_)) => hub.progress(key),
        // As in etcd, a watch request of an unknown kind is ignored.
        None => {}
    }
    Ok(())
}

/// Checks that the client may watch the requested keys, and returns the user that will own the watcher, if any.
fn watcher<N: Tasks>(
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
        // Record the client certificate's common name as the user, so that the watch can go on if auth is enabled later.
        let name = credentials.client.common_name.clone();
        return Ok(name.map(|user| WatchOwner { user, password_hash: None }));
    }
    let caller = access::identify(node, auth, credentials);
    let (key, end) = watched_keys(request);
    let permitted = caller.clone().and_then(|caller| auth.check_range(caller.as_ref(), &key, &end));
    let caller = caller.ok().flatten();
    match permitted {
        Ok(()) => Ok(caller.map(|Caller { user, .. }| {
            let has_token = credentials.token.is_some();
            let proven = if has_token { auth.user(&user) } else { None };
            WatchOwner { password_hash: proven.map(|user| user.password_hash().clone()), user }
        })),
        Err(rejected) => {
            access::refused(node, Method::Watch, credentials, caller.as_ref(), rejected);
            Err(rejected)
        }
    }
}

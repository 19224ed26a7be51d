//! `etcdserverpb.Watch`.
//!
//! Each stream has a task that takes requests, lets unsynced watchers catch up, and sends
//! responses. One task of the shard reads new events for all synced watchers ([`deliver_events`]),
//! and another reads old ones for the watchers that share a scan of the history ([`run_sweeps`]).

mod catch_up;
mod census;
mod deliver;
mod ending;
mod events;
mod groups;
mod horizon;
pub mod hub;
mod interest;
mod large;
mod lost;
mod outbox;
mod range;
mod range_tree;
mod scan;
mod search;
mod sizes;
mod small_set;
mod stream;
mod sweep;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{BoxedLocal, or, yield_now};
use prost::Message;
use urd_base::error::{Rejected, Unavailable};
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use urd_rpc::call::Credentials;
use urd_rpc::fair::Share;
use urd_rpc::method::Method;
use urd_rpc::reply::{Reply, ReplyStream, response_to};
use urd_rpc::status::Status;
use urd_store::View;
use urd_store::auth::Caller;
use urd_store::command::CommandKind;
use urd_store::history::Identify;

pub use self::events::{Outgoing, UnsentEvents};
pub(crate) use self::horizon::Horizon;
use self::hub::WatchOutput;
pub use self::hub::{WatchCounts, WatchHub, WatchOwner, check_create, watched_keys};
pub use self::interest::{Interest, KeyPrefixes};
use self::large::LargeRevision;
pub use self::outbox::NO_WATCH_ID;
pub use self::range::{EventOptions, WatchedRange};
use self::sizes::STEP_BYTES;
use self::stream::{CLIENT_GONE, WatchStreamEnd};
use super::access;
use super::requests::decode;
use super::waits::until_unable_to_serve;
use crate::node::{
    DAMAGED, LeaderAccess, LogAccess, Tasks, WatchAccess, fail_if_damaged, poll_done,
};

/// Requests that a stream takes before other tasks run.
const REQUESTS_PER_PASS: usize = 64;
/// A large watch request counts as several against the limit `REQUESTS_PER_PASS`: one more for each
/// multiple of this size.
const BYTES_PER_EXTRA_REQUEST: usize = 16 * 1024;
/// Among the shard's large reads, the sweep counts as a connection of its own.
const SWEEP_SHARE: Share = Share { user: None, connection: u64::MAX };
const GAP_RETRY_PAUSE: Duration = Duration::from_millis(200);

pub fn watch<N: LeaderAccess + WatchAccess>(
    node: &Rc<N>,
    needs_leader: bool,
    credentials: Credentials,
    reply: Box<dyn Reply>,
) {
    let stream_id = node.state().watchers.borrow_mut().open_for(&reply.account());
    node.state().watchers.borrow_mut().streams[stream_id].client =
        credentials.client.address.map(|address| address.ip());
    let mut task = StreamTask {
        node: Rc::clone(node),
        stream_id,
        share: reply.scheduler_share(),
        stream: reply.stream(),
        credentials,
        is_input_closed: false,
        unsent_events: UnsentEvents::default(),
        work_bytes: 0,
        pending_turn: None,
        prefetch: None,
    };
    node.spawn_with(|node| async move {
        let must_end = async { Err(until_unable_to_serve(&*node, needs_leader).await) };
        let Err(end) = or(must_end, task.run()).await;
        let hub = &node.state().watchers;
        while !hub.borrow_mut().close(stream_id) {
            yield_now().await;
        }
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
    unsent_events: UnsentEvents,
    /// The work of reading and sending since the stream's last turn, or since it last had nothing
    /// to do.
    work_bytes: usize,
    /// The stream's place in the shard's queue of large reads.
    pending_turn: Option<BoxedLocal<()>>,
    /// Reads the history on another thread first, so that the shard does not wait for the disk.
    prefetch: Option<BoxedLocal<()>>,
}

impl<N: LogAccess + WatchAccess> StreamTask<N> {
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
        let was_full = self.take_requests(context)?;
        if self.is_input_closed && self.stream.poll_cancelled(context).is_ready() {
            return Poll::Ready(Err(CLIENT_GONE));
        }
        let node = Rc::clone(&self.node);
        let hub = &node.state().watchers;
        if hub.borrow().has_met_damage {
            return Poll::Ready(Err(Some(DAMAGED)));
        }
        hub.borrow_mut().register(self.stream_id, context.waker());
        loop {
            if was_full && !hub.borrow().is_full(self.stream_id) {
                context.waker().wake_by_ref();
            }
            ready!(self.unsent_events.poll_send(&mut *self.stream, context))
                .map_err(|_| CLIENT_GONE)?;
            let needs_history = hub.borrow().needs_history(self.stream_id);
            if !needs_history {
                self.prefetch = None;
                if !hub.borrow().has_output(self.stream_id) {
                    (self.work_bytes, self.pending_turn) = (0, None);
                    let end = hub.borrow().end_status(self.stream_id).cloned();
                    return end.map_or(Poll::Pending, |status| Poll::Ready(Err(Some(status))));
                }
            }
            // Nothing is read or encoded for a client that cannot take it.
            ready!(self.stream.poll_ready(context)).map_err(|_| CLIENT_GONE)?;
            let capacity = ready!(self.stream.poll_capacity(context)).map_err(|_| CLIENT_GONE)?;
            let has_read = needs_history && self.may_read_history(context);
            let published = node.published();
            if has_read {
                let read = hub.borrow_mut().read_history(self.stream_id, &published.view, capacity);
                self.work_bytes += fail_if_damaged(&*node, read)?;
            } else if !hub.borrow().has_output(self.stream_id) {
                return Poll::Pending;
            }
            // Long responses cost much, above all as JSON, so a backlog of them counts as a large read.
            if hub.borrow().has_long_output(self.stream_id) && !self.has_turn(context) {
                return Poll::Pending;
            }
            let output = hub.borrow_mut().pop(self.stream_id, &published.view, capacity);
            match output {
                Some(WatchOutput::Short(messages)) => self.stream.send_all(messages),
                Some(WatchOutput::Long(message)) => {
                    self.work_bytes += message.payload_len();
                    self.unsent_events = message.send_head(&mut *self.stream)?;
                }
                Some(WatchOutput::LargeRevision(large)) => return Poll::Ready(Ok(large)),
                None => {}
            }
        }
    }

    /// Handles a bounded number of the stream's requests. Returns true if it has stopped because the
    /// outbox is full.
    fn take_requests(&mut self, context: &mut Context<'_>) -> Result<bool, Status> {
        let mut request_weight = 0;
        while !self.is_input_closed {
            if self.node.state().watchers.borrow().is_full(self.stream_id) {
                return Ok(true);
            }
            if request_weight >= REQUESTS_PER_PASS {
                context.waker().wake_by_ref();
                break;
            }
            match self.stream.poll_request(context) {
                Poll::Ready(Some(message)) => {
                    let message = message?;
                    request_weight += 1 + message.len() / BYTES_PER_EXTRA_REQUEST;
                    handle_request(&self.node, self.stream_id, &self.credentials, &message)?;
                    pass_gap_for_waiters(&self.node);
                }
                Poll::Ready(None) => self.is_input_closed = true,
                Poll::Pending => break,
            }
        }
        Ok(false)
    }

    /// Whether the stream may do more work now. After each step's worth, it waits for its turn among
    /// the shard's large reads.
    fn has_turn(&mut self, context: &mut Context<'_>) -> bool {
        if self.work_bytes >= STEP_BYTES / 4 {
            self.work_bytes = 0;
            let node = Rc::clone(&self.node);
            let share = self.share.clone();
            self.pending_turn =
                Some(Box::pin(async move { node.state().turns.wait_for_turn(&share).await }));
        }
        poll_done(&mut self.pending_turn, context)
    }

    /// If reads may wait for the disk, the stream also waits for another thread to prefetch the
    /// pages.
    fn may_read_history(&mut self, context: &mut Context<'_>) -> bool {
        if !self.has_turn(context) {
            return false;
        }
        if self.prefetch.is_none() && self.node.reads_may_block() {
            let hub = self.node.state().watchers.borrow();
            let job = hub.prefetch_job(self.stream_id, &self.node.published().view);
            self.prefetch = Some(Box::pin(self.node.run_store_read(job)));
        }
        poll_done(&mut self.prefetch, context)
    }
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

/// Runs the steps of this shard's sweep, each in its turn among the large reads.
pub async fn run_sweeps<N: Tasks>(node: Rc<N>) {
    let hub = &node.state().watchers;
    loop {
        poll_fn(|context| hub.borrow_mut().poll_sweep_wanted(context)).await;
        node.state().turns.wait_for_turn(&SWEEP_SHARE).await;
        if node.reads_may_block() {
            let job = hub.borrow().sweep_prefetch_job(&node.published().view);
            node.run_store_read(job).await;
        }
        let step = hub.borrow_mut().sweep(&node.published().view);
        if let Ok(Some(rest)) = fail_if_damaged(&*node, step)
            && !rest.is_zero()
        {
            node.sleep(rest).await;
        }
    }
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
    if deliver_events(&**node) {
        // No notification may come for the rest, if it concerns no watcher.
        node.set_watching(true);
    }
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

/// Has the store pass its gap, if a [`lost`] watcher of this shard waits for that.
fn pass_gap_for_waiters<N: LogAccess>(node: &Rc<N>) {
    {
        let state = &mut node.state().watchers.borrow_mut().gap_state;
        if !state.has_waiter || std::mem::replace(&mut state.is_proposing, true) {
            return;
        }
    }
    node.spawn_with(|node| async move {
        let message = Bytes::from(Identify::passing_gap().encode_to_vec());
        while !node.is_draining() && node.published().view.may_pass_gap() {
            let passed = response_to(|reply| node.propose(CommandKind::Identify, &message, reply));
            if passed.await.is_ok() {
                break;
            }
            node.sleep(GAP_RETRY_PAUSE).await;
        }
        node.state().watchers.borrow_mut().gap_state.is_proposing = false;
    });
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
        return Ok(common_name.map(|user| WatchOwner { user }));
    }
    let caller = access::identify(node, auth, credentials);
    let (key, end) = watched_keys(request);
    let permitted = caller.clone().and_then(|caller| auth.check_range(caller.as_ref(), &key, &end));
    let caller = caller.ok().flatten();
    match permitted {
        Ok(()) => Ok(caller.map(|Caller { user, .. }| WatchOwner { user })),
        Err(rejected) => {
            access::log_stream_refusal(node, Method::Watch, credentials, caller.as_ref(), rejected);
            Err(rejected)
        }
    }
}

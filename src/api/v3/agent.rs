//! The calls that the lock and election services make to other services. etcd uses a client inside
//! the server for them.
//!
//! These calls have the credentials of the lock's client, and the same checks as a client's calls,
//! also during a migration.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_lite::future::or;
use prost::Message;
use urd_base::error::{Rejected, Unavailable};
use urd_base::race::after;
use urd_base::waker::WakerSlot;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{
    RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use urd_rpc::call::{Call, Credentials};
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::reply::{CallEvent, Cancelled, Proven, Reply, ReplyStream, Respond, unless_cancelled};
use urd_rpc::status::{CANCELLED, Code, Status};
use urd_store::auth::Caller;

use super::access;
use super::requests::decode;
use crate::fair_queue::{Lane, LaneGuard};
use crate::node::ApiNode;

/// The largest part of a large response that is taken at a time.
const PART_BYTES_MAX: usize = 256 * 1024;
/// Pause between two attempts of [`QueueAgent::remove_leftover`].
const REMOVAL_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Routes<N> {
    /// Starts a call with all checks of a client's call.
    pub(super) authenticating: fn(&Rc<N>, Call),
    /// Skips the credential check, so that cleanup works with an expired token.
    pub(super) already_authenticated: fn(&Rc<N>, Call),
}

pub(super) struct TxnFailure {
    pub(super) status: Status,
    /// The outcome is unknown, as after a timeout.
    pub(super) may_be_applied: bool,
}

/// Calls the KV, Lease and Watch services on behalf of the client of a lock or an election.
pub(super) struct QueueAgent<N> {
    pub(super) node: Rc<N>,
    credentials: Credentials,
    routes: Routes<N>,
    /// Remembered while the token is valid, for [`QueueAgent::remove_leftover`].
    user: RefCell<Option<Caller>>,
}

impl<N: ApiNode> QueueAgent<N> {
    pub(super) fn new(node: &Rc<N>, credentials: Credentials, routes: Routes<N>) -> Self {
        Self { node: Rc::clone(node), credentials, routes, user: RefCell::default() }
    }

    /// Makes a unary call. If the future is dropped, the request may still be applied.
    pub(super) async fn call<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Status> {
        self.call_with_own_code(method, request).await.map_err(with_code_unknown)
    }

    /// Like [`Self::call`], for a caller that must know whether a failed transaction has an effect.
    pub(super) async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, TxnFailure> {
        self.call_with_own_code(Method::Txn, request).await.map_err(|status| {
            let is_refused = matches!(
                status.code,
                Code::InvalidArgument
                    | Code::NotFound
                    | Code::PermissionDenied
                    | Code::ResourceExhausted
                    | Code::Unauthenticated
            );
            TxnFailure { status: with_code_unknown(status), may_be_applied: !is_refused }
        })
    }

    /// A linearizable read of `key`, without its value.
    pub(super) async fn read_revisions(&self, key: &Bytes) -> Result<RangeResponse, Status> {
        let request = RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() };
        self.call(Method::Range, &request).await
    }

    async fn call_with_own_code<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Status> {
        let mut responses =
            self.start_call(self.routes.authenticating, method, request, /* caller */ None);
        let response = responses.next().await?;
        if self.node.is_auth_enabled() && self.user.borrow().is_none() {
            let published = self.node.published();
            let user = access::identify(&*self.node, published.view.auth(), &self.credentials);
            self.user.replace(user.ok().flatten());
        }
        decode(&response)
    }

    pub(super) fn watch(&self, request: WatchCreateRequest) -> AgentWatch {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
        AgentWatch(self.start_call(
            self.routes.authenticating,
            Method::Watch,
            &request,
            /* caller */ None,
        ))
    }

    /// Removes a key or a lease that a lock or election call has left, even if the client's token
    /// has expired. Retries for as long as the cluster is unavailable, and after changes of users or
    /// roles, so `request` must be harmless at any later time.
    pub(super) async fn remove_leftover<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Option<A> {
        let is_temporary = |status: &Status| {
            status.code == Code::Unavailable
                || *status == Unavailable::TooManyRequests.into()
                || *status == Rejected::AuthOldRevision.into()
        };
        loop {
            // Act as the remembered user at the present auth revision, so that a change of users
            // does not outdate the call.
            let auth_revision = self.node.published().view.auth().revision();
            let user =
                self.user.borrow().clone().map(|user| Caller { revision: auth_revision, ..user });
            let mut responses =
                self.start_call(self.routes.already_authenticated, method, request, user);
            match responses.next().await {
                Err(status) if is_temporary(&status) && !self.node.is_draining() => {
                    self.node.sleep(REMOVAL_PAUSE).await;
                }
                // A key that could not be removed is deleted when its lease expires.
                outcome => return decode(&outcome.ok()?).ok(),
            }
        }
    }

    /// Runs `work`, but ends with an error as soon as the client cancels its call or the member
    /// stops.
    pub(super) async fn unless_cancelled_or_stopped<T>(
        &self,
        reply: &dyn Reply,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let stopped = after(self.node.until_draining(), Err(Unavailable::Stopped.into()));
        unless_cancelled(reply, or(stopped, work)).await
    }

    /// Waits until no other call of this shard is writing `key`. These writes compare the key's mod
    /// revision, so concurrent ones would all retry until each has won once.
    pub(super) async fn turn_to_write(
        &self,
        key: &Bytes,
        reply: &dyn Reply,
    ) -> Result<LaneGuard, Status> {
        let lanes = &self.node.state().memory.queue_key_lanes;
        unless_cancelled(reply, async { Ok(lanes.lock(Lane::Key(key.clone())).await) }).await
    }

    /// `caller` is a user that is already authenticated.
    fn start_call(
        &self,
        route: fn(&Rc<N>, Call),
        method: Method,
        request: &impl Message,
        caller: Option<Caller>,
    ) -> ResponseReader {
        let mut message = Bytes::from(request.encode_to_vec());
        let pipe = Rc::new(RefCell::new(Pipe::default()));
        let reply = Box::new(ResponseWriter {
            pipe: Rc::clone(&pipe),
            user: caller.map(|caller| Proven { caller, is_tied_to_auth_revision: true }),
            connection: self.credentials.client.connection,
            // A streaming method reads its request from the stream, not from `Call::message`.
            request: method.streams_requests().then(|| std::mem::take(&mut message)),
            partial_message: BytesMut::new(),
            announced_bytes: 0,
        });
        let credentials = self.credentials.clone();
        let call = Call { method, needs_leader: false, credentials, parent: None, message, reply };
        route(&self.node, call);
        ResponseReader(pipe)
    }
}

/// Call this before each write. A client that has given up may have moved on at another member, so
/// what was read since then can belong to its later calls.
pub(super) fn fail_if_cancelled(reply: &dyn Reply) -> Result<(), Status> {
    if reply.cancelled() { Err(CANCELLED) } else { Ok(()) }
}

/// etcd's lock and election services report the errors of inner calls with this code.
fn with_code_unknown(status: Status) -> Status {
    Status { code: Code::Unknown, ..status }
}

/// The responses of a watch. Dropping this value ends the watch.
pub(super) struct AgentWatch(ResponseReader);

impl AgentWatch {
    /// The watch's next response. `None` if the watch was cancelled because its revision is
    /// compacted.
    pub(super) async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        let response: WatchResponse = decode(&self.0.next().await.map_err(with_code_unknown)?)?;
        match response {
            WatchResponse { canceled: true, compact_revision: 1.., .. } => Ok(None),
            WatchResponse { canceled: true, cancel_reason, .. } => {
                Err(Status::new(Code::Unknown, cancel_reason))
            }
            response => Ok(Some(response)),
        }
    }
}

/// The in-memory channel of one inner call.
#[derive(Default)]
struct Pipe {
    messages: VecDeque<Bytes>,
    final_status: Option<Status>,
    /// Set when the reader is dropped.
    is_cancelled: bool,
    reader_waker: WakerSlot,
    writer_waker: WakerSlot,
}

impl Pipe {
    fn push(&mut self, message: Bytes) {
        self.messages.push_back(message);
        self.reader_waker.wake();
    }

    fn end(&mut self, status: Status) {
        self.final_status.get_or_insert(status);
        self.reader_waker.wake();
    }
}

struct ResponseReader(Rc<RefCell<Pipe>>);

impl ResponseReader {
    /// The next response, or the status that ended the call.
    async fn next(&mut self) -> Result<Bytes, Status> {
        poll_fn(|context| {
            let mut pipe = self.0.borrow_mut();
            if let Some(message) = pipe.messages.pop_front() {
                pipe.writer_waker.wake();
                return Poll::Ready(Ok(message));
            }
            if let Some(status) = &pipe.final_status {
                return Poll::Ready(Err(status.clone()));
            }
            pipe.reader_waker.register(context.waker());
            Poll::Pending
        })
        .await
    }
}

impl Drop for ResponseReader {
    fn drop(&mut self) {
        let mut pipe = self.0.borrow_mut();
        pipe.is_cancelled = true;
        pipe.writer_waker.wake();
    }
}

/// The end of the pipe to which the called service responds.
struct ResponseWriter {
    pipe: Rc<RefCell<Pipe>>,
    /// Set only for cleanup calls.
    user: Option<Proven>,
    /// The connection of the client's own call.
    connection: u64,
    /// The request that creates a watch, until the Watch service reads it. `None` for unary calls.
    request: Option<Bytes>,
    /// The parts received so far of a large response, which has `announced_bytes` bytes in all.
    partial_message: BytesMut,
    announced_bytes: usize,
}

impl Drop for ResponseWriter {
    fn drop(&mut self) {
        self.pipe.borrow_mut().end(Unavailable::Stopped.into());
    }
}

impl Respond for ResponseWriter {
    fn unary(self: Box<Self>, message: Encoded) {
        self.pipe.borrow_mut().push(message.into_payload());
    }

    fn fail(self: Box<Self>, status: Status) {
        self.pipe.borrow_mut().end(status);
    }

    fn authenticated_user(&self) -> Option<&Proven> {
        self.user.as_ref()
    }

    fn record(&mut self, _: CallEvent<'_>) {}
}

impl Reply for ResponseWriter {
    fn connection(&self) -> u64 {
        self.connection
    }

    fn stream(self: Box<Self>) -> Box<dyn ReplyStream> {
        self
    }

    fn cancelled(&self) -> bool {
        self.pipe.borrow().is_cancelled
    }

    fn poll_cancelled(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut pipe = self.pipe.borrow_mut();
        if pipe.is_cancelled {
            return Poll::Ready(());
        }
        pipe.writer_waker.register(context.waker());
        Poll::Pending
    }

    fn congested(&self) -> bool {
        false
    }
}

impl ReplyStream for ResponseWriter {
    /// Ready once all earlier responses are read, so that they do not pile up.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Cancelled>> {
        if !self.cancelled() && self.pipe.borrow().messages.is_empty() {
            return Poll::Ready(Ok(()));
        }
        // This registers the waker for a cancellation. The reader also wakes it when it takes a
        // message.
        Reply::poll_cancelled(self, context).map(|()| Err(Cancelled))
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        Reply::poll_cancelled(self, context)
    }

    /// Yields the call's only request. The stream then stays open until the call is cancelled.
    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        match self.request.take() {
            Some(request) => Poll::Ready(Some(Ok(request))),
            None => Reply::poll_cancelled(self, context).map(|()| None),
        }
    }

    fn send(&mut self, message: Encoded) {
        self.pipe.borrow_mut().push(message.into_payload());
    }

    fn begin_message(&mut self, bytes: u32) {
        self.announced_bytes = bytes as usize;
        self.partial_message.reserve(self.announced_bytes);
    }

    /// The receiver is in this process, so there is no flow control.
    fn poll_capacity(&mut self, _: &mut Context<'_>) -> Poll<Result<usize, Cancelled>> {
        Poll::Ready(if self.cancelled() { Err(Cancelled) } else { Ok(PART_BYTES_MAX) })
    }

    fn send_part(&mut self, part: Bytes) {
        self.partial_message.extend_from_slice(&part);
        if self.partial_message.len() >= self.announced_bytes {
            self.pipe.borrow_mut().push(self.partial_message.split().freeze());
        }
    }

    fn finish(self: Box<Self>, status: Status) {
        self.pipe.borrow_mut().end(status);
    }
}

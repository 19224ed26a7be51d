//! The calls of one HTTP/2 connection, and their [`Reply`] objects.
//!
//! A call has a slot from the opening of its stream until the service has dropped its [`Reply`], even if the stream was reset
//! before. So a client cannot get around the limit of concurrent calls by resetting streams. A response for a stream that has
//! already ended is dropped.
//!
//! To respond is synchronous: the session writes frames, and the connection's task is woken once for all responses until it
//! runs.

use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use http::{Response, StatusCode};
use urd_proto::http2::frame::ErrorCode;
use urd_rpc::fair::HeldMemory;
use urd_rpc::gateway::Backlog;
use urd_rpc::slow::SlowCall;
use urd_rpc::status::DEADLINE_EXCEEDED;
use urd_rpc::{
    Call, CallEvent, Cancelled, ClientInfo, Code, Credentials, Encoded, Frames, Method, Pieces,
    Proven, Reply, ReplyStream, Respond, Status,
};

use super::head::Metadata;
use super::session::Session;
use super::stream::{CallState, ResponseEnd};
use crate::connections::{Connections, Expire};
use crate::control::Control;
use crate::options::Allowance;

pub(crate) struct Calls {
    connections: Rc<Connections>,
    control: Rc<Control>,
    client: Rc<ClientInfo>,
    session: RefCell<Session>,
    memory: RefCell<HeldMemory>,
    /// The share of the memory budget that is charged for this connection's requests while they are being handled.
    handed_memory: RefCell<HeldMemory>,
    /// The number of requests that the service is working on. `held` has their bytes.
    handed: Cell<usize>,
    held: Cell<usize>,
    /// The connection's task has been woken and has not run since.
    woken: Cell<bool>,
    /// Whether a stream waits to send, and must be woken once the connection's queue of unsent bytes has space.
    waiting: Cell<bool>,
    /// Whether received requests wait because the connection is at its limits. If so, a call that ends wakes the connection.
    pub(super) parked: Cell<bool>,
}

impl Calls {
    pub(super) fn new(
        connections: Rc<Connections>,
        control: Rc<Control>,
        client: Rc<ClientInfo>,
        session: Session,
    ) -> Rc<Self> {
        let memory = &connections.options().memory;
        Rc::new(Self {
            memory: RefCell::new(HeldMemory::new(Arc::clone(memory))),
            handed_memory: RefCell::new(HeldMemory::until_the_end(Arc::clone(memory))),
            connections,
            control,
            client,
            session: RefCell::new(session),
            handed: Cell::new(0),
            held: Cell::new(0),
            woken: Cell::new(false),
            waiting: Cell::new(false),
            parked: Cell::new(false),
        })
    }

    /// Borrows the HTTP/2 session, and gives it a send buffer from the shard's pool if it has none.
    pub(super) fn session(&self) -> RefMut<'_, Session> {
        let mut session = self.session.borrow_mut();
        if session.sender.out.capacity() == 0 {
            session.sender.renew(self.connections.send_buffer_take());
        }
        session
    }

    /// Lets calls wake the connection's task again. Must be called at the start of each poll of that task.
    pub(super) fn begin_poll(&self) {
        self.woken.set(false);
    }

    fn wake(&self) {
        if !self.woken.replace(true) {
            self.control.wake();
        }
    }

    /// Whether the connection may pass another request to the service.
    pub(super) fn has_capacity(&self) -> bool {
        let session = self.session.borrow();
        self.handed.get() < self.connections.options().streams_max as usize
            && self.held.get() <= session.bounds.allowance.held
            && session.has_capacity()
    }

    /// Charges the connection's unread responses and its requests to the memory budget. A request that is being handled counts
    /// twice, since most are also copied into a batch for raft.
    pub(super) fn count_memory(&self) {
        let session = self.session.borrow();
        let unread = session.unread_bytes();
        self.memory.borrow_mut().set(unread + session.bodies_bytes);
        self.handed_memory.borrow_mut().set(2 * self.held.get());
        self.control.record_unread(unread, self.connections.tick());
    }

    /// Wakes the streams that wait to send, if the connection's send queue has space. The connection calls this after each send.
    pub(super) fn wake_waiting(&self) {
        if self.waiting.get() && self.session.borrow().has_capacity() {
            self.waiting.set(false);
            self.session.borrow_mut().wake_all();
        }
    }

    /// Sets or removes a call's deadline. `is_ours`: it is the server's timeout for receiving the body, not `grpc-timeout`.
    pub(super) fn set_deadline(self: &Rc<Self>, key: usize, at: Option<Instant>, is_ours: bool) {
        let deadline = at.map(|at| {
            let calls: Weak<Self> = Rc::downgrade(self);
            self.connections.deadline_insert(at, calls, key)
        });
        let before = match self.session.borrow_mut().streams.get_mut(key) {
            Some(stream) => {
                stream.call.deadline_is_ours = is_ours;
                std::mem::replace(&mut stream.call.deadline, deadline)
            }
            None => deadline,
        };
        if let Some(before) = before {
            self.connections.deadline_remove(before);
        }
    }

    /// Builds the `Call` that passes the gRPC request in slot `key` to the service, and counts it in the connection's limits.
    pub(super) fn start(
        self: &Rc<Self>,
        key: usize,
        method: Method,
        metadata: Metadata,
        message: Bytes,
    ) -> Call {
        let Metadata { needs_leader, token, is_from_gateway, parent, version } = metadata;
        let start = self.connections.statistics().call_started(method, version, message.len());
        self.hand_over(key, message.len());
        let reply = Box::new(CallResponder {
            calls: Rc::clone(self),
            key,
            method,
            start,
            sent: 0,
            code: None,
        });
        // A gateway calls on behalf of others, so its certificate must not name the user.
        let client = if is_from_gateway {
            self.client.without_common_name()
        } else {
            Rc::clone(&self.client)
        };
        let credentials = Credentials { token, client };
        Call { method, needs_leader, credentials, parent, message, reply }
    }

    /// Ends a call that has not reached the service.
    pub(super) fn refuse(&self, key: usize, http: StatusCode, status: &Status) {
        self.session().respond_status(key, http, status);
        self.release(key);
    }

    /// Records that the service gets the request in slot `key`. The request and its `bytes` count against the connection's
    /// limits until [`Calls::release`].
    pub(super) fn hand_over(&self, key: usize, bytes: usize) {
        if let Some(stream) = self.session.borrow_mut().streams.get_mut(key) {
            stream.call.handed = true;
            stream.call.held = bytes;
        }
        self.held.set(self.held.get() + bytes);
        self.handed.set(self.handed.get() + 1);
    }

    pub(super) fn respond_http(&self, key: usize, response: Response<Bytes>) {
        self.session().respond_http(key, response);
        self.release(key);
        self.wake();
    }

    /// Responds to a non-gRPC request with a body in pieces, until its end or until the client resets the stream.
    pub(super) async fn respond_in_pieces(
        &self,
        key: usize,
        head: &http::response::Parts,
        mut pieces: Box<dyn Pieces>,
    ) {
        self.session().begin_http(key, head);
        self.wake();
        while let Some(piece) = poll_fn(|context| self.poll_piece(key, &mut *pieces, context)).await
        {
            self.session().send_part(key, piece);
            self.wake();
        }
        if pieces.is_cut_off() {
            self.session().abort(key, ErrorCode::INTERNAL_ERROR);
        }
        self.session().end(key, ResponseEnd::Plain);
        self.release(key);
        self.wake();
    }

    /// Ready when the stream in slot `key` can take the next message. Otherwise records that a stream waits, so that the
    /// connection wakes it once its send queue has space.
    fn poll_ready(&self, key: usize, context: &Context<'_>) -> Poll<Result<(), Cancelled>> {
        let ready = self.session().poll_ready(key, context);
        if ready.is_pending() {
            self.waiting.set(true);
        }
        ready
    }

    /// The next piece of a response body, once the stream can send. `None` at the end, or if the client has reset the stream.
    fn poll_piece(
        &self,
        key: usize,
        pieces: &mut dyn Pieces,
        context: &mut Context<'_>,
    ) -> Poll<Option<Bytes>> {
        if ready!(self.poll_ready(key, context)).is_err() {
            return Poll::Ready(None);
        }
        let piece = pieces.poll_piece(context);
        if piece.is_pending() && self.session().poll_cancelled(key, context).is_ready() {
            return Poll::Ready(None);
        }
        piece
    }

    /// Frees slot `key`, once the service has dropped the call or will never get it. Returns the call's last state.
    pub(super) fn release(&self, key: usize) -> CallState {
        let mut session = self.session();
        let Some(stream) = session.streams.get_mut(key) else { return CallState::default() };
        let call = std::mem::take(&mut stream.call);
        session.release(key);
        drop(session);

        self.handed.set(self.handed.get() - usize::from(call.handed));
        self.held.set(self.held.get() - call.held);
        if let Some(deadline) = call.deadline {
            self.connections.deadline_remove(deadline);
        }
        if self.parked.get() {
            self.wake();
        }
        call
    }

    pub(super) fn stream_id(&self, key: usize) -> Option<u32> {
        self.session.borrow().streams.get(key).map(|stream| stream.id)
    }

    /// Whether stream `id` is still in slot `key`, and waits for a response.
    pub(super) fn awaits_response(&self, key: usize, id: u32) -> bool {
        let session = self.session.borrow();
        session.streams.get(key).is_some_and(|stream| stream.id == id && !stream.is_answered())
    }
}

impl Backlog for Calls {
    fn under_way(&self) -> usize {
        self.handed.get()
    }

    fn congested(&self) -> bool {
        let queued = self.session.borrow().queued;
        queued > 0 && queued > Allowance::at(self.connections.options().memory.level()).queued
    }
}

impl Expire for Calls {
    fn expire(&self, key: usize) {
        let mut session = self.session();
        let Some(stream) = session.streams.get_mut(key) else { return };
        stream.call.deadline = None;
        stream.call.expired = true;
        stream.wake();
        // If the service has the call (`handed`), the slot stays taken until the service drops it.
        let handed = stream.call.handed;
        session.expire(key, &DEADLINE_EXCEEDED);
        drop(session);
        if !handed {
            self.release(key);
        }
        self.wake();
    }
}

/// The service's handle for responding to a call. Dropping it frees the call's slot. An unanswered call gets `INTERNAL`.
struct CallResponder {
    calls: Rc<Calls>,
    key: usize,
    method: Method,
    /// When the service got the call.
    start: Instant,
    /// Bytes of the last response message.
    sent: usize,
    /// The gRPC status code under which the metrics count this call. `None` until the service responds.
    code: Option<Code>,
}

impl CallResponder {
    /// The gRPC code to count in the metrics: `code`, or [`Code::Cancelled`] if the client no longer waits for a response.
    fn delivered(&self, code: Code) -> Code {
        if self.calls.session().awaits_response(self.key) { code } else { Code::Cancelled }
    }

    fn count_sent(&mut self, bytes: usize) {
        self.sent = bytes;
        self.calls.connections.statistics().call_sent(self.method, bytes);
    }
}

impl Drop for CallResponder {
    fn drop(&mut self) {
        // If the service has dropped the call without a response, a client that still waits gets `INTERNAL`.
        let code = self.code.unwrap_or_else(|| self.delivered(Code::Internal));
        let call = self.calls.release(self.key);
        let code = if call.expired { Code::DeadlineExceeded } else { code };
        let connections = &self.calls.connections;
        let took = connections.statistics().methods.handled(self.method, code, self.start);
        connections.record_if_slow(SlowCall {
            method: self.method,
            took,
            client: self.calls.client.address,
            request_bytes: call.held,
            response_bytes: if code == Code::Ok { self.sent } else { 0 },
        });
        self.calls.wake();
    }
}

impl Respond for CallResponder {
    /// Queues the call's only response on its HTTP/2 connection, and ends the call.
    fn unary(mut self: Box<Self>, message: Encoded) {
        let answered = self.calls.session().respond_unary(self.key, message);
        if self.calls.session.borrow().queued > 0 {
            // Response bytes wait in the connection's queue. Update the memory budget now: many more responses may be queued
            // before the connection's task does so.
            self.calls.count_memory();
        }
        if let Ok(bytes) = answered {
            self.count_sent(bytes);
        }
        // `drop` counts the call in the metrics under this code.
        self.code = Some(answered.err().unwrap_or(Code::Ok));
    }

    fn fail(mut self: Box<Self>, status: Status) {
        self.code = Some(self.delivered(status.code));
        self.calls.session().respond_status(self.key, StatusCode::OK, &status);
    }

    fn under_way(&self) -> usize {
        self.calls.under_way()
    }

    fn proven(&self) -> Option<&Proven> {
        None
    }

    fn record(&mut self, _: CallEvent<'_>) {}
}

impl Reply for CallResponder {
    fn stream(self: Box<Self>) -> Box<dyn ReplyStream> {
        self.calls.session().begin_stream(self.key);
        self.calls.wake();
        self
    }

    fn cancelled(&self) -> bool {
        !self.calls.session().awaits_response(self.key)
    }

    fn poll_cancelled(&self, context: &mut Context<'_>) -> Poll<()> {
        self.calls.session().poll_cancelled(self.key, context)
    }

    fn congested(&self) -> bool {
        self.calls.congested()
    }

    fn connection(&self) -> u64 {
        self.calls.client.connection
    }
}

impl ReplyStream for CallResponder {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Cancelled>> {
        self.calls.poll_ready(self.key, context)
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.calls.session().poll_cancelled(self.key, context)
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let request = self.calls.session().poll_request(self.key, context);
        if let Poll::Ready(Some(Ok(message))) = &request {
            self.calls.connections.statistics().call_received(self.method, message.len());
        }
        request
    }

    fn send(&mut self, message: Encoded) {
        let sent = self.calls.session().send(self.key, message);
        if let Some(bytes) = sent {
            self.count_sent(bytes);
        }
        self.calls.wake();
    }

    fn send_all(&mut self, messages: Frames) {
        // With gzip, each message is compressed by itself. Otherwise the buffer already has the form in which it is sent.
        if self.calls.session().is_compressed(self.key) {
            return messages.into_messages().for_each(|message| self.send(message));
        }
        let payload = messages.bytes() - messages.len() * Encoded::HEAD_BYTES;
        self.calls.connections.statistics().messages_sent(self.method, messages.len(), payload);
        self.calls.session().send_part(self.key, messages.into_bytes());
        self.calls.wake();
    }

    fn begin_message(&mut self, bytes: u32) {
        self.calls.session().begin_message(self.key, bytes);
        self.count_sent(bytes as usize);
        self.calls.wake();
    }

    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, Cancelled>> {
        self.calls.session().poll_capacity(self.key, context)
    }

    fn send_part(&mut self, part: Bytes) {
        self.calls.session().send_part(self.key, part);
        self.calls.wake();
    }

    fn finish(mut self: Box<Self>, status: Status) {
        self.code = Some(self.delivered(status.code));
        self.calls.session().end(self.key, ResponseEnd::Status(status));
    }
}

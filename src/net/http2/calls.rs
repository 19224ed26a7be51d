//! The calls of one HTTP/2 connection, and their [`Reply`] objects.
//!
//! A call occupies a *slot*, its index in [`Session::streams`], from the opening of its stream
//! until the service drops its [`Reply`], even if the stream was reset before. So a client cannot
//! evade the limit on concurrent calls by resetting streams. A response for a stream that has
//! already ended is dropped.
//!
//! Responding is synchronous: the session writes the frames, and the connection's task is woken
//! once to send all of them.

use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use http::{Response, StatusCode};
use urd_proto::http2::frame::ErrorCode;
use urd_rpc::fair::HeldMemory;
use urd_rpc::gateway::ConnectionBacklog;
use urd_rpc::slow::SlowCall;
use urd_rpc::status::DEADLINE_EXCEEDED;
use urd_rpc::{
    BodyPieces, Call, CallEvent, Cancelled, ClientInfo, Code, Credentials, Encoded, Frames, Method,
    Proven, Reply, ReplyStream, Respond, Status,
};

use super::head::CallMetadata;
use super::session::Session;
use super::stream::{CallState, DeadlineKind, ResponseEnd, StreamHandle};
use crate::connections::{Connections, Expire};
use crate::control::Control;
use crate::options::Allowance;

pub(crate) struct Calls {
    connections: Rc<Connections>,
    control: Rc<Control>,
    client: Rc<ClientInfo>,
    session: RefCell<Session>,
    /// Unread responses and buffered request bodies.
    buffers_charge: RefCell<HeldMemory>,
    /// Requests whose handlers are running. They are charged separately, because sending responses
    /// cannot free them.
    in_service_charge: RefCell<HeldMemory>,
    /// The number of requests that the service is working on. `bytes_in_service` has their bytes.
    requests_in_service: Cell<usize>,
    bytes_in_service: Cell<usize>,
    /// The connection's task has been woken and has not run since.
    is_connection_woken: Cell<bool>,
    /// Whether a stream waits to send, and must be woken once the connection's queue of unsent
    /// bytes has space.
    has_blocked_streams: Cell<bool>,
    /// Whether received requests wait because the connection is at its limits. If so, a call that
    /// ends wakes the connection.
    pub(super) has_waiting_requests: Cell<bool>,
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
            buffers_charge: RefCell::new(HeldMemory::new(Arc::clone(memory))),
            in_service_charge: RefCell::new(HeldMemory::until_call_end(Arc::clone(memory))),
            connections,
            control,
            client,
            session: RefCell::new(session),
            requests_in_service: Cell::new(0),
            bytes_in_service: Cell::new(0),
            is_connection_woken: Cell::new(false),
            has_blocked_streams: Cell::new(false),
            has_waiting_requests: Cell::new(false),
        })
    }

    /// Borrows the HTTP/2 session, and gives it a send buffer from the shard's pool if it has none.
    #[inline]
    pub(super) fn session(&self) -> RefMut<'_, Session> {
        let mut session = self.session.borrow_mut();
        if session.sender.buffer.capacity() == 0 {
            session.sender.replace_buffer(self.connections.take_send_buffer());
        }
        session
    }

    /// Lets calls wake the connection's task again. Must be called at the start of each poll of
    /// that task.
    pub(super) fn rearm_wakeup(&self) {
        self.is_connection_woken.set(false);
    }

    fn wake_connection(&self) {
        if !self.is_connection_woken.replace(true) {
            self.control.wake();
        }
    }

    #[inline]
    pub(super) fn has_capacity(&self) -> bool {
        let session = self.session.borrow();
        self.requests_in_service.get() < self.connections.options().streams_max as usize
            && self.bytes_in_service.get() <= session.bounds.allowance.in_service_bytes_max
            && session.has_capacity()
    }

    /// A request in service counts twice, since most are also copied into a batch for raft.
    pub(super) fn update_memory_charge(&self) {
        let session = self.session.borrow();
        let unread_bytes = session.unread_bytes();
        self.buffers_charge.borrow_mut().set(unread_bytes + session.bodies_bytes);
        self.in_service_charge.borrow_mut().set(2 * self.bytes_in_service.get());
        self.control.record_unread(unread_bytes, self.connections.current_tick());
    }

    /// The connection calls this after each send.
    pub(super) fn wake_blocked_streams(&self) {
        if self.has_blocked_streams.get() && self.session.borrow().has_capacity() {
            self.has_blocked_streams.set(false);
            self.session.borrow_mut().wake_all();
        }
    }

    /// Makes the call in `slot` expire at the time `at`. It must have no deadline yet.
    pub(super) fn set_deadline(self: &Rc<Self>, slot: usize, at: Instant, kind: DeadlineKind) {
        if let Some(stream) = self.session.borrow_mut().streams.get_mut(slot) {
            debug_assert!(stream.call.deadline.is_none(), "invariant: a call gets one deadline");
            stream.call.deadline =
                Some(self.connections.insert_deadline(at, Rc::<Self>::downgrade(self), slot));
            stream.call.deadline_kind = kind;
        }
    }

    /// Builds the `Call` for the service, and marks it as in service.
    pub(super) fn start(
        self: &Rc<Self>,
        slot: usize,
        method: Method,
        metadata: CallMetadata,
        message: Bytes,
    ) -> Call {
        let CallMetadata { needs_leader, token, is_from_gateway, parent, version } = metadata;
        let start = self.connections.statistics().count_call_start(method, version, message.len());
        self.mark_in_service(slot, message.len());
        let reply = Box::new(CallResponder {
            calls: Rc::clone(self),
            slot,
            method,
            start,
            last_response_bytes: 0,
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
    pub(super) fn refuse(&self, slot: usize, http_status: StatusCode, status: &Status) {
        self.session().respond_status(slot, http_status, status);
        self.release(slot);
    }

    /// The request counts against the connection's limits until [`Calls::release`]. Its body
    /// timeout ends, while a client's deadline stays.
    pub(super) fn mark_in_service(&self, slot: usize, bytes: usize) {
        if let Some(stream) = self.session.borrow_mut().streams.get_mut(slot) {
            stream.call.is_in_service = true;
            stream.call.request_bytes = bytes;
            if stream.call.deadline_kind == DeadlineKind::BodyTimeout
                && let Some(deadline) = stream.call.deadline.take()
            {
                self.connections.remove_deadline(deadline);
            }
        }
        self.bytes_in_service.set(self.bytes_in_service.get() + bytes);
        self.requests_in_service.set(self.requests_in_service.get() + 1);
    }

    pub(super) fn respond_http(&self, slot: usize, response: Response<Bytes>) {
        self.session().respond_http(slot, response);
        self.release(slot);
        self.wake_connection();
    }

    /// Responds to a non-gRPC request with a body in pieces, until its end or until the client
    /// resets the stream.
    pub(super) async fn respond_in_pieces(
        &self,
        slot: usize,
        head: &http::response::Parts,
        mut pieces: Box<dyn BodyPieces>,
    ) {
        self.session().begin_http(slot, head);
        self.wake_connection();
        while let Some(piece) =
            poll_fn(|context| self.poll_piece(slot, &mut *pieces, context)).await
        {
            self.session().send_part(slot, piece);
            self.wake_connection();
        }
        // If the body has ended within a message, reset the stream so that the client notices.
        // `end` then does nothing.
        if pieces.is_cut_off() {
            self.session().abort(slot, ErrorCode::INTERNAL_ERROR);
        }
        self.session().end(slot, ResponseEnd::Plain);
        self.release(slot);
        self.wake_connection();
    }

    fn poll_ready(&self, slot: usize, context: &Context<'_>) -> Poll<Result<(), Cancelled>> {
        let ready = self.session().poll_ready(slot, context);
        if ready.is_pending() {
            self.has_blocked_streams.set(true);
        }
        ready
    }

    /// The next piece of a response body, once the stream can send. `None` at the end, or if the
    /// client has reset the stream.
    fn poll_piece(
        &self,
        slot: usize,
        pieces: &mut dyn BodyPieces,
        context: &mut Context<'_>,
    ) -> Poll<Option<Bytes>> {
        if ready!(self.poll_ready(slot, context)).is_err() {
            return Poll::Ready(None);
        }
        let piece = pieces.poll_piece(context);
        // While no piece is ready, also wait for a reset of the stream.
        if piece.is_pending() && self.session().poll_cancelled(slot, context).is_ready() {
            return Poll::Ready(None);
        }
        piece
    }

    /// Frees a stream's `slot`, once the service has dropped the call or will never get it. Returns
    /// the call's last state.
    pub(super) fn release(&self, slot: usize) -> CallState {
        let mut session = self.session();
        let Some(stream) = session.streams.get_mut(slot) else { return CallState::default() };
        let call = std::mem::take(&mut stream.call);
        session.release(slot);
        drop(session);

        self.requests_in_service
            .set(self.requests_in_service.get() - usize::from(call.is_in_service));
        self.bytes_in_service.set(self.bytes_in_service.get() - call.request_bytes);
        if let Some(deadline) = call.deadline {
            self.connections.remove_deadline(deadline);
        }
        if self.has_waiting_requests.get() {
            self.wake_connection();
        }
        call
    }

    pub(super) fn stream_handle(&self, slot: usize) -> Option<StreamHandle> {
        self.session.borrow().streams.get(slot).map(|stream| StreamHandle { slot, id: stream.id })
    }

    /// Whether the stream is still in its slot, and waits for a response.
    pub(super) fn awaits_response(&self, StreamHandle { slot, id }: StreamHandle) -> bool {
        let session = self.session.borrow();
        session.streams.get(slot).is_some_and(|stream| stream.id == id && !stream.is_answered())
    }
}

impl ConnectionBacklog for Calls {
    fn unanswered_on_connection(&self) -> usize {
        self.requests_in_service.get()
    }

    fn congested(&self) -> bool {
        let queued_bytes = self.session.borrow().queued_bytes;
        queued_bytes > 0
            && queued_bytes
                > Allowance::at_pressure(self.connections.options().memory.pressure())
                    .queued_bytes_max
    }
}

impl Expire for Calls {
    fn expire(&self, slot: usize) {
        let mut session = self.session();
        let Some(stream) = session.streams.get_mut(slot) else { return };
        // Forget the deadline's key: the shard removes an expired deadline itself, and another
        // deadline may reuse the key.
        stream.call.deadline = None;
        stream.call.expired = true;
        stream.wake();
        // If the service has the call, the slot stays taken until the service drops it.
        let is_in_service = stream.call.is_in_service;
        session.expire(slot, &DEADLINE_EXCEEDED);
        drop(session);
        if !is_in_service {
            self.release(slot);
        }
        self.wake_connection();
    }
}

/// The service's handle for responding to a call. Dropping it frees the call's slot. An unanswered
/// call gets `INTERNAL`.
struct CallResponder {
    calls: Rc<Calls>,
    slot: usize,
    method: Method,
    /// When the service got the call.
    start: Instant,
    last_response_bytes: usize,
    /// The gRPC status code under which the metrics count this call. `None` until the service
    /// responds.
    code: Option<Code>,
}

impl CallResponder {
    fn code_unless_cancelled(&self, code: Code) -> Code {
        if self.calls.session().awaits_response(self.slot) { code } else { Code::Cancelled }
    }

    fn count_sent(&mut self, bytes: usize) {
        self.last_response_bytes = bytes;
        self.calls.connections.statistics().count_response_message(self.method, bytes);
    }
}

impl Drop for CallResponder {
    fn drop(&mut self) {
        let code = self.code.unwrap_or_else(|| self.code_unless_cancelled(Code::Internal));
        let call = self.calls.release(self.slot);
        let code = if call.expired { Code::DeadlineExceeded } else { code };
        let connections = &self.calls.connections;
        let took = connections.statistics().methods.handled(self.method, code, self.start);
        connections.record_if_slow(SlowCall {
            method: self.method,
            took,
            client: self.calls.client.address,
            request_bytes: call.request_bytes,
            response_bytes: if code == Code::Ok { self.last_response_bytes } else { 0 },
        });
        self.calls.wake_connection();
    }
}

impl Respond for CallResponder {
    fn unary(mut self: Box<Self>, message: Encoded) {
        let sent_bytes = self.calls.session().respond_unary(self.slot, message);
        if self.calls.session.borrow().queued_bytes > 0 {
            // Update the memory budget now, because many more responses may be queued before the
            // connection's task runs.
            self.calls.update_memory_charge();
        }
        if let Ok(bytes) = sent_bytes {
            self.count_sent(bytes);
        }
        self.code = Some(sent_bytes.err().unwrap_or(Code::Ok));
    }

    fn fail(mut self: Box<Self>, status: Status) {
        self.code = Some(self.code_unless_cancelled(status.code));
        self.calls.session().respond_status(self.slot, StatusCode::OK, &status);
    }

    fn unanswered_on_connection(&self) -> usize {
        self.calls.unanswered_on_connection()
    }

    /// Always `None`: the connection checks no credentials. The layer that does so wraps this
    /// responder.
    fn authenticated_user(&self) -> Option<&Proven> {
        None
    }

    fn record(&mut self, _: CallEvent<'_>) {}
}

impl Reply for CallResponder {
    fn stream(self: Box<Self>) -> Box<dyn ReplyStream> {
        self.calls.session().begin_stream(self.slot);
        self.calls.wake_connection();
        self
    }

    fn cancelled(&self) -> bool {
        !self.calls.session().awaits_response(self.slot)
    }

    fn poll_cancelled(&self, context: &mut Context<'_>) -> Poll<()> {
        self.calls.session().poll_cancelled(self.slot, context)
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
        self.calls.poll_ready(self.slot, context)
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.calls.session().poll_cancelled(self.slot, context)
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let request = self.calls.session().poll_request(self.slot, context);
        if let Poll::Ready(Some(Ok(message))) = &request {
            self.calls.connections.statistics().count_request_message(self.method, message.len());
        }
        request
    }

    fn send(&mut self, message: Encoded) {
        let sent_bytes = self.calls.session().send(self.slot, message);
        if let Some(bytes) = sent_bytes {
            self.count_sent(bytes);
        }
        self.calls.wake_connection();
    }

    fn send_all(&mut self, messages: Frames) {
        // With gzip, each message is compressed by itself. Otherwise the buffer already has the
        // form in which it is sent.
        if self.calls.session().is_compressed(self.slot) {
            return messages.into_messages().for_each(|message| self.send(message));
        }
        let payload_bytes = messages.bytes() - messages.len() * Encoded::HEAD_BYTES;
        self.calls.connections.statistics().count_response_messages(
            self.method,
            messages.len(),
            payload_bytes,
        );
        self.calls.session().send_part(self.slot, messages.into_bytes());
        self.calls.wake_connection();
    }

    /// The metrics count the whole message now.
    fn begin_message(&mut self, bytes: u32) {
        self.calls.session().begin_message(self.slot, bytes);
        self.count_sent(bytes as usize);
        self.calls.wake_connection();
    }

    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, Cancelled>> {
        self.calls.session().poll_capacity(self.slot, context)
    }

    fn send_part(&mut self, part: Bytes) {
        self.calls.session().send_part(self.slot, part);
        self.calls.wake_connection();
    }

    fn finish(mut self: Box<Self>, status: Status) {
        self.code = Some(self.code_unless_cancelled(status.code));
        self.calls.session().end(self.slot, ResponseEnd::Status(status));
    }
}

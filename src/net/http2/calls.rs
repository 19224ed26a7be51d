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
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use http::{Response, StatusCode};
use urd_memory::{Account, Grant, Kind};
use urd_proto::http2::frame::ErrorCode;
use urd_rpc::gateway::ConnectionBacklog;
use urd_rpc::slow::SlowCall;
use urd_rpc::status::DEADLINE_EXCEEDED;
use urd_rpc::{
    BodyPieces, Call, CallEvent, Cancelled, ClientInfo, Code, Credentials, Encoded, Frames, Method,
    Proven, Reply, ReplyStream, Respond, Status,
};

use super::head::{CallMetadata, RequestTarget};
use super::session::Session;
use super::stream::{CallState, ResponseEnd, StreamHandle};
use crate::connections::{Connections, Expire};
use crate::control::Control;
use crate::options::UNANSWERED_CALLS_MAX;

/// A smaller response is covered by the connection's task, together with others.
const COVERED_AT_ONCE_BYTES: usize = 8 * 1024;
/// The most that the response to a lease renewal takes of a flow-control window.
const RENEWAL_RESPONSE_BYTES: usize = 64;
/// The service may have this many unanswered renewals of a stream, whatever its window.
const UNANSWERED_RENEWALS_MIN: usize = 4;

/// Whether the method's responses are always tiny, and a lease depends on them. Such a call goes on
/// whenever the connection can send, however much its other streams have left unread.
fn is_urgent(method: Method) -> bool {
    matches!(method, Method::LeaseKeepAlive | Method::LeaseGrant | Method::LeaseRevoke)
}

pub(crate) struct Calls {
    connections: Rc<Connections>,
    control: Rc<Control>,
    client: Rc<ClientInfo>,
    session: RefCell<Session>,
    /// Covers [`Session::buffered_bytes`].
    buffers: RefCell<Grant>,
    /// The number of requests that the service is working on.
    requests_in_service: Cell<usize>,
    /// The part of `requests_in_service` that is [open-ended](Calls::mark_open_ended).
    open_ended_calls: Cell<usize>,
    /// The connection's task has been woken and has not run since.
    is_connection_woken: Cell<bool>,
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
        Rc::new(Self {
            buffers: RefCell::new(control.account.grant(Kind::Buffers)),
            connections,
            control,
            client,
            session: RefCell::new(session),
            requests_in_service: Cell::new(0),
            is_connection_woken: Cell::new(false),
            open_ended_calls: Cell::new(0),
            has_waiting_requests: Cell::new(false),
        })
    }

    /// Borrows the HTTP/2 session, and gives it a send buffer from the shard's pool if it has none.
    #[inline]
    pub(super) fn session(&self) -> RefMut<'_, Session> {
        let mut session = self.session.borrow_mut();
        if session.sender.buffer.capacity() == 0 {
            session.sender.replace_buffer(self.connections.send_buffers().take());
        }
        session
    }

    /// Borrows the session without a send buffer, for work that rarely writes frames.
    #[inline]
    pub(super) fn state(&self) -> RefMut<'_, Session> {
        self.session.borrow_mut()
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
        self.service_has_capacity() && self.session.borrow().has_capacity()
    }

    /// Whether the request in `slot` is [urgent](is_urgent), and may start ahead of those that wait.
    pub(super) fn may_overtake(&self, slot: usize) -> bool {
        let session = self.session.borrow();
        let target = session.streams.get(slot).and_then(|stream| stream.request.target.as_ref());
        matches!(target, Some(RequestTarget::Call(method, _)) if is_urgent(*method))
            && self.service_has_capacity()
            && session.sender.can_write_data()
    }

    #[inline]
    fn service_has_capacity(&self) -> bool {
        let calls_max = self.connections.options().streams_max.min(UNANSWERED_CALLS_MAX);
        self.requests_in_service.get() - self.open_ended_calls.get() < calls_max as usize
    }

    #[inline]
    pub(super) fn cover_buffers(&self) {
        self.buffers.borrow_mut().cover(self.session.borrow().buffered_bytes());
    }

    /// The account of the call in `slot`.
    pub(super) fn account(&self, slot: usize) -> Account {
        let account = &self.control.account;
        match self.state().streams.get_mut(slot) {
            Some(stream) => stream.account.get_or_insert_with(|| account.for_call()).clone(),
            None => account.clone(),
        }
    }

    /// Covers a stream's data at once, because many streams may send before the connection's task
    /// runs.
    fn finish_sending(&self) {
        self.cover_buffers();
        self.wake_connection();
    }

    /// Makes the call in `slot` expire at the time `at`. It must have no deadline yet.
    pub(super) fn set_deadline(self: &Rc<Self>, slot: usize, at: Instant) {
        if let Some(stream) = self.session.borrow_mut().streams.get_mut(slot) {
            debug_assert!(stream.call.deadline.is_none(), "invariant: a call gets one deadline");
            stream.call.deadline =
                Some(self.connections.insert_deadline(at, Rc::<Self>::downgrade(self), slot));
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
        let CallMetadata { needs_leader, token, is_from_gateway, parent, version, authority } =
            metadata;
        let start = self.connections.statistics().count_call_start(method, version, message.len());
        self.mark_in_service(slot, message.len());
        let reply = Box::new(CallResponder {
            calls: Rc::clone(self),
            slot,
            method,
            start,
            last_response_bytes: 0,
            unanswered_messages: 0,
            code: None,
        });
        // A gateway calls on behalf of others, so its certificate must not name the user.
        let mut client = if is_from_gateway {
            self.client.without_common_name()
        } else {
            Rc::clone(&self.client)
        };
        if let Some(authority) = authority {
            client = client.with_authority(authority);
        }
        let credentials = Credentials { token, client };
        Call { method, needs_leader, credentials, parent, message, reply }
    }

    /// Ends a call that has not reached the service.
    pub(super) fn refuse(&self, slot: usize, http_status: StatusCode, status: &Status) {
        self.session().respond_status(slot, http_status, status);
        self.release(slot);
    }

    /// The request counts against the connection's limits until [`Calls::release`].
    pub(super) fn mark_in_service(&self, slot: usize, bytes: usize) {
        if let Some(stream) = self.session.borrow_mut().streams.get_mut(slot) {
            stream.call.is_in_service = true;
            stream.call.request_bytes = bytes;
        }
        self.requests_in_service.set(self.requests_in_service.get() + 1);
    }

    /// Records that clients decide when the call ends, because its response is a stream or waits for
    /// another call. From now on, it keeps no other request waiting.
    pub(super) fn mark_open_ended(&self, slot: usize) {
        let mut session = self.state();
        let Some(stream) = session.streams.get_mut(slot) else { return };
        if !stream.call.is_in_service || std::mem::replace(&mut stream.call.is_open_ended, true) {
            return;
        }
        self.open_ended_calls.set(self.open_ended_calls.get() + 1);
        if stream.request.streamed_body.is_none() {
            session.end_upload(slot);
        }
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
        self.mark_open_ended(slot);
        self.wake_connection();
        while let Some(mut piece) =
            poll_fn(|context| self.poll_piece(slot, &mut *pieces, context)).await
        {
            // A long piece has a grant of its own, and other responses may share it.
            while !piece.is_empty()
                && let Ok(bytes) = poll_fn(|context| self.state().poll_window(slot, context)).await
            {
                self.session().send_part(slot, piece.split_to(bytes.min(piece.len())));
                self.finish_sending();
            }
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

    /// Lets the connection's task see a stream that now waits for memory.
    fn note_waiting<T>(&self, poll: Poll<T>) -> Poll<T> {
        if poll.is_pending() && self.session.borrow().awaits_share {
            self.wake_connection();
        }
        poll
    }

    fn poll_ready(&self, slot: usize, context: &Context<'_>) -> Poll<Result<(), Cancelled>> {
        let ready = self.state().poll_ready(slot, context);
        self.note_waiting(ready)
    }

    /// Takes the next message of a request stream, which may open the stream's window.
    pub(super) fn poll_request(
        &self,
        slot: usize,
        context: &Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        let mut session = self.state();
        let request = session.poll_request(slot, context);
        if request.is_ready()
            && (!session.sender.buffer.is_empty() || session.uploads.has_waiting())
        {
            self.wake_connection();
        }
        request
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
        if piece.is_pending() && self.state().poll_cancelled(slot, context).is_ready() {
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
        if call.is_open_ended {
            self.open_ended_calls.set(self.open_ended_calls.get() - 1);
        }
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
    fn congested(&self) -> bool {
        self.state().is_congested()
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
    /// Messages that the service has taken from a request stream, minus those that it has sent.
    unanswered_messages: u16,
    /// The gRPC status code under which the metrics count this call. `None` until the service
    /// responds.
    code: Option<Code>,
}

impl CallResponder {
    fn code_unless_cancelled(&self, code: Code) -> Code {
        if self.calls.state().awaits_response(self.slot) { code } else { Code::Cancelled }
    }

    /// Whether the service has more lease renewals than the client has room for responses. Further ones
    /// stay in the stream's buffer, where they take less memory. The service asks again after its next
    /// response.
    fn has_enough_renewals(&self) -> bool {
        let unanswered = usize::from(self.unanswered_messages);
        self.method == Method::LeaseKeepAlive
            && unanswered >= UNANSWERED_RENEWALS_MIN
            && unanswered * RENEWAL_RESPONSE_BYTES > self.calls.state().dependable_window(self.slot)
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
        // Closing an overdrawn connection would free the message only when its task runs.
        let bytes = message.payload_len();
        if bytes > COVERED_AT_ONCE_BYTES && !self.account().grant(Kind::Buffers).try_cover(bytes) {
            self.account().pool().count_refusal();
            let text =
                "urd: no memory is left for the response; try again, or raise --memory-limit";
            return self.fail(Status::new(Code::Unavailable, text));
        }
        let sent_bytes = self.calls.session().respond_unary(self.slot, message);
        if self.calls.session.borrow().queued_bytes > 0
            || sent_bytes.is_ok_and(|bytes| bytes > COVERED_AT_ONCE_BYTES)
        {
            // Cover it now, because many more responses may be queued before the
            // connection's task runs.
            self.calls.cover_buffers();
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
        self.calls.mark_open_ended(self.slot);
        self.calls.wake_connection();
        self
    }

    fn cancelled(&self) -> bool {
        !self.calls.state().awaits_response(self.slot)
    }

    fn poll_cancelled(&self, context: &mut Context<'_>) -> Poll<()> {
        self.calls.state().poll_cancelled(self.slot, context)
    }

    fn congested(&self) -> bool {
        self.calls.congested()
    }

    fn room(&self) -> usize {
        self.calls.state().room(self.slot)
    }

    fn connection(&self) -> u64 {
        self.calls.client.connection
    }

    fn account(&self) -> Account {
        self.calls.account(self.slot)
    }
}

impl ReplyStream for CallResponder {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Cancelled>> {
        let ready = self.calls.poll_ready(self.slot, context);
        if ready.is_pending() && is_urgent(self.method) {
            return self.calls.state().poll_window(self.slot, context).map_ok(drop);
        }
        ready
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.calls.state().poll_cancelled(self.slot, context)
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if self.has_enough_renewals() {
            return Poll::Pending;
        }
        let request = self.calls.poll_request(self.slot, context);
        if let Poll::Ready(Some(Ok(message))) = &request {
            self.unanswered_messages = self.unanswered_messages.saturating_add(1);
            self.calls.connections.statistics().count_request_message(self.method, message.len());
        }
        request
    }

    fn send(&mut self, message: Encoded) {
        self.unanswered_messages = self.unanswered_messages.saturating_sub(1);
        let sent_bytes = self.calls.session().send(self.slot, message);
        if let Some(bytes) = sent_bytes {
            self.count_sent(bytes);
        }
        self.calls.finish_sending();
    }

    fn send_all(&mut self, messages: Frames) {
        // With gzip, each message is compressed by itself. Otherwise the buffer already has the
        // form in which it is sent.
        if self.calls.state().is_compressed(self.slot) {
            return messages.into_messages().for_each(|message| self.send(message));
        }
        let payload_bytes = messages.bytes() - messages.len() * Encoded::HEAD_BYTES;
        self.calls.connections.statistics().count_response_messages(
            self.method,
            messages.len(),
            payload_bytes,
        );
        self.calls.session().send_part(self.slot, messages.into_bytes());
        self.calls.finish_sending();
    }

    /// The metrics count the whole message now.
    fn begin_message(&mut self, bytes: u32) {
        self.calls.session().begin_message(self.slot, bytes);
        self.count_sent(bytes as usize);
        self.calls.wake_connection();
    }

    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, Cancelled>> {
        let capacity = self.calls.state().poll_capacity(self.slot, context);
        self.calls.note_waiting(capacity)
    }

    fn send_part(&mut self, part: Bytes) {
        self.calls.session().send_part(self.slot, part);
        self.calls.finish_sending();
    }

    fn finish(mut self: Box<Self>, status: Status) {
        self.code = Some(self.code_unless_cancelled(status.code));
        self.calls.session().end(self.slot, ResponseEnd::Status(status));
    }
}

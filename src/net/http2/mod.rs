//! HTTP/2: one task for each connection, and none for a gRPC call.
//!
//! ```text
//! socket ─> Session::receive ─ requests ─> Service::call ─> Reply ─> Session::respond_* ─> Sender ─> socket
//!           (session.rs)                                             (response.rs)         (sender.rs)
//! ```
//!
//! Each poll of the task passes the received frames to the [`Session`], and complete requests to
//! the service. A response writes its frames to the send buffer, which is sent at the end of the
//! poll. Responses that are ready later wake the task once for all of them.
//!
//! A connection with too much work in progress ([`Calls::has_capacity`]) passes no new requests to
//! the service, but still exchanges frames. A poll is bounded in bytes and requests, so that the
//! shard's other connections are served, too.
//!
//! The codec is our own: it dominates the cost of a small request. `docs/internals/decisions.md` compares it
//! with the `h2` crate.

mod calls;
mod failure;
mod guard;
mod head;
mod holdings;
mod incoming;
#[cfg(feature = "rigs")]
pub mod probe;
mod queue;
mod response;
mod sender;
mod session;
mod stalls;
mod stream;
mod uploads;

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use http::request::Parts;
use http::{Method as HttpMethod, Request, Response, StatusCode, Uri};
use urd_base::error::Unavailable;
use urd_base::limits::MEMORY_LIMIT_MIN;
use urd_base::race::after;
use urd_memory::reaper::Stall;
use urd_memory::{Account, Grant, Kind, MemoryPlan, Pool};
use urd_proto::http2::frame::PREFACE;
use urd_rpc::arrival::{Arrival, SMALL_REQUEST_BYTES, long_wait_bytes, poll_reserve};
use urd_rpc::responses::plain;
use urd_rpc::{Body, BodyPieces, ClientInfo, Code, Method, NOT_READY_TEXT, Scope, Service, Status};
use urd_runtime as runtime;

use self::calls::Calls;
use self::failure::Http2Failure;
use self::guard::{FloodGuard, FloodLimits};
use self::head::{CallMetadata, RequestTarget};
use self::queue::{End, StreamQueue};
use self::sender::Sender;
use self::session::{Session, SessionEvent, Shutdown};
use self::stream::StreamHandle;
use super::acks::AckAge;
use super::connections::{Connections, Expire};
use super::control::{ConnectionPhase, Control};
use super::options::{
    BYTES_PER_EXTRA_REQUEST, FLOOR_BYTES, IDLE_FRAMES_PER_SECOND, REQUESTS_PER_POLL,
    RESETS_PER_SECOND, UNANSWERED_CALLS_MAX, header_list_bytes,
};
use super::served::{BodyFailure, ServedConnection};
use super::statistics::increase;
use super::transport::{ClientTransport, RECEIVE_BUFFER_BYTES};

/// A refusal counts as this many requests against `REQUESTS_PER_POLL`. Its text may repeat a header
/// that took a single byte on the wire.
const REQUESTS_PER_REFUSAL: usize = 16;
/// Requests that wait for memory may hold back the connection's later frames for this many ticks.
const PAUSED_TICKS_MAX: u64 = 2;

/// Serves a connection that has sent HTTP/2's preface, until it ends. Leaves its last frames, such
/// as a GOAWAY with the client's error, in `transport` for the caller to send.
pub(super) async fn serve<S: Service>(
    transport: &ClientTransport,
    served: Rc<ServedConnection<S>>,
) {
    let ServedConnection { client, connections, control, .. } = &*served;
    let options = connections.options();
    control.enter_phase(ConnectionPhase::Http2, connections.current_tick());
    // With TLS, etcd serves gRPC through Go's HTTP server, which has no rule for pings, unless the
    // address is for gRPC only.
    let limits_pings = !served.is_encrypted || served.scope == Scope::Grpc;
    let guard = FloodGuard::new(FloodLimits {
        idle_frames_per_second: IDLE_FRAMES_PER_SECOND,
        reset_burst_max: RESETS_PER_SECOND.max(4 * options.streams_max.min(UNANSWERED_CALLS_MAX)),
        resets_per_second: RESETS_PER_SECOND,
        ping_interval_min: if limits_pings { options.keepalive_min_time } else { Duration::ZERO },
    });
    let mut session = Session::new(
        options.streams_per_connection(),
        options.message_bytes_max,
        guard,
        &control.account,
    );
    session.origins = options.origins.clone();
    let calls = Calls::new(Rc::clone(connections), Rc::clone(control), Rc::clone(client), session);
    let mut unread = transport.take_unread();
    unread.drain(..PREFACE.len().min(unread.len()));
    let mut connection = Connection {
        transport,
        control,
        connections,
        calls: &calls,
        served: &served,
        unread,
        header_block: Arrival::new(&control.account),
        long_frame: control.account.grant(Kind::Requests),
        awaited_buffers: control.account.grant(Kind::Buffers),
        was_blocked: true,
        paused_since_tick: None,
        waiting_requests: StreamQueue::default(),
        requests_in_poll: 0,
        cached_now: None,
        server_preface: ServerPreface::Withheld,
    };
    let end = connection.run().await;

    let mut session = calls.session();
    session.close();
    if let ConnectionEnd::Failed(failure) = end {
        if matches!(failure, Http2Failure::Flood(_)) {
            increase(&connections.statistics().floods, 1);
        }
        session.write_failure_goaway(failure);
    }
    let unsent = std::mem::take(&mut session.sender.buffer);
    let sent_bytes = std::mem::take(&mut session.sender.sent_bytes);
    transport.leave_unsent(unsent, sent_bytes);
    drop(session);
    // Calls can outlive their connection, and may be waiting for the memory that it has held.
    calls.cover_buffers();
}

/// The URIs of the plain HTTP requests in `bytes`, which a client has sent first on its connection.
/// It stops at the first invalid frame, and finds none on a connection with a gRPC call.
pub(super) fn requested_uris(bytes: &[u8]) -> Vec<Uri> {
    let guard = FloodGuard::new(FloodLimits {
        idle_frames_per_second: IDLE_FRAMES_PER_SECOND,
        reset_burst_max: RESETS_PER_SECOND,
        resets_per_second: RESETS_PER_SECOND,
        ping_interval_min: Duration::ZERO,
    });
    let account = Account::new(&Pool::new(MemoryPlan::of(MEMORY_LIMIT_MIN).pool), 0);
    let mut session = Session::new(u32::MAX, bytes.len(), guard, &account);
    let mut frames = bytes.strip_prefix(PREFACE).unwrap_or_default();
    let mut uris = Vec::new();
    while !frames.is_empty()
        && let Ok(event) = session.receive(&mut frames)
    {
        let Some(SessionEvent::Opened { slot, .. }) = event else { continue };
        match session.take_target(slot) {
            Some(RequestTarget::Http(parts)) => uris.push(parts.uri),
            Some(RequestTarget::Call(..)) => return Vec::new(),
            _ => {}
        }
    }
    uris
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionEnd {
    /// The connection has ended because of a shutdown, a closed or broken socket, or a timeout.
    Closed,
    /// The client violated the protocol or a limit.
    Failed(Http2Failure),
}

/// Why a poll has stopped receiving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Received {
    All,
    /// The poll has reached its limit of bytes or requests.
    Enough,
    /// The send buffer is full, and handling frames may add to it.
    Blocked,
    /// The client's requests wait for memory.
    Paused,
}

/// Whether the server may send its first SETTINGS frame, which it delays while it
/// [sheds](Connections::set_shedding) clients.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ServerPreface {
    /// No frame has been sent: the server is shedding, or the first poll has not checked that yet.
    Withheld,
    /// The client has sent a request without waiting, or has waited long enough. A GOAWAY would
    /// only make it connect again.
    AllowedDuringShedding,
    AllowedBeforeShedding,
}

struct Connection<'a, S> {
    transport: &'a ClientTransport,
    control: &'a Rc<Control>,
    connections: &'a Rc<Connections>,
    calls: &'a Rc<Calls>,
    served: &'a Rc<ServedConnection<S>>,
    /// Received bytes that are left for the next poll.
    unread: Vec<u8>,
    /// A header block in several frames. Flow control does not cover it, so a large one waits in the
    /// socket.
    header_block: Arrival,
    /// Lets a frame arrive that cannot be handled in parts, although buffers are short. Connections
    /// with such frames could otherwise wait for each other.
    long_frame: Grant,
    /// Waits in the pool while the connection lacks buffers. It keeps none.
    awaited_buffers: Grant,
    /// The last poll has left bytes in the transport's buffers.
    was_blocked: bool,
    /// When the socket was first left unread for lack of memory, since it was last empty.
    paused_since_tick: Option<u64>,
    /// Complete requests that wait because the connection is at its limits.
    waiting_requests: StreamQueue,
    /// Counts towards `REQUESTS_PER_POLL`.
    requests_in_poll: usize,
    /// Read lazily, at most once per poll.
    cached_now: Option<Instant>,
    server_preface: ServerPreface,
}

/// The body of a non-gRPC request that is passed on as it arrives.
struct IncomingPieces {
    calls: Rc<Calls>,
    stream: StreamHandle,
}

impl BodyPieces for IncomingPieces {
    /// The body ends early if its stream was reset or its response has ended.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if !self.calls.awaits_response(self.stream) {
            return Poll::Ready(None);
        }
        let piece = self.calls.poll_request(self.stream.slot, context);
        piece.map(|piece| piece.and_then(Result::ok))
    }
}

impl<S: Service> Connection<'_, S> {
    /// Serves the connection until it ends. Shedding delays it only for a limited time: the client
    /// may have no other endpoint, and many calls need no disk.
    async fn run(&mut self) -> ConnectionEnd {
        if self.connections.is_shedding() {
            let delay = self.connections.options().shed_delay;
            if let Some(end) =
                urd_runtime::within(delay, poll_fn(|context| self.poll(context))).await
            {
                return end;
            }
            if self.server_preface == ServerPreface::Withheld {
                self.server_preface = ServerPreface::AllowedDuringShedding;
            }
        }
        poll_fn(|context| self.poll(context)).await
    }

    /// Ready when the connection ends.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<ConnectionEnd> {
        self.control.register_waker(context);
        self.transport.reset_receive_budget();
        self.cached_now = None;
        self.requests_in_poll = 0;
        if self.control.is_ended() {
            return Poll::Ready(ConnectionEnd::Closed);
        }
        self.calls.rearm_wakeup();
        self.update_buffer_and_rate_limits();
        self.queue_due_goaway_and_ping();
        if self.control.must_sweep.take() {
            self.sweep();
        }
        self.admit_uploads(context);
        self.start_waiting_requests();
        let received = self.receive(context);
        self.admit_uploads(context);
        if received == Ok(Received::Paused) || self.control.is_paused.get() {
            self.limit_pause();
        } else if received == Ok(Received::All) {
            self.paused_since_tick = None;
        }
        let has_more_to_send = self.send(context);
        let is_paused = received == Ok(Received::Paused);
        match (received, has_more_to_send) {
            (Err(end), _) | (_, Err(end)) => return Poll::Ready(end),
            (Ok(Received::Enough), Ok(_)) | (Ok(_), Ok(true)) => {
                self.connections.continue_later(self.control)
            }
            // Reading stopped at a full send buffer, which has space again. Poll again: no socket
            // event would wake the task.
            (Ok(Received::Blocked), _) if self.calls.state().sender.can_reply() => {
                context.waker().wake_by_ref()
            }
            (Ok(_), Ok(false)) => {}
        }
        if self.is_shut_down() {
            return Poll::Ready(ConnectionEnd::Closed);
        }
        self.finish_poll(context, is_paused);
        if self.control.is_ended() {
            return Poll::Ready(ConnectionEnd::Closed);
        }
        if !self.waiting_requests.is_empty() && self.calls.has_capacity() {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    #[cold]
    fn limit_pause(&mut self) {
        let tick = self.connections.current_tick();
        if tick - *self.paused_since_tick.get_or_insert(tick) >= PAUSED_TICKS_MAX {
            let refusals = self.calls.session().refuse_blocking_uploads();
            for event in refusals {
                self.on_event(event);
                self.connections.continue_later(self.control);
            }
        }
    }

    /// Reports the connection's memory and state, and arranges for those that wait to be woken.
    fn finish_poll(&mut self, context: &Context<'_>, is_paused: bool) {
        self.calls.cover_buffers();
        let is_blocked = is_paused || self.control.is_blocked();
        if std::mem::replace(&mut self.was_blocked, is_blocked) || is_blocked {
            self.transport.cover_buffers(self.unread.capacity());
        }
        let mut session = self.calls.state();
        session.wake_if_queue_has_shrunk();
        session.release_unused_streams();
        let has_streams = !session.streams.is_empty();
        if self.control.has_streams.replace(has_streams) || self.requests_in_poll > 0 {
            self.control.record_use(self.connections.current_tick());
        }
        let is_held_back = session.awaits_share || !self.waiting_requests.is_empty();
        if is_paused && session.must_pause_for_uploads() || is_held_back && session.is_over_share()
        {
            // The account's charge is rounded up, so less would be granted without the pool having any.
            let bytes = 2 * FLOOR_BYTES + session.account.held()[Kind::Buffers] / 4;
            if self.awaited_buffers.poll_resize(context, bytes).is_ready() {
                self.awaited_buffers.shrink_to(0);
                self.connections.continue_later(self.control);
            }
        } else {
            self.awaited_buffers.stop_waiting();
        }
    }

    /// Reports what has stalled, and ends the streams that the reaper has chosen.
    #[cold]
    fn sweep(&mut self) {
        let session = self.calls.state();
        let is_reading = self.long_frame.bytes() > 0 || !session.must_pause_for_uploads();
        let awaits_frame = session.incoming.has_long_partial_frame() && is_reading;
        drop(session);
        let delivery = self.transport.check_progress(awaits_frame);
        let is_paused = self.control.is_paused.get();
        let stalls = delivery.map(|it| self.calls.state().sweep(it, is_paused)).unwrap_or_default();
        for id in self.control.reaped_streams.take() {
            let event = self.calls.session().end_stalled(id);
            event.into_iter().for_each(|event| self.on_event(event));
        }
        for Stall { holder: id, idle_ticks, held } in stalls {
            if self.calls.state().open_streams.contains_key(&id) {
                let holder = (Rc::clone(self.control), Some(id));
                self.connections.report_stall(Stall { holder, idle_ticks, held });
            }
        }
    }

    fn update_buffer_and_rate_limits(&self) {
        let mut session = self.calls.session();
        session.update_allowance();
        session.adjust_initial_window();
        session.guard.refill_budgets(self.connections.current_second());
    }

    #[inline]
    fn admit_uploads(&mut self, context: &Context<'_>) {
        while self.calls.state().uploads.has_waiting() {
            let Some(slot) = self.calls.session().poll_uploads(context) else { return };
            self.start_or_queue(slot);
        }
    }

    fn queue_due_goaway_and_ping(&mut self) {
        let sheds = self.connections.is_shedding() && self.served.scope.has_grpc();
        if !sheds {
            self.server_preface = ServerPreface::AllowedBeforeShedding;
        }
        let is_draining = self.control.must_drain.get()
            || sheds && self.server_preface == ServerPreface::AllowedBeforeShedding;
        let mut session = self.calls.session();
        if is_draining {
            session.shut_down();
        }
        if self.control.must_ping.take() {
            session.send_keepalive_ping();
        }
    }

    fn is_shut_down(&self) -> bool {
        let session = self.calls.state();
        (session.shutdown == Shutdown::Final || session.has_client_sent_goaway)
            && session.open_streams.is_empty()
            && session.sender.buffer.is_empty()
    }

    /// Reads and handles frames from the socket.
    fn receive(&mut self, context: &mut Context<'_>) -> Result<Received, ConnectionEnd> {
        let transport = self.transport;
        loop {
            if !self.calls.state().sender.can_reply() {
                return Ok(Received::Blocked);
            }
            if self.calls.state().bounds.allowance.bytes < RECEIVE_BUFFER_BYTES {
                self.calls.cover_buffers();
                self.update_buffer_and_rate_limits();
                let event = self.calls.session().receive_partial_data();
                if let Some(event) = event.map_err(ConnectionEnd::Failed)? {
                    self.on_event(event);
                }
            }
            let read_bytes = self.readable_bytes(context).min(RECEIVE_BUFFER_BYTES);
            if read_bytes == 0 {
                return Ok(Received::Paused);
            }
            if self.unread.is_empty() {
                let mut handled = Ok(());
                let handle = |bytes: &[u8]| handled = self.handle_frames(bytes);
                match transport.poll_receive_up_to(context, read_bytes, handle) {
                    Poll::Pending if transport.must_wake_itself() => return Ok(Received::Enough),
                    Poll::Pending => return Ok(Received::All),
                    Poll::Ready(Err(_) | Ok(0)) => return Err(ConnectionEnd::Closed),
                    Poll::Ready(Ok(_)) => handled?,
                }
            } else {
                let unread = std::mem::take(&mut self.unread);
                self.handle_frames(&unread)?;
            }
            if !self.unread.is_empty() {
                return Ok(Received::Enough);
            }
        }
    }

    #[inline]
    fn readable_bytes(&mut self, context: &Context<'_>) -> usize {
        let session = self.calls.state();
        let block_bytes = session.incoming.partial_block_bytes();
        let has_block = block_bytes > 0 || self.header_block.bytes() > 0;
        let readable_bytes = session.readable_bytes();
        if !has_block
            && (readable_bytes == 0 || self.long_frame.bytes() > 0)
            && let Some((length, missing_bytes)) = session.incoming.long_partial_frame()
        {
            let is_reserved = poll_reserve(&mut self.long_frame, context, length).is_ready();
            return if is_reserved { missing_bytes } else { 0 };
        }
        self.long_frame.stop_waiting();
        self.long_frame.shrink_to(0);
        if !has_block {
            return readable_bytes;
        }
        // If the next block is already longer, it inherits the reservation.
        if block_bytes < self.header_block.bytes() {
            self.header_block.finish();
        }
        self.header_block.set_bytes(block_bytes);
        let bytes_max = header_list_bytes(session.account.pool()) as usize;
        let has_room = self.header_block.poll_room(context, 0, bytes_max).is_ready();
        if has_room { session.bounds.allowance.readable(0) } else { 0 }
    }

    /// Leaves the rest in `unread` once `REQUESTS_PER_POLL` is reached.
    fn handle_frames(&mut self, mut bytes: &[u8]) -> Result<(), ConnectionEnd> {
        while !bytes.is_empty() {
            if self.requests_in_poll >= REQUESTS_PER_POLL {
                self.unread.extend_from_slice(bytes);
                return Ok(());
            }
            let event = self.calls.session().receive(&mut bytes).map_err(ConnectionEnd::Failed)?;
            if let Some(event) = event {
                self.on_event(event);
            }
        }
        Ok(())
    }

    fn on_event(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Opened { slot, timeout, is_complete } => {
                self.on_request_head(slot, timeout, is_complete)
            }
            SessionEvent::RequestComplete(slot) => self.start_or_queue(slot),
            SessionEvent::Refused(slot, status) => self.refuse_arriving_body(slot, &status),
            SessionEvent::Reset(slot) => {
                if self.calls.session().is_undispatched(slot) {
                    self.calls.release(slot);
                }
            }
        }
    }

    /// Refuses a call on a connection without gRPC: its address has none, or it was accepted before
    /// the member was ready.
    fn refuse_grpc(&mut self, slot: usize) {
        let status = if self.served.scope == Scope::NotReady {
            Status::new(Code::Unavailable, NOT_READY_TEXT)
        } else {
            let flag = self.served.scope.flag();
            let text = format!("no gRPC at an address of {flag}; use one of --listen-client-urls");
            Status::new(Code::Unimplemented, text)
        };
        self.calls.refuse(slot, StatusCode::OK, &status);
    }

    /// Handles the head of a new request. `is_complete`: it has no body.
    fn on_request_head(&mut self, slot: usize, timeout: Option<Duration>, is_complete: bool) {
        if self.server_preface == ServerPreface::Withheld {
            self.server_preface = ServerPreface::AllowedDuringShedding;
        }
        if self.served.scope == Scope::NotReady {
            // Close the connection gracefully: the client's next one may find the member ready.
            self.control.must_drain.set(true);
        }
        let has_grpc = self.served.scope.has_grpc();
        let target = self.calls.state().take_target_before_body(slot, has_grpc);
        match target {
            // The request is an ordinary one, which starts when its whole body has arrived.
            None => self.await_body(slot, timeout, is_complete),
            Some(RequestTarget::Call(..) | RequestTarget::Refused(..)) if !has_grpc => {
                self.refuse_grpc(slot)
            }
            Some(RequestTarget::Refused(http_status, status)) => {
                self.requests_in_poll += REQUESTS_PER_REFUSAL;
                self.calls.refuse(slot, http_status, &status)
            }
            Some(RequestTarget::Unsupported) => {
                let text = "this path takes content-type application/grpc\n";
                let response = plain(StatusCode::UNSUPPORTED_MEDIA_TYPE, text);
                self.calls.respond_http(slot, response);
            }
            // A call with a request stream goes to the service at once, before its messages arrive.
            Some(RequestTarget::Call(method, metadata)) => {
                if let Some(timeout) = timeout {
                    self.set_timeout(slot, timeout);
                }
                self.requests_in_poll += 1;
                self.start_call(slot, method, metadata, Bytes::new());
            }
            // A request stream goes to the JSON gateway at once, before its body arrives.
            Some(RequestTarget::Http(parts)) => {
                let Some(stream) = self.calls.stream_handle(slot) else { return };
                self.requests_in_poll += 1;
                let body = IncomingPieces { calls: Rc::clone(self.calls), stream };
                self.start_http(slot, *parts, Body::Pieces(Box::new(body)));
            }
        }
    }

    fn set_timeout(&mut self, slot: usize, timeout: Duration) {
        self.calls.set_deadline(slot, self.now() + timeout);
    }

    fn await_body(&mut self, slot: usize, timeout: Option<Duration>, is_complete: bool) {
        match timeout {
            Some(Duration::ZERO) => return self.calls.expire(slot),
            Some(timeout) => self.set_timeout(slot, timeout),
            None => {}
        }
        if is_complete {
            self.start_or_queue(slot);
        }
    }

    fn now(&mut self) -> Instant {
        *self.cached_now.get_or_insert_with(Instant::now)
    }

    fn start_or_queue(&mut self, slot: usize) {
        if self.waiting_requests.is_empty() && self.calls.has_capacity()
            || self.calls.may_overtake(slot)
        {
            self.start_request(slot);
        } else {
            self.waiting_requests.push(End::Back, slot, &self.calls.state().streams);
            self.calls.has_waiting_requests.set(true);
        }
    }

    fn start_waiting_requests(&mut self) {
        while !self.waiting_requests.is_empty()
            && self.requests_in_poll < REQUESTS_PER_POLL
            && self.calls.has_capacity()
        {
            let next = self.waiting_requests.pop(End::Front, &self.calls.state().streams);
            let Some(slot) = next else { break };
            // Skip a call that has ended, for example at its deadline, while the connection's
            // limits held it back.
            if self.calls.state().awaits_response(slot) {
                self.start_request(slot);
            }
        }
        self.calls.has_waiting_requests.set(!self.waiting_requests.is_empty());
    }

    fn start_request(&mut self, slot: usize) {
        self.requests_in_poll += 1;
        let Some((target, body)) = self.calls.state().take_request(slot) else {
            return;
        };
        // Use the decompressed size: on the wire a large request may be tiny.
        let body_bytes = body.as_ref().map_or(0, Bytes::len);
        self.requests_in_poll += body_bytes / BYTES_PER_EXTRA_REQUEST;
        let is_long_wait = target.method().is_some_and(Method::waits_for_others);
        let keeps_request = target.method().is_some_and(Method::keeps_request);
        if !self.fit_memory(slot, body_bytes, keeps_request) {
            self.connections.options().memory.count_refusal();
            return self.refuse_body(slot, &target, &Unavailable::TooManyRequests.into());
        }
        match (target, body) {
            (RequestTarget::Call(method, metadata), Ok(message)) => {
                self.start_call(slot, method, metadata, message);
            }
            (RequestTarget::Http(parts), Ok(body)) => {
                self.start_http(slot, *parts, Body::Whole(body))
            }
            (target, Err(status)) => self.refuse_body(slot, &target, &status),
            // `on_request_head` has already answered these requests.
            (RequestTarget::Refused(..) | RequestTarget::Unsupported, Ok(_)) => {}
        }
        if is_long_wait {
            self.calls.mark_open_ended(slot);
        }
    }

    /// Whether a complete request has the memory that it needs until its response begins.
    #[inline]
    fn fit_memory(&self, slot: usize, bytes: usize, keeps_request: bool) -> bool {
        let mut session = self.calls.state();
        if keeps_request && bytes > SMALL_REQUEST_BYTES {
            session.grant_to_lasting(slot, long_wait_bytes(bytes))
        } else {
            session.fit_reservation(slot, bytes)
        }
    }

    fn start_call(&self, slot: usize, method: Method, metadata: CallMetadata, message: Bytes) {
        let call = self.calls.start(slot, method, metadata, message);
        self.served.service.call(call);
    }

    /// Spawns a task for an HTTP request that is not gRPC. The task ends if the client resets the
    /// stream.
    fn start_http(&self, slot: usize, parts: Parts, body: Body) {
        let body_bytes = if let Body::Whole(bytes) = &body { bytes.len() } else { 0 };
        self.calls.mark_in_service(slot, body_bytes);
        if let Some(refused) = self.served.access_refusal(&parts.uri, &parts.headers) {
            return self.calls.respond_http(slot, refused);
        }
        let calls = Rc::clone(self.calls);
        let is_head = parts.method == HttpMethod::HEAD;
        let request = Request::from_parts(parts, body);
        let served = Rc::clone(self.served);
        let account = calls.account(slot);
        let client = Rc::new(ClientInfo { account, ..ClientInfo::clone(&served.client) });
        runtime::spawn_local(async move {
            let response =
                async { Some(served.respond(&client, request, Rc::<Calls>::clone(&calls)).await) };
            let cancelled =
                after(poll_fn(|context| calls.state().poll_cancelled(slot, context)), None);
            let Some(response) = or(response, cancelled).await else {
                calls.release(slot);
                return;
            };
            let (parts, body) = response.into_parts();
            match body {
                _ if is_head => calls.respond_http(slot, Response::from_parts(parts, Bytes::new())),
                Body::Whole(bytes) if bytes.len() <= FLOOR_BYTES => {
                    calls.respond_http(slot, Response::from_parts(parts, bytes))
                }
                Body::Whole(_) => calls.respond_in_pieces(slot, &parts, Box::new(body)).await,
                Body::Pieces(pieces) => calls.respond_in_pieces(slot, &parts, pieces).await,
            }
        })
        .detach();
    }

    fn refuse_arriving_body(&self, slot: usize, status: &Status) {
        let target = self.calls.session().take_target(slot);
        if let Some(target) = target {
            self.refuse_body(slot, &target, status);
        }
    }

    fn refuse_body(&self, slot: usize, target: &RequestTarget, status: &Status) {
        let RequestTarget::Http(head) = target else {
            return self.calls.refuse(slot, StatusCode::OK, status);
        };
        let failure = if *status == Unavailable::TooManyRequests.into() {
            BodyFailure::NoMemory
        } else {
            let session = self.calls.state();
            BodyFailure::TooLarge(
                session.streams.get(slot).map_or(0, |it| it.request.known_bytes()),
            )
        };
        self.calls.respond_http(slot, self.served.refuse_body(head, failure));
    }

    /// Sends the frames that flow control and the socket allow. Returns true if calling `send`
    /// again would send more.
    fn send(&mut self, context: &mut Context<'_>) -> Result<bool, ConnectionEnd> {
        if self.server_preface == ServerPreface::Withheld {
            return Ok(false);
        }
        let mut session = self.calls.session();
        session.write_waiting_streams();
        let sender = &mut session.sender;
        if sender.holds_ping_ack() && self.is_ping_ack_due(sender) {
            sender.write_held_ping_ack();
        }
        if !sender.holds_ping_ack() {
            self.control.acks.age.set(None);
        }
        match self.transport.poll_send_all(context, &mut sender.buffer, &mut sender.sent_bytes) {
            Poll::Pending => {
                sender.close_last_frame();
                Ok(false)
            }
            Poll::Ready(Err(_)) => Err(ConnectionEnd::Closed),
            Poll::Ready(Ok(())) => {
                sender.close_last_frame();
                Ok(session.can_serve_waiting_streams())
            }
        }
    }

    /// Whether to send the [held acknowledgement](crate::held_acks) now.
    fn is_ping_ack_due(&self, sender: &Sender) -> bool {
        if sender.may_need_larger_window() {
            return true;
        }
        match self.connections.held_acks().start_or_read_age(self.control) {
            AckAge::New => false,
            // Other frames are about to be sent, so the ACK costs no extra system call.
            AckAge::Due => !sender.buffer.is_empty(),
            AckAge::Overdue => true,
        }
    }
}

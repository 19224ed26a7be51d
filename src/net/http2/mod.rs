//! HTTP/2: one task for each connection, and none for a gRPC call.
//!
//! ```text
//! socket ─> Session::receive ─ requests ─> Service::call ─> Reply ─> Session::respond_* ─> Sender ─> socket
//!           (session.rs)                                             (response.rs)         (sender.rs)
//! ```
//!
//! Each poll of the task passes the received frames to the [`Session`], and complete requests to the service. A response
//! writes its frames to the send buffer, which is sent at the end of the poll. Responses that are ready later wake the task
//! once for all of them.
//!
//! A connection with too much work in progress ([`Calls::has_capacity`]) passes no new requests to the service, but still
//! exchanges frames. A poll is bounded in bytes and requests, so that the shard's other connections are served, too.
//!
//! The codec is our own: it dominates the cost of a small request. `docs/decisions.md` compares it with the `h2` crate.

mod calls;
mod failure;
mod guard;
mod head;
mod incoming;
pub mod probe;
mod response;
mod sender;
mod session;
mod stream;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use http::request::Parts;
use http::{Method as HttpMethod, Request, Response, StatusCode};
use urd_base::error::Unavailable;
use urd_base::race::after;
use urd_proto::http2::frame::PREFACE;
use urd_rpc::responses::plain;
use urd_rpc::{APART, Body, Code, Method, Pieces, Scope, Service, Status};
use urd_runtime as runtime;

use self::calls::Calls;
use self::failure::Http2Failure;
use self::guard::{FloodLimits, Guard};
use self::head::{Metadata, RequestTarget};
use self::session::{Session, SessionEvent, Shutdown};
use super::connections::{Connections, Expire};
use super::control::{ConnectionPhase, Control};
use super::gateway::too_many_requests;
use super::options::{
    Allowance, IDLE_FRAMES_PER_SECOND, POLL_REQUEST_BYTES, POLL_REQUESTS, RESETS_PER_SECOND,
};
use super::served::ServedConnection;
use super::statistics::add;
use super::transport::Transport;

/// Serves a connection that has sent HTTP/2's preface, until it ends. Leaves its last frames, such as a GOAWAY with the
/// client's error, in `transport` for the caller to send.
pub(super) async fn serve<S: Service>(transport: &Transport, served: Rc<ServedConnection<S>>) {
    let ServedConnection { client, connections, control, .. } = &*served;
    let options = connections.options();
    control.enter(ConnectionPhase::Http2, connections.tick());
    let guard = Guard::new(FloodLimits {
        idle_frames_per_second: IDLE_FRAMES_PER_SECOND,
        // A client may reset all its calls at once, and some reset a stream twice. Allow a burst of two such rounds.
        resets_at_once: RESETS_PER_SECOND.max(options.streams_max.saturating_mul(4)),
        resets_per_second: RESETS_PER_SECOND,
        ping_interval_min: options.keepalive_min_time,
    });
    let session = Session::new(options.streams_max, options.message_bytes_max, guard);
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
        opened: Vec::new(),
        parked: VecDeque::new(),
        requests: 0,
        now: None,
        // Send no frame until the first poll has checked whether this member sends new clients to other members.
        welcome: Welcome::Withheld,
    };
    let end = poll_fn(|context| connection.poll(context)).await;

    let mut session = calls.session();
    session.close();
    if let End::Failed(failure) = end {
        if matches!(failure, Http2Failure::Flood(_)) {
            add(&connections.statistics().floods, 1);
        }
        session.fail(failure);
    }
    let unsent = std::mem::take(&mut session.sender.out);
    let sent = std::mem::take(&mut session.sender.sent);
    transport.leave_unsent(unsent, sent);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The connection has ended because of a shutdown, a closed or broken socket, or a timeout.
    Done,
    /// The client violated the protocol or a limit.
    Failed(Http2Failure),
}

/// How a connection began, with respect to the [shedding](Connections::set_shedding) of clients.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Welcome {
    /// The server sheds clients, and has sent no frame yet.
    Withheld,
    /// The client has sent a request without waiting. A GOAWAY would only make it connect again.
    Forced,
    Given,
}

struct Connection<'a, S> {
    transport: &'a Transport,
    control: &'a Rc<Control>,
    connections: &'a Rc<Connections>,
    calls: &'a Rc<Calls>,
    served: &'a Rc<ServedConnection<S>>,
    /// Received bytes that are left for the next poll.
    unread: Vec<u8>,
    /// Slab keys of the streams that were opened in the current poll without a complete body, and may need a body timeout.
    opened: Vec<usize>,
    /// Complete requests that wait because the connection is at its limits: slab key, and stream id to detect a reused key.
    parked: VecDeque<(usize, u32)>,
    /// Number of requests passed to the service in the current poll of the connection's task. Large ones count as several.
    requests: usize,
    /// The current time, cached for one poll of the connection's task. `None` until it is first needed.
    now: Option<Instant>,
    welcome: Welcome,
}

/// The body of a non-gRPC request that is passed on as it arrives.
struct IncomingPieces {
    calls: Rc<Calls>,
    key: usize,
    /// The request's HTTP/2 stream id, to detect that its slot in the table of streams was reused for a new stream.
    id: u32,
}

impl Pieces for IncomingPieces {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if !self.calls.awaits_response(self.key, self.id) {
            return Poll::Ready(None);
        }
        let piece = self.calls.session().poll_request(self.key, context);
        piece.map(|piece| piece.and_then(Result::ok))
    }
}

impl<S: Service> Connection<'_, S> {
    /// One run of the connection's task: starts the requests that waited for capacity (`parked`), receives, and sends. If a
    /// limit per poll stops it, it continues after the shard's other connections. Ready when the connection ends.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<End> {
        self.control.register(context);
        self.transport.begin_poll();
        self.now = None;
        self.requests = 0;
        if self.control.close.get() {
            return Poll::Ready(End::Done);
        }
        self.calls.begin_poll();
        self.prepare();
        self.unpark();
        let received = self.receive(context);
        let stopped = !self.calls.session().sender.has_capacity();
        self.limit_body_times();
        let sent = self.send(context);
        match (received, sent) {
            (Err(end), _) | (_, Err(end)) => return Poll::Ready(end),
            (Ok(true), Ok(_)) | (Ok(_), Ok(true)) => self.connections.continue_later(self.control),
            // Reading stopped at a full send buffer, which has space again. Poll again: no socket event would wake the task.
            _ if stopped && self.calls.session().sender.has_capacity() => {
                context.waker().wake_by_ref()
            }
            (Ok(false), Ok(false)) => {}
        }
        if self.is_shut_down() {
            return Poll::Ready(End::Done);
        }
        self.calls.count_memory();
        self.calls.wake_waiting();
        if !self.parked.is_empty() && self.calls.has_capacity() {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Adapts the connection's limits to memory pressure, and queues a due GOAWAY or keepalive PING. Runs first in each poll.
    fn prepare(&mut self) {
        // While the member sheds clients (sends them to other members), a connection that was welcomed before gets a GOAWAY.
        // A new one gets no frame before its first request, so that a gRPC client uses its other endpoints meanwhile.
        let sheds = self.connections.is_shedding() && self.served.scope.has_grpc();
        if !sheds {
            self.welcome = Welcome::Given;
        }
        let is_draining = self.control.drain.get() || sheds && self.welcome == Welcome::Given;
        let is_pinging = self.control.ping.take();
        let mut session = self.calls.session();
        let allowance = Allowance::at(self.connections.options().memory.level());
        session.bounds.allowance = allowance;
        session.sender.bytes_max = allowance.send_buffer;
        session.guard.set_second(self.connections.second());
        if is_draining {
            session.shut_down();
        }
        if is_pinging {
            session.send_ping();
        }
    }

    fn is_shut_down(&self) -> bool {
        let session = self.calls.session();
        (session.shutdown == Shutdown::Final || session.client_shuts_down)
            && session.open.is_empty()
            && session.sender.out.is_empty()
    }

    /// Reads and handles frames from the socket. Returns true if it has stopped at the limit of bytes or requests per poll.
    fn receive(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        let unread = std::mem::take(&mut self.unread);
        self.take(&unread)?;
        while self.unread.is_empty() && self.calls.session().sender.has_capacity() {
            let mut taken = Ok(());
            match self.transport.poll_look(context, |bytes| taken = self.take(bytes)) {
                Poll::Pending => return Ok(self.transport.needs_poll()),
                Poll::Ready(Err(_) | Ok(0)) => return Err(End::Done),
                Poll::Ready(Ok(_)) => taken?,
            }
        }
        Ok(!self.unread.is_empty())
    }

    /// Handles the frames in `bytes`. After `POLL_REQUESTS` requests, keeps the rest for the next poll of the connection's task.
    fn take(&mut self, mut bytes: &[u8]) -> Result<(), End> {
        while !bytes.is_empty() {
            if self.requests >= POLL_REQUESTS {
                self.unread.extend_from_slice(bytes);
                return Ok(());
            }
            let event = self.calls.session().receive(&mut bytes).map_err(End::Failed)?;
            if let Some(event) = event {
                self.on_event(event);
            }
        }
        Ok(())
    }

    fn on_event(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Opened { key, timeout, whole } => self.open(key, timeout, whole),
            SessionEvent::Whole(key) => self.whole(key),
            SessionEvent::Refused(key, status) => self.refuse(key, &status),
            SessionEvent::Reset(key) => {
                // If the service has the call (`handed`), the slot stays taken until the service drops it.
                let handed =
                    (self.calls.session().streams.get(key)).is_none_or(|stream| stream.call.handed);
                if !handed {
                    self.parked.retain(|(parked, _)| *parked != key);
                    self.calls.release(key);
                }
            }
        }
    }

    /// Refuses a call at an address without gRPC.
    fn refuse_grpc(&mut self, key: usize) {
        let status = if self.served.scope == Scope::Apart {
            // `Apart`: the member is not ready. Close the connection gracefully: the client's next one may find it ready.
            self.control.drain.set(true);
            Status::new(Code::Unavailable, APART)
        } else {
            let flag = self.served.scope.flag();
            let text = format!("no gRPC at an address of {flag}; use one of --listen-client-urls");
            Status::new(Code::Unimplemented, text)
        };
        self.calls.refuse(key, StatusCode::OK, &status);
    }

    /// Handles the head of a new request. `whole`: it has no body.
    fn open(&mut self, key: usize, timeout: Option<Duration>, whole: bool) {
        // A member that sends clients to other members sends no frame on a new connection, until a request forces it to.
        if self.welcome == Welcome::Withheld {
            self.welcome = Welcome::Forced;
        }
        let has_grpc = self.served.scope.has_grpc();
        let target = self.calls.session().take_early_target(key, has_grpc);
        match target {
            None => self.await_body(key, timeout, whole),
            Some(RequestTarget::Call(..) | RequestTarget::Refused(..)) if !has_grpc => {
                self.refuse_grpc(key)
            }
            Some(RequestTarget::Refused(http, status)) => self.calls.refuse(key, http, &status),
            Some(RequestTarget::Unsupported) => {
                let text = "this path takes content-type application/grpc\n";
                let response = plain(StatusCode::UNSUPPORTED_MEDIA_TYPE, text);
                self.calls.respond_http(key, response);
            }
            // A call with a request stream goes to the service at once, before its messages arrive.
            Some(RequestTarget::Call(method, metadata)) => {
                if let Some(timeout) = timeout {
                    self.set_timeout(key, timeout);
                }
                self.requests += 1;
                self.start_call(key, method, metadata, Bytes::new());
            }
            // A request stream goes to the JSON gateway at once, before its body arrives.
            Some(RequestTarget::Http(parts)) => {
                let Some(id) = self.calls.stream_id(key) else { return };
                self.requests += 1;
                let body = IncomingPieces { calls: Rc::clone(self.calls), key, id };
                self.start_http(key, *parts, Body::Pieces(Box::new(body)));
            }
        }
    }

    /// Sets the deadline that the client has asked for with `grpc-timeout`.
    fn set_timeout(&mut self, key: usize, timeout: Duration) {
        let now = self.now();
        self.calls.set_deadline(key, Some(now + timeout), false);
    }

    /// Limits the time of a request that the service gets only with its whole body. Without a `timeout` of the client, it is
    /// listed in `opened`, to get the server's timeout for bodies. `whole`: it has no body.
    fn await_body(&mut self, key: usize, timeout: Option<Duration>, whole: bool) {
        match timeout {
            Some(Duration::ZERO) => return self.calls.expire(key),
            Some(timeout) => self.set_timeout(key, timeout),
            None if !whole => self.opened.push(key),
            None => {}
        }
        if whole {
            self.whole(key);
        }
    }

    fn now(&mut self) -> Instant {
        *self.now.get_or_insert_with(Instant::now)
    }

    /// Passes a complete request to the service. Queues it in `parked` if the connection is at its limits, or earlier ones wait.
    fn whole(&mut self, key: usize) {
        if self.parked.is_empty() && self.calls.has_capacity() {
            self.start(key);
        } else {
            let id = self.calls.stream_id(key);
            self.parked.extend(id.map(|id| (key, id)));
            self.calls.parked.set(true);
        }
    }

    /// Passes waiting requests to the service, as far as the connection's limits allow.
    fn unpark(&mut self) {
        while self.requests < POLL_REQUESTS && self.calls.has_capacity() {
            let Some((key, stream)) = self.parked.pop_front() else { break };
            // Skip a call that has ended, for example at its deadline, while the connection's limits held it back.
            if self.calls.awaits_response(key, stream) {
                self.start(key);
            }
        }
        self.calls.parked.set(!self.parked.is_empty());
    }

    /// Passes a complete request to the service.
    fn start(&mut self, key: usize) {
        self.requests += 1;
        let Some((target, body, deadline_is_ours)) = self.calls.session().take_request(key) else {
            return;
        };
        // The body has arrived, so the server's timeout for it ends. A client's own deadline stays.
        if deadline_is_ours {
            self.calls.set_deadline(key, None, false);
        }
        // A large request counts as several against the per-poll limit. Use its decompressed size: on the wire it may be tiny.
        self.requests += body.as_ref().map_or(0, Bytes::len) / POLL_REQUEST_BYTES;
        let allowance = self.calls.session().bounds.allowance;
        match (target, body) {
            (RequestTarget::Call(..), Ok(message)) if allowance.refuses_body(message.len()) => {
                self.connections.options().memory.count_refused();
                self.calls.refuse(key, StatusCode::OK, &Unavailable::TooManyRequests.into());
            }
            (RequestTarget::Call(method, metadata), Ok(message)) => {
                self.start_call(key, method, metadata, message);
            }
            (RequestTarget::Http(parts), Ok(body)) => {
                self.start_http(key, *parts, Body::Whole(body))
            }
            (target, Err(status)) => self.refuse_as(key, &target, &status),
            // `open` has already answered these requests.
            (RequestTarget::Refused(..) | RequestTarget::Unsupported, Ok(_)) => {}
        }
    }

    fn start_call(&self, key: usize, method: Method, metadata: Metadata, message: Bytes) {
        let call = self.calls.start(key, method, metadata, message);
        self.served.service.call(call);
    }

    /// Spawns a task for an HTTP request that is not gRPC. The task ends if the client resets the stream.
    fn start_http(&self, key: usize, parts: Parts, body: Body) {
        let bytes = if let Body::Whole(bytes) = &body { bytes.len() } else { 0 };
        self.calls.hand_over(key, bytes);
        if let Some(refused) = self.served.refuse_host(&parts.uri, &parts.headers) {
            return self.calls.respond_http(key, refused);
        }
        let calls = Rc::clone(self.calls);
        let is_head = parts.method == HttpMethod::HEAD;
        let request = Request::from_parts(parts, body);
        let served = Rc::clone(self.served);
        runtime::spawn_local(async move {
            let response =
                async { Some(served.respond(request, Rc::<Calls>::clone(&calls)).await) };
            let cancelled =
                after(poll_fn(|context| calls.session().poll_cancelled(key, context)), None);
            let Some(response) = or(response, cancelled).await else {
                calls.release(key);
                return;
            };
            let (parts, body) = response.into_parts();
            match body {
                _ if is_head => calls.respond_http(key, Response::from_parts(parts, Bytes::new())),
                Body::Whole(bytes) => calls.respond_http(key, Response::from_parts(parts, bytes)),
                Body::Pieces(pieces) => calls.respond_in_pieces(key, &parts, pieces).await,
            }
        })
        .detach();
    }

    /// Refuses the request in slot `key` while its body arrives. Under memory pressure, this counts in the budget's refusals.
    fn refuse(&self, key: usize, status: &Status) {
        if self.calls.session().bounds.allowance.is_reduced {
            self.connections.options().memory.count_refused();
        }
        let target = (self.calls.session().streams.get_mut(key))
            .and_then(|stream| stream.request.target.take());
        if let Some(target) = target {
            self.refuse_as(key, &target, status);
        }
    }

    /// Refuses a request whose body is invalid or too large: with a gRPC status or an HTTP error, depending on `target`.
    fn refuse_as(&self, key: usize, target: &RequestTarget, status: &Status) {
        if matches!(target, RequestTarget::Http(_))
            && *status == Unavailable::TooManyRequests.into()
        {
            self.calls.respond_http(key, too_many_requests());
        } else if matches!(target, RequestTarget::Http(_)) {
            let text = "the request body is too large\n";
            self.calls.respond_http(key, plain(StatusCode::PAYLOAD_TOO_LARGE, text));
        } else {
            self.calls.refuse(key, StatusCode::OK, status);
        }
    }

    /// Sets a deadline for the body of each newly opened request that is still incomplete, unless the client has set one.
    fn limit_body_times(&mut self) {
        for key in std::mem::take(&mut self.opened) {
            let waits = (self.calls.session().streams.get(key)).is_some_and(|stream| {
                !stream.request.ended && !stream.is_answered() && stream.call.deadline.is_none()
            });
            if waits {
                let at = self.now() + self.connections.options().body_timeout;
                self.calls.set_deadline(key, Some(at), true);
            }
        }
    }

    /// Sends the frames that flow control and the socket allow. Returns true if calling `send` again would send more.
    fn send(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        // While the member sends clients to other members, a new connection gets no frame before its first request.
        if self.welcome == Welcome::Withheld {
            return Ok(false);
        }
        let mut session = self.calls.session();
        session.pump();
        // Delay lone PING acknowledgements briefly if a response may follow: one send for both saves a system call.
        let expects_responses = self.requests > 0 || self.control.acks.are_held();
        if expects_responses && session.sender.has_only_acks() {
            let now = *self.now.get_or_insert_with(Instant::now);
            if self.connections.held_acks().hold(self.control, now) {
                return Ok(false);
            }
        }
        let sender = &mut session.sender;
        match self.transport.poll_send_all(context, &mut sender.out, &mut sender.sent) {
            Poll::Pending => Ok(false),
            Poll::Ready(Err(_)) => Err(End::Done),
            Poll::Ready(Ok(())) => {
                self.control.acks.sent();
                Ok(!session.ready.is_empty() && session.sender.is_open())
            }
        }
    }
}

//! Requests to the JSON gateway, over HTTP/1.1 and HTTP/2.
//!
//! [`api::gateway`](crate::api::gateway) translates them to calls. This module counts them like gRPC calls, and applies the
//! deadline that the client sets with `grpc-timeout`.

use std::cell::Cell;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use http::{HeaderMap, Request, Response};
use urd_base::error::Unavailable;
use urd_runtime::Timer;

use super::connections::Connections;
use super::grpc;
use super::statistics::add;
use crate::api::gateway::{self, Backlog, Connection, Settings};
use crate::api::slow::SlowCall;
use crate::api::{
    Body, Call, Cancelled, Client, Code, Encoded, Method, Pieces, Reply, ReplyStream, Respond,
    Scope, Service, Status,
};
use crate::fair::Held;
use crate::metrics::{ClientVersion, Moment};

/// The gateway's settings, if this request is for the gateway.
pub(super) fn find<'a, S: Service>(
    service: &'a S,
    scope: Scope,
    method: &http::Method,
    path: &str,
) -> Option<Settings<'a>> {
    let is_ours = scope.has_gateway() && gateway::is_ours(method, path);
    if is_ours { service.gateway() } else { None }
}

/// Serves a request for which [`find`] has returned settings.
pub(super) async fn serve<S: Service>(
    service: &Rc<S>,
    settings: Settings<'_>,
    client: &Rc<Client>,
    backlog: Rc<dyn Backlog>,
    connections: &Rc<Connections>,
    request: Request<Body>,
) -> Response<Body> {
    add(&connections.statistics().http_requests, 1);
    let origin = settings.origins.fields(request.headers());
    let options = connections.options();
    let connection = Connection {
        client: Rc::clone(client),
        message_bytes_max: options.message_bytes_max,
        memory: Arc::clone(&options.memory),
        backlog,
    };
    let mut response = serve_in_time(service, &settings, &connection, connections, request).await;
    response.headers_mut().extend(origin);
    response
}

async fn serve_in_time<S: Service>(
    service: &Rc<S>,
    settings: &Settings<'_>,
    connection: &Connection,
    connections: &Rc<Connections>,
    request: Request<Body>,
) -> Response<Body> {
    let timeout = match timeout(request.headers()) {
        Ok(timeout) => timeout,
        Err(status) => return gateway::refuse(&status),
    };
    let response = gateway::serve(settings, connection, request, |call| {
        service.call(count(call, connections));
    });
    let Some(timeout) = timeout else { return response.await };
    let mut timer = Timer::new(timeout);
    let timed_out = async {
        (&mut timer).await;
        gateway::refuse(&deadline_exceeded())
    };
    let response = or(response, timed_out).await;
    response.map(|body| match body {
        Body::Pieces(pieces) => {
            Body::Pieces(Box::new(Timed { pieces: Some(pieces), timer, is_cut_off: false }))
        }
        body => body,
    })
}

/// The response to a request over HTTP whose body is refused because of memory pressure.
pub(super) fn too_many_requests() -> Response<Bytes> {
    gateway::refusal(&Unavailable::TooManyRequests.into())
}

fn deadline_exceeded() -> Status {
    Status::new(Code::DeadlineExceeded, "context deadline exceeded")
}

/// The client's timeout. As in etcd's gateway, zero means none.
fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get("grpc-timeout") else { return Ok(None) };
    let timeout = grpc::parse_timeout(value.as_bytes()).map_err(|_| {
        let value = String::from_utf8_lossy(value.as_bytes());
        Status::new(Code::InvalidArgument, format!("invalid grpc-timeout: {value}"))
    })?;
    Ok((!timeout.is_zero()).then_some(timeout))
}

/// A streamed response with a deadline.
struct Timed {
    /// `None` after the end.
    pieces: Option<Box<dyn Pieces>>,
    timer: Timer,
    /// The last piece was not the end of a line, so that an error cannot follow.
    is_cut_off: bool,
}

impl Pieces for Timed {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Some(pieces) = &mut self.pieces else { return Poll::Ready(None) };
        if Pin::new(&mut self.timer).poll(context).is_ready() {
            self.pieces = None;
            let line = gateway::last_line(&deadline_exceeded());
            return Poll::Ready((!self.is_cut_off).then_some(line));
        }
        let piece = std::task::ready!(pieces.poll_piece(context));
        self.is_cut_off = match &piece {
            Some(piece) => !piece.ends_with(b"\n"),
            None => pieces.is_cut_off(),
        };
        Poll::Ready(piece)
    }

    fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }
}

/// Counts a call in the statistics and in the memory budget, like a gRPC call.
fn count(mut call: Call, connections: &Rc<Connections>) -> Call {
    let (method, bytes) = (call.method, call.message.len());
    let start = connections.statistics().call_started(method, ClientVersion::default(), bytes);
    let mut held = Held::until_the_end(Arc::clone(&connections.options().memory));
    held.set(2 * bytes);
    let tally = Tally {
        _held: held,
        connections: Rc::clone(connections),
        client: call.credentials.client.address,
        method,
        start,
        received: bytes,
        sent: Cell::new(0),
        code: None,
    };
    call.reply = Box::new(MeteredReply { tally, reply: call.reply });
    call
}

/// Counts a call as ended when it is dropped.
struct Tally {
    /// The request, and its copy in a batch.
    _held: Held,
    connections: Rc<Connections>,
    client: Option<SocketAddr>,
    method: Method,
    start: Moment,
    received: usize,
    /// Bytes of the last response message.
    sent: Cell<usize>,
    code: Option<Code>,
}

impl Tally {
    fn sent(&self, bytes: usize) {
        self.sent.set(bytes);
        self.connections.statistics().call_sent(self.method, bytes);
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        let code = self.code.unwrap_or(Code::Cancelled);
        let took = self.connections.statistics().call_handled(self.method, code, self.start);
        if took > self.connections.options().slow_after {
            self.connections.record_slow_call(SlowCall {
                method: self.method,
                took,
                client: self.client,
                request_bytes: self.received,
                response_bytes: self.sent.get(),
            });
        }
    }
}

struct MeteredReply {
    tally: Tally,
    reply: Box<dyn Reply>,
}

impl Respond for MeteredReply {
    fn unary(mut self: Box<Self>, message: Encoded) {
        self.tally.code = Some(if self.reply.cancelled() { Code::Cancelled } else { Code::Ok });
        self.tally.sent(message.payload_len());
        self.reply.unary(message);
    }

    fn fail(mut self: Box<Self>, status: Status) {
        self.tally.code = Some(status.code);
        self.reply.fail(status);
    }

    fn under_way(&self) -> usize {
        self.reply.under_way()
    }
}

impl Reply for MeteredReply {
    fn stream(self: Box<Self>) -> Box<dyn ReplyStream> {
        Box::new(CountedStream { tally: self.tally, stream: self.reply.stream() })
    }

    fn cancelled(&self) -> bool {
        self.reply.cancelled()
    }

    fn poll_cancelled(&self, context: &mut Context<'_>) -> Poll<()> {
        self.reply.poll_cancelled(context)
    }

    fn congested(&self) -> bool {
        self.reply.congested()
    }

    fn connection(&self) -> u64 {
        self.reply.connection()
    }
}

struct CountedStream {
    tally: Tally,
    stream: Box<dyn ReplyStream>,
}

impl ReplyStream for CountedStream {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Cancelled>> {
        self.stream.poll_ready(context)
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_cancelled(context)
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let request = self.stream.poll_request(context);
        if let Poll::Ready(Some(Ok(message))) = &request {
            let statistics = self.tally.connections.statistics();
            statistics.call_received(self.tally.method, message.len());
        }
        request
    }

    fn send(&mut self, message: Encoded) {
        self.tally.sent(message.payload_len());
        self.stream.send(message);
    }

    fn begin_message(&mut self, bytes: u32) {
        self.tally.sent(bytes as usize);
        self.stream.begin_message(bytes);
    }

    fn poll_room(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, Cancelled>> {
        self.stream.poll_room(context)
    }

    fn send_part(&mut self, part: Bytes) {
        self.stream.send_part(part);
    }

    fn finish(mut self: Box<Self>, status: Status) {
        self.tally.code = Some(status.code);
        self.stream.finish(status);
    }
}

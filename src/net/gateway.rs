//! Requests to the JSON gateway, over HTTP/1.1 and HTTP/2.
//!
//! [`rpc::gateway`](urd_rpc::gateway) translates them to calls. This module counts them like gRPC
//! calls, and applies the deadline that the client sets with `grpc-timeout`.

use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use http::{HeaderMap, Request, Response};
use urd_rpc::counters::ClientVersion;
use urd_rpc::gateway::{self, ConnectionBacklog, GatewayConnection, GatewaySettings};
use urd_rpc::layer::{CallStep, Layer};
use urd_rpc::slow::SlowCall;
use urd_rpc::status::DEADLINE_EXCEEDED;
use urd_rpc::{Body, BodyPieces, Call, ClientInfo, Code, Method, Service, Status};
use urd_runtime::Timer;

use super::connections::Connections;
use super::grpc;

/// Serves a request to the JSON gateway.
pub(super) async fn serve<S: Service>(
    service: &Rc<S>,
    settings: GatewaySettings,
    client: &Rc<ClientInfo>,
    backlog: Rc<dyn ConnectionBacklog>,
    connections: &Rc<Connections>,
    request: Request<Body>,
) -> Response<Body> {
    let options = connections.options();
    let connection = GatewayConnection {
        client: Rc::clone(client),
        message_bytes_max: options.message_bytes_max,
        backlog,
    };
    serve_within_timeout(service, &settings, &connection, connections, request).await
}

/// The timeout also covers a streamed response body.
async fn serve_within_timeout<S: Service>(
    service: &Rc<S>,
    settings: &GatewaySettings,
    connection: &GatewayConnection,
    connections: &Rc<Connections>,
    request: Request<Body>,
) -> Response<Body> {
    let timeout = match parse_timeout_header(request.headers()) {
        Ok(timeout) => timeout,
        Err(status) => return gateway::refuse(&status),
    };
    let response = gateway::serve(settings, connection, request, |call| {
        service.call(attach_meter(call, connections));
    });
    let Some(timeout) = timeout else { return response.await };
    let mut timer = Timer::new(timeout);
    let timed_out = async {
        (&mut timer).await;
        gateway::refuse(&DEADLINE_EXCEEDED)
    };
    let response = or(response, timed_out).await;
    response.map(|body| match body {
        Body::Pieces(pieces) => Body::Pieces(Box::new(PiecesWithDeadline {
            pieces: Some(pieces),
            timer,
            is_cut_off: false,
        })),
        body => body,
    })
}

/// Parses the header `grpc-timeout`. `None` if it is missing or, as in etcd's gateway, zero.
fn parse_timeout_header(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get("grpc-timeout") else { return Ok(None) };
    let timeout = grpc::parse_timeout(value.as_bytes()).map_err(|_| {
        let value = String::from_utf8_lossy(value.as_bytes());
        Status::new(Code::InvalidArgument, format!("invalid grpc-timeout: {value}"))
    })?;
    Ok((!timeout.is_zero()).then_some(timeout))
}

struct PiecesWithDeadline {
    /// `None` once the response has ended.
    pieces: Option<Box<dyn BodyPieces>>,
    timer: Timer,
    /// Whether the bytes sent so far end in the middle of a JSON line. An error cannot be appended
    /// then, so the connection aborts the response instead.
    is_cut_off: bool,
}

impl BodyPieces for PiecesWithDeadline {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Some(pieces) = &mut self.pieces else { return Poll::Ready(None) };
        if Pin::new(&mut self.timer).poll(context).is_ready() {
            self.pieces = None;
            if self.is_cut_off {
                return Poll::Ready(None);
            }
            return Poll::Ready(Some(gateway::error_line(&DEADLINE_EXCEEDED)));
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

    fn announced_bytes(&self) -> usize {
        self.pieces.as_ref().map_or(0, |pieces| pieces.announced_bytes())
    }
}

/// Counts a call in the statistics, like a gRPC call.
fn attach_meter(mut call: Call, connections: &Rc<Connections>) -> Call {
    let method = call.method;
    let request_bytes = call.message.len();
    let start =
        connections.statistics().count_call_start(method, ClientVersion::default(), request_bytes);
    let meter = CallMeter {
        connections: Rc::clone(connections),
        client: call.credentials.client.address,
        method,
        start,
        request_bytes,
        last_response_bytes: 0,
        code: None,
    };
    call.reply = meter.wrap(call.reply);
    call
}

/// Counts a gateway call's messages in the statistics, and the call's end when this value is
/// dropped.
struct CallMeter {
    connections: Rc<Connections>,
    client: Option<SocketAddr>,
    method: Method,
    start: Instant,
    request_bytes: usize,
    last_response_bytes: usize,
    code: Option<Code>,
}

impl CallMeter {
    fn count_response(&mut self, bytes: usize) {
        self.last_response_bytes = bytes;
        self.connections.statistics().count_response_message(self.method, bytes);
    }
}

impl Drop for CallMeter {
    fn drop(&mut self) {
        let code = self.code.unwrap_or(Code::Cancelled);
        let took = self.connections.statistics().methods.handled(self.method, code, self.start);
        self.connections.record_if_slow(SlowCall {
            method: self.method,
            took,
            client: self.client,
            request_bytes: self.request_bytes,
            response_bytes: self.last_response_bytes,
        });
    }
}

impl Layer for CallMeter {
    const FOLLOWS_STREAM: bool = true;

    fn observe(&mut self, step: CallStep<'_>) {
        match step {
            CallStep::Event(_) => {}
            CallStep::Requested(message) => {
                self.connections.statistics().count_request_message(self.method, message.len());
            }
            // `SentInParts` has the size of the whole message, too.
            CallStep::Sent(bytes) | CallStep::SentInParts(bytes) => self.count_response(bytes),
            CallStep::Unary(message, reply) => {
                self.code = Some(if reply.cancelled() { Code::Cancelled } else { Code::Ok });
                self.count_response(message.len());
            }
            CallStep::Status(status) => self.code = Some(status.code),
        }
    }
}

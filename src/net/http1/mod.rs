//! HTTP/1.1, with `hyper`: plain endpoints such as `/version`, `/health` and `/metrics`, the v2
//! API, and the JSON gateway.
//!
//! The service gets a request when its body is complete. Only request streams of the gateway are
//! passed on as they arrive.
//!
//! As in etcd, neither the silence between requests nor a request or a response has a time limit. A
//! response may come in pieces ([`Body::Pieces`]), so that clients can wait for an event.
//!
//! A client may close its sending side after a request, as `nc` does, and still gets the response.
//! TCP does not tell that from a client that has left. So the end of input cancels the requests that
//! [may wait for ever, or change a lock](ends_with_input). It cancels a [login](checks_password)
//! after [`LOGIN_GRACE`], and no other request.
//!
//! The gateway also works over a [`websocket`]. gRPC needs HTTP/2.

mod body;
mod long_chunks;
#[cfg(feature = "rigs")]
pub mod probe;
mod websocket;

use std::cell::Cell;
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version, header};
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use urd_memory::Grant;
use urd_rpc::gateway::{
    ConnectionBacklog, SingleRequestBacklog, body_bytes_max, route_checks_password,
    route_ends_with_input, streams_requests,
};
use urd_rpc::{Body, BodyPieces, Service};

use self::body::read_whole_body;
use self::long_chunks::{LongChunkIo, LongChunks};
use super::connections::Connections;
use super::control::{ConnectionPhase, Control};
use super::options::{Options, REQUEST_HEAD_BYTES_MAX};
use super::served::{BodyFailure, ServedConnection, is_long_wait};
use super::transport::{ClientTransport, Http1Io};

/// How long a login goes on after the end of input. That is enough unless it waits in a long queue,
/// where it would delay others for a client that has probably left.
const LOGIN_GRACE: Duration = Duration::from_secs(1);

/// Serves an HTTP/1.1 connection until it ends. After a websocket handshake, serves the websocket
/// on the same socket.
pub(super) async fn serve<S: Service>(transport: &ClientTransport, served: &ServedConnection<S>) {
    let ServedConnection { connections, control, .. } = served;
    control.enter_phase(ConnectionPhase::Http1Idle, connections.current_tick());
    let handler = &Handler {
        served,
        transport,
        is_body_paused: Rc::default(),
        backlog: Rc::new(SingleRequestBacklog),
        websocket_request: Cell::default(),
        ends_with_input: Cell::new(false),
        long_chunks: Rc::default(),
        is_logging_in: Cell::new(false),
        long_wait: Cell::new(None),
    };
    let service =
        service_fn(|request| async move { Ok::<_, Infallible>(handler.serve(request).await) });
    let io = LongChunkIo { io: Http1Io { transport }, chunks: &handler.long_chunks };
    let mut connection = pin!(hyper_builder().half_close(true).serve_connection(io, service));
    let mut is_shutting_down = false;
    let mut login_grace = pin!(async { urd_runtime::sleep(LOGIN_GRACE).await });
    let serving = transport.drive(|context| {
        if control.must_drain.get() && !is_shutting_down {
            is_shutting_down = true;
            connection.as_mut().graceful_shutdown();
        }
        // Ignore the connection's error: it concerns only the client, and `hyper` has sent a
        // response where possible.
        if connection.as_mut().poll(context).is_ready() {
            return Poll::Ready(());
        }
        if !control.is_blocked() && handler.is_body_paused.take() {
            context.waker().wake_by_ref();
        }
        let has_left = (handler.ends_with_input.get() || handler.is_logging_in.get())
            && !transport.read_ahead(context, 1)
            && (handler.ends_with_input.get() || login_grace.as_mut().poll(context).is_ready());
        if has_left { Poll::Ready(()) } else { Poll::Pending }
    });
    serving.await;
    if let Some(request) = handler.websocket_request.take()
        && !control.is_ended()
    {
        control.enter_phase(ConnectionPhase::WebSocket, connections.current_tick());
        Box::pin(websocket::serve(transport, served, request)).await;
    }
    transport.end_all_messages();
}

fn hyper_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(REQUEST_HEAD_BYTES_MAX);
    // Otherwise `hyper` copies each response into a buffer that it never shrinks.
    builder.writev(true);
    // Capitalize header names as Go does: scripts search the output of `curl -i` for names such as
    // `X-Etcd-Index`.
    builder.title_case_headers(true);
    builder
}

/// Whether the request waits for an event, in the gateway or in the v2 API, changes a lock or an
/// election, or records a CPU profile.
fn ends_with_input(uri: &Uri) -> bool {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    route_ends_with_input(uri.path())
        || uri.path() == "/debug/pprof/profile"
        || parameters.any(|it| it.starts_with("wait="))
}

/// Whether the request may wait for bcrypt, in the gateway or with Basic authentication.
fn checks_password(request: &Request<Incoming>) -> bool {
    let authorization = request.headers().get(header::AUTHORIZATION);
    let scheme = authorization.and_then(|value| value.as_bytes().get(..6));
    scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"Basic "))
        || route_checks_password(request.uri().path())
}

/// Handles the requests that `hyper` reads from one connection.
struct Handler<'a, S> {
    served: &'a ServedConnection<S>,
    transport: &'a ClientTransport,
    /// A response in pieces waits until the socket is no longer full.
    is_body_paused: Rc<Cell<bool>>,
    backlog: Rc<dyn ConnectionBacklog>,
    /// The request of a websocket handshake, which is served once `hyper` has answered the
    /// handshake and released the socket.
    websocket_request: Cell<Option<Request<()>>>,
    /// Whether the latest request is cancelled when the client closes its sending side.
    ends_with_input: Cell<bool>,
    long_chunks: Rc<LongChunks>,
    /// Whether a request that [checks a password](checks_password) has no response yet.
    is_logging_in: Cell<bool>,
    /// The memory of the latest request, if that is a Lock, Campaign or Observe.
    long_wait: Cell<Option<Grant>>,
}

impl<S: Service> Handler<'_, S> {
    async fn serve(&self, request: Request<Incoming>) -> Response<ResponseBody> {
        self.transport.end_message();
        self.ends_with_input.set(ends_with_input(request.uri()));
        let is_chunked = request.version() != Version::HTTP_10;
        self.is_logging_in.set(checks_password(&request));
        let mut response = match self.served.access_refusal(request.uri(), request.headers()) {
            Some(refused) => refused.map(Body::Whole),
            None => self.respond(request).await,
        };
        self.is_logging_in.set(false);
        let ServedConnection { connections, control, .. } = self.served;
        // Unlike closing an idle connection later, this cannot cross a request of the client.
        if control.account.pool().excess_of_connections() > 0
            && response.status() != StatusCode::SWITCHING_PROTOCOLS
        {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let busy_guard = BusyGuard {
            connections: Rc::clone(connections),
            control: Rc::clone(control),
            is_body_paused: Rc::clone(&self.is_body_paused),
        };
        response.map(|body| match body {
            // A complete response body leaves the connection idle at once. Only a streamed one
            // keeps it marked busy.
            Body::Whole(_) => {
                self.long_wait.take();
                ResponseBody { body, long_chunks: None, busy_guard: None }
            }
            Body::Pieces(_) => ResponseBody {
                body,
                long_chunks: is_chunked.then(|| Rc::clone(&self.long_chunks)),
                busy_guard: Some(busy_guard),
            },
        })
    }

    /// Accepts a websocket, or reads the request's body unless that is a stream, and passes the
    /// request on.
    async fn respond(&self, request: Request<Incoming>) -> Response<Body> {
        let ServedConnection { connections, control, .. } = self.served;
        let is_for_gateway =
            self.served.gateway_settings(request.method(), request.uri().path()).is_some();
        if is_for_gateway && let Some(accepted) = websocket::accept_handshake(&request) {
            self.websocket_request.set(Some(websocket::to_gateway_request(request)));
            return accepted;
        }
        let (head, body) = request.into_parts();
        // The reservation lasts until the response begins.
        let mut _arrival = None;
        self.long_wait.take();
        let body = if is_for_gateway && streams_requests(head.uri.path()) {
            Body::Pieces(Box::new(IncomingPieces { body }))
        } else {
            let Options { message_bytes_max, .. } = connections.options();
            let bytes_max = if is_for_gateway {
                body_bytes_max(*message_bytes_max)
            } else {
                *message_bytes_max
            };
            let set_awaits_client = |awaits_client| {
                let phase = if awaits_client {
                    ConnectionPhase::Http1Body
                } else {
                    ConnectionPhase::Http1Busy
                };
                if control.phase() != phase {
                    control.enter_phase(phase, connections.current_tick());
                }
            };
            let uri_bytes = head.uri.path_and_query().map_or(0, |it| it.as_str().len());
            let read =
                read_whole_body(body, bytes_max, uri_bytes, &control.account, set_awaits_client)
                    .await;
            set_awaits_client(false);
            let admitted = read.and_then(|(bytes, arrival)| {
                if is_for_gateway && is_long_wait(head.uri.path()) {
                    let grant = self.served.admit_long_wait(bytes.len());
                    self.long_wait.set(Some(grant.ok_or(BodyFailure::NoMemory)?));
                } else {
                    _arrival = Some(arrival);
                }
                Ok(bytes)
            });
            match admitted {
                Ok(bytes) => Body::Whole(bytes),
                Err(failure) => return self.served.refuse_body(&head, failure).map(Body::Whole),
            }
        };
        control.enter_phase(ConnectionPhase::Http1Busy, connections.current_tick());
        let request = Request::from_parts(head, body);
        self.served.respond(&self.served.client, request, Rc::clone(&self.backlog)).await
    }
}

/// A request body that is passed on as it arrives.
struct IncomingPieces {
    body: Incoming,
}

impl BodyPieces for IncomingPieces {
    /// Trailers are skipped.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        loop {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
            // End the body after an error: the client has disconnected, and `hyper` closes the
            // connection.
            let Some(Ok(frame)) = frame else { return Poll::Ready(None) };
            if let Ok(data) = frame.into_data() {
                return Poll::Ready(Some(data));
            }
        }
    }
}

/// Marks the connection as busy with a request until this value is dropped.
struct BusyGuard {
    connections: Rc<Connections>,
    control: Rc<Control>,
    is_body_paused: Rc<Cell<bool>>,
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.control.enter_phase(ConnectionPhase::Http1Idle, self.connections.current_tick());
    }
}

struct ResponseBody {
    body: Body,
    long_chunks: Option<Rc<LongChunks>>,
    busy_guard: Option<BusyGuard>,
}

impl hyper::body::Body for ResponseBody {
    type Data = Bytes;
    /// After an error, `hyper` closes the connection without the final chunk, so the client sees an
    /// incomplete body.
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        // `hyper` would take many more pieces for a client that does not read.
        if let Some(guard) = &self.busy_guard
            && guard.control.is_blocked()
        {
            guard.is_body_paused.set(true);
            return Poll::Pending;
        }
        let Self { body, long_chunks, .. } = &mut *self;
        let piece = match long_chunks {
            Some(long_chunks) => long_chunks.poll_whole_piece(body, context),
            None => body.poll_piece(context),
        };
        Poll::Ready(match ready!(piece) {
            Some(piece) => Some(Ok(Frame::data(piece))),
            None if self.body.is_cut_off() => Some(Err(io::ErrorKind::UnexpectedEof.into())),
            None => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.body, Body::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.body {
            Body::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Body::Pieces(_) => SizeHint::default(),
        }
    }
}

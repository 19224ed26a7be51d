//! HTTP/1.1, with `hyper`: plain endpoints such as `/version`, `/health` and `/metrics`, the v2 API, and the JSON gateway.
//!
//! The service gets a request when its body is complete. Only request streams of the gateway are passed on as they arrive.
//!
//! [`http1_idle_timeout`](super::Options::http1_idle_timeout) bounds the silence between requests, and the time in which a
//! request must arrive. A response has no time limit and may come in pieces ([`Body::Pieces`]), so that clients can wait for
//! an event. `hyper` drops the body when the client disconnects.
//!
//! The gateway also works over a [`websocket`]. gRPC needs HTTP/2.

pub mod probe;
mod shared;
mod websocket;

use std::cell::Cell;
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use urd_rpc::fair::{HeldMemory, MemoryBudget, counted};
use urd_rpc::gateway::OneAtATime;
use urd_rpc::responses::plain;
use urd_rpc::{self as rpc, Body, ClientInfo, Pieces, Scope, Service, hosts};

use self::shared::Http1Context;
use super::connections::Connections;
use super::control::{ConnectionPhase, Control};
use super::gateway;
use super::options::Allowance;
use super::statistics::add;
use super::transport::{Http1Io, Transport};

/// Largest head of a request, as in Go's servers.
const HEAD_BYTES_MAX: usize = 1 << 20;

pub(super) async fn serve<S: Service>(
    transport: &Rc<Transport>,
    scope: Scope,
    client: Rc<ClientInfo>,
    service: Rc<S>,
    connections: &Rc<Connections>,
    control: &Rc<Control>,
) {
    control.enter(ConnectionPhase::Http1Idle, connections.tick());
    let shared = Rc::new(Http1Context {
        scope,
        is_encrypted: transport.is_encrypted(),
        client,
        service,
        connections: Rc::clone(connections),
        control: Rc::clone(control),
        upgrade: Cell::default(),
    });
    let handler = service_fn(|request| {
        let shared = Rc::clone(&shared);
        async move { Ok::<_, Infallible>(shared.serve(request).await) }
    });
    let transport_io = Http1Io(Rc::clone(transport));
    let mut connection = pin!(builder().serve_connection(transport_io, handler));

    let mut draining = false;
    let serving = transport.drive(|context| {
        if control.drain.get() && !draining {
            draining = true;
            connection.as_mut().graceful_shutdown();
        }
        // Ignore the connection's error: it concerns only the client, and `hyper` has sent a response where possible.
        connection.as_mut().poll(context).map(drop)
    });
    serving.await;
    if let Some(request) = shared.upgrade.take()
        && !control.close.get()
    {
        control.enter(ConnectionPhase::Http1Busy, connections.tick());
        websocket::serve(transport, &shared, request).await;
    }
}

fn builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(HEAD_BYTES_MAX);
    // Capitalize header names as Go does: scripts search the output of `curl -i` for names such as `X-Etcd-Index`.
    builder.title_case_headers(true);
    builder
}

impl<S: Service> Http1Context<S> {
    async fn serve(&self, request: Request<Incoming>) -> Response<Sending> {
        let path = request.uri().path();
        let settings = gateway::find(&*self.service, self.scope, request.method(), path);
        let refused = match self.is_encrypted {
            true => None,
            false => hosts::refuse(&*self.service, self.scope, request.uri(), request.headers()),
        };
        let response = match (refused, settings) {
            (Some(refused), _) => refused.map(Body::Whole),
            (None, Some(settings)) => self.serve_gateway(settings, request).await,
            (None, None) => self.serve_plain(request).await,
        };
        let busy =
            Busy { connections: Rc::clone(&self.connections), control: Rc::clone(&self.control) };
        let memory = &self.connections.options().memory;
        response.map(|body| match body {
            // A complete response body lets the idle timeout start at once. Only a streamed one keeps the connection marked busy.
            Body::Whole(bytes) => {
                Sending { body: Body::Whole(counted(memory, bytes)), _busy: None }
            }
            Body::Pieces(_) => Sending { body, _busy: Some(busy) },
        })
    }

    async fn serve_plain(&self, request: Request<Incoming>) -> Response<Body> {
        let options = self.connections.options();
        let request = whole(request, options.message_bytes_max, &options.memory).await;
        self.control.enter(ConnectionPhase::Http1Busy, self.connections.tick());
        match request {
            Ok(request) => {
                add(&self.connections.statistics().http_requests, 1);
                self.service.http(self.scope, &self.client, request).await
            }
            Err(refusal) => refusal.map(Body::Whole),
        }
    }

    async fn serve_gateway(
        &self,
        settings: rpc::gateway::GatewaySettings<'_>,
        request: Request<Incoming>,
    ) -> Response<Body> {
        if let Some(accepted) = websocket::accept(&request) {
            self.upgrade.set(Some(websocket::request(&request)));
            return accepted;
        }
        let request = if rpc::gateway::streams_requests(request.uri().path()) {
            Ok(request.map(|body| Body::Pieces(Box::new(IncomingPieces(body)))))
        } else {
            let options = self.connections.options();
            let bytes_max = rpc::gateway::body_bytes_max(options.message_bytes_max);
            let request = whole(request, bytes_max, &options.memory).await;
            request.map(|request| request.map(Body::Whole))
        };
        self.control.enter(ConnectionPhase::Http1Busy, self.connections.tick());
        match request {
            Ok(request) => {
                let service = &self.service;
                let client = &self.client;
                let backlog = Rc::new(OneAtATime);
                gateway::serve(service, settings, client, backlog, &self.connections, request).await
            }
            Err(refusal) => refusal.map(Body::Whole),
        }
    }
}

/// A request body that is passed on as it arrives.
struct IncomingPieces(Incoming);

impl Pieces for IncomingPieces {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        loop {
            let frame = ready!(Pin::new(&mut self.0).poll_frame(context));
            // End the body after an error: the client has disconnected, and `hyper` closes the connection.
            let Some(Ok(frame)) = frame else { return Poll::Ready(None) };
            if let Ok(data) = frame.into_data() {
                return Poll::Ready(Some(data));
            }
        }
    }
}

/// Reads a request's whole body, up to `bytes_max`, and charges it to `memory` until dropped. `Err` is the HTTP response to send.
async fn whole(
    request: Request<Incoming>,
    bytes_max: usize,
    memory: &Arc<MemoryBudget>,
) -> Result<Request<Bytes>, Response<Bytes>> {
    let (parts, mut body) = request.into_parts();
    // The request body so far; `None` once the request is refused under memory pressure. The rest is then read and discarded,
    // because a client that is still sending would otherwise miss the error response.
    let mut kept = Some(BytesMut::new());
    let mut held = HeldMemory::new(Arc::clone(memory));
    let mut bytes = 0;
    while let Some(frame) = body.frame().await {
        let unreadable = |_| plain(StatusCode::BAD_REQUEST, "the request body cannot be read\n");
        let Ok(data) = frame.map_err(unreadable)?.into_data() else { continue };
        bytes += data.len();
        if bytes > bytes_max {
            return Err(plain(StatusCode::PAYLOAD_TOO_LARGE, "the request body is too large\n"));
        }
        if Allowance::at(memory.level()).refuses_body(bytes) {
            kept = None;
        }
        if let Some(kept) = &mut kept {
            kept.extend_from_slice(&data);
        }
        held.set(kept.as_ref().map_or(0, BytesMut::capacity));
    }
    let Some(body) = kept else {
        memory.count_refused();
        return Err(gateway::too_many_requests());
    };
    Ok(Request::from_parts(parts, counted(memory, body.freeze())))
}

/// Marks the connection as busy with a request until this value is dropped.
struct Busy {
    connections: Rc<Connections>,
    control: Rc<Control>,
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.control.enter(ConnectionPhase::Http1Idle, self.connections.tick());
    }
}

/// A response body for `hyper`.
struct Sending {
    body: Body,
    _busy: Option<Busy>,
}

impl hyper::body::Body for Sending {
    type Data = Bytes;
    /// After an error, `hyper` closes the connection without the final chunk, so the client sees an incomplete body.
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let piece = match &mut self.body {
            Body::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Body::Whole(bytes) => Poll::Ready(Some(std::mem::take(bytes))),
            Body::Pieces(pieces) => match pieces.poll_piece(context) {
                Poll::Ready(None) if pieces.is_cut_off() => {
                    return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into())));
                }
                piece => piece,
            },
        };
        piece.map(|piece| piece.map(|bytes| Ok(Frame::data(bytes))))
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

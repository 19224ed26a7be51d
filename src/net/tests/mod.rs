//! Clients against a listener with a test service, all on one executor.

mod calls;
mod gate;
mod gateway;
mod hostile;
mod http1;
mod memory;
mod ping_acks;
mod tls;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_lite::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use h2::client::SendRequest;
use http::{HeaderMap, Method as HttpMethod, Request, Response, Version};
use urd_rpc::gateway::GatewaySettings;
use urd_rpc::{
    Body, BodyPieces, Call, Code, Encoded, Method, Reply, ReplyStream, Scope, Service, Status,
};
use urd_runtime::{self as runtime, TcpStream};

use super::{Bound, Connections, ListenerOptions, Options, serve};

/// Only a test that hangs takes this long.
const PATIENCE: Duration = Duration::from_secs(60);

/// A service whose response to a call depends on the method.
#[derive(Default)]
struct Toy {
    /// `Range` and `Campaign` calls, until the test answers them.
    held: RefCell<VecDeque<Box<dyn Reply>>>,
    /// `HealthWatch` and `LeaseKeepAlive` streams.
    watches: RefCell<Vec<Box<dyn ReplyStream>>>,
    /// Calls received, of any method.
    taken: Cell<usize>,
    /// Messages that `RangeStream` has sent, and streams that it has ended because the caller had
    /// cancelled them.
    streamed: Cell<usize>,
    stream_cancelled: Cell<usize>,
    /// Plain requests that wait for this to be set.
    http_released: Cell<bool>,
    /// Pieces that the bodies of `/pieces` have so far, tasks that wait for more, and the number of
    /// such bodies.
    pieces: Cell<usize>,
    piece_wakers: RefCell<Vec<std::task::Waker>>,
    piece_bodies: Cell<usize>,
    /// Whether the JSON gateway is enabled.
    has_gateway: Cell<bool>,
}

impl Service for Toy {
    fn gateway(&self) -> Option<GatewaySettings> {
        let settings = GatewaySettings { is_auth_enabled: false };
        self.has_gateway.get().then_some(settings)
    }

    fn call(self: &Rc<Self>, call: Call) {
        self.taken.set(self.taken.get() + 1);
        match call.method {
            // Echoes.
            Method::Put | Method::LeaseGrant => call.reply.unary(encoded(&call.message)),
            // The request has the size of the response.
            Method::Txn => call.reply.unary(encoded(&vec![7; number(&call.message)])),
            Method::Range | Method::Campaign => self.held.borrow_mut().push_back(call.reply),
            Method::Compact => {
                call.reply.fail(Status::new(Code::OutOfRange, "100% comp\u{e4}cted"));
            }
            Method::Hash => drop(call.reply),
            Method::RangeStream => {
                let stream = call.reply.stream();
                let messages = number(&call.message);
                runtime::spawn_local(Rc::clone(self).stream(stream, messages)).detach();
            }
            // Echoes each request.
            Method::Watch => {
                let stream = call.reply.stream();
                runtime::spawn_local(echo(stream)).detach();
            }
            Method::HealthWatch | Method::LeaseKeepAlive => {
                self.watches.borrow_mut().push(call.reply.stream())
            }
            method => call.reply.fail(Status::new(Code::Unknown, format!("{method:?}"))),
        }
    }

    async fn http(
        self: &Rc<Self>,
        _: Scope,
        client: &Rc<urd_rpc::ClientInfo>,
        request: Request<Bytes>,
    ) -> Response<Body> {
        if request.uri().path() == "/connection" {
            return Response::new(Body::Whole(client.connection.to_string().into()));
        }
        if request.uri().path() == "/metrics" {
            return Response::new(Body::Whole(vec![b'#'; METRICS_BYTES].into()));
        }
        if request.uri().path() == "/wait" {
            until(|| self.http_released.get()).await;
        }
        if request.uri().path() == "/pieces" {
            self.piece_bodies.set(self.piece_bodies.get() + 1);
            return Response::new(Body::Pieces(Box::new(ToyPieces {
                toy: Rc::clone(self),
                sent: 0,
            })));
        }
        let text =
            format!("{} {} {}\n", request.method(), request.uri().path(), request.body().len());
        Response::new(Body::Whole(Bytes::from(text)))
    }
}

const METRICS_BYTES: usize = 300_000;

/// An endless body with [`Toy::pieces`] pieces so far.
struct ToyPieces {
    toy: Rc<Toy>,
    sent: usize,
}

impl BodyPieces for ToyPieces {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if self.sent < self.toy.pieces.get() {
            self.sent += 1;
            return Poll::Ready(Some(Bytes::from(format!("piece {}\n", self.sent))));
        }
        self.toy.piece_wakers.borrow_mut().push(context.waker().clone());
        Poll::Pending
    }
}

impl Drop for ToyPieces {
    fn drop(&mut self) {
        self.toy.piece_bodies.set(self.toy.piece_bodies.get() - 1);
    }
}

impl Toy {
    /// Sends messages of 10,000 bytes as the caller reads them.
    async fn stream(self: Rc<Self>, mut stream: Box<dyn ReplyStream>, messages: usize) {
        for _ in 0..messages {
            if std::future::poll_fn(|context| stream.poll_ready(context)).await.is_err() {
                self.stream_cancelled.set(self.stream_cancelled.get() + 1);
                return;
            }
            stream.send(encoded(&[9; 10_000]));
            self.streamed.set(self.streamed.get() + 1);
        }
        stream.finish(Status::OK);
    }

    fn respond_held(&self, message: &[u8]) {
        let reply = self.held.borrow_mut().pop_front().expect("a call is held");
        reply.unary(encoded(message));
    }
}

async fn echo(mut stream: Box<dyn ReplyStream>) {
    loop {
        match std::future::poll_fn(|context| stream.poll_request(context)).await {
            Some(Ok(message)) => stream.send(encoded(&message)),
            Some(Err(status)) => return stream.finish(status),
            None => return stream.finish(Status::OK),
        }
    }
}

fn encoded(message: &[u8]) -> Encoded {
    let mut encoded = Encoded::with_capacity(message.len());
    encoded.buffer().extend_from_slice(message);
    encoded
}

fn number(message: &[u8]) -> usize {
    std::str::from_utf8(message).unwrap().parse().unwrap()
}

struct Server {
    address: SocketAddr,
    toy: Rc<Toy>,
    connections: Rc<Connections>,
}

impl Server {
    /// The calls that the metrics count as started, but not as handled.
    fn calls_open(&self) -> usize {
        let counters = &self.connections.statistics().methods;
        let handled = Method::ALL.iter().flat_map(|method| &counters.method(*method).handled);
        let handled: u64 = handled.map(|count| count.get()).sum();
        (counters.started_in_all() - handled) as usize
    }
}

/// Runs a test against a server, on this thread.
fn with_server<F: Future<Output = ()>>(options: Options, test: impl FnOnce(Rc<Server>) -> F) {
    with_listener(plain(Scope::Clients), options, test);
}

/// An address of `scope` without TLS.
fn plain(scope: Scope) -> ListenerOptions {
    ListenerOptions { scope, identity: None, is_tls_optional: false }
}

fn with_listener<F: Future<Output = ()>>(
    kind: ListenerOptions,
    options: Options,
    test: impl FnOnce(Rc<Server>) -> F,
) {
    let executor = runtime::Executor::new().unwrap();
    executor.run(async {
        let bound = Bound::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let server = Rc::new(Server {
            address: bound.local_address().unwrap(),
            toy: Rc::new(Toy::default()),
            connections: Connections::new(options),
        });
        let listener = bound.listen();
        let accepting = Rc::clone(&server);
        runtime::spawn_local(async move {
            loop {
                let stream = listener.accept().await.unwrap().bind_to_executor();
                let toy = Rc::clone(&accepting.toy);
                let connections = Rc::clone(&accepting.connections);
                runtime::spawn_local(serve(stream, kind.clone(), toy, connections)).detach();
            }
        })
        .detach();
        patiently(test(server)).await;
    });
}

async fn patiently<T>(future: impl Future<Output = T>) -> T {
    let deadline = runtime::Timer::new(PATIENCE);
    futures_lite::future::or(async { Some(future.await) }, async {
        deadline.await;
        None
    })
    .await
    .expect("the test hangs")
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        runtime::sleep(Duration::from_millis(1)).await;
    }
}

/// A client's socket for `h2`.
struct ClientIo<S>(S);

impl<S: AsyncRead + Unpin> tokio::io::AsyncRead for ClientIo<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut tokio::io::ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut bytes = [0; 8192];
        let space = buffer.remaining().min(bytes.len());
        let stream = Pin::new(&mut self.0);
        AsyncRead::poll_read(stream, context, &mut bytes[..space])
            .map_ok(|received| buffer.put_slice(&bytes[..received]))
    }
}

impl<S: AsyncWrite + Unpin> tokio::io::AsyncWrite for ClientIo<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.0), context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.0), context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_close(Pin::new(&mut self.0), context)
    }
}

/// A well-behaved HTTP/2 client.
#[derive(Clone)]
struct Client {
    send: SendRequest<Bytes>,
    /// Result of the connection, after its end.
    ended: Rc<RefCell<Option<Result<(), h2::Error>>>>,
}

impl Server {
    async fn client(&self) -> Client {
        self.client_with(&h2::client::Builder::new()).await
    }

    async fn client_with(&self, builder: &h2::client::Builder) -> Client {
        let stream = TcpStream::connect(self.address).await.unwrap();
        // As in gRPC's libraries. Otherwise each window of a large request waits for a delayed ACK.
        stream.set_nodelay(true).unwrap();
        let (send, connection) = builder.handshake(ClientIo(stream)).await.unwrap();
        let ended = Rc::new(RefCell::new(None));
        let ending = Rc::clone(&ended);
        runtime::spawn_local(async move { *ending.borrow_mut() = Some(connection.await) }).detach();
        Client { send, ended }
    }

    /// A socket for handwritten frames.
    async fn raw(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }
}

#[derive(Debug)]
struct GrpcResponse {
    http: u16,
    headers: HeaderMap,
    body: Vec<u8>,
    trailers: HeaderMap,
}

impl GrpcResponse {
    /// The gRPC status, from the trailers, or from the headers if there is nothing else.
    fn status(&self) -> (u16, &str) {
        let get = |name| self.trailers.get(name).or_else(|| self.headers.get(name));
        let code = get("grpc-status").expect("a status").to_str().unwrap().parse().unwrap();
        (code, get("grpc-message").map_or("", |message| message.to_str().unwrap()))
    }

    fn messages(&self) -> Vec<Vec<u8>> {
        let mut rest = &self.body[..];
        let mut messages = Vec::new();
        while !rest.is_empty() {
            assert_eq!(rest.get_u8(), 0, "not compressed");
            let length = rest.get_u32() as usize;
            messages.push(rest[..length].to_vec());
            rest.advance(length);
        }
        messages
    }
}

fn request(path: &str) -> http::request::Builder {
    Request::builder()
        .method(HttpMethod::POST)
        .version(Version::HTTP_2)
        .uri(format!("http://test{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
}

fn frame(message: &[u8]) -> Bytes {
    let mut encoded = encoded(message);
    encoded.frame().expect("it is small");
    encoded.into_bytes()
}

impl Client {
    /// Sends a request in pieces and collects the response.
    async fn exchange(
        &self,
        request: http::request::Builder,
        pieces: &[Bytes],
    ) -> Result<GrpcResponse, h2::Error> {
        let mut send = self.send.clone().ready().await?;
        let (response, mut body) =
            send.send_request(request.body(()).unwrap(), pieces.is_empty())?;
        for (index, piece) in pieces.iter().enumerate() {
            body.send_data(piece.clone(), index + 1 == pieces.len())?;
            // The server receives some of the pieces separately.
            futures_lite::future::yield_now().await;
        }
        collect(response).await
    }

    /// A unary call with a well-formed message.
    async fn call(&self, path: &str, message: &[u8]) -> GrpcResponse {
        self.exchange(request(path), &[frame(message)]).await.unwrap()
    }
}

async fn collect(response: h2::client::ResponseFuture) -> Result<GrpcResponse, h2::Error> {
    let (parts, mut recv) = response.await?.into_parts();
    let mut body = Vec::new();
    while let Some(chunk) = recv.data().await {
        let chunk = chunk?;
        recv.flow_control().release_capacity(chunk.len())?;
        body.extend_from_slice(&chunk);
    }
    let trailers = recv.trailers().await?.unwrap_or_default();
    Ok(GrpcResponse { http: parts.status.as_u16(), headers: parts.headers, body, trailers })
}

const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";
const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const COMPACT: &str = "/etcdserverpb.KV/Compact";
const HASH: &str = "/etcdserverpb.Maintenance/Hash";
const STREAM: &str = "/etcdserverpb.Watch/Watch";
const WATCH: &str = "/grpc.health.v1.Health/Watch";

/// Reads until the server closes or resets the connection.
async fn read_all(stream: &mut TcpStream) -> Vec<u8> {
    let mut all = Vec::new();
    let mut bytes = [0; 4096];
    while let Ok(received @ 1..) = stream.read(&mut bytes).await {
        all.extend_from_slice(&bytes[..received]);
    }
    all
}

/// Reads up to and including `end`.
async fn read_until(stream: &mut TcpStream, end: &[u8]) -> String {
    let mut all = Vec::new();
    while !all.ends_with(end) {
        let mut byte = [0];
        stream.read_exact(&mut byte).await.expect("there is more to come");
        all.extend_from_slice(&byte);
    }
    String::from_utf8(all).expect("text")
}

async fn write(stream: &mut TcpStream, bytes: &[u8]) -> bool {
    stream.write_all(bytes).await.is_ok()
}

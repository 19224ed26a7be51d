//! The JSON gateway over a websocket: each message of the client is a request, each line of the
//! response is a message.
//!
//! Handshake and messages are those of etcd's websocket proxy. Browsers cannot set the
//! `Authorization` header of a websocket, so the token may also be a subprotocol (`Bearer, TOKEN`)
//! or in the cookie `token`.
//!
//! `hyper` handles the handshake. After it, `tungstenite` implements the protocol, in the same
//! task.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::rt::{Read as _, ReadBuf};
use sha1::{Digest, Sha1};
use tungstenite::error::CapacityError;
use tungstenite::protocol::frame::Frame;
use tungstenite::protocol::frame::coding::{Data, OpCode};
use tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Error, Message};
use urd_base::waker::WakerSlot;
use urd_memory::Grant;
use urd_rpc::gateway::{
    SingleRequestBacklog, body_bytes_max, error_line, refuse, streams_requests,
};
use urd_rpc::responses::with_status;
use urd_rpc::{Body, BodyPieces, Service};

use crate::control::Control;
use crate::served::{BodyFailure, ServedConnection, is_long_wait};
use crate::transport::{ClientTransport, Http1Io};

/// Hashed with the client's key for the response to its handshake (RFC 6455, section 1.3).
const RFC_6455_GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The server stops reading from a websocket once this many requests, or bytes of them, are queued.
const WAITING_REQUESTS_MAX: usize = 16;
const WAITING_BYTES_MAX: usize = 64 * 1024;
/// Size of the frame header of a client's ping or pong, including the masking key.
const CONTROL_HEAD_BYTES: usize = 6;
/// Size of a websocket's read buffer, and of its write buffer.
const BUFFER_BYTES: usize = 4096;

/// The response to a websocket handshake. `None` if the request is something else.
pub(super) fn accept_handshake<B>(request: &Request<B>) -> Option<Response<Body>> {
    let headers = request.headers();
    let lists_value = |name, value: &str| {
        headers.get_all(name).iter().any(|field| {
            let mut values = field.to_str().unwrap_or_default().split(',');
            values.any(|listed| listed.trim().eq_ignore_ascii_case(value))
        })
    };
    let is_handshake = request.method() == Method::GET
        && lists_value(header::CONNECTION, "upgrade")
        && lists_value(header::UPGRADE, "websocket")
        && lists_value(header::SEC_WEBSOCKET_VERSION, "13");
    if !is_handshake {
        return None;
    }
    let key = headers.get(header::SEC_WEBSOCKET_KEY)?;
    let hash = Sha1::new().chain_update(key.as_bytes()).chain_update(RFC_6455_GUID).finalize();

    let mut response = with_status(StatusCode::SWITCHING_PROTOCOLS).map(Body::Whole);
    let fields = response.headers_mut();
    fields.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    fields.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    fields.insert(header::SEC_WEBSOCKET_ACCEPT, HeaderValue::try_from(STANDARD.encode(hash)).ok()?);
    // A browser may send its auth token as the subprotocols `Bearer, TOKEN`. The response must then
    // select one of them.
    if headers
        .get(header::SEC_WEBSOCKET_PROTOCOL)
        .is_some_and(|it| it.as_bytes().starts_with(b"Bearer"))
    {
        fields.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    Some(response)
}

/// Turns a websocket handshake into the head of a POST to the JSON gateway. The websocket's
/// messages will be the body.
pub(super) fn to_gateway_request<B>(handshake: Request<B>) -> Request<()> {
    let mut request = handshake.map(drop);
    *request.method_mut() = Method::POST;
    if let Some(token) = bearer_token(request.headers()) {
        request.headers_mut().insert(header::AUTHORIZATION, token);
    }
    request
}

/// The auth token as an `Authorization` value: from the cookie `token`, or else from the
/// websocket's subprotocol.
fn bearer_token(headers: &HeaderMap) -> Option<HeaderValue> {
    let text = |name| headers.get(name).and_then(|field| field.to_str().ok());
    let mut cookies = text(header::COOKIE).unwrap_or_default().split(';');
    let cookie = cookies.find_map(|cookie| cookie.trim().strip_prefix("token="));
    let token = cookie.or_else(|| {
        let protocols = text(header::SEC_WEBSOCKET_PROTOCOL)?;
        protocols.split_once("Bearer,").map(|(_, token)| token.trim())
    });
    token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok())
}

/// Serves a websocket whose handshake is complete.
pub(super) async fn serve<S: Service>(
    transport: &ClientTransport,
    served: &ServedConnection<S>,
    request: Request<()>,
) {
    let requests = Requests { queue: Rc::default(), control: Rc::clone(&served.control) };
    let message_bytes_max = body_bytes_max(served.connections.options().message_bytes_max);
    let config = WebSocketConfig::default()
        .read_buffer_size(BUFFER_BYTES)
        .write_buffer_size(BUFFER_BYTES)
        .max_message_size(Some(message_bytes_max))
        .max_frame_size(Some(message_bytes_max));
    let streams_requests = streams_requests(request.uri().path());
    let admit_long_wait = |bytes| served.admit_long_wait(bytes);
    let mut socket = Socket {
        transport,
        admit_long_wait: is_long_wait(request.uri().path()).then_some(&admit_long_wait),
        long_wait: None,
        awaits_only_request: !streams_requests,
        protocol: WebSocketContext::new(Role::Server, Some(config)),
        requests: requests.clone(),
        response: ResponseProgress::Awaited(Box::pin(respond(served, request, requests))),
        is_sending_message: false,
        streams_requests,
        message_bytes_max: served.connections.options().message_bytes_max,
        is_receiving: true,
        is_socket_full: false,
    };
    let serving = transport.drive(|context| {
        // A graceful shutdown closes the websocket at once if no response has begun. Otherwise the
        // service ends the response.
        let awaits_response = matches!(socket.response, ResponseProgress::Awaited(_));
        let is_drained = served.control.must_drain.get() && awaits_response;
        if is_drained || socket.poll(context).is_err() { Poll::Ready(()) } else { Poll::Pending }
    });
    serving.await;
}

/// Passes the messages of a websocket to the gateway, as the body of one request.
async fn respond<S: Service>(
    served: &ServedConnection<S>,
    request: Request<()>,
    mut requests: Requests,
) -> Response<Body> {
    let body = if streams_requests(request.uri().path()) {
        Body::Pieces(Box::new(requests))
    } else {
        // A method without a request stream takes only the first message.
        Body::Whole(poll_fn(|context| requests.poll_piece(context)).await.unwrap_or_default())
    };
    served.respond(&served.client, request.map(|()| body), Rc::new(SingleRequestBacklog)).await
}

/// The client's messages as a request body. Clones share the queue.
#[derive(Clone)]
struct Requests {
    queue: Rc<RefCell<RequestQueue>>,
    control: Rc<Control>,
}

#[derive(Default)]
struct RequestQueue {
    messages: VecDeque<Bytes>,
    service_waker: WakerSlot,
}

impl Requests {
    fn has_space(&self) -> bool {
        let messages = &self.queue.borrow().messages;
        messages.len() < WAITING_REQUESTS_MAX
            && messages.iter().map(Bytes::len).sum::<usize>() < WAITING_BYTES_MAX
    }

    fn push(&self, message: Bytes) {
        let mut queue = self.queue.borrow_mut();
        queue.messages.push_back(message);
        queue.service_waker.wake();
    }
}

impl BodyPieces for Requests {
    /// The body never ends.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let was_full = !self.has_space();
        let mut queue = self.queue.borrow_mut();
        if let Some(message) = queue.messages.pop_front() {
            // The connection's task has stopped reading the socket at the full queue. Wake it,
            // since there is space again.
            if was_full {
                self.control.wake();
            }
            return Poll::Ready(Some(message));
        }
        queue.service_waker.register(context.waker());
        Poll::Pending
    }
}

enum ResponseProgress<'a> {
    Awaited(Pin<Box<dyn Future<Output = Response<Body>> + 'a>>),
    Begun(Body),
}

impl ResponseProgress<'_> {
    /// Ready with the unsent rest of the response's body, once the response has begun.
    fn poll_body(&mut self, context: &mut Context<'_>) -> Poll<&mut Body> {
        if let Self::Awaited(response) = self
            && let Poll::Ready(response) = response.as_mut().poll(context)
        {
            *self = Self::Begun(response.into_body());
        }
        match self {
            Self::Awaited(_) => Poll::Pending,
            Self::Begun(body) => Poll::Ready(body),
        }
    }
}

struct Socket<'a> {
    transport: &'a ClientTransport,
    /// [`ServedConnection::admit_long_wait`], if the call is a Lock, Campaign or Observe.
    admit_long_wait: Option<&'a dyn Fn(usize) -> Option<Grant>>,
    /// The memory of such a call, with the read buffer, after it has given up its reservation.
    long_wait: Option<Grant>,
    /// The method takes one message, which has not arrived yet.
    awaits_only_request: bool,
    protocol: WebSocketContext,
    requests: Requests,
    response: ResponseProgress<'a>,
    /// An outgoing message is incomplete, so the next frame is a continuation frame.
    is_sending_message: bool,
    streams_requests: bool,
    /// The size limit of a request as protobuf.
    message_bytes_max: usize,
    /// False after a message that is too large.
    is_receiving: bool,
    is_socket_full: bool,
}

struct ConnectionEnded;

impl Socket<'_> {
    /// Receives and sends as much as the socket allows.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<(), ConnectionEnded> {
        self.receive(context)?;
        loop {
            let has_response_ended = self.send(context)?;
            let was_socket_full = self.is_socket_full;
            let stream = &mut Stream::new(self.transport, context);
            let flushed = if has_response_ended {
                self.protocol.close(stream, None)
            } else {
                self.protocol.flush(stream)
            };
            self.is_socket_full = !has_completed(flushed)?;
            if self.is_socket_full && !was_socket_full {
                self.transport.set_message_in_service(false);
            }
            // While the socket is full, `protocol` may still hold the last message and the close
            // frame.
            if has_response_ended && !self.is_socket_full {
                return Err(ConnectionEnded);
            }
            // Loop again if the socket has just become writable. While it was full, the response
            // body was not polled, so that body has no waker for this task.
            if !was_socket_full || self.is_socket_full {
                return Ok(());
            }
        }
    }

    /// Reads messages until the queue is full or the socket is empty.
    fn receive(&mut self, context: &mut Context<'_>) -> Result<(), ConnectionEnded> {
        let stream = &mut Stream::new(self.transport, context);
        while self.is_receiving && self.requests.has_space() {
            let request: Bytes = match self.protocol.read(stream) {
                Ok(Message::Text(text)) => text.into(),
                Ok(Message::Binary(bytes)) => bytes,
                // A control frame, such as a ping, may come between a message's frames.
                Ok(control_frame) => {
                    self.transport.discount(control_frame.len() + CONTROL_HEAD_BYTES);
                    continue;
                }
                Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => break,
                Err(Error::Capacity(CapacityError::MessageTooLong { size, .. }))
                    if !self.is_sending_message =>
                {
                    self.refuse(BodyFailure::TooLarge(size));
                    break;
                }
                Err(_) => return Err(ConnectionEnded),
            };
            self.transport.end_message();
            if std::mem::take(&mut self.awaits_only_request) {
                match self.admit_long_wait.map(|admit| admit(request.len())) {
                    None => self.transport.set_message_in_service(true),
                    Some(Some(grant)) => {
                        self.long_wait = Some(grant);
                        self.transport.end_all_messages();
                    }
                    Some(None) => {
                        self.refuse(BodyFailure::NoMemory);
                        break;
                    }
                }
            }
            self.requests.push(request);
        }
        Ok(())
    }

    /// Cancels the call, and ends the response with an error.
    fn refuse(&mut self, failure: BodyFailure) {
        let status = failure.status(self.message_bytes_max);
        self.is_receiving = false;
        self.response = ResponseProgress::Begun(if self.streams_requests {
            Body::Whole(error_line(&status))
        } else {
            refuse(&status).into_body()
        });
    }

    /// Sends the response's available pieces, a frame each, until the socket blocks. Returns true
    /// at the response's end.
    fn send(&mut self, context: &mut Context<'_>) -> Result<bool, ConnectionEnded> {
        while !self.is_socket_full {
            let Poll::Ready(body) = self.response.poll_body(context) else { break };
            let mut piece = match body.poll_piece(context) {
                Poll::Ready(Some(piece)) => piece,
                // The response has broken off within a line. End the connection, so that the client
                // notices.
                Poll::Ready(None) if body.is_cut_off() => return Err(ConnectionEnded),
                // The last line has no line end. Add one, which completes its websocket message.
                Poll::Ready(None) if self.is_sending_message => Bytes::from_static(b"\n"),
                Poll::Ready(None) => return Ok(true),
                Poll::Pending => break,
            };
            // Each line of the response is one websocket message, without its line end.
            let ends_line = piece.ends_with(b"\n");
            piece.truncate(piece.len() - usize::from(ends_line));
            let ends_message = ends_line || matches!(body, Body::Whole(_));
            let is_continuation = std::mem::replace(&mut self.is_sending_message, !ends_message);
            let kind = OpCode::Data(if is_continuation { Data::Continue } else { Data::Text });
            let frame = Message::Frame(Frame::message(piece, kind, ends_message));
            let stream = &mut Stream::new(self.transport, context);
            self.is_socket_full = !has_completed(self.protocol.write(stream, frame))?;
        }
        Ok(false)
    }
}

/// Whether a websocket operation has completed. False if it has to wait for the socket. Any other
/// error ends the connection.
fn has_completed(result: Result<(), Error>) -> Result<bool, ConnectionEnded> {
    match result {
        Ok(()) => Ok(true),
        Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => Ok(false),
        Err(_) => Err(ConnectionEnded),
    }
}

/// The socket for `tungstenite`, during one poll of the connection's task.
struct Stream<'a, 'b> {
    transport: &'a ClientTransport,
    context: &'a mut Context<'b>,
}

impl<'a, 'b> Stream<'a, 'b> {
    fn new(transport: &'a ClientTransport, context: &'a mut Context<'b>) -> Self {
        Self { transport, context }
    }
}

fn pending_to_would_block<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(ErrorKind::WouldBlock.into()),
    }
}

impl io::Read for Stream<'_, '_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(bytes);
        pending_to_would_block(
            Pin::new(&mut Http1Io { transport: self.transport })
                .poll_read(self.context, buffer.unfilled()),
        )?;
        Ok(buffer.filled().len())
    }
}

impl io::Write for Stream<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        pending_to_would_block(self.transport.poll_write(self.context, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        pending_to_would_block(self.transport.poll_send_buffered(self.context))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_lite::AsyncReadExt;
    use futures_lite::future::zip;
    use urd_runtime::{Executor, TcpStream};

    use super::*;
    use crate::transport::ClientStream;
    use crate::{Bound, Connections, Options};

    #[test]
    fn the_last_message_waits_for_a_full_socket() {
        Executor::new().unwrap().run(async {
            let bound = Bound::bind("127.0.0.1:0".parse().unwrap()).unwrap();
            let address = bound.local_address().unwrap();
            let mut client =
                TcpStream::connect_timeout(address, Duration::from_secs(60)).await.unwrap();
            let stream = bound.listen().accept().await.unwrap().bind_to_executor();
            let control = Rc::new(Control::default());
            let connections = Connections::new(Options::default());
            let transport =
                ClientTransport::new(ClientStream::Plain(stream), connections, Rc::clone(&control));
            // These bytes exceed the kernel's buffers.
            transport.leave_unsent(vec![0; 16 << 20], 0);
            let mut socket = Socket {
                admit_long_wait: None,
                long_wait: None,
                awaits_only_request: false,
                transport: &transport,
                protocol: WebSocketContext::new(Role::Server, None),
                requests: Requests { queue: Rc::default(), control },
                response: ResponseProgress::Begun(Body::Whole("last".into())),
                is_sending_message: false,
                streams_requests: false,
                message_bytes_max: 0,
                is_receiving: true,
                is_socket_full: false,
            };
            let serving = async {
                let sending = transport.drive(|context| match socket.poll(context) {
                    Ok(()) => Poll::Pending,
                    Err(ConnectionEnded) => Poll::Ready(()),
                });
                sending.await;
                poll_fn(|context| transport.poll_shutdown(context)).await.unwrap();
            };
            let mut received = Vec::new();
            let ((), read) = zip(serving, client.read_to_end(&mut received)).await;
            read.unwrap();
            assert!(received.ends_with(b"\x81\x04last\x88\x00"), "a text and a close frame");
        });
    }
}

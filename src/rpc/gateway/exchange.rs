//! One call of the gateway: the service writes its response at one end, and the HTTP response is
//! read from the other.
//!
//! A service waits for a slow client: [`ReplyStream::poll_ready`] is not ready while
//! [`QUEUED_BYTES_MAX`] bytes are queued. When the client goes, [`ClientEnd`] is dropped, which
//! cancels the call.
//!
//! A small message is converted at once, and is one piece of the response. A large one stays
//! protobuf in the queue, and is converted as the client reads. So it is never in memory as JSON.
//! Some clients need each message of a stream
//! in one HTTP chunk, so a large one is converted twice: first only to learn its length.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::{Response, StatusCode};
use urd_base::waker::WakerSlot;
use urd_memory::{Account, Grant, Kind};

use super::connection::{ConnectionBacklog, GatewayConnection};
use super::errors;
use super::json::method_type;
use super::large::{JsonCounter, JsonWriter};
use super::requests::JsonRequests;
use super::routes::GatewayRoute;
use crate::body::{Body, BodyPieces};
use crate::encoded::Encoded;
use crate::method::Streaming;
use crate::reply::{CallEvent, Cancelled, Proven, Reply, ReplyStream, Respond};
use crate::responses::{JSON, with_type};
use crate::status::{Code, DROPPED, Status};

/// Bytes that may be queued for a client before the service has to wait. Also the most protobuf
/// bytes in one converted part.
const QUEUED_BYTES_MAX: usize = 64 * 1024;
/// The least to which that limit falls if memory is short.
const QUEUED_BYTES_MIN: usize = 4 * 1024;
/// The largest message that is converted to JSON in one step, if there is memory to spare. Larger
/// ones are converted in parts, and their fields may then be in another order than etcd's.
const WHOLE_BYTES_MAX: usize = 1 << 20;
/// A message and its JSON take about this many times its size.
const CONVERSION_FACTOR: usize = 3;

/// The state of one call of the gateway, shared by the service's reply and the HTTP response.
pub(super) struct Exchange {
    route: &'static GatewayRoute,
    account: Account,
    state: RefCell<State>,
}

/// A part of the response that the client has not read.
enum QueuedItem {
    /// A whole message, already converted to JSON.
    Json(Bytes),
    /// Marks the start of a large response message with this many protobuf bytes, which follow in
    /// parts. `json_bytes` is the length of its JSON without the envelope, if that is known.
    BeginLargeMessage { message_bytes: usize, json_bytes: Option<usize> },
    /// The next protobuf bytes of a large response message. They are converted to JSON when the
    /// client reads them.
    Part(Bytes),
}

struct State {
    queue: VecDeque<QueuedItem>,
    queued_bytes: usize,
    /// Covers the queue. The first part of a message keeps its whole buffer, so the grant shrinks
    /// only when the queue is empty.
    grant: Grant,
    /// The rest of the JSON of the large message that the client is reading, or 0 if unknown.
    announced_bytes: usize,
    /// Converts the large message that the client is reading to JSON, part by part.
    large_message_writer: Option<JsonWriter>,
    end_status: Option<Status>,
    has_client_left: bool,
    /// Wakes the task of the HTTP response.
    client_waker: WakerSlot,
    /// Wakes the service when the client has read enough for more messages, or has gone.
    service_waker: WakerSlot,
}

impl State {
    fn set_queued_bytes(&mut self, bytes: usize) {
        self.queued_bytes = bytes;
        self.grant.cover(if bytes == 0 { 0 } else { bytes.max(self.grant.bytes()) });
    }
}

impl Exchange {
    /// Creates the service's end and the HTTP client's end of a call. `requests` is set if the
    /// method streams its requests.
    pub(super) fn begin(
        route: &'static GatewayRoute,
        requests: Option<JsonRequests>,
        connection: &GatewayConnection,
    ) -> (GatewayReply, ClientEnd) {
        let account = connection.client.account.clone();
        let state = RefCell::new(State {
            queue: VecDeque::new(),
            queued_bytes: 0,
            grant: account.grant(Kind::Buffers),
            announced_bytes: 0,
            large_message_writer: None,
            end_status: None,
            has_client_left: false,
            client_waker: WakerSlot::default(),
            service_waker: WakerSlot::default(),
        });
        let exchange = Rc::new(Self { route, account, state });
        let reply = GatewayReply {
            exchange: Rc::clone(&exchange),
            requests,
            connection: connection.client.connection,
            backlog: Rc::clone(&connection.backlog),
            collected_response: None,
            preview: None,
        };
        (reply, ClientEnd { exchange })
    }

    /// Whether a response message of this size is converted to JSON at once, and not part by part.
    fn is_small(&self, bytes: usize) -> bool {
        bytes <= QUEUED_BYTES_MIN
            || bytes <= WHOLE_BYTES_MAX && CONVERSION_FACTOR * bytes <= self.account.spare()
    }

    fn queued_bytes_max(&self) -> usize {
        let affordable = self.account.available(Kind::Buffers) / CONVERSION_FACTOR;
        affordable.clamp(QUEUED_BYTES_MIN, QUEUED_BYTES_MAX)
    }

    /// The connection keeps a piece of a streamed body until the client has taken it.
    fn cover_piece(&self, json: Bytes) -> Bytes {
        if json.len() <= QUEUED_BYTES_MIN {
            json
        } else {
            self.account.cover(Kind::Buffers, json.len()).attach(json)
        }
    }

    /// The JSON text before and after each message: a stream wraps its messages in `{"result":...}`
    /// lines.
    fn envelope(&self) -> (&'static [u8], &'static [u8]) {
        if self.is_stream() { (b"{\"result\":", b"}\n") } else { (b"", b"") }
    }

    /// Converts a whole message to JSON.
    fn convert(&self, message: Bytes) -> Result<Bytes, Status> {
        let (json_prefix, json_suffix) = self.envelope();
        let mut json = json_buffer(message.len());
        json.extend_from_slice(json_prefix);
        if (self.route.write_response)(message.clone(), &mut json).is_err() {
            // Start over with the incremental converter: prost cannot decode the response to a
            // deeply nested transaction.
            json.truncate(json_prefix.len());
            self.new_json_writer(message.len()).write(&message, &mut json)?;
        }
        json.extend_from_slice(json_suffix);
        Ok(json.into())
    }

    fn new_json_writer(&self, message_bytes: usize) -> JsonWriter {
        JsonWriter::new(method_type(self.route.method).response, message_bytes)
    }

    /// Converts the next part of a large message to JSON.
    fn convert_part(&self, state: &mut State, part: &[u8]) -> Result<Bytes, Status> {
        let Some(writer) = &mut state.large_message_writer else { return Ok(Bytes::new()) };
        let (json_prefix, json_suffix) = self.envelope();
        let mut json = json_buffer(part.len());
        if !writer.has_begun() {
            json.extend_from_slice(json_prefix);
        }
        writer.write(part, &mut json)?;
        if writer.has_ended() {
            json.extend_from_slice(json_suffix);
            state.large_message_writer = None;
        }
        debug_assert!(
            state.announced_bytes == 0
                || (state.announced_bytes == json.len()) == state.large_message_writer.is_none(),
            "invariant: a message has its announced length"
        );
        state.announced_bytes = state.announced_bytes.saturating_sub(json.len());
        Ok(json.into())
    }

    fn is_stream(&self) -> bool {
        self.route.method.streaming() != Streaming::Unary
    }
}

/// An empty buffer for the JSON of `protobuf_bytes` bytes. Its capacity is an estimate: base64
/// encodes three bytes as four.
fn json_buffer(protobuf_bytes: usize) -> Vec<u8> {
    const NAMES_AND_NUMBERS_BYTES: usize = 256;
    Vec::with_capacity(NAMES_AND_NUMBERS_BYTES + protobuf_bytes / 3 * 4)
}

/// Queues a service's response for the gateway's HTTP client. Dropping it ends an unfinished call
/// with an internal error.
pub(super) struct GatewayReply {
    exchange: Rc<Exchange>,
    requests: Option<JsonRequests>,
    connection: u64,
    backlog: Rc<dyn ConnectionBacklog>,
    /// The parts so far of a response message that is small enough to be converted to JSON at once.
    collected_response: Option<SmallMessage>,
    /// A large message of a stream, with its protobuf length, until its first part is sent.
    preview: Option<(usize, JsonCounter)>,
}

struct SmallMessage {
    bytes: BytesMut,
    message_bytes: usize,
    _grant: Grant,
}

impl GatewayReply {
    fn send_message(&mut self, message: Bytes) {
        if self.exchange.is_small(message.len()) {
            return self.send_as_json(message);
        }
        self.begin_large_message(message.len());
        self.preview_part(&message);
        self.send_part(message);
    }

    fn begin_large_message(&mut self, message_bytes: usize) {
        if self.exchange.is_stream() {
            let counter = JsonCounter::new(self.exchange.new_json_writer(message_bytes));
            self.preview = Some((message_bytes, counter));
        } else {
            self.queue(QueuedItem::BeginLargeMessage { message_bytes, json_bytes: None });
        }
    }

    /// A failed conversion ends the call.
    fn send_as_json(&self, message: Bytes) {
        match self.exchange.convert(message) {
            Ok(json) => self.queue(QueuedItem::Json(json)),
            Err(status) => self.end(status),
        }
    }

    /// Drops the item if the response has ended or the client has gone.
    fn queue(&self, item: QueuedItem) {
        let mut state = self.exchange.state.borrow_mut();
        if state.end_status.is_none() && !state.has_client_left {
            if let QueuedItem::Json(bytes) | QueuedItem::Part(bytes) = &item {
                let queued_bytes = state.queued_bytes + bytes.len();
                state.set_queued_bytes(queued_bytes);
            }
            state.queue.push_back(item);
            state.client_waker.wake();
        }
    }

    /// Ends the response with `status` after the queued messages, unless it has ended already.
    fn end(&self, status: Status) {
        let mut state = self.exchange.state.borrow_mut();
        if state.end_status.is_none() {
            state.end_status = Some(status);
            state.client_waker.wake();
        }
    }
}

impl Drop for GatewayReply {
    fn drop(&mut self) {
        self.end(DROPPED);
    }
}

impl Respond for GatewayReply {
    fn unary(mut self: Box<Self>, message: Encoded) {
        self.send_message(message.into_payload());
        self.end(Status::OK);
    }

    fn fail(self: Box<Self>, status: Status) {
        self.end(status);
    }

    /// Always `None`: the gateway checks no credentials. The layer that does so wraps this reply.
    fn authenticated_user(&self) -> Option<&Proven> {
        None
    }

    fn record(&mut self, _: CallEvent<'_>) {}
}

impl Reply for GatewayReply {
    fn stream(self: Box<Self>) -> Box<dyn ReplyStream> {
        self
    }

    fn cancelled(&self) -> bool {
        self.exchange.state.borrow().has_client_left
    }

    fn poll_cancelled(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.exchange.state.borrow_mut();
        if state.has_client_left {
            return Poll::Ready(());
        }
        state.service_waker.register(context.waker());
        Poll::Pending
    }

    fn congested(&self) -> bool {
        self.backlog.congested()
    }

    fn room(&self) -> usize {
        self.exchange.account.spare() / CONVERSION_FACTOR
    }

    fn connection(&self) -> u64 {
        self.connection
    }

    fn account(&self) -> Account {
        self.exchange.account.clone()
    }
}

impl ReplyStream for GatewayReply {
    /// Ready while the HTTP client's queue has space for another message. `Cancelled` if the client
    /// has gone or the call has ended.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Cancelled>> {
        let mut state = self.exchange.state.borrow_mut();
        if state.has_client_left || state.end_status.is_some() {
            return Poll::Ready(Err(Cancelled));
        }
        if state.queued_bytes < self.exchange.queued_bytes_max() {
            return Poll::Ready(Ok(()));
        }
        state.service_waker.register(context.waker());
        Poll::Pending
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        Reply::poll_cancelled(self, context)
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        // End the request stream if the HTTP client has gone. Otherwise this poll makes a later
        // disconnect wake the service.
        if Reply::poll_cancelled(self, context).is_ready() {
            return Poll::Ready(None);
        }
        match &mut self.requests {
            Some(requests) => requests.poll_next(context),
            None => Poll::Ready(None),
        }
    }

    fn send(&mut self, message: Encoded) {
        self.send_message(message.into_payload());
    }

    fn begin_message(&mut self, bytes: u32) {
        let message_bytes = bytes as usize;
        if !self.exchange.is_small(message_bytes) {
            return self.begin_large_message(message_bytes);
        }
        // Collect the parts of a small message, to convert it to JSON at once. A large one is
        // converted part by part.
        self.collected_response = Some(SmallMessage {
            bytes: BytesMut::with_capacity(message_bytes),
            message_bytes,
            _grant: self.exchange.account.cover(Kind::Buffers, message_bytes),
        });
    }

    fn wants_preview(&self) -> bool {
        self.preview.is_some()
    }

    fn preview_part(&mut self, part: &[u8]) {
        if let Some((_, counter)) = &mut self.preview {
            counter.count(part);
        }
    }

    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, Cancelled>> {
        self.poll_ready(context).map_ok(|()| self.exchange.queued_bytes_max())
    }

    fn send_part(&mut self, part: Bytes) {
        if let Some((message_bytes, counter)) = self.preview.take() {
            self.queue(QueuedItem::BeginLargeMessage {
                message_bytes,
                json_bytes: counter.total(),
            });
        }
        let Some(collected_response) = &mut self.collected_response else {
            return self.queue(QueuedItem::Part(part));
        };
        collected_response.bytes.extend_from_slice(&part);
        if let Some(collected_response) =
            self.collected_response.take_if(|it| it.bytes.len() >= it.message_bytes)
        {
            self.send_as_json(collected_response.bytes.freeze());
        }
    }

    fn finish(self: Box<Self>, status: Status) {
        self.end(status);
    }
}

/// Reads a service's queued response as JSON for the HTTP client. Dropping it cancels the call.
pub(super) struct ClientEnd {
    exchange: Rc<Exchange>,
}

impl ClientEnd {
    /// The next piece of the response's JSON. `Err` has the gRPC status with which the response
    /// ends.
    fn poll_next(&self, context: &Context<'_>) -> Poll<Result<Bytes, Status>> {
        let mut state = self.exchange.state.borrow_mut();
        while let Some(item) = state.queue.pop_front() {
            let (dequeued_bytes, piece) = match item {
                QueuedItem::Json(json) => (json.len(), json),
                QueuedItem::BeginLargeMessage { message_bytes, json_bytes } => {
                    let (prefix, suffix) = self.exchange.envelope();
                    state.announced_bytes =
                        json_bytes.map_or(0, |bytes| prefix.len() + bytes + suffix.len());
                    state.large_message_writer = Some(self.exchange.new_json_writer(message_bytes));
                    continue;
                }
                QueuedItem::Part(mut rest) => {
                    // Convert only a bounded part at a time, so that a large message is never in
                    // memory as JSON.
                    let part = rest.split_to(rest.len().min(self.exchange.queued_bytes_max()));
                    if !rest.is_empty() {
                        state.queue.push_front(QueuedItem::Part(rest));
                    }
                    (part.len(), self.exchange.convert_part(&mut state, &part)?)
                }
            };
            let queued_bytes = state.queued_bytes - dequeued_bytes;
            state.set_queued_bytes(queued_bytes);
            if state.queued_bytes < QUEUED_BYTES_MAX {
                state.service_waker.wake();
            }
            if !piece.is_empty() {
                return Poll::Ready(Ok(piece));
            }
        }
        if let Some(end) = &state.end_status {
            return Poll::Ready(Err(end.clone()));
        }
        state.client_waker.register(context.waker());
        Poll::Pending
    }

    /// Whether the client has read the beginning of a message, but not its end.
    fn is_in_message(&self) -> bool {
        self.exchange
            .state
            .borrow()
            .large_message_writer
            .as_ref()
            .is_some_and(JsonWriter::has_begun)
    }

    /// Waits for the first message or the call's end, which decides the HTTP status. The body of a
    /// stream, or of a large message, follows in pieces.
    pub(super) async fn into_response(self) -> Response<Body> {
        let first_piece = poll_fn(|context| self.poll_next(context)).await;
        let is_stream = self.exchange.is_stream();
        let is_large_message = self.is_in_message();
        let ok_response = |json| with_type(StatusCode::OK, JSON, json);
        match first_piece {
            Ok(first_piece) if is_stream || is_large_message => {
                let pieces = ResponsePieces {
                    first_piece: Some(self.exchange.cover_piece(first_piece)),
                    client_end: Some(self),
                    is_cut_off: false,
                };
                ok_response(Bytes::new()).map(|_| Body::Pieces(Box::new(pieces)))
            }
            Ok(json) => ok_response(json).map(Body::Whole),
            Err(status) if status.code == Code::Ok => ok_response(Bytes::new()).map(Body::Whole),
            Err(status) if is_stream => errors::refuse_stream(&status),
            Err(status) => errors::refuse(&status),
        }
    }
}

impl Drop for ClientEnd {
    fn drop(&mut self) {
        let mut state = self.exchange.state.borrow_mut();
        state.has_client_left = true;
        // The service may be waiting for this very memory, and would keep it until then.
        state.queue.clear();
        state.set_queued_bytes(0);
        state.service_waker.wake();
    }
}

/// The HTTP body of a response that is sent in pieces: a stream of messages, or one large message.
struct ResponsePieces {
    first_piece: Option<Bytes>,
    /// The source of the response's remaining pieces. `None` once the response has ended.
    client_end: Option<ClientEnd>,
    is_cut_off: bool,
}

impl BodyPieces for ResponsePieces {
    /// A stream that fails ends with a line of JSON that has the error. A unary call has pieces
    /// only for one large message: an error before that message was sent as the HTTP status, and
    /// one within it aborts the response.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        // The first piece was read earlier, to choose the HTTP status.
        if let Some(first_piece) = self.first_piece.take() {
            return Poll::Ready(Some(first_piece));
        }
        let Some(client_end) = &self.client_end else { return Poll::Ready(None) };
        match std::task::ready!(client_end.poll_next(context)) {
            Ok(piece) => Poll::Ready(Some(client_end.exchange.cover_piece(piece))),
            // The call has ended, with `Code::Ok` if it has succeeded.
            Err(status) => {
                // An error cannot be sent inside a JSON text. So the connection, which reads this
                // flag at the body's end, aborts a response that ends within a message.
                self.is_cut_off = client_end.is_in_message();
                let ends_with_error =
                    status.code != Code::Ok && client_end.exchange.is_stream() && !self.is_cut_off;
                self.client_end = None;
                if !ends_with_error {
                    return Poll::Ready(None);
                }
                Poll::Ready(Some(errors::error_line(&status)))
            }
        }
    }

    fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    fn announced_bytes(&self) -> usize {
        self.client_end.as_ref().map_or(0, |end| end.exchange.state.borrow().announced_bytes)
    }
}

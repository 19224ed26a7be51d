//! HTTP/2 and gRPC of one client connection, without I/O: bytes in, bytes and finished calls out.
//!
//! A load generator shares the machine with the server that it measures, so a call must cost
//! little. The kinds of calls are known in advance ([`RequestHead`]): request headers are copied
//! from templates. One output buffer has the frames of many calls. Responses are parsed in the
//! receive buffer. Trailers equal to the last successful ones are not decoded.
//!
//! The order of use:
//!
//! 1. [`Connection::new`].
//! 2. Send [`output`](Connection::output). Pass received bytes to [`receive`](Connection::receive).
//! 3. While there is [`capacity`](Connection::capacity), call [`start`](Connection::start) or
//!    [`open_stream`](Connection::open_stream).
//! 4. Collect [`take_messages`](Connection::take_messages), then
//!    [`next_finished`](Connection::next_finished).
//! 5. After an error, or if it is [`draining`](Connection::draining) and has no open calls, make a
//!    new connection.
//!
//! Not supported: ending a stream before the server does (drop the connection instead), server
//! push, priorities and compressed messages. `window.rs` has the receive windows.

use super::frames::{put_frame, put_settings, put_window_update};
use super::login::Token;
use super::request_head::{HeadEncoder, RequestHead};
use super::response::IncomingResponse;
pub use super::response::{CallResponse, Keep, MESSAGE_HEAD_BYTES};
use super::status::CallError;
use super::window::ReceiveWindows;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use urd_proto::http2::frame::{
    ErrorCode, FrameHeader, HEAD_BYTES, PAYLOAD_BYTES_MAX, PREFACE, STREAM_ID_MAX, WINDOW_DEFAULT,
    WINDOW_MAX, flag, kind, setting,
};
use urd_proto::http2::hpack::{HeaderDecoder, HeaderError, HeaderFields};

/// Limit of a header block in several CONTINUATION frames.
const HEADER_BLOCK_BYTES_MAX: usize = 64 * 1024;
/// Limit of unsent bytes while no call is open. Exceeding it ends the connection: the server reads
/// no ACKs of PING or SETTINGS.
const UNSENT_BYTES_MAX: usize = 1024 * 1024;

/// Why a connection cannot continue. All its open calls fail.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionError {
    #[error("protocol error by the server: {0}")]
    Protocol(&'static str),
    #[error("protocol error by the server: {0}")]
    Headers(#[from] HeaderError),
    #[error("connection ended by the server: {code}{}{debug}", if debug.is_empty() { "" } else { ": " })]
    Goaway { code: ErrorCode, debug: String },
}

/// The outcome of a gRPC call, with the `context` value that the caller passed when it started the
/// call.
#[derive(Debug)]
pub struct FinishedCall<T> {
    pub context: T,
    pub outcome: Result<CallResponse, CallError>,
}

/// A message of a streaming response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArrivedMessage {
    pub stream: u32,
    pub message: Vec<u8>,
}

/// Request bytes of an HTTP/2 stream that wait for the server's flow-control windows.
struct SendBuffer {
    stream: u32,
    bytes: Vec<u8>,
    /// How much of `bytes` has been written as DATA frames.
    sent_bytes: usize,
    /// The stream's HTTP/2 send window in bytes, minus the server's initial window size. May be
    /// negative.
    window_beyond_initial: i64,
    /// Whether the request ends with the pending data, so that the last DATA frame gets END_STREAM.
    ends_request: bool,
}

struct ServerSettings {
    /// False until SETTINGS arrive. No call may start before, as the limits are unknown.
    have_arrived: bool,
    streams_max: usize,
    initial_window_bytes: i64,
    frame_bytes_max: usize,
}

/// Hashes stream ids, which are odd and ascending. A multiplication spreads them well and costs a
/// nanosecond.
#[derive(Default)]
struct StreamIdHasher(u64);

impl Hasher for StreamIdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u32(byte.into());
        }
    }

    fn write_u32(&mut self, id: u32) {
        self.0 = (self.0 ^ u64::from(id)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32);
    }
}

type StreamMap<T> = HashMap<u32, IncomingResponse<T>, BuildHasherDefault<StreamIdHasher>>;

pub struct Connection<T> {
    header_encoder: HeadEncoder,
    server_settings: ServerSettings,
    /// Whole frames to send.
    output: Vec<u8>,
    /// The gRPC calls that have not ended, by HTTP/2 stream id.
    open_calls: StreamMap<T>,
    next_stream_id: u32,
    /// Bytes that the server's connection-level flow-control window still admits.
    send_window_bytes: i64,
    /// Requests with bytes left to send.
    blocked_requests: VecDeque<SendBuffer>,
    /// The send buffers of streaming calls on which the client may send more messages, by stream
    /// id.
    bidirectional_buffers: BTreeMap<u32, SendBuffer>,
    receive_windows: ReceiveWindows,
    /// A header block that waits for CONTINUATION frames.
    partial_header_block: Option<(FrameHeader, Vec<u8>)>,
    /// The encoded trailers and headers of the last successful response. Equal blocks are not
    /// decoded again.
    last_ok_trailers: Vec<u8>,
    last_ok_headers: Vec<u8>,
    draining: bool,
    finished_calls: VecDeque<FinishedCall<T>>,
    arrived_messages: Vec<ArrivedMessage>,
}

impl<T> Connection<T> {
    /// Creates a connection with the HTTP/2 preface and the client's SETTINGS ready to send.
    pub fn new(request_head: RequestHead) -> Connection<T> {
        let mut output = PREFACE.to_vec();
        // With a table size of 0, the server's header blocks depend on no earlier ones. So they can
        // be compared or skipped undecoded.
        put_settings(&mut output, &[(setting::HEADER_TABLE_SIZE, 0), (setting::ENABLE_PUSH, 0)]);
        Connection {
            header_encoder: HeadEncoder::new(request_head),
            server_settings: ServerSettings {
                have_arrived: false,
                streams_max: usize::MAX,
                initial_window_bytes: WINDOW_DEFAULT,
                frame_bytes_max: PAYLOAD_BYTES_MAX,
            },
            output,
            open_calls: StreamMap::default(),
            next_stream_id: 1,
            send_window_bytes: WINDOW_DEFAULT,
            blocked_requests: VecDeque::new(),
            bidirectional_buffers: BTreeMap::new(),
            receive_windows: ReceiveWindows::new(),
            partial_header_block: None,
            last_ok_trailers: Vec::new(),
            last_ok_headers: Vec::new(),
            draining: false,
            finished_calls: VecDeque::new(),
            arrived_messages: Vec::new(),
        }
    }

    /// Frames to send. The caller removes what it has sent.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Whether the server's SETTINGS have arrived, so that calls may start.
    pub fn is_open(&self) -> bool {
        self.server_settings.have_arrived
    }

    pub fn set_token(&mut self, token: Token) {
        self.header_encoder.set_token(token);
    }

    pub fn token_number(&self) -> u64 {
        self.header_encoder.token_number()
    }

    /// The number of calls that may start now. 0 until the server's SETTINGS arrive, and once the
    /// connection accepts no more calls.
    pub fn capacity(&self) -> usize {
        if !self.server_settings.have_arrived || self.draining {
            return 0;
        }
        self.server_settings.streams_max.saturating_sub(self.open_calls.len())
    }

    pub fn calls_open(&self) -> usize {
        self.open_calls.len()
    }

    /// Whether no further call may start. Open calls continue.
    pub fn draining(&self) -> bool {
        self.draining
    }

    /// Whether a call other than a bidirectional stream is open.
    pub fn awaits_response(&self) -> bool {
        self.open_calls.len() > self.bidirectional_buffers.len()
    }

    pub fn has_finished_calls(&self) -> bool {
        !self.finished_calls.is_empty()
    }

    pub fn next_finished(&mut self) -> Option<FinishedCall<T>> {
        self.finished_calls.pop_front()
    }

    /// Removes the received messages of streaming calls. Messages of one stream are in order.
    pub fn take_messages(&mut self) -> Vec<ArrivedMessage> {
        // Unlike `mem::take`, this keeps the buffer, which would otherwise grow anew for each
        // receive.
        self.arrived_messages.split_off(0)
    }

    /// Ends the connection. Returns the contexts of its open calls.
    pub fn abandon(self) -> impl Iterator<Item = T> {
        self.open_calls.into_values().map(|incoming| incoming.context)
    }

    /// Like [`start_at`](Self::start_at), for the first method.
    pub fn start(&mut self, message: &[u8], keep: Keep, context: T) {
        self.start_at(0, message, keep, context);
    }

    /// Starts a call with one request, and returns its stream id. `method_index` refers to the
    /// paths of the [`RequestHead`], and `message` includes gRPC's 5-byte prefix.
    /// [`capacity`](Self::capacity) must be above 0.
    pub fn start_at(&mut self, method_index: usize, message: &[u8], keep: Keep, context: T) -> u32 {
        let stream = self.put_request_headers(method_index, keep, context);
        let length = message.len() as i64;
        let fits_one_frame = length <= self.send_window_bytes
            && length <= self.server_settings.initial_window_bytes
            && message.len() <= self.server_settings.frame_bytes_max;
        if fits_one_frame && self.blocked_requests.is_empty() {
            self.send_window_bytes -= length;
            put_frame(&mut self.output, kind::DATA, flag::END_STREAM, stream, message);
        } else {
            self.blocked_requests.push_back(SendBuffer {
                stream,
                bytes: message.into(),
                sent_bytes: 0,
                window_beyond_initial: 0,
                ends_request: true,
            });
            self.send_buffered_requests();
        }
        stream
    }

    /// Like [`start_at`](Self::start_at), for a call whose requests follow through
    /// [`send`](Self::send).
    pub fn open_stream(&mut self, method_index: usize, context: T) -> u32 {
        let stream = self.put_request_headers(method_index, Keep::EachMessage, context);
        let buffer = SendBuffer {
            stream,
            bytes: Vec::new(),
            sent_bytes: 0,
            window_beyond_initial: 0,
            ends_request: false,
        };
        self.bidirectional_buffers.insert(stream, buffer);
        stream
    }

    /// Sends a message, which begins with gRPC's 5-byte prefix, on an open stream. Does nothing if
    /// the stream has ended.
    pub fn send(&mut self, stream: u32, message: &[u8]) {
        if let Some(buffer) = self.bidirectional_buffers.get_mut(&stream) {
            buffer.bytes.extend_from_slice(message);
            buffer.put_data_frames(
                &self.server_settings,
                &mut self.send_window_bytes,
                &mut self.output,
            );
        }
    }

    /// Opens a new stream, and returns its id.
    fn put_request_headers(&mut self, method_index: usize, keep: Keep, context: T) -> u32 {
        assert!(self.capacity() > 0, "no capacity for a call");
        let stream = self.next_stream_id;
        // A client's streams have odd ids.
        self.next_stream_id += 2;
        // HTTP/2 stream ids cannot be reused. Once they run out, the connection finishes its open
        // calls and is replaced.
        self.draining |= self.next_stream_id > STREAM_ID_MAX;

        put_frame(
            &mut self.output,
            kind::HEADERS,
            flag::END_HEADERS,
            stream,
            self.header_encoder.block(method_index),
        );
        self.open_calls.insert(stream, IncomingResponse::new(context, keep));
        stream
    }

    fn send_buffered_requests(&mut self) {
        let window = &mut self.send_window_bytes;
        let output = &mut self.output;
        // Keep a request until it is sent completely, unless its call has ended by a reset or an
        // early response.
        self.blocked_requests.retain_mut(|buffer| {
            self.open_calls.contains_key(&buffer.stream)
                && !buffer.put_data_frames(&self.server_settings, window, output)
        });
        for buffer in self.bidirectional_buffers.values_mut() {
            buffer.put_data_frames(&self.server_settings, window, output);
        }
    }

    /// Parses the complete HTTP/2 frames in `bytes`, and returns their total length. The caller
    /// must pass the remaining bytes, fewer than [`RECEIVE_BYTES_MIN`], again when more have
    /// arrived.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<usize, ConnectionError> {
        let mut parsed_bytes = 0;
        while let Some(frame_header) = FrameHeader::parse(&bytes[parsed_bytes..]) {
            if frame_header.length > PAYLOAD_BYTES_MAX {
                return Err(ConnectionError::Protocol("frame larger than allowed"));
            }
            let payload_start = parsed_bytes + HEAD_BYTES;
            let Some(payload) = bytes.get(payload_start..payload_start + frame_header.length)
            else {
                break;
            };
            self.handle_frame(frame_header, payload)?;
            parsed_bytes = payload_start + frame_header.length;
        }
        Ok(parsed_bytes)
    }

    fn handle_frame(
        &mut self,
        frame_header: FrameHeader,
        payload: &[u8],
    ) -> Result<(), ConnectionError> {
        if self.partial_header_block.is_some() && frame_header.kind != kind::CONTINUATION {
            return Err(ConnectionError::Protocol("header block interrupted"));
        }
        if !self.server_settings.have_arrived && frame_header.kind != kind::SETTINGS {
            return Err(ConnectionError::Protocol("not HTTP/2: the first frame is not SETTINGS"));
        }
        match frame_header.kind {
            kind::DATA => self.handle_data(frame_header, payload),
            kind::HEADERS => self.handle_headers(frame_header, payload),
            kind::CONTINUATION => self.handle_continuation(frame_header, payload),
            kind::RST_STREAM => self.handle_reset(frame_header, payload),
            kind::SETTINGS => self.handle_settings(frame_header, payload),
            kind::PING => self.handle_ping(frame_header, payload),
            kind::GOAWAY => self.handle_goaway(payload),
            kind::WINDOW_UPDATE => self.handle_window_update(frame_header, payload),
            kind::PUSH_PROMISE => {
                Err(ConnectionError::Protocol("PUSH_PROMISE although push is disabled"))
            }
            _ => Ok(()), // Unknown types must be ignored.
        }
    }

    fn handle_data(
        &mut self,
        frame_header: FrameHeader,
        payload: &[u8],
    ) -> Result<(), ConnectionError> {
        // The whole payload counts for flow control, including padding and data of ended streams.
        self.receive_windows.on_data(frame_header.length as u32, &mut self.output);
        let payload = without_padding(frame_header, payload)?;
        let Some(incoming) = self.open_calls.get_mut(&frame_header.stream) else { return Ok(()) };
        let stream = frame_header.stream;
        let on_message = |message| self.arrived_messages.push(ArrivedMessage { stream, message });
        let outcome = match incoming.body.receive(payload, on_message) {
            Err(error) => Err(error),
            Ok(()) if !frame_header.has(flag::END_STREAM) => {
                let missing_bytes = incoming.body.missing_bytes();
                let increment = incoming.window.on_data(
                    frame_header.length as u32,
                    missing_bytes,
                    &self.receive_windows,
                );
                if increment > 0 {
                    put_window_update(&mut self.output, stream, increment);
                }
                return Ok(());
            }
            // A gRPC response must end with trailers, not with DATA.
            Ok(()) => Err(CallError::Malformed("it has no status")),
        };
        if !frame_header.has(flag::END_STREAM) {
            self.put_reset(frame_header.stream);
        }
        self.finish_call(frame_header.stream, outcome);
        Ok(())
    }

    fn handle_headers(
        &mut self,
        frame_header: FrameHeader,
        payload: &[u8],
    ) -> Result<(), ConnectionError> {
        let mut block = without_padding(frame_header, payload)?;
        if frame_header.has(flag::PRIORITY) {
            let too_short = ConnectionError::Protocol("HEADERS too short for its priority");
            // Skip the priority fields: 4 bytes of stream dependency and 1 byte of weight.
            block = block.get(5..).ok_or(too_short)?;
        }
        if frame_header.has(flag::END_HEADERS) {
            self.handle_header_block(frame_header, block)
        } else {
            self.partial_header_block = Some((frame_header, block.to_vec()));
            Ok(())
        }
    }

    fn handle_continuation(
        &mut self,
        frame_header: FrameHeader,
        payload: &[u8],
    ) -> Result<(), ConnectionError> {
        let Some((headers_frame, mut block)) = self.partial_header_block.take() else {
            return Err(ConnectionError::Protocol("CONTINUATION without HEADERS"));
        };
        if headers_frame.stream != frame_header.stream
            || block.len() + payload.len() > HEADER_BLOCK_BYTES_MAX
        {
            return Err(ConnectionError::Protocol("CONTINUATION of another stream, or too long"));
        }
        block.extend_from_slice(payload);
        if frame_header.has(flag::END_HEADERS) {
            self.handle_header_block(headers_frame, &block)
        } else {
            self.partial_header_block = Some((headers_frame, block));
            Ok(())
        }
    }

    /// Handles a complete header block: the headers or the trailers of a response.
    fn handle_header_block(
        &mut self,
        frame_header: FrameHeader,
        block: &[u8],
    ) -> Result<(), ConnectionError> {
        let Some(incoming) = self.open_calls.get_mut(&frame_header.stream) else {
            // Skip the headers of a stream that was reset. That is safe, as the client has no HPACK
            // dynamic table to update.
            return Ok(());
        };
        let ends_response = frame_header.has(flag::END_STREAM);
        let cached_block =
            if ends_response { &mut self.last_ok_trailers } else { &mut self.last_ok_headers };
        // An empty cache has no block yet.
        let equals_cached =
            (!ends_response || incoming.has_headers) && !block.is_empty() && cached_block == block;
        let checked = if equals_cached {
            Ok(())
        } else {
            let mut fields = HeaderFields::new(HEADER_BLOCK_BYTES_MAX);
            HeaderDecoder::new(0).decode(block, &mut fields)?;
            let checked = super::status::check_block(&fields, ends_response, incoming.has_headers);
            // Trailers-Only responses bypass the cache: a block that is valid as trailers may be
            // invalid as a whole response.
            if checked.is_ok() && (!ends_response || incoming.has_headers) {
                cached_block.clear();
                cached_block.extend_from_slice(block);
            }
            checked
        };
        match (checked, ends_response) {
            (Ok(()), false) => incoming.has_headers = true,
            (Ok(()), true) => {
                let outcome = incoming.body.take_response();
                self.finish_call(frame_header.stream, outcome);
            }
            // Skip an informational (1xx) response: the final headers follow.
            (Err(CallError::Interim), false) => {}
            (Err(error), ends_response) => {
                if !ends_response {
                    self.put_reset(frame_header.stream);
                }
                self.finish_call(frame_header.stream, Err(error));
            }
        }
        Ok(())
    }

    fn handle_reset(
        &mut self,
        frame_header: FrameHeader,
        payload: &[u8],
    ) -> Result<(), ConnectionError> {
        let code = ErrorCode(parse_u32(payload, "RST_STREAM of the wrong size")?);
        let error = match code {
            ErrorCode::REFUSED_STREAM => CallError::Unprocessed,
            code => CallError::Reset(code),
        };
        self.finish_call(frame_header.stream, Err(error));
        Ok(())
    }

    fn handle_settings(
        &mut self,
        frame_header: FrameHeader,
        payload: &[u8],
    ) -> Result<(), ConnectionError> {
        if frame_header.has(flag::ACK) {
            return Ok(());
        }
        // Each setting has an id of 2 bytes and a value of 4.
        let (settings, rest) = payload.as_chunks::<6>();
        if !rest.is_empty() {
            return Err(ConnectionError::Protocol("SETTINGS of the wrong size"));
        }
        for &[id_high, id_low, v0, v1, v2, v3] in settings {
            let value = u32::from_be_bytes([v0, v1, v2, v3]);
            match u16::from_be_bytes([id_high, id_low]) {
                setting::HEADER_TABLE_SIZE => {
                    self.header_encoder.set_table_size_limit(value as usize)
                }
                setting::MAX_CONCURRENT_STREAMS => {
                    self.server_settings.streams_max = value as usize
                }
                setting::INITIAL_WINDOW_SIZE => {
                    if i64::from(value) > WINDOW_MAX {
                        return Err(ConnectionError::Protocol("initial window too large"));
                    }
                    self.server_settings.initial_window_bytes = value.into();
                }
                setting::MAX_FRAME_SIZE => {
                    // Keep frames at 16 KiB even if the server allows more: larger frames would not
                    // be faster.
                    self.server_settings.frame_bytes_max =
                        PAYLOAD_BYTES_MAX.min(value as usize).max(1);
                }
                _ => {}
            }
        }
        self.server_settings.have_arrived = true;
        self.put_ack(kind::SETTINGS, &[])?;
        self.send_buffered_requests();
        Ok(())
    }

    fn handle_ping(
        &mut self,
        frame_header: FrameHeader,
        payload: &[u8],
    ) -> Result<(), ConnectionError> {
        if frame_header.has(flag::ACK) {
            self.receive_windows.on_ping_ack(payload, &mut self.output);
            return Ok(());
        }
        if payload.len() != 8 {
            return Err(ConnectionError::Protocol("PING of the wrong size"));
        }
        self.put_ack(kind::PING, payload)
    }

    /// Appends the acknowledgement of a PING or SETTINGS frame to the output. Fails if the server
    /// floods the client with them.
    fn put_ack(&mut self, kind: u8, payload: &[u8]) -> Result<(), ConnectionError> {
        // While calls are open, a large output may be their requests. Without calls, it shows that
        // the server does not read.
        if self.output.len() > UNSENT_BYTES_MAX && self.open_calls.is_empty() {
            return Err(ConnectionError::Protocol(
                "the server sends PING or SETTINGS without reading the responses",
            ));
        }
        put_frame(&mut self.output, kind, flag::ACK, 0, payload);
        Ok(())
    }

    fn handle_goaway(&mut self, payload: &[u8]) -> Result<(), ConnectionError> {
        // The payload has a stream id of 31 bits, an error code of 4 bytes, and then text for
        // debugging.
        let (Some(last_processed_stream), Some(code)) =
            (payload.first_chunk::<4>(), payload.get(4..8))
        else {
            return Err(ConnectionError::Protocol("GOAWAY too short"));
        };
        let last_processed_stream = u32::from_be_bytes(*last_processed_stream) & STREAM_ID_MAX;
        let code = ErrorCode(parse_u32(code, "GOAWAY too short")?);
        if code != ErrorCode::NO_ERROR {
            let debug = String::from_utf8_lossy(&payload[8..]).into_owned();
            return Err(ConnectionError::Goaway { code, debug });
        }
        self.draining = true;
        let unprocessed: Vec<u32> =
            self.open_calls.keys().copied().filter(|&id| id > last_processed_stream).collect();
        for stream in unprocessed {
            self.finish_call(stream, Err(CallError::Unprocessed));
        }
        Ok(())
    }

    fn handle_window_update(
        &mut self,
        frame_header: FrameHeader,
        payload: &[u8],
    ) -> Result<(), ConnectionError> {
        // Like a stream id, the increment has 31 bits after a reserved one.
        let increment = parse_u32(payload, "WINDOW_UPDATE of the wrong size")? & STREAM_ID_MAX;
        if frame_header.stream == 0 {
            self.send_window_bytes += i64::from(increment);
            if self.send_window_bytes > WINDOW_MAX {
                return Err(ConnectionError::Protocol("window of the connection too large"));
            }
        } else if let Some(buffer) = self.bidirectional_buffers.get_mut(&frame_header.stream) {
            buffer.window_beyond_initial += i64::from(increment);
            buffer.put_data_frames(
                &self.server_settings,
                &mut self.send_window_bytes,
                &mut self.output,
            );
            return Ok(());
        } else if let Some(buffer) =
            self.blocked_requests.iter_mut().find(|it| it.stream == frame_header.stream)
        {
            buffer.window_beyond_initial += i64::from(increment);
        }
        self.send_buffered_requests();
        Ok(())
    }

    /// Sends RST_STREAM: the response is not needed any more.
    fn put_reset(&mut self, stream: u32) {
        put_frame(
            &mut self.output,
            kind::RST_STREAM,
            0,
            stream,
            &ErrorCode::CANCEL.0.to_be_bytes(),
        );
    }

    fn finish_call(&mut self, stream: u32, outcome: Result<CallResponse, CallError>) {
        self.bidirectional_buffers.remove(&stream);
        if let Some(incoming) = self.open_calls.remove(&stream) {
            self.finished_calls.push_back(FinishedCall { context: incoming.context, outcome });
        }
    }
}

impl SendBuffer {
    /// Writes as much as flow control allows, and returns true once the request has ended.
    /// `send_window_bytes` is the connection's window.
    fn put_data_frames(
        &mut self,
        server_settings: &ServerSettings,
        send_window_bytes: &mut i64,
        output: &mut Vec<u8>,
    ) -> bool {
        loop {
            let unsent_bytes = self.bytes.len() - self.sent_bytes;
            let window_bytes = (server_settings.initial_window_bytes + self.window_beyond_initial)
                .min(*send_window_bytes);
            let admitted_bytes = usize::try_from(window_bytes.max(0)).unwrap_or(usize::MAX);
            let length = unsent_bytes.min(admitted_bytes).min(server_settings.frame_bytes_max);
            if length == 0 {
                break;
            }
            let end = self.sent_bytes + length;
            let flags =
                if self.ends_request && length == unsent_bytes { flag::END_STREAM } else { 0 };
            put_frame(output, kind::DATA, flags, self.stream, &self.bytes[self.sent_bytes..end]);
            *send_window_bytes -= length as i64;
            self.window_beyond_initial -= length as i64;
            self.sent_bytes = end;
        }
        let is_all_sent = self.sent_bytes == self.bytes.len();
        if is_all_sent {
            self.bytes.clear();
            self.sent_bytes = 0;
        }
        is_all_sent && self.ends_request
    }
}

/// A receive buffer must hold one whole frame.
pub const RECEIVE_BYTES_MIN: usize = HEAD_BYTES + PAYLOAD_BYTES_MAX;

fn parse_u32(payload: &[u8], wrong_size_error: &'static str) -> Result<u32, ConnectionError> {
    let bytes = payload.try_into().map_err(|_| ConnectionError::Protocol(wrong_size_error))?;
    Ok(u32::from_be_bytes(bytes))
}

/// The payload of a DATA or HEADERS frame without its padding. In a padded frame, the first byte is
/// the padding's length.
fn without_padding(frame_header: FrameHeader, payload: &[u8]) -> Result<&[u8], ConnectionError> {
    if !frame_header.has(flag::PADDED) {
        return Ok(payload);
    }
    let split = payload.split_first();
    let unpadded = split.and_then(|(&padding, rest)| {
        rest.len().checked_sub(padding.into()).map(|length| &rest[..length])
    });
    unpadded.ok_or(ConnectionError::Protocol("more padding than payload"))
}

#[cfg(test)]
mod tests;

//! HTTP/2 and gRPC of one client connection, without I/O: bytes in, bytes and finished calls out.
//!
//! A load generator shares the machine with the server that it measures, so a call must cost little. The kinds of calls
//! are known in advance ([`RequestHead`]): request headers are copied from templates. One output buffer has the frames
//! of many calls. Responses are parsed in the receive buffer. Trailers equal to the last successful ones are not
//! decoded.
//!
//! The order of use:
//!
//! 1. [`Connection::new`].
//! 2. Send [`output`](Connection::output). Pass received bytes to [`receive`](Connection::receive).
//! 3. While there is [`capacity`](Connection::capacity), call [`start`](Connection::start) or
//!    [`open_stream`](Connection::open_stream).
//! 4. Collect [`take_messages`](Connection::take_messages), then [`take_finished`](Connection::take_finished).
//! 5. After an error, or if it is [`draining`](Connection::draining) and has no open calls, make a new connection.
//!
//! Not supported: ending a stream before the server does (drop the connection instead), server push, priorities and
//! compressed messages. `window.rs` has the receive windows.

use super::frames::{put_frame, put_settings, put_update};
use super::login::Token;
use super::request_head::{HeadEncoder, RequestHead};
use super::response::IncomingResponse;
pub use super::response::{CallResponse, Keep, MESSAGE_HEAD_BYTES};
use super::status::CallError;
use super::window::Windows;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use urd_proto::http2::frame::{
    ErrorCode, FrameHeader, HEAD_BYTES, PAYLOAD_BYTES_MAX, PREFACE, STREAM_ID_MAX, WINDOW_DEFAULT,
    WINDOW_MAX, flag, kind, setting,
};
use urd_proto::http2::hpack::{HeaderDecoder, HeaderError, HeaderFields};

/// Limit of a header block in several CONTINUATION frames.
const HEADER_BLOCK_BYTES_MAX: usize = 64 * 1024;
/// Limit of unsent bytes while no call is open. Exceeding it ends the connection: the server reads no ACKs of PING or SETTINGS.
const ANSWERS_BYTES_MAX: usize = 1024 * 1024;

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

/// The outcome of a gRPC call, with the `context` value that the caller passed when it started the call.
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
struct Upload {
    stream: u32,
    /// The request messages to send on the HTTP/2 stream, each with gRPC's 5-byte prefix.
    bytes: Vec<u8>,
    /// Number of the stream's buffered request bytes that are already written as DATA frames.
    sent: usize,
    /// The stream's HTTP/2 send window in bytes, minus the server's initial window size. May be negative.
    credit: i64,
    /// Whether the request ends with the pending data, so that the last DATA frame gets END_STREAM.
    ends: bool,
}

/// The server's HTTP/2 settings.
struct Peer {
    /// False until SETTINGS arrive. No call may start before, as the limits are unknown.
    known: bool,
    streams_max: usize,
    window_initial: i64,
    frame_bytes_max: usize,
}

/// Hashes stream ids, which are odd and ascending. A multiplication spreads them well and costs a nanosecond.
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
    head: HeadEncoder,
    peer: Peer,
    /// Whole frames to send.
    output: Vec<u8>,
    /// The gRPC calls that have not ended, by HTTP/2 stream id.
    streams: StreamMap<T>,
    stream_next: u32,
    /// Bytes that the server's connection-level flow-control window still admits.
    send_window: i64,
    /// Requests with bytes left to send.
    uploads: VecDeque<Upload>,
    /// The send buffers of streaming calls on which the client may send more messages, by stream id.
    open_ended: BTreeMap<u32, Upload>,
    windows: Windows,
    /// The frame header and the bytes so far of an HTTP/2 header block that waits for CONTINUATION frames.
    continued: Option<(FrameHeader, Vec<u8>)>,
    /// The encoded trailers of the last successful response. Equal trailers are not decoded again.
    trailers_ok: Vec<u8>,
    /// The encoded headers of the last successful response. Equal headers are not decoded again.
    headers_ok: Vec<u8>,
    draining: bool,
    finished: Vec<FinishedCall<T>>,
    arrived: Vec<ArrivedMessage>,
}

impl<T> Connection<T> {
    /// Creates a connection with the HTTP/2 preface and the client's SETTINGS ready to send.
    pub fn new(head: RequestHead) -> Connection<T> {
        let mut output = PREFACE.to_vec();
        put_settings(&mut output, &[(setting::HEADER_TABLE_SIZE, 0), (setting::ENABLE_PUSH, 0)]);
        Connection {
            head: HeadEncoder::new(head),
            peer: Peer {
                known: false,
                streams_max: usize::MAX,
                window_initial: WINDOW_DEFAULT,
                frame_bytes_max: PAYLOAD_BYTES_MAX,
            },
            output,
            streams: StreamMap::default(),
            stream_next: 1,
            send_window: WINDOW_DEFAULT,
            uploads: VecDeque::new(),
            open_ended: BTreeMap::new(),
            windows: Windows::new(),
            continued: None,
            trailers_ok: Vec::new(),
            headers_ok: Vec::new(),
            draining: false,
            finished: Vec::new(),
            arrived: Vec::new(),
        }
    }

    /// Frames to send. The caller removes what it has sent.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Whether the server's SETTINGS have arrived, so that calls may start.
    pub fn is_open(&self) -> bool {
        self.peer.known
    }

    /// Sets the auth token that later calls send in their headers.
    pub fn set_token(&mut self, token: Token) {
        self.head.set_token(token);
    }

    /// The sequence number of the auth token that calls are sent with. Each new login increments it.
    pub fn token_number(&self) -> u64 {
        self.head.token_number()
    }

    /// The number of calls that may start now.
    pub fn capacity(&self) -> usize {
        if !self.peer.known || self.draining {
            return 0;
        }
        self.peer.streams_max.saturating_sub(self.streams.len())
    }

    /// Calls that have not ended.
    pub fn calls_open(&self) -> usize {
        self.streams.len()
    }

    /// Whether no further call may start. Open calls continue.
    pub fn draining(&self) -> bool {
        self.draining
    }

    /// Removes the gRPC calls that have ended.
    pub fn take_finished(&mut self) -> Vec<FinishedCall<T>> {
        // Unlike `mem::take`, this keeps the buffer, which would otherwise grow anew for each receive.
        self.finished.split_off(0)
    }

    /// Removes the received messages of streaming calls. Messages of one stream are in order.
    pub fn take_messages(&mut self) -> Vec<ArrivedMessage> {
        self.arrived.split_off(0)
    }

    /// Ends the connection. Returns the contexts of its open calls.
    pub fn abandon(self) -> impl Iterator<Item = T> {
        self.streams.into_values().map(|incoming| incoming.context)
    }

    /// Starts a call of the first gRPC method that the connection was created with. `message` begins with gRPC's 5-byte prefix.
    /// [`capacity`](Self::capacity) must be above 0.
    pub fn start(&mut self, message: &[u8], keep: Keep, context: T) {
        self.start_at(0, message, keep, context);
    }

    /// Starts a call, and returns its stream id. `path` indexes the gRPC methods that the connection was created with.
    pub fn start_at(&mut self, path: usize, message: &[u8], keep: Keep, context: T) -> u32 {
        let stream = self.begin(path, keep, context);
        let length = message.len() as i64;
        let fits = length <= self.send_window
            && length <= self.peer.window_initial
            && message.len() <= self.peer.frame_bytes_max;
        if fits && self.uploads.is_empty() {
            self.send_window -= length;
            put_frame(&mut self.output, kind::DATA, flag::END_STREAM, stream, message);
        } else {
            let bytes = message.into();
            self.uploads.push_back(Upload { stream, bytes, sent: 0, credit: 0, ends: true });
            self.upload();
        }
        stream
    }

    /// Starts a streaming call, and returns its stream id for [`send`](Self::send). `path` indexes the gRPC methods that the
    /// connection was created with. [`capacity`](Self::capacity) must be above 0.
    pub fn open_stream(&mut self, path: usize, context: T) -> u32 {
        let stream = self.begin(path, Keep::Each, context);
        let upload = Upload { stream, bytes: Vec::new(), sent: 0, credit: 0, ends: false };
        self.open_ended.insert(stream, upload);
        stream
    }

    /// Sends a message, which begins with gRPC's 5-byte prefix, on an open stream. Does nothing if the stream has ended.
    pub fn send(&mut self, stream: u32, message: &[u8]) {
        if let Some(upload) = self.open_ended.get_mut(&stream) {
            upload.bytes.extend_from_slice(message);
            upload.put(&self.peer, &mut self.send_window, &mut self.output);
        }
    }

    fn begin(&mut self, path: usize, keep: Keep, context: T) -> u32 {
        assert!(self.capacity() > 0, "no capacity for a call");
        let stream = self.stream_next;
        self.stream_next += 2;
        // HTTP/2 stream ids cannot be reused. Once they run out, the connection finishes its open calls and is replaced.
        self.draining |= self.stream_next > STREAM_ID_MAX;

        put_frame(
            &mut self.output,
            kind::HEADERS,
            flag::END_HEADERS,
            stream,
            self.head.block(path),
        );
        self.streams.insert(stream, IncomingResponse::new(context, keep));
        stream
    }

    /// Sends as many pending request bytes as the server's flow-control windows admit.
    fn upload(&mut self) {
        let peer = &self.peer;
        let window = &mut self.send_window;
        let output = &mut self.output;
        // Send pending request bytes. Drop those of calls that were reset or already have a response.
        self.uploads.retain_mut(|upload| {
            self.streams.contains_key(&upload.stream) && !upload.put(peer, window, output)
        });
        for upload in self.open_ended.values_mut() {
            upload.put(peer, window, output);
        }
    }

    /// Parses the complete HTTP/2 frames in `bytes`, and returns their total length. The caller must pass the remaining bytes,
    /// fewer than [`RECEIVE_BYTES_MIN`], again when more have arrived.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<usize, ConnectionError> {
        let mut parsed = 0;
        while let Some(head) = FrameHeader::parse(&bytes[parsed..]) {
            if head.length > PAYLOAD_BYTES_MAX {
                return Err(ConnectionError::Protocol("frame larger than allowed"));
            }
            let begin = parsed + HEAD_BYTES;
            let Some(payload) = bytes.get(begin..begin + head.length) else { break };
            self.frame(head, payload)?;
            parsed = begin + head.length;
        }
        Ok(parsed)
    }

    fn frame(&mut self, head: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        if self.continued.is_some() && head.kind != kind::CONTINUATION {
            return Err(ConnectionError::Protocol("header block interrupted"));
        }
        if !self.peer.known && head.kind != kind::SETTINGS {
            return Err(ConnectionError::Protocol("not HTTP/2: the first frame is not SETTINGS"));
        }
        match head.kind {
            kind::DATA => self.data(head, payload),
            kind::HEADERS => self.headers(head, payload),
            kind::CONTINUATION => self.continuation(head, payload),
            kind::RST_STREAM => self.reset(head, payload),
            kind::SETTINGS => self.settings(head, payload),
            kind::PING => self.ping(head, payload),
            kind::GOAWAY => self.goaway(payload),
            kind::WINDOW_UPDATE => self.window_update(head, payload),
            kind::PUSH_PROMISE => {
                Err(ConnectionError::Protocol("PUSH_PROMISE although push is disabled"))
            }
            _ => Ok(()), // Unknown types must be ignored.
        }
    }

    fn data(&mut self, head: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        // The whole payload counts for flow control, including padding and data of ended streams.
        self.windows.on_data(head.length as u32, &mut self.output);
        let payload = without_padding(head, payload)?;
        let Some(incoming) = self.streams.get_mut(&head.stream) else { return Ok(()) };
        let stream = head.stream;
        let arrived = |message| self.arrived.push(ArrivedMessage { stream, message });
        let outcome = match incoming.body.receive(payload, arrived) {
            Err(error) => Err(error),
            Ok(()) if !head.has(flag::END_STREAM) => {
                let missing = incoming.body.missing();
                let update = incoming.window.on_data(head.length as u32, missing, &self.windows);
                if update > 0 {
                    put_update(&mut self.output, stream, update);
                }
                return Ok(());
            }
            Ok(()) => Err(CallError::Malformed("it has no status")),
        };
        if !head.has(flag::END_STREAM) {
            self.put_reset(head.stream);
        }
        self.finish(head.stream, outcome);
        Ok(())
    }

    fn headers(&mut self, head: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        let mut block = without_padding(head, payload)?;
        if head.has(flag::PRIORITY) {
            let short = ConnectionError::Protocol("HEADERS too short for its priority");
            block = block.get(5..).ok_or(short)?;
        }
        if head.has(flag::END_HEADERS) {
            self.header_block(head, block)
        } else {
            self.continued = Some((head, block.to_vec()));
            Ok(())
        }
    }

    fn continuation(&mut self, head: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        let Some((first, mut block)) = self.continued.take() else {
            return Err(ConnectionError::Protocol("CONTINUATION without HEADERS"));
        };
        if first.stream != head.stream || block.len() + payload.len() > HEADER_BLOCK_BYTES_MAX {
            return Err(ConnectionError::Protocol("CONTINUATION of another stream, or too long"));
        }
        block.extend_from_slice(payload);
        if head.has(flag::END_HEADERS) {
            self.header_block(first, &block)
        } else {
            self.continued = Some((first, block));
            Ok(())
        }
    }

    /// Handles a complete header block: the headers or the trailers of a response.
    fn header_block(&mut self, head: FrameHeader, block: &[u8]) -> Result<(), ConnectionError> {
        let Some(incoming) = self.streams.get_mut(&head.stream) else {
            // Skip the headers of a stream that was reset. That is safe, as the client has no HPACK dynamic table to update.
            return Ok(());
        };
        let ends = head.has(flag::END_STREAM);
        let known = if ends { &mut self.trailers_ok } else { &mut self.headers_ok };
        let known_good = (!ends || incoming.begun) && known == block;
        let checked = if known_good {
            Ok(())
        } else {
            let mut fields = HeaderFields::new(HEADER_BLOCK_BYTES_MAX);
            HeaderDecoder::new(0).decode(block, &mut fields)?;
            let checked = super::status::check_block(&fields, ends, incoming.begun);
            // Cache a valid header block, to skip decoding an equal one. gRPC's Trailers-Only responses bypass the cache: a block
            // that is valid as trailers may be invalid as a whole response.
            if checked.is_ok() && (!ends || incoming.begun) {
                known.clear();
                known.extend_from_slice(block);
            }
            checked
        };
        match (checked, ends) {
            (Ok(()), false) => incoming.begun = true,
            (Ok(()), true) => {
                let outcome = incoming.body.take_response();
                self.finish(head.stream, outcome);
            }
            (Err(CallError::Interim), false) => {}
            (Err(error), ends) => {
                if !ends {
                    self.put_reset(head.stream);
                }
                self.finish(head.stream, Err(error));
            }
        }
        Ok(())
    }

    fn reset(&mut self, head: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        let code = ErrorCode(take_u32(payload, "RST_STREAM of the wrong size")?);
        let error = match code {
            ErrorCode::REFUSED_STREAM => CallError::Unprocessed,
            code => CallError::Reset(code),
        };
        self.finish(head.stream, Err(error));
        Ok(())
    }

    fn settings(&mut self, head: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        if head.has(flag::ACK) {
            return Ok(());
        }
        let (settings, rest) = payload.as_chunks::<6>();
        if !rest.is_empty() {
            return Err(ConnectionError::Protocol("SETTINGS of the wrong size"));
        }
        for &[id_high, id_low, v0, v1, v2, v3] in settings {
            let value = u32::from_be_bytes([v0, v1, v2, v3]);
            match u16::from_be_bytes([id_high, id_low]) {
                setting::HEADER_TABLE_SIZE => self.head.table_size(value as usize),
                setting::MAX_CONCURRENT_STREAMS => self.peer.streams_max = value as usize,
                setting::INITIAL_WINDOW_SIZE => {
                    if i64::from(value) > WINDOW_MAX {
                        return Err(ConnectionError::Protocol("initial window too large"));
                    }
                    self.peer.window_initial = value.into();
                }
                setting::MAX_FRAME_SIZE => {
                    // Keep frames at 16 KiB even if the server allows more: larger frames would not be faster.
                    self.peer.frame_bytes_max = PAYLOAD_BYTES_MAX.min(value as usize).max(1);
                }
                _ => {}
            }
        }
        self.peer.known = true;
        self.put_answer(kind::SETTINGS, &[])?;
        self.upload();
        Ok(())
    }

    fn ping(&mut self, head: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        if head.has(flag::ACK) {
            self.windows.on_pong(payload, &mut self.output);
            return Ok(());
        }
        if payload.len() != 8 {
            return Err(ConnectionError::Protocol("PING of the wrong size"));
        }
        self.put_answer(kind::PING, payload)
    }

    fn put_answer(&mut self, kind: u8, payload: &[u8]) -> Result<(), ConnectionError> {
        if self.output.len() > ANSWERS_BYTES_MAX && self.streams.is_empty() {
            return Err(ConnectionError::Protocol(
                "the server sends PING or SETTINGS without reading the responses",
            ));
        }
        put_frame(&mut self.output, kind, flag::ACK, 0, payload);
        Ok(())
    }

    /// Handles GOAWAY: no new calls start, and those that the server has not processed fail as safe to repeat.
    fn goaway(&mut self, payload: &[u8]) -> Result<(), ConnectionError> {
        let (Some(last), Some(code)) = (payload.first_chunk::<4>(), payload.get(4..8)) else {
            return Err(ConnectionError::Protocol("GOAWAY too short"));
        };
        let last = u32::from_be_bytes(*last) & STREAM_ID_MAX;
        let code = ErrorCode(take_u32(code, "GOAWAY too short")?);
        if code != ErrorCode::NO_ERROR {
            let debug = String::from_utf8_lossy(&payload[8..]).into_owned();
            return Err(ConnectionError::Goaway { code, debug });
        }
        self.draining = true;
        let unprocessed: Vec<u32> = self.streams.keys().copied().filter(|&id| id > last).collect();
        for stream in unprocessed {
            self.finish(stream, Err(CallError::Unprocessed));
        }
        Ok(())
    }

    fn window_update(&mut self, head: FrameHeader, payload: &[u8]) -> Result<(), ConnectionError> {
        let increment = take_u32(payload, "WINDOW_UPDATE of the wrong size")? & STREAM_ID_MAX;
        if head.stream == 0 {
            self.send_window += i64::from(increment);
            if self.send_window > WINDOW_MAX {
                return Err(ConnectionError::Protocol("window of the connection too large"));
            }
        } else if let Some(upload) = self.open_ended.get_mut(&head.stream) {
            upload.credit += i64::from(increment);
            upload.put(&self.peer, &mut self.send_window, &mut self.output);
            return Ok(());
        } else if let Some(upload) = self.uploads.iter_mut().find(|u| u.stream == head.stream) {
            upload.credit += i64::from(increment);
        }
        self.upload();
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

    fn finish(&mut self, stream: u32, outcome: Result<CallResponse, CallError>) {
        self.open_ended.remove(&stream);
        if let Some(incoming) = self.streams.remove(&stream) {
            self.finished.push(FinishedCall { context: incoming.context, outcome });
        }
    }
}

impl Upload {
    /// Writes as many of the stream's pending bytes to `output` as HTTP/2 flow control allows. True once the request has ended.
    fn put(&mut self, peer: &Peer, send_window: &mut i64, output: &mut Vec<u8>) -> bool {
        loop {
            let rest = self.bytes.len() - self.sent;
            let window = (peer.window_initial + self.credit).min(*send_window);
            let admitted = usize::try_from(window.max(0)).unwrap_or(usize::MAX);
            let length = rest.min(admitted).min(peer.frame_bytes_max);
            if length == 0 {
                break;
            }
            let end = self.sent + length;
            let flags = if self.ends && length == rest { flag::END_STREAM } else { 0 };
            put_frame(output, kind::DATA, flags, self.stream, &self.bytes[self.sent..end]);
            *send_window -= length as i64;
            self.credit -= length as i64;
            self.sent = end;
        }
        let all = self.sent == self.bytes.len();
        if all {
            self.bytes.clear();
            self.sent = 0;
        }
        all && self.ends
    }
}

/// A receive buffer must hold one whole frame.
pub const RECEIVE_BYTES_MIN: usize = HEAD_BYTES + PAYLOAD_BYTES_MAX;

fn take_u32(payload: &[u8], wrong: &'static str) -> Result<u32, ConnectionError> {
    let bytes = payload.try_into().map_err(|_| ConnectionError::Protocol(wrong))?;
    Ok(u32::from_be_bytes(bytes))
}

fn without_padding(head: FrameHeader, payload: &[u8]) -> Result<&[u8], ConnectionError> {
    if !head.has(flag::PADDED) {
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

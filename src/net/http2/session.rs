//! The server's state of one HTTP/2 connection (RFC 9113), without I/O: bytes in, events and bytes out.
//!
//! [`Session::receive`] reads frames and returns events. The half that writes responses is in `response.rs`, and the send
//! buffer is [`Sender`]. Only incomplete frames are copied.
//!
//! # Invariants
//!
//! - A malformed frame or header block ends the connection, a malformed request only its stream, as the RFC specifies.
//! - Frames for a closed stream are skipped: the client may have sent them before it knew.
//! - The number of open streams is at most the advertised one. With streams that were reset, but whose calls the service
//!   still has, there are at most twice as many. The bytes of all incomplete bodies are bounded, too.
//! - Receive windows open again as data arrives, because other limits bound the memory.
//!
//! Server push, priorities and `CONNECT` are not supported.

#![deny(clippy::indexing_slicing)]

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use slab::Slab;
use urd_base::error::Unavailable;
use urd_proto::http2::frame::{
    ErrorCode, FrameHeader as FrameHead, HEAD_BYTES, STREAM_ID_MAX, WINDOW_DEFAULT, WINDOW_MAX,
    flag, kind, setting,
};
use urd_proto::http2::hpack::HeaderFields;
use urd_rpc::fair::MemoryPressure;
use urd_rpc::{Code, Status, gateway};

use super::failure::{Http2Failure, frame_size, protocol};
use super::guard::Guard;
use super::head::{self, Http2RequestHead, RequestTarget};
use super::incoming::{Incoming, check_length, reuse_fields};
use super::sender::Sender;
use super::stream::{CallState, Http2Stream, IncomingRequest, ReceiveWindow, ResponseState};
use crate::grpc::{Assembler, Deframer};
use crate::options::{Allowance, CONNECTION_WINDOW_BYTES, HEADER_LIST_BYTES, STREAM_WINDOW_BYTES};

/// Payloads of the server's pings, by which it recognizes the acknowledgements.
const PING_SHUTDOWN: [u8; 8] = *b"shutdown";
const PING_KEEPALIVE: [u8; 8] = *b"urd live";
/// The effect of a received frame on a request. Each `usize` is the stream's key in `Session::streams`.
#[derive(Debug)]
pub(super) enum SessionEvent {
    /// A request has begun. `whole`: it has no body.
    Opened { key: usize, timeout: Option<Duration>, whole: bool },
    /// The request on the stream with this key has been received in full.
    Whole(usize),
    /// A request's body is invalid or exceeds a limit, so the request must be refused with this status.
    Refused(usize, Status),
    /// The stream was reset, maybe after the service has got the request.
    Reset(usize),
}

/// Progress of a graceful shutdown, which sends two GOAWAY frames (RFC 9113, section 6.8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shutdown {
    No,
    /// The first GOAWAY is sent. The client may still open streams until it has received it.
    Announced,
    /// The second GOAWAY is sent. New streams are ignored.
    Final,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SessionBounds {
    streams_max: usize,
    pub(super) message_bytes_max: usize,
    /// The connection's memory limits. Set before each poll of the connection.
    pub(super) allowance: Allowance,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) bounds: SessionBounds,
    incoming: Incoming,
    /// The newest stream that the client has opened.
    stream_last: u32,
    window: ReceiveWindow,
    pub(super) guard: Guard,
    pub(super) shutdown: Shutdown,
    /// The client has sent GOAWAY.
    pub(super) client_shuts_down: bool,

    pub(super) streams: Slab<Http2Stream>,
    /// Maps the HTTP/2 id of each stream that is not closed to its key in `streams`.
    pub(super) open: BTreeMap<u32, usize>,
    /// Buffered bytes of the request bodies that the service has not taken yet.
    pub(super) bodies_bytes: usize,

    pub(super) sender: Sender,
    /// Slots of the streams that wait only for the connection's window or for space in the send buffer.
    pub(super) ready: VecDeque<usize>,
    /// Response bytes of all streams that are not in the send buffer yet.
    pub(super) queued: usize,
    /// The send window of a new stream: the client's SETTINGS_INITIAL_WINDOW_SIZE.
    window_initial: i64,
}

impl Session {
    /// A session that begins after the client's preface. Writes the server's settings.
    pub(super) fn new(streams_max: u32, message_bytes_max: usize, guard: Guard) -> Self {
        let mut sender = Sender::new();
        let mut settings = Vec::new();
        for (name, value) in [
            (setting::MAX_CONCURRENT_STREAMS, streams_max),
            (setting::INITIAL_WINDOW_SIZE, STREAM_WINDOW_BYTES),
            (setting::MAX_HEADER_LIST_SIZE, HEADER_LIST_BYTES),
        ] {
            settings.extend_from_slice(&name.to_be_bytes());
            settings.extend_from_slice(&value.to_be_bytes());
        }
        sender.frame(kind::SETTINGS, 0, 0, &settings);
        let window_default = u32::try_from(WINDOW_DEFAULT).unwrap_or_default();
        sender.window_update(0, CONNECTION_WINDOW_BYTES.saturating_sub(window_default));
        Self {
            bounds: SessionBounds {
                streams_max: usize::try_from(streams_max).unwrap_or(usize::MAX),
                message_bytes_max,
                allowance: Allowance::at(MemoryPressure::Plenty),
            },
            incoming: Incoming::new(),
            stream_last: 0,
            window: ReceiveWindow::new(CONNECTION_WINDOW_BYTES),
            guard,
            shutdown: Shutdown::No,
            client_shuts_down: false,
            streams: Slab::new(),
            open: BTreeMap::new(),
            bodies_bytes: 0,
            sender,
            ready: VecDeque::new(),
            queued: 0,
            window_initial: WINDOW_DEFAULT,
        }
    }

    /// Consumes `input` up to and including the first frame that causes an event. `None` if no frame in `input` does.
    pub(super) fn receive(
        &mut self,
        input: &mut &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        loop {
            let event = if self.incoming.has_frame() {
                let frame = self.incoming.complete_frame(input)?;
                let Some((head, frame)) = frame else { return Ok(None) };
                let event = self.frame(head, frame.get(HEAD_BYTES..).unwrap_or_default())?;
                self.incoming.reuse(frame);
                event
            } else {
                let Some(head) = FrameHead::parse(input) else { break };
                check_length(head)?;
                let Some(frame) = input.split_off(..HEAD_BYTES + head.length) else { break };
                self.frame(head, frame.get(HEAD_BYTES..).unwrap_or_default())?
            };
            if event.is_some() {
                return Ok(event);
            }
        }
        self.incoming.begin_frame(input);
        *input = &[];
        Ok(None)
    }

    fn frame(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        if self.incoming.has_block() != (head.kind == kind::CONTINUATION) {
            return Err(protocol("a frame inside a header block, or CONTINUATION without HEADERS"));
        }
        if !self.incoming.has_settings && head.kind != kind::SETTINGS {
            return Err(protocol("the first frame must be settings"));
        }
        match head.kind {
            kind::DATA => self.data(head, payload),
            kind::HEADERS => self.headers(head, payload),
            kind::CONTINUATION => self.continuation(head, payload),
            kind::RST_STREAM => self.reset_by_client(head, payload),
            kind::SETTINGS => self.settings(head, payload).map(|()| None),
            kind::PING => self.ping(head, payload).map(|()| None),
            kind::WINDOW_UPDATE => self.window_update(head, payload),
            kind::GOAWAY => {
                self.client_shuts_down = true;
                Ok(None)
            }
            kind::PUSH_PROMISE => Err(protocol("a client cannot push")),
            kind::PRIORITY if payload.len() != 5 => Err(frame_size()),
            // Ignore PRIORITY frames and unknown types, but count them against the flood limit.
            _ => Ok(self.guard.idle_frame().map(|()| None)?),
        }
    }

    /// The slot of an open stream. `None` if it is closed. An error if it was never opened.
    fn find(&self, stream: u32) -> Result<Option<usize>, Http2Failure> {
        if stream == 0 || stream > self.stream_last {
            return Err(protocol("a frame for a stream that was not opened"));
        }
        Ok(self.open.get(&stream).copied())
    }

    /// Handles a DATA frame: checks the flow-control windows and the `announced` content length, and buffers the bytes. They go
    /// to `messages` if the call streams its requests, else to `body`. A frame for a closed stream is skipped.
    fn data(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        let found = self.find(head.stream)?;
        let length = u32::try_from(head.length).unwrap_or(u32::MAX);
        if !self.window.take(length) {
            return Err(Http2Failure::Protocol(ErrorCode::FLOW_CONTROL_ERROR, "window exceeded"));
        }
        if let Some(bytes) = self.window.refill() {
            self.sender.window_update(0, bytes);
        }
        let body = unpad(head, payload)?;
        let ends = head.has(flag::END_STREAM);
        if body.is_empty() && !ends {
            self.guard.idle_frame()?;
        }
        let Some(key) = found else { return Ok(None) };
        let Some(stream) = self.streams.get_mut(key) else { return Ok(None) };
        let request = &mut stream.request;
        if request.ended {
            return Ok(self.reset(key, ErrorCode::STREAM_CLOSED));
        }
        if !request.window.take(length) {
            return Ok(self.reset(key, ErrorCode::FLOW_CONTROL_ERROR));
        }
        if let Some(announced) = &mut request.announced {
            match announced.checked_sub(body.len() as u64) {
                Some(rest) => *announced = rest,
                None => return Ok(self.reset(key, ErrorCode::PROTOCOL_ERROR)),
            }
        }
        let before = request.held();
        let pushed = if let Some(messages) = &mut request.messages {
            messages.push(body);
            Ok(())
        } else {
            request.body.push(body)
        };
        // The connection's count of buffered body bytes may also shrink here, because a refused request drops its body.
        self.bodies_bytes = self.bodies_bytes + request.held() - before;
        if let Err(status) = pushed {
            return Ok(Some(SessionEvent::Refused(key, status)));
        }
        // `is_reduced`: the limit is lower than usual because of memory pressure.
        let Allowance { bodies: bytes_max, is_reduced, .. } = self.bounds.allowance;
        if self.bodies_bytes > bytes_max && request.messages.is_some() {
            // Too many request bytes are buffered. A streaming call has already begun and cannot be refused, so reset its stream.
            return Ok(self.reset(key, ErrorCode::ENHANCE_YOUR_CALM));
        }
        if self.bodies_bytes > bytes_max {
            let text = "too many incomplete requests on one connection";
            let status = match is_reduced {
                true => Unavailable::TooManyRequests.into(),
                false => Status::new(Code::ResourceExhausted, text),
            };
            return Ok(Some(SessionEvent::Refused(key, status)));
        }
        if request.messages.is_some() {
            stream.wake();
        }
        if ends {
            return Ok(self.end_request(key));
        }
        if let Some(bytes) = stream.request.window.refill() {
            self.sender.window_update(head.stream, bytes);
        }
        Ok(None)
    }

    /// Handles the end of a request. Resets the stream if the body is shorter than `content-length` has announced. There is no
    /// event for streamed requests (`messages`): the service already has the call, and is only woken.
    fn end_request(&mut self, key: usize) -> Option<SessionEvent> {
        let request = &mut self.streams.get_mut(key)?.request;
        request.ended = true;
        if request.announced.is_some_and(|missing| missing > 0) {
            return self.reset(key, ErrorCode::PROTOCOL_ERROR);
        }
        if request.messages.is_some() {
            self.streams.get_mut(key)?.wake();
            return None;
        }
        Some(SessionEvent::Whole(key))
    }

    fn headers(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        if head.stream.is_multiple_of(2) {
            return Err(protocol("a client's stream ids must be odd"));
        }
        let mut block = unpad(head, payload)?;
        if head.has(flag::PRIORITY) {
            // Skip the five bytes of the stream's priority, which this server ignores.
            block = block.get(5..).ok_or_else(frame_size)?;
        }
        let ends_stream = head.has(flag::END_STREAM);
        if head.has(flag::END_HEADERS) {
            return self.header_block(head.stream, ends_stream, block);
        }
        self.incoming.begin_block(head.stream, ends_stream, block);
        Ok(None)
    }

    fn continuation(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        match self.incoming.continue_block(head, payload)? {
            Some(block) => self.header_block(block.stream, block.ends_stream, &block.bytes),
            None => Ok(None),
        }
    }

    /// Handles a complete header block: the head of a request, or its trailers.
    fn header_block(
        &mut self,
        stream: u32,
        ends: bool,
        block: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        // Decode the block even if its stream is closed, because it may change the HPACK table.
        let fields = self.incoming.decode(block)?;
        let event = if stream > self.stream_last {
            self.stream_last = stream;
            self.open(stream, ends, &fields)
        } else if let Some(&key) = self.open.get(&stream) {
            let ended = self.streams.get(key).is_some_and(|stream| stream.request.ended);
            if ended || !ends || head::check_trailers(&fields).is_err() {
                self.reset(key, ErrorCode::PROTOCOL_ERROR)
            } else {
                self.end_request(key)
            }
        } else {
            None
        };
        reuse_fields(fields);
        Ok(event)
    }

    /// Opens stream `id` for a new request. `ends`: it has no body. `None` if the request is refused here, or ignored after the
    /// final GOAWAY.
    fn open(&mut self, id: u32, ends: bool, fields: &HeaderFields) -> Option<SessionEvent> {
        if self.shutdown == Shutdown::Final {
            return None;
        }
        let SessionBounds { streams_max, message_bytes_max, .. } = self.bounds;
        // `streams` also has reset streams whose calls the service still works on. So resets cannot evade the limit.
        if self.open.len() >= streams_max || self.streams.len() >= streams_max.saturating_mul(2) {
            self.sender.reset(id, ErrorCode::REFUSED_STREAM);
            return None;
        }
        if fields.overflowed() {
            let http = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
            self.sender.http_head(id, http, &HeaderMap::new(), true);
            if !ends {
                self.sender.reset(id, ErrorCode::NO_ERROR);
            }
            return None;
        }
        let head = match head::read(fields) {
            Ok(head) if !(ends && head.content_length.is_some_and(|length| length > 0)) => head,
            _ => {
                self.sender.reset(id, ErrorCode::PROTOCOL_ERROR);
                return None;
            }
        };
        let Http2RequestHead { target, timeout, content_length, encoding } = head;
        let body = match target {
            RequestTarget::Http(ref parts) if gateway::is_ours(&parts.method, parts.uri.path()) => {
                Assembler::plain(gateway::body_bytes_max(message_bytes_max))
            }
            RequestTarget::Http(_) => Assembler::plain(message_bytes_max),
            _ => Assembler::framed(message_bytes_max, encoding),
        };
        let messages = match &target {
            RequestTarget::Call(method, _) if method.streams_requests() => {
                Some(Deframer::new(encoding))
            }
            RequestTarget::Http(parts) if gateway::streams_requests(parts.uri.path()) => {
                Some(Deframer::plain())
            }
            _ => None,
        };
        let window = ReceiveWindow::new(STREAM_WINDOW_BYTES);
        let key = self.streams.insert(Http2Stream {
            id,
            request: IncomingRequest {
                target: Some(target),
                body,
                window,
                announced: content_length,
                messages,
                ended: ends,
            },
            response: ResponseState {
                window: self.window_initial,
                encoding,
                ..ResponseState::default()
            },
            call: CallState::default(),
            reset: false,
        });
        self.open.insert(id, key);
        Some(SessionEvent::Opened { key, timeout, whole: ends })
    }

    /// Handles an RST_STREAM frame, whose error code is ignored. It counts against the flood limit even for a closed stream.
    fn reset_by_client(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        if payload.len() != 4 {
            return Err(frame_size());
        }
        let found = self.find(head.stream)?;
        self.guard.reset()?;
        Ok(found.and_then(|key| self.give_up(key)))
    }

    /// Sends RST_STREAM, and closes the stream. Returns `SessionEvent::Reset`, or `None` if slot `key` is empty.
    pub(super) fn reset(&mut self, key: usize, code: ErrorCode) -> Option<SessionEvent> {
        let id = self.streams.get(key)?.id;
        self.sender.reset(id, code);
        self.give_up(key)
    }

    /// Closes the stream in slot `key` as reset, without sending a frame.
    pub(super) fn give_up(&mut self, key: usize) -> Option<SessionEvent> {
        self.streams.get_mut(key)?.reset = true;
        self.close_if_done(key);
        Some(SessionEvent::Reset(key))
    }

    fn settings(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Http2Failure> {
        if head.stream != 0 {
            return Err(protocol("settings of a stream"));
        }
        self.guard.idle_frame()?;
        if head.has(flag::ACK) {
            return if payload.is_empty() { Ok(()) } else { Err(frame_size()) };
        }
        let (settings, rest) = payload.as_chunks::<6>();
        if !rest.is_empty() {
            return Err(frame_size());
        }
        let mut window_initial = None;
        for &[n0, n1, v0, v1, v2, v3] in settings {
            let value = u32::from_be_bytes([v0, v1, v2, v3]);
            match u16::from_be_bytes([n0, n1]) {
                setting::HEADER_TABLE_SIZE => self.sender.set_table_bytes(value),
                setting::INITIAL_WINDOW_SIZE => window_initial = Some(value),
                setting::ENABLE_PUSH if value > 1 => {
                    return Err(protocol("ENABLE_PUSH is 0 or 1"));
                }
                setting::MAX_FRAME_SIZE if !(1 << 14..1 << 24).contains(&value) => {
                    return Err(protocol("MAX_FRAME_SIZE is 2^14 to 2^24-1"));
                }
                _ => {}
            }
        }
        // Apply only the last INITIAL_WINDOW_SIZE of a SETTINGS frame, because each change updates all streams.
        if let Some(value) = window_initial {
            self.set_window_initial(value)?;
        }
        self.incoming.has_settings = true;
        self.sender.frame(kind::SETTINGS, flag::ACK, 0, &[]);
        Ok(())
    }

    /// Sets the initial send window, and shifts the windows of all streams by the change (RFC 9113, section 6.9.2).
    fn set_window_initial(&mut self, value: u32) -> Result<(), Http2Failure> {
        let overflow = Http2Failure::Protocol(ErrorCode::FLOW_CONTROL_ERROR, "window too large");
        let value = i64::from(value);
        if value > WINDOW_MAX {
            return Err(overflow);
        }
        let change = value - std::mem::replace(&mut self.window_initial, value);
        let keys: Vec<usize> = self.open.values().copied().collect();
        for key in keys {
            if !self.streams.get_mut(key).is_some_and(|stream| stream.widen(change)) {
                return Err(overflow);
            }
            self.write_pending(key);
        }
        Ok(())
    }

    /// Acknowledges a client's ping, unless it sends too many. The acknowledgement of the server's shutdown ping proves that the
    /// client has received the first GOAWAY, so the final one follows.
    fn ping(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Http2Failure> {
        if head.stream != 0 {
            return Err(protocol("a ping on a stream"));
        }
        if payload.len() != 8 {
            return Err(frame_size());
        }
        if !head.has(flag::ACK) {
            let measures = self.sender.take_measurable();
            self.guard.ping(Instant::now(), !self.streams.is_empty(), measures)?;
            self.sender.frame(kind::PING, flag::ACK, 0, payload);
        } else if payload == PING_SHUTDOWN && self.shutdown == Shutdown::Announced {
            self.shutdown = Shutdown::Final;
            self.sender.go_away(self.stream_last, ErrorCode::NO_ERROR, "");
        } else {
            self.guard.idle_frame()?;
        }
        Ok(())
    }

    fn window_update(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        let Ok(bytes) = payload.try_into().map(u32::from_be_bytes) else {
            return Err(frame_size());
        };
        // Clear the reserved highest bit: an increment has 31 bits, as a stream id has.
        let bytes = bytes & STREAM_ID_MAX;
        if head.stream == 0 {
            return match (bytes, self.sender.widen(bytes)) {
                (0, _) => Err(protocol("a window update of 0")),
                (_, false) => {
                    Err(Http2Failure::Protocol(ErrorCode::FLOW_CONTROL_ERROR, "window too large"))
                }
                (_, true) => Ok(None),
            };
        }
        let Some(key) = self.find(head.stream)? else { return Ok(None) };
        if bytes == 0 {
            return Ok(self.reset(key, ErrorCode::PROTOCOL_ERROR));
        }
        if !self.streams.get_mut(key).is_some_and(|stream| stream.widen(i64::from(bytes))) {
            return Ok(self.reset(key, ErrorCode::FLOW_CONTROL_ERROR));
        }
        self.write_pending(key);
        Ok(None)
    }

    /// Takes the target of a new request if it need not wait for the body: the request is refused, or its body is a stream.
    /// Without `has_grpc` every gRPC call is refused.
    pub(super) fn take_early_target(
        &mut self,
        key: usize,
        has_grpc: bool,
    ) -> Option<RequestTarget> {
        let IncomingRequest { target, messages, .. } = &mut self.streams.get_mut(key)?.request;
        target.take_if(|target| match target {
            RequestTarget::Call(..) => messages.is_some() || !has_grpc,
            RequestTarget::Http(_) => messages.is_some(),
            RequestTarget::Refused(..) | RequestTarget::Unsupported => true,
        })
    }

    /// Takes a complete request from its stream: its parsed headers, its body, and whether its deadline is only the server's
    /// timeout for receiving the body.
    pub(super) fn take_request(
        &mut self,
        key: usize,
    ) -> Option<(RequestTarget, Result<Bytes, Status>, bool)> {
        let Http2Stream { request, call, .. } = self.streams.get_mut(key)?;
        let target = request.target.take()?;
        let body = std::mem::replace(&mut request.body, Assembler::plain(0));
        self.bodies_bytes -= body.len();
        Some((target, body.finish(), call.deadline_is_ours))
    }

    /// Sends a keepalive ping.
    pub(super) fn send_ping(&mut self) {
        self.sender.frame(kind::PING, 0, 0, &PING_KEEPALIVE);
    }

    /// Begins a graceful shutdown: open streams are served, and new ones until the client has received the GOAWAY.
    pub(super) fn shut_down(&mut self) {
        if self.shutdown == Shutdown::No {
            self.shutdown = Shutdown::Announced;
            self.sender.go_away(STREAM_ID_MAX, ErrorCode::NO_ERROR, "");
            self.sender.frame(kind::PING, 0, 0, &PING_SHUTDOWN);
        }
    }

    /// Sends a GOAWAY frame with the reason why the connection ends.
    pub(super) fn fail(&mut self, failure: Http2Failure) {
        let (code, reason) = match failure {
            Http2Failure::Protocol(code, reason) => (code, reason),
            Http2Failure::Flood(flood) => (ErrorCode::ENHANCE_YOUR_CALM, flood.reason()),
        };
        self.sender.go_away(self.stream_last, code, reason);
    }
}

fn unpad(head: FrameHead, payload: &[u8]) -> Result<&[u8], Http2Failure> {
    if !head.has(flag::PADDED) {
        return Ok(payload);
    }
    let (&padding, rest) = payload.split_first().ok_or_else(frame_size)?;
    let length = rest.len().checked_sub(usize::from(padding));
    length.and_then(|length| rest.get(..length)).ok_or_else(|| protocol("more padding than frame"))
}

#[cfg(test)]
mod tests;

//! The server's state of one HTTP/2 connection (RFC 9113), without I/O: bytes in, events and bytes
//! out.
//!
//! [`Session::receive`] reads frames and returns events. The half that writes responses is in
//! `response.rs`, and the send buffer is [`Sender`]. Only incomplete frames are copied.
//!
//! # Invariants
//!
//! - A malformed frame or header block ends the connection, a malformed request only its stream, as
//!   the RFC specifies.
//! - Frames for a closed stream are skipped: the client may have sent them before it knew.
//! - The number of open streams is at most the advertised one. With streams that were reset, but
//!   whose calls the service still has, there are at most twice as many.
//! - Flow control bounds the bytes of incomplete bodies (`uploads.rs`), and the streams themselves
//!   need a grant (`holdings.rs`).
//!
//! Server push, priorities and `CONNECT` are not supported.

#![deny(clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use slab::Slab;
use urd_memory::Account;
use urd_proto::http2::frame::{
    ErrorCode, FrameHeader as FrameHead, HEAD_BYTES, STREAM_ID_MAX, WHOLE_CONNECTION,
    WINDOW_DEFAULT, WINDOW_MAX, flag, kind, setting,
};
use urd_proto::http2::hpack::HeaderFields;
use urd_rpc::Status;
use urd_rpc::arrival::SMALL_REQUEST_BYTES;
use urd_rpc::cors::Origins;

use super::failure::{Http2Failure, frame_size_error, protocol_error};
use super::guard::FloodGuard;
use super::head::{self, Http2RequestHead, RequestTarget};
use super::holdings::Holdings;
use super::incoming::{Incoming, check_frame_length, reuse_fields};
use super::queue::StreamQueue;
use super::sender::Sender;
use super::stream::{
    Admission, CallState, Http2Stream, IncomingRequest, ReceiveWindow, ResponseState,
};
use super::uploads::Uploads;
use crate::options::{Allowance, connection_window_bytes, header_list_bytes};

/// Payloads of the server's pings, by which it recognizes the acknowledgements.
const PING_SHUTDOWN: [u8; 8] = *b"shutdown";
const PING_KEEPALIVE: [u8; 8] = *b"urd live";
/// Size of a stream's priority in a PRIORITY or HEADERS frame. This server ignores priorities.
const PRIORITY_BYTES: usize = 5;
const ERROR_CODE_BYTES: usize = 4;
const WINDOW_TOO_LARGE: Http2Failure =
    Http2Failure::Protocol(ErrorCode::FLOW_CONTROL_ERROR, "window too large");

/// The effect of a received frame on a request. Each `usize` is the stream's slot in
/// `Session::streams`.
#[derive(Debug)]
pub(super) enum SessionEvent {
    /// A request has begun. `is_complete`: it has no body.
    Opened {
        slot: usize,
        timeout: Option<Duration>,
        is_complete: bool,
    },
    RequestComplete(usize),
    /// A request's body is invalid, exceeds a limit or has stalled, so the request must be refused with this
    /// status.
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
    pub(super) connection_window_bytes: usize,
    /// Set before each poll of the connection.
    pub(super) allowance: Allowance,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) bounds: SessionBounds,
    pub(super) account: Account,
    /// The foreign origins that may make gRPC calls.
    pub(super) origins: Origins,
    pub(super) incoming: Incoming,
    /// The newest stream that the client has opened.
    last_stream_id: u32,
    receive_window: ReceiveWindow,
    pub(super) guard: FloodGuard,
    /// The server's SETTINGS frames that the client has yet to acknowledge.
    pub(super) unacknowledged_settings: usize,
    pub(super) shutdown: Shutdown,
    pub(super) has_client_sent_goaway: bool,

    pub(super) streams: Slab<Http2Stream>,
    /// Maps the HTTP/2 id of each stream that is not closed to its slot in `streams`.
    pub(super) open_streams: BTreeMap<u32, usize>,
    /// Buffered bytes of the request bodies that the service has not taken yet.
    pub(super) bodies_bytes: usize,
    pub(super) uploads: Uploads,
    pub(super) holdings: Holdings,

    pub(super) sender: Sender,
    /// Streams with pending data that wait only for the connection's window or for space in the send
    /// buffer.
    pub(super) waiting_to_send: StreamQueue,
    /// Streams that wait for the same before they produce data. They come after `waiting_to_send`.
    pub(super) waiting_to_produce: StreamQueue,
    /// A stream waits until the connection is no longer [over its share](Session::is_over_share).
    pub(super) awaits_share: bool,
    /// A stream with a small window waits until few bytes are queued.
    pub(super) awaits_short_queue: bool,
    /// Response bytes of all streams that are not in the send buffer yet.
    pub(super) queued_bytes: usize,
    /// The send window of a new stream: the client's SETTINGS_INITIAL_WINDOW_SIZE.
    pub(super) initial_send_window: i64,
}

impl Session {
    /// A session that begins after the client's preface. Writes the server's settings.
    pub(super) fn new(
        streams_max: u32,
        message_bytes_max: usize,
        guard: FloodGuard,
        account: &Account,
    ) -> Self {
        let window_bytes = connection_window_bytes(account.pool());
        let list_bytes_max = header_list_bytes(account.pool());
        let mut sender = Sender::new();
        let mut settings = Vec::new();
        for (name, value) in [
            (setting::MAX_CONCURRENT_STREAMS, streams_max),
            (setting::MAX_HEADER_LIST_SIZE, list_bytes_max),
        ] {
            settings.extend_from_slice(&name.to_be_bytes());
            settings.extend_from_slice(&value.to_be_bytes());
        }
        sender.write_frame(kind::SETTINGS, flag::NONE, WHOLE_CONNECTION, &settings);
        // SETTINGS cannot change the connection's receive window, so raise it from HTTP/2's default
        // with a WINDOW_UPDATE.
        let window_default = u32::try_from(WINDOW_DEFAULT).unwrap_or_default();
        sender.write_window_update(WHOLE_CONNECTION, window_bytes.saturating_sub(window_default));
        Self {
            bounds: SessionBounds {
                streams_max: usize::try_from(streams_max).unwrap_or(usize::MAX),
                message_bytes_max,
                connection_window_bytes: window_bytes as usize,
                allowance: Allowance::of(account),
            },
            account: account.clone(),
            origins: Origins::default(),
            incoming: Incoming::new(list_bytes_max as usize),
            last_stream_id: 0,
            receive_window: ReceiveWindow::new(window_bytes),
            guard,
            unacknowledged_settings: 1,
            shutdown: Shutdown::No,
            has_client_sent_goaway: false,
            streams: Slab::new(),
            open_streams: BTreeMap::new(),
            bodies_bytes: 0,
            sender,
            uploads: Uploads::new(),
            holdings: Holdings::new(account),
            waiting_to_send: StreamQueue::default(),
            waiting_to_produce: StreamQueue::default(),
            awaits_share: false,
            awaits_short_queue: false,
            queued_bytes: 0,
            initial_send_window: WINDOW_DEFAULT,
        }
    }

    /// Consumes `input` up to and including the first frame that causes an event. `None` if no
    /// frame in `input` does.
    pub(super) fn receive(
        &mut self,
        input: &mut &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        loop {
            // A frame that has begun in earlier input is completed in a buffer. Other frames are
            // handled in place.
            let event = if self.incoming.has_partial_frame() {
                let frame = self.incoming.complete_frame(input)?;
                let Some((head, frame)) = frame else { return Ok(None) };
                let event = self.handle_frame(head, frame.get(HEAD_BYTES..).unwrap_or_default())?;
                self.incoming.reuse_frame_buffer(frame);
                event
            } else {
                let Some(head) = FrameHead::parse(input) else { break };
                check_frame_length(head)?;
                let Some(frame) = input.split_off(..HEAD_BYTES + head.length) else { break };
                self.handle_frame(head, frame.get(HEAD_BYTES..).unwrap_or_default())?
            };
            if event.is_some() {
                return Ok(event);
            }
        }
        self.incoming.keep_partial_frame(std::mem::take(input));
        Ok(None)
    }

    /// Passes the received part of a DATA frame to its stream. Before the connection pauses, the
    /// stream must know the size of its message, so that it can ask for admission.
    #[cold]
    pub(super) fn receive_partial_data(&mut self) -> Result<Option<SessionEvent>, Http2Failure> {
        let Some((head, frame)) = self.incoming.split_partial_data() else { return Ok(None) };
        self.handle_frame(head, frame.get(HEAD_BYTES..).unwrap_or_default())
    }

    fn handle_frame(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        if self.incoming.has_partial_block() != (head.kind == kind::CONTINUATION) {
            return Err(protocol_error(
                "a frame inside a header block, or CONTINUATION without HEADERS",
            ));
        }
        if !self.incoming.has_settings && head.kind != kind::SETTINGS {
            return Err(protocol_error("the first frame must be settings"));
        }
        match head.kind {
            kind::DATA => self.handle_data(head, payload),
            kind::HEADERS => self.handle_headers(head, payload),
            kind::CONTINUATION => self.handle_continuation(head, payload),
            kind::RST_STREAM => self.handle_rst_stream(head, payload),
            kind::SETTINGS => self.handle_settings(head, payload).map(|()| None),
            kind::PING => self.handle_ping(head, payload).map(|()| None),
            kind::WINDOW_UPDATE => self.handle_window_update(head, payload),
            kind::GOAWAY => {
                self.has_client_sent_goaway = true;
                Ok(None)
            }
            kind::PUSH_PROMISE => Err(protocol_error("a client cannot push")),
            kind::PRIORITY if payload.len() != PRIORITY_BYTES => Err(frame_size_error()),
            _ => Ok(self.guard.count_idle_frame().map(|()| None)?),
        }
    }

    /// The slot of an open stream. `None` if it is closed. An error if it was never opened.
    fn find_open_slot(&self, stream_id: u32) -> Result<Option<usize>, Http2Failure> {
        if stream_id == WHOLE_CONNECTION || stream_id > self.last_stream_id {
            return Err(protocol_error("a frame for a stream that was not opened"));
        }
        Ok(self.open_streams.get(&stream_id).copied())
    }

    fn handle_data(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        let open_slot = self.find_open_slot(head.stream)?;
        let frame_bytes = u32::try_from(head.length).unwrap_or(u32::MAX);
        if !self.receive_window.consume(frame_bytes) {
            return Err(Http2Failure::Protocol(ErrorCode::FLOW_CONTROL_ERROR, "window exceeded"));
        }
        if let Some(increment) = self.receive_window.refill() {
            self.reopen_connection_window(increment)?;
        }
        let chunk = strip_padding(head, payload)?;
        let ends_stream = head.has(flag::END_STREAM);
        if chunk.is_empty() && !ends_stream {
            self.guard.count_idle_frame()?;
        }
        Ok(open_slot.and_then(|slot| self.receive_body(slot, chunk, frame_bytes, ends_stream)))
    }

    /// `frame_bytes` includes padding, which counts against the stream's window.
    fn receive_body(
        &mut self,
        slot: usize,
        chunk: &[u8],
        frame_bytes: u32,
        ends_stream: bool,
    ) -> Option<SessionEvent> {
        let stream = self.streams.get_mut(slot)?;
        let request = &mut stream.request;
        if request.ended {
            return self.reset(slot, ErrorCode::STREAM_CLOSED);
        }
        // The client may not have received a lowered initial window yet, so the default one counts.
        // A single message may even exceed it, since its size and the connection's total are limited.
        request.window_beyond_initial -= i64::from(frame_bytes);
        if request.window_beyond_initial < -WINDOW_DEFAULT && request.streamed_body.is_some() {
            return self.reset(slot, ErrorCode::FLOW_CONTROL_ERROR);
        }
        if let Some(missing_bytes) = &mut request.missing_content_bytes {
            match missing_bytes.checked_sub(chunk.len() as u64) {
                Some(rest) => *missing_bytes = rest,
                None => return self.reset(slot, ErrorCode::PROTOCOL_ERROR),
            }
        }
        let buffered_before = request.buffered_bytes();
        let pushed = if let Some(streamed_body) = &mut request.streamed_body {
            streamed_body.push(chunk);
            Ok(())
        } else {
            request.body.push(chunk)
        };
        let (is_admitted, buffered_bytes) = (request.is_admitted(), request.buffered_bytes());
        if request.streamed_body.is_some() {
            stream.wake();
        }
        if is_admitted || stream.account.as_ref().is_some_and(Account::has_incomplete_message) {
            self.uploads.received_bytes = self.uploads.received_bytes.saturating_add(chunk.len());
            self.count_arriving(slot);
        } else {
            stream.idle_ticks = 0;
        }
        // The count may also shrink here, because a refused request drops its body.
        self.count_body(is_admitted, buffered_before, buffered_bytes);
        if let Err(status) = pushed {
            return Some(SessionEvent::Refused(slot, status));
        }
        if ends_stream {
            return self.end_request(slot);
        }
        self.update_receive_window(slot);
        None
    }

    /// There is no event for a streamed body: the service already has the call, and is only woken.
    fn end_request(&mut self, slot: usize) -> Option<SessionEvent> {
        let request = &mut self.streams.get_mut(slot)?.request;
        request.ended = true;
        if request.missing_content_bytes.is_some_and(|missing| missing > 0) {
            return self.reset(slot, ErrorCode::PROTOCOL_ERROR);
        }
        let (admission, is_streamed) = (request.admission, request.streamed_body.is_some());
        // A compressed request may be tiny on the wire.
        let bytes = request.body.len().max(request.body.decompressed_bytes());
        if admission != Admission::NotNeeded {
            self.count_arriving(slot);
        }
        if is_streamed {
            self.streams.get_mut(slot)?.wake();
            return None;
        }
        let may_start = match admission {
            Admission::Admitted(_) => true,
            Admission::Waiting(_) => false,
            Admission::NotNeeded => {
                bytes <= SMALL_REQUEST_BYTES || self.reserve_or_queue(slot, bytes)
            }
        };
        may_start.then_some(SessionEvent::RequestComplete(slot))
    }

    fn handle_headers(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        if head.stream.is_multiple_of(2) {
            return Err(protocol_error("a client's stream ids must be odd"));
        }
        let mut block = strip_padding(head, payload)?;
        if head.has(flag::PRIORITY) {
            block = block.get(PRIORITY_BYTES..).ok_or_else(frame_size_error)?;
        }
        let ends_stream = head.has(flag::END_STREAM);
        if head.has(flag::END_HEADERS) {
            return self.handle_header_block(head.stream, ends_stream, block);
        }
        self.incoming.begin_block(head.stream, ends_stream, block);
        Ok(None)
    }

    fn handle_continuation(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        match self.incoming.continue_block(head, payload)? {
            Some(block) => self.handle_header_block(block.stream, block.ends_stream, &block.bytes),
            None => Ok(None),
        }
    }

    /// Handles a complete header block: the head of a request, or its trailers.
    fn handle_header_block(
        &mut self,
        stream_id: u32,
        ends_stream: bool,
        block: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        // Decode the block even if its stream is closed, because it may change the HPACK table.
        let fields = self.incoming.decode(block)?;
        let event = if stream_id > self.last_stream_id {
            self.last_stream_id = stream_id;
            self.open_stream(stream_id, ends_stream, &fields)
        } else if let Some(&slot) = self.open_streams.get(&stream_id) {
            // A second header block on an open stream must be trailers, which end the request.
            let has_request_ended =
                self.streams.get(slot).is_some_and(|stream| stream.request.ended);
            if has_request_ended || !ends_stream || head::check_trailers(&fields).is_err() {
                self.reset(slot, ErrorCode::PROTOCOL_ERROR)
            } else {
                self.end_request(slot)
            }
        } else {
            None
        };
        reuse_fields(fields);
        Ok(event)
    }

    /// `None` if the request is refused here, or ignored after the final GOAWAY.
    fn open_stream(
        &mut self,
        id: u32,
        ends_stream: bool,
        fields: &HeaderFields,
    ) -> Option<SessionEvent> {
        if self.shutdown == Shutdown::Final {
            return None;
        }
        let SessionBounds { streams_max, message_bytes_max, .. } = self.bounds;
        // `streams` also has reset streams whose calls the service still works on. So resets cannot
        // evade the limit.
        if self.open_streams.len() >= streams_max
            || self.streams.len() >= streams_max.saturating_mul(2)
        {
            self.sender.write_reset(id, ErrorCode::REFUSED_STREAM);
            return None;
        }
        if fields.overflowed() {
            let http_status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
            self.sender.write_http_head(id, http_status, &HeaderMap::new(), flag::END_STREAM);
            // The response is complete, so ask the client not to send the body.
            if !ends_stream {
                self.sender.write_reset(id, ErrorCode::NO_ERROR);
            }
            return None;
        }
        // A request without a body must not declare a `content-length` above 0.
        let head = match head::read(fields, &self.origins) {
            Ok(head) if !(ends_stream && head.content_length.is_some_and(|length| length > 0)) => {
                head
            }
            _ => {
                self.sender.write_reset(id, ErrorCode::PROTOCOL_ERROR);
                return None;
            }
        };
        let head_bytes = head.target.retained_bytes(fields);
        let is_lasting = head.target.method().is_some_and(|method| self.counts_as_lasting(method));
        if !self.grant_stream(head_bytes, is_lasting) {
            self.account.pool().count_refusal();
            self.sender.write_reset(id, ErrorCode::REFUSED_STREAM);
            return None;
        }
        let renews_leases = head.target.method() == Some(urd_rpc::Method::LeaseKeepAlive);
        self.holdings.renewal_streams += usize::from(renews_leases);
        let Http2RequestHead { timeout, encoding, .. } = head;
        let slot = self.streams.insert(Http2Stream {
            id,
            request: IncomingRequest::new(head, ends_stream, message_bytes_max),
            response: ResponseState {
                send_window: self.initial_send_window,
                encoding,
                ..ResponseState::default()
            },
            call: CallState::default(),
            reset: false,
            head_bytes,
            is_lasting,
            renews_leases,
            account: None,
            idle_ticks: 0,
            idle_since_byte: 0,
        });
        self.open_streams.insert(id, slot);
        Some(SessionEvent::Opened { slot, timeout, is_complete: ends_stream })
    }

    /// A reset counts against the flood limit even if its stream is closed.
    fn handle_rst_stream(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        if payload.len() != ERROR_CODE_BYTES {
            return Err(frame_size_error());
        }
        let open_slot = self.find_open_slot(head.stream)?;
        self.guard.count_reset(self.open_streams.len())?;
        Ok(open_slot.and_then(|slot| self.mark_reset(slot)))
    }

    /// Sends RST_STREAM, and closes the stream.
    pub(super) fn reset(&mut self, slot: usize, code: ErrorCode) -> Option<SessionEvent> {
        let id = self.streams.get(slot)?.id;
        self.sender.write_reset(id, code);
        self.mark_reset(slot)
    }

    /// Closes the stream in `slot` as reset, without sending a frame.
    pub(super) fn mark_reset(&mut self, slot: usize) -> Option<SessionEvent> {
        self.streams.get_mut(slot)?.reset = true;
        self.close_if_done(slot);
        Some(SessionEvent::Reset(slot))
    }

    fn handle_settings(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Http2Failure> {
        if head.stream != WHOLE_CONNECTION {
            return Err(protocol_error("settings of a stream"));
        }
        if head.has(flag::ACK) && self.unacknowledged_settings > 0 {
            self.unacknowledged_settings -= 1;
        } else {
            self.guard.count_idle_frame()?;
        }
        if head.has(flag::ACK) {
            return if payload.is_empty() { Ok(()) } else { Err(frame_size_error()) };
        }
        // Each setting has an id of two bytes and a value of four.
        let (settings, rest) = payload.as_chunks::<6>();
        if !rest.is_empty() {
            return Err(frame_size_error());
        }
        let mut initial_send_window = None;
        for &[id0, id1, v0, v1, v2, v3] in settings {
            let value = u32::from_be_bytes([v0, v1, v2, v3]);
            match u16::from_be_bytes([id0, id1]) {
                setting::HEADER_TABLE_SIZE => self.sender.set_table_bytes(value),
                setting::INITIAL_WINDOW_SIZE => initial_send_window = Some(value),
                setting::ENABLE_PUSH if value > 1 => {
                    return Err(protocol_error("ENABLE_PUSH is 0 or 1"));
                }
                setting::MAX_FRAME_SIZE if !(1 << 14..1 << 24).contains(&value) => {
                    return Err(protocol_error("MAX_FRAME_SIZE is 2^14 to 2^24-1"));
                }
                _ => {}
            }
        }
        // Apply only the last INITIAL_WINDOW_SIZE of a SETTINGS frame, because each change updates
        // all streams.
        if let Some(value) = initial_send_window {
            self.set_initial_send_window(value)?;
        }
        self.incoming.has_settings = true;
        self.sender.write_frame(kind::SETTINGS, flag::ACK, WHOLE_CONNECTION, &[]);
        Ok(())
    }

    /// Sets the initial send window, and shifts the windows of all streams by the change (RFC 9113,
    /// section 6.9.2).
    fn set_initial_send_window(&mut self, value: u32) -> Result<(), Http2Failure> {
        let value = i64::from(value);
        if value > WINDOW_MAX {
            return Err(WINDOW_TOO_LARGE);
        }
        self.guard.count_window_change(self.open_streams.len());
        let change = value - std::mem::replace(&mut self.initial_send_window, value);
        let slots: Vec<usize> = self.open_streams.values().copied().collect();
        for slot in slots {
            if !self.streams.get_mut(slot).is_some_and(|stream| stream.widen_send_window(change)) {
                return Err(WINDOW_TOO_LARGE);
            }
            self.write_pending(slot);
        }
        Ok(())
    }

    fn handle_ping(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Http2Failure> {
        if head.stream != WHOLE_CONNECTION {
            return Err(protocol_error("a ping on a stream"));
        }
        let Ok(payload) = payload.try_into() else { return Err(frame_size_error()) };
        if !head.has(flag::ACK) {
            let may_be_bandwidth_probe = self.sender.take_expects_bandwidth_probe();
            self.guard.check_ping(Instant::now(), may_be_bandwidth_probe)?;
            self.sender.acknowledge_ping(payload);
        } else if payload == PING_SHUTDOWN && self.shutdown == Shutdown::Announced {
            self.shutdown = Shutdown::Final;
            self.sender.write_goaway(self.last_stream_id, ErrorCode::NO_ERROR, "");
        } else {
            self.guard.count_idle_frame()?;
        }
        Ok(())
    }

    fn handle_window_update(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<Option<SessionEvent>, Http2Failure> {
        let increment =
            payload.try_into().map(u32::from_be_bytes).map_err(|_| frame_size_error())?;
        // Clear the reserved highest bit: an increment has 31 bits, as a stream id has.
        let increment = increment & STREAM_ID_MAX;
        if head.stream == WHOLE_CONNECTION {
            if increment == 0 {
                return Err(protocol_error("a window update of 0"));
            }
            return if self.sender.widen_send_window(increment) {
                Ok(None)
            } else {
                Err(WINDOW_TOO_LARGE)
            };
        }
        let Some(slot) = self.find_open_slot(head.stream)? else { return Ok(None) };
        if increment == 0 {
            return Ok(self.reset(slot, ErrorCode::PROTOCOL_ERROR));
        }
        if !self
            .streams
            .get_mut(slot)
            .is_some_and(|stream| stream.widen_send_window(i64::from(increment)))
        {
            return Ok(self.reset(slot, ErrorCode::FLOW_CONTROL_ERROR));
        }
        self.write_pending(slot);
        Ok(None)
    }

    /// Takes the target of a request that need not wait for its body, because it is refused or
    /// streamed. Without `has_grpc`, every gRPC call is refused.
    #[inline]
    pub(super) fn take_target_before_body(
        &mut self,
        slot: usize,
        has_grpc: bool,
    ) -> Option<RequestTarget> {
        let IncomingRequest { target, streamed_body, .. } =
            &mut self.streams.get_mut(slot)?.request;
        target.take_if(|target| match target {
            RequestTarget::Call(..) => streamed_body.is_some() || !has_grpc,
            RequestTarget::Http(_) => streamed_body.is_some(),
            RequestTarget::Refused(..) | RequestTarget::Unsupported => true,
        })
    }

    pub(super) fn take_target(&mut self, slot: usize) -> Option<RequestTarget> {
        self.streams.get_mut(slot)?.request.target.take()
    }

    /// Whether `slot` has a request that the service has not got. If that request ends, the
    /// connection must release the slot. Other slots stay taken until the service drops their
    /// calls.
    pub(super) fn is_undispatched(&self, slot: usize) -> bool {
        self.streams.get(slot).is_some_and(|stream| !stream.call.is_in_service)
    }

    /// Takes a complete request. `None` if it was taken before.
    #[inline]
    pub(super) fn take_request(
        &mut self,
        slot: usize,
    ) -> Option<(RequestTarget, Result<Bytes, Status>)> {
        let request = &mut self.streams.get_mut(slot)?.request;
        let target = request.target.take()?;
        let (is_admitted, bytes) = (request.is_admitted(), request.body.len());
        let body = request.body.finish();
        self.count_body(is_admitted, bytes, 0);
        Some((target, body))
    }

    pub(super) fn send_keepalive_ping(&mut self) {
        self.sender.write_frame(kind::PING, flag::NONE, WHOLE_CONNECTION, &PING_KEEPALIVE);
    }

    /// Begins a graceful shutdown: open streams are served, and new ones until the client has
    /// received the GOAWAY.
    pub(super) fn shut_down(&mut self) {
        if self.shutdown == Shutdown::No {
            self.shutdown = Shutdown::Announced;
            self.sender.write_goaway(STREAM_ID_MAX, ErrorCode::NO_ERROR, "");
            // The acknowledgement of this ping proves that the client has received the GOAWAY. The
            // final GOAWAY then follows.
            self.sender.write_frame(kind::PING, flag::NONE, WHOLE_CONNECTION, &PING_SHUTDOWN);
        }
    }

    pub(super) fn write_failure_goaway(&mut self, failure: Http2Failure) {
        let (code, reason) = match failure {
            Http2Failure::Protocol(code, reason) => (code, reason),
            Http2Failure::Flood(flood) => (ErrorCode::ENHANCE_YOUR_CALM, flood.reason()),
        };
        self.sender.write_goaway(self.last_stream_id, code, reason);
    }
}

/// The payload of a DATA or HEADERS frame without its padding, whose length is in the first byte of
/// a PADDED frame.
fn strip_padding(head: FrameHead, payload: &[u8]) -> Result<&[u8], Http2Failure> {
    if !head.has(flag::PADDED) {
        return Ok(payload);
    }
    let (&padding, rest) = payload.split_first().ok_or_else(frame_size_error)?;
    let length = rest.len().checked_sub(usize::from(padding));
    length
        .and_then(|length| rest.get(..length))
        .ok_or_else(|| protocol_error("padding exceeds the frame length"))
}

#[cfg(test)]
mod tests;

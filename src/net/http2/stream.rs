//! One stream: a request and its response.

use std::collections::VecDeque;
use std::task::Context;

use bytes::Bytes;
use slab::Slab;
use urd_base::waker::WakerSlot;
use urd_memory::{Account, Grant};
use urd_proto::http2::frame::WINDOW_MAX;
use urd_rpc::{Status, gateway};

use super::head::{Http2RequestHead, RequestTarget};
use crate::deadline;
use crate::grpc::{Assembler, Encoding, GrpcDeframer};

/// The connection's receive window (RFC 9113, section 5.2): the bytes that the client may send before the next
/// window update.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceiveWindow {
    size_bytes: u32,
    bytes_left: u32,
}

impl ReceiveWindow {
    pub(super) fn new(size_bytes: u32) -> Self {
        Self { size_bytes, bytes_left: size_bytes }
    }

    /// Subtracts received bytes from the flow-control window. Returns false if they exceed it.
    pub(super) fn consume(&mut self, bytes: u32) -> bool {
        let Some(bytes_left) = self.bytes_left.checked_sub(bytes) else { return false };
        self.bytes_left = bytes_left;
        true
    }

    /// Restores the receive window to its full size. Returns the increment for `WINDOW_UPDATE`,
    /// `None` if less than half is used.
    pub(super) fn refill(&mut self) -> Option<u32> {
        if self.bytes_left > self.size_bytes / 2 {
            return None;
        }
        let increment = self.size_bytes - self.bytes_left;
        self.bytes_left = self.size_bytes;
        Some(increment)
    }
}

/// An HTTP/2 stream. The session keeps it from its first frame until it is closed *and* the service
/// has dropped the call.
#[derive(Debug)]
pub(super) struct Http2Stream {
    pub(super) id: u32,
    pub(super) request: IncomingRequest,
    pub(super) response: ResponseState,
    pub(super) call: CallState,
    /// The client or the server has reset the stream.
    pub(super) reset: bool,
    /// The memory that the call keeps of its headers, beyond that of an ordinary call.
    pub(super) head_bytes: usize,
    /// Whether it is charged as a [lasting](urd_rpc::Method::is_lasting) call.
    pub(super) is_lasting: bool,
    pub(super) renews_leases: bool,
    /// What the service holds for the call. `None` until it has asked.
    pub(super) account: Option<Account>,
    /// The sweeps at which the stream has waited for its client, since its last progress.
    pub(super) idle_ticks: u32,
    /// The connection's position when that wait began. The client cannot react before it has
    /// received that much.
    pub(super) idle_since_byte: u64,
}

/// Whether the message that is arriving has a reservation, and for how many bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    NotNeeded,
    Waiting(usize),
    Admitted(usize),
}

#[derive(Debug)]
pub(super) struct IncomingRequest {
    /// The request's gRPC method or HTTP head. `None` once the request was passed to the service.
    pub(super) target: Option<RequestTarget>,
    pub(super) body: Assembler,
    /// The stream's window updates minus the bytes received. With the initial window, which may
    /// change, this gives the receive window.
    pub(super) window_beyond_initial: i64,
    pub(super) admission: Admission,
    /// Whether the stream is in the connection's queue for reservations.
    pub(super) is_queued: bool,
    /// The stream's part of `Uploads::arriving_bytes`.
    pub(super) counted_arriving_bytes: usize,
    /// The reservation lasts until the response begins, or until a streamed message is taken.
    pub(super) reservation: Option<Grant>,
    /// Bytes of the body that `content-length` has announced and that have not arrived. `None`
    /// without that header.
    pub(super) missing_content_bytes: Option<u64>,
    /// For a streaming request: the received messages that the service has not read yet.
    pub(super) streamed_body: Option<GrpcDeframer>,
    /// The client has sent the whole request.
    pub(super) ended: bool,
}

impl IncomingRequest {
    /// Set `ended` if the request has no body.
    #[inline(always)]
    pub(super) fn new(head: Http2RequestHead, ended: bool, message_bytes_max: usize) -> Self {
        let body = match &head.target {
            RequestTarget::Http(parts)
                if gateway::is_gateway_request(&parts.method, parts.uri.path()) =>
            {
                Assembler::plain(gateway::body_bytes_max(message_bytes_max))
            }
            RequestTarget::Http(_) => Assembler::plain(message_bytes_max),
            _ => Assembler::framed(message_bytes_max, head.encoding),
        };
        let streamed_body = match &head.target {
            RequestTarget::Call(method, _) if method.streams_requests() => {
                Some(GrpcDeframer::new(head.encoding))
            }
            RequestTarget::Http(parts) if gateway::streams_requests(parts.uri.path()) => {
                Some(GrpcDeframer::plain())
            }
            _ => None,
        };
        Self {
            target: Some(head.target),
            body,
            window_beyond_initial: 0,
            admission: Admission::NotNeeded,
            is_queued: false,
            counted_arriving_bytes: 0,
            reservation: None,
            missing_content_bytes: head.content_length,
            streamed_body,
            ended,
        }
    }

    #[inline]
    pub(super) fn is_admitted(&self) -> bool {
        matches!(self.admission, Admission::Admitted(_))
    }

    /// The size of the message, while it has a reservation and bytes of it are still to come.
    pub(super) fn arriving_bytes(&self) -> usize {
        let Admission::Admitted(bytes) = self.admission else { return 0 };
        let is_complete =
            self.ended || self.streamed_body.as_ref().is_some_and(|body| body.len() >= bytes);
        if is_complete { 0 } else { bytes }
    }

    /// Whether a request stream has a whole message that the service has not taken.
    pub(super) fn has_unread_message(&self, message_bytes_max: usize) -> bool {
        self.streamed_body.as_ref().is_some_and(|body| {
            body.len() > 0 && body.incomplete_frame_bytes(message_bytes_max).is_none()
        })
    }

    /// The bytes to reserve, if the message that is arriving does not fit into `window_bytes`.
    pub(super) fn needed_bytes(
        &self,
        window_bytes: usize,
        message_bytes_max: usize,
    ) -> Option<usize> {
        if let Some(streamed_body) = &self.streamed_body {
            let frame_bytes = streamed_body.incomplete_frame_bytes(message_bytes_max);
            return frame_bytes.filter(|bytes| *bytes > window_bytes);
        }
        let expected_bytes = self.body.expected_bytes(self.missing_content_bytes);
        let has_length = self.missing_content_bytes.is_some();
        (expected_bytes > window_bytes)
            .then(|| self.body.bytes_to_reserve(expected_bytes, has_length))
    }

    /// The least size of a plain body that was refused as too large.
    pub(super) fn known_bytes(&self) -> usize {
        let missing_bytes =
            self.missing_content_bytes.map_or(0, |it| it.try_into().unwrap_or(usize::MAX));
        (self.body.bytes_max() + 1).saturating_add(missing_bytes)
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.body.len() + self.streamed_body.as_ref().map_or(0, GrpcDeframer::len)
    }
}

#[derive(Debug, Default)]
pub(super) struct ResponseState {
    pub(super) send_window: i64,
    pub(super) begun: bool,
    /// The compression of response messages, which is the same as the request's.
    pub(super) encoding: Encoding,
    /// Data that waits for a window or for space in the send buffer.
    pub(super) pending: VecDeque<Bytes>,
    /// Bytes that are already written of the first of `pending`, and are freed only with its rest.
    pub(super) written_front_bytes: usize,
    /// Bytes that the service still has to supply of a message that it sends in parts.
    pub(super) missing_message_bytes: usize,
    /// Written after the pending data.
    pub(super) queued_end: Option<ResponseEnd>,
    /// The stream is queued in
    /// [`Session::waiting_to_send`](super::session::Session::waiting_to_send).
    pub(super) is_waiting_to_send: bool,
    pub(super) turn: Turn,
    /// The whole response is written to the send buffer.
    pub(super) ended: bool,
}

/// The place of a stream among those that wait for the connection before they produce more data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Turn {
    #[default]
    None,
    Queued,
    /// The stream was woken, and has not sent since. If others were faster, it keeps its place.
    Offered,
}

#[derive(Debug)]
pub(super) enum ResponseEnd {
    /// The response ends with gRPC trailers that carry this status.
    Status(Status),
    /// The response ends with an empty DATA frame, without trailers.
    Plain,
}

/// Names a stream that may end meanwhile. The id shows whether another stream has reused its slot
/// in `Session::streams`.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamHandle {
    pub(super) slot: usize,
    pub(super) id: u32,
}

impl StreamHandle {
    pub(super) fn is_current(self, streams: &Slab<Http2Stream>) -> bool {
        streams.get(self.slot).is_some_and(|stream| stream.id == self.id)
    }
}

#[derive(Debug, Default)]
pub(super) struct CallState {
    pub(super) deadline: Option<deadline::DeadlineKey>,
    /// Size of the request in bytes.
    pub(super) request_bytes: usize,
    /// The request was passed to the service.
    pub(super) is_in_service: bool,
    /// The call's response is a stream that has begun, or waits for another call.
    pub(super) is_open_ended: bool,
    pub(super) expired: bool,
    /// The service has dropped the call.
    pub(super) released: bool,
    /// Wakes the task that serves the stream's call when the stream's state changes.
    pub(super) waker: WakerSlot,
    /// The task that reads the body of a non-gRPC request. Another task sends the response.
    pub(super) body_reader_waker: WakerSlot,
}

impl Http2Stream {
    /// Whether nothing more can be received or sent.
    pub(super) fn is_closed(&self) -> bool {
        self.reset || (self.request.ended && self.response.ended)
    }

    /// Whether no response can follow: the stream was reset, or the response's end is written or
    /// queued.
    pub(super) fn is_answered(&self) -> bool {
        self.reset || self.response.ended || self.response.queued_end.is_some()
    }

    pub(super) fn pending_bytes(&self) -> usize {
        self.response.pending.iter().map(Bytes::len).sum()
    }

    /// Returns false if the window exceeds HTTP/2's maximum.
    pub(super) fn widen_send_window(&mut self, bytes: i64) -> bool {
        self.response.send_window += bytes;
        self.response.send_window <= WINDOW_MAX
    }

    pub(super) fn register_waker(&mut self, context: &Context<'_>) {
        self.call.waker.register(context.waker());
    }

    /// Registers the task to be woken when more of the request arrives.
    pub(super) fn wait_for_request(&mut self, context: &Context<'_>) {
        let is_plain_http =
            self.request.streamed_body.as_ref().is_some_and(GrpcDeframer::is_plain_http);
        let waker =
            if is_plain_http { &mut self.call.body_reader_waker } else { &mut self.call.waker };
        waker.register(context.waker());
    }

    pub(super) fn wake(&mut self) {
        self.call.waker.wake();
        self.call.body_reader_waker.wake();
    }
}

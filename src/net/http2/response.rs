//! The half of a [`Session`] that writes responses.
//!
//! A response for a closed stream is dropped. Data that exceeds a flow-control window stays with
//! its stream until [`Session::write_waiting_streams`] can write it. Streams with pending data take
//! turns.
//!
//! Streams are independent: data that waits for one stream's window does not keep another from
//! sending. Producers size their messages by [`Session::poll_capacity`], so little data waits at all.
//!
//! A status never follows half a message, since clients would report a malformed response. The
//! stream is reset instead.

#![deny(clippy::indexing_slicing)]

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Response, StatusCode};
use slab::Slab;
use urd_proto::http2::frame::{ErrorCode, flag};
use urd_rpc::status::DROPPED;
use urd_rpc::{Cancelled, Code, Encoded, Status};

use super::queue::End;
use super::session::Session;
use super::stream::{Admission, Http2Stream, ResponseEnd, ResponseState, Turn};
use crate::grpc::{Encoding, incomplete_message};
use crate::gzip;
use crate::options::{Allowance, FLOOR_BYTES, QUEUED_BYTES_MAX, SEND_BUFFER_BYTES};

/// Streams that are woken at a time to produce data. Waking all would cost a pass over thousands of
/// streams for each send buffer.
const WOKEN_PRODUCERS_MAX: usize = 256;
/// A window of this size takes most messages whole.
const AMPLE_WINDOW_BYTES: i64 = 32 * 1024;

/// The stream in `slot`, if its client still waits for a response.
fn unanswered_stream(streams: &mut Slab<Http2Stream>, slot: usize) -> Option<&mut Http2Stream> {
    streams.get_mut(slot).filter(|stream| !stream.is_answered())
}

impl Session {
    /// Responds to a unary call. Returns the message's size, or a gRPC error code if the message
    /// cannot be sent.
    pub(super) fn respond_unary(
        &mut self,
        slot: usize,
        mut message: Encoded,
    ) -> Result<usize, Code> {
        let message_bytes = message.payload_len();
        let Some(stream) = unanswered_stream(&mut self.streams, slot) else {
            return Err(Code::Cancelled);
        };
        if stream.response.encoding == Encoding::Gzip {
            message = gzip::compress(message);
        }
        let Some(frame) = message.frame() else {
            let text = format!(
                "grpc: trying to send message larger than max ({message_bytes} vs. {})",
                u32::MAX
            );
            let status = Status::new(Code::ResourceExhausted, text);
            self.respond_status(slot, StatusCode::OK, &status);
            return Err(status.code);
        };
        stream.response.begun = true;
        self.sender.write_grpc_head(stream.id, stream.response.encoding);
        let written = self.sender.write_data(stream.id, &mut stream.response.send_window, frame);
        if written < frame.len() {
            stream.response.written_front_bytes = written;
            self.queue_data(slot, message.into_bytes().slice(written..));
        }
        self.end(slot, ResponseEnd::Status(Status::OK));
        Ok(message_bytes)
    }

    /// Responds to a gRPC call with a status and no message, in one header block ("Trailers-Only").
    pub(super) fn respond_status(&mut self, slot: usize, http_status: StatusCode, status: &Status) {
        let Some(stream) = unanswered_stream(&mut self.streams, slot) else { return };
        stream.response.ended = true;
        self.sender.write_grpc_status_only(stream.id, http_status, status);
        self.close_if_done(slot);
    }

    pub(super) fn respond_http(&mut self, slot: usize, response: Response<Bytes>) {
        let Some(stream) = unanswered_stream(&mut self.streams, slot) else { return };
        let (head, body) = response.into_parts();
        if body.is_empty() {
            stream.response.ended = true;
            self.sender.write_http_head(stream.id, head.status, &head.headers, flag::END_STREAM);
            self.close_if_done(slot);
        } else {
            self.begin_http(slot, &head);
            self.queue_data(slot, body);
            self.end(slot, ResponseEnd::Plain);
        }
    }

    /// Begins the response to a non-gRPC request. Its body follows in parts
    /// ([`Session::send_part`]).
    pub(super) fn begin_http(&mut self, slot: usize, head: &http::response::Parts) {
        let Some(stream) = unanswered_stream(&mut self.streams, slot) else { return };

        stream.response.begun = true;
        self.sender.write_http_head(stream.id, head.status, &head.headers, flag::NONE);
    }

    /// Writes the headers of a streamed gRPC response.
    pub(super) fn begin_stream(&mut self, slot: usize) {
        let Some(stream) = unanswered_stream(&mut self.streams, slot) else { return };
        stream.response.begun = true;
        self.sender.write_grpc_head(stream.id, stream.response.encoding);
    }

    /// Sends one message of a streamed response, and returns its size. `None` if the stream has
    /// ended or the message is too big.
    pub(super) fn send(&mut self, slot: usize, mut message: Encoded) -> Option<usize> {
        let message_bytes = message.payload_len();
        let stream = unanswered_stream(&mut self.streams, slot)?;
        if stream.response.encoding == Encoding::Gzip {
            message = gzip::compress(message);
        }
        // `frame` writes the message's length into its gRPC frame head.
        if message.frame().is_none() {
            // The message is too large for a gRPC frame. Skipping it would hide the loss.
            self.abort(slot, ErrorCode::INTERNAL_ERROR);
            return None;
        }
        self.queue_data(slot, message.into_bytes());
        Some(message_bytes)
    }

    pub(super) fn is_compressed(&self, slot: usize) -> bool {
        self.streams.get(slot).is_some_and(|stream| stream.response.encoding == Encoding::Gzip)
    }

    /// Begins a gRPC message of `bytes` bytes: queues its frame head. The message follows in parts
    /// ([`Session::send_part`]).
    pub(super) fn begin_message(&mut self, slot: usize, bytes: u32) {
        if let Some(stream) = unanswered_stream(&mut self.streams, slot) {
            stream.response.missing_message_bytes = bytes as usize;
            self.queue_data(slot, Bytes::copy_from_slice(&Encoded::head(bytes)));
        }
    }

    /// Sends the next part of a gRPC message or an HTTP body.
    pub(super) fn send_part(&mut self, slot: usize, part: Bytes) {
        if let Some(stream) = unanswered_stream(&mut self.streams, slot) {
            stream.response.missing_message_bytes =
                stream.response.missing_message_bytes.saturating_sub(part.len());
            self.queue_data(slot, part);
        }
    }

    /// Bytes that the stream can send now. `Pending` while that is 0; `Cancelled` if the client no
    /// longer waits.
    pub(super) fn poll_capacity(
        &mut self,
        slot: usize,
        context: &Context<'_>,
    ) -> Poll<Result<usize, Cancelled>> {
        if self.streams.get(slot).is_some_and(|it| it.response.missing_message_bytes == 0) {
            ready!(self.poll_ready(slot, context))?;
        } else {
            self.update_allowance();
        }
        self.poll_window(slot, context)
    }

    /// Like `poll_capacity`, but regardless of what the other streams have queued.
    pub(super) fn poll_window(
        &mut self,
        slot: usize,
        context: &Context<'_>,
    ) -> Poll<Result<usize, Cancelled>> {
        let connection_capacity = self.sender.capacity();
        let Some(stream) = unanswered_stream(&mut self.streams, slot) else {
            return Poll::Ready(Err(Cancelled));
        };
        let stream_window = usize::try_from(stream.response.send_window).unwrap_or(0);
        if stream.response.pending.is_empty() && connection_capacity.min(stream_window) > 0 {
            return Poll::Ready(Ok(connection_capacity.min(stream_window)));
        }
        // A WINDOW_UPDATE, or the end of its pending data, wakes the stream.
        stream.register_waker(context);
        if stream_window > 0 && stream.response.pending.is_empty() {
            self.wait_for_connection(slot);
        }
        Poll::Pending
    }

    /// The stream's send window. If memory is short, the connection's window limits it too, although
    /// other streams often use that up for just a moment.
    pub(super) fn dependable_window(&self, slot: usize) -> usize {
        let mut window = self.streams.get(slot).map_or(0, |stream| stream.response.send_window);
        if self.bounds.allowance.bytes < SEND_BUFFER_BYTES {
            window = window.min(self.sender.window());
        }
        usize::try_from(window).unwrap_or(0)
    }

    /// Queues a stream, so that it is woken when the connection can send again.
    fn wait_for_connection(&mut self, slot: usize) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        match std::mem::replace(&mut stream.response.turn, Turn::Queued) {
            Turn::Queued => {}
            Turn::None => self.waiting_to_produce.push(End::Back, slot, &self.streams),
            Turn::Offered => self.waiting_to_produce.push(End::Front, slot, &self.streams),
        }
    }

    /// Ends a call whose deadline has passed. Pending data is dropped.
    pub(super) fn expire(&mut self, slot: usize, status: &Status) {
        let Some(stream) = unanswered_stream(&mut self.streams, slot) else { return };
        if !stream.response.begun {
            return self.respond_status(slot, StatusCode::OK, status);
        }
        if stream.response.pending.is_empty() && stream.response.missing_message_bytes == 0 {
            return self.end(slot, ResponseEnd::Status(status.clone()));
        }
        // Reset an expired call with CANCEL as grpc-go's server does, so that its client reports
        // the deadline.
        self.abort(slot, ErrorCode::CANCEL);
    }

    /// Resets a stream whose response cannot be completed.
    pub(super) fn abort(&mut self, slot: usize, code: ErrorCode) {
        if self.awaits_response(slot) {
            self.reset(slot, code);
        }
    }

    /// Records that the call's handler has dropped it. The stream's state is freed once the HTTP/2
    /// stream is closed as well.
    pub(super) fn release(&mut self, slot: usize) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        stream.call.released = true;
        if stream.is_answered() {
            if stream.is_closed() {
                self.remove_stream(slot);
            } else {
                self.end_upload(slot);
            }
            return;
        }
        let has_begun = stream.response.begun;
        self.end_upload(slot);
        if has_begun {
            self.end(slot, ResponseEnd::Status(DROPPED));
        } else {
            self.respond_status(slot, StatusCode::OK, &DROPPED);
        }
    }

    #[inline]
    pub(super) fn update_allowance(&mut self) {
        self.bounds.allowance = Allowance::of(&self.account);
        self.sender.bytes_max = self.bounds.allowance.for_sending();
    }

    /// Whether the connection takes more responses. While it can send, the queued bytes belong to
    /// streams that the client does not read, and only the pool limits those.
    #[inline]
    pub(super) fn has_capacity(&self) -> bool {
        !self.is_over_share()
            && (self.queued_bytes <= self.queued_bytes_max() || self.sender.can_write_data())
    }

    #[inline]
    fn queued_bytes_max(&self) -> usize {
        self.bounds.allowance.up_to(QUEUED_BYTES_MAX)
    }

    /// Whether the connection must send what it has queued, or lose it, before it gets more.
    #[inline]
    pub(super) fn is_over_share(&self) -> bool {
        self.bounds.allowance.is_pool_full && self.queued_bytes > FLOOR_BYTES
    }

    /// Whether a response of unknown size should not be produced now.
    #[inline]
    pub(super) fn is_congested(&mut self) -> bool {
        if self.queued_bytes == 0 {
            return false;
        }
        self.update_allowance();
        !self.has_capacity()
    }

    /// The size of a response that can be sent at once, or queued in spare memory.
    pub(super) fn room(&mut self, slot: usize) -> usize {
        self.update_allowance();
        let window = self.streams.get(slot).map_or(0, |stream| stream.response.send_window);
        let sendable = usize::try_from(window).unwrap_or(0).min(self.sender.capacity());
        sendable.max(self.account.spare() / 2)
    }

    /// Bytes of responses that the client has not taken, and of requests without a reservation.
    #[inline]
    pub(super) fn buffered_bytes(&self) -> usize {
        let input_bytes = self.unreserved_bytes() + self.incoming.partial_frame_bytes();
        self.queued_bytes + self.sender.buffer.len() + input_bytes
    }

    /// Ready when the stream can take the next message.
    pub(super) fn poll_ready(
        &mut self,
        slot: usize,
        context: &Context<'_>,
    ) -> Poll<Result<(), Cancelled>> {
        self.update_allowance();
        let has_capacity = self.has_capacity();
        let is_over_share = self.is_over_share();
        let has_long_queue = self.queued_bytes > self.queued_bytes_max();
        let Some(stream) = unanswered_stream(&mut self.streams, slot) else {
            return Poll::Ready(Err(Cancelled));
        };
        let ResponseState { pending, send_window, .. } = &stream.response;
        // One byte of window is usually enough, and the rest of the message is queued. Once much is
        // queued, a stream whose client may have stopped reading gets no further message. A client
        // that reads reopens its window when half of it is used, at the latest.
        let is_window_low = *send_window < AMPLE_WINDOW_BYTES.min(self.initial_send_window / 4);
        let is_open = pending.is_empty() && *send_window > 0;
        if is_open && has_capacity && !(has_long_queue && is_window_low) {
            return Poll::Ready(Ok(()));
        }
        // A WINDOW_UPDATE, or the end of its pending data, wakes the stream.
        stream.register_waker(context);
        if is_open && is_over_share {
            self.awaits_share = true;
        } else if is_open && is_window_low {
            self.awaits_short_queue = true;
        } else if is_open {
            self.wait_for_connection(slot);
        }
        Poll::Pending
    }

    /// Wakes the streams that have waited for the connection's queued bytes to shrink.
    #[inline]
    pub(super) fn wake_if_queue_has_shrunk(&mut self) {
        let is_short = || self.queued_bytes <= self.queued_bytes_max() / 2;
        if self.awaits_share && !self.is_over_share() || self.awaits_short_queue && is_short() {
            (self.awaits_share, self.awaits_short_queue) = (false, false);
            self.streams.iter_mut().for_each(|(_, stream)| stream.wake());
        }
    }

    /// The next request of a call that streams its requests. `None` after the last one.
    pub(super) fn poll_request(
        &mut self,
        slot: usize,
        context: &Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        let Some(stream) = unanswered_stream(&mut self.streams, slot) else {
            return Poll::Ready(None);
        };
        let Some(streamed_body) = &mut stream.request.streamed_body else {
            return Poll::Ready(None);
        };
        let buffered_before = streamed_body.len();
        let next_message = streamed_body.next(self.bounds.message_bytes_max);
        let buffered_bytes = streamed_body.len();
        let next = match next_message {
            Ok(Some(message)) => Poll::Ready(Some(Ok(message))),
            Err(status) => Poll::Ready(Some(Err(status))),
            Ok(None) if stream.request.ended && buffered_before == 0 => Poll::Ready(None),
            Ok(None) if stream.request.ended => Poll::Ready(Some(Err(incomplete_message()))),
            Ok(None) => {
                stream.wait_for_request(context);
                Poll::Pending
            }
        };
        if buffered_bytes < buffered_before {
            let is_admitted = stream.request.is_admitted();
            stream.idle_ticks = 0;
            self.count_body(is_admitted, buffered_before, buffered_bytes);
            self.end_upload(slot);
            self.update_receive_window(slot);
        }
        next
    }

    /// Ready when the client no longer waits for a response on the stream in `slot`.
    pub(super) fn poll_cancelled(&mut self, slot: usize, context: &Context<'_>) -> Poll<()> {
        let Some(stream) = unanswered_stream(&mut self.streams, slot) else {
            return Poll::Ready(());
        };
        stream.register_waker(context);
        Poll::Pending
    }

    pub(super) fn awaits_response(&mut self, slot: usize) -> bool {
        unanswered_stream(&mut self.streams, slot).is_some()
    }

    /// Queues `data` on the stream, and writes as much as the flow-control windows and the send
    /// buffer allow.
    fn queue_data(&mut self, slot: usize, data: Bytes) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        self.queued_bytes += data.len();
        stream.response.pending.push_back(data);
        if stream.response.turn == Turn::Offered {
            stream.response.turn = Turn::None;
        }
        self.write_pending(slot);
    }

    /// Ends a response after its pending data. Does nothing if the client no longer waits for it.
    pub(super) fn end(&mut self, slot: usize, end: ResponseEnd) {
        let Some(stream) = unanswered_stream(&mut self.streams, slot) else { return };
        if stream.response.missing_message_bytes > 0 {
            // Trailers cannot follow half a message, so reset the stream. etcd's clients resume a
            // watch after INTERNAL_ERROR.
            return self.abort(slot, ErrorCode::INTERNAL_ERROR);
        }
        stream.response.queued_end = Some(end);
        self.write_pending(slot);
    }

    /// Writes a stream's pending data and its end, as far as the flow-control windows and the send
    /// buffer allow. [`Session::write_waiting_streams`] writes the rest.
    pub(super) fn write_pending(&mut self, slot: usize) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        let response = &mut stream.response;
        while let Some(data) = response.pending.front_mut() {
            let written = self.sender.write_data(stream.id, &mut response.send_window, data);
            self.queued_bytes -= written;
            if written > 0 {
                stream.idle_ticks = 0;
            }
            if written < data.len() {
                *data = data.slice(written..);
                response.written_front_bytes += written;
                // The rest may wait long for a window, and must not hold more than it is charged for.
                if response.send_window.min(self.sender.window()) <= 0
                    && response.written_front_bytes > data.len()
                {
                    *data = Bytes::copy_from_slice(data);
                    response.written_front_bytes = 0;
                }
                // Queue the stream for its turn to send, unless its own window is empty and needs a
                // WINDOW_UPDATE first.
                if response.send_window > 0 && !response.is_waiting_to_send {
                    response.is_waiting_to_send = true;
                    self.waiting_to_send.push(End::Back, slot, &self.streams);
                }
                return;
            }
            response.pending.pop_front();
            response.written_front_bytes = 0;
        }
        // Free the empty queue's allocation: streams such as watches are long-lived, and mostly
        // idle.
        response.pending = VecDeque::new();
        match response.queued_end.take() {
            Some(ResponseEnd::Status(status)) => {
                self.sender.write_grpc_trailers(stream.id, &status)
            }
            Some(ResponseEnd::Plain) => self.sender.write_end_of_stream(stream.id),
            // The response goes on. Wake its task, which may wait for the queue to empty.
            None => return stream.wake(),
        }
        response.ended = true;
        self.close_if_done(slot);
    }

    /// Gives the waiting streams a turn each, while there is capacity.
    #[inline]
    pub(super) fn write_waiting_streams(&mut self) {
        while self.can_serve_waiting_streams()
            && let Some(slot) = self.waiting_to_send.pop(End::Front, &self.streams)
            && let Some(stream) = self.streams.get_mut(slot)
        {
            stream.response.is_waiting_to_send = false;
            self.write_pending(slot);
        }
        for _ in 0..WOKEN_PRODUCERS_MAX {
            if self.can_serve_waiting_streams()
                && let Some(slot) = self.waiting_to_produce.pop(End::Front, &self.streams)
                && let Some(stream) = self.streams.get_mut(slot)
            {
                stream.response.turn = Turn::Offered;
                stream.wake();
            } else {
                return;
            }
        }
    }

    #[inline]
    pub(super) fn can_serve_waiting_streams(&self) -> bool {
        !(self.waiting_to_send.is_empty() && self.waiting_to_produce.is_empty())
            && self.sender.can_write_data()
    }

    /// Marks all streams as reset, because the connection has ended.
    pub(super) fn close(&mut self) {
        let slots: Vec<usize> = self.open_streams.values().copied().collect();
        for slot in slots {
            self.mark_reset(slot);
        }
    }

    /// Frees a stream's buffers if it is closed. Its entry in `streams` stays until the handler has
    /// dropped the call.
    pub(super) fn close_if_done(&mut self, slot: usize) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        if stream.response.ended && !stream.request.ended && !stream.reset {
            // The response came before the end of the request: the client need not send the rest
            // (RFC 9113, section 8.1).
            stream.reset = true;
            self.sender.write_reset(stream.id, ErrorCode::NO_ERROR);
        }
        if !stream.is_closed() {
            return;
        }
        self.queued_bytes -= stream.pending_bytes();
        stream.response.pending.clear();
        stream.response.queued_end = None;
        let (is_admitted, body_bytes) =
            (stream.request.is_admitted(), stream.request.buffered_bytes());
        stream.request.body.clear();
        stream.request.streamed_body = None;
        // The reservation of a request that the service has stays until the call is dropped.
        if body_bytes > 0 || !stream.call.is_in_service || stream.request.arriving_bytes() > 0 {
            stream.request.reservation = None;
        }
        stream.request.admission = Admission::NotNeeded;
        stream.wake();
        self.open_streams.remove(&stream.id);
        let is_released = stream.call.released;
        self.count_body(is_admitted, body_bytes, 0);
        self.count_arriving(slot);
        if is_released {
            self.remove_stream(slot);
        }
    }
}

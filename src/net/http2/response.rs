//! The half of a [`Session`] that writes responses.
//!
//! A response for a closed stream is dropped. Data that exceeds a flow-control window stays with its stream until
//! [`Session::pump`] can write it. Streams with pending data take turns.
//!
//! A status never follows half a message, since clients would report a malformed response. The stream is reset instead.

#![deny(clippy::indexing_slicing)]

use std::collections::VecDeque;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{Response, StatusCode};
use slab::Slab;
use urd_proto::http2::frame::ErrorCode;
use urd_rpc::status::DROPPED;
use urd_rpc::{Cancelled, Code, Encoded, Status};

use super::session::Session;
use super::stream::{Http2Stream, ResponseEnd};
use crate::grpc::Encoding;
use crate::gzip;

/// The stream in slot `key`, if its client still waits for a response.
fn responding(streams: &mut Slab<Http2Stream>, key: usize) -> Option<&mut Http2Stream> {
    streams.get_mut(key).filter(|stream| !stream.is_answered())
}

impl Session {
    /// Responds to a unary call. Returns the message's size, or a gRPC error code if the message cannot be sent.
    pub(super) fn respond_unary(
        &mut self,
        key: usize,
        mut message: Encoded,
    ) -> Result<usize, Code> {
        let bytes = message.payload_len();
        let Some(stream) = responding(&mut self.streams, key) else { return Err(Code::Cancelled) };
        if stream.response.encoding == Encoding::Gzip {
            message = gzip::compress(message);
        }
        let Some(frame) = message.frame() else {
            let text =
                format!("grpc: trying to send message larger than max ({bytes} vs. {})", u32::MAX);
            let status = Status::new(Code::ResourceExhausted, text);
            self.respond_status(key, StatusCode::OK, &status);
            return Err(status.code);
        };
        stream.response.begun = true;
        self.sender.grpc_head(stream.id, stream.response.encoding);
        let written = self.sender.data(stream.id, &mut stream.response.window, frame);
        if written < frame.len() {
            self.queue(key, message.into_bytes().slice(written..));
        }
        self.end(key, ResponseEnd::Status(Status::OK));
        Ok(bytes)
    }

    /// Responds with a status and no message.
    pub(super) fn respond_status(&mut self, key: usize, http: StatusCode, status: &Status) {
        let Some(stream) = responding(&mut self.streams, key) else { return };
        stream.response.ended = true;
        self.sender.grpc_status_only(stream.id, http, status);
        self.close_if_done(key);
    }

    pub(super) fn respond_http(&mut self, key: usize, response: Response<Bytes>) {
        let Some(stream) = responding(&mut self.streams, key) else { return };
        let (parts, body) = response.into_parts();
        stream.response.begun = true;
        stream.response.ended = body.is_empty();
        self.sender.http_head(stream.id, parts.status, &parts.headers, body.is_empty());
        if body.is_empty() {
            self.close_if_done(key);
        } else {
            self.queue(key, body);
            self.end(key, ResponseEnd::Plain);
        }
    }

    /// Begins the response to a non-gRPC request. Its body follows in parts ([`Session::send_part`]).
    pub(super) fn begin_http(&mut self, key: usize, head: &http::response::Parts) {
        let Some(stream) = responding(&mut self.streams, key) else { return };

        stream.response.begun = true;
        self.sender.http_head(stream.id, head.status, &head.headers, false);
    }

    /// Writes the headers of a streamed gRPC response.
    pub(super) fn begin_stream(&mut self, key: usize) {
        let Some(stream) = responding(&mut self.streams, key) else { return };
        stream.response.begun = true;
        self.sender.grpc_head(stream.id, stream.response.encoding);
    }

    /// Sends one message of a streamed response, and returns its size. `None` if the stream has ended or the message is too big.
    pub(super) fn send(&mut self, key: usize, mut message: Encoded) -> Option<usize> {
        let bytes = message.payload_len();
        let stream = responding(&mut self.streams, key)?;
        if stream.response.encoding == Encoding::Gzip {
            message = gzip::compress(message);
        }
        if message.frame().is_none() {
            // The message is too large for a gRPC frame. To skip it would hide the loss, so the stream ends.
            self.abort(key, ErrorCode::INTERNAL_ERROR);
            return None;
        }
        self.queue(key, message.into_bytes());
        Some(bytes)
    }

    /// Whether the stream's messages are to be compressed.
    pub(super) fn is_compressed(&self, key: usize) -> bool {
        self.streams.get(key).is_some_and(|stream| stream.response.encoding == Encoding::Gzip)
    }

    /// Begins a message of `bytes` bytes, which follows in parts.
    pub(super) fn begin_message(&mut self, key: usize, bytes: u32) {
        if let Some(stream) = responding(&mut self.streams, key) {
            stream.response.missing = bytes as usize;
            self.queue(key, Bytes::copy_from_slice(&Encoded::head(bytes)));
        }
    }

    /// Sends the next part of a message or body.
    pub(super) fn send_part(&mut self, key: usize, part: Bytes) {
        if let Some(stream) = responding(&mut self.streams, key) {
            stream.response.missing = stream.response.missing.saturating_sub(part.len());
            self.queue(key, part);
        }
    }

    /// Bytes that the stream can send now. `Pending` while that is 0; `Cancelled` if the client no longer waits.
    pub(super) fn poll_capacity(
        &mut self,
        key: usize,
        context: &Context<'_>,
    ) -> Poll<Result<usize, Cancelled>> {
        let capacity = self.sender.capacity();
        let Some(stream) = responding(&mut self.streams, key) else {
            return Poll::Ready(Err(Cancelled));
        };
        let window = usize::try_from(stream.response.window).unwrap_or(0);
        if stream.response.pending.is_empty() && capacity.min(window) > 0 {
            return Poll::Ready(Ok(capacity.min(window)));
        }
        stream.wait(context);
        // Queue the stream for sending. If its flow-control window is used up, it waits for a WINDOW_UPDATE instead.
        if window > 0 && !stream.response.listed {
            stream.response.listed = true;
            self.ready.push_back(key);
        }
        Poll::Pending
    }

    /// Ends a call whose deadline has passed. Pending data is dropped.
    pub(super) fn expire(&mut self, key: usize, status: &Status) {
        let Some(stream) = responding(&mut self.streams, key) else { return };
        if !stream.response.begun {
            return self.respond_status(key, StatusCode::OK, status);
        }
        // A status may only follow whole messages. `missing` counts the bytes that a begun message still lacks.
        if stream.response.pending.is_empty() && stream.response.missing == 0 {
            return self.end(key, ResponseEnd::Status(status.clone()));
        }
        // Reset an expired call with CANCEL as grpc-go's server does, so that its client reports the deadline.
        self.abort(key, ErrorCode::CANCEL);
    }

    /// Resets a stream whose response cannot be completed.
    pub(super) fn abort(&mut self, key: usize, code: ErrorCode) {
        if self.awaits_response(key) {
            self.reset(key, code);
        }
    }

    /// Records that the call's handler has dropped it. The stream's state is freed once the HTTP/2 stream is closed as well.
    pub(super) fn release(&mut self, key: usize) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        stream.call.released = true;
        if stream.is_answered() {
            if stream.is_closed() {
                self.streams.remove(key);
            }
            return;
        }
        // The handler has not finished its response, so the client gets the error `INTERNAL`.
        if stream.response.begun {
            self.end(key, ResponseEnd::Status(DROPPED));
        } else {
            self.respond_status(key, StatusCode::OK, &DROPPED);
        }
    }

    /// Whether the bytes of queued responses are within the connection's limit.
    pub(super) fn has_capacity(&self) -> bool {
        self.queued <= self.bounds.allowance.queued
    }

    /// Bytes of responses that the client has not taken.
    pub(super) fn unread_bytes(&self) -> usize {
        self.queued + self.sender.out.len() - self.sender.sent
    }

    /// Ready when the stream can take the next message.
    pub(super) fn poll_ready(
        &mut self,
        key: usize,
        context: &Context<'_>,
    ) -> Poll<Result<(), Cancelled>> {
        let has_capacity = self.has_capacity();
        let Some(stream) = responding(&mut self.streams, key) else {
            return Poll::Ready(Err(Cancelled));
        };
        // One byte of flow-control window is enough to accept a message: the bytes that do not fit are queued.
        if stream.response.pending.is_empty() && stream.response.window > 0 && has_capacity {
            return Poll::Ready(Ok(()));
        }
        stream.wait(context);
        Poll::Pending
    }

    /// The next request of a call that streams its requests. `None` after the last one.
    pub(super) fn poll_request(
        &mut self,
        key: usize,
        context: &Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        let Some(stream) = responding(&mut self.streams, key) else { return Poll::Ready(None) };
        let Some(messages) = &mut stream.request.messages else { return Poll::Ready(None) };
        let before = messages.len();
        let next = messages.next(self.bounds.message_bytes_max);
        self.bodies_bytes -= before - messages.len();
        match next {
            Ok(Some(message)) => Poll::Ready(Some(Ok(message))),
            Err(status) => Poll::Ready(Some(Err(status))),
            Ok(None) if stream.request.ended => Poll::Ready(None),
            Ok(None) => {
                stream.wait_for_request(context);
                Poll::Pending
            }
        }
    }

    /// Ready when the client no longer waits for a response on the stream in slot `key`.
    pub(super) fn poll_cancelled(&mut self, key: usize, context: &Context<'_>) -> Poll<()> {
        let Some(stream) = responding(&mut self.streams, key) else { return Poll::Ready(()) };
        stream.wait(context);
        Poll::Pending
    }

    /// Whether the client still waits for a response on the stream in slot `key`.
    pub(super) fn awaits_response(&mut self, key: usize) -> bool {
        responding(&mut self.streams, key).is_some()
    }

    /// Queues `data` on the stream, and writes as much as the flow-control windows and the send buffer allow.
    fn queue(&mut self, key: usize, data: Bytes) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        self.queued += data.len();
        stream.response.pending.push_back(data);
        self.write_pending(key);
    }

    /// Ends a response after its pending data. Does nothing if the client no longer waits for it.
    pub(super) fn end(&mut self, key: usize, end: ResponseEnd) {
        let Some(stream) = responding(&mut self.streams, key) else { return };
        if stream.response.missing > 0 {
            // Trailers cannot follow half a message, so reset the stream. etcd's clients resume a watch after INTERNAL_ERROR.
            return self.abort(key, ErrorCode::INTERNAL_ERROR);
        }
        stream.response.end = Some(end);
        self.write_pending(key);
    }

    /// Writes a stream's pending data and its end, as far as windows and buffer allow. [`Session::pump`] writes the rest.
    pub(super) fn write_pending(&mut self, key: usize) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        let response = &mut stream.response;
        while let Some(data) = response.pending.front_mut() {
            let written = self.sender.data(stream.id, &mut response.window, data);
            self.queued -= written;
            if written < data.len() {
                *data = data.slice(written..);
                // Queue the stream for its turn to send, unless its own window is empty and needs a WINDOW_UPDATE first.
                if response.window > 0 && !response.listed {
                    response.listed = true;
                    self.ready.push_back(key);
                }
                return;
            }
            response.pending.pop_front();
        }
        // Free the empty queue's allocation: streams such as watches are long-lived, and mostly idle.
        response.pending = VecDeque::new();
        match response.end.take() {
            Some(ResponseEnd::Status(status)) => self.sender.grpc_trailers(stream.id, &status),
            Some(ResponseEnd::Plain) => self.sender.end(stream.id),
            None => return stream.wake(),
        }
        response.ended = true;
        self.close_if_done(key);
    }

    /// Writes pending data of all streams, as far as windows and buffer allow.
    pub(super) fn pump(&mut self) {
        while self.sender.is_open() {
            let Some(key) = self.ready.pop_front() else { return };
            if let Some(stream) = self.streams.get_mut(key) {
                stream.response.listed = false;
                self.write_pending(key);
            }
        }
    }

    pub(super) fn wake_all(&mut self) {
        self.streams.iter_mut().for_each(|(_, stream)| stream.wake());
    }

    /// Marks all streams as reset, because the connection has ended.
    pub(super) fn close(&mut self) {
        let keys: Vec<usize> = self.open.values().copied().collect();
        for key in keys {
            self.give_up(key);
        }
    }

    /// Frees a stream's buffers if it is closed. Its entry in `streams` stays until the handler has dropped the call.
    pub(super) fn close_if_done(&mut self, key: usize) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        if stream.response.ended && !stream.request.ended && !stream.reset {
            // The response came before the end of the request: the client need not send the rest (RFC 9113, section 8.1).
            stream.reset = true;
            self.sender.reset(stream.id, ErrorCode::NO_ERROR);
        }
        if !stream.is_closed() {
            return;
        }
        self.queued -= stream.pending_bytes();
        stream.response.pending.clear();
        stream.response.end = None;
        self.bodies_bytes -= stream.request.held();
        stream.request.body.clear();
        stream.request.messages = None;
        stream.wake();
        self.open.remove(&stream.id);
        if stream.call.released {
            self.streams.remove(key);
        }
    }
}

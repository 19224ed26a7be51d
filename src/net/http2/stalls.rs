//! Finds the streams of a [`Session`] that hold memory and wait for their client.

#![deny(clippy::indexing_slicing)]

use urd_base::error::Unavailable;
use urd_memory::reaper::{STALL_TICKS, Stall};
use urd_memory::{Account, Amounts, Grant, Kind};
use urd_proto::http2::frame::ErrorCode;

use super::session::{Session, SessionEvent};
use super::stream::{Admission, Http2Stream, Turn};
use crate::options::STREAM_BYTES;
use crate::progress::Delivery;

impl Session {
    /// Counts a tick for each stream that waits for its client, and returns those by their ids.
    /// `is_paused` says that the transport leaves the socket unread.
    pub(super) fn sweep(&mut self, delivery: Delivery, is_paused: bool) -> Vec<Stall<u32>> {
        self.shrink_to_open_streams(0);
        // On a slow link a stream may wait long for its turn, in either direction. A full socket is
        // judged with the whole connection.
        let is_sending = self.sender.take_has_written_data() || delivery.is_blocked;
        let is_receiving =
            self.uploads.take_progress() || is_paused || self.must_pause_for_uploads();
        let holds_back_requests = !is_sending && !self.has_capacity();
        let end_byte =
            delivery.written + (self.sender.buffer.len() - self.sender.sent_bytes) as u64;
        let mut stalls = Vec::new();
        for (_, stream) in self.streams.iter_mut().filter(|(_, stream)| !stream.is_closed()) {
            let Http2Stream { request, response, .. } = &*stream;
            let has_output = !response.pending.is_empty() || response.turn == Turn::Queued;
            let is_unread =
                response.begun && response.send_window <= 0 || has_output && !is_sending;
            let is_incomplete = !request.ended
                && !is_receiving
                && !matches!(request.admission, Admission::Waiting(_))
                && (request.target.is_some()
                    || request.is_admitted()
                    || request.buffered_bytes() > 0
                    || stream.account.as_ref().is_some_and(Account::has_incomplete_message));
            // The service takes no requests while the client leaves its responses unread.
            let is_backed_up = request.has_unread_message(self.bounds.message_bytes_max)
                || holds_back_requests && request.target.is_some();
            if !(is_unread || is_incomplete || is_backed_up) {
                stream.idle_ticks = 0;
            } else if stream.idle_ticks == 0 {
                (stream.idle_ticks, stream.idle_since_byte) = (1, end_byte);
            } else if delivery.delivered >= stream.idle_since_byte {
                stream.idle_ticks += 1;
                let held = held_by(stream, is_incomplete);
                stalls.push(Stall { holder: stream.id, idle_ticks: stream.idle_ticks, held });
            }
        }
        stalls
    }

    /// Ends a stream that the reaper has chosen, unless it has made progress since.
    pub(super) fn end_stalled(&mut self, id: u32) -> Option<SessionEvent> {
        let slot = *self.open_streams.get(&id)?;
        let stream = self.streams.get(slot).filter(|stream| stream.idle_ticks >= STALL_TICKS)?;
        self.account.pool().count_refusal();
        if stream.request.target.is_some() {
            return Some(SessionEvent::Refused(slot, Unavailable::TooManyRequests.into()));
        }
        // etcd's clients resume a watch after INTERNAL_ERROR.
        self.reset(slot, ErrorCode::INTERNAL_ERROR)
    }
}

/// The state of a stream counts only while its request is incomplete. So an unread stream that holds
/// nothing else is never ended, however long its client ignores it.
fn held_by(stream: &Http2Stream, is_incomplete: bool) -> Amounts {
    let request = &stream.request;
    let mut held = stream.account.as_ref().map(Account::held).unwrap_or_default();
    held[Kind::Requests] += request.reservation.as_ref().map_or(0, Grant::bytes);
    held[Kind::Buffers] += stream.pending_bytes();
    if !request.is_admitted() {
        held[Kind::Buffers] += request.buffered_bytes();
    }
    if is_incomplete && !stream.is_lasting {
        held[Kind::Connections] += STREAM_BYTES + stream.head_bytes;
    }
    held
}

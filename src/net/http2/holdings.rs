//! The memory that the streams of a [`Session`] hold: its charge to the budget for connections, and
//! the search for streams whose client has stalled.

#![deny(clippy::indexing_slicing)]

use std::sync::Arc;

use urd_proto::http2::frame::ErrorCode;
use urd_rpc::Method;
use urd_rpc::fair::{HeldMemory, MemoryBudget, MemoryPressure, Stalled, Upload};

use super::session::{Session, SessionEvent};
use super::stream::{Admission, Http2Stream};
use crate::options::{OVER_SHARE_STALL_TICKS, STALL_TICKS, STREAM_BYTES};

/// Streams that are part of the charge for every connection, and so are never refused.
const FREE_STREAMS: usize = 4;
/// The charge follows the number of streams down only if that many are unused, so that ordinary calls
/// never touch the shared budget.
const UNUSED_STREAMS_MAX: usize = 256;
/// An entry for streams is kept up to this number, unless memory is short.
const KEPT_SLOTS: usize = 2048;

#[derive(Debug)]
pub(super) struct Holdings {
    charge: HeldMemory,
    /// The number of streams that are charged, which is at least that of the open ones.
    charged_streams: usize,
    /// The sum of [`Http2Stream::head_bytes`].
    head_bytes: usize,
    /// The part of the charge that is for [lasting](Http2Stream::is_lasting) streams.
    lasting_bytes: usize,
    pub(super) renewal_streams: usize,
}

impl Holdings {
    pub(super) fn new(memory: &Arc<MemoryBudget>) -> Self {
        let charge = HeldMemory::streams(Arc::clone(memory));
        Self {
            charge,
            charged_streams: FREE_STREAMS,
            head_bytes: 0,
            lasting_bytes: 0,
            renewal_streams: 0,
        }
    }
}

impl Session {
    /// Charges a new stream that keeps `head_bytes` of its headers. Returns false if it does not fit.
    #[inline]
    pub(super) fn charge_stream(&mut self, head_bytes: usize, is_lasting: bool) -> bool {
        (head_bytes == 0 && !is_lasting && self.streams.len() < self.holdings.charged_streams)
            || self.raise_charge(head_bytes, is_lasting)
    }

    /// A connection's first streams of renewals count as short calls, so that its waiting locks cannot
    /// cost it a lease.
    #[inline]
    pub(super) fn counts_as_lasting(&self, method: Method) -> bool {
        method.is_lasting()
            && (method != Method::LeaseKeepAlive || self.holdings.renewal_streams >= FREE_STREAMS)
    }

    /// Lasting and short calls each get the connection's share, since it may take a short one, such
    /// as `Unlock`, to end the others.
    fn raise_charge(&mut self, head_bytes: usize, is_lasting: bool) -> bool {
        let streams = self.streams.len() + 1;
        let lasting_bytes =
            self.holdings.lasting_bytes + if is_lasting { STREAM_BYTES + head_bytes } else { 0 };
        let all_bytes = streams * STREAM_BYTES + self.holdings.head_bytes + head_bytes;
        let bytes = if is_lasting { lasting_bytes } else { all_bytes - lasting_bytes };
        if self.memory.is_short_of_streams() {
            let share_bytes = self.memory.share_of(self.memory.connections_budget() / 8);
            if bytes > share_bytes.max(2 * FREE_STREAMS * STREAM_BYTES) {
                self.memory.count_refused();
                return false;
            }
        }
        self.holdings.charged_streams = self.holdings.charged_streams.max(streams);
        self.holdings.head_bytes += head_bytes;
        self.holdings.lasting_bytes = lasting_bytes;
        self.update_stream_charge();
        true
    }

    fn update_stream_charge(&mut self) {
        let Holdings { charge, charged_streams, head_bytes, .. } = &mut self.holdings;
        let entry_bytes = self.streams.capacity() * size_of::<Http2Stream>();
        charge.set((*charged_streams - FREE_STREAMS) * STREAM_BYTES + entry_bytes + *head_bytes);
    }

    /// Frees a stream that is closed, and whose call has been dropped.
    #[inline]
    pub(super) fn remove_stream(&mut self, slot: usize) {
        let Http2Stream { head_bytes, is_lasting, renews_leases, .. } = self.streams.remove(slot);
        self.holdings.renewal_streams -= usize::from(renews_leases);
        if is_lasting {
            self.holdings.lasting_bytes -= STREAM_BYTES + head_bytes;
        }
        if head_bytes > 0 {
            self.holdings.head_bytes -= head_bytes;
            self.update_stream_charge();
        }
    }

    /// Lowers the charge after a burst of calls has ended.
    #[inline]
    pub(super) fn release_unused_streams(&mut self) {
        let unused = self.holdings.charged_streams.saturating_sub(2 * self.streams.len());
        if unused <= FREE_STREAMS {
            return;
        }
        if self.memory.connections_used() > self.memory.connections_budget() / 2 {
            self.lower_charge(FREE_STREAMS);
        } else if unused > UNUSED_STREAMS_MAX {
            self.lower_charge(KEPT_SLOTS);
        }
    }

    fn lower_charge(&mut self, kept_slots: usize) {
        self.holdings.charged_streams = self.streams.len().max(FREE_STREAMS);
        if self.streams.capacity() > kept_slots.max(4 * self.streams.len()) {
            self.streams.shrink_to_fit();
        }
        self.update_stream_charge();
    }

    /// Ends the streams that hold memory without progress. Call it once a tick while memory is short.
    /// A gRPC stream that holds nothing is never ended, however long its client ignores it.
    pub(super) fn sweep(&mut self) -> Vec<SessionEvent> {
        self.lower_charge(FREE_STREAMS);
        let is_severe = self.bounds.allowance.pressure == MemoryPressure::Severe;
        let is_short = is_severe || self.memory.is_short_of_streams();
        let is_over_share = self.queued_bytes > self.bounds.allowance.share_bytes;
        let ticks_max = if is_over_share { OVER_SHARE_STALL_TICKS } else { STALL_TICKS };
        // On a slow connection, a stream may wait long for its turn.
        let has_sent_data = self.sender.take_has_written_data();
        // A client cannot complete a request while the connection waits for an admission.
        let is_paused = self.uploads.has_waiting() && self.must_pause_for_uploads();
        // A complete request keeps its reservation while it waits behind unread responses.
        let blocks_uploads =
            !has_sent_data && !self.has_capacity() && self.memory.waiting_uploads() > 0;
        let mut stalled = Vec::new();
        for (slot, stream) in self.streams.iter_mut().filter(|(_, stream)| !stream.is_closed()) {
            let Http2Stream { request, response, .. } = stream;
            let is_unread = if response.pending.is_empty() {
                response.has_queue_of_pieces && response.send_window <= 0
            } else {
                response.send_window <= 0 || !has_sent_data
            };
            let is_incomplete = !request.ended
                && !is_paused
                && !matches!(request.admission, Admission::Waiting(_))
                && (request.target.is_some() || request.buffered_bytes() > 0);
            // The service takes no messages while the client leaves its responses unread.
            let is_backed_up = request.has_unread_message(self.bounds.message_bytes_max);
            let is_holding = is_severe && (is_unread || is_backed_up)
                || is_short && is_incomplete
                || blocks_uploads && request.is_admitted();
            stream.idle_ticks = if is_holding { stream.idle_ticks.saturating_add(1) } else { 0 };
            if stream.idle_ticks >= ticks_max
                || stream.request.upload.as_ref().is_some_and(Upload::has_stalled)
            {
                stalled.push((slot, stream.request.target.is_some()));
            }
        }
        let end = |(slot, can_be_refused)| {
            self.memory.count_refused();
            if can_be_refused {
                Some(SessionEvent::Refused(slot, Stalled.into()))
            } else {
                // etcd's clients resume a watch after INTERNAL_ERROR.
                self.reset(slot, ErrorCode::INTERNAL_ERROR)
            }
        };
        stalled.into_iter().filter_map(end).collect()
    }
}

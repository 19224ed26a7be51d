//! The receive windows of a [`Session`], through which large requests wait for memory.
//!
//! A stream's initial window is small. A message that exceeds it asks for a
//! [reservation](urd_rpc::arrival), and gets a window for all of its bytes with that.
//!
//! The connection's window always opens again. Holding it back would deadlock, because the client
//! chooses on which streams to spend it. So the initial windows of many streams can add up, and the
//! server then lowers the initial window until only small requests arrive without a reservation.
//! Windows also shrink as connections come, so that all can fill theirs at once.
//!
//! A connection that cannot hold what has been sent leaves it in the socket. That also holds back
//! renewals and pings, so if it lasts, the requests that are in their way are refused.
//!
//! The streams of a connection share one link, so its progress counts for all of them. In return,
//! only a few large requests of a connection may be arriving at a time.

#![deny(clippy::indexing_slicing)]

use std::task::Context;

use urd_memory::{Kind, Pool};
use urd_proto::http2::frame::{ErrorCode, WHOLE_CONNECTION, WINDOW_DEFAULT, flag, kind, setting};
use urd_rpc::arrival::{SMALL_REQUEST_BYTES, poll_reserve, reservation_bytes, try_reserve};

use super::failure::Http2Failure;
use super::queue::{End, StreamQueue};
use super::session::{Session, SessionEvent};
use super::stream::{Admission, StreamHandle};
use crate::progress::PROGRESS_BYTES;

/// The initial window of a stream, which is HTTP/2's default.
pub(super) const STREAM_WINDOW_BYTES: usize = WINDOW_DEFAULT as usize;
/// The lowered initial window. Most reads, lease renewals and small writes fit into it.
pub(super) const LOWERED_WINDOW_BYTES: usize = SMALL_REQUEST_BYTES;
/// A connection asks for no further large reservation while its large arriving messages have this
/// fraction of the room for requests.
const ARRIVING_DIVISOR: usize = 16;
/// Initial windows are whole while connections and their calls have this fraction of the pool, and
/// then shrink in proportion. A window for each of them takes at most a quarter of the buffers.
const CROWD_DIVISOR: usize = 128;

/// The initial window that a connection may have, given how many others there are.
#[inline]
fn shared_window_bytes(pool: &Pool) -> usize {
    let (used, crowd) = (pool.used(Kind::Connections), pool.capacity() / CROWD_DIVISOR);
    if used <= crowd {
        return STREAM_WINDOW_BYTES;
    }
    (STREAM_WINDOW_BYTES / used.div_ceil(crowd.max(1))).max(LOWERED_WINDOW_BYTES)
}

/// Streams that wait for a reservation.
#[derive(Debug, Default)]
struct Lane {
    queue: StreamQueue,
    /// Only one of them asks the pool at a time, so that connections take turns.
    asking: Option<StreamHandle>,
}

impl Lane {
    #[inline]
    fn is_empty(&self) -> bool {
        self.asking.is_none() && self.queue.is_empty()
    }
}

/// A message that fits into an ordinary window does not wait for the connection's larger ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    Ordinary,
    Large,
}

impl Size {
    fn of(bytes: usize) -> Self {
        if bytes <= STREAM_WINDOW_BYTES { Self::Ordinary } else { Self::Large }
    }
}

#[derive(Debug)]
pub(super) struct Uploads {
    /// The server's current SETTINGS_INITIAL_WINDOW_SIZE.
    pub(super) initial_window_bytes: usize,
    /// The part of `Session::bodies_bytes` that is covered by reservations.
    pub(super) admitted_bytes: usize,
    /// The sizes of the incomplete messages that have a reservation.
    arriving_bytes: usize,
    /// The part of those that is for [large](Size::Large) messages.
    large_arriving_bytes: usize,
    /// Bytes of such messages that were received since they last counted as progress.
    pub(super) received_bytes: usize,
    ordinary: Lane,
    large: Lane,
}

impl Uploads {
    pub(super) fn new() -> Self {
        Self {
            initial_window_bytes: STREAM_WINDOW_BYTES,
            admitted_bytes: 0,
            arriving_bytes: 0,
            large_arriving_bytes: 0,
            received_bytes: 0,
            ordinary: Lane::default(),
            large: Lane::default(),
        }
    }

    #[inline]
    pub(super) fn has_waiting(&self) -> bool {
        !(self.ordinary.is_empty() && self.large.is_empty())
    }

    fn lane(&mut self, size: Size) -> &mut Lane {
        match size {
            Size::Ordinary => &mut self.ordinary,
            Size::Large => &mut self.large,
        }
    }

    pub(super) fn take_progress(&mut self) -> bool {
        let has_progress = self.received_bytes >= PROGRESS_BYTES;
        if has_progress {
            self.received_bytes = 0;
        }
        has_progress
    }

    #[cfg(test)]
    pub(super) fn queued(&self) -> usize {
        self.ordinary.queue.len() + self.large.queue.len()
    }
}

impl Session {
    /// Updates the counts after the buffered bytes of a request have changed.
    #[inline]
    pub(super) fn count_body(&mut self, is_admitted: bool, bytes_before: usize, bytes: usize) {
        self.bodies_bytes = self.bodies_bytes + bytes - bytes_before;
        if is_admitted {
            self.uploads.admitted_bytes = self.uploads.admitted_bytes + bytes - bytes_before;
        }
    }

    /// Call it after a reservation has begun or ended, or its message has grown.
    pub(super) fn count_arriving(&mut self, slot: usize) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        let bytes = stream.request.arriving_bytes();
        let counted = std::mem::replace(&mut stream.request.counted_arriving_bytes, bytes);
        let large = |bytes| if Size::of(bytes) == Size::Large { bytes } else { 0 };
        let Uploads { arriving_bytes, large_arriving_bytes, .. } = &mut self.uploads;
        *arriving_bytes = *arriving_bytes + bytes - counted;
        *large_arriving_bytes = *large_arriving_bytes + large(bytes) - large(counted);
    }

    /// Bytes of requests that are in the connection's buffers.
    #[inline]
    pub(super) fn unreserved_bytes(&self) -> usize {
        self.bodies_bytes - self.uploads.admitted_bytes
    }

    /// Opens the connection's window by `increment`. A lowered initial window is sent first, so a
    /// client that goes on to send too much has ignored it.
    pub(super) fn reopen_connection_window(&mut self, increment: u32) -> Result<(), Http2Failure> {
        self.adjust_initial_window();
        let bytes_max = 4 * self.bounds.connection_window_bytes
            + 2 * LOWERED_WINDOW_BYTES * self.streams.len()
            + STREAM_WINDOW_BYTES * self.holdings.renewal_streams;
        if self.unreserved_bytes() > bytes_max {
            let reason = "stream windows exceeded";
            return Err(Http2Failure::Protocol(ErrorCode::FLOW_CONTROL_ERROR, reason));
        }
        self.sender.write_window_update(WHOLE_CONNECTION, increment);
        Ok(())
    }

    /// Lowers the initial window while too much arrives without a reservation, and restores it
    /// afterwards.
    #[inline]
    pub(super) fn adjust_initial_window(&mut self) {
        let available = self.bounds.allowance.bytes;
        let bytes_max = self.bounds.connection_window_bytes;
        let current = self.uploads.initial_window_bytes;
        let shared = shared_window_bytes(self.account.pool());
        let may_grow = || {
            // Streams that still wait would fill the restored window at once.
            !self.uploads.has_waiting()
                && available >= 4 * shared
                && self.unreserved_bytes() <= bytes_max / 2
        };
        if available < current.min(shared) || self.unreserved_bytes() > bytes_max {
            if current > LOWERED_WINDOW_BYTES {
                self.set_initial_window(LOWERED_WINDOW_BYTES);
            }
        } else if shared < current / 2 || shared >= 2 * current && may_grow() {
            self.set_initial_window(shared);
        }
    }

    #[cold]
    fn set_initial_window(&mut self, bytes: usize) {
        self.uploads.initial_window_bytes = bytes;
        let value = u32::try_from(bytes).unwrap_or_default().to_be_bytes();
        let payload = [&setting::INITIAL_WINDOW_SIZE.to_be_bytes()[..], &value].concat();
        self.sender.write_frame(kind::SETTINGS, flag::NONE, WHOLE_CONNECTION, &payload);
        self.unacknowledged_settings += 1;
        let slots: Vec<usize> = self.open_streams.values().copied().collect();
        for slot in slots {
            self.update_receive_window(slot);
        }
    }

    /// Lets the client send as much as the stream may buffer, and queues a message that needs more.
    pub(super) fn update_receive_window(&mut self, slot: usize) {
        let initial_bytes = self.uploads.initial_window_bytes;
        let Some(stream) = self.streams.get_mut(slot).filter(|it| !it.reset) else { return };
        let request = &mut stream.request;
        if request.ended {
            return;
        }
        // One stream may renew thousands of leases, and the service takes its messages as they come.
        let unreserved_max = if stream.renews_leases { STREAM_WINDOW_BYTES } else { initial_bytes };
        let buffer_bytes_max = match request.admission {
            // Some clients need an open window even for the empty frame that ends the request.
            Admission::Admitted(bytes) => bytes + 1,
            Admission::Waiting(_) => return,
            Admission::NotNeeded => {
                match request.needed_bytes(unreserved_max, self.bounds.message_bytes_max) {
                    Some(bytes) => {
                        self.reserve_or_queue(slot, bytes);
                        return self.update_receive_window(slot);
                    }
                    None => unreserved_max,
                }
            }
        };
        let wanted = buffer_bytes_max as i64 - request.buffered_bytes() as i64;
        let window = initial_bytes as i64 + request.window_beyond_initial;
        if wanted > 0
            && window <= wanted / 2
            && let Ok(increment) = u32::try_from(wanted - window)
        {
            request.window_beyond_initial += i64::from(increment);
            self.sender.write_window_update(stream.id, increment);
        }
    }

    /// Returns true if a message of `bytes` bytes has got its reservation at once.
    pub(super) fn reserve_or_queue(&mut self, slot: usize, bytes: usize) -> bool {
        let size = Size::of(bytes);
        let is_next =
            size == Size::Ordinary || self.uploads.large.is_empty() && !self.has_enough_arriving();
        let Some(stream) = self.streams.get_mut(slot) else { return false };
        let request = &mut stream.request;
        let reservation = request.reservation.insert(self.account.grant(Kind::Requests));
        if is_next && try_reserve(reservation, bytes) {
            self.admit(slot, bytes);
            return true;
        }
        request.admission = Admission::Waiting(bytes);
        // A request stream may still be queued for an earlier message, which arrived without waiting.
        if !std::mem::replace(&mut request.is_queued, true) {
            self.uploads.lane(size).queue.push(End::Back, slot, &self.streams);
        }
        false
    }

    fn has_enough_arriving(&self) -> bool {
        self.uploads.large_arriving_bytes
            > self.account.pool().room(Kind::Requests) / ARRIVING_DIVISOR
    }

    fn admit(&mut self, slot: usize, bytes: usize) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        stream.request.admission = Admission::Admitted(bytes);
        stream.idle_ticks = 0;
        self.uploads.admitted_bytes += stream.request.buffered_bytes();
        self.count_arriving(slot);
    }

    /// Opens the windows of the streams that get their reservations now. Returns early with the slot
    /// of one whose request had already arrived.
    pub(super) fn poll_uploads(&mut self, context: &Context<'_>) -> Option<usize> {
        [Size::Ordinary, Size::Large].into_iter().find_map(|size| self.poll_lane(size, context))
    }

    fn poll_lane(&mut self, size: Size, context: &Context<'_>) -> Option<usize> {
        loop {
            let lane = self.uploads.lane(size);
            let slot = match lane.asking.take().filter(|it| it.is_current(&self.streams)) {
                Some(handle) => handle.slot,
                None => {
                    let slot = lane.queue.pop(End::Front, &self.streams)?;
                    self.streams.get_mut(slot)?.request.is_queued = false;
                    slot
                }
            };
            let has_enough_arriving = size == Size::Large && self.has_enough_arriving();
            let stream = self.streams.get_mut(slot)?;
            let request = &mut stream.request;
            // Skip a stream that has ended, or got its message meanwhile.
            let Admission::Waiting(bytes) = request.admission else { continue };
            let reservation = request.reservation.as_mut()?;
            if has_enough_arriving {
                reservation.stop_waiting();
            }
            if has_enough_arriving || poll_reserve(reservation, context, bytes).is_pending() {
                self.uploads.lane(size).asking = Some(StreamHandle { slot, id: stream.id });
                return None;
            }
            let is_complete = request.ended && request.streamed_body.is_none();
            self.admit(slot, bytes);
            if is_complete {
                return Some(slot);
            }
            self.update_receive_window(slot);
        }
    }

    /// Adjusts a complete request's reservation to its real size. That fails only if a compressed
    /// message has understated it.
    #[inline]
    pub(super) fn fit_reservation(&mut self, slot: usize, bytes: usize) -> bool {
        let Some(stream) = self.streams.get_mut(slot) else { return false };
        let reservation = &mut stream.request.reservation;
        if let (Admission::Admitted(announced), Some(reservation)) =
            (&stream.request.admission, reservation.as_mut())
            && bytes <= *announced
        {
            // The largest reservation may have become larger since, but this one has sufficed.
            reservation.shrink_to(reservation_bytes(&self.account, bytes));
            return true;
        }
        bytes <= SMALL_REQUEST_BYTES && reservation.is_none()
            || try_reserve(
                reservation.get_or_insert_with(|| self.account.grant(Kind::Requests)),
                bytes,
            )
    }

    /// Gives up a stream's reservation, or its place in the queue.
    pub(super) fn end_upload(&mut self, slot: usize) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        let request = &mut stream.request;
        if request.reservation.take().is_none() {
            return;
        }
        if request.is_admitted() {
            self.uploads.admitted_bytes -= request.buffered_bytes();
        }
        request.admission = Admission::NotNeeded;
        self.count_arriving(slot);
    }

    /// How many bytes the connection may read now, although flow control may allow more. It always
    /// reads on for a request that has its reservation.
    #[inline]
    pub(super) fn readable_bytes(&self) -> usize {
        // A call has paid for a small request.
        let paid_bytes = SMALL_REQUEST_BYTES * self.short_streams();
        let held_bytes = self.unreserved_bytes().saturating_sub(paid_bytes)
            + self.incoming.partial_frame_bytes();
        self.bounds.allowance.readable(if self.uploads.arriving_bytes > 0 { 0 } else { held_bytes })
    }

    /// Whether the connection must leave its socket unread. It reads on when one of its requests gets
    /// a reservation, when the service has taken enough of them, or when others free buffers.
    #[inline]
    pub(super) fn must_pause_for_uploads(&self) -> bool {
        self.readable_bytes() == 0
    }

    /// Ends the waiting requests whose bytes keep the connection from reading.
    #[cold]
    pub(super) fn refuse_blocking_uploads(&mut self) -> Vec<SessionEvent> {
        let blocking = self.streams.iter().filter(|(_, stream)| {
            matches!(stream.request.admission, Admission::Waiting(_))
                && stream.request.buffered_bytes() > SMALL_REQUEST_BYTES
        });
        // Clients repeat a refused call, and resume a stream that the service already has.
        let code = |is_in_service| match is_in_service {
            false => ErrorCode::REFUSED_STREAM,
            true => ErrorCode::INTERNAL_ERROR,
        };
        let resets: Vec<_> =
            blocking.map(|(slot, stream)| (slot, code(stream.call.is_in_service))).collect();
        let reset = |(slot, code)| {
            self.account.pool().count_refusal();
            self.reset(slot, code)
        };
        resets.into_iter().filter_map(reset).collect()
    }
}

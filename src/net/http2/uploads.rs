//! The receive windows of a [`Session`], through which large requests wait for memory.
//!
//! A stream's initial window is small. A message that exceeds it asks for an [`Upload`], and gets a
//! window for all of its bytes once that is admitted.
//!
//! The connection's window always opens again. Holding it back would deadlock, because the client
//! chooses on which streams to spend it. So the initial windows of many streams can add up, and the
//! server then lowers the initial window until only tiny requests arrive without a reservation.
//!
//! The streams of a connection share one link, so its progress counts for all of them. In return,
//! the requests that are arriving on one connection may take only a part of their lane.

#![deny(clippy::indexing_slicing)]

use std::task::{Context, Poll};

use slab::Slab;
use urd_proto::http2::frame::{ErrorCode, WHOLE_CONNECTION, WINDOW_DEFAULT, flag, kind, setting};
use urd_rpc::fair::{MemoryPressure, SMALL_UPLOAD_BYTES_MAX, Upload};

use super::failure::Http2Failure;
use super::queue::{End, StreamQueue};
use super::session::Session;
use super::stream::{Admission, Http2Stream, StreamHandle};

/// The initial window of a stream, which is HTTP/2's default.
pub(super) const STREAM_WINDOW_BYTES: usize = WINDOW_DEFAULT as usize;
/// The lowered initial window. Most reads, lease renewals and small writes fit into it.
pub(super) const LOWERED_WINDOW_BYTES: usize = 1024;
/// A connection asks for no further reservation while its undelivered requests have a quarter of the
/// lane, or are this many.
const UNDELIVERED_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Uploads {
    /// The server's current SETTINGS_INITIAL_WINDOW_SIZE.
    initial_window_bytes: usize,
    /// The part of `Session::bodies_bytes` that is covered by reservations.
    pub(super) admitted_bytes: usize,
    /// Small and large messages wait separately, as they do for their admission.
    lanes: [StreamLane; 2],
    /// Whether any lane may have a stream.
    has_waiting: bool,
    /// Bytes of all bodies that have arrived since the last report of progress.
    unreported_bytes: usize,
}

/// Only one stream of a lane asks for admission at a time, so that connections take turns.
#[derive(Debug, Default)]
struct StreamLane {
    queue: StreamQueue,
    asking: Option<StreamHandle>,
    /// The oldest and the newest stream ask in turn, so that a crowd of stalled streams does not delay
    /// a new one for long.
    takes_newest: bool,
    /// Includes all streams whose admitted message has not reached the service.
    admitted: Vec<StreamHandle>,
}

impl StreamLane {
    /// Whether the connection has its part of a lane of `lane_bytes`. The requests that take it up
    /// are then told that another one waits.
    fn is_full(&mut self, streams: &mut Slab<Http2Stream>, lane_bytes: usize) -> bool {
        let mut bytes = 0;
        self.admitted.retain(|handle| {
            let reserved = undelivered_reservation(*handle, streams);
            bytes += reserved.unwrap_or(0);
            reserved.is_some()
        });
        let is_full = bytes > lane_bytes / 4 || self.admitted.len() >= UNDELIVERED_MAX;
        if is_full {
            for handle in &self.admitted {
                let stream = streams.get_mut(handle.slot);
                if let Some(upload) = stream.and_then(|it| it.request.upload.as_mut()) {
                    upload.set_awaited();
                }
            }
        }
        is_full
    }
}

fn undelivered_reservation(handle: StreamHandle, streams: &Slab<Http2Stream>) -> Option<usize> {
    streams.get(handle.slot).filter(|it| it.id == handle.id)?.request.undelivered_reservation()
}

/// Whether the stream has a reservation for which bytes are still to come.
fn is_arriving(handle: StreamHandle, streams: &Slab<Http2Stream>) -> bool {
    undelivered_reservation(handle, streams).is_some()
        && streams.get(handle.slot).is_some_and(|it| !it.request.ended)
}

fn lane_of(bytes: usize) -> usize {
    usize::from(bytes > SMALL_UPLOAD_BYTES_MAX)
}

impl Uploads {
    pub(super) fn new() -> Self {
        Self {
            initial_window_bytes: STREAM_WINDOW_BYTES,
            admitted_bytes: 0,
            lanes: Default::default(),
            has_waiting: false,
            unreported_bytes: 0,
        }
    }

    #[inline]
    pub(super) fn has_waiting(&self) -> bool {
        self.has_waiting
    }

    #[cfg(test)]
    pub(super) fn queued(&self) -> usize {
        self.lanes.iter().map(|lane| lane.queue.len()).sum()
    }

    fn admitted(&self) -> impl Iterator<Item = StreamHandle> {
        self.lanes.iter().flat_map(|lane| &lane.admitted).copied()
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

    /// Counts received bytes of any body as progress of all requests that are arriving.
    #[inline]
    pub(super) fn record_received(&mut self, bytes: usize) {
        self.uploads.unreported_bytes += bytes;
        if self.uploads.unreported_bytes >= Upload::PROGRESS_BYTES {
            self.report_progress();
        }
    }

    #[cold]
    fn report_progress(&mut self) {
        self.uploads.unreported_bytes = 0;
        for handle in self.uploads.admitted() {
            if is_arriving(handle, &self.streams)
                && let Some(stream) = self.streams.get_mut(handle.slot)
                && let Some(upload) = &stream.request.upload
            {
                upload.set_complete(false);
                stream.idle_ticks = 0;
            }
        }
    }

    fn unreserved_bytes(&self) -> usize {
        self.bodies_bytes - self.uploads.admitted_bytes
    }

    /// Opens the connection's window by `increment`. A lowered initial window is sent first, so a
    /// client that goes on to send too much has ignored it.
    pub(super) fn reopen_connection_window(&mut self, increment: u32) -> Result<(), Http2Failure> {
        self.adjust_initial_window();
        let bytes_max =
            4 * self.bounds.connection_window_bytes + 2 * LOWERED_WINDOW_BYTES * self.streams.len();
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
        let pressure = self.bounds.allowance.pressure;
        let bytes_max = self.bounds.connection_window_bytes;
        if self.uploads.initial_window_bytes == STREAM_WINDOW_BYTES {
            if pressure == MemoryPressure::Severe || self.unreserved_bytes() > bytes_max {
                self.set_initial_window(LOWERED_WINDOW_BYTES);
            }
        } else if pressure == MemoryPressure::Low && self.unreserved_bytes() <= bytes_max / 2 {
            // Streams that still wait would fill the restored window at once.
            if !self.uploads.has_waiting {
                self.set_initial_window(STREAM_WINDOW_BYTES);
            }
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
        let buffer_bytes_max = match request.admission {
            // Some clients need an open window even for the empty frame that ends the request.
            Admission::Admitted(bytes) => bytes + 1,
            Admission::Waiting(_) => return,
            Admission::NotNeeded => {
                match request.needed_bytes(initial_bytes, self.bounds.message_bytes_max) {
                    Some(bytes) => return self.queue_upload(slot, bytes),
                    None => initial_bytes,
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

    pub(super) fn queue_upload(&mut self, slot: usize, bytes: usize) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        stream.request.admission = Admission::Waiting(bytes);
        // A request stream may still be queued for an earlier message, which arrived without waiting.
        if let Some(is_queued) = stream.request.is_queued.get_mut(lane_of(bytes))
            && !std::mem::replace(is_queued, true)
            && let Some(lane) = self.uploads.lanes.get_mut(lane_of(bytes))
        {
            lane.queue.push(End::Back, slot, &self.streams);
        }
        self.uploads.has_waiting = true;
    }

    /// Opens the windows of the streams that are admitted now. Returns early with the slot of one
    /// whose request had already arrived, and is complete with its admission.
    pub(super) fn poll_uploads(&mut self, context: &Context<'_>) -> Option<usize> {
        for lane in 0..self.uploads.lanes.len() {
            while let Some(slot) = self.poll_lane(lane, context) {
                let request = &mut self.streams.get_mut(slot)?.request;
                self.uploads.admitted_bytes += request.buffered_bytes();
                if request.ended && request.streamed_body.is_none() {
                    request.complete_upload();
                    return Some(slot);
                }
                self.update_receive_window(slot);
            }
        }
        self.uploads.has_waiting = self.uploads.lanes.iter().any(|lane| lane.asking.is_some());
        None
    }

    /// Admits the lane's next stream, if its turn has come.
    fn poll_lane(&mut self, index: usize, context: &Context<'_>) -> Option<usize> {
        let lane = self.uploads.lanes.get_mut(index)?;
        let lane_bytes = *self.memory.upload_lane_bytes().get(index)?;
        loop {
            let slot = match lane.asking.take().filter(|it| it.is_current(&self.streams)) {
                Some(handle) => handle.slot,
                None => {
                    let end = if lane.takes_newest { End::Back } else { End::Front };
                    let slot = lane.queue.pop(end, &self.streams)?;
                    lane.takes_newest = !lane.takes_newest;
                    *self.streams.get_mut(slot)?.request.is_queued.get_mut(index)? = false;
                    slot
                }
            };
            let stream = self.streams.get(slot)?;
            let handle = StreamHandle { slot, id: stream.id };
            let bytes = match stream.request.admission {
                Admission::Waiting(bytes) if lane_of(bytes) == index => bytes,
                // The stream has ended or got its message meanwhile.
                _ => continue,
            };
            if lane.is_full(&mut self.streams, lane_bytes) {
                lane.asking = Some(handle);
                return None;
            }
            let stream = self.streams.get_mut(slot)?;
            let upload =
                stream.request.upload.get_or_insert_with(|| Upload::reserve(&self.memory, bytes));
            if upload.poll_admitted(context) == Poll::Pending {
                lane.asking = Some(handle);
                return None;
            }
            stream.request.admission = Admission::Admitted(bytes);
            lane.admitted.push(handle);
            return Some(slot);
        }
    }

    /// Gives up a stream's reservation, or its place in the queue.
    pub(super) fn end_upload(&mut self, slot: usize) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        let request = &mut stream.request;
        if request.is_admitted() {
            self.uploads.admitted_bytes -= request.buffered_bytes();
        }
        request.admission = Admission::NotNeeded;
        request.upload = None;
    }

    /// Whether the connection must leave its socket unread, because even the bytes that flow control
    /// allows are too many. It reads on when one of its requests is admitted, when the service has
    /// taken enough of them, or when the pressure falls.
    #[inline]
    pub(super) fn must_pause_for_uploads(&self) -> bool {
        self.unreserved_bytes() + self.incoming.partial_frame_bytes()
            > self.bounds.allowance.share_bytes
            && !self.uploads.admitted().any(|handle| is_arriving(handle, &self.streams))
    }
}

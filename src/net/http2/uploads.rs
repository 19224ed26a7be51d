//! The receive windows of a [`Session`], through which large requests wait for memory.
//!
//! A stream's initial window is small. A message that exceeds it asks for an [`Upload`], and gets a
//! window for all of its bytes once that is admitted.
//!
//! The connection's window always opens again. Holding it back would deadlock, because the client
//! chooses on which streams to spend it. So the initial windows of many streams can add up, and the
//! server then lowers the initial window until only tiny requests arrive without a reservation.

#![deny(clippy::indexing_slicing)]

use std::task::{Context, Poll};

use urd_proto::http2::frame::{ErrorCode, WHOLE_CONNECTION, WINDOW_DEFAULT, flag, kind, setting};
use urd_rpc::fair::{MemoryPressure, SMALL_UPLOAD_BYTES_MAX, Upload};

use super::failure::Http2Failure;
use super::queue::{End, StreamQueue};
use super::session::Session;
use super::stream::{Admission, StreamHandle};

/// The initial window of a stream, which is HTTP/2's default.
pub(super) const STREAM_WINDOW_BYTES: usize = WINDOW_DEFAULT as usize;
/// The lowered initial window. Most reads, lease renewals and small writes fit into it.
pub(super) const LOWERED_WINDOW_BYTES: usize = 1024;

#[derive(Debug)]
pub(super) struct Uploads {
    /// The server's current SETTINGS_INITIAL_WINDOW_SIZE.
    initial_window_bytes: usize,
    /// The part of `Session::bodies_bytes` that is covered by reservations.
    pub(super) admitted_bytes: usize,
    /// Small and large messages wait separately, as they do for their admission.
    lanes: [Lane; 2],
    /// Whether any lane may have a stream.
    has_waiting: bool,
}

/// Only one stream of a lane asks for admission at a time, so that connections take turns.
#[derive(Debug, Default)]
struct Lane {
    queue: StreamQueue,
    asking: Option<StreamHandle>,
    /// The oldest and the newest stream ask in turn, so that a crowd of stalled streams does not delay
    /// a new one for long.
    takes_newest: bool,
}

impl Uploads {
    pub(super) fn new() -> Self {
        Self {
            initial_window_bytes: STREAM_WINDOW_BYTES,
            admitted_bytes: 0,
            lanes: Default::default(),
            has_waiting: false,
        }
    }

    #[inline]
    pub(super) fn has_waiting(&self) -> bool {
        self.has_waiting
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
        let [small, large] = &mut self.uploads.lanes;
        let lane = if bytes > SMALL_UPLOAD_BYTES_MAX { large } else { small };
        lane.queue.push(End::Back, slot, &self.streams);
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
                    return Some(slot);
                }
                self.update_receive_window(slot);
            }
        }
        self.uploads.has_waiting = self.uploads.lanes.iter().any(|lane| lane.asking.is_some());
        None
    }

    /// Admits the lane's next stream, if its turn has come.
    fn poll_lane(&mut self, lane: usize, context: &Context<'_>) -> Option<usize> {
        let lane = self.uploads.lanes.get_mut(lane)?;
        loop {
            let slot = match lane.asking.take().filter(|it| it.is_current(&self.streams)) {
                Some(handle) => handle.slot,
                None => {
                    let end = if lane.takes_newest { End::Back } else { End::Front };
                    let slot = lane.queue.pop(end, &self.streams)?;
                    lane.takes_newest = !lane.takes_newest;
                    slot
                }
            };
            let stream = self.streams.get_mut(slot)?;
            // The stream may have ended or got its message meanwhile.
            let Admission::Waiting(bytes) = stream.request.admission else { continue };
            let upload =
                stream.request.upload.get_or_insert_with(|| Upload::reserve(&self.memory, bytes));
            if upload.poll_admitted(context) == Poll::Pending {
                lane.asking = Some(StreamHandle { slot, id: stream.id });
                return None;
            }
            stream.request.admission = Admission::Admitted(bytes);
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
    /// allows are too many. It reads on when one of its requests is admitted.
    pub(super) fn must_pause_for_uploads(&self) -> bool {
        let is_arriving = |slot: &usize| {
            self.streams.get(*slot).is_some_and(|it| it.request.is_admitted() && !it.request.ended)
        };
        self.uploads.has_waiting
            && self.unreserved_bytes() > self.bounds.allowance.share_bytes
            && !self.open_streams.values().any(is_arriving)
    }
}

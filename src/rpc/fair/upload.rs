//! A connection's handles for the [admission](super::reservations) of large requests.

use std::sync::Arc;
use std::task::{Context, Poll};

use urd_base::error::Unavailable;

use super::memory::{HeldMemory, MemoryBudget, MemoryPressure};
use super::reservations::{SMALL_UPLOAD_BYTES_MAX, Stage, Ticket};
use crate::status::Status;

/// Bytes of a message that may arrive without a reservation under memory pressure.
const UNRESERVED_BYTES_UNDER_PRESSURE: usize = 8 * 1024;

/// The client has stopped sending a request, whose memory other requests wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stalled;

impl From<Stalled> for Status {
    fn from(_: Stalled) -> Self {
        Unavailable::TooManyRequests.into()
    }
}

/// A request's reservation of memory, or its place in the queue for one. Dropping it admits the
/// next request.
#[derive(Debug)]
pub struct Upload {
    memory: Arc<MemoryBudget>,
    ticket: Ticket,
    unreported_bytes: usize,
    is_awaited: bool,
}

impl Upload {
    /// Fewer bytes do not count as progress, so that a trickle cannot hold a reservation.
    pub const PROGRESS_BYTES: usize = 32 * 1024;

    pub fn reserve(memory: &Arc<MemoryBudget>, bytes: usize) -> Self {
        let ticket = memory.admission().enter(bytes, memory.budget());
        Self { memory: Arc::clone(memory), ticket, unreported_bytes: 0, is_awaited: false }
    }

    /// Ready once the client may send the request. The task is also woken if it stalls later.
    pub fn poll_admitted(&self, context: &Context<'_>) -> Poll<Result<(), Stalled>> {
        match self.memory.admission().stage(self.ticket, Some(context.waker())) {
            Stage::Waiting => Poll::Pending,
            Stage::Arriving | Stage::Complete => Poll::Ready(Ok(())),
            Stage::Stalled | Stage::Revoked => Poll::Ready(Err(Stalled)),
        }
    }

    pub fn has_stalled(&self) -> bool {
        matches!(self.memory.admission().stage(self.ticket, None), Stage::Stalled | Stage::Revoked)
    }

    pub fn record_received(&mut self, bytes: usize) {
        self.unreported_bytes += bytes;
        if self.unreported_bytes >= Self::PROGRESS_BYTES {
            self.unreported_bytes = 0;
            self.set_complete(false);
        }
    }

    /// Lets the request stall even while its lane has room, because it holds back others of its
    /// connection.
    pub fn set_awaited(&mut self) {
        if !std::mem::replace(&mut self.is_awaited, true) {
            self.memory.admission().set_awaited(self.ticket);
        }
    }

    /// A complete request waits for the server, and cannot stall.
    pub fn set_complete(&self, is_complete: bool) {
        let stage = if is_complete { Stage::Complete } else { Stage::Arriving };
        self.memory.admission().advance(self.ticket, stage);
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.memory.admission().leave(self.ticket, self.memory.budget());
    }
}

/// The memory of a message that arrives on a byte stream, where the reader applies backpressure by
/// not reading. Only a large message needs a reservation.
#[derive(Debug)]
pub struct Arrival {
    memory: Arc<MemoryBudget>,
    bytes: usize,
    charge: HeldMemory,
    upload: Option<Upload>,
}

impl Arrival {
    pub fn new(memory: &Arc<MemoryBudget>) -> Self {
        let charge = HeldMemory::new(Arc::clone(memory));
        Self { memory: Arc::clone(memory), bytes: 0, charge, upload: None }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn upload(&self) -> Option<&Upload> {
        self.upload.as_ref()
    }

    /// Sets how much of the message is in memory.
    pub fn set_bytes(&mut self, bytes: usize) {
        if let Some(upload) = &mut self.upload {
            upload.record_received(bytes.saturating_sub(self.bytes));
        }
        self.bytes = bytes;
        self.charge.set(bytes);
    }

    /// Ready when more of the message may be read. Its size is between `bytes_min` and `bytes_max`.
    pub fn poll_room(
        &mut self,
        context: &Context<'_>,
        bytes_min: usize,
        bytes_max: usize,
    ) -> Poll<Result<(), Stalled>> {
        let unreserved_bytes_max = match self.memory.pressure() {
            MemoryPressure::Low => SMALL_UPLOAD_BYTES_MAX,
            _ => UNRESERVED_BYTES_UNDER_PRESSURE,
        };
        if self.upload.is_none() && self.bytes.max(bytes_min) <= unreserved_bytes_max {
            return Poll::Ready(Ok(()));
        }
        let upload = self.upload.get_or_insert_with(|| Upload::reserve(&self.memory, bytes_max));
        upload.poll_admitted(context)
    }

    /// Counts the refusal of a message that has stalled.
    pub fn count_refused(&self) {
        self.memory.count_refused();
    }

    /// Ends the message, and returns its reservation.
    pub fn finish(&mut self) -> Option<Upload> {
        self.set_bytes(0);
        self.upload.take()
    }
}

//! The memory of a request, which is granted before the request may arrive.
//!
//! A reservation is for the whole request, and lasts until its response begins. So a request never
//! waits for memory halfway, and any number of interleaved requests complete.

use std::task::{Context, Poll};

use urd_memory::{Account, Grant, Kind};

/// A request up to this size is part of the state of its call, and needs no reservation.
pub const SMALL_REQUEST_BYTES: usize = 1024;
/// A message of unknown size may grow to this size in its connection's buffers.
pub const BUFFERED_BYTES_MAX: usize = 64 * 1024;
/// Such a message grows only while there are buffers for a read of this size.
const READ_BYTES: usize = 8 * 1024;

/// Twice the request's size, because most are copied once, for example into a batch for raft. The
/// largest request that the configuration allows must pass at any memory limit.
pub fn reservation_bytes(account: &Account, request_bytes: usize) -> usize {
    (2 * request_bytes).min(account.pool().grant_bytes_max(Kind::Requests) / 16 * 15)
}

#[inline]
#[must_use]
pub fn try_reserve(reservation: &mut Grant, request_bytes: usize) -> bool {
    reservation.try_resize(reservation_bytes(reservation.account(), request_bytes))
}

pub fn poll_reserve(reservation: &mut Grant, context: &Context<'_>, bytes: usize) -> Poll<()> {
    let bytes = reservation_bytes(reservation.account(), bytes);
    reservation.poll_resize(context, bytes).map(drop)
}

/// A Lock, Campaign or Observe may wait for ever, so it exchanges its reservation for this much
/// lasting memory: the copies of its name, its task, and the watch that it opens.
pub const fn long_wait_bytes(request_bytes: usize) -> usize {
    6 * request_bytes + 8 * 1024
}

/// The memory of a message that arrives on a byte stream, where the reader applies backpressure by
/// not reading.
#[derive(Debug)]
pub struct Arrival {
    bytes: usize,
    /// Covers `bytes` while there is no reservation.
    buffer: Grant,
    reservation: Grant,
    /// The message waits for memory or for the service, and not for the client.
    waits_for_server: bool,
    is_counted_as_incomplete: bool,
}

impl Arrival {
    pub fn new(account: &Account) -> Self {
        Self {
            bytes: 0,
            buffer: account.grant(Kind::Buffers),
            reservation: account.grant(Kind::Requests),
            waits_for_server: false,
            is_counted_as_incomplete: false,
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_reserved(&self) -> bool {
        self.reservation.bytes() > 0
    }

    /// Sets how much of the message is in memory.
    pub fn set_bytes(&mut self, bytes: usize) {
        self.bytes = bytes;
        let is_buffered = !self.is_reserved() && bytes > SMALL_REQUEST_BYTES;
        self.buffer.cover(if is_buffered { bytes } else { 0 });
        let is_incomplete = !self.waits_for_server && (is_buffered || self.is_reserved());
        if std::mem::replace(&mut self.is_counted_as_incomplete, is_incomplete) != is_incomplete {
            self.buffer.account().count_incomplete_message(is_incomplete);
        }
    }

    /// Ready when more of the message may be read. Its size is between `bytes_min` and `bytes_max`.
    pub fn poll_room(
        &mut self,
        context: &Context<'_>,
        bytes_min: usize,
        bytes_max: usize,
    ) -> Poll<()> {
        let may_buffer = || {
            self.bytes <= SMALL_REQUEST_BYTES
                || self.bytes <= BUFFERED_BYTES_MAX
                    && self.buffer.account().available(Kind::Buffers) >= READ_BYTES
        };
        if self.is_reserved()
            || !self.waits_for_server && bytes_min <= SMALL_REQUEST_BYTES && may_buffer()
        {
            return Poll::Ready(());
        }
        let room = poll_reserve(&mut self.reservation, context, bytes_max);
        self.set_waits_for_server(room.is_pending());
        room
    }

    /// While the service has the message, its client does not count as stalled.
    pub fn set_waits_for_server(&mut self, waits: bool) {
        self.waits_for_server = waits;
        self.set_bytes(self.bytes);
    }

    /// Frees the message's memory, and begins the next one.
    pub fn finish(&mut self) {
        self.reservation.stop_waiting();
        self.reservation.shrink_to(0);
        self.waits_for_server = false;
        self.set_bytes(0);
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        self.finish();
    }
}

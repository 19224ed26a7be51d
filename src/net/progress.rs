//! Whether a client makes progress, for the [reaper](urd_memory::reaper).
//!
//! A full socket takes more only after much of its buffer is sent. So the progress of a response is
//! what the client has received, which the kernel is asked for once a tick.

use std::cell::Cell;

/// Fewer bytes of a request are no progress, so that a trickle cannot hold a reservation.
pub(super) const PROGRESS_BYTES: usize = 4096;

/// Positions in the bytes that a connection sends.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delivery {
    /// The socket has taken this many.
    pub(super) written: u64,
    /// The client has received this many.
    pub(super) delivered: u64,
    /// The socket takes no more for now.
    pub(super) is_blocked: bool,
}

/// The progress of a connection as a whole.
#[derive(Debug, Default)]
pub(super) struct Progress {
    delivered: Cell<u64>,
    ticks_without_delivery: Cell<u32>,
    received_bytes: Cell<usize>,
    ticks_without_input: Cell<u32>,
}

impl Progress {
    #[inline]
    pub(super) fn record_received(&self, bytes: usize) {
        self.received_bytes.set(self.received_bytes.get().saturating_add(bytes));
    }

    /// `awaits_input` says that a part of a message takes memory, and that the server is reading.
    /// `is_in_jam` says that the connection holds memory in a [jammed](urd_memory::Pool::is_jammed) pool.
    pub(super) fn tick(&self, delivery: Delivery, awaits_input: bool, is_in_jam: bool) {
        let count =
            |ticks: &Cell<u32>, is_idle| ticks.set(if is_idle { ticks.get() + 1 } else { 0 });
        let awaits_delivery = delivery.is_blocked || delivery.delivered < delivery.written;
        let has_delivered = self.delivered.replace(delivery.delivered) != delivery.delivered;
        count(&self.ticks_without_delivery, awaits_delivery && !has_delivered);
        let is_silent = (awaits_input || is_in_jam && !has_delivered)
            && self.received_bytes.get() < PROGRESS_BYTES;
        count(&self.ticks_without_input, is_silent);
        if !is_silent {
            self.received_bytes.set(0);
        }
    }

    pub(super) fn idle_ticks(&self) -> u32 {
        self.ticks_without_delivery.get().max(self.ticks_without_input.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_socket_is_no_stall_while_the_client_receives() {
        let progress = Progress::default();
        let idle_ticks = [1, 2, 3, 3, 3, 4].map(|delivered| {
            progress.tick(Delivery { written: 1 << 20, delivered, is_blocked: true }, false, true);
            progress.idle_ticks()
        });
        assert_eq!(idle_ticks, [0, 0, 0, 1, 2, 0]);
    }

    #[test]
    fn a_connection_that_waits_for_memory_stalls_only_in_a_jam() {
        let progress = Progress::default();
        let idle_ticks = [false, true, true, false].map(|is_in_jam| {
            progress.tick(Delivery::default(), false, is_in_jam);
            progress.idle_ticks()
        });
        assert_eq!(idle_ticks, [0, 1, 2, 0]);
    }

    #[test]
    fn a_trickle_is_no_progress_until_it_adds_up() {
        let progress = Progress::default();
        let idle_ticks = [(); 5].map(|()| {
            progress.record_received(PROGRESS_BYTES / 4);
            progress.tick(Delivery::default(), true, false);
            progress.idle_ticks()
        });
        assert_eq!(idle_ticks, [1, 2, 3, 0, 1]);
    }
}

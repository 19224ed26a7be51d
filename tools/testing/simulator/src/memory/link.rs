//! The flow control of one call. What exceeds the client's window stays in the member's memory.

use std::sync::Arc;

use fastrand::Rng;
use urd_memory::reaper::STALL_TICKS;
use urd_memory::{Account, Grant, Kind, Pool};

/// A connection with more buffers is congested.
const CONGESTED_BYTES: usize = 16 << 10;
const WINDOW_BYTES_MAX: usize = 1 << 30;

/// The buffers that a connection or a shard always gets.
pub(super) const FLOOR_BYTES: usize = 4096;

/// The account of a new connection.
pub(crate) fn connect(pool: &Arc<Pool>) -> Account {
    Account::new(pool, FLOOR_BYTES)
}

/// How a client reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    Fast,
    /// It takes twice as much each time, so that it finishes before its deadline.
    Accelerating,
    /// It takes a little in most ticks, and never pauses long enough to count as stalled.
    Slow,
    /// It takes nothing after its first window.
    Stalled,
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) pace: Pace,
    connection: Account,
    window_bytes: usize,
    /// The bytes that the client can take now.
    free_bytes: usize,
    unread_bytes: usize,
    unread: Grant,
    idle_ticks: u32,
    /// Whether spare memory is used for responses that exceed the window.
    uses_spare: bool,
    rng: Rng,
}

impl Link {
    pub(super) fn new(connection: &Account, pace: Pace, mut rng: Rng) -> Self {
        let window_bytes = if pace == Pace::Fast { WINDOW_BYTES_MAX } else { 1 << rng.u32(7..14) };
        Self {
            pace,
            connection: connection.clone(),
            window_bytes,
            free_bytes: window_bytes,
            unread_bytes: 0,
            unread: connection.for_call().grant(Kind::Buffers),
            idle_ticks: 0,
            uses_spare: rng.u32(0..3) == 0,
            rng,
        }
    }

    pub(crate) fn account(&self) -> &Account {
        self.unread.account()
    }

    pub(crate) fn free_bytes(&self) -> usize {
        self.free_bytes
    }

    pub(crate) fn room(&self) -> usize {
        self.free_bytes + if self.uses_spare { self.connection.spare() } else { 0 }
    }

    pub(crate) fn is_congested(&self) -> bool {
        self.connection.held()[Kind::Buffers] > CONGESTED_BYTES
    }

    pub(crate) fn send(&mut self, bytes: usize) {
        self.unread_bytes += bytes;
        let taken_bytes = self.unread_bytes.min(self.free_bytes);
        self.free_bytes -= taken_bytes;
        self.unread_bytes -= taken_bytes;
        self.unread.cover(self.unread_bytes);
    }

    pub(crate) fn discard_unread(&mut self) {
        self.unread_bytes = 0;
        self.unread.shrink_to(0);
    }

    /// Lets the client read. Returns for how many ticks it has left its window closed. Slow clients
    /// speed up after the time with faults, which keeps the run short.
    pub(super) fn tick(&mut self, is_busy: bool) -> u32 {
        let pauses = self.idle_ticks + 1 < STALL_TICKS && self.rng.u32(0..3) == 0;
        if self.pace == Pace::Stalled || pauses {
            self.idle_ticks += u32::from(self.free_bytes == 0);
            return self.idle_ticks;
        }
        if self.pace == Pace::Accelerating || !is_busy {
            self.window_bytes = WINDOW_BYTES_MAX.min(2 * self.window_bytes);
        }
        (self.free_bytes, self.idle_ticks) = (self.window_bytes, 0);
        self.send(0);
        0
    }
}

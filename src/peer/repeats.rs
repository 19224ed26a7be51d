//! Keeps raft's retransmissions from flooding a narrow link.
//!
//! While raft probes a follower, it repeats its append after every heartbeat. If that append takes
//! longer than a heartbeat to cross the link, the copies pile up faster than they drain. A
//! connection loses nothing, so a copy is useless until the original has arrived.

use std::cell::Cell;

use raft::eraftpb::{Message, MessageType};

use super::queue::estimated_bytes;

/// Smaller appends are always sent, because their copies cost little.
const LARGE_APPEND_BYTES: usize = 4096;

/// The last large append on one connection, until the pong of a later ping shows that it has
/// arrived.
#[derive(Default)]
pub(super) struct RepeatFilter {
    /// The append's term and index.
    in_flight: Cell<Option<(u64, u64)>>,
    /// When it was sent, on the clock of the pings.
    sent_at: Cell<u64>,
}

impl RepeatFilter {
    pub(super) fn should_send(&self, message: &Message, now: impl FnOnce() -> u64) -> bool {
        if message.get_msg_type() != MessageType::MsgAppend {
            return true;
        }
        if estimated_bytes(message) < LARGE_APPEND_BYTES {
            // An earlier append means that the follower has rejected the large one, which will be
            // needed again.
            self.in_flight.update(|append| append.filter(|(_, index)| *index <= message.index));
            return true;
        }
        let append = Some((message.term, message.index));
        let is_new = self.in_flight.replace(append) != append;
        if is_new {
            self.sent_at.set(now());
        }
        is_new
    }

    pub(super) fn record_pong(&self, ping_sent_at: u64) {
        if ping_sent_at > self.sent_at.get() {
            self.in_flight.set(None);
        }
    }
}

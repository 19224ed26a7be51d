//! The state of a connection's acknowledgements of pings, which `held_acks` delays.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// How long an HTTP/2 PING acknowledgement is delayed, so that it can be sent together with a response. The actual delay may be
/// twice as long.
pub(super) const ACK_DELAY: Duration = Duration::from_millis(1);

/// The acknowledgements of pings that a connection holds back.
#[derive(Default)]
pub(super) struct Acks {
    /// Since when the connection's oldest unsent HTTP/2 PING acknowledgement is delayed. `None` if there is none.
    pub(super) held_since: Cell<Option<Instant>>,
    /// The connection is in [`HeldAcks`](super::held_acks::HeldAcks), whose timer wakes it to send delayed PING acknowledgements.
    pub(super) is_listed_for_wakeup: Cell<bool>,
}

impl Acks {
    /// Records that the connection has sent all its frames, including any delayed HTTP/2 PING acknowledgement.
    pub(super) fn record_sent(&self) {
        self.held_since.set(None);
    }

    pub(super) fn are_held(&self) -> bool {
        self.held_since.get().is_some()
    }

    pub(super) fn are_overdue(&self, now: Instant) -> bool {
        self.held_since.get().is_some_and(|since| now.duration_since(since) >= ACK_DELAY)
    }
}

//! The state of a connection's acknowledgements of pings, which `held_acks` delays.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// An acknowledgement waits for so long, and at most twice as long.
pub(super) const HOLD: Duration = Duration::from_millis(1);

/// A connection's acknowledgements.
#[derive(Default)]
pub(super) struct Acks {
    /// Since when the oldest one waits.
    pub(super) since: Cell<Option<Instant>>,
    /// The connection is in [`HeldAcks`](super::held_acks::HeldAcks).
    pub(super) is_listed: Cell<bool>,
}

impl Acks {
    /// The connection has sent all its frames.
    pub(super) fn sent(&self) {
        self.since.set(None);
    }

    pub(super) fn are_held(&self) -> bool {
        self.since.get().is_some()
    }

    pub(super) fn are_overdue(&self, now: Instant) -> bool {
        self.since.get().is_some_and(|since| now.duration_since(since) >= HOLD)
    }
}

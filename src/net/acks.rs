//! How long a connection has held back the acknowledgement of a ping. `held_acks` has the reason,
//! and advances this state.

use std::cell::Cell;

/// The age of a held acknowledgement, in ticks of [`HeldAcks`](super::held_acks::HeldAcks).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AckAge {
    /// It waits, even if other frames are sent.
    New,
    /// It is sent with the next other frame.
    Due,
    /// It is sent at once.
    Overdue,
}

/// The state of the acknowledgement that a connection holds back.
#[derive(Default)]
pub(super) struct Acks {
    /// `None` if the connection holds none.
    pub(super) age: Cell<Option<AckAge>>,
    /// Whether the connection is in the list of [`HeldAcks`](super::held_acks::HeldAcks).
    pub(super) is_listed: Cell<bool>,
}

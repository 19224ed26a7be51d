//! Whether a peer is there and how well it works, as its control connections show.

use std::cell::Cell;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use urd_member::condition::Condition;

#[derive(Default)]
pub(super) struct Liveness {
    /// When the current control connection to the peer was made. `None` while there is none.
    pub(super) outgoing_since: Cell<Option<Instant>>,
    /// Since when there has been a control connection from the peer. `None` while there is none.
    incoming_since: Cell<Option<Instant>>,
    /// The number of these connections. A new one may arrive before the end of the former is
    /// noticed.
    incoming_connections: Cell<usize>,
    /// The control connection to the peer has ended, none of its addresses has accepted another,
    /// and it has made none since.
    pub(super) is_gone: Cell<bool>,
    /// Notified when the peer connects, so that this member does not wait out its pause before it
    /// connects too.
    pub(super) peer_connected: Notify,
    /// The peer's last report on the current connection from it.
    pub(super) condition: Cell<Option<Condition>>,
    /// When the peer last confirmed on any connection that it receives.
    pub(super) last_pong: Cell<Option<Instant>>,
    round_trip: Cell<Option<Duration>>,
}

impl Liveness {
    /// Since when there are control connections both to and from the peer. `None` while either is
    /// missing.
    pub(super) fn connected_since(&self) -> Option<Instant> {
        Some(self.outgoing_since.get()?.max(self.incoming_since.get()?))
    }

    pub(super) fn record_outgoing_connection(&self, now: Instant) {
        let former = self.outgoing_since.replace(Some(now));
        debug_assert!(
            former.is_none(),
            "invariant: there is one control connection to a peer at a time"
        );
        self.is_gone.set(false);
    }

    pub(super) fn record_incoming_connection(&self, now: Instant) {
        self.incoming_connections.update(|count| count + 1);
        self.incoming_since.update(|since| since.or(Some(now)));
        self.is_gone.set(false);
        self.peer_connected.notify_waiters();
    }

    pub(super) fn record_end_of_incoming_connection(&self) {
        self.incoming_connections.update(|count| count - 1);
        if self.incoming_connections.get() == 0 {
            self.incoming_since.set(None);
            // The peer reports its health again on each new connection.
            self.condition.set(None);
        }
    }

    /// Records a pong that arrived `measured` after its ping. The estimate of the round trip falls
    /// at once and rises slowly: a pong that a busy or paused peer delays says little of the link.
    pub(super) fn record_round_trip(&self, measured: Duration) {
        let next_estimate =
            |estimate: Duration| measured.min(estimate + estimate / 8 + Duration::from_micros(100));
        self.round_trip.set(Some(self.round_trip.get().map_or(measured, next_estimate)));
    }

    /// The time since the last pong, or since the connection was made if that is less.
    pub(super) fn silence(&self, now: Instant) -> Duration {
        let last = self.last_pong.get().max(self.outgoing_since.get());
        last.map_or(Duration::MAX, |last| now - last)
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.round_trip.get().unwrap_or_default()
    }
}

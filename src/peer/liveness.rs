//! Whether a peer is there and how well it works, as its control connections show.

use std::cell::Cell;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use urd_member::condition::Condition;

#[derive(Default)]
pub(super) struct Liveness {
    /// When the current control connection to the peer was made. `None` while there is none.
    pub(super) outgoing_since: Cell<Option<Instant>>,
    /// When the current control connection from the peer was made. `None` while there is none.
    incoming_since: Cell<Option<Instant>>,
    /// The control connection to the peer has ended, none of its addresses has accepted another, and it has made none since.
    pub(super) is_gone: Cell<bool>,
    /// Notified when the peer connects, so that this member does not wait out its pause before it connects too.
    pub(super) peer_connected: Notify,
    /// The peer's last report on the current connection from it.
    pub(super) condition: Cell<Option<Condition>>,
    last_pong: Cell<Option<Instant>>,
    round_trip: Cell<Option<Duration>>,
}

impl Liveness {
    /// Since when there are control connections both to and from the peer. `None` while either is missing.
    pub(super) fn connected_since(&self) -> Option<Instant> {
        Some(self.outgoing_since.get()?.max(self.incoming_since.get()?))
    }

    /// Records that this member has made a control connection to the peer. The peer then no longer counts as gone.
    pub(super) fn record_outgoing_connection(&self) {
        let former = self.outgoing_since.replace(Some(Instant::now()));
        debug_assert!(
            former.is_none(),
            "invariant: there is one control connection to a peer at a time"
        );
        self.is_gone.set(false);
    }

    /// Runs `connection`, which serves a control connection from the peer, and records the peer as connected meanwhile.
    pub(super) async fn mark_connected_during<T>(&self, connection: impl Future<Output = T>) -> T {
        let since = Instant::now();
        self.incoming_since.set(Some(since));
        self.is_gone.set(false);
        // The peer reports its health again on each new connection.
        self.condition.set(None);
        // End this member's backoff, so that it dials the peer at once.
        self.peer_connected.notify_waiters();
        let ended = connection.await;
        // Mark the peer as disconnected only if no newer control connection has replaced the closed one.
        if self.incoming_since.get() == Some(since) {
            self.incoming_since.set(None);
        }
        ended
    }

    /// Records a pong that arrived `measured` after its ping. The estimate of the round trip falls at once and rises slowly: a
    /// pong that a busy or paused peer delays says little of the link.
    pub(super) fn record_pong(&self, measured: Duration) {
        self.last_pong.set(Some(Instant::now()));
        let next_estimate =
            |estimate: Duration| measured.min(estimate + estimate / 8 + Duration::from_micros(100));
        self.round_trip.set(Some(self.round_trip.get().map_or(measured, next_estimate)));
    }

    /// The time since the last pong, or since the connection was made if that is less.
    pub(super) fn silence(&self) -> Duration {
        let last = self.last_pong.get().max(self.outgoing_since.get());
        last.map_or(Duration::MAX, |last| last.elapsed())
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.round_trip.get().unwrap_or_default()
    }
}

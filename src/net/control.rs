//! The state and timeouts of one connection, shared by its task and the shard's clock task.
//!
//! Times are ticks of the shard's coarse clock; see [`Options::tick`].

use std::cell::{Cell, RefCell};
use std::task::{Context, Waker};
use std::time::Duration;

use urd_rpc::fair::MemoryPressure;

use super::acks::Acks;
use super::options::{Options, UNREAD_BYTES_MIN, UNREAD_TIMEOUT};

/// The stage of a connection's life, which selects its timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
    /// The connection is in its TLS handshake, or waits for the first bytes, which show the HTTP
    /// version.
    #[default]
    Handshake,
    /// The connection waits until the member admits clients. The client decides when to give up.
    Held,
    /// A held client has closed its sending side, so nothing would show that it has given up.
    HeldAfterEof,
    /// An HTTP/1.1 connection waits until its next request has arrived completely.
    Http1Idle,
    /// An HTTP/1.1 connection has a request that the server is responding to.
    Http1Busy,
    /// The connection uses HTTP/2. Its client may be idle as long as it answers pings.
    Http2,
    /// The server has ended the connection, and waits until the client closes its side.
    Linger,
}

/// How long the server reads on after it has ended a connection, so that the client receives the
/// reason before a reset.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Bounds the descriptors that abandoned probes take during a long startup.
const HELD_AFTER_EOF_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Control {
    waker: RefCell<Option<Waker>>,
    phase: Cell<ConnectionPhase>,
    phase_since: Cell<u64>,
    last_received_tick: Cell<u64>,
    /// The clock tick in which the socket's send buffer became full. `None` while the socket
    /// accepts bytes.
    blocked_since: Cell<Option<u64>>,
    /// The last tick in which the client read response bytes. `None` while few or no bytes wait for
    /// the client.
    unread_since: Cell<Option<u64>>,
    /// The clock tick at which the client was sent a keepalive ping. `None` if any bytes have
    /// arrived since.
    ping_sent_tick: Cell<Option<u64>>,

    /// The task has reached its per-poll limit, and is queued to be woken again.
    pub(super) has_yielded: Cell<bool>,
    pub(super) acks: Acks,
    /// The connection has access to the member's data.
    pub(super) is_admitted_client: Cell<bool>,

    /// Asks the connection's task to close at once. `must_drain` asks for a graceful shutdown, and
    /// `must_ping` for a keepalive ping.
    pub(super) must_close: Cell<bool>,
    pub(super) must_drain: Cell<bool>,
    pub(super) must_ping: Cell<bool>,
}

impl Control {
    pub(super) fn new(tick: u64) -> Self {
        Self {
            phase_since: Cell::new(tick),
            last_received_tick: Cell::new(tick),
            ..Self::default()
        }
    }

    /// Sets the task that [`Control::wake`] wakes. Every poll of a connection calls this first.
    #[inline]
    pub(super) fn register_waker(&self, context: &Context<'_>) {
        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            *waker = Some(context.waker().clone());
        }
    }

    pub(super) fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    pub(super) fn enter_phase(&self, phase: ConnectionPhase, tick: u64) {
        self.phase.set(phase);
        self.phase_since.set(tick);
    }

    /// Any received bytes restart the keepalive timeout.
    pub(super) fn record_received(&self, tick: u64) {
        self.last_received_tick.set(tick);
        self.ping_sent_tick.set(None);
    }

    /// Records that the socket is full, unless it was already. If it stays full for `send_timeout`,
    /// the connection is closed.
    pub(super) fn start_send_timeout(&self, tick: u64) {
        if self.blocked_since.get().is_none() {
            self.blocked_since.set(Some(tick));
        }
    }

    pub(super) fn stop_send_timeout(&self) {
        self.blocked_since.set(None);
    }

    /// Starts or stops the timeout for unread responses.
    pub(super) fn record_unread(&self, bytes: usize, tick: u64) {
        if bytes < UNREAD_BYTES_MIN {
            self.unread_since.set(None);
        } else if self.unread_since.get().is_none() {
            self.unread_since.set(Some(tick));
        }
    }

    /// Restarts the timeouts for unread responses and for idle HTTP/1.1, because the socket has
    /// taken bytes.
    pub(super) fn record_send_progress(&self, tick: u64) {
        if self.unread_since.get().is_some() {
            self.unread_since.set(Some(tick));
        }
        if self.phase.get() == ConnectionPhase::Http1Idle {
            self.phase_since.set(tick);
        }
    }

    /// Asks the connection's task to send a keepalive ping if one is due.
    pub(super) fn ping_if_silent(&self, options: &Options, tick: u64) {
        let is_enabled =
            !options.keepalive_interval.is_zero() && !options.keepalive_timeout.is_zero();
        let can_ping =
            self.phase.get() == ConnectionPhase::Http2 && self.ping_sent_tick.get().is_none();
        if is_enabled
            && can_ping
            && options.has_passed(options.keepalive_interval, self.last_received_tick.get(), tick)
        {
            self.ping_sent_tick.set(Some(tick));
            self.must_ping.set(true);
            self.wake();
        }
    }

    fn has_timed_out(&self, options: &Options, tick: u64) -> bool {
        let has_passed = |since: Option<u64>, limit| {
            since.is_some_and(|since| options.has_passed(limit, since, tick))
        };
        let phase_since = Some(self.phase_since.get());
        let is_phase_overdue = match self.phase.get() {
            ConnectionPhase::Handshake => has_passed(phase_since, options.handshake_timeout),
            ConnectionPhase::Http1Idle => has_passed(phase_since, options.http1_idle_timeout),
            ConnectionPhase::Linger => has_passed(phase_since, LINGER_TIMEOUT),
            ConnectionPhase::HeldAfterEof => has_passed(phase_since, HELD_AFTER_EOF_TIMEOUT),
            ConnectionPhase::Held | ConnectionPhase::Http1Busy => false,
            ConnectionPhase::Http2 => {
                has_passed(self.ping_sent_tick.get(), options.keepalive_timeout)
            }
        };
        // Unread responses hold memory, so under memory pressure a client that reads none of them
        // is disconnected.
        let holds_scarce_memory = has_passed(self.unread_since.get(), UNREAD_TIMEOUT)
            && options.memory.pressure() > MemoryPressure::Low;
        is_phase_overdue
            || holds_scarce_memory
            || has_passed(self.blocked_since.get(), options.send_timeout)
    }

    /// Asks the connection's task to close if one of its timeouts has passed at `tick`. Returns
    /// true the first time.
    pub(super) fn close_if_timed_out(&self, options: &Options, tick: u64) -> bool {
        if !self.has_timed_out(options, tick) || self.must_close.get() {
            return false;
        }
        self.must_close.set(true);
        self.wake();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keepalive_timeout_of_zero_keeps_a_silent_client() {
        for (seconds, is_closed) in [(0, false), (20, true)] {
            let keepalive_timeout = Duration::from_secs(seconds);
            let options = Options { keepalive_timeout, ..Options::default() };
            let control = Control::new(0);
            control.enter_phase(ConnectionPhase::Http2, 0);
            let day = options.ticks(Duration::from_hours(24));
            control.ping_if_silent(&options, day);
            assert!(!control.close_if_timed_out(&options, day));
            assert_eq!(control.close_if_timed_out(&options, 2 * day), is_closed);
        }
    }
}

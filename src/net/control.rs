//! The state and timeouts of one connection, shared by its task and the shard's clock task.
//!
//! Times are ticks of the shard's coarse clock; see [`Options::tick`].

use std::cell::{Cell, RefCell};
use std::task::{Context, Waker};
use std::time::Duration;

use urd_memory::Account;

use super::acks::Acks;
use super::options::Options;
use super::progress::Progress;

/// The stage of a connection's life, which selects its timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
    /// The connection waits for its first bytes, which show the HTTP version.
    #[default]
    New,
    TlsHandshake,
    /// The connection waits until the member admits clients. The client decides when to give up.
    Held,
    /// A held client has closed its sending side, so nothing would show that it has given up.
    HeldAfterEof,
    /// An HTTP/1.1 connection waits for the head of its next request.
    Http1Idle,
    /// An HTTP/1.1 connection waits for the rest of a request's body.
    Http1Body,
    /// An HTTP/1.1 connection has a request that the server is responding to.
    Http1Busy,
    WebSocket,
    /// The connection uses HTTP/2. Its client may be idle as long as it answers pings.
    Http2,
    /// The server has ended the connection, and waits until the client closes its side.
    Linger,
    /// Like `Linger`, for a client that reads only after it has sent its whole request.
    LingerWhileSending,
}

/// How long the server reads on after it has ended a connection, so that the client receives the
/// reason before a reset.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a client may go on sending a request that the server has refused.
const LINGER_WHILE_SENDING_TIMEOUT: Duration = Duration::from_secs(30);

/// Bounds the descriptors that abandoned probes take during a long startup.
const HELD_AFTER_EOF_TIMEOUT: Duration = Duration::from_secs(30);

/// Replaces [`Options::idle_time_min`] while memory is short, for a connection that has begun neither
/// TLS nor HTTP. Clients do so at once.
const UNUSED_TIME_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Control {
    waker: RefCell<Option<Waker>>,
    phase: Cell<ConnectionPhase>,
    phase_since: Cell<u64>,
    last_received_tick: Cell<u64>,
    /// The socket's send buffer is full.
    is_blocked: Cell<bool>,
    /// The last tick in which the connection began a phase, opened a stream or sent a response.
    last_used_tick: Cell<u64>,
    /// The clock tick at which the client was sent a keepalive ping. `None` if any bytes have
    /// arrived since.
    ping_sent_tick: Cell<Option<u64>>,

    /// The task has reached its per-poll limit, and is queued to be woken again.
    pub(super) has_yielded: Cell<bool>,
    pub(super) has_streams: Cell<bool>,
    pub(super) is_encrypted: Cell<bool>,
    /// The client's bytes stay in the socket, because a TLS record waits for memory.
    pub(super) is_paused: Cell<bool>,
    pub(super) account: Account,
    pub(super) progress: Progress,
    pub(super) acks: Acks,
    /// The connection has access to the member's data.
    pub(super) is_admitted_client: Cell<bool>,

    /// Asks the connection's task to close at once. `must_drain` asks for a graceful shutdown, and
    /// `must_ping` for a keepalive ping.
    pub(super) must_close: Cell<bool>,
    pub(super) must_drain: Cell<bool>,
    pub(super) must_ping: Cell<bool>,
    /// Asks the connection's task to check its client's progress.
    pub(super) must_sweep: Cell<bool>,
    /// The HTTP/2 streams that the reaper has chosen. The next sweep ends those that still stall.
    pub(super) reaped_streams: RefCell<Vec<u32>>,
}

impl Control {
    pub(super) fn new(tick: u64, account: Account) -> Self {
        Self {
            account,
            phase_since: Cell::new(tick),
            last_received_tick: Cell::new(tick),
            last_used_tick: Cell::new(tick),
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
        self.record_use(tick);
    }

    pub(super) fn phase(&self) -> ConnectionPhase {
        self.phase.get()
    }

    pub(super) fn record_use(&self, tick: u64) {
        self.last_used_tick.set(tick);
    }

    /// The tick since which the server has had nothing to do for the connection. `None` if it has a
    /// call in progress. Pings do not count as use.
    fn idle_since(&self) -> Option<u64> {
        match self.phase.get() {
            _ if self.must_close.get() || self.is_paused.get() => None,
            ConnectionPhase::Http2 if !self.has_streams.get() => Some(self.last_used_tick.get()),
            ConnectionPhase::New | ConnectionPhase::Http1Idle | ConnectionPhase::Http1Body => {
                Some(self.last_used_tick.get().max(self.last_received_tick.get()))
            }
            _ => None,
        }
    }

    /// `None` if the connection may not be closed to make room. Otherwise the lowest goes first.
    pub(super) fn eviction_rank(
        &self,
        options: &Options,
        lacks_memory: bool,
        tick: u64,
    ) -> Option<(bool, u64)> {
        let since = self.idle_since()?;
        let was_used = self.phase.get() != ConnectionPhase::New || self.is_encrypted.get();
        let time_min = if !was_used && lacks_memory {
            options.idle_time_min.min(UNUSED_TIME_MIN)
        } else {
            options.idle_time_min
        };
        options.has_passed(time_min, since, tick).then_some((was_used, since))
    }

    /// Closes an idle connection gracefully, or at once if that has been tried before.
    pub(super) fn evict(&self) {
        self.must_close.set(self.must_drain.replace(true));
        self.wake();
    }

    /// Any received bytes restart the keepalive timeout.
    pub(super) fn record_received(&self, tick: u64) {
        self.last_received_tick.set(tick);
        self.ping_sent_tick.set(None);
    }

    pub(super) fn record_blocked(&self) {
        self.is_blocked.set(true);
    }

    /// Whether the connection's task must end at once.
    #[inline]
    pub(super) fn is_ended(&self) -> bool {
        self.must_close.get() || self.account.is_overdrawn()
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked.get()
    }

    /// Records that the socket has taken bytes.
    pub(super) fn record_sent(&self, tick: u64) {
        self.is_blocked.set(false);
        if self.phase.get() == ConnectionPhase::Http1Idle {
            self.record_use(tick);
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
        match self.phase.get() {
            ConnectionPhase::TlsHandshake => has_passed(phase_since, options.handshake_timeout),
            ConnectionPhase::LingerWhileSending => {
                let active_at = self.phase_since.get().max(self.last_received_tick.get());
                has_passed(Some(active_at), LINGER_TIMEOUT)
                    || has_passed(phase_since, LINGER_WHILE_SENDING_TIMEOUT)
            }
            ConnectionPhase::Linger => has_passed(phase_since, LINGER_TIMEOUT),
            ConnectionPhase::HeldAfterEof => has_passed(phase_since, HELD_AFTER_EOF_TIMEOUT),
            ConnectionPhase::New
            | ConnectionPhase::Held
            | ConnectionPhase::Http1Idle
            | ConnectionPhase::Http1Body
            | ConnectionPhase::Http1Busy
            | ConnectionPhase::WebSocket => false,
            ConnectionPhase::Http2 => {
                has_passed(self.ping_sent_tick.get(), options.keepalive_timeout)
            }
        }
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
    fn idle_and_slow_clients_have_no_timeout() {
        use ConnectionPhase::{Http1Body, Http1Busy, Http1Idle, Http2, New, WebSocket};
        let options = Options::default();
        for phase in [New, Http1Idle, Http1Body, Http1Busy, WebSocket, Http2] {
            let control = Control::new(0, Account::default());
            control.enter_phase(phase, 0);
            control.record_blocked();
            let year = options.ticks(Duration::from_hours(24 * 365));
            assert!(!control.close_if_timed_out(&options, year), "{phase:?}");
        }
    }

    #[test]
    fn a_connection_that_was_never_used_is_evicted_sooner_and_first() {
        let options = Options::default();
        let (unused, used) =
            (Control::new(10, Account::default()), Control::new(0, Account::default()));
        used.enter_phase(ConnectionPhase::Http2, 0);
        let ranks = |tick| [&unused, &used].map(|it| it.eviction_rank(&options, true, tick));
        assert_eq!(ranks(11), [None, None]);
        assert!(matches!(ranks(12), [Some(_), None]));
        assert!(matches!(ranks(16), [Some(first), Some(second)] if first < second));
    }

    #[test]
    fn a_keepalive_timeout_of_zero_keeps_a_silent_client() {
        for (seconds, is_closed) in [(0, false), (20, true)] {
            let keepalive_timeout = Duration::from_secs(seconds);
            let options = Options { keepalive_timeout, ..Options::default() };
            let control = Control::new(0, Account::default());
            control.enter_phase(ConnectionPhase::Http2, 0);
            let day = options.ticks(Duration::from_hours(24));
            control.ping_if_silent(&options, day);
            assert!(!control.close_if_timed_out(&options, day));
            assert_eq!(control.close_if_timed_out(&options, 2 * day), is_closed);
        }
    }
}

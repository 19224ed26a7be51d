//! The connections of one shard: registry, timeouts, and shutdown.
//!
//! Each shard's clock task checks the timeouts of all connections once a tick, and wakes only those
//! that have something to do. An idle connection needs no timer and no poll. The same task expires
//! the deadlines of calls.
//!
//! An idle connection stays open, as in etcd, unless descriptors or memory are short.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use slab::Slab;
use tokio::sync::Mutex;
use urd_base::limits;
use urd_base::signal::Signal;
use urd_memory::reaper::{self, STALL_TICKS, Stall};
use urd_memory::{Account, Grant, Kind};
use urd_rpc::Scope;
use urd_rpc::slow::{SlowCall, SlowCalls};
use urd_runtime::{self as runtime, Timer};

use super::control::Control;
use super::deadline::{self, Deadlines};
use super::descriptors::{self, RETRY_PAUSE, Shortage};
use super::handshakes::Handshakes;
use super::held_acks::HeldAcks;
use super::options::{CONNECTION_BYTES, FLOOR_BYTES, HTTP1_BYTES, Options, TLS_BYTES};
use super::send_buffers::SendBuffers;
use super::statistics::{Statistics, increase};

/// How long a connection sleeps in [`Connections::continue_later`]. Even the shortest sleep lets
/// other tasks run and the executor check for I/O.
const YIELD_PAUSE: Duration = Duration::from_micros(1);
/// Most idle connections that a shard closes in one tick for their descriptors.
const EVICTIONS_PER_TICK: usize = 64;

/// The connections of one shard. Created on the shard's executor, and given to each
/// [`serve`](super::serve).
pub struct Connections {
    options: Options,
    statistics: Statistics,
    open_connections: RefCell<Slab<Rc<Control>>>,
    /// New connections wait for their memory in order, and only the first asks the pool.
    first_newcomer: Mutex<()>,
    deadlines: Deadlines<Expiry>,
    send_buffers: SendBuffers,
    /// Connections that one timer task wakes together.
    yielded: Rc<RefCell<Vec<Rc<Control>>>>,
    /// The stalls that connections have reported since the last tick.
    stalls: RefCell<Vec<Stall<Holder>>>,
    held_acks: Rc<HeldAcks>,
    slow_calls: RefCell<Option<Rc<SlowCalls>>>,
    handshakes: Rc<Handshakes>,
    clock: CoarseClock,
    intake: Cell<Intake>,
    gate: Cell<ClientGate>,
    connection_closed: Signal,
    /// Interrupts the sleep of the clock task.
    clock_wakeup: Rc<Signal>,
    /// When the clock task wakes by itself. `None` while nothing can time out.
    next_check: Cell<Option<Instant>>,
}

/// A connection, or the HTTP/2 stream with this id.
pub(super) type Holder = (Rc<Control>, Option<u32>);

/// The time as of the last timeout check.
struct CoarseClock {
    created_at: Instant,
    second: Cell<u64>,
    /// Rises by one after each [`Options::tick`], however late the check comes. Timeouts count ticks,
    /// so a client is not blamed for a time in which the server did not read its socket.
    tick: Cell<u64>,
    ticked_at: Cell<Instant>,
}

impl CoarseClock {
    fn new(now: Instant) -> Self {
        Self {
            created_at: now,
            second: Cell::new(0),
            tick: Cell::new(0),
            ticked_at: Cell::new(now),
        }
    }

    /// Returns the tick if a new one begins.
    fn advance(&self, now: Instant, interval: Duration) -> Option<u64> {
        self.second.set(now.duration_since(self.created_at).as_secs());
        self.until_tick(now, interval).is_zero().then(|| {
            self.ticked_at.set(now);
            self.tick.set(self.tick.get() + 1);
            self.tick.get()
        })
    }

    fn until_tick(&self, now: Instant, interval: Duration) -> Duration {
        interval.saturating_sub(now.duration_since(self.ticked_at.get()))
    }
}

/// How a shard treats connections to the addresses for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientGate {
    /// Connections wait, except for liveness probes and the console.
    Holding,
    /// Connections get only the console, metrics and probes.
    Refusing,
    Open,
}

/// Whether a shard takes new requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Intake {
    Open,
    Shedding,
    Draining,
}

/// Lets the clock task end a connection's calls when their deadlines pass.
pub(super) trait Expire {
    /// Ends the call in `slot`, whose deadline has passed.
    fn expire(&self, slot: usize);
}

struct Expiry {
    calls: Weak<dyn Expire>,
    slot: usize,
}

impl Connections {
    /// Spawns the clock task on the current executor.
    pub fn new(mut options: Options) -> Rc<Self> {
        options.streams_max = options.streams_max.clamp(1, limits::STREAMS_PER_CONNECTION_MAX);
        let clock_wakeup = Rc::new(Signal::default());
        let connections = Rc::new(Self {
            options,
            statistics: Statistics::default(),
            open_connections: RefCell::new(Slab::new()),
            first_newcomer: Mutex::new(()),
            deadlines: Deadlines::new(),
            send_buffers: SendBuffers::default(),
            yielded: Rc::default(),
            stalls: RefCell::default(),
            held_acks: Rc::default(),
            slow_calls: RefCell::default(),
            handshakes: Rc::default(),
            clock: CoarseClock::new(Instant::now()),
            intake: Cell::new(Intake::Open),
            gate: Cell::new(ClientGate::Open),
            connection_closed: Signal::default(),
            clock_wakeup: Rc::clone(&clock_wakeup),
            next_check: Cell::new(None),
        });
        runtime::spawn_local(run_clock(Rc::downgrade(&connections), clock_wakeup)).detach();
        connections
    }

    /// Records calls that take longer than [`Options::slow_after`] in `calls`.
    pub fn set_slow_calls(&self, calls: Rc<SlowCalls>) {
        self.slow_calls.replace(Some(calls));
    }

    #[inline]
    pub(super) fn record_if_slow(&self, call: SlowCall) {
        if call.took > self.options.slow_after
            && let Some(calls) = &*self.slow_calls.borrow()
        {
            calls.record(call);
        }
    }

    /// Counters of all connections since the start.
    pub fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    /// Begins a graceful shutdown: no new requests; each connection closes after its calls have
    /// ended. Later connections are closed at once.
    pub fn drain(&self) {
        self.intake.set(Intake::Draining);
        for (_, control) in self.open_connections.borrow().iter() {
            control.must_drain.set(true);
            control.wake();
        }
    }

    /// Starts or stops shedding gRPC clients. Their connections get a GOAWAY, and their open calls
    /// continue.
    ///
    /// A new connection gets no frame before its first request, for up to [`Options::shed_delay`].
    /// gRPC clients wait for the server's SETTINGS, and use their other endpoints meanwhile. A
    /// refusal would make them back off for longer than the fault lasts. Probes do not wait, and
    /// are served.
    pub fn set_shedding(&self, sheds: bool) {
        if self.is_draining() {
            return;
        }
        self.intake.set(if sheds { Intake::Shedding } else { Intake::Open });
        // Each connection's task checks for shedding when it is polled.
        self.open_connections.borrow().iter().for_each(|(_, control)| control.wake());
    }

    /// Changes how clients are treated. Closing the gate disconnects the admitted ones, which also
    /// ends their watches.
    pub fn set_gate(&self, gate: ClientGate) {
        self.gate.set(gate);
        for (_, control) in self.open_connections.borrow().iter() {
            if gate != ClientGate::Open && control.is_admitted_client.get() {
                control.must_close.set(true);
            }
            control.wake();
        }
    }

    pub(super) fn gate(&self) -> ClientGate {
        self.gate.get()
    }

    pub fn count(&self) -> usize {
        self.open_connections.borrow().len()
    }

    /// Waits until no connection is open. Only one task may wait at a time.
    pub async fn drained(&self) {
        while self.count() > 0 {
            self.connection_closed.wait().await;
        }
    }

    pub(super) fn options(&self) -> &Options {
        &self.options
    }

    pub(super) fn held_acks(&self) -> &Rc<HeldAcks> {
        &self.held_acks
    }

    pub(super) fn handshakes(&self) -> &Rc<Handshakes> {
        &self.handshakes
    }

    pub(super) fn is_draining(&self) -> bool {
        self.intake.get() == Intake::Draining
    }

    pub(super) fn is_shedding(&self) -> bool {
        self.intake.get() == Intake::Shedding
    }

    /// Waits for all the memory that a connection's small calls will need, so that a burst of
    /// connections cannot overdraw the pool. `None` during a shutdown.
    pub(super) async fn admit(
        self: &Rc<Self>,
        scope: Scope,
        has_tls: bool,
    ) -> Option<OpenConnection> {
        let bytes = CONNECTION_BYTES + HTTP1_BYTES + if has_tls { TLS_BYTES } else { 0 };
        let is_client = !matches!(scope, Scope::Metrics | Scope::Peers);
        let _first = if is_client { Some(self.first_newcomer.lock().await) } else { None };
        while !self.options.memory.admits_connection(bytes, !is_client) {
            let _shortage = Shortage::of_memory();
            runtime::sleep(RETRY_PAUSE).await;
        }
        (!self.is_draining()).then(|| self.register(bytes))
    }

    /// Registers a connection until the returned guard is dropped.
    fn register(self: &Rc<Self>, bytes: usize) -> OpenConnection {
        if self.count() == 0 {
            // The clock task sleeps while there are no connections, so the clock is stale.
            self.clock.advance(Instant::now(), self.options.tick);
            self.clock_wakeup.set();
        }
        let account = Account::new(&self.options.memory, FLOOR_BYTES);
        let grant = account.cover(Kind::Connections, bytes);
        let control = Rc::new(Control::new(self.clock.tick.get(), account));
        let key = self.open_connections.borrow_mut().insert(Rc::clone(&control));
        increase(&self.statistics.accepted, 1);
        OpenConnection {
            grant,
            connections: Rc::clone(self),
            control,
            key,
            number: self.statistics.accepted.get(),
        }
    }

    pub(super) fn current_tick(&self) -> u64 {
        self.clock.tick.get()
    }

    /// The coarse clock, in seconds.
    pub(super) fn current_second(&self) -> u64 {
        self.clock.second.get()
    }

    /// Schedules `calls.expire(slot)` for the time `at`.
    pub(super) fn insert_deadline(
        &self,
        at: Instant,
        calls: Weak<dyn Expire>,
        slot: usize,
    ) -> deadline::DeadlineKey {
        let (deadline_key, is_earliest) = self.deadlines.insert(at, Expiry { calls, slot });
        if is_earliest && self.next_check.get().is_none_or(|next_check| at < next_check) {
            self.clock_wakeup.set();
        }
        deadline_key
    }

    pub(super) fn remove_deadline(&self, key: deadline::DeadlineKey) {
        self.deadlines.remove(key);
    }

    pub(super) fn send_buffers(&self) -> &SendBuffers {
        &self.send_buffers
    }

    /// Wakes a connection that has yielded at its per-poll limit of bytes or requests, once the
    /// executor has polled the other sockets. If the connection's task woke itself, the executor
    /// would not poll them for milliseconds.
    pub(super) fn continue_later(&self, control: &Rc<Control>) {
        if control.has_yielded.replace(true) {
            return;
        }
        let is_first = self.yielded.borrow().is_empty();
        self.yielded.borrow_mut().push(Rc::clone(control));
        if is_first {
            let yielded = Rc::clone(&self.yielded);
            runtime::spawn_local(async move {
                Timer::new(YIELD_PAUSE).await;
                for control in yielded.take() {
                    control.has_yielded.set(false);
                    control.wake();
                }
            })
            .detach();
        }
    }

    pub(super) fn report_stall(&self, stall: Stall<Holder>) {
        if stall.idle_ticks >= STALL_TICKS {
            self.stalls.borrow_mut().push(stall);
        }
    }

    /// Ends the stalled connections and streams whose memory others need.
    fn reap(&self) {
        let holders = reaper::choose(&self.options.memory, self.stalls.take());
        if !holders.is_empty() {
            tracing::warn!(
                count = holders.len(),
                "ending calls or connections whose clients have stalled, because others need their memory"
            );
        }
        for (control, stream) in holders {
            match stream {
                Some(id) => control.reaped_streams.borrow_mut().push(id),
                None => {
                    self.options.memory.count_refusal();
                    increase(&self.statistics.timeouts, 1);
                    control.must_close.set(true);
                }
            }
            control.must_sweep.set(true);
            control.wake();
        }
    }

    /// Closes up to `count_max` idle connections: first those that have never sent a request, then
    /// the longest idle. It takes at most a quarter of them, since the other shards close some too.
    fn evict_idle(&self, count_max: usize, lacks_memory: bool, tick: u64) {
        let open_connections = self.open_connections.borrow();
        let mut idle: Vec<_> = (open_connections.iter())
            .filter_map(|(_, control)| {
                Some((control.eviction_rank(&self.options, lacks_memory, tick)?, control))
            })
            .collect();
        idle.sort_unstable_by_key(|(rank, _)| *rank);
        for (_, control) in idle.iter().take(idle.len().div_ceil(4).min(count_max)) {
            increase(&self.statistics.timeouts, u64::from(!control.must_drain.get()));
            control.evict();
        }
    }

    fn check_connections(&self, now: Instant, tick: u64) {
        let memory = &self.options.memory;
        memory.tick(now, self.options.tick);
        self.reap();
        let excess_bytes = reaper::shortage(memory)[Kind::Connections];
        // A connection may be paused although it holds no more than its floor.
        let sweeps_all = excess_bytes > 0 || memory.waiting(Kind::Buffers) > 0;
        for (_, control) in self.open_connections.borrow().iter() {
            control.ping_if_silent(&self.options, tick);
            if control.close_if_timed_out(&self.options, tick) {
                increase(&self.statistics.timeouts, 1);
            }
            if sweeps_all || control.account.holds_memory_for_calls() || control.is_ended() {
                control.must_sweep.set(true);
                control.wake();
            }
        }
        let for_descriptors =
            if descriptors::connections_await_descriptors() { EVICTIONS_PER_TICK } else { 0 };
        let evictions = excess_bytes.div_ceil(CONNECTION_BYTES).max(for_descriptors);
        if evictions > 0 {
            self.evict_idle(evictions, excess_bytes > 0, tick);
        }
    }

    /// Expires connection timeouts and call deadlines. Returns the time until the next check, or
    /// `None` if nothing can time out.
    fn check_timeouts(&self, now: Instant) -> Option<Duration> {
        if let Some(tick) = self.clock.advance(now, self.options.tick) {
            self.check_connections(now, tick);
        }

        for Expiry { calls, slot } in self.deadlines.expire(now) {
            if let Some(calls) = calls.upgrade() {
                calls.expire(slot);
            }
        }

        let until_next_tick =
            (self.count() > 0).then(|| self.clock.until_tick(now, self.options.tick));
        // Wait at least `GRANULARITY`, since each check for expired deadlines may scan all of them.
        let until_next_deadline = self
            .deadlines
            .earliest()
            .map(|at| at.saturating_duration_since(now).max(deadline::GRANULARITY));
        let wait = until_next_tick.into_iter().chain(until_next_deadline).min();
        self.next_check.set(wait.map(|wait| now + wait));
        wait
    }
}

impl Drop for Connections {
    /// Wakes the clock task so that it exits. Without connections it would sleep forever.
    fn drop(&mut self) {
        self.clock_wakeup.set();
    }
}

async fn run_clock(connections: Weak<Connections>, clock_wakeup: Rc<Signal>) {
    while let Some(wait) = connections.upgrade().map(|it| it.check_timeouts(Instant::now())) {
        match wait {
            Some(wait) => runtime::within(wait, clock_wakeup.wait()).await.unwrap_or_default(),
            None => clock_wakeup.wait().await,
        }
    }
}

pub(super) struct OpenConnection {
    pub(super) connections: Rc<Connections>,
    pub(super) control: Rc<Control>,
    /// Distinguishes the connections of one shard, from 1 on.
    pub(super) number: u64,
    key: usize,
    grant: Grant,
}

impl OpenConnection {
    pub(super) fn return_memory_for_http1(&mut self) {
        self.grant.shrink_to(self.grant.bytes().saturating_sub(HTTP1_BYTES));
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.connections.open_connections.borrow_mut().remove(self.key);
        self.connections.connection_closed.set();
        if self.control.account.is_overdrawn() {
            self.connections.options.memory.count_refusal();
            tracing::warn!(
                "closed a connection, because no memory is left for what it holds; raise --memory-limit"
            );
        }
    }
}

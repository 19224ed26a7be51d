//! The load of one thread. Each connection is a task with an [`Exchange`] that has all its clients.
//!
//! A client is one of these: an open call, a request that waits for capacity on its connection, or (with `--rate`) an entry
//! in the thread's list of idle clients. So one wake-up, one receive and one send serve all clients whose responses
//! arrived together. The [`Channel`](urd_tools::grpc::channel::Channel) of the scenarios would cost each request two allocations
//! and a task switch.
//!
//! After the loss of a connection its open calls fail and are counted. Its clients continue with further requests,
//! which wait for the next connection for at most the dial timeout. After that the connection and its clients end. With
//! `--survive-failover` the calls are sent again over a connection to another member ([`failover`]).

use crate::failover::{self, FailoverPlan, MaybeTransient, MemberChooser};
use crate::record::LoadMeasurements;
use crate::schedule::{Claim, Schedule, ScheduledRequest};
use crate::start::{ConnectionPlan, round_robin};
use crate::workload::Workload;
use futures_lite::FutureExt;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};
use urd_tools::grpc::connection::{CallResponse, Connection, Keep};
use urd_tools::grpc::dial::{Connected, Dial};
use urd_tools::grpc::exchange::{
    Attempt, Caller, Departure, Disconnection, DisconnectionCause, Exchange,
};
use urd_tools::grpc::status::CallError;
use urd_tools::grpc::unary::UnaryError;
use urd_tools::runtime::{self, Timer};

/// State that the connection tasks of a thread share.
pub(crate) struct ThreadLoad {
    schedule: Arc<Schedule>,
    workload: RefCell<Workload>,
    measurements: RefCell<LoadMeasurements>,
    connections: Vec<ConnectionState>,
    /// The state of `--survive-failover`. `None`: failed requests are not repeated at another member.
    failover: Option<MemberChooser>,
    /// The connection index of each idle client, longest idle first. Only used with `--rate`.
    idle_clients: RefCell<VecDeque<usize>>,
    /// Waker of the task that hands due requests to idle clients. It is woken when a client becomes idle.
    pacer_waker: RefCell<Option<Waker>>,
    /// Whether the run has no further requests to start, so that each connection ends once its calls have finished.
    is_exhausted: Cell<bool>,
}

/// One of the `--conns` connections with its clients. It outlives reconnections.
struct ConnectionState {
    plan: ConnectionPlan,
    /// Has the requests that are due and assigned to this connection's clients.
    exchange: Exchange<ScheduledRequest>,
    /// Reconnecting or logging in has failed, so the connection's clients get no further requests.
    is_given_up: Cell<bool>,
}

/// An open socket with its HTTP/2 state. A reconnection replaces it.
pub(crate) type OpenSocket = Connected<Attempt<ScheduledRequest>>;

/// The task of one connection.
struct ConnectionTask {
    load: Rc<ThreadLoad>,
    /// The connection's index among those of the thread.
    connection_index: usize,
    /// Why the token could not be renewed, unless another member is tried.
    login_error: Cell<Option<UnaryError>>,
}

impl ThreadLoad {
    /// The state of one load thread, with a connection for each of `plans`. No request is queued yet.
    pub(crate) fn new(
        schedule: Arc<Schedule>,
        workload: Workload,
        plans: Vec<ConnectionPlan>,
        failover: Option<FailoverPlan>,
        measurements: LoadMeasurements,
    ) -> Rc<ThreadLoad> {
        let new_connection = |plan| ConnectionState {
            plan,
            exchange: Exchange::default(),
            is_given_up: Cell::new(false),
        };
        Rc::new(ThreadLoad {
            schedule,
            workload: RefCell::new(workload),
            measurements: RefCell::new(measurements),
            connections: plans.into_iter().map(new_connection).collect(),
            failover: failover.map(MemberChooser::new),
            idle_clients: RefCell::default(),
            pacer_waker: RefCell::default(),
            is_exhausted: Cell::new(false),
        })
    }

    /// Counts an error of a step other than the measured requests, such as a compaction. `error` decides whether
    /// `--survive-failover` tolerates it, and `text` is what the report shows.
    pub(crate) fn record_background_error(&self, error: &impl MaybeTransient, text: String) {
        let mut measurements = self.measurements.borrow_mut();
        let now_ns = self.schedule.now_ns();
        match self.tolerates(error) {
            true => measurements.record_tolerated_error(now_ns, text),
            false => measurements.record_error(now_ns, text),
        }
    }

    /// Whether `--survive-failover` is set and `error` is transient, so that it does not fail the run.
    fn tolerates(&self, error: &impl MaybeTransient) -> bool {
        self.failover.is_some() && error.is_transient()
    }

    /// Sends the thread's requests until the run ends. `sockets` has an open socket for each connection. Returns the results.
    pub(crate) async fn run(self: Rc<Self>, sockets: Vec<OpenSocket>) -> LoadMeasurements {
        let clients: usize =
            self.connections.iter().map(|connection| connection.plan.clients).sum();
        self.is_exhausted.set(clients == 0);
        // Give each client its first request, round-robin over the connections.
        let now_ns = self.schedule.now_ns();
        for (_, connection_index) in
            round_robin(self.connections.iter().map(|connection| connection.plan.clients))
        {
            self.queue_next_request(connection_index, now_ns);
        }
        // With `--rate`, this task gives requests to idle clients when they are due.
        let pacer = runtime::spawn_local(self.clone().pace());
        let spawn_task = |(connection_index, socket)| {
            let task = ConnectionTask {
                load: self.clone(),
                connection_index,
                login_error: Cell::new(None),
            };
            runtime::spawn_local(task.drive(socket))
        };
        let tasks: Vec<_> = sockets.into_iter().enumerate().map(spawn_task).collect();
        for task in tasks {
            task.await;
        }
        pacer.cancel().await;
        let mut measurements = self.measurements.replace(LoadMeasurements::new());
        for connection in &self.connections {
            let (sent_bytes, received_bytes) = connection.exchange.traffic();
            measurements.bytes_sent += sent_bytes;
            measurements.bytes_received += received_bytes;
        }
        measurements
    }

    /// Queues the run's next request for a client of the given connection. With `--rate`, the client idles if none is due yet.
    fn queue_next_request(&self, connection_index: usize, now_ns: u64) {
        match self.schedule.claim(now_ns) {
            Claim::Taken(request) => self.connections[connection_index].exchange.push_back(request),
            Claim::NotBefore(_) => {
                self.idle_clients.borrow_mut().push_back(connection_index);
                // Wake the task that gives requests to idle clients when they are due.
                if let Some(pacer) = self.pacer_waker.borrow_mut().take() {
                    pacer.wake();
                }
            }
            Claim::Exhausted => self.set_exhausted(),
        }
    }

    /// Records that the run has no further requests to start, so that each connection ends once its calls have finished.
    fn set_exhausted(&self) {
        if !self.is_exhausted.replace(true) {
            // Wake the tasks of all connections: one with only idle clients would never notice the end of the run.
            for connection in &self.connections {
                connection.exchange.wake();
            }
        }
    }

    /// With `--rate` (open loop), gives requests to idle clients when they are due. Without it, never returns.
    async fn pace(self: Rc<Self>) {
        if !self.schedule.is_open_loop() {
            return pending().await;
        }
        loop {
            // Wait until a client is idle. `queue_next_request` wakes this task then.
            poll_fn(|cx| {
                if !self.idle_clients.borrow().is_empty() {
                    return Poll::Ready(());
                }
                self.pacer_waker.replace(Some(cx.waker().clone()));
                Poll::Pending
            })
            .await;
            let now_ns = self.schedule.now_ns();
            match self.schedule.claim(now_ns) {
                Claim::Taken(request) => self.assign_to_idle_client(request),
                Claim::NotBefore(due_ns) => {
                    Timer::new(Duration::from_nanos(due_ns - now_ns)).await;
                }
                Claim::Exhausted => return self.set_exhausted(),
            }
        }
    }

    /// Gives a due request to the client that has been idle longest. Drops idle clients whose connection was given up.
    fn assign_to_idle_client(&self, request: ScheduledRequest) {
        loop {
            let Some(connection_index) = self.idle_clients.borrow_mut().pop_front() else {
                let error = "not sent: all connections are lost".into();
                return self.measurements.borrow_mut().record_error(self.schedule.now_ns(), error);
            };
            let connection = &self.connections[connection_index];
            if !connection.is_given_up.get() {
                connection.exchange.push_back(request);
                return connection.exchange.wake();
            }
        }
    }
}

impl ConnectionTask {
    fn connection(&self) -> &ConnectionState {
        &self.load.connections[self.connection_index]
    }

    /// Whether the run has no further requests, and none is queued on this connection.
    fn has_nothing_to_send(&self) -> bool {
        self.is_done() && !self.connection().exchange.has_waiting_calls()
    }

    /// Sends this connection's requests until the run ends, and reconnects after each loss.
    async fn drive(self, mut socket: OpenSocket) {
        let exchange = &self.connection().exchange;
        let mut dial = self.connection().plan.dial.clone();
        loop {
            // `run_connection` sends the queued requests and passes their outcomes to `Caller::finish`, until the socket is
            // closed.
            let disconnection =
                exchange.run_connection(&self, &dial, socket).or(self.leave_if_silent()).await;
            match disconnection.cause {
                // `Drained`: all open calls have finished, and no further one could start on this socket.
                DisconnectionCause::Drained if self.has_nothing_to_send() => return,
                DisconnectionCause::Drained => {}
                DisconnectionCause::Lost(error) => {
                    self.record_abandoned_calls(
                        disconnection.abandoned,
                        &error.to_string(),
                        self.load.tolerates(&error),
                    );
                }
                // Only `leave_if_silent` causes this, and only with `--survive-failover`, so the calls are retried.
                DisconnectionCause::Left => {
                    let error = format!("connection lost: silent for {:?}", failover::SILENCE_MAX);
                    self.record_abandoned_calls(disconnection.abandoned, &error, true);
                }
            }
            if let Some(error) = self.login_error.take() {
                return self.give_up(&error.to_string());
            }
            // `AfterOpenCalls` means that this task has left the server because a call or a login failed there.
            let was_refused = exchange.take_departure() == Some(Departure::AfterOpenCalls);
            // If the server has not served this socket, reconnecting begins with a pause, to avoid a busy loop.
            let has_served = disconnection.had_response && !was_refused;
            let reconnected = match &self.load.failover {
                None => dial.reconnect(has_served).await.map_err(|error| error.to_string()),
                Some(failover) => {
                    match self.reconnect_elsewhere(failover, &mut dial, has_served).await {
                        None => return,
                        Some(reconnected) => reconnected,
                    }
                }
            };
            match reconnected {
                Ok(reconnected) => socket = reconnected,
                Err(error) => return self.give_up(&error),
            }
        }
    }

    /// With `--survive-failover`, drops the socket once it has had open calls and received nothing for `SILENCE_MAX`. Never
    /// returns: the caller races it against `Exchange::run_connection`, which returns the disconnection.
    async fn leave_if_silent(&self) -> Disconnection<ScheduledRequest> {
        if self.load.failover.is_none() {
            return pending().await;
        }
        let exchange = &self.connection().exchange;
        let mut received_bytes_before = 0;
        let mut silent_since = None;
        loop {
            Timer::new(failover::SILENCE_MAX / 8).await;
            let (_, received_bytes) = exchange.traffic();
            if received_bytes != received_bytes_before || !exchange.has_open_calls() {
                silent_since = None;
            }
            received_bytes_before = received_bytes;
            if exchange.has_open_calls() {
                let since = silent_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= failover::SILENCE_MAX {
                    exchange.leave(Departure::AtOnce);
                }
            }
        }
    }

    /// Reconnects for `--survive-failover`, and sets `dial` to the new server. `None` if the run ends first; an error if no
    /// server responds. Pauses before the first attempt unless the last server `has_served` requests, to avoid a busy loop.
    async fn reconnect_elsewhere(
        &self,
        failover: &MemberChooser,
        dial: &mut Dial,
        has_served: bool,
    ) -> Option<Result<OpenSocket, String>> {
        let schedule = &self.load.schedule;
        let mut pause = if has_served { Duration::ZERO } else { failover::RETRY_PAUSE };
        loop {
            if schedule.is_duration_over(schedule.now_ns()) {
                // The run's duration is over, so drop the requests that wait for a retry. Their errors are already counted.
                self.connection().exchange.take_waiting();
                self.load.set_exhausted();
            }
            if self.has_nothing_to_send() {
                return None;
            }
            Timer::new(pause).await;
            match failover.connect(dial).await {
                Err(error)
                    if !failover.plan.response_gaps.is_outage_too_long(schedule.now_ns()) =>
                {
                    self.load
                        .measurements
                        .borrow_mut()
                        .record_tolerated_error(schedule.now_ns(), error);
                }
                connected => return Some(connected),
            }
            pause = failover::RETRY_PAUSE;
        }
    }

    /// Counts the open calls of a lost connection as failed, or, if `is_tolerated`, queues them for a retry at another member.
    fn record_abandoned_calls(
        &self,
        requests: Vec<ScheduledRequest>,
        error: &str,
        is_tolerated: bool,
    ) {
        for request in requests {
            self.record_error(request, self.load.schedule.now_ns(), error.to_owned(), is_tolerated);
        }
    }

    /// Counts the error of `request`. If `--survive-failover` tolerates it, queues the request for another member unless
    /// `--duration` is over. If it is not tolerated, the request's client takes the next request.
    fn record_error(
        &self,
        request: ScheduledRequest,
        now_ns: u64,
        error: String,
        is_tolerated: bool,
    ) {
        let load = &self.load;
        if !is_tolerated {
            load.measurements.borrow_mut().record_error(now_ns, error);
            return load.queue_next_request(self.connection_index, now_ns);
        }
        load.measurements.borrow_mut().record_tolerated_error(now_ns, error);
        match load.schedule.is_duration_over(now_ns) {
            true => load.set_exhausted(),
            false => self.connection().exchange.push_front(request),
        }
    }

    /// Gives up the connection after reconnecting or logging in has failed. Its queued requests count as errors.
    fn give_up(&self, error: &str) {
        self.connection().is_given_up.set(true);
        let now_ns = self.load.schedule.now_ns();
        let waiting = self.connection().exchange.take_waiting();
        // Count an error for each waiting request, and at least one for the lost connection.
        for _ in 0..waiting.len().max(1) {
            self.load.measurements.borrow_mut().record_error(now_ns, error.to_owned());
        }
    }
}

impl Caller for ConnectionTask {
    type Call = ScheduledRequest;

    fn start(
        &self,
        connection: &mut Connection<Attempt<ScheduledRequest>>,
        attempt: Attempt<ScheduledRequest>,
    ) {
        let mut workload = self.load.workload.borrow_mut();
        connection.start(workload.message(attempt.call.number), Keep::Nothing, attempt);
    }

    /// Records the outcome of `request`, which arrived at `at`. Its client then takes the next request, or retries this one.
    fn finish(
        &self,
        request: ScheduledRequest,
        at: Instant,
        outcome: Result<CallResponse, CallError>,
    ) {
        let load = &self.load;
        let now_ns = load.schedule.ns_since_start(at);
        match outcome {
            Ok(response) => {
                if let Some(failover) = &load.failover {
                    failover.plan.response_gaps.record_response(now_ns);
                }
                load.measurements.borrow_mut().record_response(
                    now_ns,
                    request.due_ns,
                    response.message_bytes,
                );
                load.queue_next_request(self.connection_index, now_ns);
            }
            Err(error) => {
                let is_tolerated = load.tolerates(&error);
                if is_tolerated {
                    // Leave this member once the other open calls have finished. `drive` then connects to the next one.
                    self.connection().exchange.leave(Departure::AfterOpenCalls);
                }
                self.record_error(request, now_ns, error.to_string(), is_tolerated);
            }
        }
    }

    /// Handles a failed renewal of the auth token: closes the socket once its open calls have finished. `drive` then gives up the
    /// connection if `login_error` is set, and else tries another member.
    fn login_failed(&self, error: UnaryError) {
        if !self.load.tolerates(&error) {
            self.login_error.set(Some(error));
        }
        self.connection().exchange.leave(Departure::AfterOpenCalls);
    }

    fn is_done(&self) -> bool {
        self.load.is_exhausted.get()
    }
}

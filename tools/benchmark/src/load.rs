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

use crate::arrivals::{Arrival, Arrivals, Claim};
use crate::failover::{self, FailoverPlan, MemberChooser, TryElsewhere};
use crate::record::LoadMeasurements;
use crate::start::{LinePlan, round_robin};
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
    arrivals: Arc<Arrivals>,
    workload: RefCell<Workload>,
    record: RefCell<LoadMeasurements>,
    lines: Vec<Line>,
    /// The state of `--survive-failover`. `None`: failed requests are not repeated at another member.
    failover: Option<MemberChooser>,
    /// The connection index of each idle client, longest idle first. Only used with `--rate`.
    idle: RefCell<VecDeque<usize>>,
    /// Waker of the task that hands due requests to idle clients. It is woken when a client becomes idle.
    pacer: RefCell<Option<Waker>>,
    /// Whether the run has no further requests to start, so that each connection ends once its calls have finished.
    over: Cell<bool>,
}

/// One of the `--conns` connections with its clients. A line outlives reconnections.
struct Line {
    plan: LinePlan,
    /// Has the requests that are due and assigned to this connection's clients.
    exchange: Exchange<Arrival>,
    /// Reconnecting or logging in has failed, so the connection's clients get no further requests.
    dead: Cell<bool>,
}

/// An open socket with its HTTP/2 state. A reconnection replaces it.
pub(crate) type LoadConnection = Connected<Attempt<Arrival>>;

/// The task of one line.
struct LineTask {
    load: Rc<ThreadLoad>,
    /// The line's index among those of the thread.
    nth: usize,
    /// Why the token could not be renewed, unless another member is tried.
    login_error: Cell<Option<UnaryError>>,
}

impl ThreadLoad {
    pub(crate) fn new(
        arrivals: Arc<Arrivals>,
        workload: Workload,
        plans: Vec<LinePlan>,
        failover: Option<FailoverPlan>,
        record: LoadMeasurements,
    ) -> Rc<ThreadLoad> {
        let line = |plan| Line { plan, exchange: Exchange::default(), dead: Cell::new(false) };
        Rc::new(ThreadLoad {
            arrivals,
            workload: RefCell::new(workload),
            record: RefCell::new(record),
            lines: plans.into_iter().map(line).collect(),
            failover: failover.map(MemberChooser::new),
            idle: RefCell::default(),
            pacer: RefCell::default(),
            over: Cell::new(false),
        })
    }

    /// Counts an error of a step other than the measured requests, such as a compaction.
    pub(crate) fn failed(&self, error: &impl TryElsewhere, text: String) {
        let mut record = self.record.borrow_mut();
        let now_ns = self.arrivals.now_ns();
        match self.survives(error) {
            true => record.survived(now_ns, text),
            false => record.failed(now_ns, text),
        }
    }

    fn survives(&self, error: &impl TryElsewhere) -> bool {
        self.failover.is_some() && error.means_try_elsewhere()
    }

    /// Sends the thread's requests over the connections in `links` until the run ends. Returns the results.
    pub(crate) async fn run(self: Rc<Self>, links: Vec<LoadConnection>) -> LoadMeasurements {
        let clients: usize = self.lines.iter().map(|line| line.plan.clients).sum();
        self.over.set(clients == 0);
        // Give each client its first request, round-robin over the connections.
        let now_ns = self.arrivals.now_ns();
        for (_, nth) in round_robin(self.lines.iter().map(|line| line.plan.clients)) {
            self.next(nth, now_ns);
        }
        let pacer = runtime::spawn_local(self.clone().pace());
        let drive = |(nth, link)| {
            let task = LineTask { load: self.clone(), nth, login_error: Cell::new(None) };
            runtime::spawn_local(task.drive(link))
        };
        let tasks: Vec<_> = links.into_iter().enumerate().map(drive).collect();
        for task in tasks {
            task.await;
        }
        pacer.cancel().await;
        let mut record = self.record.replace(LoadMeasurements::new());
        for line in &self.lines {
            let (sent, received) = line.exchange.traffic();
            record.bytes_sent += sent;
            record.bytes_received += received;
        }
        record
    }

    /// Queues the benchmark's next request for a client of connection `nth`. With `--rate`, the client idles if none is due yet.
    fn next(&self, nth: usize, now_ns: u64) {
        match self.arrivals.claim(now_ns) {
            Claim::Taken(request) => self.lines[nth].exchange.push_back(request),
            Claim::NotBefore(_) => {
                self.idle.borrow_mut().push_back(nth);
                if let Some(pacer) = self.pacer.borrow_mut().take() {
                    pacer.wake();
                }
            }
            Claim::Exhausted => self.set_over(),
        }
    }

    fn set_over(&self) {
        if !self.over.replace(true) {
            // Wake the tasks of all connections: one with only idle clients would never notice the end of the run.
            for line in &self.lines {
                line.exchange.wake();
            }
        }
    }

    /// Open loop: gives requests to idle clients when they are due.
    async fn pace(self: Rc<Self>) {
        if !self.arrivals.is_open_loop() {
            return pending().await;
        }
        loop {
            poll_fn(|cx| {
                if !self.idle.borrow().is_empty() {
                    return Poll::Ready(());
                }
                self.pacer.replace(Some(cx.waker().clone()));
                Poll::Pending
            })
            .await;
            let now_ns = self.arrivals.now_ns();
            match self.arrivals.claim(now_ns) {
                Claim::Taken(request) => self.hand_over(request),
                Claim::NotBefore(due_ns) => {
                    Timer::new(Duration::from_nanos(due_ns - now_ns)).await;
                }
                Claim::Exhausted => return self.set_over(),
            }
        }
    }

    /// Gives a due request to the client that has been idle longest.
    fn hand_over(&self, request: Arrival) {
        loop {
            let Some(nth) = self.idle.borrow_mut().pop_front() else {
                let error = "not sent: all connections are lost".into();
                return self.record.borrow_mut().failed(self.arrivals.now_ns(), error);
            };
            let line = &self.lines[nth];
            if !line.dead.get() {
                line.exchange.push_back(request);
                return line.exchange.wake();
            }
        }
    }
}

impl LineTask {
    fn line(&self) -> &Line {
        &self.load.lines[self.nth]
    }

    /// Whether the run has no further requests, and none is queued on this line.
    fn has_nothing_to_send(&self) -> bool {
        self.is_done() && !self.line().exchange.has_waiting_calls()
    }

    /// Exchanges requests until the run ends, and reconnects after each loss.
    async fn drive(self, mut link: LoadConnection) {
        let exchange = &self.line().exchange;
        let mut dial = self.line().plan.dial.clone();
        loop {
            let end = exchange.converse(&self, &dial, link).or(self.leave_if_silent()).await;
            match end.cause {
                DisconnectionCause::Drained if self.has_nothing_to_send() => return,
                DisconnectionCause::Drained => {}
                DisconnectionCause::Lost(error) => {
                    self.fail(end.abandoned, &error.to_string(), self.load.survives(&error));
                }
                DisconnectionCause::Left => {
                    let error = format!("connection lost: silent for {:?}", failover::SILENCE_MAX);
                    self.fail(end.abandoned, &error, true);
                }
            }
            if let Some(error) = self.login_error.take() {
                return self.give_up(&error.to_string());
            }
            let was_refused = exchange.take_departure() == Some(Departure::AfterOpenCalls);
            let used = end.used && !was_refused;
            let again = match &self.load.failover {
                None => dial.again(used).await.map_err(|error| error.to_string()),
                Some(failover) => match self.elsewhere(failover, &mut dial, used).await {
                    None => return,
                    Some(again) => again,
                },
            };
            match again {
                Ok(again) => link = again,
                Err(error) => return self.give_up(&error),
            }
        }
    }

    /// With `--survive-failover`, gives up the connection once it has had open calls and received nothing for `SILENCE_MAX`.
    /// Never returns.
    async fn leave_if_silent(&self) -> Disconnection<Arrival> {
        if self.load.failover.is_none() {
            return pending().await;
        }
        let exchange = &self.line().exchange;
        let mut received_before = 0;
        let mut silent_since = None;
        loop {
            Timer::new(failover::SILENCE_MAX / 8).await;
            let (_, received) = exchange.traffic();
            if received != received_before || !exchange.has_open_calls() {
                silent_since = None;
            }
            received_before = received;
            if exchange.has_open_calls() {
                let since = silent_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= failover::SILENCE_MAX {
                    exchange.leave(Departure::AtOnce);
                }
            }
        }
    }

    /// Reconnects for `--survive-failover`, and sets `dial` to the new server. `None` if the run ends first; an error if no
    /// server responds.
    async fn elsewhere(
        &self,
        failover: &MemberChooser,
        dial: &mut Dial,
        used: bool,
    ) -> Option<Result<LoadConnection, String>> {
        let arrivals = &self.load.arrivals;
        let mut pause = if used { Duration::ZERO } else { failover::PAUSE };
        loop {
            if arrivals.is_past(arrivals.now_ns()) {
                // The run's duration is over, so drop the requests that wait for a retry. Their errors are already counted.
                self.line().exchange.take_waiting();
                self.load.set_over();
            }
            if self.has_nothing_to_send() {
                return None;
            }
            Timer::new(pause).await;
            match failover.connect(dial).await {
                Err(error) if !failover.plan.served.is_hopeless(arrivals.now_ns()) => {
                    self.load.record.borrow_mut().survived(arrivals.now_ns(), error);
                }
                connected => return Some(connected),
            }
            pause = failover::PAUSE;
        }
    }

    /// Counts the open calls of a lost connection as failed, or, if `survives`, queues them for a retry at another member.
    fn fail(&self, requests: Vec<Arrival>, error: &str, survives: bool) {
        for request in requests {
            self.record_error(request, self.load.arrivals.now_ns(), error.to_owned(), survives);
        }
    }

    /// Counts the error of `request`. If `survives`, queues the request for another member unless `--duration` is over.
    /// Otherwise its client takes the next request.
    fn record_error(&self, request: Arrival, now_ns: u64, error: String, survives: bool) {
        let load = &self.load;
        if !survives {
            load.record.borrow_mut().failed(now_ns, error);
            return load.next(self.nth, now_ns);
        }
        load.record.borrow_mut().survived(now_ns, error);
        match load.arrivals.is_past(now_ns) {
            true => load.set_over(),
            false => self.line().exchange.push_front(request),
        }
    }

    /// Gives up the line after reconnecting or logging in has failed. Its queued requests count as errors.
    fn give_up(&self, error: &str) {
        self.line().dead.set(true);
        let now_ns = self.load.arrivals.now_ns();
        let waiting = self.line().exchange.take_waiting();
        // Count an error for each waiting request, and at least one for the lost connection.
        for _ in 0..waiting.len().max(1) {
            self.load.record.borrow_mut().failed(now_ns, error.to_owned());
        }
    }
}

impl Caller for LineTask {
    type Call = Arrival;

    fn start(&self, connection: &mut Connection<Attempt<Arrival>>, attempt: Attempt<Arrival>) {
        let mut workload = self.load.workload.borrow_mut();
        connection.start(workload.message(attempt.call.number), Keep::Nothing, attempt);
    }

    fn finish(&self, request: Arrival, at: Instant, outcome: Result<CallResponse, CallError>) {
        let load = &self.load;
        let now_ns = load.arrivals.ns_of(at);
        match outcome {
            Ok(response) => {
                if let Some(failover) = &load.failover {
                    failover.plan.served.record(now_ns);
                }
                load.record.borrow_mut().answered(now_ns, request.due_ns, response.message_bytes);
                load.next(self.nth, now_ns);
            }
            Err(error) => {
                let survives = load.survives(&error);
                if survives {
                    self.line().exchange.leave(Departure::AfterOpenCalls);
                }
                self.record_error(request, now_ns, error.to_string(), survives);
            }
        }
    }

    fn login_failed(&self, error: UnaryError) {
        if !self.load.survives(&error) {
            self.login_error.set(Some(error));
        }
        self.line().exchange.leave(Departure::AfterOpenCalls);
    }

    fn is_done(&self) -> bool {
        self.load.over.get()
    }
}

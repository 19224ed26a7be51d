//! The load of one thread. Each connection is a task that has all its clients.
//!
//! A client is one of these: an open call, a request that waits for capacity on its connection, or (with `--rate`) an entry
//! in the thread's list of idle clients. So one wake-up, one receive and one send serve all clients whose responses
//! arrived together. The [`Channel`](urd_tools::grpc::channel::Channel) of the scenarios would cost each request two allocations
//! and a task switch.
//!
//! After the loss of a connection its open calls fail and are counted. Its clients continue with further requests,
//! which wait for the next connection for at most the dial timeout. After that the connection and its clients end. With
//! `--survive-failover` the calls are sent again over a connection to another member ([`failover`]).
//!
//! Calls that are refused because their token has expired are sent again with a new token.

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
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use urd_tools::grpc::channel::{RECEIVES_PER_TURN, remember};
use urd_tools::grpc::connection::{Connection, FinishedCall, Keep};
use urd_tools::grpc::dial::{Connected, Dial};
use urd_tools::grpc::status::{CallError, RETRIES_MAX};
use urd_tools::grpc::transport::{Transport, TransportError};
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

/// One of the `--conns` connections with its clients. A line outlives reconnections; its current connection is a
/// `LoadConnection`.
struct Line {
    plan: LinePlan,
    /// Requests that are due and assigned to this connection's clients, but not sent yet.
    queue: RefCell<VecDeque<Arrival>>,
    waker: RefCell<Option<Waker>>,
    /// Reconnecting has failed, so the connection's clients get no further requests.
    dead: Cell<bool>,
    /// The server of the current connection, or of the last attempt to connect.
    dial: RefCell<Dial>,
    /// Whether a failed call is to be retried at another member, so that no more calls start on this connection.
    leaving: Cell<bool>,
    /// Whether the connection's auth token has expired, so that no call may start before a new login.
    expired: Cell<bool>,
    /// Since when the connection has had open calls without receiving anything. Only tracked with `--survive-failover`.
    silent_since: Cell<Option<Instant>>,
}

/// An open socket with its HTTP/2 state. A reconnection replaces it.
pub(crate) struct LoadConnection {
    transport: Transport,
    connection: Connection<Arrival>,
    /// Calls that ended on this connection.
    finished: u64,
}

/// Why the exchange of requests on a connection stopped.
enum Ended {
    /// The run has no further requests, and none is open or queued on this connection.
    Over,
    /// The server accepts no further calls on this connection.
    Drained,
    /// The token has expired, and no call is open.
    Expired,
    Lost(TransportError),
    /// Calls are open, and nothing was received for `SILENCE_MAX`.
    Silent,
}

impl LoadConnection {
    fn new(connected: Connected<Arrival>) -> LoadConnection {
        let Connected { transport, connection } = connected;
        LoadConnection { transport, connection, finished: 0 }
    }

    pub(crate) async fn connect(dial: Dial) -> Result<LoadConnection, TransportError> {
        Ok(LoadConnection::new(dial.connect().await?))
    }
}

impl ThreadLoad {
    pub(crate) fn new(
        arrivals: Arc<Arrivals>,
        workload: Workload,
        plans: Vec<LinePlan>,
        failover: Option<FailoverPlan>,
        record: LoadMeasurements,
    ) -> Rc<ThreadLoad> {
        let line = |plan: LinePlan| Line {
            dial: RefCell::new(plan.dial.clone()),
            plan,
            queue: RefCell::default(),
            waker: RefCell::default(),
            dead: Cell::new(false),
            leaving: Cell::new(false),
            expired: Cell::new(false),
            silent_since: Cell::new(None),
        };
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
        let drive = |(nth, link)| runtime::spawn_local(self.clone().drive(nth, link));
        let tasks: Vec<_> = links.into_iter().enumerate().map(drive).collect();
        for task in tasks {
            task.await;
        }
        pacer.cancel().await;
        self.record.replace(LoadMeasurements::new())
    }

    /// Queues the benchmark's next request for a client of connection `nth`. With `--rate`, the client idles if none is due yet.
    fn next(&self, nth: usize, now_ns: u64) {
        match self.arrivals.claim(now_ns) {
            Claim::Taken(request) => self.lines[nth].queue.borrow_mut().push_back(request),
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
                line.wake();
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
                line.queue.borrow_mut().push_back(request);
                return line.wake();
            }
        }
    }

    /// The task of connection `nth`: exchanges requests until the run ends, and reconnects after each loss.
    async fn drive(self: Rc<Self>, nth: usize, mut link: LoadConnection) {
        let line = &self.lines[nth];
        loop {
            let mut ended = self.converse(nth, &mut link).await;
            if let Ended::Expired = ended {
                match self.log_in_again(nth, &mut link).await {
                    Ok(()) => continue,
                    Err(error) if self.survives(&error) => ended = Ended::Drained,
                    Err(error) => return self.give_up(nth, &error.to_string()),
                }
            }
            let LoadConnection { transport, connection, finished } = link;
            self.record.borrow_mut().bytes_sent += transport.bytes_sent;
            self.record.borrow_mut().bytes_received += transport.bytes_received;
            drop(transport);
            line.silent_since.set(None);
            match ended {
                Ended::Over => return,
                Ended::Drained | Ended::Expired => {}
                Ended::Lost(error) => {
                    let survives = self.survives(&error);
                    self.fail(nth, connection.abandon(), &error.to_string(), survives);
                }
                Ended::Silent => {
                    let error = format!("connection lost: silent for {:?}", failover::SILENCE_MAX);
                    self.fail(nth, connection.abandon(), &error, true);
                }
            }
            let used = finished > 0 && !line.leaving.replace(false);
            let again = match &self.failover {
                None => {
                    let again = line.plan.dial.again(used).await;
                    again.map(LoadConnection::new).map_err(|error| error.to_string())
                }
                Some(failover) => match self.elsewhere(failover, nth, used).await {
                    None => return,
                    Some(again) => again,
                },
            };
            match again {
                Ok(again) => link = again,
                Err(error) => return self.give_up(nth, &error),
            }
        }
    }

    async fn log_in_again(&self, nth: usize, link: &mut LoadConnection) -> Result<(), UnaryError> {
        let line = &self.lines[nth];
        line.expired.set(false);
        let dial = line.dial.borrow().clone();
        if let Some(login) = &dial.login {
            let token = login.renew(&dial, link.connection.token_number()).await?;
            link.connection.set_token(token);
        }
        Ok(())
    }

    async fn converse(&self, nth: usize, link: &mut LoadConnection) -> Ended {
        let conversing = poll_fn(|cx| self.poll_converse(cx, nth, link));
        match &self.failover {
            None => conversing.await,
            Some(_) => conversing.or(self.silence(nth)).await,
        }
    }

    /// Waits until connection `nth` has had open calls and received nothing for `SILENCE_MAX`.
    async fn silence(&self, nth: usize) -> Ended {
        loop {
            Timer::new(failover::SILENCE_MAX / 8).await;
            let since = self.lines[nth].silent_since.get();
            if since.is_some_and(|since| since.elapsed() >= failover::SILENCE_MAX) {
                return Ended::Silent;
            }
        }
    }

    /// Reconnects connection `nth` for `--survive-failover`. `None` if the run ends first; an error if no server responds.
    async fn elsewhere(
        &self,
        failover: &MemberChooser,
        nth: usize,
        used: bool,
    ) -> Option<Result<LoadConnection, String>> {
        let line = &self.lines[nth];
        let mut pause = if used { Duration::ZERO } else { failover::PAUSE };
        loop {
            if self.arrivals.is_past(self.arrivals.now_ns()) {
                // The run's duration is over, so drop the requests that wait for a retry. Their errors are already counted.
                line.queue.borrow_mut().clear();
                self.set_over();
            }
            if self.over.get() && line.queue.borrow().is_empty() {
                return None;
            }
            Timer::new(pause).await;
            let dial = line.dial.borrow().clone();
            match failover.connect(&dial).await {
                Ok((dial, connected)) => {
                    line.dial.replace(dial);
                    return Some(Ok(LoadConnection::new(connected)));
                }
                Err(error) if failover.plan.served.is_hopeless(self.arrivals.now_ns()) => {
                    return Some(Err(error));
                }
                Err(error) => {
                    self.record.borrow_mut().survived(self.arrivals.now_ns(), error);
                    if !failover.plan.target_leader {
                        line.dial.replace(failover.after(&dial));
                    }
                }
            }
            pause = failover::PAUSE;
        }
    }

    /// Counts the open calls of a lost connection as failed, or, if `survives`, queues them for a retry at another member.
    fn fail(
        &self,
        nth: usize,
        requests: impl Iterator<Item = Arrival>,
        error: &str,
        survives: bool,
    ) {
        for request in requests {
            let now_ns = self.arrivals.now_ns();
            match survives {
                true => self.ask_again(nth, request, now_ns, error.to_owned()),
                false => {
                    self.record.borrow_mut().failed(now_ns, error.to_owned());
                    self.next(nth, now_ns);
                }
            }
        }
    }

    /// Counts an error that `--survive-failover` tolerates, and queues `request` for another member unless `--duration` is over.
    fn ask_again(&self, nth: usize, request: Arrival, now_ns: u64, error: String) {
        self.record.borrow_mut().survived(now_ns, error);
        match self.arrivals.is_past(now_ns) {
            true => self.set_over(),
            false => self.lines[nth].queue.borrow_mut().push_front(request),
        }
    }

    /// Gives up connection `nth` after reconnecting or logging in has failed. Its queued requests count as errors.
    fn give_up(&self, nth: usize, error: &str) {
        let line = &self.lines[nth];
        line.dead.set(true);
        let mut record = self.record.borrow_mut();
        let now_ns = self.arrivals.now_ns();
        let waiting = std::mem::take(&mut *line.queue.borrow_mut());
        // Count an error for each waiting request, and at least one for the lost connection.
        for _ in 0..waiting.len().max(1) {
            record.failed(now_ns, error.to_owned());
        }
    }

    /// Sends requests and takes responses until both would block.
    fn poll_converse(
        &self,
        cx: &mut Context<'_>,
        nth: usize,
        link: &mut LoadConnection,
    ) -> Poll<Ended> {
        let line = &self.lines[nth];
        let mut finished = Vec::new();
        for _ in 0..RECEIVES_PER_TURN {
            self.start_calls(line, &mut link.connection);
            if let Poll::Ready(Err(error)) = link.transport.poll_send(cx, &mut link.connection) {
                return Poll::Ready(Ended::Lost(error));
            }
            if link.connection.calls_open() == 0 {
                if self.over.get() && line.queue.borrow().is_empty() {
                    return Poll::Ready(Ended::Over);
                }
                if link.connection.draining() || line.leaving.get() {
                    return Poll::Ready(Ended::Drained);
                }
                if line.expired.get() {
                    return Poll::Ready(Ended::Expired);
                }
            }
            let received = link.transport.poll_receive(cx, &mut link.connection);
            // Record the calls that have finished, even if reading from the socket has just failed.
            link.connection.take_finished(&mut finished);
            if !finished.is_empty() {
                link.finished += finished.len() as u64;
                self.record_finished(nth, finished.drain(..));
            }
            match received {
                Poll::Pending => {
                    if self.failover.is_some() {
                        line.record_silence(link.connection.calls_open() > 0);
                    }
                    remember(&mut line.waker.borrow_mut(), cx);
                    return Poll::Pending;
                }
                Poll::Ready(Ok(())) => line.silent_since.set(None),
                Poll::Ready(Err(error)) => return Poll::Ready(Ended::Lost(error)),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn start_calls(&self, line: &Line, connection: &mut Connection<Arrival>) {
        let mut queue = line.queue.borrow_mut();
        if queue.is_empty() || line.leaving.get() || line.expired.get() {
            return;
        }
        let mut workload = self.workload.borrow_mut();
        while connection.capacity() > 0 {
            let Some(request) = queue.pop_front() else { return };
            connection.start(workload.message(request.number), Keep::Nothing, request);
        }
    }

    /// Whether a call failed because its auth token has expired. If so, marks connection `nth` for a new login.
    fn has_expired(&self, nth: usize, error: &CallError) -> bool {
        let line = &self.lines[nth];
        let expired = error.needs_login() && line.plan.dial.login.is_some();
        if expired {
            line.expired.set(true);
        }
        expired
    }

    fn record_finished(&self, nth: usize, finished: impl Iterator<Item = FinishedCall<Arrival>>) {
        let now_ns = self.arrivals.now_ns();
        for FinishedCall { context: request, outcome } in finished {
            match outcome {
                Ok(response) => {
                    if let Some(failover) = &self.failover {
                        failover.plan.served.record(now_ns);
                    }
                    let message_bytes = response.message_bytes;
                    self.record.borrow_mut().answered(now_ns, request.due_ns, message_bytes);
                }
                Err(error)
                    if request.retries < RETRIES_MAX
                        && (error == CallError::Unprocessed || self.has_expired(nth, &error)) =>
                {
                    let again = Arrival { retries: request.retries + 1, ..request };
                    self.lines[nth].queue.borrow_mut().push_front(again);
                    continue;
                }
                Err(error) if self.survives(&error) => {
                    self.lines[nth].leaving.set(true);
                    self.ask_again(nth, request, now_ns, error.to_string());
                    continue;
                }
                Err(error) => self.record.borrow_mut().failed(now_ns, error.to_string()),
            }
            self.next(nth, now_ns);
        }
    }
}

impl Line {
    fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    fn record_silence(&self, calls_open: bool) {
        if !calls_open {
            self.silent_since.set(None);
        } else if self.silent_since.get().is_none() {
            self.silent_since.set(Some(Instant::now()));
        }
    }
}

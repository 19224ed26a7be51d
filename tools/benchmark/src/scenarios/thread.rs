//! A scenario's state on one thread: channels, clients, the schedule, and the measurements.

use crate::awaited::{Awaited, AwaitedResponses};
use crate::failover::{self, FailoverPlan, MemberChooser};
use crate::record::{ClientWaits, LoadMeasurements};
use crate::schedule::{Schedule, ScheduledRequest};
use crate::start::{StartBarrier, connect_all};
use bytes::Bytes;
use futures_lite::FutureExt;
use prost::Message;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use urd_tools::grpc::channel::{CallAnswer, Channel};
use urd_tools::grpc::connection::Keep;
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::failover::{Failover, MaybeTransient};
use urd_tools::grpc::resumer::Resumer;
use urd_tools::grpc::status::CallError;
use urd_tools::grpc::unary::framed;
use urd_tools::runtime::{self, Timer};

/// How often a client that waits for its next request checks whether the load has ended.
const STOP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT_CHECK_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// The gRPC methods that scenarios call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Range,
    RangeStream,
    Put,
    Txn,
    Compact,
    Watch,
    LeaseGrant,
    LeaseKeepAlive,
    DeleteRange,
    LeaseRevoke,
    Lock,
    Unlock,
}

impl Method {
    /// The gRPC path of each method, in the order of the variants.
    pub(crate) const PATHS: [&'static str; 12] = [
        "/etcdserverpb.KV/Range",
        "/etcdserverpb.KV/RangeStream",
        "/etcdserverpb.KV/Put",
        "/etcdserverpb.KV/Txn",
        "/etcdserverpb.KV/Compact",
        "/etcdserverpb.Watch/Watch",
        "/etcdserverpb.Lease/LeaseGrant",
        "/etcdserverpb.Lease/LeaseKeepAlive",
        "/etcdserverpb.KV/DeleteRange",
        "/etcdserverpb.Lease/LeaseRevoke",
        "/v3lockpb.Lock/Lock",
        "/v3lockpb.Lock/Unlock",
    ];

    /// The method's index in [`PATHS`](Self::PATHS).
    pub(crate) fn path_index(self) -> usize {
        self as usize
    }
}

pub(crate) struct ThreadPlan {
    pub(crate) thread_index: usize,
    pub(crate) thread_count: usize,
    /// The number of connections of all threads together.
    pub(crate) conns: usize,
    /// The number of clients of all threads together.
    pub(crate) clients: usize,
    /// The server of each of this thread's connections.
    pub(crate) connections: Vec<Dial>,
    pub(crate) first_endpoint: Endpoint,
    /// `None` without `--survive-failover`.
    pub(crate) failover: Option<FailoverPlan>,
    pub(crate) measurements: LoadMeasurements,
    /// Zero for none.
    pub(crate) request_timeout: Duration,
}

pub(crate) struct ScenarioThread {
    pub(crate) index: usize,
    pub(crate) thread_count: usize,
    pub(crate) schedule: Arc<Schedule>,
    pub(crate) measurements: Rc<RefCell<LoadMeasurements>>,
    /// The server for calls that make their own connection.
    pub(crate) first_endpoint: Endpoint,
    start_barrier: Arc<StartBarrier>,
    start_state: Cell<StartState>,
    is_stopped: Cell<bool>,
    awaited: AwaitedResponses,
    request_timeout: Duration,
    /// `None` without `--survive-failover`.
    failover: Option<Rc<MemberChooser>>,
    /// The server of each of the thread's connections.
    dials: Vec<Dial>,
    channels: RefCell<Vec<Rc<Channel>>>,
    clients: Vec<LoadClient>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StartState {
    Preparing,
    Started,
    /// The load will not start, because another thread failed to prepare.
    Cancelled,
}

/// A client, which has one open request at a time.
#[derive(Clone)]
pub(crate) struct LoadClient {
    pub(crate) index_in_thread: usize,
    /// The client's number in the whole run.
    pub(crate) number: u64,
    pub(crate) channel: Rc<Channel>,
}

/// The state of a client after a request.
pub(crate) enum ClientState {
    /// The client takes another request. Without `--rate`, its latency begins `since_ns` after the
    /// start of the run.
    Idle { since_ns: u64 },
    /// The client's connection is lost for good.
    Ended,
}

impl ScenarioThread {
    /// Opens the thread's connections, and distributes its clients over them.
    pub(crate) async fn open(
        plan: ThreadPlan,
        schedule: Arc<Schedule>,
        start_barrier: Arc<StartBarrier>,
    ) -> Result<Rc<ScenarioThread>, String> {
        let ThreadPlan { thread_index, thread_count, conns, connections, .. } = plan;
        let measurements = Rc::new(RefCell::new(plan.measurements));
        let new_chooser =
            |plan| Rc::new(MemberChooser::new(plan, schedule.clone(), measurements.clone()));
        let failover = plan.failover.map(new_chooser);
        let channels = connect_all(&connections, |dial| connect(dial, failover.clone())).await?;
        let mut clients = Vec::new();
        for number in 0..plan.clients {
            // Clients are dealt round-robin to the run's connections, and connections to threads.
            let connection = number % conns;
            if connection % thread_count == thread_index {
                clients.push(LoadClient {
                    index_in_thread: clients.len(),
                    number: number as u64,
                    channel: channels[connection / thread_count].clone(),
                });
            }
        }
        Ok(Rc::new(ScenarioThread {
            index: thread_index,
            thread_count,
            schedule,
            measurements,
            first_endpoint: plan.first_endpoint,
            start_barrier,
            start_state: Cell::new(StartState::Preparing),
            is_stopped: Cell::new(false),
            awaited: AwaitedResponses::default(),
            request_timeout: plan.request_timeout,
            failover,
            dials: connections,
            channels: RefCell::new(channels),
            clients,
        }))
    }

    /// Runs this thread's part of a scenario and returns its results. They are empty if another
    /// thread could not start.
    pub(crate) async fn run_and_measure(
        &self,
        scenario: impl Future<Output = Result<(), String>>,
    ) -> Result<LoadMeasurements, String> {
        let outcome = scenario.or(self.end_at_timeout()).await;
        match self.start_state.get() {
            StartState::Preparing => {
                // The scenario failed during its preparation. Release the other threads, which wait
                // for it at the start barrier.
                self.start_barrier.cancel_run();
                return Err(outcome.err().unwrap_or_else(|| "the load did not begin".into()));
            }
            StartState::Cancelled => return Ok(LoadMeasurements::new()),
            StartState::Started => outcome?,
        }
        let mut measurements = self.measurements.replace(LoadMeasurements::new());
        for channel in self.channels.borrow().iter() {
            measurements.bytes_sent += channel.bytes_sent();
            measurements.bytes_received += channel.bytes_received();
        }
        Ok(measurements)
    }

    /// Returns once a response to any thread has timed out, and records the open requests.
    async fn end_at_timeout(&self) -> Result<(), String> {
        let timeout = self.request_timeout;
        let interval = match timeout {
            Duration::ZERO => TIMEOUT_CHECK_INTERVAL_MAX,
            _ => (timeout / 4).clamp(Duration::from_millis(1), TIMEOUT_CHECK_INTERVAL_MAX),
        };
        let (mut successes, mut checks_without_success) = (0, 0);
        while !self.schedule.is_aborted.load(Relaxed) {
            Timer::new(interval).await;
            let successes_now = self.measurements.borrow().histogram.len();
            if std::mem::replace(&mut successes, successes_now) != successes_now {
                checks_without_success = 0;
            }
            // Requests that each fail slowly, as without a quorum, count as one long wait.
            let checks = self.awaited.check().max(checks_without_success);
            checks_without_success += u32::from(!self.awaited.due_times_ns().is_empty());
            if !timeout.is_zero() && interval * checks >= timeout {
                let error =
                    format!("no successful response within {timeout:?} (--request-timeout)");
                if !self.has_load_begun() {
                    return Err(error);
                }
                self.measurements.borrow_mut().record_error(self.schedule.now_ns(), error);
                self.schedule.is_aborted.store(true, Relaxed);
            }
        }
        for due_ns in self.awaited.due_times_ns() {
            self.measurements.borrow_mut().record_unanswered(self.schedule.now_ns(), due_ns);
        }
        Ok(())
    }

    /// Records a wrong result or another error after which the run makes no sense, and ends the run
    /// on all threads. Never returns.
    pub(crate) async fn abort<T>(&self, kind: &'static str, error: String) -> T {
        self.record_error(kind, error);
        self.schedule.is_aborted.store(true, Relaxed);
        std::future::pending().await
    }

    /// Counts `request` as sent. Keep the result until its response or error is recorded.
    pub(crate) fn begin_request(&self, request: &ScheduledRequest) -> Awaited<'_> {
        self.measurements.borrow_mut().sent += 1;
        self.awaited.add(Some(request.due_ns))
    }

    /// Applies `--request-timeout` to a call, which may be outside of the scheduled load.
    pub(crate) fn begin_call(&self) -> Awaited<'_> {
        self.awaited.add(None)
    }

    /// Waits until all load threads have prepared their scenario, then starts the measured run.
    /// Fails if one of them has failed.
    pub(crate) fn begin_load(&self) -> Result<(), String> {
        let has_started = self.start_barrier.wait_and_start(&self.schedule);
        self.start_state.set(if has_started { StartState::Started } else { StartState::Cancelled });
        if has_started { Ok(()) } else { Err("another thread failed".into()) }
    }

    pub(crate) fn has_load_begun(&self) -> bool {
        self.start_state.get() == StartState::Started
    }

    /// The gRPC connection for the load thread's stream number `nth`. Streams use the thread's
    /// connections round-robin.
    pub(crate) fn channel(&self, nth: usize) -> Rc<Channel> {
        // Additional connections follow those of `dials`, and get no streams.
        self.channels.borrow()[nth % self.dials.len()].clone()
    }

    /// Opens an additional connection to the server of the thread's first connection.
    pub(crate) async fn open_extra_channel(&self) -> Result<Rc<Channel>, String> {
        self.open_channel(self.dials[0].clone()).await
    }

    /// Opens another connection: with `--survive-failover` to endpoint `nth` (round-robin), else to
    /// the thread's first server.
    pub(crate) async fn open_channel_to_endpoint(&self, nth: usize) -> Result<Rc<Channel>, String> {
        let dial = match &self.failover {
            Some(failover) => &failover.plan.dials[nth % failover.plan.dials.len()],
            None => &self.dials[0],
        };
        self.open_channel(dial.clone()).await
    }

    /// Opens an additional connection, whose traffic counts in the report.
    async fn open_channel(&self, dial: Dial) -> Result<Rc<Channel>, String> {
        let channel = connect(dial, self.failover.clone()).await?;
        self.channels.borrow_mut().push(channel.clone());
        Ok(channel)
    }

    pub(crate) fn dial(&self, client: &LoadClient) -> &Dial {
        &self.dials[client.index_in_thread % self.dials.len()]
    }

    /// Divides `count` items, such as watchers, round-robin among the load threads. Returns the
    /// indexes of this thread's items.
    pub(crate) fn own_indexes(&self, count: u64) -> impl Iterator<Item = u64> + use<> {
        (self.index as u64..count).step_by(self.thread_count)
    }

    pub(crate) fn clients(&self) -> &[LoadClient] {
        &self.clients
    }

    pub(crate) fn survives_failover(&self) -> bool {
        self.failover.is_some()
    }

    pub(crate) fn tolerates(&self, error: &impl MaybeTransient) -> bool {
        self.survives_failover() && error.is_transient()
    }

    /// Whether `--duration` has ended the retries of `--survive-failover`.
    pub(crate) fn has_failover_ended(&self) -> bool {
        self.failover.as_ref().is_some_and(|failover| failover.has_ended())
    }

    /// With `--survive-failover`, counts a transient error. The channel moves to another member
    /// after its open calls, and the caller retries there. Returns any other error, and every error
    /// once no request has succeeded for too long.
    pub(crate) fn fail_over(&self, channel: &Channel, error: CallError) -> Result<(), CallError> {
        let Some(failover) = &self.failover else { return Err(error) };
        // Errors from before the measured load count at time 0.
        let now_ns = self.schedule.elapsed_ns().unwrap_or(0);
        let is_given_up = channel.is_dead() || failover.plan.is_outage_too_long(now_ns);
        if is_given_up || !error.is_transient() {
            return Err(error);
        }
        self.measurements.borrow_mut().record_tolerated_error(now_ns, error.to_string());
        // After a loss, the channel is connecting to another member already.
        if !matches!(error, CallError::Lost(_)) {
            channel.leave_after_open_calls();
        }
        Ok(())
    }

    /// Calls [`fail_over`](Self::fail_over), but does not wait for the channel's open calls, which
    /// may be long lists.
    pub(crate) fn fail_over_at_once(
        &self,
        channel: &Channel,
        error: CallError,
    ) -> Result<(), CallError> {
        let is_connected = matches!(error, CallError::Status { .. });
        self.fail_over(channel, error)?;
        if is_connected {
            channel.leave("connection given up for another member".into());
        }
        Ok(())
    }

    /// Records for `--survive-failover` that a member has responded successfully at `at`, which
    /// ends an outage.
    pub(crate) fn record_availability(&self, at: Instant) {
        if let Some(failover) = &self.failover
            && self.has_load_begun()
        {
            failover.plan.response_gaps.record_response(self.schedule.ns_since_start(at));
        }
    }

    /// Takes the next request for a client that is idle since `idle_since_ns`, and waits until the
    /// request is due. `None` once the load has ended.
    pub(crate) async fn next_due_request(&self, idle_since_ns: u64) -> Option<ScheduledRequest> {
        if self.is_stopped.get() {
            return None;
        }
        let request = self.schedule.claim(idle_since_ns)?;
        // Only with `--rate` can a request be due later. The first comparison spares all others a
        // read of the clock.
        while request.due_ns > idle_since_ns
            && !self.is_stopped.get()
            && let Some(wait_ns) = request.due_ns.checked_sub(self.schedule.now_ns())
        {
            Timer::new(Duration::from_nanos(wait_ns).min(STOP_CHECK_INTERVAL)).await;
        }
        (!self.is_stopped.get()).then_some(request)
    }

    /// Ends the thread's load, because the workload needs no further requests.
    pub(crate) fn stop_load(&self) {
        self.schedule.is_fulfilled.store(true, Relaxed);
        self.is_stopped.set(true);
    }

    /// Lets all clients of the thread run `operation` for each request, and records the results.
    /// `operation` returns the kind of the request, and the time of the response or an error.
    pub(crate) async fn run_clients<F>(self: &Rc<Self>, operation: F)
    where
        F: AsyncFn(
                &ScenarioThread,
                &LoadClient,
                ScheduledRequest,
            ) -> (&'static str, Result<Instant, String>)
            + 'static,
    {
        self.run_load(
            async move |thread: &ScenarioThread, client: &LoadClient, _: &Resumer, request| {
                match operation(thread, client, request).await {
                    (kind, Ok(at)) => thread.record_response(kind, &request, at),
                    (kind, Err(error)) => {
                        thread.record_error(kind, error);
                        if client.channel.is_dead() {
                            return ClientState::Ended;
                        }
                    }
                }
                ClientState::Idle { since_ns: thread.schedule.now_ns() }
            },
        )
        .await;
    }

    /// The load loop: each client of the thread is a task that takes due requests until the run
    /// ends. `send` sends one request, and records its result. It may pass the client's resumer to
    /// [`Channel::call_resuming`].
    pub(crate) async fn run_load<F>(self: &Rc<Self>, send: F)
    where
        F: AsyncFn(&ScenarioThread, &LoadClient, &Resumer, ScheduledRequest) -> ClientState
            + 'static,
    {
        let send = Rc::new(send);
        let spawn_client = |client: LoadClient| {
            let thread = self.clone();
            let send = send.clone();
            runtime::spawn_local(Resumer::run(|resumer| async move {
                let mut state = ClientState::Idle { since_ns: thread.schedule.now_ns() };
                while let ClientState::Idle { since_ns } = state
                    && let Some(request) = thread.next_due_request(since_ns).await
                {
                    if since_ns > request.due_ns {
                        let wait =
                            ClientWaits { count: 1, sum_ns: (since_ns - request.due_ns) as f64 };
                        thread.measurements.borrow_mut().client_waits.add(wait);
                    }
                    let _awaited = thread.begin_request(&request);
                    state = send(&thread, &client, &resumer, request).await;
                }
                if matches!(state, ClientState::Ended) {
                    thread.measurements.borrow_mut().has_lost_client = true;
                    // With `--rate`, the other clients would notice the loss only when their
                    // requests are due.
                    if thread.clients.iter().all(|client| client.channel.is_dead()) {
                        thread.is_stopped.set(true);
                    }
                }
            }))
        };
        let tasks: Vec<_> = self.clients.iter().cloned().map(spawn_client).collect();
        for task in tasks {
            task.await;
        }
    }

    /// Records the latency of a successful request: from when it was due until its response arrived
    /// at `at`.
    pub(crate) fn record_response(
        &self,
        kind: &'static str,
        request: &ScheduledRequest,
        at: Instant,
    ) {
        let mut measurements = self.measurements.borrow_mut();
        // No message bytes are added here: `decode` counts them.
        measurements.record_response(self.schedule.ns_since_start(at), request.due_ns, 0);
        measurements.kind_mut(kind).record_latency(self.schedule.due_at(request), at);
    }

    /// Records under `kind` the duration of a successful operation outside the scheduled load, such
    /// as a lease grant.
    pub(crate) fn record_latency(&self, kind: &'static str, begin: Instant, end: Instant) {
        self.measurements.borrow_mut().kind_mut(kind).record_latency(begin, end);
    }

    pub(crate) fn add_to_counter(&self, counter: &'static str, amount: u64) {
        self.measurements.borrow_mut().add_to_counter(counter, amount);
    }

    /// Counts an error both in the totals and under `kind`.
    pub(crate) fn record_error(&self, kind: &'static str, error: String) {
        let mut measurements = self.measurements.borrow_mut();
        measurements.record_error(self.schedule.now_ns(), error);
        measurements.kind_mut(kind).count_error();
    }

    /// Calls `method`, and returns the response with its arrival time. With `--survive-failover`,
    /// retries after transient errors, so a write may be applied twice.
    pub(crate) async fn call<Q: Message, R: Message + Default>(
        &self,
        channel: &Channel,
        method: Method,
        request: &Q,
    ) -> Result<(R, Instant), String> {
        let _awaited = self.begin_call();
        let (at, response) = loop {
            let CallAnswer { at, outcome } =
                channel.call(method.path_index(), framed(request), Keep::Message).await;
            match outcome {
                Ok(response) => break (at, response),
                Err(error) => {
                    self.fail_over_at_once(channel, error).map_err(|error| error.to_string())?;
                }
            }
        };
        self.record_availability(at);
        Ok((self.decode(response.message, "response")?, at))
    }

    /// Decodes a received message and counts its bytes. `what` names the message in an error.
    pub(crate) fn decode<R: Message + Default>(
        &self,
        bytes: Vec<u8>,
        what: &str,
    ) -> Result<R, String> {
        self.measurements.borrow_mut().message_bytes += bytes.len() as u64;
        R::decode(Bytes::from(bytes)).map_err(|error| format!("malformed {what}: {error}"))
    }
}

/// Connects to the endpoint of `dial`. With `failover`, the channel moves to another member
/// whenever one fails or is silent.
async fn connect(dial: Dial, failover: Option<Rc<MemberChooser>>) -> Result<Rc<Channel>, String> {
    let Some(failover) = failover else {
        return Channel::connect(dial).await.map(Rc::new).map_err(|error| error.to_string());
    };
    let channel = Rc::new(Channel::with_failover(dial, failover).await?);
    runtime::spawn_local(failover::leave_silent_members(Rc::downgrade(&channel))).detach();
    Ok(channel)
}

/// The result of `future`, or an error after `timeout`. `what` names the awaited step in that
/// error.
pub(crate) async fn with_timeout<T>(
    timeout: Duration,
    what: &str,
    future: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let expired = async {
        Timer::new(timeout).await;
        Err(format!("{what}: not within {timeout:?}"))
    };
    future.or(expired).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_name_their_paths() {
        let names = [
            (Method::Range, "Range"),
            (Method::RangeStream, "RangeStream"),
            (Method::Put, "Put"),
            (Method::Txn, "Txn"),
            (Method::Compact, "Compact"),
            (Method::Watch, "Watch"),
            (Method::LeaseGrant, "LeaseGrant"),
            (Method::LeaseKeepAlive, "LeaseKeepAlive"),
            (Method::DeleteRange, "DeleteRange"),
            (Method::LeaseRevoke, "LeaseRevoke"),
            (Method::Lock, "Lock"),
            (Method::Unlock, "Unlock"),
        ];
        assert_eq!(names.len(), Method::PATHS.len());
        for (method, name) in names {
            assert_eq!(Method::PATHS[method.path_index()].rsplit('/').next(), Some(name));
        }
    }
}

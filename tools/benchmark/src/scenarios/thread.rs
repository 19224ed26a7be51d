//! A scenario's state on one thread: channels, clients, the schedule, and the measurements.

use super::connections::{Connections, first_turn};
use crate::awaited::{Awaited, AwaitedResponses};
use crate::failover::{FailoverPlan, MemberChooser};
use crate::interrupt::{self, INTERRUPTED};
use crate::record::{ClientWaits, LoadMeasurements, SECOND_NS};
use crate::schedule::{Schedule, ScheduledRequest, nanoseconds};
use crate::shared::SharedByRounds;
use crate::start::StartBarrier;
use bytes::Bytes;
use futures_lite::FutureExt;
use prost::Message;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use urd_base::error::Rejected;
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use urd_tools::grpc::channel::{CallAnswer, Channel};
use urd_tools::grpc::connection::Keep;
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::failover::{Failover, MaybeTransient};
use urd_tools::grpc::resumer::Resumer;
use urd_tools::grpc::status::{CallError, RETRIES_MAX};
use urd_tools::grpc::unary::framed;
use urd_tools::runtime::{self, Timer};

/// How often a client that waits for its next request checks whether the load has ended.
const STOP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT_CHECK_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// How long open requests and events may still take after a signal.
const INTERRUPT_GRACE: Duration = Duration::from_secs(2);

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
    Status,
}

impl Method {
    /// The gRPC path of each method, in the order of the variants.
    pub(crate) const PATHS: [&'static str; 13] = [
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
        "/etcdserverpb.Maintenance/Status",
    ];

    /// The method's index in [`PATHS`](Self::PATHS).
    pub(crate) fn path_index(self) -> usize {
        self as usize
    }
}

pub(crate) struct ThreadPlan {
    pub(crate) thread_index: usize,
    pub(crate) thread_count: usize,
    /// The number of [groups of connections](super::connections) of all threads together.
    pub(crate) groups: usize,
    /// The number of clients of all threads together.
    pub(crate) clients: usize,
    /// One for each endpoint.
    pub(crate) dials: Vec<Dial>,
    pub(crate) first_endpoint: Endpoint,
    /// `None` without `--survive-failover`.
    pub(crate) failover: Option<FailoverPlan>,
    pub(crate) shared: Arc<SharedByRounds>,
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
    pub(crate) shared: Arc<SharedByRounds>,
    pub(crate) connections: Connections,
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
    group: usize,
    /// Chooses the group's connection for its next request. Clients that share a connection move
    /// on together, so that their requests still share writes to the socket.
    turn: u64,
    /// The connection for the client's current request, and its slot.
    pub(crate) channel: Rc<Channel>,
    pub(crate) slot: usize,
}

/// Something that each client of a thread keeps for each connection that it uses, such as a stream.
pub(crate) struct PerRoute<T> {
    kept: Vec<Cell<Option<OnChannel<T>>>>,
    group_size: usize,
}

type OnChannel<T> = (Rc<Channel>, T);

impl<T> PerRoute<T> {
    pub(crate) fn new(thread: &ScenarioThread) -> PerRoute<T> {
        let group_size = thread.connections.group_size;
        PerRoute {
            kept: (0..thread.clients.len() * group_size).map(|_| Cell::new(None)).collect(),
            group_size,
        }
    }

    fn cell(&self, client: &LoadClient) -> &Cell<Option<(Rc<Channel>, T)>> {
        &self.kept[client.index_in_thread * self.group_size + client.slot % self.group_size]
    }

    /// `None` if nothing was put back, or if the connection has moved to another leader since.
    pub(crate) fn take(&self, client: &LoadClient) -> Option<T> {
        let (channel, kept) = self.cell(client).take()?;
        Rc::ptr_eq(&channel, &client.channel).then_some(kept)
    }

    pub(crate) fn put_back(&self, client: &LoadClient, kept: T) {
        self.cell(client).set(Some((client.channel.clone(), kept)));
    }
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
        let ThreadPlan { thread_index, thread_count, groups, .. } = plan;
        let measurements = Rc::new(RefCell::new(LoadMeasurements::default()));
        let new_chooser =
            |plan| Rc::new(MemberChooser::new(plan, schedule.clone(), measurements.clone()));
        let own_groups = (thread_index..groups).step_by(thread_count).len();
        let connections =
            Connections::open(&plan.dials, own_groups, plan.failover.map(new_chooser)).await?;
        let mut clients = Vec::new();
        // Clients are dealt round-robin to the run's groups, and groups to threads.
        for number in
            (0..plan.clients).filter(|number| number % groups % thread_count == thread_index)
        {
            let group = number % groups / thread_count;
            let turn = schedule.first_number + first_turn(number, groups, plan.dials.len()) as u64;
            let slot = connections.slot_in(group, turn);
            clients.push(LoadClient {
                index_in_thread: clients.len(),
                number: number as u64,
                group,
                turn,
                channel: connections.channel(slot),
                slot,
            });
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
            shared: plan.shared,
            connections,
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
                // This thread or another failed during its preparation. Release those that wait at the
                // start barrier.
                self.start_barrier.cancel_run();
                return outcome.map(|()| LoadMeasurements::default());
            }
            StartState::Cancelled => return Ok(LoadMeasurements::default()),
            StartState::Started => outcome?,
        }
        let mut measurements = self.measurements.take();
        (measurements.bytes_sent, measurements.bytes_received) = self.connections.traffic();
        Ok(measurements)
    }

    /// Returns once a response to any thread has timed out, or soon after a signal, and records the
    /// open requests.
    async fn end_at_timeout(&self) -> Result<(), String> {
        let timeout = self.request_timeout;
        let interval = match timeout {
            Duration::ZERO => TIMEOUT_CHECK_INTERVAL_MAX,
            _ => (timeout / 4).clamp(Duration::from_millis(1), TIMEOUT_CHECK_INTERVAL_MAX),
        };
        let (mut successes, mut checks_without_success) = (0, 0);
        let mut interrupted_at = None;
        while !self.schedule.is_aborted.load(Relaxed) {
            Timer::new(interval).await;
            if !self.has_load_begun() && interrupt::has_come() {
                return Err(INTERRUPTED.into());
            } else if self.start_barrier.has_failed() {
                return Ok(());
            } else if interrupt::has_come() {
                self.is_stopped.set(true);
                if interrupted_at.get_or_insert_with(Instant::now).elapsed() > INTERRUPT_GRACE {
                    break;
                }
            }
            let successes_now = self.measurements.borrow().answered;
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
                self.measurements.borrow_mut().record_error(None, self.schedule.now_ns(), error);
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
        self.connections.nth(nth)
    }

    /// `client` with each of the connections that it uses.
    pub(crate) fn routes(&self, client: &LoadClient) -> impl Iterator<Item = LoadClient> {
        (0..self.connections.group_size as u64).map(|turn| {
            let slot = self.connections.slot_in(client.group, turn);
            LoadClient { slot, channel: self.connections.channel(slot), ..client.clone() }
        })
    }

    /// Replaces the token, so that streams which open now begin with a young one.
    pub(crate) async fn log_in_again(&self) -> Result<(), String> {
        let dial = self.connections.dial(0);
        let Some(login) = &dial.login else { return Ok(()) };
        let renewed = Box::pin(login.renew(&dial, login.token().sequence_number)).await;
        renewed.map(drop).map_err(|error| format!("--user: {error}"))
    }

    /// Repeats `attempt` while its token is refused. A channel does that by itself only for single
    /// calls. An attempt that has failed must not leave its stream to the next.
    pub(crate) async fn with_valid_token<T>(
        &self,
        attempt: impl AsyncFn() -> Result<T, String>,
    ) -> Result<T, String> {
        const REFUSALS: [Rejected; 2] = [Rejected::InvalidAuthToken, Rejected::AuthOldRevision];
        for retries in 0..RETRIES_MAX {
            match attempt().await {
                Err(error) if REFUSALS.iter().any(|it| error.contains(it.text())) => {}
                outcome => return outcome,
            }
            // The first refusal may be that of an old stream, whose token is already replaced.
            if retries > 0 {
                self.log_in_again().await?;
            }
        }
        attempt().await
    }

    /// Waits until the member at `channel` has the writes that others have acknowledged, so that a new
    /// watcher gets no events of those. `key` is any that the user may read.
    pub(crate) async fn catch_up(&self, channel: &Channel, key: Bytes) -> Result<(), String> {
        if self.connections.group_size == 1 {
            return Ok(());
        }
        let request = RangeRequest { key, count_only: true, ..RangeRequest::default() };
        self.call::<_, RangeResponse>(channel, Method::Range, &request).await.map(drop)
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
        self.connections.failover.is_some()
    }

    pub(crate) fn tolerates(&self, error: &impl MaybeTransient) -> bool {
        self.survives_failover() && error.is_transient()
    }

    /// Whether `--duration` has ended the retries of `--survive-failover`.
    pub(crate) fn has_failover_ended(&self) -> bool {
        self.connections.failover.as_ref().is_some_and(|failover| failover.has_ended())
    }

    /// With `--survive-failover`, counts a transient error. The channel moves to another member
    /// after its open calls, and the caller retries there. Returns any other error, and every error
    /// once no request has succeeded for too long.
    pub(crate) fn fail_over(&self, channel: &Channel, error: CallError) -> Result<(), CallError> {
        let Some(failover) = &self.connections.failover else { return Err(error) };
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
        if let Some(failover) = &self.connections.failover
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
                let (kind, outcome) = operation(thread, client, request).await;
                thread.record_outcome(kind, client, &request, outcome)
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
        let spawn_client = |mut client: LoadClient| {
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
                    if thread.connections.do_clients_move() {
                        client.slot = thread.connections.slot_in(client.group, client.turn);
                        client.turn += 1;
                        client.channel = thread.connections.channel(client.slot);
                    }
                    state = send(&thread, &client, &resumer, request).await;
                    // A client goes on if only its connection to a former leader is lost.
                    if matches!(state, ClientState::Ended)
                        && !Rc::ptr_eq(&client.channel, &thread.connections.channel(client.slot))
                    {
                        state = ClientState::Idle { since_ns: thread.schedule.now_ns() };
                    }
                }
                if matches!(state, ClientState::Ended) {
                    thread.measurements.borrow_mut().has_lost_client = true;
                    // With `--rate`, the other clients would notice the loss only when their
                    // requests are due.
                    if thread.connections.are_all_dead() {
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

    /// Records the time of a request's response, or its error. Returns the state of its client.
    pub(crate) fn record_outcome(
        &self,
        kind: &'static str,
        client: &LoadClient,
        request: &ScheduledRequest,
        outcome: Result<Instant, String>,
    ) -> ClientState {
        let is_lost = outcome.is_err() && client.channel.is_dead();
        match outcome {
            Ok(at) => self.record_response(kind, request, at),
            Err(error) => self.record_error(kind, error),
        }
        if is_lost {
            ClientState::Ended
        } else {
            ClientState::Idle { since_ns: self.schedule.now_ns() }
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
        let at_ns = self.schedule.ns_since_start(at);
        self.measurements.borrow_mut().record_response(kind, at_ns, request.due_ns);
    }

    /// Records under `kind` the duration of a successful operation outside the scheduled load, such
    /// as a lease grant. Those of the preparation count in the first second.
    pub(crate) fn record_latency(&self, kind: &'static str, begin: Instant, end: Instant) {
        let second =
            if self.has_load_begun() { self.schedule.ns_since_start(end) / SECOND_NS } else { 0 };
        let ns = |at: Instant| nanoseconds(at.saturating_duration_since(self.schedule.created_at));
        self.measurements.borrow_mut().kind_mut(kind).record(second, ns(begin)..ns(end));
    }

    pub(crate) fn add_to_counter(&self, counter: &'static str, amount: u64) {
        self.measurements.borrow_mut().add_to_counter(counter, amount);
    }

    /// Counts an error both in the totals and under `kind`.
    pub(crate) fn record_error(&self, kind: &'static str, error: String) {
        self.measurements.borrow_mut().record_error(Some(kind), self.schedule.now_ns(), error);
    }

    /// Counts an error of a request that has succeeded. No threshold excuses it.
    pub(crate) fn record_wrong_result(&self, error: &str) {
        self.measurements.borrow_mut().record_error(None, self.schedule.now_ns(), error.into());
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
            (Method::Status, "Status"),
        ];
        assert_eq!(names.len(), Method::PATHS.len());
        for (method, name) in names {
            assert_eq!(Method::PATHS[method.path_index()].rsplit('/').next(), Some(name));
        }
    }
}

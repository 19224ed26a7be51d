//! A scenario's state on one thread: channels, clients, the schedule, and the record.

use crate::arrivals::{Arrival, Arrivals, Claim};
use crate::failover::{self, FailoverPlan, TryElsewhere};
use crate::record::LoadMeasurements;
use crate::start::{Gate, LinePlan, connect_all, round_robin};
use bytes::Bytes;
use futures_lite::FutureExt;
use prost::Message;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use urd_tools::grpc::channel::{CallAnswer, Channel};
use urd_tools::grpc::connection::Keep;
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::status::CallError;
use urd_tools::grpc::transport::TransportError;
use urd_tools::grpc::unary::framed;
use urd_tools::runtime::{self, Timer};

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
}

impl Method {
    /// The gRPC path of each method, in the order of the variants.
    pub(crate) const PATHS: [&'static str; 8] = [
        "/etcdserverpb.KV/Range",
        "/etcdserverpb.KV/RangeStream",
        "/etcdserverpb.KV/Put",
        "/etcdserverpb.KV/Txn",
        "/etcdserverpb.KV/Compact",
        "/etcdserverpb.Watch/Watch",
        "/etcdserverpb.Lease/LeaseGrant",
        "/etcdserverpb.Lease/LeaseKeepAlive",
    ];

    /// The method's index in [`PATHS`](Self::PATHS).
    pub(crate) fn path(self) -> usize {
        self as usize
    }
}

/// The connections and settings with which one load thread starts.
pub(crate) struct ThreadPlan {
    pub(crate) thread: usize,
    pub(crate) threads: usize,
    /// The number of connections of all threads together.
    pub(crate) conns: usize,
    pub(crate) lines: Vec<LinePlan>,
    /// The settings for `--survive-failover`. `None`: failed requests are not repeated at another member.
    pub(crate) failover: Option<FailoverPlan>,
    /// Collects the latencies, errors and counters of the load thread. It starts empty.
    pub(crate) record: LoadMeasurements,
}

pub(crate) struct ScenarioThread {
    pub(crate) thread: usize,
    pub(crate) threads: usize,
    pub(crate) arrivals: Arc<Arrivals>,
    pub(crate) record: RefCell<LoadMeasurements>,
    gate: Arc<Gate>,
    begun: Cell<Begun>,
    /// Whether the scenario has ended this thread's load, so that its clients start no more requests.
    stopped: Cell<bool>,
    failover: Option<FailoverPlan>,
    /// The server of each of the thread's connections.
    dials: Vec<Dial>,
    channels: RefCell<Vec<Rc<Channel>>>,
    clients: Vec<LoadClient>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Begun {
    NotYet,
    Yes,
    /// The load will not start, because another thread failed to prepare.
    Never,
}

/// A client, which has one open request at a time.
#[derive(Clone)]
pub(crate) struct LoadClient {
    /// The client's index among the clients of its load thread.
    pub(crate) nth: usize,
    /// The client's number in the whole run.
    pub(crate) number: u64,
    pub(crate) channel: Rc<Channel>,
}

impl ScenarioThread {
    /// Opens the thread's connections, and distributes its clients over them.
    pub(crate) async fn open(
        plan: ThreadPlan,
        arrivals: Arc<Arrivals>,
        gate: Arc<Gate>,
    ) -> Result<Rc<ScenarioThread>, String> {
        let ThreadPlan { thread, threads, conns, lines, failover, record } = plan;
        let channels = connect_all(&lines, |dial| connect(dial, failover.clone())).await?;
        let channels: Vec<Rc<Channel>> = channels.into_iter().map(Rc::new).collect();
        let mut clients = Vec::new();
        for (round, line) in round_robin(lines.iter().map(|line| line.clients)) {
            let number = (thread + line * threads + round * conns) as u64;
            clients.push(LoadClient {
                nth: clients.len(),
                number,
                channel: channels[line].clone(),
            });
        }
        Ok(Rc::new(ScenarioThread {
            thread,
            threads,
            arrivals,
            record: RefCell::new(record),
            gate,
            begun: Cell::new(Begun::NotYet),
            stopped: Cell::new(false),
            failover,
            dials: lines.into_iter().map(|line| line.dial).collect(),
            channels: RefCell::new(channels),
            clients,
        }))
    }

    /// Runs this thread's part of a scenario and returns its results. `None` if another thread could not start.
    pub(crate) async fn run(
        &self,
        part: impl Future<Output = Result<(), String>>,
    ) -> Result<Option<LoadMeasurements>, String> {
        let outcome = part.await;
        match self.begun.get() {
            Begun::NotYet => {
                self.gate.fail();
                return Err(outcome.err().unwrap_or_else(|| "the load did not begin".into()));
            }
            Begun::Never => return Ok(None),
            Begun::Yes => outcome?,
        }
        let mut record = self.record.replace(LoadMeasurements::new());
        for channel in self.channels.borrow().iter() {
            let (sent, received) = channel.traffic();
            record.bytes_sent += sent;
            record.bytes_received += received;
        }
        Ok(Some(record))
    }

    /// Waits until all load threads have prepared their scenario, then starts the measured run. Fails if one of them has failed.
    pub(crate) fn begin(&self) -> Result<(), String> {
        let passed = self.gate.pass(&self.arrivals);
        self.begun.set(if passed { Begun::Yes } else { Begun::Never });
        if passed { Ok(()) } else { Err("another thread failed".into()) }
    }

    /// Whether the preparation is over and the measured load has started.
    pub(crate) fn has_begun(&self) -> bool {
        self.begun.get() == Begun::Yes
    }

    /// The gRPC connection for the load thread's stream number `nth`. Streams use the thread's connections round-robin.
    pub(crate) fn channel(&self, nth: usize) -> Rc<Channel> {
        let channels = self.channels.borrow();
        channels[nth % channels.len()].clone()
    }

    /// Opens an additional connection to the server of the thread's first connection.
    pub(crate) async fn another_channel(&self) -> Result<Rc<Channel>, String> {
        self.channel_to(self.dials[0].clone()).await
    }

    /// Opens another connection: with `--survive-failover` to endpoint `nth` (round-robin), else to the thread's first server.
    pub(crate) async fn channel_to_endpoint(&self, nth: usize) -> Result<Rc<Channel>, String> {
        let dial = match &self.failover {
            Some(failover) => &failover.places[nth % failover.places.len()].1,
            None => &self.dials[0],
        };
        self.channel_to(dial.clone()).await
    }

    async fn channel_to(&self, dial: Dial) -> Result<Rc<Channel>, String> {
        let connected = connect(dial, self.failover.clone()).await;
        let channel = Rc::new(connected.map_err(|error| error.to_string())?);
        self.channels.borrow_mut().push(channel.clone());
        Ok(channel)
    }

    /// The address and connection settings of the server that `client` uses.
    pub(crate) fn dial(&self, client: &LoadClient) -> &Dial {
        &self.dials[client.nth % self.dials.len()]
    }

    /// Divides `all` items, such as watchers, round-robin among the load threads. Returns the indexes of this thread's items.
    pub(crate) fn share(&self, all: u64) -> impl Iterator<Item = u64> + use<> {
        (self.thread as u64..all).step_by(self.threads)
    }

    pub(crate) fn clients(&self) -> &[LoadClient] {
        &self.clients
    }

    /// Whether `--survive-failover` is set, so that requests are retried at another member after a transient error.
    pub(crate) fn survives(&self) -> bool {
        self.failover.is_some()
    }

    /// With `--survive-failover`, tolerates a transient error: counts it, moves the channel to another member, and pauses before
    /// the caller retries. Returns any other error.
    pub(crate) async fn survive(
        &self,
        channel: &Channel,
        error: CallError,
    ) -> Result<(), CallError> {
        let Some(failover) = &self.failover else { return Err(error) };
        // Record errors from before the measured load at time 0: calling `now_ns` would start the measurement's clock.
        let now_ns = if self.has_begun() { self.arrivals.now_ns() } else { 0 };
        let hopeless = channel.is_dead() || failover.served.is_hopeless(now_ns);
        if hopeless || !error.means_try_elsewhere() {
            return Err(error);
        }
        self.record.borrow_mut().survived(now_ns, error.to_string());
        if matches!(error, CallError::Status { .. }) {
            channel.leave();
        }
        Timer::new(failover::PAUSE).await;
        Ok(())
    }

    /// One attempt at a call. With `--survive-failover`, disconnects from a member that is silent for too long.
    async fn answer(
        &self,
        channel: &Channel,
        method: Method,
        request: &impl Message,
    ) -> CallAnswer {
        let answer = channel.call(method.path(), framed(request), Keep::Message);
        let Some(failover) = &self.failover else { return answer.await };
        let silence = async {
            let waited = until_silent(channel).await;
            channel.leave();
            let error = format!("no response within {waited:?}");
            CallAnswer { at: Instant::now(), outcome: Err(CallError::Lost(error)) }
        };
        let answer = answer.or(silence).await;
        if answer.outcome.is_ok() && self.has_begun() {
            failover.served.record(self.arrivals.ns_of(answer.at));
        }
        answer
    }

    /// Takes the next request that the benchmark has to send, and waits until it is due. `None` once the load has ended.
    pub(crate) async fn next(&self) -> Option<Arrival> {
        // At a fixed request rate (open loop), an idle client may take a request that is due only in the future.
        let due_before =
            if self.arrivals.is_open_loop() { u64::MAX } else { self.arrivals.now_ns() };
        if self.stopped.get() {
            return None;
        }
        let Claim::Taken(request) = self.arrivals.claim(due_before) else { return None };
        let due = self.arrivals.due_at(&request);
        let wait = due.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            Timer::new(wait).await;
        }
        if self.stopped.get() { None } else { Some(request) }
    }

    /// Ends the thread's load: [`next`](Self::next) returns `None` from now on.
    pub(crate) fn stop(&self) {
        self.stopped.set(true);
    }

    /// Lets all clients of the thread run `operation` for each request, and records the results. `operation` returns the kind of
    /// the request, and the time of the response or an error.
    pub(crate) async fn drive<F>(self: &Rc<Self>, operation: F)
    where
        F: AsyncFn(
                &ScenarioThread,
                &LoadClient,
                Arrival,
            ) -> (&'static str, Result<Instant, String>)
            + 'static,
    {
        let operation = Rc::new(operation);
        let drive = |client: LoadClient| {
            let site = self.clone();
            let operation = operation.clone();
            runtime::spawn_local(async move {
                while let Some(request) = site.next().await {
                    match operation(&site, &client, request).await {
                        (kind, Ok(at)) => site.answered(kind, &request, at),
                        (kind, Err(error)) => {
                            site.failed(kind, error);
                            if client.channel.is_dead() {
                                return;
                            }
                        }
                    }
                }
            })
        };
        let clients: Vec<_> = self.clients.iter().cloned().map(drive).collect();
        for client in clients {
            client.await;
        }
    }

    /// Records the latency of a successful request: from when it was due until its response arrived at `at`.
    pub(crate) fn answered(&self, kind: &'static str, request: &Arrival, at: Instant) {
        let mut record = self.record.borrow_mut();
        record.answered(self.arrivals.ns_of(at), request.due_ns, 0);
        record.kind(kind).ended(self.arrivals.due_at(request), at);
    }

    /// Records under `kind` the duration of a successful operation outside the scheduled load, such as a lease grant.
    pub(crate) fn ended(&self, kind: &'static str, begin: Instant, end: Instant) {
        self.record.borrow_mut().kind(kind).ended(begin, end);
    }

    pub(crate) fn count(&self, counter: &'static str, more: u64) {
        self.record.borrow_mut().count(counter, more);
    }

    pub(crate) fn failed(&self, kind: &'static str, error: String) {
        let mut record = self.record.borrow_mut();
        record.failed(self.arrivals.now_ns(), error);
        record.kind(kind).failed();
    }

    /// Calls `method`, and returns the response with its arrival time. With `--survive-failover`, retries after transient errors,
    /// so a write may be applied twice.
    pub(crate) async fn call<Q: Message, R: Message + Default>(
        &self,
        channel: &Channel,
        method: Method,
        request: &Q,
    ) -> Result<(R, Instant), String> {
        let (at, response) = loop {
            let CallAnswer { at, outcome } = self.answer(channel, method, request).await;
            match outcome {
                Ok(response) => break (at, response),
                Err(error) => {
                    self.survive(channel, error).await.map_err(|error| error.to_string())?;
                }
            }
        };
        Ok((self.decode(response.message, "response")?, at))
    }

    /// Decodes a received message and counts its bytes. `what` names the message in an error.
    pub(crate) fn decode<R: Message + Default>(
        &self,
        bytes: Vec<u8>,
        what: &str,
    ) -> Result<R, String> {
        self.record.borrow_mut().message_bytes += bytes.len() as u64;
        R::decode(Bytes::from(bytes)).map_err(|error| format!("malformed {what}: {error}"))
    }
}

/// The timeout of a call: returns once `channel` has received nothing for [`failover::SILENCE_MAX`], or after
/// [`failover::REQUEST_MAX`] even if a large response is still arriving. The result is the limit that was reached.
async fn until_silent(channel: &Channel) -> Duration {
    let begin = Instant::now();
    let mut received = None;
    while begin.elapsed() < failover::REQUEST_MAX {
        let (_, bytes) = channel.traffic();
        if received.replace(bytes) == Some(bytes) {
            return failover::SILENCE_MAX;
        }
        Timer::new(failover::SILENCE_MAX).await;
    }
    failover::REQUEST_MAX
}

/// Connects to the endpoint of `dial`. If that fails, tries the next endpoints in the list of `failover`, if given.
async fn connect(dial: Dial, failover: Option<FailoverPlan>) -> Result<Channel, TransportError> {
    let Some(failover) = failover else { return Channel::connect(dial).await };
    let mut dials: Vec<Dial> = failover.places.into_iter().map(|(_, dial)| dial).collect();
    let first = dials.iter().position(|other| other.address == dial.address).unwrap_or(0);
    dials.rotate_left(first);
    Channel::connect_to_any(dials, failover::HOPELESS_AFTER).await
}

/// The result of `future`, or an error after `timeout`.
pub(crate) async fn within<T>(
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
        ];
        assert_eq!(names.len(), Method::PATHS.len());
        for (method, name) in names {
            assert_eq!(Method::PATHS[method.path()].rsplit('/').next(), Some(name));
        }
    }
}

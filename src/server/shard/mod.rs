//! One shard: an executor with its connections, and the requests that it has sent to the log shard.
//!
//! Requests that arrive in one pass of the executor's loop are sent together: a task that runs at the end of the pass
//! hands them to the log shard. The responses to a batch arrive together, too, and are written before any connection
//! flushes.

pub(super) mod access;
mod answers;
mod leader;
mod lease_requests;
mod node;
mod shared;
mod slices;
pub(super) mod table;
mod threads;
pub(super) mod tokens;
mod waiter;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use bytes::Bytes;
use slab::Slab;
use tokio::sync::{oneshot, watch};
use urd_api::node::{StateAccess, Tasks};
use urd_api::read::WaitingRead;
use urd_api::state::ShardState;
use urd_api::v3::watch::hub::WatchHub;
use urd_api::{http, v2, v3};
use urd_base::error::{Error, Unavailable};
use urd_base::limits;
use urd_base::random::SplitMix64;
use urd_member::batches::Batches;
use urd_member::leases::timeout_error;
use urd_member::slow::SlowEntry;
use urd_member::{self as member, RequestKey, ShardRequest, ShardResponse};
use urd_monitoring::audit;
use urd_rpc::body::Body;
use urd_rpc::call::Call;
use urd_rpc::fair::Turns;
use urd_rpc::gateway;
use urd_rpc::scope::Scope;
use urd_rpc::service::Service;
use urd_rpc::slow::{SlowCallDetails, SlowCalls, WriteStages};
use urd_runtime as runtime;
use urd_store::command::BatchBuilder;

use self::answers::Answers;
use self::leader::LeaderWatch;
use self::lease_requests::LeaseRequests;
pub use self::shared::MemberShared;
use self::threads::Threads;
use self::waiter::WriteWaiter;
use super::mesh::ToLog;
use super::mesh::uplink::Uplink;
use super::mesh::watching::WatcherProgress;
use super::signal::Signal;

/// While a shard is at half of its limit of waiting writes, a connection with more requests in progress than this gets "too many
/// requests", so that other connections find capacity.
const REQUESTS_OF_A_BUSY_CONNECTION_MAX: usize = 5_000;
/// Interval at which requests are checked for timeouts, and a shard records that it runs.
const TIMEOUT_INTERVAL: Duration = Duration::from_millis(500);

/// The state of one executor that serves clients, with the requests that it has sent to the log shard.
pub struct Shard {
    pub id: usize,
    shared: Arc<MemberShared>,
    /// The state that the API's handlers keep on this shard, such as watchers and authentication tokens.
    state: ShardState,
    uplink: Uplink,
    batches: RefCell<Batches<WriteWaiter, WaitingRead>>,
    /// Reads that must wait until this member has caught up with the etcd that the cluster follows.
    reads_of_etcd: RefCell<Vec<WaitingRead>>,
    leases: LeaseRequests,
    /// Callers that wait for a transfer of leadership.
    transfers: RefCell<Slab<oneshot::Sender<Result<(), Error>>>>,
    /// Wakes the task that sends the queued requests to the log shard.
    flush: Signal,
    /// Wakes the task that delivers new events to watchers.
    news: Signal,
    answers: Answers,
    leader: LeaderWatch,
    /// Served `Range` requests that have not been added to the metrics yet.
    ranges: Cell<u64>,
    threads: Threads,
    draining: watch::Sender<bool>,
}

impl Shard {
    /// Creates a shard. Call [`Shard::start`] to start its tasks.
    pub fn new(id: usize, shared: Arc<MemberShared>, uplink: Uplink) -> Rc<Self> {
        assert_eq!(
            id == 0,
            matches!(uplink, Uplink::Local(_)),
            "invariant: shard 0, and no other, runs on the log shard's executor"
        );
        // Give each shard another seed, so that the shards choose different lease ids.
        let seed = SplitMix64::new(shared.startup.seed.wrapping_add(id as u64)).draw();
        Rc::new(Self {
            id,
            state: state(id, &shared),
            uplink,
            batches: RefCell::default(),
            reads_of_etcd: RefCell::default(),
            leases: LeaseRequests::new(seed),
            transfers: RefCell::default(),
            flush: Signal::default(),
            news: Signal::default(),
            answers: Answers::default(),
            leader: LeaderWatch::default(),
            ranges: Cell::new(0),
            threads: Threads::new(&shared.shards.cpus),
            draining: watch::Sender::new(false),
            shared,
        })
    }

    /// Spawns this shard's background tasks, which notify watchers, send client requests to the log shard, and time them out.
    pub fn start(self: &Rc<Self>) {
        let shard = Rc::clone(self);
        self.spawn(async move {
            loop {
                shard.news.wait().await;
                shard.watching().is_notified.store(false, SeqCst);
                while v3::watch::deliver_events(&*shard) | v2::deliver_events(&*shard) {
                    slices::pause().await;
                }
            }
        });
        let shard = Rc::clone(self);
        self.spawn(async move {
            loop {
                runtime::sleep(shard.shared.limits.watch_progress_interval).await;
                let mut next = Some(0);
                while let Some(stream) = next {
                    next = shard.state.watchers.borrow_mut().interval(stream);
                    slices::pause().await;
                }
            }
        });
        runtime::spawn_local(slices::grant_turns(Rc::clone(self))).detach();
        let shard = Rc::clone(self);
        self.spawn(async move {
            loop {
                shard.flush.wait().await;
                // Yield first, so that all runnable tasks can add their requests to the batch.
                futures_lite::future::yield_now().await;
                shard.send_requests();
                shard.catch_up_with_etcd();
            }
        });
        let shard = Rc::clone(self);
        self.spawn(async move { shard.answers.measure(&shard.shared.metrics).await });
        let shard = Rc::clone(self);
        self.spawn(async move {
            loop {
                runtime::tick(TIMEOUT_INTERVAL).await;
                let now = Instant::now();
                shard.shared.shards.progress.record_shard(shard.id, now);
                shard.end_overdue(now);
                let leader = shard.shared.publication.load().leader;
                // As in etcd, the leader counts as lost after three election timeouts without one.
                let patience = 3 * shard.shared.limits.election_timeout;
                shard.leader.record(leader, now, patience);
            }
        });
    }

    /// Sends a request to the log shard, which runs raft.
    pub fn request(&self, request: ShardRequest) {
        self.uplink.post(ToLog { shard: self.id, request });
    }

    /// Updates the metrics with the `Range` requests that this shard has served, and with its current watchers.
    pub fn count(&self) {
        self.shared.metrics.ranges(self.ranges.take());
        self.shared.metrics.watched(self.id, &self.state.watchers.borrow().watched());
    }

    /// Ends long-lived streams, such as watches, for a shutdown.
    pub fn drain(&self) {
        let was_draining = self.draining.send_replace(true);
        debug_assert!(!was_draining, "invariant: a shard is asked to drain once");
        self.state.watchers.borrow_mut().wake_all();
        self.state.v2_watchers.borrow_mut().wake_all();
    }

    pub fn shared(&self) -> &Arc<MemberShared> {
        &self.shared
    }

    fn send_requests(&self) {
        let requests = self.leases.next_batch();
        if !requests.is_empty() {
            self.request(ShardRequest::Leases(requests));
        }
        let now = Instant::now();
        loop {
            // The borrow must end before the request is sent.
            let Some(request) = self.batches.borrow_mut().next_request(now) else { break };
            self.request(request);
        }
    }

    /// During a migration, resumes the waiting linearizable reads once this member has applied all that etcd has.
    fn catch_up_with_etcd(self: &Rc<Self>) {
        let reads = self.reads_of_etcd.take();
        if reads.is_empty() {
            return;
        }
        let shard = Rc::clone(self);
        self.spawn(async move {
            let outcome = v3::migration::catch_up(&shard).await;
            for read in reads {
                v3::resume(&shard, read, outcome);
            }
        });
    }

    pub fn receive(self: &Rc<Self>, response: ShardResponse) {
        match response {
            ShardResponse::Applied { key, outcomes, view, stages, slow } => {
                let requests = outcomes.len();
                let is_traced = self.shared.monitors.has_tracer();
                let published = self.shared.publication.load();
                assert!(
                    published.view.applied() >= view.applied(),
                    "invariant: an entry is published before its responses"
                );
                let waiters = self.settle(key);
                // Not in release builds: the outcomes are those of the entry that the leader has sent.
                debug_assert_eq!(waiters.len(), requests, "invariant: an outcome for each request");
                for (place, (waiter, outcome)) in waiters.into_iter().zip(outcomes).enumerate() {
                    if let Some(mut waiter) = waiter {
                        if is_traced && let Some(stages) = &stages {
                            waiter.written(&api_stages(stages), stages.published);
                        }
                        let answer = || waiter.answer(self, &published, &view, outcome);
                        let details = || slow.as_ref().map(|entry| details_of(entry, place));
                        self.state.slow_calls.answer(answer, || details().unwrap_or_default());
                    }
                }
                if let Some(stages) = stages {
                    self.answers.push(stages.published, requests);
                }
            }
            ShardResponse::Failed { key, unavailable } => {
                for waiter in self.settle(key).into_iter().flatten() {
                    waiter.fail(unavailable);
                }
            }
            ShardResponse::Readable { key, outcome } => {
                let reads = self.batches.borrow_mut().settle_reads(key);
                for read in reads {
                    v3::resume(self, read, outcome);
                }
            }
            ShardResponse::Leases(responses) => self.leases.settle(responses),
            ShardResponse::LeaderMoved { key, outcome } => {
                let caller = self.transfers.borrow_mut().try_remove(key);
                let caller = caller.expect("invariant: a transfer of leadership has one response");
                // Ignore a failed send: the client that requested the leadership transfer has disconnected.
                caller.send(outcome).ok();
            }
        }
    }

    /// Wakes the task that sends the events of a newly published view to this shard's watchers.
    pub fn wake_watchers(&self) {
        self.news.set();
    }

    /// Adds a write of about `bytes` bytes to the next batch for the log shard, or fails it if too many are waiting.
    fn append(&self, bytes: usize, waiter: WriteWaiter, append: impl FnOnce(&mut BatchBuilder)) {
        let mut batches = self.batches.borrow_mut();
        // A busy shard accepts requests only from connections that have few in progress.
        let has_many = || waiter.under_way() > REQUESTS_OF_A_BUSY_CONNECTION_MAX;
        if batches.is_full() || batches.is_busy() && has_many() {
            drop(batches);
            self.shared.memory.count_refused();
            return waiter.fail(Unavailable::TooManyRequests);
        }
        batches.add_write(Instant::now, bytes, waiter, append);
        self.flush.set();
    }

    fn settle(&self, key: RequestKey) -> Vec<Option<WriteWaiter>> {
        let waiters = self.batches.borrow_mut().settle_writes(key);
        if self.batches.borrow().has_open() {
            self.flush.set();
        }
        waiters
    }

    fn watching(&self) -> &WatcherProgress {
        self.shared.shards.watching.get(self.id).expect("invariant: every shard has a place there")
    }

    /// Fails the requests that have timed out. A write that has timed out may still be applied.
    pub fn end_overdue(self: &Rc<Self>, now: Instant) {
        let limits = &self.shared.limits;
        let is_overdue = |timeout| move |at: Instant| now.duration_since(at) > timeout;
        // The clients of a member that cannot keep up should try another one soon. Renewals of leases need no disk here.
        let timeout = match self.shared.publication.load().sheds_clients {
            true => limits.election_timeout / 2,
            false => limits.request_timeout(),
        };
        let (waiters, reads) = self.batches.borrow_mut().take_overdue(is_overdue(timeout));
        let error = timeout_error(!self.is_leaderless());
        self.leases.end_overdue(is_overdue(limits.request_timeout()), Err(error));
        for waiter in waiters {
            waiter.fail(Unavailable::TimedOut);
        }
        for read in reads {
            v3::resume(self, read, Err(Unavailable::TimedOut));
        }
    }
}

fn state(shard: usize, shared: &MemberShared) -> ShardState {
    let mut hub = WatchHub::new(shared.limits.request_bytes + limits::REQUEST_OVERHEAD_BYTES);
    hub.count_in(Arc::clone(&shared.memory));
    ShardState {
        scrubs: Arc::clone(&shared.metrics.scrubs),
        identity: shared.identity,
        limits: shared.limits,
        started: shared.startup.time,
        origins: shared.access.origins.clone(),
        migration: Arc::clone(&shared.migration),
        authenticator: shared.access.authenticator(),
        sampler: shared.console.busiest.as_ref().map(|busiest| busiest.sampler(shard)),
        slow_calls: Rc::new(SlowCalls::new(Arc::clone(&shared.monitors.slow))),
        large_responses: Cell::new(0),
        watchers: RefCell::new(hub),
        v2_watchers: RefCell::default(),
        v2_logins: v2::logins::Logins::with_cost(urd_config::auth::BCRYPT_COST_DEFAULT),
        v2_tally: Arc::clone(&shared.monitors.v2_tally),
        turns: Turns::new(Arc::clone(&shared.memory)),
    }
}

/// Describes the request with index `place` in a slow raft entry, for the warning about slow requests.
fn details_of(entry: &SlowEntry, place: usize) -> SlowCallDetails {
    let Some((command, stages)) = entry.request(place) else { return SlowCallDetails::default() };
    SlowCallDetails::of_command(&command, Some(api_stages(&stages)))
}

fn api_stages(stages: &member::stages::EntryStages) -> WriteStages {
    let member::stages::EntryStages { queue, log_write, replication, apply, .. } = *stages;
    WriteStages { queue, log_write, replication, apply }
}

impl Service for Shard {
    fn call(self: &Rc<Self>, call: Call) {
        let Some(call) = v3::cost::admit(&**self, call) else { return };
        let call = match &self.shared.monitors.observers {
            Some(observers) => observers.observe(call),
            None => call,
        };
        v3::dispatch(self, call);
    }

    async fn http(
        self: &Rc<Self>,
        scope: Scope,
        client: &Rc<urd_rpc::ClientInfo>,
        mut request: ::http::Request<Bytes>,
    ) -> ::http::Response<Body> {
        let audit = self.shared.monitors.audit_log();
        let entry = audit.and_then(|audit| audit::requests::begin(audit, client, &mut request));
        let response = http::serve(self, scope, client, request).await;
        if let Some(entry) = entry {
            entry.end(&response);
        }
        response
    }

    fn allowed_hosts(&self) -> &[String] {
        &self.shared.access.allowed_hosts
    }

    fn gateway(&self) -> Option<gateway::GatewaySettings<'_>> {
        if !self.shared.limits.gateway {
            return None;
        }
        Some(gateway::GatewaySettings {
            origins: &self.shared.access.origins,
            is_auth_enabled: self.is_auth_enabled(),
        })
    }
}

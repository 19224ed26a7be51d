//! One shard: the requests that its services have sent to the log shard, and their responses.
//!
//! Requests that arrive in one pass of the executor's loop are sent together: a task that runs at
//! the end of the pass hands them to the log shard. The responses to a batch arrive together, too,
//! and are written before any connection flushes.
//!
//! The server, the simulator and the fuzzers run the same [`Shard`], each with a [`ShardHost`].

mod held_writes;
mod host;
mod leader;
mod lease_requests;
mod node;
mod publication;
mod waiter;
mod watching;

use std::cell::{LazyCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use bytes::Bytes;
use slab::Slab;
use tokio::sync::{oneshot, watch};
use urd_base::error::{Error, Unavailable};
use urd_base::signal::Signal;
use urd_member::batches::{Batches, Waiters};
use urd_member::leases::timeout_error;
use urd_member::slow::SlowEntry;
use urd_member::{self as member, RequestKey, ShardRequest, ShardResponse};
use urd_rpc::call::Call;
use urd_rpc::slow::{SlowCallDetails, WriteStages};
use urd_rpc::status::CANCELLED;
use urd_store::command::{Batch, BatchBuilder, CommandKind};

use self::held_writes::{HeldWrite, HeldWrites};
pub use self::host::{ReadLength, ShardHost};
use self::leader::LeaderWatch;
use self::lease_requests::LeaseRequests;
pub use self::publication::Publication;
use self::waiter::WriteWaiter;
pub use self::watching::{WatcherNotifier, WatcherProgress};
use crate::node::ApiMeasurement;
pub use crate::node::HostUpkeep;
use crate::node::{StateAccess, Tasks};
use crate::read::WaitingRead;
use crate::state::ShardState;
use crate::{v2, v3};

/// The state of one executor that serves clients, with the requests that it has sent to the log
/// shard.
pub struct Shard<H> {
    host: H,
    state: ShardState,
    batches: RefCell<Batches<WriteWaiter, WaitingRead>>,
    /// Empty unless `batches` are full.
    held_writes: RefCell<HeldWrites>,
    /// Reads that must wait until this member has caught up with the etcd that the cluster follows.
    reads_awaiting_etcd: RefCell<Vec<WaitingRead>>,
    lease_requests: LeaseRequests,
    /// Callers that wait for a transfer of leadership.
    leadership_transfers: RefCell<Slab<oneshot::Sender<Result<(), Error>>>>,
    /// Wakes the task that sends the queued requests to the log shard.
    send_signal: Signal,
    /// Wakes the task that delivers new events to watchers.
    events_signal: Signal,
    leader: LeaderWatch,
    draining: watch::Sender<bool>,
}

impl<H: ShardHost> Shard<H> {
    /// Call [`Shard::start`] next. `seed` determines the ids of new leases.
    pub fn new(host: H, state: ShardState, seed: u64) -> Rc<Self> {
        state.watchers.borrow_mut().share_interest_in(Arc::clone(&host.watching().interest));
        Rc::new(Self {
            host,
            state,
            batches: RefCell::default(),
            held_writes: RefCell::default(),
            reads_awaiting_etcd: RefCell::default(),
            lease_requests: LeaseRequests::new(seed),
            leadership_transfers: RefCell::default(),
            send_signal: Signal::default(),
            events_signal: Signal::default(),
            leader: LeaderWatch::default(),
            draining: watch::Sender::new(false),
        })
    }

    pub fn host(&self) -> &H {
        &self.host
    }

    /// Spawns the shard's background tasks. The caller must spawn one more, which grants the turns
    /// queued in [`ShardState::turns`].
    pub fn start(self: &Rc<Self>) {
        self.spawn_with(Self::run_event_delivery);
        self.spawn_with(v3::watch::run_sweeps);
        self.spawn_with(Self::run_progress_notifications);
        self.spawn_with(Self::run_request_sending);
        self.spawn_with(Self::run_timeouts);
    }

    async fn run_event_delivery(self: Rc<Self>) {
        loop {
            self.events_signal.wait().await;
            // Let the log shard send a notification for the next change again.
            self.host.watching().is_notified.store(false, SeqCst);
            // `|` does not short-circuit, so both APIs deliver some events in each step.
            while v3::watch::deliver_events(&*self) | v2::deliver_events(&*self) {
                self.host.pause().await;
            }
        }
    }

    async fn run_progress_notifications(self: Rc<Self>) {
        loop {
            self.sleep(self.state.limits.watch_progress_interval).await;
            // The shard is not woken for changes that concern none of its watchers.
            if v3::watch::deliver_events(&*self) {
                self.events_signal.set();
            }
            let mut next_stream = Some(0);
            while let Some(stream) = next_stream {
                next_stream = self.state.watchers.borrow_mut().send_periodic_progress(stream);
                self.host.pause().await;
            }
        }
    }

    async fn run_request_sending(self: Rc<Self>) {
        loop {
            self.send_signal.wait().await;
            // Yield first, so that all runnable tasks can add their requests to the batch.
            futures_lite::future::yield_now().await;
            self.send_requests();
            self.start_migration_reads();
        }
    }

    async fn run_timeouts(self: Rc<Self>) {
        loop {
            let now = self.host.tick().await;
            self.end_overdue(now);
            self.state
                .sampler
                .tick(now, |census| self.state.watchers.borrow_mut().take_census(census));
            let leader = self.host.publication().load().leader;
            // As in etcd, the leader counts as lost after three election timeouts without one.
            let leaderless_timeout = 3 * self.state.limits.election_timeout;
            self.leader.update_leader_since(leader, || self.host.unix_nanoseconds());
            self.leader.update_is_lost(leader, now, leaderless_timeout);
        }
    }

    /// Admits a call, and passes it to its service. The response goes to `call.reply`, now or
    /// later.
    pub fn call(self: &Rc<Self>, call: Call) {
        if let Some(call) = v3::cost::admit(self, call, Self::serve_admitted) {
            self.serve_admitted(call);
        }
    }

    #[inline]
    fn serve_admitted(self: &Rc<Self>, call: Call) {
        v3::dispatch(self, self.host.observe(call));
    }

    /// Ends long-lived streams, such as watches, for a shutdown.
    pub fn drain(&self) {
        let was_draining = self.draining.send_replace(true);
        debug_assert!(!was_draining, "invariant: a shard is asked to drain once");
        self.state.watchers.borrow_mut().wake_all();
        self.state.v2_watchers.borrow_mut().wake_all();
    }

    /// Drops the waiting calls without a response. They may hold the shard, so a host that outlives
    /// it needs this to free it.
    pub fn abandon(&self) {
        self.batches.take();
        self.held_writes.take();
        self.reads_awaiting_etcd.take();
    }

    /// Writes stay queued while too many batches are in flight.
    fn send_requests(&self) {
        let requests = self.lease_requests.take_unsent();
        if !requests.is_empty() {
            self.host.post(ShardRequest::Leases(requests));
        }
        let now = self.host.now();
        loop {
            // The borrow must end before the request is sent.
            let Some(request) = self.batches.borrow_mut().next_request(now) else { break };
            self.host.post(request);
        }
    }

    /// During a migration, resumes the waiting linearizable reads once this member has applied all
    /// that etcd has.
    fn start_migration_reads(self: &Rc<Self>) {
        let reads = self.reads_awaiting_etcd.take();
        if reads.is_empty() {
            return;
        }
        self.spawn_with(|shard| async move {
            let outcome = v3::migration::catch_up(&shard).await;
            for read in reads {
                v3::resume_read(&shard, read, outcome);
            }
        });
    }

    pub fn receive(self: &Rc<Self>, response: ShardResponse) {
        match response {
            ShardResponse::Applied { key, outcomes, view, stages, slow: slow_entry } => {
                let request_count = outcomes.len();
                let is_traced = self.host.is_traced();
                let published = self.host.publication().load();
                assert!(
                    published.view.applied() >= view.applied(),
                    "invariant: an entry is published before its responses"
                );
                let waiters = self.take_write_waiters(key).callers;
                // The entry comes from the leader, and a faulty peer must not crash a release
                // build.
                debug_assert_eq!(
                    waiters.len(),
                    request_count,
                    "invariant: an outcome for each request"
                );
                for (request_index, (waiter, outcome)) in
                    waiters.into_iter().zip(outcomes).enumerate()
                {
                    // The waiter is `None` if its call has timed out.
                    if let Some(mut waiter) = waiter {
                        if is_traced && let Some(stages) = &stages {
                            waiter.trace_stages(&api_stages(stages), stages.published);
                        }
                        let answer = || waiter.answer(self, &published, &view, outcome);
                        let details =
                            || slow_entry.as_ref().map(|entry| details_of(entry, request_index));
                        self.state.slow_calls.answer(answer, || details().unwrap_or_default());
                    }
                }
                if let Some(stages) = stages {
                    self.host.measure(ApiMeasurement::Responses {
                        published: stages.published,
                        count: request_count,
                    });
                }
            }
            ShardResponse::Failed { key, unavailable } => {
                self.fail_writes(self.take_write_waiters(key), unavailable);
            }
            ShardResponse::Readable { key, outcome } => {
                let reads = self.batches.borrow_mut().settle_reads(key);
                for read in reads {
                    v3::resume_read(self, read, outcome);
                }
            }
            ShardResponse::Leases(responses) => self.lease_requests.deliver_responses(responses),
            ShardResponse::LeaderMoved { key, outcome } => {
                let caller = self.leadership_transfers.borrow_mut().try_remove(key);
                let caller = caller.expect("invariant: a transfer of leadership has one response");
                // The client may have disconnected.
                caller.send(outcome).ok();
            }
        }
    }

    pub fn wake_watchers(&self) {
        self.events_signal.set();
    }

    /// Adds a write of about `bytes` bytes to the next batch.
    fn append_write(
        &self,
        bytes: usize,
        waiter: WriteWaiter,
        encode: impl FnOnce(&mut BatchBuilder),
    ) {
        self.batches.borrow_mut().add_write(|| self.host.now(), bytes, waiter, encode);
        self.send_signal.set();
    }

    /// Adds a v3 request to the next batch, or holds it back while the batches are full. With
    /// authentication its user goes along, for the store's permission check.
    fn append_call(&self, kind: CommandKind, message: &Bytes, waiter: WriteWaiter) {
        if self.batches.borrow().is_full() {
            return self.hold_call(kind, message, waiter);
        }
        let caller = if self.is_auth_enabled() { waiter.caller().cloned() } else { None };
        self.append_write(message.len(), waiter, |batch| {
            if let Some(caller) = caller {
                batch.append_caller(&caller);
            }
            batch.append(kind, message);
        });
    }

    #[cold]
    fn hold_call(&self, kind: CommandKind, message: &Bytes, waiter: WriteWaiter) {
        let share = waiter.scheduler_share();
        let write = HeldWrite::V3(kind, message.clone(), waiter);
        self.held_writes.borrow_mut().push(self.host.now(), &share, write);
    }

    /// Fills the batches with held writes, before a new write can take their place.
    #[cold]
    fn release_held_writes(&self) {
        let now = self.host.now();
        while !self.batches.borrow().is_full() {
            let Some(write) = self.held_writes.borrow_mut().pop(now) else { break };
            match write {
                HeldWrite::V3(_, _, WriteWaiter::KeyWrite(reply)) if reply.cancelled() => {
                    reply.fail(CANCELLED);
                }
                HeldWrite::V3(kind, message, waiter) => self.append_call(kind, &message, waiter),
                HeldWrite::V2(request, sender) => {
                    if let Some(request) = request.upgrade() {
                        self.append_v2(&request, sender);
                        drop(request);
                    }
                }
            }
        }
    }

    /// The warnings about slow calls get the requests' keys.
    #[cold]
    fn fail_writes(&self, waiters: Waiters<WriteWaiter>, unavailable: Unavailable) {
        let batch = LazyCell::new(|| Batch::decode(waiters.requests?.finish()).ok());
        for (position, waiter) in waiters.callers.into_iter().enumerate() {
            let Some(waiter) = waiter else { continue };
            let details = || {
                let command = batch.as_ref().and_then(|it| it.commands().get(position));
                command.map(|it| SlowCallDetails::of_command(it, None)).unwrap_or_default()
            };
            self.state.slow_calls.answer(|| waiter.fail(unavailable), details);
        }
    }

    fn take_write_waiters(&self, key: RequestKey) -> Waiters<WriteWaiter> {
        let waiters = self.batches.borrow_mut().settle_writes(key);
        if !self.held_writes.borrow().is_empty() {
            self.release_held_writes();
        }
        // Only a few batches may be in flight, so the next one may have waited for this one.
        if self.batches.borrow().has_open() {
            self.send_signal.set();
        }
        waiters
    }

    /// Fails the requests that have timed out. A write that has timed out may still be applied.
    pub fn end_overdue(self: &Rc<Self>, now: Instant) {
        let timeout = self.host.request_timeout();
        let is_overdue = |requested_at: Instant| now.duration_since(requested_at) > timeout;
        let (waiters, reads) = self.batches.borrow_mut().take_overdue(is_overdue);
        let lease_error = timeout_error(/* has_leader */ !self.is_leaderless());
        self.lease_requests.end_overdue(is_overdue, Err(lease_error));
        for waiters in waiters {
            self.fail_writes(waiters, Unavailable::TimedOut);
        }
        let held_writes = self.held_writes.borrow_mut().take_if_stuck(is_overdue);
        for write in held_writes {
            self.fail_writes(write.into_waiters(), Unavailable::TimedOut);
        }
        for read in reads {
            v3::resume_read(self, read, Err(Unavailable::TimedOut));
        }
    }
}

/// Describes one request of a slow entry, for the warning about slow requests.
fn details_of(entry: &SlowEntry, request_index: usize) -> SlowCallDetails {
    let Some((command, stages)) = entry.request(request_index) else {
        return SlowCallDetails::default();
    };
    SlowCallDetails::of_command(&command, Some(api_stages(&stages)))
}

fn api_stages(stages: &member::stages::EntryStages) -> WriteStages {
    let member::stages::EntryStages { queue, log_write, replication, apply, .. } = *stages;
    WriteStages { queue, log_write, replication, apply }
}

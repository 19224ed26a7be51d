//! A member with one shard and without raft and disk: it applies proposals immediately. So requests run through the real
//! services to a real store in one thread.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use urd_api::auth::{Authenticator, Tokens};
use urd_api::limits::{Roles, ServiceLimits};
use urd_api::member_report::Reported;
use urd_api::migrate::Migration;
use urd_api::node::{LeaderAccess, LogAccess, StateAccess, Tasks, Upkeep, V2Response, WatchAccess};
use urd_api::read::WaitingRead;
use urd_api::state::ShardState;
use urd_api::v2;
use urd_api::v3::watch::WatchHub;
use urd_api::v3::{self, answers};
use urd_base::error::Error;
use urd_base::identity::MemberIdentity;
use urd_base::ids::{ClusterId, LeaseId, MemberId, Term};
use urd_base::limits;
use urd_base::traffic::PeerTraffic;
use urd_member::defragmentation::DefragmentationStatus;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_member::published::Published;
use urd_rpc::cors::Origins;
use urd_rpc::fair::Turns;
use urd_rpc::slow::{SlowCalls, SlowLog};
use urd_rpc::{Reply, Respond};
use urd_store::command::{Batch, BatchBuilder, Command, CommandKind};
use urd_store::{self as store, CommandOutcome, CommandResponse, HashKv, Store};

use super::samples;

/// How often all tasks are polled. Tasks that are left then wait for an event.
const POLLS: usize = 64;
/// The lowest cost, which is the fastest.
const PASSWORD_COST: u32 = 4;
const NANOSECONDS: i64 = 1_000_000_000;

type Task = Pin<Box<dyn Future<Output = ()>>>;

pub(super) struct RaftlessMember {
    own: Weak<Self>,
    state: ShardState,
    store: RefCell<Store>,
    published: RefCell<Arc<Published>>,
    tasks: RefCell<Vec<Task>>,
    /// Reads that continue after the current call, like on a real shard.
    reads: RefCell<Vec<WaitingRead>>,
    /// Unix time in nanoseconds.
    now: Cell<i64>,
    leases: Cell<i64>,
}

impl RaftlessMember {
    /// Creates a member that has applied a few commands.
    pub(super) fn new() -> Rc<Self> {
        Self::with(&samples::commands()[..6])
    }

    /// Creates a member that has applied `commands`.
    pub(super) fn with(commands: &[Command]) -> Rc<Self> {
        let limits = ServiceLimits {
            request_bytes: 1 << 16,
            txn_ops: 16,
            watch_progress_interval: Duration::from_secs(600),
            quota_bytes: 1 << 30,
            compresses_values: true,
            roles: Roles { learners_max: 1, learner_serves_clients: false, is_arbiter: false },
            lease_ttl_min: 2,
            election_timeout: Duration::from_secs(1),
            v2: true,
            is_v2_open: false,
            gateway: true,
            requires_auth: false,
            v2_history: 20,
            serves_profiles: false,
            console: false,
        };
        let tokens = Tokens::Simple { ttl: Duration::from_secs(300) };
        let mut store = samples::first_store();
        samples::apply(&mut store, commands);
        let published = Arc::new(published(&store));
        let now = 1_700_000_000 * NANOSECONDS;
        let slow = Arc::new(SlowLog::new(Duration::MAX, Duration::MAX));
        let state = ShardState {
            scrubs: Default::default(),
            identity: MemberIdentity { cluster: ClusterId(1), member: MemberId(1) },
            limits,
            started: now,
            origins: Origins::default(),
            migration: Arc::new(Migration::new(None)),
            authenticator: Authenticator::new(Arc::new(tokens), PASSWORD_COST),
            slow_calls: Rc::new(SlowCalls::new(slow)),
            sampler: None,
            large_responses: Cell::new(0),
            watchers: RefCell::new(WatchHub::new(1 << 14)),
            v2_watchers: RefCell::default(),
            v2_logins: v2::logins::Logins::with_cost(PASSWORD_COST),
            v2_tally: Arc::default(),
            turns: Turns::default(),
        };
        Rc::new_cyclic(|own| Self {
            own: own.clone(),
            state,
            store: RefCell::new(store),
            published: RefCell::new(published),
            tasks: RefCell::default(),
            reads: RefCell::default(),
            now: Cell::new(now),
            leases: Cell::new(100),
        })
    }

    /// Polls all tasks until none can continue.
    pub(super) fn work(self: &Rc<Self>) {
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut context = Context::from_waker(&waker);
        for _ in 0..POLLS {
            for read in self.reads.take() {
                v3::resume(self, read, Ok(()));
            }
            let mut tasks = std::mem::take(&mut *self.tasks.borrow_mut());
            tasks.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
            let mut all = self.tasks.borrow_mut();
            let has_spawned = !all.is_empty();
            tasks.append(&mut all);
            *all = tasks;
            drop(all);
            while v3::watch::deliver_events(&**self) | v2::deliver_events(&**self) {}
            while self.state.turns.grant() {}
            let was_woken = woken.0.swap(false, Ordering::Relaxed);
            if !was_woken && !has_spawned && self.reads.borrow().is_empty() {
                return;
            }
        }
    }

    /// Advances the time, and removes expired v2 nodes like a leader.
    pub(super) fn pass(&self, seconds: u16) {
        self.now.set(self.now.get() + i64::from(seconds) * NANOSECONDS);
        let mut batch = BatchBuilder::default();
        batch.append_command(&Command::V2Expiry(store::v2::Expiry {
            cutoff: self.now.get(),
            nodes_max: limits::V2_NODES_PER_EXPIRY,
            history: self.state.limits.v2_history,
        }));
        self.apply(batch.finish());
    }

    /// The number of clients that wait for changes of v2 keys.
    pub(super) fn v2_waiters(&self) -> usize {
        let counted = self.state.v2_tally.waiters.load(Ordering::Relaxed);
        let waiters = self.state.v2_watchers.borrow().len();
        assert_eq!(counted, waiters as u64, "the counter of waiting clients is correct");
        waiters
    }

    /// Checks the store.
    pub(super) fn faults(&self) -> Vec<urd_store::StoreFault> {
        self.store.borrow().check()
    }

    /// Drops all tasks, as if their clients had disconnected.
    pub(super) fn forget_tasks(&self) {
        let tasks = std::mem::take(&mut *self.tasks.borrow_mut());
        drop(tasks);
    }

    fn apply(&self, batch: Bytes) -> Vec<CommandOutcome> {
        let batch = Batch::decode(batch).expect("a validated request can be decoded");
        let mut store = self.store.borrow_mut();
        let index = store.applied().next();
        let term = store.term();
        let outcomes = store.apply(index, term, &batch).expect("the files are sound");
        store.publish();
        while !store.run_compaction() {}
        store.publish();
        *self.published.borrow_mut() = Arc::new(published(&store));
        outcomes
    }

    fn answer(&self, batch: Bytes, reply: Box<dyn Respond>) {
        let mut outcomes = self.apply(batch);
        let outcome = outcomes.pop().expect("a request has one outcome");
        let published = self.published();
        answers::answer(self, &published, reply, outcome);
    }
}

/// Whether a task was woken.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn published(store: &Store) -> Published {
    Published { term: Term(2), leader: Some(MemberId(1)), ..Published::of_store(store) }
}

impl StateAccess for RaftlessMember {
    fn report_damage(&self, damage: &urd_store::Damage) {
        panic!("the store is in the heap: {damage}");
    }

    fn state(&self) -> &ShardState {
        &self.state
    }

    fn published(&self) -> Arc<Published> {
        Arc::clone(&self.published.borrow())
    }

    fn is_learner(&self) -> bool {
        false
    }

    fn is_auth_enabled(&self) -> bool {
        self.published.borrow().view.auth().is_enabled()
    }

    fn is_leaderless(&self) -> bool {
        false
    }

    fn bytes_in_use(&self) -> u64 {
        self.published.borrow().sizes.bytes_in_use
    }
}

impl Tasks for RaftlessMember {
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.tasks.borrow_mut().push(Box::pin(task));
    }

    fn sleep(&self, _: Duration) -> impl Future<Output = ()> + 'static {
        let mut slept = false;
        std::future::poll_fn(move |context| {
            if std::mem::replace(&mut slept, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
    }

    fn unix_nanoseconds(&self) -> i64 {
        self.now.get()
    }

    fn reads_aside(&self) -> bool {
        false
    }

    fn aside<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        std::future::ready(read())
    }

    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        std::future::ready(work())
    }

    fn is_draining(&self) -> bool {
        false
    }

    fn drained(&self) -> impl Future<Output = ()> + 'static {
        std::future::pending()
    }
}

/// An entry with one request of the caller of `reply`.
fn entry(kind: CommandKind, message: &Bytes, reply: &dyn Respond) -> Bytes {
    let mut batch = BatchBuilder::default();
    if let Some(caller) = reply.caller() {
        batch.append_caller(caller);
    }
    batch.append(kind, message);
    batch.finish()
}

impl LogAccess for RaftlessMember {
    fn propose(&self, kind: CommandKind, message: &Bytes, reply: Box<dyn Respond>) {
        self.answer(entry(kind, message, &*reply), reply);
    }

    fn propose_write(&self, kind: CommandKind, message: &Bytes, reply: Box<dyn Reply>) {
        let outcome = self.apply(entry(kind, message, &*reply)).pop();
        let outcome = outcome.expect("a request has one outcome");
        let published = self.published();
        let own = self.own.upgrade().expect("the member is in an Rc");
        v3::txn::answer_write(&own, &published, &published.view, reply, outcome);
    }

    fn propose_v2(&self, request: store::v2::V2Request) -> oneshot::Receiver<V2Response> {
        let history = self.state.limits.v2_history;
        let mut batch = BatchBuilder::default();
        batch.append_v2(&store::v2::V2Request { history, ..request });
        let response = match self.apply(batch.finish()).pop() {
            Some(Ok(CommandResponse::V2(outcome))) => Ok(*outcome),
            Some(Err(rejected)) => Err(rejected.into()),
            other => unreachable!("invariant: a v2 request has a v2 outcome, not {other:?}"),
        };
        ready(response)
    }

    fn reconfigure(&self, change: Bytes, reply: Box<dyn Respond>) {
        self.answer(change, reply);
    }

    fn read(&self, read: WaitingRead) {
        self.reads.borrow_mut().push(read);
    }
}

impl LeaderAccess for RaftlessMember {
    fn request_lease(&self, request: LeaseRequest) -> oneshot::Receiver<LeaseResponse> {
        let (LeaseRequest::Renew(LeaseId(id)) | LeaseRequest::Remaining(LeaseId(id))) = request;
        let ttl = if id % 2 == 1 { Some(7) } else { None };
        ready(Ok(ttl))
    }

    fn choose_lease(&self) -> LeaseId {
        self.leases.set(self.leases.get() + 1);
        LeaseId(self.leases.get())
    }

    fn move_leader(&self, _: MemberId) -> oneshot::Receiver<Result<(), Error>> {
        ready(Ok(()))
    }

    fn leader_lost(&self) -> impl Future<Output = ()> + 'static {
        std::future::pending()
    }

    fn leader_since(&self) -> Option<(MemberId, i64)> {
        Some((MemberId(1), self.unix_nanoseconds()))
    }
}

impl WatchAccess for RaftlessMember {
    fn set_watching(&self, _: bool) {}

    fn set_v2_watching(&self, _: bool) {}

    fn set_watched(&self, _: urd_base::ids::Revision) {}
}

impl Upkeep for RaftlessMember {
    fn defragment(&self) -> u64 {
        1
    }

    fn defragmentation_status(&self, _: u64) -> DefragmentationStatus {
        DefragmentationStatus::Done
    }

    fn compaction_hash(&self, _: urd_base::ids::Revision) -> Option<HashKv> {
        None
    }

    fn conflicts(&self) -> Vec<(MemberId, String)> {
        Vec::new()
    }

    fn peer_traffic(&self) -> Arc<Vec<PeerTraffic>> {
        Arc::default()
    }

    fn count_range(&self) {}

    fn measure(&self, _: urd_api::node::MeasuredRead, _: Duration) {}

    fn snapshot_begun(&self) -> u64 {
        0
    }

    fn snapshot_ended(&self, _: u64) {}

    fn count_check(&self, _: &'static str, _: &'static str, _: bool) {}

    fn member_reports(&self) -> Arc<Vec<Reported>> {
        Arc::default()
    }

    fn samples(&self, _: i64) -> Vec<urd_api::samples::LoadSample> {
        Vec::new()
    }

    fn metrics(&self) -> String {
        String::new()
    }

    fn set_log_level(&self, _: &str) -> Result<(), String> {
        Ok(())
    }
}

/// A response that is there already.
fn ready<T>(response: T) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    // The receiver is still here.
    sender.send(response).ok();
    receiver
}

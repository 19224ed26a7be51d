//! The host of the product's [`Shard`] in the simulator and the fuzzers. It has no thread and no
//! real clock, and its channel to the log shard is a queue.

mod executor;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::yield_now;
use urd_api::auth::{Authenticator, Tokens};
use urd_api::limits::ServiceLimits;
use urd_api::migration::Migration;
use urd_api::node::Tasks;
use urd_api::node::{ApiMeasurement, StateAccess};
use urd_api::scrubs::Scrubs;
use urd_api::shard::{HostUpkeep, Publication, ReadLength, Shard, ShardHost, WatcherProgress};
use urd_api::slow_readers::SlowReaders;
use urd_api::state::ShardState;
use urd_api::v3::watch::WatchHub;
use urd_base::error::Unavailable;
use urd_base::identity::MemberIdentity;
use urd_base::ids::{ClusterId, MemberId, Revision};
use urd_base::io_scheduler::EngineUrgency;
use urd_base::progress::Operations;
use urd_base::traffic::PeerTraffic;
use urd_member::ShardRequest;
use urd_member::defragmentation::{DefragmentationRequests, DefragmentationStatus};
use urd_memory::Account;
use urd_rpc::Call;
use urd_rpc::Method;
use urd_rpc::fair::Turns;
use urd_rpc::reply::Reply;
use urd_rpc::slow::{SlowCalls, SlowLog};
use urd_store::{CompactionHash, Damage};

pub use self::executor::SteppedExecutor;

/// The Unix time at which a shard begins, in nanoseconds.
const BEGIN: i64 = 1_800_000_000_000_000_000;
/// The lowest cost, for speed.
const PASSWORD_COST: u32 = 4;
/// How often one run polls the tasks at most.
const POLLS_MAX: usize = 1000;

/// Limits of the services, of which the simulator changes some.
pub const LIMITS: ServiceLimits = ServiceLimits {
    request_bytes: 1 << 16,
    txn_ops: 16,
    watch_progress_interval: Duration::from_secs(600),
    quota_bytes: 1 << 30,
    compresses_values: true,
    learners_max: 1,
    learner_serves_clients: false,
    is_arbiter: false,
    lease_ttl_min: 2,
    election_timeout: Duration::from_secs(1),
    v2: true,
    is_v2_open: false,
    gateway: true,
    requires_auth: false,
    v2_history: 20,
    serves_profiles: false,
    console: false,
    has_extensive_metrics: false,
};

pub struct ShardParts {
    pub member: MemberId,
    pub limits: ServiceLimits,
    pub hub: WatchHub,
    /// The shard's own account. Its clients get theirs in the same pool.
    pub account: Account,
    pub slow_readers: SlowReaders,
    pub publication: Arc<Publication>,
    pub now: Instant,
    pub request_timeout: Duration,
    /// Interval of the checks for timeouts.
    pub tick: Duration,
    pub scrubs: Arc<Scrubs>,
    pub migration: Arc<Migration>,
    /// For the shard's random numbers.
    pub seed: u64,
    /// `None` if the member has no files, so that a defragmentation ends at once.
    pub defragmentations: Option<Arc<DefragmentationRequests>>,
    /// Called when a read finds corrupt data.
    pub on_damage: Box<dyn Fn(&Damage)>,
}

/// The surroundings of a shard that its owner runs step by step.
pub struct SteppedHost {
    pub executor: Rc<SteppedExecutor>,
    /// Requests on their way to the log shard.
    pub requests: RefCell<VecDeque<ShardRequest>>,
    /// The wall clock, in nanoseconds of Unix time.
    pub unix: Cell<i64>,
    publication: Arc<Publication>,
    watching: WatcherProgress,
    request_timeout: Duration,
    tick: Duration,
    defragmentations: Option<Arc<DefragmentationRequests>>,
    on_damage: Box<dyn Fn(&Damage)>,
}

/// Owns a started shard. Its tasks and calls end when this is dropped.
pub struct HostedShard(Rc<Shard<SteppedHost>>);

impl HostedShard {
    pub fn start(parts: ShardParts) -> Self {
        let ShardParts { member, limits, mut hub, publication, now, request_timeout, tick, .. } =
            parts;
        hub.count_in(parts.account.clone());
        let tokens = Tokens::Simple { ttl: Duration::from_secs(300) };
        let slow = Arc::new(SlowLog::new(Duration::MAX, Duration::MAX));
        let state = ShardState {
            scrubs: parts.scrubs,
            identity: MemberIdentity { cluster: ClusterId(1), member },
            limits,
            started: BEGIN,
            migration: parts.migration,
            authenticator: Authenticator::new(Arc::new(tokens), PASSWORD_COST, u64::MAX),
            slow_calls: Rc::new(SlowCalls::new(slow)),
            sampler: Rc::default(),
            usage_scans: Cell::new(0),
            account: parts.account,
            slow_readers: parts.slow_readers,
            queue_key_lanes: Default::default(),
            watchers: RefCell::new(hub),
            v2_watchers: RefCell::default(),
            v2_bcrypt_cost: PASSWORD_COST,
            v2_tally: Arc::default(),
            turns: Turns::default(),
        };
        let host = SteppedHost {
            executor: Rc::new(SteppedExecutor::new(now)),
            requests: RefCell::default(),
            unix: Cell::new(BEGIN),
            publication,
            watching: WatcherProgress::default(),
            request_timeout,
            tick,
            defragmentations: parts.defragmentations,
            on_damage: parts.on_damage,
        };
        let shard = Shard::new(host, state, parts.seed);
        shard.start();
        Self(shard)
    }

    /// Runs the tasks, and grants the turns of large reads, until all wait for an event.
    pub fn run(&self) {
        for _ in 0..POLLS_MAX {
            if !self.host().executor.poll() && !self.state().turns.grant() {
                return;
            }
        }
    }

    /// Drops all tasks and waiting calls. They hold the shard, which holds them.
    pub fn end(&self) {
        self.host().executor.drop_tasks();
        self.abandon();
    }
}

impl Deref for HostedShard {
    type Target = Rc<Shard<SteppedHost>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Drop for HostedShard {
    fn drop(&mut self) {
        self.end();
    }
}

impl ShardHost for SteppedHost {
    fn now(&self) -> Instant {
        self.executor.now()
    }

    fn unix_nanoseconds(&self) -> i64 {
        self.unix.get()
    }

    fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.executor.spawn(Box::pin(task));
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static {
        Rc::clone(&self.executor).sleep(duration)
    }

    fn pause(&self) -> impl Future<Output = ()> {
        yield_now()
    }

    async fn tick(&self) -> Instant {
        self.sleep(self.tick).await;
        self.now()
    }

    /// Other tasks run first, as they would while another thread reads.
    fn aside<T: Send + 'static>(
        &self,
        _: ReadLength,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        let is_aside = self.publication.reads_may_block();
        async move {
            if is_aside {
                yield_now().await;
            }
            read()
        }
    }

    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        std::future::ready(work())
    }

    fn post(&self, request: ShardRequest) {
        self.requests.borrow_mut().push_back(request);
    }

    fn report_damage(&self, damage: &Damage) {
        (self.on_damage)(damage);
    }

    fn publication(&self) -> &Publication {
        &self.publication
    }

    fn watching(&self) -> &WatcherProgress {
        &self.watching
    }
}

impl HostUpkeep for SteppedHost {
    fn add_defragmentation(&self) -> u64 {
        self.defragmentations.as_ref().map_or(0, |requests| requests.ask())
    }

    fn defragmentation_status(&self, number: u64) -> DefragmentationStatus {
        self.defragmentations.as_ref().map_or(DefragmentationStatus::Done, |it| it.status(number))
    }

    fn observe(&self, call: Call) -> Call {
        call
    }

    fn is_traced(&self) -> bool {
        false
    }

    fn urge_jobs(&self) -> Option<EngineUrgency> {
        None
    }

    fn longest_stop(&self) -> Duration {
        Duration::ZERO
    }

    fn compaction_hash(&self, _: Revision) -> Option<CompactionHash> {
        None
    }

    fn peer_traffic(&self) -> Arc<Vec<PeerTraffic>> {
        Arc::default()
    }

    fn conflicts(&self) -> Vec<(MemberId, String)> {
        Vec::new()
    }

    fn measure(&self, _: ApiMeasurement) {}

    fn snapshot_begun(&self) -> u64 {
        0
    }

    fn operations(&self) -> Operations {
        Operations::default()
    }

    fn report_on_members<N: Tasks>(&self, _: &Rc<N>, _: Method, _: Bytes, reply: Box<dyn Reply>) {
        reply.fail(Unavailable::Stopped.into());
    }

    fn metrics(&self, _: &ShardState) -> String {
        String::new()
    }

    fn set_log_level(&self, _: &str) -> Result<(), String> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;

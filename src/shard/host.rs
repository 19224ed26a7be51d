//! The server's host of a shard: an executor, helper threads, the mesh, and the member's metrics.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use urd_api::node::{ApiMeasurement, Tasks};
use urd_api::shard::{HostUpkeep, Publication, ReadLength, ShardHost, WatcherProgress};
use urd_api::state::ShardState;
use urd_base::ids::{MemberId, Revision};
use urd_base::io_scheduler::EngineUrgency;
use urd_base::progress::Operations;
use urd_base::traffic::PeerTraffic;
use urd_member::ShardRequest;
use urd_member::defragmentation::DefragmentationStatus;
use urd_monitoring::metrics::MemoryUse;
use urd_rpc::Method;
use urd_rpc::call::Call;
use urd_rpc::reply::Reply;
use urd_runtime::{self as runtime, Pool};
use urd_store::CompactionHash;
use urd_system::clock::unix_nanoseconds;
use urd_system::logging;

use crate::mesh::ToLog;
use crate::mesh::uplink::Uplink;
use crate::response_latency::ResponseLatency;
use crate::shared::MemberShared;
use crate::slices;

/// Interval at which requests are checked for timeouts, and a shard records that it runs.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const READ_THREADS: usize = 8;
/// A step of a long read allocates a few megabytes, and the allocator keeps them for its thread.
const BYTES_PER_SCAN_THREAD: u64 = 6 << 20;

pub struct ServerHost {
    /// The shard's number.
    pub id: usize,
    pub shared: Arc<MemberShared>,
    uplink: Uplink,
    response_latency: ResponseLatency,
    ranges_since_metrics_update: Cell<u64>,
    /// The thread for work that takes much CPU time.
    compute_pool: Pool,
    /// The threads for reads of the store that may wait for the disk.
    read_pool: Rc<Pool>,
    /// The same for the steps of long reads.
    scan_pool: Rc<Pool>,
}

impl ServerHost {
    pub(crate) fn new(id: usize, shared: Arc<MemberShared>, uplink: Uplink) -> Self {
        assert_eq!(
            id == 0,
            matches!(uplink, Uplink::Local(_)),
            "invariant: shard 0, and no other, runs on the log shard's executor"
        );
        let cpus = &shared.shards.cpus;
        let affordable =
            shared.memory_plan.shards / cpus.len().max(1) as u64 / BYTES_PER_SCAN_THREAD;
        let scan_threads = affordable.clamp(1, READ_THREADS as u64) as usize;
        Self {
            id,
            uplink,
            response_latency: ResponseLatency::default(),
            ranges_since_metrics_update: Cell::new(0),
            compute_pool: Pool::in_background("urd-compute", 1, cpus.clone()),
            read_pool: Rc::new(Pool::new("urd-read", READ_THREADS, cpus.clone())),
            scan_pool: Rc::new(Pool::in_background("urd-scan", scan_threads, cpus.clone())),
            shared,
        }
    }

    pub fn update_metrics(&self, state: &ShardState) {
        self.shared.metrics.count_ranges(self.ranges_since_metrics_update.take());
        self.shared.metrics.set_watch_counts(self.id, state.watchers.borrow().watched());
    }

    pub(crate) async fn measure_response_latency(&self) {
        self.response_latency.measure(&self.shared.metrics).await;
    }
}

impl ShardHost for ServerHost {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn unix_nanoseconds(&self) -> i64 {
        unix_nanoseconds()
    }

    fn request_timeout(&self) -> Duration {
        self.shared.limits.request_timeout()
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        runtime::spawn_local(task).detach();
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static {
        runtime::sleep(duration)
    }

    fn pause(&self) -> impl Future<Output = ()> {
        slices::pause()
    }

    /// Also tells the watchdog that this shard is still running.
    async fn tick(&self) -> Instant {
        runtime::tick(TIMEOUT_CHECK_INTERVAL).await;
        let now = Instant::now();
        self.shared.shards.progress.record_shard(self.id, now);
        now
    }

    /// Uses a helper thread only while reads may block on the disk, as under memory pressure.
    fn aside<T: Send + 'static>(
        &self,
        length: ReadLength,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        let may_wait_for_disk = self.shared.publication.reads_may_block();
        let pool = may_wait_for_disk.then(|| match length {
            ReadLength::Short => Rc::clone(&self.read_pool),
            ReadLength::Long => Rc::clone(&self.scan_pool),
        });
        async move {
            match pool {
                Some(pool) => pool.run(read).await,
                None => read(),
            }
        }
    }

    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        self.compute_pool.run(work)
    }

    fn post(&self, request: ShardRequest) {
        self.uplink.post(ToLog { shard: self.id, request });
    }

    fn report_damage(&self, damage: &urd_store::Damage) {
        (self.shared.on_damage)(damage);
    }

    fn publication(&self) -> &Publication {
        &self.shared.publication
    }

    fn watching(&self) -> &WatcherProgress {
        self.shared.shards.watching.get(self.id).expect("invariant: every shard has a place there")
    }
}

impl HostUpkeep for ServerHost {
    fn observe(&self, call: Call) -> Call {
        self.shared.monitors.observe(call)
    }

    fn is_traced(&self) -> bool {
        self.shared.monitors.tracer.is_some()
    }

    fn longest_stop(&self) -> Duration {
        self.shared.shards.progress.longest_stop(Instant::now())
    }

    fn add_defragmentation(&self) -> u64 {
        self.shared.defragmentations.ask()
    }

    fn urge_jobs(&self) -> Option<EngineUrgency> {
        Some(EngineUrgency::declare())
    }

    fn defragmentation_status(&self, number: u64) -> DefragmentationStatus {
        self.shared.defragmentations.status(number)
    }

    fn compaction_hash(&self, revision: Revision) -> Option<CompactionHash> {
        self.shared.compaction_hashes.get(revision)
    }

    fn conflicts(&self) -> Vec<(MemberId, String)> {
        self.shared.metrics.conflicts.get()
    }

    fn peer_traffic(&self) -> Arc<Vec<PeerTraffic>> {
        self.shared.metrics.peers.load_full()
    }

    /// Inlined, so that a get pays only for its own arms.
    #[inline(always)]
    fn measure(&self, measurement: ApiMeasurement) {
        let MemberShared { metrics, console, .. } = &*self.shared;
        match measurement {
            ApiMeasurement::RangeBegun => self.ranges_since_metrics_update.update(|it| it + 1),
            ApiMeasurement::Read(read, took) => metrics.record_read_duration(self.id, read, took),
            ApiMeasurement::Responses { published, count } => {
                self.response_latency.push(published, count)
            }
            ApiMeasurement::SnapshotEnded(number) => metrics.snapshot_ended(number),
            ApiMeasurement::BackedUp => console.backed_up.store(unix_nanoseconds(), Relaxed),
            ApiMeasurement::HealthCheck { endpoint, check, passes } => {
                metrics.health_checked(endpoint, check, passes)
            }
        }
    }

    fn snapshot_begun(&self) -> u64 {
        self.shared.metrics.snapshot_begun()
    }

    fn operations(&self) -> Operations {
        self.shared.metrics.operations.clone()
    }

    fn report_on_members<N: Tasks>(
        &self,
        node: &Rc<N>,
        method: Method,
        message: Bytes,
        reply: Box<dyn Reply>,
    ) {
        urd_insight::calls::serve(node, Arc::clone(&self.shared.console), method, message, reply);
    }

    fn metrics(&self, state: &ShardState) -> String {
        self.update_metrics(state);
        let MemberShared { metrics, identity, limits, publication, monitors, .. } = &*self.shared;
        let memory = MemoryUse {
            limit: self.shared.memory_plan.limit,
            pool: &self.shared.memory,
            reads_awaiting_turn: self.shared.waiting_reads.load(Relaxed),
        };
        metrics.text(identity, limits, &publication.load(), memory, &monitors.v2_tally)
    }

    fn set_log_level(&self, level: &str) -> Result<(), String> {
        level.parse().map(logging::set_level)
    }
}

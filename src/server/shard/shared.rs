//! The data that all shards of a member share. All of them are immutable or atomic.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwap;
use urd_api::auth::Tokens;
use urd_api::busiest::Busiest;
use urd_api::limits::Limits;
use urd_api::member_report::MemberReports;
use urd_api::migrate::Migration;
use urd_api::samples::Samples;
use urd_api::v2::hub::Tally;
use urd_base::identity::Identity;
use urd_member::defragmentation::Requests;
use urd_member::published::Published;
use urd_monitoring::metrics::Metrics;
use urd_proto::etcdserverpb::Member;
use urd_rpc::cors::Origins;
use urd_rpc::fair::Memory;
use urd_rpc::slow::SlowLog;
use urd_system::progress::Progress;

use crate::hashes::compaction_hashes::CompactionHashes;
use crate::listeners::placement::Placement;
use crate::mesh::watching::Watching;
use crate::tasks::observers::Observers;

/// The data that all shards of a member share.
pub struct Shared {
    pub identity: Identity,
    /// The id, the name and the client URLs of this member, which it publishes in the table of members.
    pub advertised: Member,
    pub limits: Limits,
    /// A random number that identifies this start of the member.
    pub start: u64,
    /// When this member started, in nanoseconds of Unix time.
    pub started: i64,
    /// The origins that `--cors` allows.
    pub origins: Origins,
    /// The host names of `--host-whitelist`. If it is empty, all are allowed.
    pub allowed_hosts: Vec<String>,
    pub published: ArcSwap<Published>,
    /// Whether v3's authentication is enabled. A copy, so that requests need not load the published state.
    pub is_auth_enabled: AtomicBool,
    /// Whether the start is complete, and the member accepts clients.
    pub is_serving: AtomicBool,
    /// The migration from an etcd, if one is under way.
    pub migration: Arc<Migration>,
    /// The kind of authentication tokens (`--auth-token`), with the keys that sign them.
    pub tokens: Arc<Tokens>,
    pub bcrypt_cost: u32,
    /// The memory budget for requests and responses.
    pub memory: Arc<Memory>,
    pub metrics: Metrics,
    /// The audit log and the tracer. `None` without `--audit-log` and `--enable-distributed-tracing`.
    pub observers: Option<Observers>,
    /// Warnings about slow requests.
    pub slow: Arc<SlowLog>,
    /// Counters for the statistics pages of the v2 API.
    pub v2_tally: Arc<Tally>,
    /// The CPU of each shard that serves clients, the log shard's first.
    pub cpus: Vec<usize>,
    pub placement: Placement,
    /// For each shard, whether it has watchers, and up to which revision they have read.
    pub watching: Vec<Watching>,
    /// Bytes of the store that count against the quota: its size without the free space.
    pub bytes_in_use: AtomicU64,
    /// A copy of [`Published::refuses_growth`], so that puts need not load the published state.
    pub refuses_growth: AtomicBool,
    /// Whether a read of the store may wait for the disk: under memory pressure, and while the disk stalls.
    pub reads_aside: AtomicBool,
    /// Counts the defragmentations of the store that shards have requested, and those that are done.
    pub defragment: Arc<Requests>,
    /// The progress of shards and log writes, for the service manager's watchdog.
    pub progress: Progress,
    /// The key prefixes and clients with the most requests, if the web console is enabled.
    pub busiest: Option<Arc<Busiest>>,
    /// The newest status report of each member, for the web console.
    pub member_reports: MemberReports,
    /// Request rates and put latencies of the last hour, if the web console is enabled.
    pub samples: Samples,
    /// The `HashKV` results at the revisions of the latest compactions.
    pub compaction_hashes: CompactionHashes,
}

impl Shared {
    /// The number of the shard that serves only `--listen-metrics-urls`, if that flag is set. It reads nothing from files, so it
    /// responds even while the other shards wait for a mapped page. It shares the last CPU.
    pub fn probe_shard(&self) -> Option<usize> {
        let id = self.cpus.len();
        if id < self.watching.len() { Some(id) } else { None }
    }
}

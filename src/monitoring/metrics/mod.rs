//! The metrics of a member: a file for each group, and `page` for Prometheus' format.
//!
//! Metrics that begin with `etcd_`, `grpc_`, `process_` or `os_` have etcd's types, labels and
//! meaning, so that etcd's dashboards and alerts work. Urd's own metrics begin with `urd_`. etcd's
//! metrics of Go's runtime, and of parts that Urd does not have, are left out.
//!
//! Counters are atomics. One shard writes them, and the shard that serves `/metrics` reads them.
//! All accesses are relaxed, because the order of changes to different counters does not matter.
//! Health checks and downloads of snapshots are rare, so their maps have locks.

mod applies;
mod archive;
mod calls;
mod certificates;
mod clients;
mod disk;
mod features;
mod history;
mod measurements;
mod memory;
mod migration;
mod observers;
mod operations;
mod page;
mod peers;
mod process;
pub mod proxy;
mod reads;
mod scrubs;
mod server;
mod snapshots;
mod stages;
mod store;
mod symptoms;
mod v2;

use std::sync::Arc;

use arc_swap::ArcSwap;
use urd_api::conflicts::Conflicts;
use urd_api::limits::ServiceLimits;
use urd_api::scrubs::Scrubs;
use urd_api::v2::V2Tally;
use urd_base::identity::MemberIdentity;
use urd_base::mutex::Mutex;
use urd_base::progress::Operations;
use urd_base::traffic::PeerTraffic;
use urd_formats::archive::ArchiveStatus;
use urd_insight::symptoms::SymptomLog;
use urd_member::published::Published;

pub use self::clients::ConnectionCounts;
pub use self::memory::MemoryUse;
use self::page::MetricsPage;
pub use self::process::open_descriptors;

/// The member's counters.
#[derive(Debug)]
pub struct Metrics {
    applies: applies::ApplyDurations,
    pub archive: Arc<ArchiveStatus>,
    clients: clients::ClientMetrics,
    pub disk: disk::DiskMetrics,
    features: Vec<features::ShownFeatureGate>,
    pub migration: migration::MigrationMetrics,
    pub observers: observers::Observers,
    pub operations: Operations,
    /// The traffic with each peer, updated every
    /// [`PEER_COUNT_INTERVAL`](urd_base::limits::PEER_COUNT_INTERVAL).
    pub peers: ArcSwap<Vec<PeerTraffic>>,
    reads: reads::ReadMetrics,
    pub scrubs: Arc<Scrubs>,
    pub conflicts: Conflicts,
    pub server: server::ServerMetrics,
    snapshots: snapshots::SnapshotMetrics,
    stages: stages::StageHistograms,
    store: store::StoreMetrics,
    symptom_log: Mutex<SymptomLog>,
}

impl Metrics {
    pub fn new(shards: usize, features: Vec<features::ShownFeatureGate>) -> Self {
        let operations = Operations::default();
        Self {
            applies: applies::ApplyDurations::default(),
            archive: Arc::new(ArchiveStatus::new(operations.clone())),
            clients: clients::ClientMetrics::new(shards),
            disk: disk::DiskMetrics::default(),
            features,
            migration: migration::MigrationMetrics::default(),
            observers: observers::Observers::default(),
            operations,
            peers: ArcSwap::default(),
            reads: reads::ReadMetrics::new(shards),
            scrubs: Arc::default(),
            conflicts: Conflicts::default(),
            server: server::ServerMetrics::default(),
            snapshots: snapshots::SnapshotMetrics::default(),
            stages: stages::StageHistograms::default(),
            store: store::StoreMetrics::new(shards),
            symptom_log: Mutex::default(),
        }
    }

    /// Renders `/metrics`.
    pub fn text(
        &self,
        identity: &MemberIdentity,
        limits: &ServiceLimits,
        published: &Published,
        memory: MemoryUse<'_>,
        v2: &V2Tally,
    ) -> String {
        let mut page = MetricsPage::with_capacity(256 * 1024);
        self.server.render(&mut page, identity, limits, published);
        features::render(&mut page, &self.features);
        self.applies.render(&mut page);
        self.reads.render(&mut page);
        self.stages.render(&mut page);
        self.disk.render(&mut page, identity.member, published);
        self.snapshots.render(&mut page);
        scrubs::render(&mut page, &self.scrubs);
        operations::render(&mut page, &self.operations.running());
        history::render(&mut page, &self.conflicts, published);
        archive::render(&mut page, &self.archive);
        observers::render(&mut page, &self.observers);
        self.store.render(&mut page, published);
        self.migration.render(&mut page, published);
        v2::render(&mut page, v2, published);
        self.clients.render(&mut page, limits.has_extensive_metrics);
        memory::render(&mut page, memory);
        peers::render(&mut page, &self.peers.load(), identity.member, published);
        certificates::render(&mut page);
        process::render(&mut page);
        page.text
    }
}

//! The metrics of a member: a file for each group, and `page` for Prometheus' format.
//!
//! Metrics that begin with `etcd_`, `grpc_`, `process_` or `os_` have etcd's types, labels and meaning, so that etcd's
//! dashboards and alerts work. Urd's own metrics begin with `urd_`. etcd's metrics of Go's runtime, and of parts that Urd
//! does not have, are left out.
//!
//! Counters are atomics. One shard writes them, and the shard that serves `/metrics` reads them. All accesses are relaxed,
//! because the order of changes to different counters does not matter.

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
mod v2;

use std::sync::Arc;

use arc_swap::ArcSwap;
use urd_api::conflicts::Conflicts;
use urd_api::limits::Limits;
use urd_api::scrubs::Scrubs;
use urd_api::v2::Tally;
use urd_base::identity::Identity;
use urd_base::traffic::PeerTraffic;
use urd_formats::archive::Status;
use urd_member::published::Published;
use urd_rpc::fair::Memory;

pub use self::clients::Network;
use self::page::Page;

/// The member's counters.
#[derive(Debug)]
pub struct Metrics {
    applies: applies::Applies,
    pub archive: Arc<Status>,
    clients: clients::Clients,
    pub disk: disk::Disk,
    features: Vec<features::Feature>,
    pub migration: migration::Migration,
    pub observers: observers::Observers,
    /// The traffic with each peer, updated every [`PEER_COUNT_INTERVAL`](urd_base::limits::PEER_COUNT_INTERVAL).
    pub peers: ArcSwap<Vec<PeerTraffic>>,
    reads: reads::Reads,
    pub scrubs: Arc<Scrubs>,
    pub conflicts: Conflicts,
    pub server: server::Server,
    snapshots: snapshots::Snapshots,
    stages: stages::Stages,
    store: store::Store,
}

impl Metrics {
    /// Creates the counters of a member with `shards` shards.
    pub fn new(shards: usize, features: Vec<features::Feature>) -> Self {
        Self {
            applies: applies::Applies::default(),
            archive: Arc::default(),
            clients: clients::Clients::new(shards),
            disk: disk::Disk::default(),
            features,
            migration: migration::Migration::default(),
            observers: observers::Observers::default(),
            peers: ArcSwap::default(),
            reads: reads::Reads::new(shards),
            scrubs: Arc::default(),
            conflicts: Conflicts::default(),
            server: server::Server::default(),
            snapshots: snapshots::Snapshots::default(),
            stages: stages::Stages::default(),
            store: store::Store::new(shards),
        }
    }

    /// Renders the page of `/metrics`. `v2` has the counters of the v2 API.
    pub fn text(
        &self,
        identity: &Identity,
        limits: &Limits,
        published: &Published,
        memory: &Memory,
        v2: &Tally,
    ) -> String {
        let mut page = Page(String::with_capacity(256 * 1024));
        self.server.show(&mut page, identity, limits, published);
        features::show(&mut page, &self.features);
        self.applies.show(&mut page);
        self.reads.show(&mut page);
        self.stages.show(&mut page);
        self.disk.show(&mut page, identity.member, published);
        self.snapshots.show(&mut page);
        scrubs::show(&mut page, &self.scrubs);
        history::show(&mut page, &self.conflicts, published);
        archive::show(&mut page, &self.archive);
        observers::show(&mut page, &self.observers);
        self.store.show(&mut page, published);
        self.migration.show(&mut page, published);
        v2::show(&mut page, v2, published);
        self.clients.show(&mut page);
        memory::show(&mut page, memory);
        peers::show(&mut page, &self.peers.load(), identity.member, published);
        certificates::show(&mut page);
        process::show(&mut page);
        page.0
    }
}

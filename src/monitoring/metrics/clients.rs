//! Metrics of client connections and their calls.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use urd_rpc::counters::CallCounters;

use super::Metrics;
use super::calls;
use super::page::MetricsPage;

#[derive(Debug, Default)]
pub(super) struct ClientMetrics {
    connections: AtomicU64,
    bytes_received: AtomicU64,
    bytes_sent: AtomicU64,
    /// The counters of calls, by shard. A shard registers them when it starts to serve.
    calls: Vec<OnceLock<Arc<CallCounters>>>,
}

/// The counters of a shard's connections.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectionCounts {
    /// Open connections.
    pub connections: u64,
    pub bytes_received: u64,
    pub bytes_sent: u64,
}

impl Metrics {
    /// Registers the counters of a shard's calls.
    ///
    /// # Panics
    /// If the shard does not exist.
    pub fn register_call_counters(&self, shard: usize, calls: &Arc<CallCounters>) {
        let registered = self.clients.calls.get(shard).expect("invariant: the shard exists");
        registered.get_or_init(|| Arc::clone(calls));
    }

    pub fn calls_started(&self) -> u64 {
        self.clients.call_counters().map(CallCounters::started_in_all).sum()
    }

    pub fn client_connections(&self) -> u64 {
        self.clients.connections.load(Relaxed)
    }

    /// Adds the difference between two readings of a shard's network counters to the member's
    /// totals.
    pub fn add_network_counts(&self, before: ConnectionCounts, now: ConnectionCounts) {
        let clients = &self.clients;
        // The number of connections can fall. Adding the wrapped difference then subtracts.
        clients.connections.fetch_add(now.connections.wrapping_sub(before.connections), Relaxed);
        clients.bytes_received.fetch_add(now.bytes_received - before.bytes_received, Relaxed);
        clients.bytes_sent.fetch_add(now.bytes_sent - before.bytes_sent, Relaxed);
    }
}

impl ClientMetrics {
    pub(super) fn new(shards: usize) -> Self {
        Self { calls: (0..shards).map(|_| OnceLock::new()).collect(), ..Self::default() }
    }

    pub(super) fn call_counters(&self) -> impl Iterator<Item = &CallCounters> + Clone {
        self.calls.iter().filter_map(OnceLock::get).map(|calls| &**calls)
    }

    pub(super) fn render(&self, page: &mut MetricsPage, is_extensive: bool) {
        let open = self.connections.load(Relaxed);
        page.gauge("urd_network_client_connections", "Open client connections.", open);
        let name = "etcd_network_client_grpc_received_bytes_total";
        page.counter(name, "Bytes received from clients.", self.bytes_received.load(Relaxed));
        let name = "etcd_network_client_grpc_sent_bytes_total";
        page.counter(name, "Bytes sent to clients.", self.bytes_sent.load(Relaxed));
        let shards = self.call_counters();
        calls::render(page, shards.clone(), is_extensive);
        calls::render_requests(page, shards);
    }
}

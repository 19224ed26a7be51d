//! Metrics of a gRPC proxy: `etcd_grpc_proxy_*`, its calls and its process.

use urd_rpc::counters::CallCounters;

use super::calls;
use super::page::MetricsPage;
use super::{certificates, process};

/// Counters of the work that a proxy saves its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// Watchers that share another watcher's watch at the cluster.
    pub watchers: usize,
    /// Number of watch responses that the cluster did not have to send, because the proxy's
    /// watchers share watches.
    pub events: u64,
    /// Responses in the cache.
    pub cached: usize,
    /// Requests served from the cache.
    pub hits: u64,
    /// Serializable reads whose response was not in the cache.
    pub misses: u64,
}

/// Renders `/proxy/metrics`.
pub fn text(saved: &Saved, calls: &CallCounters) -> String {
    let mut page = MetricsPage::with_capacity(64 * 1024);
    let name = "etcd_grpc_proxy_watchers_coalescing_total";
    page.gauge(name, "Watchers coalesced onto an existing watch.", saved.watchers);
    let name = "etcd_grpc_proxy_events_coalescing_total";
    page.counter(name, "Watch responses that the cluster did not have to send.", saved.events);
    page.gauge("etcd_grpc_proxy_cache_keys_total", "Responses in the cache.", saved.cached);
    let name = "etcd_grpc_proxy_cache_hits_total";
    page.gauge(name, "Requests served from the cache.", saved.hits);
    let name = "etcd_grpc_proxy_cache_misses_total";
    page.gauge(name, "Serializable reads whose response was not in the cache.", saved.misses);
    calls::render(&mut page, std::iter::once(calls), /* is_extensive */ true);
    certificates::render(&mut page);
    process::render(&mut page);
    page.text
}

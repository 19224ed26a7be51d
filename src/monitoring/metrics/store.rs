//! Metrics of the store: sizes, operations, watchers, leases and compactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;
use urd_api::operations::Operations;
use urd_api::v3::watch::WatchCounts;
use urd_base::durations::{Histogram, doubling};
use urd_member::PassResults;
use urd_member::published::Published;
use urd_store::lease::LeaseChange;

use super::Metrics;
use super::page::MetricsPage;

/// etcd's bucket bounds for the pauses of a compaction. Histograms print seconds, but this metric
/// is in milliseconds, so its bounds and values are multiplied by 1000.
const PAUSE_BOUNDS: [Duration; 13] = doubling(Duration::from_secs(1));
/// etcd's bucket bounds for a whole compaction, scaled like `PAUSE_BOUNDS`.
const COMPACTION_BOUNDS: [Duration; 14] = doubling(Duration::from_secs(100));
/// Bucket bounds for the TTLs of leases: from a second to three months.
const TTL_BOUNDS: [Duration; 24] = doubling(Duration::from_secs(1));

#[derive(Debug)]
pub(super) struct StoreMetrics {
    pub(super) counts: StoreCounters,
    lease_ttls: Histogram<24>,
    /// Scaled like `PAUSE_BOUNDS`.
    pub(super) compaction_jobs: Histogram<13>,
    pub(super) compactions: Histogram<14>,
    watch_counts_by_shard: Vec<ArcSwap<WatchCounts>>,
}

#[derive(Debug, Default)]
pub(super) struct StoreCounters {
    puts: AtomicU64,
    deletes: AtomicU64,
    txns: AtomicU64,
    ranges: AtomicU64,
    leases_granted: AtomicU64,
    /// Revoked leases, including expired ones.
    leases_revoked: AtomicU64,
    leases_expired: AtomicU64,
    pub(super) leases_renewed: AtomicU64,
    pub(super) changes_compacted: AtomicU64,
    pub(super) last_compaction_unix_seconds: AtomicU64,
}

impl Metrics {
    /// 0 if there was no compaction since the start.
    pub fn last_compaction_unix_seconds(&self) -> u64 {
        self.store.counts.last_compaction_unix_seconds.load(Relaxed)
    }

    pub fn count_ranges(&self, ranges: u64) {
        self.store.counts.ranges.fetch_add(ranges, Relaxed);
    }

    pub fn set_watch_counts(&self, shard: usize, counts: WatchCounts) {
        if let Some(stored) = self.store.watch_counts_by_shard.get(shard) {
            stored.store(Arc::new(counts));
        }
    }
}

impl StoreMetrics {
    pub(super) fn new(shards: usize) -> Self {
        Self {
            counts: StoreCounters::default(),
            lease_ttls: Histogram::new(&TTL_BOUNDS),
            compaction_jobs: Histogram::new(&PAUSE_BOUNDS),
            compactions: Histogram::new(&COMPACTION_BOUNDS),
            watch_counts_by_shard: (0..shards).map(|_| ArcSwap::default()).collect(),
        }
    }

    pub(super) fn count_applied(&self, applied: &PassResults) {
        let counts = &self.counts;
        for change in applied.leases() {
            match change {
                LeaseChange::Granted { ttl, .. } => {
                    counts.leases_granted.fetch_add(1, Relaxed);
                    let seconds = u64::try_from(*ttl).unwrap_or_default();
                    self.lease_ttls.observe(Duration::from_secs(seconds));
                }
                LeaseChange::Revoked { expired, .. } => {
                    counts.leases_revoked.fetch_add(1, Relaxed);
                    counts.leases_expired.fetch_add(u64::from(*expired), Relaxed);
                }
                LeaseChange::Replaced | LeaseChange::Released { .. } | LeaseChange::HoldEnded => {}
            }
        }
        let mut operations = Operations::default();
        // The outcomes are grouped by entry. The second `flatten` skips failed requests.
        applied.outcomes().flatten().flatten().for_each(|response| operations.add(response));
        counts.puts.fetch_add(operations.puts, Relaxed);
        counts.deletes.fetch_add(operations.deletes, Relaxed);
        counts.txns.fetch_add(operations.txns, Relaxed);
        counts.ranges.fetch_add(operations.ranges, Relaxed);
    }

    pub(super) fn render(&self, page: &mut MetricsPage, published: &Published) {
        let sizes = &published.sizes;
        let view = &published.view;
        let counts = &self.counts;
        #[rustfmt::skip] // Keeps the form of a table.
        page.gauges(&[
            ("etcd_mvcc_db_total_size_in_bytes", "Size of the store, in bytes.", &sizes.bytes),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the retained data, in bytes.", &sizes.bytes_in_use),
            ("urd_store_files", "Number of files in the store.", &sizes.files),
            ("urd_store_runs", "Sorted runs on disk that a lookup may have to search.", &sizes.runs),
            ("urd_store_unwritten_bytes", "Bytes of changes in memory that have not been checkpointed yet.",
                &(sizes.unwritten_bytes + sizes.flushing_bytes)),
            ("etcd_debugging_mvcc_keys_total", "Keys.", &view.live_keys()),
            ("etcd_debugging_mvcc_current_revision", "Current revision.", &view.revision().0),
            ("etcd_debugging_mvcc_compact_revision", "Compacted revision.", &view.compacted().0),
            ("etcd_debugging_auth_revision", "Revision of users and roles.", &view.auth().revision()),
        ]);
        page.counters(&[
            ("etcd_mvcc_put_total", "Puts applied.", &counts.puts),
            ("etcd_mvcc_delete_total", "Deletions applied.", &counts.deletes),
            ("etcd_mvcc_txn_total", "Transactions applied.", &counts.txns),
            ("etcd_mvcc_range_total", "Ranges served.", &counts.ranges),
        ]);
        self.render_leases(page);
        self.render_watchers(page);
        self.render_compactions(page);
    }

    fn render_leases(&self, page: &mut MetricsPage) {
        let counts = &self.counts;
        #[rustfmt::skip] // Keeps the form of a table.
        page.counters(&[
            ("etcd_debugging_server_lease_expired_total", "Expired leases.", &counts.leases_expired),
            ("etcd_debugging_lease_granted_total", "Leases granted.", &counts.leases_granted),
            ("etcd_debugging_lease_revoked_total", "Revoked and expired leases.", &counts.leases_revoked),
            ("etcd_debugging_lease_renewed_total", "Keep-alives of leases.", &counts.leases_renewed),
        ]);
        let help = "TTLs of granted leases, in seconds.";
        page.histogram(&self.lease_ttls, "etcd_debugging_lease_ttl_total", help);
    }

    fn render_watchers(&self, page: &mut MetricsPage) {
        let sum = |value: fn(&WatchCounts) -> u64| {
            self.watch_counts_by_shard.iter().map(|shard| value(&shard.load())).sum::<u64>()
        };
        #[rustfmt::skip] // Keeps the form of a table.
        page.gauges(&[
            ("etcd_debugging_mvcc_watch_stream_total", "Watch streams.", &sum(|shard| shard.streams as u64)),
            ("etcd_debugging_mvcc_watcher_total", "Watchers.", &sum(|shard| shard.watchers as u64)),
            ("etcd_debugging_mvcc_slow_watcher_total", "Lagging watchers.", &sum(|shard| shard.behind as u64)),
            ("etcd_debugging_mvcc_pending_events_total", "Events not sent to watchers yet.",
                &sum(|shard| shard.events_pending as u64)),
        ]);
        let sent = sum(|shard| shard.events_sent);
        page.counter("etcd_debugging_mvcc_events_total", "Events sent to watchers.", sent);
    }

    fn render_compactions(&self, page: &mut MetricsPage) {
        let name = "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds";
        let help =
            "Durations of the background jobs of compactions. Requests do not wait for them.";
        page.histogram(&self.compaction_jobs, name, help);
        let name = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds";
        page.histogram(&self.compactions, name, "Durations of compactions.");
        let removed = self.counts.changes_compacted.load(Relaxed);
        let name = "etcd_debugging_mvcc_db_compaction_keys_total";
        page.counter(name, "Old versions of keys removed by compactions.", removed);
        let name = "etcd_debugging_mvcc_db_compaction_last";
        let last = self.counts.last_compaction_unix_seconds.load(Relaxed);
        page.gauge(name, "Unix time at which the last compaction finished.", last);
    }
}

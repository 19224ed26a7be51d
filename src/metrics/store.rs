//! Metrics of the store: sizes, operations, watchers, leases and compactions.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use urd_base::durations::{Histogram, doubling};
use urd_member::published::Published;

use super::Metrics;
use super::page::Page;
use crate::api::operations::Operations;
use crate::api::v3::watch::Watched;

/// etcd's bounds for pauses of a compaction. The metric is in milliseconds and the page prints seconds, so a second
/// here is a millisecond there.
const PAUSE_BOUNDS: [Duration; 13] = doubling(Duration::from_secs(1));
/// etcd's bounds for whole compactions, with a second for each millisecond.
const COMPACTION_BOUNDS: [Duration; 14] = doubling(Duration::from_secs(100));
/// From a second to three months.
const TTL_BOUNDS: [Duration; 24] = doubling(Duration::from_secs(1));

#[derive(Debug)]
pub(super) struct Store {
    puts: AtomicU64,
    deletes: AtomicU64,
    txns: AtomicU64,
    ranges: AtomicU64,
    leases_granted: AtomicU64,
    leases_revoked: AtomicU64,
    leases_expired: AtomicU64,
    leases_renewed: AtomicU64,
    lease_ttls: Histogram<24>,
    compaction: Compaction,
    /// By shard.
    watchers: Vec<Watchers>,
}

#[derive(Debug)]
struct Compaction {
    slices: Histogram<13>,
    totals: Histogram<14>,
    changes_removed: AtomicU64,
    /// Unix time in seconds.
    last: AtomicU64,
}

/// See [`Watched`].
#[derive(Debug, Default)]
struct Watchers {
    streams: AtomicU64,
    watchers: AtomicU64,
    lagging: AtomicU64,
    events_pending: AtomicU64,
    events_sent: AtomicU64,
}

impl Metrics {
    /// Adds operations to the totals.
    pub fn operations(&self, operations: &Operations) {
        let store = &self.store;
        store.puts.fetch_add(operations.puts, Relaxed);
        store.deletes.fetch_add(operations.deletes, Relaxed);
        store.txns.fetch_add(operations.txns, Relaxed);
        store.ranges.fetch_add(operations.ranges, Relaxed);
        store.leases_granted.fetch_add(operations.leases_granted, Relaxed);
        store.leases_revoked.fetch_add(operations.leases_revoked, Relaxed);
        store.leases_expired.fetch_add(operations.leases_expired, Relaxed);
        store.leases_renewed.fetch_add(operations.leases_renewed, Relaxed);
    }

    /// Counts a granted lease.
    pub fn lease_granted(&self, ttl: Duration) {
        self.store.lease_ttls.observe(ttl);
    }

    /// Counts served ranges.
    pub fn ranges(&self, ranges: u64) {
        self.store.ranges.fetch_add(ranges, Relaxed);
    }

    /// Counts a slice of a compaction: it removed `changes` and blocked the log shard for `took`.
    pub fn compacted(&self, took: Duration, changes: u64) {
        self.store.compaction.slices.observe(took * 1000);
        self.store.compaction.changes_removed.fetch_add(changes, Relaxed);
    }

    /// Counts a compaction that ended at the Unix time `now`, in seconds.
    pub fn compaction_ended(&self, took: Duration, now: u64) {
        self.store.compaction.totals.observe(took * 1000);
        self.store.compaction.last.store(now, Relaxed);
    }

    /// Replaces the counters of a shard's watchers.
    pub fn watched(&self, shard: usize, watched: &Watched) {
        let Some(watchers) = self.store.watchers.get(shard) else { return };
        watchers.streams.store(watched.streams as u64, Relaxed);
        watchers.watchers.store(watched.watchers as u64, Relaxed);
        watchers.lagging.store(watched.behind as u64, Relaxed);
        watchers.events_pending.store(watched.events_pending as u64, Relaxed);
        watchers.events_sent.store(watched.events_sent, Relaxed);
    }
}

impl Store {
    pub(super) fn new(shards: usize) -> Self {
        Self {
            puts: AtomicU64::new(0),
            deletes: AtomicU64::new(0),
            txns: AtomicU64::new(0),
            ranges: AtomicU64::new(0),
            leases_granted: AtomicU64::new(0),
            leases_revoked: AtomicU64::new(0),
            leases_expired: AtomicU64::new(0),
            leases_renewed: AtomicU64::new(0),
            lease_ttls: Histogram::new(&TTL_BOUNDS),
            compaction: Compaction {
                slices: Histogram::new(&PAUSE_BOUNDS),
                totals: Histogram::new(&COMPACTION_BOUNDS),
                changes_removed: AtomicU64::new(0),
                last: AtomicU64::new(0),
            },
            watchers: (0..shards).map(|_| Watchers::default()).collect(),
        }
    }

    pub(super) fn show(&self, page: &mut Page, published: &Published) {
        let (sizes, view) = (&published.sizes, &published.view);
        page.gauge("etcd_mvcc_db_total_size_in_bytes", "Bytes of the store.", sizes.bytes);
        let used = sizes.bytes_in_use;
        page.gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Bytes of the data that are kept.",
            used,
        );
        page.gauge("urd_store_files", "Files of the store.", sizes.files);
        page.gauge("urd_store_runs", "Runs in files that a look-up may have to ask.", sizes.runs);
        let unwritten = sizes.unwritten_bytes + sizes.leaving_bytes;
        page.gauge(
            "urd_store_unwritten_bytes",
            "Bytes of changes that are in no file yet.",
            unwritten,
        );
        page.gauge("etcd_debugging_mvcc_keys_total", "Keys.", view.live_keys());
        let revision = view.revision().0;
        page.gauge("etcd_debugging_mvcc_current_revision", "Current revision.", revision);
        let compacted = view.compacted().0;
        page.gauge("etcd_debugging_mvcc_compact_revision", "Compacted revision.", compacted);
        let auth = view.auth().revision();
        page.gauge("etcd_debugging_auth_revision", "Revision of users and roles.", auth);
        let counters = [
            ("etcd_mvcc_put_total", "Puts applied.", &self.puts),
            ("etcd_mvcc_delete_total", "Deletions applied.", &self.deletes),
            ("etcd_mvcc_txn_total", "Transactions applied.", &self.txns),
            ("etcd_mvcc_range_total", "Ranges served.", &self.ranges),
        ];
        page.counters(&counters);
        self.show_leases(page);
        self.show_watchers(page);
        self.compaction.show(page);
    }

    fn show_leases(&self, page: &mut Page) {
        let counters = [
            ("etcd_debugging_server_lease_expired_total", "Expired leases.", &self.leases_expired),
            ("etcd_debugging_lease_granted_total", "Leases granted.", &self.leases_granted),
            (
                "etcd_debugging_lease_revoked_total",
                "Revoked and expired leases.",
                &self.leases_revoked,
            ),
            ("etcd_debugging_lease_renewed_total", "Keep-alives of leases.", &self.leases_renewed),
        ];
        page.counters(&counters);
        let help = "TTLs of granted leases, in seconds.";
        page.durations(&self.lease_ttls, "etcd_debugging_lease_ttl_total", help);
    }

    fn show_watchers(&self, page: &mut Page) {
        let sum = |value: fn(&Watchers) -> &AtomicU64| {
            self.watchers.iter().map(|shard| value(shard).load(Relaxed)).sum::<u64>()
        };
        let streams = sum(|shard| &shard.streams);
        page.gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams.", streams);
        let watchers = sum(|shard| &shard.watchers);
        page.gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", watchers);
        let lagging = sum(|shard| &shard.lagging);
        page.gauge("etcd_debugging_mvcc_slow_watcher_total", "Lagging watchers.", lagging);
        let pending = sum(|shard| &shard.events_pending);
        let help = "Events not sent to watchers yet.";
        page.gauge("etcd_debugging_mvcc_pending_events_total", help, pending);
        let sent = sum(|shard| &shard.events_sent);
        page.counter("etcd_debugging_mvcc_events_total", "Events sent to watchers.", sent);
    }
}

impl Compaction {
    fn show(&self, page: &mut Page) {
        let name = "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds";
        page.durations(&self.slices, name, "Pauses of all other work by slices of compactions.");
        let name = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds";
        page.durations(&self.totals, name, "Durations of compactions.");
        let removed = self.changes_removed.load(Relaxed);
        let name = "etcd_debugging_mvcc_db_compaction_keys_total";
        page.counter(name, "Old versions of keys removed by compactions.", removed);
        let name = "etcd_debugging_mvcc_db_compaction_last";
        page.gauge(name, "Unix time of the end of the last compaction.", self.last.load(Relaxed));
    }
}

//! Metrics of snapshots that clients download, and of those that the leader sends to this member.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use urd_base::durations::{Histogram, doubling};
use urd_base::mutex::Mutex;

use super::Metrics;
use super::page::MetricsPage;

/// etcd's bucket bounds for the download of a snapshot by a client.
const BOUNDS: [Duration; 17] = doubling(Duration::from_millis(10));
/// etcd's bucket bounds for the time to receive a snapshot.
const SAVE_BOUNDS: [Duration; 10] = doubling(Duration::from_millis(100));
/// etcd's bucket bounds for the time to flush a received snapshot.
const FLUSH_BOUNDS: [Duration; 14] = doubling(Duration::from_millis(1));

#[derive(Debug)]
pub(super) struct SnapshotMetrics {
    begun: AtomicU64,
    /// Start times of clients' running snapshot downloads, by sequence number.
    under_way: Mutex<BTreeMap<u64, Instant>>,
    durations: Histogram<17>,
    saves: Histogram<10>,
    flushes: Histogram<14>,
}

impl Default for SnapshotMetrics {
    fn default() -> Self {
        Self {
            begun: AtomicU64::new(0),
            under_way: Mutex::default(),
            durations: Histogram::new(&BOUNDS),
            saves: Histogram::new(&SAVE_BOUNDS),
            flushes: Histogram::new(&FLUSH_BOUNDS),
        }
    }
}

impl Metrics {
    /// Records that a client has begun to download a snapshot. Returns the number to pass to [`Metrics::snapshot_ended`].
    pub fn snapshot_begun(&self) -> u64 {
        let number = self.snapshots.begun.fetch_add(1, Relaxed);
        self.snapshots.under_way.lock().insert(number, Instant::now());
        number
    }

    /// Records the duration of a client's snapshot download, complete or not. `number` comes from `snapshot_begun`.
    pub fn snapshot_ended(&self, number: u64) {
        if let Some(begun) = self.snapshots.under_way.lock().remove(&number) {
            self.snapshots.durations.observe(begun.elapsed());
        }
    }

    /// Counts a snapshot that this member has received and made durable. `writing` is the part of `took` that the disk needed.
    pub fn snapshot_saved(&self, took: Duration, writing: Duration) {
        self.snapshots.saves.observe(took);
        self.snapshots.flushes.observe(writing);
    }
}

impl SnapshotMetrics {
    pub(super) fn show(&self, page: &mut MetricsPage) {
        let help = "Durations of snapshot downloads, cancelled ones included.";
        page.durations(&self.durations, "etcd_disk_backend_snapshot_duration_seconds", help);
        let help = "Time to receive a snapshot of the leader and to make it durable.";
        page.durations(&self.saves, "etcd_snap_db_save_total_duration_seconds", help);
        let help =
            "Time to write and flush a snapshot of the leader, without waiting for the network.";
        page.durations(&self.flushes, "etcd_snap_db_fsync_duration_seconds", help);
        let under_way = self.under_way.lock();
        let help = "Snapshot downloads in progress. Each keeps obsolete data files on the disk.";
        page.gauge("urd_snapshots_under_way", help, under_way.len());
        let oldest = under_way.values().min().map_or(0, |begun| begun.elapsed().as_secs());
        let help = "Seconds since the start of the oldest snapshot download in progress; 0: none.";
        page.gauge("urd_snapshots_oldest_seconds", help, oldest);
    }
}

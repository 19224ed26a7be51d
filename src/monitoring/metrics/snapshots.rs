//! Metrics of snapshots that clients download, and of those that the leader sends to this member.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use urd_base::durations::{Histogram, doubling};
use urd_base::mutex::Mutex;

use super::Metrics;
use super::page::MetricsPage;

/// etcd's bucket bounds for the download of a snapshot by a client.
const DOWNLOAD_BOUNDS: [Duration; 17] = doubling(Duration::from_millis(10));
/// etcd's bucket bounds for the time to receive a snapshot.
const SAVE_BOUNDS: [Duration; 10] = doubling(Duration::from_millis(100));
/// etcd's bucket bounds for the time to flush a received snapshot.
const FLUSH_BOUNDS: [Duration; 14] = doubling(Duration::from_millis(1));

#[derive(Debug)]
pub(super) struct SnapshotMetrics {
    next_download_number: AtomicU64,
    /// Start times of clients' running snapshot downloads, by sequence number.
    running_downloads: Mutex<HashMap<u64, Instant>>,
    download_durations: Histogram<17>,
    save_durations: Histogram<10>,
    flush_durations: Histogram<14>,
}

impl Default for SnapshotMetrics {
    fn default() -> Self {
        Self {
            next_download_number: AtomicU64::new(0),
            running_downloads: Mutex::default(),
            download_durations: Histogram::new(&DOWNLOAD_BOUNDS),
            save_durations: Histogram::new(&SAVE_BOUNDS),
            flush_durations: Histogram::new(&FLUSH_BOUNDS),
        }
    }
}

impl Metrics {
    /// Records that a client has begun to download a snapshot. Returns the number to pass to
    /// [`Metrics::snapshot_ended`].
    pub fn snapshot_begun(&self) -> u64 {
        let number = self.snapshots.next_download_number.fetch_add(1, Relaxed);
        self.snapshots.running_downloads.lock().insert(number, Instant::now());
        number
    }

    /// Records the duration of a download, complete or not.
    pub fn snapshot_ended(&self, number: u64) {
        if let Some(started_at) = self.snapshots.running_downloads.lock().remove(&number) {
            self.snapshots.download_durations.observe(started_at.elapsed());
        }
    }

    /// Counts a snapshot that this member has received and made durable. `writing` is the part of
    /// `took` that the disk needed.
    pub fn snapshot_saved(&self, took: Duration, writing: Duration) {
        self.snapshots.save_durations.observe(took);
        self.snapshots.flush_durations.observe(writing);
    }
}

impl SnapshotMetrics {
    pub(super) fn render(&self, page: &mut MetricsPage) {
        let help = "Durations of snapshot downloads, cancelled ones included.";
        page.histogram(
            &self.download_durations,
            "etcd_disk_backend_snapshot_duration_seconds",
            help,
        );
        let help = "Time to receive a snapshot from the leader and to make it durable.";
        page.histogram(&self.save_durations, "etcd_snap_db_save_total_duration_seconds", help);
        let help =
            "Time to write and flush a snapshot from the leader, without waiting for the network.";
        page.histogram(&self.flush_durations, "etcd_snap_db_fsync_duration_seconds", help);
        let running_downloads = self.running_downloads.lock();
        let help = "Snapshot downloads in progress. Each keeps obsolete data files on the disk.";
        page.gauge("urd_snapshots_under_way", help, running_downloads.len());
        let oldest =
            running_downloads.values().min().map_or(0, |started_at| started_at.elapsed().as_secs());
        let help = "Seconds since the start of the oldest snapshot download in progress, or 0 if there \
             is none.";
        page.gauge("urd_snapshots_oldest_seconds", help, oldest);
    }
}

//! Metrics of disk writes: the log, commits, checkpoints and defragmentations.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use urd_base::durations::{Histogram, doubling};
use urd_base::ids::MemberId;
use urd_member::published::Published;

use super::page::MetricsPage;

/// Bucket bounds for writes: etcd's, which begin at 1 ms, and smaller ones for fast disks.
const WRITE_BOUNDS: [Duration; 17] = doubling(Duration::from_micros(125));
/// Bucket bounds for the durations of checkpoints and defragmentations.
const CHECKPOINT_BOUNDS: [Duration; 13] = doubling(Duration::from_millis(100));

#[derive(Debug)]
pub struct DiskMetrics {
    pub(super) log_writes: Histogram<17>,
    pub(super) log_bytes: AtomicU64,
    /// Time from the commit of entries until they are applied and visible to readers.
    pub(super) commits: Histogram<17>,
    pub(super) checkpoints: Histogram<13>,
    pub(super) checkpoint_writes: Histogram<17>,
    pub(super) defragmentations: Histogram<13>,
    pub(super) defragmentations_under_way: AtomicU64,
    /// Transfers of leadership by this member because its disk was slow.
    pub transfers: AtomicU64,
}

impl Default for DiskMetrics {
    fn default() -> Self {
        Self {
            log_writes: Histogram::new(&WRITE_BOUNDS),
            log_bytes: AtomicU64::new(0),
            commits: Histogram::new(&WRITE_BOUNDS),
            checkpoints: Histogram::new(&CHECKPOINT_BOUNDS),
            checkpoint_writes: Histogram::new(&WRITE_BOUNDS),
            defragmentations: Histogram::new(&CHECKPOINT_BOUNDS),
            defragmentations_under_way: AtomicU64::new(0),
            transfers: AtomicU64::new(0),
        }
    }
}

impl DiskMetrics {
    pub(super) fn render(&self, page: &mut MetricsPage, own_id: MemberId, published: &Published) {
        let help = "Latency of durable WAL writes.";
        page.histogram(&self.log_writes, "etcd_disk_wal_fsync_duration_seconds", help);
        let help = "Latency of WAL writes. It equals the fsync latency, because each write includes its \
             flush.";
        page.histogram(&self.log_writes, "etcd_disk_wal_write_duration_seconds", help);
        let bytes = self.log_bytes.load(Relaxed);
        page.gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.", bytes);
        let help = "Time from entries being durable in the logs of a quorum until readers see them. Writes do not wait for \
                    checkpoints.";
        page.histogram(&self.commits, "etcd_disk_backend_commit_duration_seconds", help);
        let help =
            "Durations of checkpoints of the store. They are written slowly in the background.";
        page.histogram(&self.checkpoints, "urd_disk_checkpoint_duration_seconds", help);
        let help = "Time to write and flush a checkpoint.";
        page.histogram(&self.checkpoint_writes, "etcd_snap_fsync_duration_seconds", help);
        let help = "Durations of defragmentations of the store's files.";
        page.histogram(&self.defragmentations, "etcd_disk_backend_defrag_duration_seconds", help);
        let under_way = self.defragmentations_under_way.load(Relaxed);
        let help = "Whether a defragmentation is in progress.";
        page.gauge("etcd_disk_defrag_inflight", help, under_way);
        let help = "Whether the disk has no space for the reserve, a checkpoint, a snapshot or the log. Requests \
             that add data fail if no majority of the voters has a reserve, and all writes fail \
             on this member if its log is full. Reads continue.";
        page.gauge("urd_disk_full", help, u8::from(published.is_disk_full));
        let help = "Further disk space that this member needs to receive a snapshot.";
        page.gauge("urd_disk_snapshot_missing_bytes", help, published.missing_snapshot_bytes);
        let help = "Whether this member cannot keep up with the cluster, and sends its clients to the others.";
        page.gauge("urd_sheds_clients", help, u8::from(published.sheds_clients));
        let help = "Whether most writes to a member's log take longer than a heartbeat interval. The leader shows all members.";
        page.begin_metric("urd_disk_slow", help, "gauge");
        let members = published.view.members().iter().map(|member| MemberId(member.id));
        for member in members.filter(|id| *id == own_id || published.leader == Some(own_id)) {
            let is_slow = u8::from(published.slow_disks.contains(&member));
            page.series(&[("server_id", &member)], is_slow);
        }
        let help = "Leadership transfers by this member because its disk was slow.";
        let transfers = self.transfers.load(Relaxed);
        page.counter("urd_disk_leader_transfers_total", help, transfers);
    }
}

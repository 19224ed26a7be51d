//! Counts the measurements that the member reports on the log shard.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use urd_member::Measurement;
use urd_member::stages::EntryStages;

use super::Metrics;

impl Metrics {
    /// Adds a measurement of the member to its metric. Applying entries counts as slow if it takes longer than `slow_commit`.
    pub fn measure(&self, measurement: Measurement<'_>, slow_commit: Duration) {
        let Self { disk, server, store, .. } = self;
        let add = |counter: &AtomicU64, more: usize| _ = counter.fetch_add(more as u64, Relaxed);
        match measurement {
            Measurement::LogWrite { took, bytes } => {
                disk.log_writes.observe(took);
                add(&disk.log_bytes, bytes);
            }
            Measurement::Commit(took) => {
                disk.commits.observe(took);
                add(&server.commits_slow, usize::from(took > slow_commit));
            }
            Measurement::Applied { applied, took } => {
                let requests = self.applies.count(applied.outcomes().flatten(), took);
                server.requests_applied.fetch_add(requests, Relaxed);
                store.count(applied);
            }
            Measurement::Stages { stages, requests } => {
                let EntryStages { queue, log_write, replication, apply, .. } = stages;
                self.put([queue, log_write, replication, apply], requests as u64);
            }
            Measurement::Checkpoint(took) => {
                disk.checkpoint_writes.observe(took);
                disk.checkpoints.observe(took);
            }
            Measurement::Compaction { took, changes, ended } => {
                // Histograms print seconds, but etcd's metrics of compactions are in milliseconds: hence the factor 1000.
                store.compaction_slices.observe(took * 1000);
                store.counts.changes_compacted.fetch_add(changes, Relaxed);
                if let Some(took) = ended {
                    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                    store.compactions.observe(took * 1000);
                    store.counts.last_compaction.store(now.as_secs(), Relaxed);
                }
            }
            Measurement::DefragmentationBegun => disk.defragmentations_under_way.store(1, Relaxed),
            Measurement::DefragmentationEnded(took) => {
                disk.defragmentations_under_way.store(0, Relaxed);
                disk.defragmentations.observe(took);
            }
            Measurement::RequestsFailed(requests) => add(&server.proposals_failed, requests),
            Measurement::ReadsRepeated(reads) => add(&server.reads_slow, reads),
            Measurement::ReadsFailed(reads) => add(&server.reads_failed, reads),
            Measurement::LeasesRenewed(leases) => {
                store.counts.leases_renewed.fetch_add(leases, Relaxed);
            }
            Measurement::EntryPrefetched => add(&server.entries_prefetched, 1),
            Measurement::Installing(is_so) => server.is_installing.store(is_so.into(), Relaxed),
            Measurement::Pending(count) => server.proposals_pending.store(count as u64, Relaxed),
            Measurement::QuotaNearlyUsed(is_so) => {
                server.quota_nearly_used.store(is_so.into(), Relaxed);
            }
        }
    }
}

//! Counts the measurements that the member reports on the log shard.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use urd_member::Measurement;
use urd_member::stages::EntryStages;
use urd_store::CommandResponse;

use super::Metrics;

impl Metrics {
    /// Records a measurement. Applying entries counts as slow if it takes longer than
    /// `slow_commit`.
    pub fn measure(&self, measurement: Measurement<'_>, slow_commit: Duration) {
        let Self { disk, server, store, .. } = self;
        let add =
            |counter: &AtomicU64, amount: usize| _ = counter.fetch_add(amount as u64, Relaxed);
        match measurement {
            Measurement::LogWrite { took, bytes } => {
                disk.log_writes.observe(took);
                add(&disk.log_bytes, bytes);
            }
            Measurement::Commit(took) => {
                disk.commits.observe(took);
                add(&server.slow_applies, usize::from(took > slow_commit));
            }
            Measurement::Applied { applied, took } => {
                let requests = self.applies.record(applied.outcomes().flatten(), took);
                server.requests_applied.fetch_add(requests, Relaxed);
                let successes = applied.outcomes().flatten().flatten();
                add(
                    &server.writes_applied,
                    successes.filter(|it| !matches!(it, CommandResponse::Alarm(_))).count(),
                );
                store.count_applied(applied);
            }
            Measurement::Stages { stages, requests } => {
                let EntryStages { queue, log_write, replication, apply, .. } = stages;
                self.record_write_stages([queue, log_write, replication, apply], requests as u64);
            }
            Measurement::Checkpoint(took) => {
                // One histogram has etcd's name and bucket bounds for writes, the other Urd's name
                // and longer bounds.
                disk.checkpoint_writes.observe(took);
                disk.checkpoints.observe(took);
            }
            Measurement::Compaction { took, changes, ended } => {
                // Histograms print seconds, but etcd's metrics of compactions are in milliseconds:
                // hence the factor 1000.
                store.compaction_jobs.observe(took * 1000);
                store.counts.changes_compacted.fetch_add(changes, Relaxed);
                // After the last job of a compaction, `ended` has the duration of the whole
                // compaction.
                if let Some(total) = ended {
                    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                    store.compactions.observe(total * 1000);
                    store.counts.last_compaction_unix_seconds.store(now.as_secs(), Relaxed);
                }
            }
            Measurement::DefragmentationBegun => disk.defragmentations_under_way.store(1, Relaxed),
            Measurement::DefragmentationEnded(took) => {
                disk.defragmentations_under_way.store(0, Relaxed);
                disk.defragmentations.observe(took);
            }
            Measurement::RequestsFailed(requests) => add(&server.proposals_failed, requests),
            Measurement::ReadsRepeated(reads) => add(&server.read_indexes_repeated, reads),
            Measurement::ReadsFailed(reads) => add(&server.read_indexes_failed, reads),
            Measurement::LeasesRenewed(leases) => {
                store.counts.leases_renewed.fetch_add(leases, Relaxed);
            }
            Measurement::Retention(report) => {
                server.retained_log_bytes.store(report.retained_bytes, Relaxed);
                add(&server.catch_up_overruns, report.overrun.len());
            }
            Measurement::EntryPrefetched => add(&server.entries_prefetched, 1),
            Measurement::Installing(is_installing) => {
                server.is_installing_snapshot.store(is_installing.into(), Relaxed)
            }
            Measurement::Pending(count) => server.proposals_pending.store(count as u64, Relaxed),
            Measurement::QuotaNearlyUsed(is_nearly_used) => {
                server.quota_nearly_used.store(is_nearly_used.into(), Relaxed);
            }
        }
    }
}

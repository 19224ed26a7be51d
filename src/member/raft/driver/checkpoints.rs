//! Checkpoints, and the part of the log that they replace.

use urd_base::ids::Index;
use urd_engine::{AllowedJobs, EngineError, EngineJob, JobKind, JobResult, JobStatistics};
use urd_wal::Log;
use urd_wal::disk::Disk;

use super::Driver;

#[derive(Clone, Copy, Debug, Default)]
pub struct LogSize {
    pub entries: u64,
    /// Counts only the entries' data.
    pub bytes: usize,
}

impl LogSize {
    pub(super) fn add(&mut self, entries: u64, bytes: usize) {
        self.entries += entries;
        self.bytes += bytes;
    }
}

/// The part of the log after the newest checkpoint.
pub(super) struct LogSinceCheckpoint {
    first_index: Index,
    /// Size of the log since the checkpoint, without the part that a checkpoint in progress covers.
    pub(super) size: LogSize,
    /// Size and last index of the part of the log that a checkpoint in progress covers.
    in_running_checkpoint: (LogSize, Index),
}

impl LogSinceCheckpoint {
    pub(super) fn new(first_index: Index, size: LogSize) -> Self {
        Self { first_index, size, in_running_checkpoint: Default::default() }
    }

    /// Trims the log up to `checkpoint_index`, which a durable checkpoint has. Keeps the entries
    /// from `needed_by_archive` on.
    fn trim_log(
        &mut self,
        log: &mut Log<impl Disk>,
        checkpoint_index: Index,
        needed_by_archive: Option<Index>,
    ) {
        // Trim no further than the log's end: the log may lack the last applied entries, if a
        // quorum of others has them.
        let after_checkpoint = checkpoint_index.0.min(log.last_index()) + 1;
        let after_previous_checkpoint =
            std::mem::replace(&mut self.first_index, Index(after_checkpoint));
        // Trim up to the previous checkpoint even if the archive needs older entries, so a stuck
        // archive cannot fill the disk.
        log.trim_prefix(needed_by_archive.map_or(after_checkpoint, |needed| {
            needed.0.max(after_previous_checkpoint.0).min(after_checkpoint)
        }));
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Size of the log that a restart would replay, assuming that a checkpoint in progress
    /// succeeds.
    pub(crate) fn log_since_checkpoint(&self) -> LogSize {
        self.since_checkpoint.size
    }

    /// Whether all applied entries are durable on this member. Only then may a checkpoint begin:
    /// otherwise a crash could leave a store with a later index or term than the log.
    pub(crate) fn is_log_as_new_as_store(&self) -> bool {
        // Without a write in flight they are durable, even if raft-rs does not know it yet, as just
        // after a snapshot is installed.
        self.applied() <= self.node.durable() || self.writer.is_idle()
    }

    /// The engine's next background job, such as a checkpoint or a merge, if one is due. All
    /// applied entries must be published.
    pub(crate) fn next_job(&mut self, allowed: AllowedJobs) -> Option<EngineJob> {
        assert!(!self.store().is_applying(), "invariant: no job begins within an entry");
        debug_assert_eq!(
            self.published().applied(),
            self.applied(),
            "invariant: a job begins after all applied entries are published"
        );
        let job = self.state.store_for_jobs().next_job(allowed)?;
        if job.kind() == JobKind::Checkpoint {
            // Count the log anew from this checkpoint on. The size so far is kept, to be added back
            // if the checkpoint fails.
            let log_since = &mut self.since_checkpoint;
            log_since.in_running_checkpoint =
                (std::mem::take(&mut log_since.size), self.state.store().applied());
        }
        Some(job)
    }

    /// The next job that bounds the memory of a partly applied entry.
    pub(crate) fn next_job_within_entry(
        &mut self,
        spill_bytes: u64,
        runs_max: u64,
    ) -> Option<EngineJob> {
        self.state.store_for_jobs().next_job_within_entry(spill_bytes, runs_max)
    }

    /// Completes a background job of the storage engine, and trims the log after a checkpoint. A
    /// checkpoint that failed on a full disk leaves the log as it is, and can be tried again.
    ///
    /// # Errors
    /// The job has failed, was canceled or found no space
    /// ([`Engine::finish`](urd_engine::Engine::finish)).
    pub(crate) fn finish_job(&mut self, result: JobResult) -> Result<JobStatistics, EngineError> {
        let is_checkpoint = result.kind() == JobKind::Checkpoint;
        let finished = self.state.store_mut().finish_job(result);
        let log_since = &mut self.since_checkpoint;
        let (covered_size, checkpoint_index) = log_since.in_running_checkpoint;
        if is_checkpoint && finished.is_ok() {
            log_since.trim_log(
                &mut self.writer.log,
                checkpoint_index,
                self.state.first_needed_by_archive(),
            );
        } else if is_checkpoint {
            // The entries that the failed checkpoint would have covered count towards the next one
            // again.
            log_since.size.add(covered_size.entries, covered_size.bytes);
        }
        finished
    }

    /// Publishes the store, and writes a checkpoint to its directory. No other job may be under
    /// way.
    ///
    /// # Errors
    /// The job has failed, was canceled or found no space
    /// ([`Engine::finish`](urd_engine::Engine::finish)).
    pub async fn write_checkpoint(&mut self, disk: &impl Disk) -> Result<(), EngineError> {
        self.publish();
        let job = self.next_job(AllowedJobs { checkpoint: true, ..AllowedJobs::default() });
        let result = job.expect("invariant: no job is under way").run(disk).await;
        self.finish_job(result).map(drop)
    }

    pub(crate) fn set_defragmenting(&mut self, is_defragmenting: bool) {
        self.state.store_for_jobs().set_defragmenting(is_defragmenting);
    }
}

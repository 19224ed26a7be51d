//! Checkpoints, and the part of the log that they replace.

use urd_base::ids::Index;
use urd_engine::{AllowedJobs, EngineError, EngineJob, JobKind, JobResult, JobStatistics};
use urd_wal::Log;
use urd_wal::disk::Disk;

use super::Driver;

/// Number and total size of a range of raft log entries.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogSize {
    pub entries: u64,
    /// Total size of the raft entries' data, in bytes.
    pub bytes: usize,
}

impl LogSize {
    pub(super) fn add(&mut self, entries: u64, bytes: usize) {
        self.entries += entries;
        self.bytes += bytes;
    }
}

/// Tracks the first index and the size of the raft log after the store's newest checkpoint.
pub(super) struct LogSinceCheckpoint {
    /// Index of the first entry after the checkpoint.
    first: Index,
    /// Size of the log since the checkpoint, without the part that a checkpoint in progress covers.
    pub(super) size: LogSize,
    /// Size and last index of the part of the log that a checkpoint in progress covers.
    covered: (LogSize, Index),
}

impl LogSinceCheckpoint {
    pub(super) fn new(first: Index, size: LogSize) -> Self {
        Self { first, size, covered: Default::default() }
    }

    /// Trims the log up to `index`, a durable checkpoint. Keeps the entries from `needed` on, which the archive still needs.
    fn trim_log(&mut self, log: &mut Log<impl Disk>, index: Index, needed: Option<Index>) {
        // Trim no further than the log's end: the log may lack the last applied entries, if a quorum of others has them.
        let end = index.0.min(log.last_index()) + 1;
        let former = std::mem::replace(&mut self.first, Index(end));
        // Trim up to the previous checkpoint even if the archive needs older entries, so a stuck archive cannot fill the disk.
        log.trim_prefix(needed.map_or(end, |needed| needed.0.max(former.0).min(end)));
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Size of the log that a restart would replay, assuming that a checkpoint in progress succeeds.
    pub(crate) fn log_since_checkpoint(&self) -> LogSize {
        self.since_checkpoint.size
    }

    /// Whether a checkpoint may begin. It must not have entries that a crash would take from the log, nor their term.
    pub(crate) fn is_log_as_new_as_store(&self) -> bool {
        self.applied() <= self.node.durable() || self.writer.is_idle()
    }

    /// The engine's next background job, such as a checkpoint or a merge, if one is due. All applied entries must be published.
    pub(crate) fn next_job(&mut self, wanted: AllowedJobs) -> Option<EngineJob> {
        assert!(!self.store().is_applying(), "invariant: no job begins within an entry");
        debug_assert_eq!(
            self.published().applied(),
            self.applied(),
            "invariant: a job begins after all applied entries are published"
        );
        let job = self.state.for_jobs().next_job(wanted)?;
        if job.kind() == JobKind::Checkpoint {
            let since = &mut self.since_checkpoint;
            since.covered = (std::mem::take(&mut since.size), self.state.store().applied());
        }
        Some(job)
    }

    /// Completes a background job of the storage engine, and trims the log after a checkpoint. A checkpoint that failed on a full
    /// disk leaves the log as it is, and can be tried again.
    ///
    /// # Errors
    /// The job has failed, was canceled or found no space ([`Engine::finish`](urd_engine::Engine::finish)).
    pub(crate) fn finish_job(&mut self, done: JobResult) -> Result<JobStatistics, EngineError> {
        let is_checkpoint = done.kind() == JobKind::Checkpoint;
        let finished = self.state.store_mut().finish_job(done);
        let since = &mut self.since_checkpoint;
        let (size, index) = since.covered;
        if is_checkpoint && finished.is_ok() {
            since.trim_log(&mut self.writer.log, index, self.state.needed_by_observer());
        } else if is_checkpoint {
            since.size.add(size.entries, size.bytes);
        }
        finished
    }

    /// Publishes the store, and writes a checkpoint to its directory. No other job may be under way.
    ///
    /// # Errors
    /// The job has failed, was canceled or found no space ([`Engine::finish`](urd_engine::Engine::finish)).
    pub async fn write_checkpoint(&mut self, disk: &impl Disk) -> Result<(), EngineError> {
        self.publish();
        let job = self.next_job(AllowedJobs { checkpoint: true, ..AllowedJobs::default() });
        let done = job.expect("invariant: no job is under way").run(disk).await;
        self.finish_job(done).map(drop)
    }

    /// Starts or ends a defragmentation, in which the storage engine merges all its files.
    pub(crate) fn set_defragmenting(&mut self, is_so: bool) {
        self.state.for_jobs().set_defragmenting(is_so);
    }
}

//! Background work on the data: starts the jobs of the engine, and takes their results.

use std::sync::Arc;
use std::time::{Duration, Instant};

use urd_base::coverage::RarePath;
use urd_base::limits;
use urd_engine::{AllowedJobs, JobKind, JobResult};
use urd_store::{EngineStatistics, storage};
use urd_wal::disk::Disk;

use crate::checkpoints::Checkpoints;
use crate::defragmentation::{Defragmentation, DefragmentationRequests, DefragmentationStatus};
use crate::disk_space::DiskSpace;
use crate::failure::MemberFailure;
use crate::quota::QuotaWatch;
use crate::raft::LogSize;
use crate::reserve;
use crate::waiters::MemberDriver;
use crate::world::{Measurement, MemberEvent, World};

/// Interval at which a compaction checks again whether watchers still need the changes that it removes.
const WATCHERS_PATIENCE: Duration = Duration::from_millis(1);

pub(super) struct Upkeep<D> {
    /// The store's directory.
    disk: D,
    pub(super) space: DiskSpace,
    pub(super) quota: QuotaWatch,
    pub(super) checkpoints: Checkpoints,
    /// Whether a stopping member has requested a checkpoint that has not begun yet.
    pub(super) wants_checkpoint: bool,
    /// After a full disk, the storage engine's background merges pause until this time.
    merges_from: Option<Instant>,
    /// Start times of the first and the latest background job of the running compaction. `None` if no compaction runs.
    compaction: Option<(Instant, Instant)>,
    pub(super) defragmentation: Defragmentation,
}

impl<D: Disk> Upkeep<D> {
    pub(super) fn new(
        disk: D,
        checkpoints: Checkpoints,
        requests: Arc<DefragmentationRequests>,
    ) -> Self {
        Self {
            disk,
            space: DiskSpace::default(),
            quota: QuotaWatch::default(),
            checkpoints,
            wants_checkpoint: false,
            merges_from: None,
            compaction: None,
            defragmentation: Defragmentation::new(requests),
        }
    }

    /// Whether the member must take no further writes until a checkpoint has freed memory.
    pub(super) fn is_memory_full(&self, driver: &MemberDriver<impl Disk>) -> bool {
        self.checkpoints.is_memory_full(&driver.statistics())
    }

    /// Starts the storage engine's due jobs, such as checkpoints, but no merges in the last step of a shutdown (`is_ending`). All
    /// applied entries must be published. If a compaction has to wait for lagging watchers, returns when to call again.
    pub(super) fn start_jobs(
        &mut self,
        world: &impl World<Disk = D>,
        driver: &mut MemberDriver<D>,
        is_ending: bool,
    ) -> Option<Instant> {
        let now = world.now();
        if self.defragmentation.begin(now, world, driver) {
            self.merges_from = None;
        }
        let pending = driver.store().pending_compaction();
        let compacted = pending.filter(|target| !world.has_watchers_before(*target));
        loop {
            let sizes = driver.statistics();
            let wanted = AllowedJobs {
                checkpoint: self.is_checkpoint_due(now, driver.log_since_checkpoint(), &sizes),
                compacted: compacted.map(|revision| revision.0.cast_unsigned()),
                merges: !is_ending && self.may_merge(now, &sizes),
            };
            let Some(job) = driver.next_job(wanted) else {
                let waits_for_watchers = pending != compacted;
                RarePath::CompactionWaitsForWatchers.mark_if(waits_for_watchers);
                return if waits_for_watchers { Some(now + WATCHERS_PATIENCE) } else { None };
            };
            let disk = self.disk.clone();
            match job.kind() {
                JobKind::Checkpoint => {
                    self.wants_checkpoint = false;
                    self.checkpoints.begin(now);
                    let prepared = world.prepare_checkpoint(driver.published());
                    world.spawn(async move {
                        prepared.await;
                        let done = Box::new(job.run(&disk).await);
                        let has_reserve = reserve::adjust(&disk, &done, sizes.bytes_in_use).await;
                        MemberEvent::CheckpointDone { done, has_reserve }
                    });
                    continue;
                }
                JobKind::Compaction => self.compaction.get_or_insert((now, now)).1 = now,
                JobKind::Merge | JobKind::Rewrite => {}
            }
            world.spawn(async move { MemberEvent::JobDone(Box::new(job.run(&disk).await)) });
        }
    }

    fn is_checkpoint_due(
        &mut self,
        now: Instant,
        since: LogSize,
        sizes: &EngineStatistics,
    ) -> bool {
        // A checkpoint frees segments of the log, and brings back the reserve: the disk space that is held for the next one.
        let may_free_space =
            self.space.lacks_reserve() || self.space.is_log_full() && since.entries > 0;
        self.wants_checkpoint || self.checkpoints.is_due(now, since, sizes, may_free_space)
    }

    fn may_merge(&self, now: Instant, sizes: &EngineStatistics) -> bool {
        // Without a reserve, a checkpoint first deletes the files that the last merge has replaced.
        let waits_for_checkpoint = self.space.lacks_reserve() && sizes.obsolete_bytes > 0;
        !waits_for_checkpoint && self.merges_from.is_none_or(|from| now >= from)
    }

    /// Takes the result of a job of the storage engine. A full disk only postpones the work, and fails a defragmentation. Any
    /// other failure ends the member.
    pub(super) fn finish_job(
        &mut self,
        world: &impl World,
        driver: &mut MemberDriver<D>,
        done: JobResult,
    ) -> Result<(), MemberFailure> {
        let now = world.now();
        let kind = done.kind();
        match driver.finish_job(done) {
            Ok(_) if kind == JobKind::Checkpoint => {
                world.measure(Measurement::Checkpoint(self.checkpoints.elapsed(now)));
                self.space.record_checkpoint(None);
            }
            Ok(finished) if kind == JobKind::Compaction => {
                let (first, last) = self.compaction.expect("invariant: the compaction was begun");
                let took = now.duration_since(last);
                let mut ended = None;
                if driver.store().pending_compaction().is_none() {
                    self.compaction = None;
                    ended = Some(now.duration_since(first));
                }
                world.measure(Measurement::Compaction { took, changes: finished.removed, ended });
            }
            Ok(_) | Err(storage::EngineError::Canceled) => {}
            Err(full @ storage::EngineError::Full { .. }) => {
                if kind == JobKind::Checkpoint {
                    // The first failure has released the disk space that was held in reserve, so another attempt follows at once.
                    let is_first = !self.space.is_checkpoint_full();
                    RarePath::CheckpointOnFullDisk.mark();
                    self.space.record_checkpoint(Some(&full));
                    self.checkpoints.failed(now, is_first);
                } else {
                    tracing::warn!("no space for a merge of files, trying again later: {full}");
                    RarePath::MergeOnFullDisk.mark();
                    self.merges_from = Some(now + limits::CHECKPOINT_RETRY);
                }
                self.defragmentation.end(world, driver, DefragmentationStatus::DiskFull);
            }
            Err(failure) => return Err(failure.into()),
        }
        if !driver.store().engine().is_defragmenting() {
            self.defragmentation.end(world, driver, DefragmentationStatus::Done);
        }
        Ok(())
    }
}

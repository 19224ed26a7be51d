//! Background work on the data: starts the jobs of the engine, and takes their results.

use std::sync::Arc;
use std::time::{Duration, Instant};

use urd_base::coverage::RarePath;
use urd_base::limits;
use urd_engine::{AllowedJobs, EngineError, EngineJob, JobKind, JobResult};
use urd_proto::etcdserverpb::AlarmType;
use urd_store::EngineStatistics;
use urd_wal::disk::Disk;

use crate::checkpoints::{Checkpoints, THROTTLE_PAUSE_MAX};
use crate::defragmentation::{DefragmentationRequests, DefragmentationStatus, Defragmenter};
use crate::disk_space::DiskSpace;
use crate::failure::MemberFailure;
use crate::quota::QuotaWatch;
use crate::raft::LogSize;
use crate::reserve;
use crate::settings::{MemberSettings, WorkBounds};
use crate::waiters::MemberDriver;
use crate::world::{Measurement, MemberEvent, World};

/// Followers must hold a leader's uncommitted entries and then apply them, and may have less memory. This is
/// as much as the log writes at a time.
const UNCOMMITTED_BYTES_MAX: usize = limits::LOG_WRITES_IN_FLIGHT * limits::BATCH_BYTES;
/// Interval of checkpoints while the disk is full, and they may free space.
const FULL_DISK_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which a compaction checks again whether watchers still need the changes that it
/// removes.
const WATCHERS_RECHECK_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct MemberUpkeep<D> {
    /// The store's directory.
    pub(super) disk: D,
    pub(super) space: DiskSpace,
    pub(super) quota: QuotaWatch,
    pub(super) checkpoints: Checkpoints,
    /// Whether a stopping member has requested a checkpoint that has not begun yet.
    pub(super) wants_checkpoint: bool,
    /// After a full disk, the storage engine's background merges pause until this time.
    merges_paused_until: Option<Instant>,
    /// `None` if no compaction runs.
    compaction_start_times: Option<CompactionStartTimes>,
    pub(super) defragmentation: Defragmenter,
    are_jobs_urgent: bool,
}

/// When the first and the latest job of a compaction began, for the metrics.
#[derive(Clone, Copy)]
struct CompactionStartTimes {
    first: Instant,
    latest: Instant,
}

impl<D: Disk> MemberUpkeep<D> {
    pub(super) fn new(
        disk: D,
        space: DiskSpace,
        checkpoints: Checkpoints,
        defragmentation_requests: Arc<DefragmentationRequests>,
    ) -> Self {
        Self {
            disk,
            space,
            quota: QuotaWatch::default(),
            checkpoints,
            wants_checkpoint: false,
            merges_paused_until: None,
            compaction_start_times: None,
            are_jobs_urgent: false,
            defragmentation: Defragmenter::new(defragmentation_requests),
        }
    }

    /// Whether the member must take no further writes until a checkpoint has freed memory.
    pub(super) fn is_memory_full(&self, driver: &MemberDriver<impl Disk>) -> bool {
        self.checkpoints.is_memory_full(&driver.statistics(), 0)
    }

    /// Whether another entry may follow the accepted ones, and `further_bytes` that raft does not have yet.
    pub(super) fn has_room_for_entry(
        &self,
        driver: &MemberDriver<impl Disk>,
        further_bytes: usize,
    ) -> bool {
        let accepted = driver.accepted_bytes();
        let entry_bytes = accepted.committed + accepted.uncommitted + further_bytes;
        accepted.uncommitted < UNCOMMITTED_BYTES_MAX
            && !self.checkpoints.is_memory_full(&driver.statistics(), entry_bytes)
    }

    /// Keeps entries from adding to the changes in memory faster than they are written.
    pub(super) fn limit_apply(&self, driver: &mut MemberDriver<D>) {
        let sizes = driver.statistics();
        let is_spilling =
            sizes.spilled_bytes > 0 && driver.store().is_applying() && !self.space.is_short();
        let lacks_memory = self.checkpoints.must_pause_applying(&sizes, is_spilling);
        driver.apply_queue().set_lacks_memory(lacks_memory);
    }

    /// The pause between two proposals that lets the engine's jobs catch up. `None` if not needed.
    pub(super) fn throttle_pause(
        &self,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
    ) -> Option<Duration> {
        let sizes = driver.statistics();
        let quota_pause = (settings.quota.excess(sizes.bytes_in_use))
            .filter(|_| driver.store().pending_compaction().is_some())
            .map(|excess| THROTTLE_PAUSE_MAX.mul_f64((4.0 * excess).min(1.0)));
        self.checkpoints.throttle_pause(&sizes).max(quota_pause)
    }

    /// Whether more data could leave no space for deletions. A log without a next segment gets one
    /// only from a checkpoint, so that checkpoint must stay small enough to fit.
    pub(super) fn lacks_reserve(&self, driver: &MemberDriver<impl Disk>) -> bool {
        self.space.lacks_reserve()
            || self.space.is_log_full() && self.checkpoints.is_large(&driver.statistics())
    }

    pub(super) fn restore_reserve(
        &mut self,
        world: &impl World<Disk = D>,
        driver: &mut MemberDriver<D>,
    ) {
        self.space.restore_reserve(world, &self.disk, driver);
    }

    /// The log that is kept for lagging members gives way to anything else that needs its space.
    pub(super) fn limit_retention(&self, world: &impl World, driver: &mut MemberDriver<D>) {
        let merge_lacks_space = self.merges_paused_until.is_some_and(|until| world.now() < until);
        let lacks_space = self.space.is_full() || self.space.is_short() || merge_lacks_space;
        let report = driver.limit_retention(lacks_space);
        for member in &report.overrun {
            tracing::warn!(
                %member,
                "a member has not caught up after its snapshot, and will need another one. If this repeats, reduce the write \
                 load, free disk space on the leader, or raise --snapshot-catchup-bytes"
            );
        }
        world.measure(Measurement::Retention(&report));
    }

    /// The engine's jobs give way to the log only while neither memory, disk space nor the operator
    /// waits for them.
    pub(super) fn update_urgency(
        &mut self,
        world: &impl World,
        driver: &MemberDriver<D>,
        is_stopping: bool,
    ) {
        let engine = driver.store().engine();
        let are_urgent = engine.has_jobs()
            && (is_stopping
                || self.space.is_full()
                || self.space.is_short()
                || engine.is_job_running(JobKind::Spill)
                || driver.published().has_alarm(AlarmType::Nospace)
                || self.quota.is_nearly_used() && driver.store().pending_compaction().is_some()
                || engine.is_defragmenting()
                || self.checkpoints.is_behind(driver.log_since_checkpoint(), &driver.statistics()));
        if std::mem::replace(&mut self.are_jobs_urgent, are_urgent) != are_urgent {
            world.set_jobs_urgent(are_urgent);
        }
    }

    /// Starts the storage engine's due jobs, such as checkpoints. All applied entries must be
    /// published. If a compaction has to wait for lagging watchers, returns when to call again.
    pub(super) fn start_jobs(
        &mut self,
        world: &impl World<Disk = D>,
        driver: &mut MemberDriver<D>,
        allows_merges: bool,
    ) -> Option<Instant> {
        let now = world.now();
        if self.space.take_defragmentation_due(driver.statistics().bytes_in_use) {
            self.defragmentation.ask();
        }
        if self.defragmentation.begin(now, world, driver) {
            // A requested defragmentation ends the pause of merges after a full disk.
            self.merges_paused_until = None;
        }
        let pending_compaction = driver.store().pending_compaction();
        let allowed_compaction =
            pending_compaction.filter(|target| !world.has_watchers_before(*target));
        loop {
            let sizes = driver.statistics();
            let allowed = AllowedJobs {
                checkpoint: self.is_checkpoint_due(now, driver.log_since_checkpoint(), &sizes),
                compact_until: allowed_compaction,
                merges: allows_merges && self.may_merge(now, &sizes),
            };
            let Some(job) = driver.next_job(allowed) else { break };
            self.spawn_job(now, world, job, reserve::wanted_bytes(&sizes));
        }
        let waits_for_watchers = pending_compaction != allowed_compaction;
        RarePath::CompactionWaitsForWatchers.mark_test_coverage_if(waits_for_watchers);
        waits_for_watchers.then(|| now + WATCHERS_RECHECK_INTERVAL)
    }

    /// Starts the jobs that bound the memory of a partly applied entry.
    pub(super) fn start_jobs_within_entry(
        &mut self,
        world: &impl World<Disk = D>,
        driver: &mut MemberDriver<D>,
        bounds: &WorkBounds,
    ) {
        let now = world.now();
        let sizes = driver.statistics();
        let spill_bytes = if self.checkpoints.waits_for_retry(now) {
            u64::MAX
        } else {
            bounds.spill_bytes.min(bounds.heap_bytes)
        };
        let runs_max = if self.may_merge(now, &sizes) { bounds.runs } else { u64::MAX };
        while let Some(job) = driver.next_job_within_entry(spill_bytes, runs_max) {
            self.spawn_job(now, world, job, reserve::wanted_bytes(&sizes));
        }
    }

    fn spawn_job(
        &mut self,
        now: Instant,
        world: &impl World<Disk = D>,
        job: EngineJob,
        reserve_bytes: u64,
    ) {
        let disk = self.disk.clone();
        match job.kind() {
            JobKind::Checkpoint => {
                self.wants_checkpoint = false;
                self.checkpoints.begin(now);
                world.spawn(async move {
                    let result = Box::new(job.run(&disk).await);
                    let reserve = reserve::adjust(&disk, &result, reserve_bytes).await;
                    MemberEvent::CheckpointDone { done: result, reserve }
                });
                return;
            }
            JobKind::Spill => {
                world.spawn(async move {
                    let done = Box::new(job.run(&disk).await);
                    if !done.has_found_no_space() {
                        return MemberEvent::JobDone(done);
                    }
                    // It does the work of a checkpoint, so it gets the reserve too.
                    let reserve = reserve::adjust(&disk, &done, reserve_bytes).await;
                    MemberEvent::CheckpointDone { done, reserve }
                });
                return;
            }
            JobKind::Compaction => {
                // A compaction can take several jobs. Metrics time the whole from its first job,
                // and each job alone.
                let first = self.compaction_start_times.map_or(now, |starts| starts.first);
                self.compaction_start_times = Some(CompactionStartTimes { first, latest: now });
            }
            JobKind::Merge | JobKind::MergeInMemory | JobKind::Rewrite => {}
        }
        world.spawn(async move { MemberEvent::JobDone(Box::new(job.run(&disk).await)) });
    }

    fn is_checkpoint_due(
        &mut self,
        now: Instant,
        log_since_checkpoint: LogSize,
        sizes: &EngineStatistics,
    ) -> bool {
        // A checkpoint ends by resizing the same file.
        if self.space.is_restoring_reserve() {
            return false;
        }
        // A checkpoint frees log segments, and restores the reserve.
        let may_free_space = self.space.lacks_reserve()
            || self.space.is_log_full() && log_since_checkpoint.entries > 0;
        let space_interval =
            self.space.reclaiming_interval().or(may_free_space.then_some(FULL_DISK_INTERVAL));
        self.wants_checkpoint
            || self.checkpoints.is_due(now, log_since_checkpoint, sizes, space_interval)
    }

    /// Whether the engine may begin to merge or rewrite files, which takes free disk space.
    fn may_merge(&self, now: Instant, sizes: &EngineStatistics) -> bool {
        // Without a reserve, a checkpoint must first delete the files that the last merge replaced.
        let waits_for_checkpoint = self.space.is_reserve_missing() && sizes.obsolete_bytes > 0;
        !waits_for_checkpoint && self.merges_paused_until.is_none_or(|until| now >= until)
    }

    /// Takes the result of a job of the storage engine. A full disk only postpones the work, and
    /// fails a defragmentation. Any other failure ends the member.
    pub(super) fn finish_job(
        &mut self,
        world: &impl World,
        driver: &mut MemberDriver<D>,
        result: JobResult,
    ) -> Result<(), MemberFailure> {
        let now = world.now();
        let kind = result.kind();
        self.limit_retention(world, driver);
        match driver.finish_job(result) {
            Ok(_) if kind == JobKind::Checkpoint => {
                world.measure(Measurement::Checkpoint(self.checkpoints.time_since_last_begun(now)));
                self.space.record_checkpoint(None);
            }
            Ok(statistics) if kind == JobKind::Compaction => {
                // Merges and rewrites now need less space, and free more.
                self.merges_paused_until = None;
                let starts =
                    self.compaction_start_times.expect("invariant: the compaction was begun");
                let mut total_duration = None;
                if driver.store().pending_compaction().is_none() {
                    self.compaction_start_times = None;
                    total_duration = Some(now.duration_since(starts.first));
                }
                world.measure(Measurement::Compaction {
                    took: now.duration_since(starts.latest),
                    changes: statistics.removed,
                    ended: total_duration,
                });
            }
            Ok(_) | Err(EngineError::Canceled) => {}
            Err(ref full @ EngineError::Full { ref source, .. }) => {
                if matches!(kind, JobKind::Checkpoint | JobKind::Spill) {
                    let is_first_failure = !self.space.checkpoint_lacked_space();
                    RarePath::CheckpointOnFullDisk.mark_test_coverage();
                    self.space.record_checkpoint(Some((full, source)));
                    // The first failure has released the reserve, so another attempt follows at
                    // once.
                    let pause = if is_first_failure {
                        Duration::ZERO
                    } else {
                        self.space.reclaiming_interval().unwrap_or(limits::CHECKPOINT_RETRY)
                    };
                    self.checkpoints.retry_at(now + pause);
                } else {
                    tracing::warn!("not enough disk space to merge files, retrying later: {full}");
                    RarePath::MergeOnFullDisk.mark_test_coverage();
                    self.merges_paused_until = Some(now + limits::CHECKPOINT_RETRY);
                }
                self.defragmentation.end(world, driver, DefragmentationStatus::DiskFull);
            }
            Err(failure) => return Err(failure.into()),
        }
        // This may have been the last job of a defragmentation. `end` does nothing if none runs, or
        // if it has just failed.
        if !driver.store().engine().is_defragmenting() {
            self.defragmentation.end(world, driver, DefragmentationStatus::Done);
        }
        Ok(())
    }
}

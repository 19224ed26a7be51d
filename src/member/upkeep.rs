//! Background work on the data: starts the jobs of the engine, and takes their results.

use std::sync::Arc;
use std::time::{Duration, Instant};

use urd_base::limits;
use urd_engine::{Done, Kind, Wanted};
use urd_store::storage;

use super::checkpoints::Checkpoints;
use super::defragmentation::Requests;
use super::disk_space::DiskSpace;
use super::quota::QuotaWatch;
use super::{Event, Failure, Measurement, Member, World};

/// How long a compaction waits for watchers that may still need what it removes.
const WATCHERS_PATIENCE: Duration = Duration::from_millis(1);

pub(super) struct Upkeep<D> {
    /// The store's directory.
    disk: D,
    pub(super) space: DiskSpace,
    pub(super) quota: QuotaWatch,
    pub(super) checkpoints: Checkpoints,
    /// Somebody waits for a checkpoint.
    pub(super) wants_checkpoint: bool,
    /// The last merge found no space. The next one does not begin before this.
    merges_from: Option<Instant>,
    /// When the removal of compacted changes began, and when its last sweep did.
    compaction: Option<(Instant, Instant)>,
    /// Defragmentations that shards have requested.
    requests: Arc<Requests>,
    /// The begin of the defragmentation under way, and the newest request that it is for.
    defragmentation: Option<(Instant, u64)>,
    /// The request of one that has ended and is not reported yet, and whether it was completed.
    ended: Option<(u64, bool)>,
}

impl<D> Upkeep<D> {
    pub(super) fn new(disk: D, checkpoints: Checkpoints, requests: Arc<Requests>) -> Self {
        Self {
            disk,
            space: DiskSpace::default(),
            quota: QuotaWatch::default(),
            checkpoints,
            wants_checkpoint: false,
            merges_from: None,
            compaction: None,
            requests,
            defragmentation: None,
            ended: None,
        }
    }
}

impl<W: World> Member<W> {
    /// Starts the jobs that are due. All applied entries must be published. Returns when to try again, if no event comes before.
    pub(super) fn start_jobs(&mut self) -> Option<Instant> {
        let now = self.world.now();
        self.begin_defragmentation(now);
        let pending = self.driver.pending_compaction();
        let compacted = pending.filter(|target| !self.world.has_watchers_before(*target));
        let is_ending = self.is_ending();
        loop {
            let (since, sizes) = (self.driver.log_since_checkpoint(), self.driver.statistics());
            let upkeep = &mut self.upkeep;
            let wanted = Wanted {
                checkpoint: upkeep.wants_checkpoint
                    || upkeep.checkpoints.is_due(now, since, &sizes),
                compacted: compacted.map(|revision| revision.0.cast_unsigned()),
                merges: !is_ending && upkeep.merges_from.is_none_or(|from| now >= from),
            };
            let Some(job) = self.driver.next_job(wanted) else {
                return (pending != compacted).then(|| now + WATCHERS_PATIENCE);
            };
            let mut prepared = None;
            match job.kind() {
                Kind::Checkpoint => {
                    upkeep.wants_checkpoint = false;
                    upkeep.checkpoints.begin(now);
                    prepared =
                        Some(self.world.prepare_checkpoint(self.driver.published().tree_format()));
                }
                Kind::Sweep => upkeep.compaction.get_or_insert((now, now)).1 = now,
                Kind::Merge | Kind::Rewrite => {}
            }
            let disk = upkeep.disk.clone();
            self.world.spawn(async move {
                if let Some(prepared) = prepared {
                    prepared.await;
                }
                Event::JobDone(Box::new(job.run(&disk).await))
            });
        }
    }

    pub(super) fn job_done(&mut self, done: Done) -> Result<(), Failure> {
        let (now, kind) = (self.world.now(), done.kind());
        match self.driver.finish_job(done) {
            Ok(_) if kind == Kind::Checkpoint => {
                self.world.measure(Measurement::Checkpoint(self.upkeep.checkpoints.elapsed(now)));
                self.upkeep.space.note_tree(None);
            }
            Ok(finished) if kind == Kind::Sweep => {
                let (first, last) = self.upkeep.compaction.expect("invariant: the sweep was begun");
                let is_done = self.driver.pending_compaction().is_none();
                self.upkeep.compaction.take_if(|_| is_done);
                let (took, ended) =
                    (now.duration_since(last), is_done.then(|| now.duration_since(first)));
                self.world.measure(Measurement::Compaction {
                    took,
                    changes: finished.removed,
                    ended,
                });
            }
            Ok(_) | Err(storage::Failure::Canceled) => {}
            Err(full @ storage::Failure::Full { .. }) => {
                if kind == Kind::Checkpoint {
                    self.upkeep.space.note_tree(Some(&full));
                    self.upkeep.checkpoints.failed(now);
                } else {
                    tracing::warn!("no space for a merge of files, trying again later: {full}");
                    self.upkeep.merges_from = Some(now + limits::CHECKPOINT_RETRY);
                }
                self.end_defragmentation(false);
            }
            Err(failure) => return Err(failure.into()),
        }
        if !self.driver.engine().is_defragmenting() {
            self.end_defragmentation(true);
        }
        Ok(())
    }

    fn begin_defragmentation(&mut self, now: Instant) {
        let upkeep = &mut self.upkeep;
        if upkeep.defragmentation.is_none()
            && upkeep.ended.is_none()
            && let Some(request) = upkeep.requests.newest()
        {
            (upkeep.defragmentation, upkeep.merges_from) = (Some((now, request)), None);
            self.driver.set_defragmenting(true);
            self.world.measure(Measurement::DefragmentationBegun);
        }
    }

    pub(super) fn end_defragmentation(&mut self, is_done: bool) {
        if let Some((begun, request)) = self.upkeep.defragmentation.take() {
            self.driver.set_defragmenting(false);
            self.upkeep.ended = Some((request, is_done));
            let took = self.world.now().duration_since(begun);
            self.world.measure(Measurement::DefragmentationEnded(took));
        }
    }

    /// Lets the shards respond to the requests for a defragmentation that has ended. Call it after publishing: the next request
    /// of such a client must see the new size of the files, or that the disk is full.
    pub(super) fn report_defragmentation(&mut self) {
        if let Some((request, is_done)) = self.upkeep.ended.take() {
            self.upkeep.requests.end(request, is_done);
        }
    }
}

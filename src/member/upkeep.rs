//! Background work on the data: compactions, defragmentations and checkpoints, a slice or a job at a time.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use urd_wal::disk::Disk;

use super::checkpoints::Checkpoints;
use super::defragmentation::{Defragmentation, Requests, Step};
use super::disk_space::DiskSpace;
use super::prefetch::Slice;
use super::quota::QuotaWatch;
use super::slack::SlackWatch;
use super::world::{Event, Measurement, World};
use super::{Failure, Member};
use crate::limits;
use crate::tree::checkpoint::{self, Written};

/// How long a compaction waits for watchers that may still need what it removes.
const WATCHERS_PATIENCE: Duration = Duration::from_millis(1);

/// See the module's page.
pub(super) struct Upkeep<D: Disk> {
    pub(super) space: DiskSpace,
    pub(super) quota: QuotaWatch,
    pub(super) slack: SlackWatch,
    pub(super) checkpoints: Checkpoints<D>,
    pub(super) compaction: Compaction,
    /// Defragmentations that shards have requested.
    requests: Arc<Requests>,
    defragmentation: Option<(Instant, Defragmentation)>,
    /// A defragmentation that has ended and is not reported yet, and whether it was completed.
    ended: Option<(Defragmentation, bool)>,
    /// A checkpoint that somebody waits for, and whether to shorten the file after it.
    wanted: Option<bool>,
}

impl<D: Disk> Upkeep<D> {
    pub(super) fn new(checkpoints: Checkpoints<D>, requests: Arc<Requests>) -> Self {
        Self {
            space: DiskSpace::default(),
            quota: QuotaWatch::default(),
            slack: SlackWatch::default(),
            checkpoints,
            compaction: Compaction::default(),
            requests,
            defragmentation: None,
            ended: None,
            wanted: None,
        }
    }

    /// Orders a checkpoint, whether one is due or not.
    pub(super) fn want_checkpoint(&mut self, shortens_file: bool) {
        self.wanted = Some(shortens_file);
    }

    /// Orders a defragmentation, for which nobody waits.
    pub(super) fn order_defragmentation(&self) {
        self.requests.ask();
    }

    pub(super) fn wants_checkpoint(&self) -> bool {
        self.wanted.is_some()
    }
}

/// The pace of a compaction.
#[derive(Default)]
pub(super) struct Compaction {
    since: Option<Instant>,
    /// Changes that were applied before the last slice was planned.
    changes: u64,
    /// How many changes the next slice removes.
    slice: Option<usize>,
    retry_at: Option<Instant>,
    /// `retry_at` is a pause that lets checkpoints free memory.
    is_paused: bool,
    /// Records that all slices have removed.
    records: u64,
}

impl Compaction {
    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Converts the records that a slice has removed to changes, each of which has two.
    fn count_changes(&mut self, records: u64) -> u64 {
        let before = self.records / 2;
        self.records += records;
        self.records / 2 - before
    }

    /// How many changes the next slice removes: as few as let the compaction advance faster than writes do, so that requests
    /// wait for short slices only. With `waits`, there is a pause between slices, and few must do.
    fn next_slice(&mut self, changes: u64, waits: bool, most: usize) -> usize {
        *self.slice.get_or_insert_with(|| {
            let new = changes.saturating_sub(std::mem::replace(&mut self.changes, changes));
            let wanted = usize::try_from(new + new / 2).unwrap_or(usize::MAX);
            let least = match waits {
                true => limits::COMPACT_CHANGES_PER_SLICE_AFTER_PAUSE,
                false => limits::COMPACT_CHANGES_PER_SLICE_MIN,
            };
            wanted.max(least).min(most)
        })
    }
}

impl<W: World> Member<W> {
    /// Runs a slice of a compaction. Returns whether another one can follow at once.
    pub(super) fn compact(&mut self) -> bool {
        let retry_at = self.upkeep.compaction.retry_at;
        if retry_at.is_some_and(|at| self.world.now() < at) {
            return false;
        }
        self.upkeep.compaction.retry_at = None;
        let Some(target) = self.driver.pending_compaction() else { return false };
        // Readers do not know of the compaction yet: this pass publishes it.
        if self.driver.published().compacted() < target {
            return true;
        }
        if self.world.has_watchers_before(target) {
            self.upkeep.compaction.retry_at = Some(self.world.now() + WATCHERS_PATIENCE);
            return false;
        }
        let most = self.settings.bounds.compaction_changes;
        let waits = self.prefetch.is_on() || self.upkeep.compaction.is_paused;
        let changes = self.upkeep.compaction.next_slice(self.driver.key_changes(), waits, most);
        if self.prefetch.is_on()
            && let Some(slice) = self.driver.next_compaction_slice(changes)
            && !self.is_prefetched(Slice::Compaction, move |view| view.prefetch_compaction(&slice))
        {
            return false;
        }
        let (begun, records) = (self.world.now(), self.driver.statistics().records);
        let is_done = self.driver.compact_slice(changes);
        self.upkeep.compaction.slice = None;
        let ended = self.world.now();
        let removed = records.saturating_sub(self.driver.statistics().records);
        let removed = self.upkeep.compaction.count_changes(removed);
        let since = *self.upkeep.compaction.since.get_or_insert(begun);
        if is_done {
            self.upkeep.compaction.since = None;
        }
        self.world.measure(Measurement::Compaction {
            took: ended.duration_since(begun),
            changes: removed,
            ended: is_done.then(|| ended.duration_since(since)),
        });
        // A compaction changes pages all over the tree. Like puts, it has to wait for the checkpoints that free their memory.
        let pause = self.upkeep.checkpoints.pause(&self.driver.statistics());
        self.upkeep.compaction.retry_at = pause.map(|pause| ended + pause);
        self.upkeep.compaction.is_paused = pause.is_some();
        !is_done && pause.is_none()
    }

    /// Continues a defragmentation. Returns whether it has more to do at once.
    pub(super) fn defragment(&mut self) -> bool {
        if self.upkeep.ended.is_some() {
            // Another one may have been requested meanwhile.
            return true;
        }
        if self.upkeep.defragmentation.is_none()
            && let Some(begun) = Defragmentation::begin(&self.upkeep.requests)
        {
            self.upkeep.defragmentation = Some((self.world.now(), begun));
            self.world.measure(Measurement::DefragmentationBegun);
        }
        if self.driver.is_checkpointing()
            || self.upkeep.wants_checkpoint()
            || !self.has_prefetched_defragmentation()
        {
            return false;
        }
        let Some((_, defragmentation)) = &mut self.upkeep.defragmentation else { return false };
        match defragmentation.step(&mut self.driver) {
            Step::Checkpoint { cut } => {
                self.upkeep.want_checkpoint(cut);
                false
            }
            Step::Again => true,
            Step::Done => {
                self.end_defragmentation(true);
                // Another one may have been requested meanwhile.
                true
            }
        }
    }

    fn has_prefetched_defragmentation(&mut self) -> bool {
        let Some((_, defragmentation)) = &self.upkeep.defragmentation else { return true };
        let Some((from, limit)) = defragmentation.next_slice(&self.driver) else { return true };
        self.is_prefetched(Slice::Defragmentation, move |view| {
            view.prefetch_relocation(&from, limit, limits::RELOCATE_LEAVES_PER_SLICE);
        })
    }

    pub(super) fn end_defragmentation(&mut self, is_done: bool) {
        self.upkeep.wanted = None;
        if let Some((begun, defragmentation)) = self.upkeep.defragmentation.take() {
            self.upkeep.ended = Some((defragmentation, is_done));
            let took = self.world.now().duration_since(begun);
            self.world.measure(Measurement::DefragmentationEnded(took));
        }
    }

    /// Lets the shards respond to the requests for a defragmentation that has ended. Call it after publishing: the next request
    /// of such a client must see the new size of the file, or that the disk is full.
    pub(super) fn report_defragmentation(&mut self) {
        if let Some((defragmentation, is_done)) = self.upkeep.ended.take() {
            defragmentation.end(&self.upkeep.requests, is_done);
        }
    }

    /// Begins a checkpoint if one is wanted or due.
    pub(super) fn checkpoint(&mut self) {
        let (now, sizes) = (self.world.now(), self.driver.statistics());
        let Upkeep { space, checkpoints, wanted, .. } = &mut self.upkeep;
        checkpoints.note_next(self.driver.log_since_checkpoint(), &sizes);
        if self.driver.is_checkpointing() {
            return;
        }
        // After a checkpoint that found no space, the next one comes early: so the member notices soon that there is space again.
        let is_due = checkpoints.is_due(now, self.driver.log_since_checkpoint(), &sizes)
            || space.is_tree_full() && !checkpoints.has_failed(now);
        if wanted.is_none() && !is_due {
            return;
        }
        let is_wanted = wanted.is_some();
        let shortens_file = wanted.take().unwrap_or(false);
        let checkpoint = self.driver.begin_checkpoint();
        let pace = checkpoints.begin(now);
        let file = Rc::clone(checkpoints.file());
        let prepared = self.world.prepare_checkpoint(checkpoint.format());
        self.world.spawn(async move {
            prepared.await;
            let pause = async |part| pace.keep(part, is_wanted, W::sleep).await;
            let wait = async |full: checkpoint::Failure| {
                pace.wait_for_space(full.to_string(), W::sleep).await;
                Ok(())
            };
            let mut written = checkpoint.write_with_pauses(&file, pause, wait).await;
            if shortens_file
                && let Ok(checkpoint) = &written
                && let Err(failure) = file.cut(checkpoint).await
            {
                written = Err(failure);
            }
            Event::Checkpointed(written)
        });
    }

    pub(super) fn checkpointed(
        &mut self,
        result: Result<Written, checkpoint::Failure>,
    ) -> Result<(), Failure> {
        let now = self.world.now();
        match result {
            Ok(written) => {
                let (took, writing) = self.upkeep.checkpoints.end(now);
                self.world.measure(Measurement::Checkpoint { took, writing });
                self.upkeep.space.note_tree(None);
                self.driver.end_checkpoint(written);
            }
            Err(ref failure @ checkpoint::Failure::Full { ref checkpoint, .. }) => {
                self.upkeep.space.note_tree(Some(failure));
                self.driver.cancel_checkpoint(checkpoint);
                self.upkeep.checkpoints.failed(now);
                self.end_defragmentation(false);
            }
            Err(failure @ checkpoint::Failure::Io { .. }) => return Err(failure.into()),
        }
        Ok(())
    }
}

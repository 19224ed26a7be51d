//! Space on the disk: segments of the log that are prepared ahead, and what follows when the disk
//! is full.
//!
//! The log prepares its next segment before it needs it, and a checkpoint that finds no space is
//! repeated later. So the member notices a full disk while the log still has free space. From then
//! on it reports that (`/readyz`, `/metrics`, its own log). Reads continue. The
//! [reserve](crate::reserve) lets deletions go on. Once the last segment is full, all writes are
//! refused.
//!
//! A file system that copies on write, such as btrfs or ZFS, may refuse a write into reserved
//! space. A write to the log then waits, and is repeated until there is space. Meanwhile the member
//! refuses all writes, and cannot vote.
//!
//! Other members may have space, so a full log lowers this member's [rank](crate::condition::Rank).
//!
//! After a snapshot has not fitted, the member asks the leader to send none until enough space is
//! free. A compaction may shrink the snapshot instead, so it also accepts an offer now and then.

use std::fmt::Display;
use std::time::{Duration, Instant};

use urd_base::ids::Index;
use urd_wal::disk::Disk;
use urd_wal::{Log, PreparedSegment};

use crate::space_shortage::SpaceShortage;
use crate::waiters::MemberDriver;
use crate::world::{MemberEvent, World};

/// Pause before a write that has found the disk full is repeated, or a log segment is prepared
/// again.
const FULL_DISK_RETRY: Duration = Duration::from_secs(1);
/// How long a member declines snapshots while its free space does not grow.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(60);

/// Whether the log and the checkpoints find free space, and when to try again.
#[derive(Default)]
pub(super) struct DiskSpace {
    is_preparing_segment: bool,
    /// When to try again, if the log's next segment could not be prepared.
    retry_segment_at: Option<Instant>,
    lacks_segment_space: bool,
    log_write_waits_for_space: bool,
    /// When the log writes that found the disk full are repeated.
    repeat_writes_at: Option<Instant>,
    checkpoint_lacked_space: bool,
    /// The disk had no space for the reserve after the last checkpoint.
    is_reserve_missing: bool,
    /// With the time until which snapshots are declined.
    snapshot_shortage: Option<(SpaceShortage, Instant)>,
    measures_space_at: Option<Instant>,
}

impl DiskSpace {
    pub(super) fn is_preparing_segment(&self) -> bool {
        self.is_preparing_segment
    }

    pub(super) fn is_log_io_failing(&self) -> bool {
        self.retry_segment_at.is_some() || self.log_write_waits_for_space
    }

    /// Whether the log cannot grow beyond the segments that it has.
    pub(super) fn is_log_full(&self) -> bool {
        self.lacks_segment_space || self.log_write_waits_for_space
    }

    pub(super) fn log_write_waits_for_space(&self) -> bool {
        self.log_write_waits_for_space
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_log_full() || self.lacks_reserve() || self.snapshot_shortage.is_some()
    }

    /// The further space that a snapshot needs, or 0.
    pub(super) fn missing_snapshot_bytes(&self) -> u64 {
        self.snapshot_shortage.map_or(0, |(shortage, _)| shortage.missing_bytes())
    }

    pub(super) fn declines_snapshots(&self, now: Instant) -> bool {
        self.snapshot_shortage.is_some_and(|(_, until)| now < until)
    }

    pub(super) fn record_snapshot_shortage(&mut self, now: Instant, shortage: SpaceShortage) {
        if self.snapshot_shortage.replace((shortage, now + SNAPSHOT_RETRY)).is_none() {
            tracing::error!(
                "the disk is full: {shortage}; this member cannot catch up until you enlarge the \
                 volume of its data directory"
            );
        }
    }

    /// Ends the shortage if the member has `applied` the snapshot's entries. Otherwise measures the
    /// free space at intervals.
    pub(super) fn watch_snapshot_shortage<D: Disk>(
        &mut self,
        world: &impl World<Disk = D>,
        disk: &D,
        applied: Index,
    ) {
        self.snapshot_shortage.take_if(|(shortage, _)| applied >= shortage.index);
        let now = world.now();
        if self.snapshot_shortage.is_some() && self.measures_space_at.is_none_or(|at| at <= now) {
            self.measures_space_at = Some(now + FULL_DISK_RETRY);
            let disk = disk.clone();
            world.spawn(async move { MemberEvent::FreeSpace(disk.free_bytes().await) });
        }
    }

    pub(super) fn record_free_space(&mut self, free_bytes: u64) {
        let Some((shortage, _)) = &mut self.snapshot_shortage else { return };
        shortage.free_bytes = free_bytes;
        if shortage.missing_bytes() == 0 {
            self.snapshot_shortage = None;
            tracing::info!("the disk has space for a snapshot");
        }
    }

    pub(super) fn checkpoint_lacked_space(&self) -> bool {
        self.checkpoint_lacked_space
    }

    /// Whether more data could leave the next checkpoint without space.
    pub(super) fn lacks_reserve(&self) -> bool {
        self.checkpoint_lacked_space || self.is_reserve_missing
    }

    pub(super) fn record_reserve(&mut self, has_reserve: bool) {
        let full_error: Option<&dyn Display> =
            if has_reserve { None } else { Some(&"no space is left for the next checkpoint") };
        self.set_or_clear_full_flag(full_error, |space| &mut space.is_reserve_missing);
    }

    /// Records the result of a checkpoint: the error if it found no space.
    pub(super) fn set_checkpoint_space_error(&mut self, full_error: Option<&dyn Display>) {
        self.set_or_clear_full_flag(full_error, |space| &mut space.checkpoint_lacked_space);
    }

    /// Sets the selected flag if there is a `full_error`, and clears it otherwise. Logs only when
    /// [`Self::is_full`] changes.
    fn set_or_clear_full_flag(
        &mut self,
        full_error: Option<&dyn Display>,
        select_flag: fn(&mut Self) -> &mut bool,
    ) {
        let was_full = self.is_full();
        *select_flag(self) = full_error.is_some();
        match full_error {
            Some(error) if !was_full => tracing::error!(
                "the disk is full: {error}; free some space, or delete keys and compact (not on a \
                 standby, which would delete them at its source)"
            ),
            None if was_full && !self.is_full() => tracing::info!("the disk has space again"),
            _ => {}
        }
    }

    /// Starts to prepare the next segment of the log, if it needs one. It leaves space for the
    /// next checkpoint, without which no file could be deleted.
    pub(super) fn prepare_segment<W: World>(
        &mut self,
        world: &W,
        driver: &mut MemberDriver<W::Disk>,
    ) {
        if self.is_preparing_segment || self.retry_segment_at.is_some_and(|at| world.now() < at) {
            return;
        }
        self.retry_segment_at = None;
        let Some(preparation) = driver.log().prepare() else { return };
        let sizes = driver.statistics();
        let preparation = preparation.leaving_free(sizes.unwritten_bytes + sizes.flushing_bytes);
        self.is_preparing_segment = true;
        world.spawn(async move { MemberEvent::SegmentPrepared(preparation.run().await) });
    }

    pub(super) fn finish_segment_preparation<D: Disk>(
        &mut self,
        world: &impl World,
        log: &mut Log<D>,
        prepared: PreparedSegment<D>,
    ) {
        assert!(self.is_preparing_segment, "invariant: one segment is prepared at a time");
        self.is_preparing_segment = false;
        let Err(error) = log.finish_preparation(prepared) else {
            self.set_or_clear_full_flag(None, |it| &mut it.lacks_segment_space);
            return;
        };
        self.retry_segment_at = Some(world.now() + FULL_DISK_RETRY);
        if error.is_full() {
            self.set_or_clear_full_flag(Some(&error), |it| &mut it.lacks_segment_space);
        } else {
            tracing::warn!("cannot prepare the next log segment, retrying: {error}");
        }
    }

    /// Records whether log writes wait for free space, and repeats them at intervals.
    pub(super) fn retry_waiting_writes(&mut self, now: Instant, log: &mut Log<impl Disk>) {
        let error = log.waits_for_space();
        self.set_or_clear_full_flag(error.as_ref().map(|it| it as &dyn Display), |it| {
            &mut it.log_write_waits_for_space
        });
        if error.is_none() {
            self.repeat_writes_at = None;
        } else if self.repeat_writes_at.is_none_or(|at| at <= now) {
            self.repeat_writes_at = Some(now + FULL_DISK_RETRY);
            log.repeat_writes();
        }
    }
}

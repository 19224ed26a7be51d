//! Space on the disk: segments of the log that are prepared ahead, and what follows when the disk is full.
//!
//! The log prepares its next segment before it needs it, and a checkpoint that finds no space is repeated later. So the
//! member notices a full disk while the log still has free space. From then on it reports that (`/readyz`, `/metrics`, its own
//! log). Reads continue. The [reserve](crate::reserve) lets deletions go on. Once the last segment is full, all writes are
//! refused.
//!
//! A file system that copies on write, such as btrfs or ZFS, may refuse a write into reserved space. A write to the log then
//! waits, and is repeated until there is space. Meanwhile the member refuses all writes, and cannot vote.
//!
//! Other members may have space, so a full log lowers this member's [rank](crate::condition::Rank).

use std::fmt::Display;
use std::time::{Duration, Instant};

use urd_wal::disk::Disk;
use urd_wal::{Log, PreparedSegment};

use crate::world::{MemberEvent, World};

/// Pause before a write that has found the disk full is repeated, or a log segment is prepared again.
const FULL_DISK_RETRY: Duration = Duration::from_secs(1);

/// Whether the log and the checkpoints find free space, and when to try again.
#[derive(Default)]
pub(super) struct DiskSpace {
    /// Whether the log's next segment is being prepared.
    is_preparing: bool,
    /// When to try again, if the log's next segment could not be prepared.
    retry_at: Option<Instant>,
    is_log_full: bool,
    /// Whether writes to the raft log found the disk full, and wait to be repeated.
    is_write_waiting: bool,
    /// When the log writes that found the disk full are repeated.
    repeat_at: Option<Instant>,
    /// The last checkpoint found no space.
    is_checkpoint_full: bool,
    /// The disk had no space for the reserve after the last checkpoint.
    is_reserve_missing: bool,
}

impl DiskSpace {
    pub(super) fn is_preparing(&self) -> bool {
        self.is_preparing
    }

    /// Whether preparing the next log segment has failed, or log writes wait for free disk space.
    pub(super) fn has_failed(&self) -> bool {
        self.retry_at.is_some() || self.is_write_waiting
    }

    /// Whether the log cannot grow beyond the segments that it has.
    pub(super) fn is_log_full(&self) -> bool {
        self.is_log_full || self.is_write_waiting
    }

    /// Whether writes to the log wait for space.
    pub(super) fn is_write_waiting(&self) -> bool {
        self.is_write_waiting
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_log_full() || self.lacks_reserve()
    }

    pub(super) fn is_checkpoint_full(&self) -> bool {
        self.is_checkpoint_full
    }

    /// Whether more data could leave the next checkpoint without space.
    pub(super) fn lacks_reserve(&self) -> bool {
        self.is_checkpoint_full || self.is_reserve_missing
    }

    pub(super) fn record_reserve(&mut self, has_reserve: bool) {
        let full: Option<&dyn Display> =
            if has_reserve { None } else { Some(&"no space is left for the next checkpoint") };
        self.set_full(full, |space| &mut space.is_reserve_missing);
    }

    /// Records the result of a checkpoint: the error if it found no space.
    pub(super) fn record_checkpoint(&mut self, full: Option<&dyn Display>) {
        self.set_full(full, |space| &mut space.is_checkpoint_full);
    }

    /// Sets a disk-full `flag` if `full` has an error, else clears it. Logs only when the disk becomes full or has space again.
    fn set_full(&mut self, full: Option<&dyn Display>, flag: fn(&mut Self) -> &mut bool) {
        let was_full = self.is_full();
        *flag(self) = full.is_some();
        match full {
            Some(error) if !was_full => tracing::error!(
                "the disk is full: {error}; free some space, or delete keys and compact"
            ),
            None if was_full && !self.is_full() => tracing::info!("the disk has space again"),
            _ => {}
        }
    }

    /// Starts to prepare the next segment of the log, if it needs one.
    pub(super) fn prepare_segment<W: World>(&mut self, world: &W, log: &mut Log<W::Disk>) {
        if self.is_preparing || self.retry_at.is_some_and(|at| world.now() < at) {
            return;
        }
        self.retry_at = None;
        let Some(prepare) = log.prepare() else { return };
        self.is_preparing = true;
        world.spawn(async move { MemberEvent::SegmentPrepared(prepare.run().await) });
    }

    /// Gives the log the result of preparing its next segment file. After a failure, schedules another attempt.
    pub(super) fn segment_prepared<D: Disk>(
        &mut self,
        world: &impl World,
        log: &mut Log<D>,
        prepared: PreparedSegment<D>,
    ) {
        assert!(self.is_preparing, "invariant: one segment is prepared at a time");
        self.is_preparing = false;
        let Err(error) = log.prepared(prepared) else {
            self.set_full(None, |it| &mut it.is_log_full);
            return;
        };
        self.retry_at = Some(world.now() + FULL_DISK_RETRY);
        match error.is_full() {
            true => self.set_full(Some(&error), |it| &mut it.is_log_full),
            false => tracing::warn!("cannot prepare the next log segment, trying again: {error}"),
        }
    }

    /// Records whether log writes wait for free space, and repeats them at intervals.
    pub(super) fn retry_waiting_writes(&mut self, now: Instant, log: &mut Log<impl Disk>) {
        let error = log.waits_for_space();
        self.set_full(error.as_ref().map(|it| it as &dyn Display), |it| &mut it.is_write_waiting);
        if error.is_none() {
            self.repeat_at = None;
        } else if self.repeat_at.is_none_or(|at| at <= now) {
            self.repeat_at = Some(now + FULL_DISK_RETRY);
            log.repeat_writes();
        }
    }
}

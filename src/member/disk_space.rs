//! Space on the disk: segments of the log that are prepared ahead, and what follows when the disk is full.
//!
//! The log prepares its next segment before it needs it, and a checkpoint that finds no space is repeated later. So the
//! member notices a full disk while the log still has some room. From then on it reports that (`/readyz`, `/metrics`, its own
//! log). Reads continue. Writes continue until the last segment is full, then they are refused.
//!
//! A file system that copies on write, such as btrfs or ZFS, may refuse a write into reserved space. A write to the log then
//! waits, and is repeated until there is space. Meanwhile the member refuses all writes, and cannot vote.
//!
//! Other members may have space, so a leader on a full disk transfers leadership. It does so once each time that its disk is
//! full. Otherwise leadership would change for ever where all disks are full.

use std::fmt::Display;
use std::time::{Duration, Instant};

use urd_base::ids::Term;
use urd_wal::Prepared;

use super::Member;
use super::world::{Event, World};

/// Pause before a write that has found the disk full is repeated, or a log segment is prepared again.
const FULL_DISK_RETRY: Duration = Duration::from_secs(1);

/// See the module's page.
#[derive(Default)]
pub(super) struct DiskSpace {
    /// A segment is being prepared.
    is_preparing: bool,
    /// The last segment could not be prepared. Time of the next attempt.
    retry_at: Option<Instant>,
    is_log_full: bool,
    /// Writes to the log wait for space.
    is_write_waiting: bool,
    /// When these writes are repeated.
    repeat_at: Option<Instant>,
    /// The last checkpoint found no space.
    is_tree_full: bool,
    /// The term in which this member transferred leadership because its log had no space.
    left_in: Option<Term>,
}

impl DiskSpace {
    pub(super) fn is_preparing(&self) -> bool {
        self.is_preparing
    }

    /// Whether the last attempt to prepare a segment or to write has failed.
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
        self.is_log_full() || self.is_tree_full
    }

    /// Notes the result of a checkpoint: the error if it found no space.
    pub(super) fn note_tree(&mut self, full: Option<&dyn Display>) {
        self.note(full, |space| &mut space.is_tree_full);
    }

    /// Logs only when the disk becomes full, and when it has space again.
    fn note(&mut self, full: Option<&dyn Display>, place: fn(&mut Self) -> &mut bool) {
        let was_full = self.is_full();
        *place(self) = full.is_some();
        match full {
            Some(error) if !was_full => tracing::error!(
                "the disk is full: {error}; free some space: reads continue, writes only as long as the log has room"
            ),
            None if was_full && !self.is_full() => tracing::info!("the disk has space again"),
            _ => {}
        }
    }
}

impl<W: World> Member<W> {
    /// Starts to prepare the next segment of the log, if it needs one.
    pub(super) fn prepare_segment(&mut self) {
        let space = &mut self.upkeep.space;
        if space.is_preparing || space.retry_at.is_some_and(|at| self.world.now() < at) {
            return;
        }
        space.retry_at = None;
        let Some(prepare) = self.driver.log().prepare() else { return };
        space.is_preparing = true;
        self.world.spawn(async move { Event::SegmentPrepared(prepare.run().await) });
    }

    pub(super) fn segment_prepared(&mut self, prepared: Prepared<W::Disk>) {
        let space = &mut self.upkeep.space;
        space.is_preparing = false;
        let Err(error) = self.driver.log().prepared(prepared) else {
            space.note(None, |space| &mut space.is_log_full);
            space.left_in = space.left_in.filter(|_| space.is_write_waiting);
            return;
        };
        space.retry_at = Some(self.world.now() + FULL_DISK_RETRY);
        match error.is_full() {
            true => space.note(Some(&error), |space| &mut space.is_log_full),
            false => tracing::warn!("cannot prepare the next log segment, trying again: {error}"),
        }
    }

    /// Notices writes that wait for space, and lets those of the log try again.
    pub(super) fn watch_waiting_writes(&mut self, now: Instant) {
        let (log, space) = (self.driver.log(), &mut self.upkeep.space);
        let error = log.waits_for_space();
        space.note(error.as_ref().map(|it| it as &dyn Display), |it| &mut it.is_write_waiting);
        if error.is_none() {
            space.repeat_at = None;
            space.left_in = space.left_in.filter(|_| space.is_log_full);
        } else if space.repeat_at.is_none_or(|at| at <= now) {
            space.repeat_at = Some(now + FULL_DISK_RETRY);
            log.repeat_writes();
        }
    }

    /// Transfers leadership if the log cannot grow.
    pub(super) fn leave_a_full_disk(&mut self) {
        let (term, space) = (self.driver.term(), &self.upkeep.space);
        if space.is_log_full()
            && space.left_in.is_none_or(|left_in| left_in == term)
            && !self.driver.is_transferring()
            && let Some(successor) = self.driver.successor(|id| self.priority_of(id))
        {
            tracing::warn!(%successor, "the disk is full: transferring leadership");
            self.upkeep.space.left_in = Some(term);
            self.driver.transfer_leader(successor);
        }
    }
}

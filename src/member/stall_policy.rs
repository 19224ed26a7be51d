//! Lets a member keep working while a write to its log is late.
//!
//! Committed entries are on the disks of a quorum, so the member may apply them and respond to its
//! clients before they are on its own disk. No engine job begins meanwhile. To give jobs their turn
//! on a disk that is always slow, the member runs ahead for one write at a time, and lets the disk
//! catch up in between.

use std::time::{Duration, Instant};

use urd_wal::WriteNumber;
use urd_wal::disk::Disk;

use crate::waiters::MemberDriver;

/// A write is late once it has been the oldest one in flight for this long.
const LATE_AFTER: Duration = Duration::from_millis(15);

#[derive(Default)]
pub(super) struct StallPolicy {
    /// The oldest write in flight.
    oldest_write: Option<WriteNumber>,
    late_at: Option<Instant>,
    is_late: bool,
    may_run_ahead_of_disk: bool,
}

impl StallPolicy {
    /// Whether the member applies and proposes entries without waiting for its disk.
    pub(super) fn may_run_ahead_of_disk(&self) -> bool {
        self.may_run_ahead_of_disk
    }

    /// The time at which the oldest write will be late. `None` if there is none, or it is late
    /// already.
    pub(super) fn late_at(&self) -> Option<Instant> {
        if self.is_late { None } else { self.late_at }
    }

    /// Restarts the timer, and stops running ahead, when another write becomes the oldest in
    /// flight.
    pub(super) fn track_oldest_write(&mut self, now: Instant, driver: &MemberDriver<impl Disk>) {
        // A sole member commits nothing without its disk, so it never runs ahead, and its writes
        // are not timed.
        let oldest_write =
            if driver.node().is_alone() { None } else { driver.writer().oldest_write() };
        if oldest_write != self.oldest_write {
            *self = Self {
                oldest_write,
                late_at: oldest_write.map(|_| now + LATE_AFTER),
                ..Self::default()
            };
        }
    }

    /// Permits running ahead if the oldest write is late, until that write completes.
    pub(super) fn decide_running_ahead(&mut self, now: Instant, driver: &MemberDriver<impl Disk>) {
        self.track_oldest_write(now, driver);
        self.is_late = self.late_at.is_some_and(|at| now >= at);
        // Give no new permission while entries from the last one are not durable. Checkpoints and
        // merges begin only when all applied entries are, so on a disk that is always slow they
        // would never run.
        self.may_run_ahead_of_disk |= self.is_late && !driver.is_ahead_of_disk();
    }
}

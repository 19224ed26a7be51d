//! Lets a member go on while a write to its log is late.
//!
//! Committed entries are on the disks of a quorum. So the member applies them, and responds to its clients, before they are on
//! its own disk. No job of the engine begins meanwhile. So that jobs get their turn on a disk that is always slow, the member
//! runs ahead for one write at a time, and lets the disk catch up in between.

use std::time::{Duration, Instant};

use urd_wal::WriteNumber;
use urd_wal::disk::Disk;

use crate::waiters::MemberDriver;

/// A write is late once it has been the oldest one in flight for this long.
const LATE_AFTER: Duration = Duration::from_millis(15);

#[derive(Default)]
pub(super) struct LateWrite {
    /// The oldest write in flight.
    oldest: Option<WriteNumber>,
    late_at: Option<Instant>,
    is_late: bool,
    runs_ahead: bool,
}

impl LateWrite {
    /// Whether the member applies and proposes entries without waiting for its disk.
    pub(super) fn runs_ahead(&self) -> bool {
        self.runs_ahead
    }

    /// The time at which the oldest write will be late. `None` if there is none, or it is late already.
    pub(super) fn late_at(&self) -> Option<Instant> {
        if self.is_late { None } else { self.late_at }
    }

    /// Notices a new oldest write.
    pub(super) fn observe(&mut self, now: Instant, driver: &MemberDriver<impl Disk>) {
        // A sole member commits nothing without its disk.
        let oldest = if driver.node().is_alone() { None } else { driver.writer().oldest() };
        if oldest != self.oldest {
            *self = Self { oldest, late_at: oldest.map(|_| now + LATE_AFTER), ..Self::default() };
        }
    }

    /// Begins to run ahead if the oldest write is late, and the disk has caught up since the last time.
    pub(super) fn decide(&mut self, now: Instant, driver: &MemberDriver<impl Disk>) {
        self.observe(now, driver);
        self.is_late = self.late_at.is_some_and(|at| now >= at);
        self.runs_ahead |= self.is_late && !driver.is_ahead_of_disk();
    }
}

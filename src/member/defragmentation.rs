//! Requests for a defragmentation, which lets the engine merge all its files. Puts and reads
//! continue meanwhile.
//!
//! Requests that arrive during a defragmentation get another one.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use urd_wal::disk::Disk;

use crate::waiters::MemberDriver;
use crate::world::{Measurement, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefragmentationStatus {
    /// The defragmentation runs, or waits for an earlier one.
    Running,
    Done,
    DiskFull,
}

/// Requests of all shards for a defragmentation, and their outcome.
#[derive(Default)]
pub struct DefragmentationRequests {
    last_requested: AtomicU64,
    last_ended: AtomicU64,
    /// Sequence number of the newest request that a successful defragmentation has served. That
    /// defragmentation began after all earlier requests, so it has served those too.
    last_succeeded: AtomicU64,
}

impl DefragmentationRequests {
    /// Requests a defragmentation, and returns the request's number. The caller must wake the
    /// member.
    pub fn ask(&self) -> u64 {
        self.last_requested.fetch_add(1, SeqCst) + 1
    }

    /// The state of the request whose number [`Self::ask`] has returned.
    pub fn status(&self, request_number: u64) -> DefragmentationStatus {
        if self.last_ended.load(SeqCst) < request_number {
            DefragmentationStatus::Running
        } else if self.last_succeeded.load(SeqCst) >= request_number {
            DefragmentationStatus::Done
        } else {
            DefragmentationStatus::DiskFull
        }
    }

    fn newest_unserved(&self) -> Option<u64> {
        Some(self.last_requested.load(SeqCst))
            .filter(|requested| *requested > self.last_ended.load(SeqCst))
    }

    fn end_up_to(&self, number: u64, status: DefragmentationStatus) {
        // Store the success first: a shard that sees the request as ended must not take it for a
        // failure.
        if status == DefragmentationStatus::Done {
            self.last_succeeded.store(number, SeqCst);
        }
        self.last_ended.store(number, SeqCst);
    }
}

/// Runs the defragmentations that the shards have requested, one at a time.
pub(super) struct Defragmenter {
    requests: Arc<DefragmentationRequests>,
    stage: DefragmentationStage,
}

/// How far a defragmentation has come. `request_number` is that of the newest request that it
/// serves.
enum DefragmentationStage {
    Idle,
    Running { request_number: u64, begun_at: Instant },
    Unreported { request_number: u64, status: DefragmentationStatus },
}

impl Defragmenter {
    pub(super) fn new(requests: Arc<DefragmentationRequests>) -> Self {
        Self { requests, stage: DefragmentationStage::Idle }
    }

    /// Requests a defragmentation for which no client waits.
    pub(super) fn ask(&self) {
        self.requests.ask();
    }

    /// Begins a requested defragmentation, unless the previous one still runs or its clients still
    /// wait. True if it began.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        world: &impl World,
        driver: &mut MemberDriver<impl Disk>,
    ) -> bool {
        if !matches!(self.stage, DefragmentationStage::Idle) {
            return false;
        }
        let Some(request_number) = self.requests.newest_unserved() else { return false };
        self.stage = DefragmentationStage::Running { request_number, begun_at: now };
        driver.set_defragmenting(true);
        world.measure(Measurement::DefragmentationBegun);
        true
    }

    /// Ends the running defragmentation, if there is one. Its clients learn `status` only when
    /// `report_end` is called.
    pub(super) fn end(
        &mut self,
        world: &impl World,
        driver: &mut MemberDriver<impl Disk>,
        status: DefragmentationStatus,
    ) {
        if let DefragmentationStage::Running { request_number, begun_at } = self.stage {
            driver.set_defragmenting(false);
            self.stage = DefragmentationStage::Unreported { request_number, status };
            world.measure(Measurement::DefragmentationEnded(world.now().duration_since(begun_at)));
        }
    }

    /// Lets the shards respond to the requests for a defragmentation that has ended. Call it after
    /// publishing: the next request of such a client must see the new size of the files, or that
    /// the disk is full.
    #[inline]
    pub(super) fn report_end(&mut self) {
        if let DefragmentationStage::Unreported { request_number, status } = self.stage {
            self.stage = DefragmentationStage::Idle;
            self.requests.end_up_to(request_number, status);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finished_defragmentation_stays_done_after_a_later_one_fails() {
        let requests = DefragmentationRequests::default();
        let first = requests.ask();
        let second = requests.ask();
        requests.end_up_to(first, DefragmentationStatus::Done);
        assert_eq!(requests.status(second), DefragmentationStatus::Running);
        requests.end_up_to(second, DefragmentationStatus::DiskFull);
        assert_eq!(requests.status(first), DefragmentationStatus::Done);
        assert_eq!(requests.status(second), DefragmentationStatus::DiskFull);
    }
}

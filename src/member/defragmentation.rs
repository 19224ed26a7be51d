//! Requests for a defragmentation, which lets the engine merge all its files. Puts and reads continue meanwhile.
//!
//! Requests that arrive during a defragmentation get another one.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use urd_wal::disk::Disk;

use crate::waiters::MemberDriver;
use crate::world::{Measurement, World};

/// The state of a request for a defragmentation.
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
    asked: AtomicU64,
    done: AtomicU64,
    /// Sequence number of the last defragmentation request that failed because the disk was full.
    failed: AtomicU64,
}

impl DefragmentationRequests {
    /// Requests a defragmentation, and returns the request's number. The caller must wake the member.
    pub fn ask(&self) -> u64 {
        self.asked.fetch_add(1, SeqCst) + 1
    }

    /// The state of the request whose number [`Self::ask`] has returned.
    pub fn status(&self, request: u64) -> DefragmentationStatus {
        if self.done.load(SeqCst) < request {
            DefragmentationStatus::Running
        } else if self.failed.load(SeqCst) < request {
            DefragmentationStatus::Done
        } else {
            DefragmentationStatus::DiskFull
        }
    }

    /// Sequence number of the newest defragmentation request. `None` if all requests have an outcome.
    fn newest(&self) -> Option<u64> {
        Some(self.asked.load(SeqCst)).filter(|asked| *asked > self.done.load(SeqCst))
    }

    /// Ends the defragmentation requests up to sequence number `number`.
    fn end(&self, number: u64, status: DefragmentationStatus) {
        if status == DefragmentationStatus::DiskFull {
            self.failed.store(number, SeqCst);
        }
        self.done.store(number, SeqCst);
    }
}

/// Runs the defragmentations that the shards have requested, one at a time.
pub(super) struct Defragmentation {
    requests: Arc<DefragmentationRequests>,
    /// When the running defragmentation began, and the number of the newest request that it serves.
    running: Option<(Instant, u64)>,
    /// A defragmentation that has ended and is not reported yet, with the number of the newest request that it served.
    ended: Option<(u64, DefragmentationStatus)>,
}

impl Defragmentation {
    pub(super) fn new(requests: Arc<DefragmentationRequests>) -> Self {
        Self { requests, running: None, ended: None }
    }

    /// Begins a requested defragmentation, unless the previous one still runs or its clients still wait. True if it began.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        world: &impl World,
        driver: &mut MemberDriver<impl Disk>,
    ) -> bool {
        if self.running.is_some() || self.ended.is_some() {
            return false;
        }
        let Some(request) = self.requests.newest() else { return false };
        self.running = Some((now, request));
        driver.set_defragmenting(true);
        world.measure(Measurement::DefragmentationBegun);
        true
    }

    /// Ends the running defragmentation, if there is one.
    pub(super) fn end(
        &mut self,
        world: &impl World,
        driver: &mut MemberDriver<impl Disk>,
        status: DefragmentationStatus,
    ) {
        if let Some((begun, request)) = self.running.take() {
            driver.set_defragmenting(false);
            self.ended = Some((request, status));
            world.measure(Measurement::DefragmentationEnded(world.now().duration_since(begun)));
        }
    }

    /// Lets the shards respond to the requests for a defragmentation that has ended. Call it after publishing: the next request
    /// of such a client must see the new size of the files, or that the disk is full.
    pub(super) fn report(&mut self) {
        if let Some((request, status)) = self.ended.take() {
            self.requests.end(request, status);
        }
    }
}

//! Defragmentation: the steps between a request for it and a shorter file.
//!
//! ```text
//! Pack ──slices──> Begin ──checkpoint──> Move ──slices──> Save ──checkpoint──> Cut ──checkpoint, cut──> done
//! ```
//!
//! First, leaves are filled with records of the next ones, some leaves in each pass. The first checkpoint frees the pages that
//! the one before it kept, so that there is room at the front of the file. Then pages are moved there, again some leaves in each
//! pass. The second checkpoint makes the moved pages durable and frees the old ones. The third describes a shorter file, and the
//! rest is given back to the file system. Puts and reads continue meanwhile. Requests that arrive during a defragmentation get
//! another one.
//!
//! Changed pages are in memory until a checkpoint has written them, so there are more checkpoints between the slices.
//!
//! The pages of a view that a slow reader holds stay where they are, so less space is freed.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use urd_wal::disk::Disk;

use crate::ids::PageId;
use crate::limits;
use crate::member::raft::Driver;

/// Requests of all shards for a defragmentation, and their outcome.
#[derive(Default)]
pub struct Requests {
    asked: AtomicU64,
    done: AtomicU64,
    /// The last one that found no space.
    failed: AtomicU64,
}

impl Requests {
    /// Adds a request, and returns its number. The member has to be woken.
    pub fn ask(&self) -> u64 {
        self.asked.fetch_add(1, SeqCst) + 1
    }

    /// The outcome of request `number`: whether the defragmentation was completed; `None` while it is not over.
    pub fn outcome(&self, number: u64) -> Option<bool> {
        (self.done.load(SeqCst) >= number).then(|| self.failed.load(SeqCst) < number)
    }
}

/// The next step of a defragmentation.
enum Phase {
    Pack { from: Vec<u8> },
    Begin,
    Move { from: Vec<u8>, limit: Option<PageId> },
    Save,
    Cut,
    End,
}

/// A defragmentation under way.
pub struct Defragmentation {
    phase: Phase,
    /// The newest request that it is for.
    serves: u64,
    /// Steps since the last checkpoint because of the heap.
    slices: u32,
}

/// Least number of steps between two such checkpoints.
const SLICES_MIN: u32 = 32;

/// The member's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Write a checkpoint. With `cut`, shorten the file after it.
    Checkpoint {
        cut: bool,
    },
    /// Continue in the next pass.
    Again,
    Done,
}

impl Defragmentation {
    /// One defragmentation for all requests so far; `None` if there are none.
    pub fn begin(requests: &Requests) -> Option<Self> {
        let asked = requests.asked.load(SeqCst);
        (asked > requests.done.load(SeqCst)).then_some(Self {
            phase: Phase::Pack { from: Vec::new() },
            serves: asked,
            slices: 0,
        })
    }

    /// Runs the next step. No checkpoint may be under way, and its pages must have left the heap.
    pub fn step<D: Disk, P, R>(&mut self, driver: &mut Driver<D, P, R>) -> Step {
        // Clients may fill the heap faster than that, so there are some slices between two checkpoints in any case.
        let is_heap_full = self.slices >= SLICES_MIN
            && driver.statistics().pages_unwritten >= limits::DEFRAGMENT_PAGES_MAX;
        self.slices = if is_heap_full { 0 } else { self.slices + 1 };
        match &mut self.phase {
            Phase::Pack { .. } | Phase::Move { .. } if is_heap_full => {
                Step::Checkpoint { cut: false }
            }
            // The last checkpoint has released pages, which become free in slices. Until then they count as in use.
            Phase::Move { limit: None, .. } | Phase::Cut if driver.is_freeing_pages() => {
                Step::Again
            }
            Phase::Pack { from } => {
                match driver.pack(from, limits::RELOCATE_LEAVES_PER_SLICE) {
                    Some(next) => *from = next,
                    None => self.phase = Phase::Begin,
                }
                Step::Again
            }
            Phase::Begin => {
                self.phase = Phase::Move { from: Vec::new(), limit: None };
                Step::Checkpoint { cut: false }
            }
            Phase::Move { from, limit } => {
                let limit = *limit.get_or_insert_with(|| driver.dense_end());
                match driver.relocate(from, limit, limits::RELOCATE_LEAVES_PER_SLICE) {
                    Some(next) => *from = next,
                    None => self.phase = Phase::Save,
                }
                Step::Again
            }
            Phase::Save => {
                self.phase = Phase::Cut;
                Step::Checkpoint { cut: false }
            }
            Phase::Cut => {
                driver.cut_end();
                self.phase = Phase::End;
                Step::Checkpoint { cut: true }
            }
            Phase::End => Step::Done,
        }
    }

    /// The first key whose pages the next step reads, and the page from which on it moves runs; `None` if it reads none.
    pub fn next_slice<D: Disk, P, R>(&self, driver: &Driver<D, P, R>) -> Option<(Vec<u8>, PageId)> {
        match &self.phase {
            // Packing moves no runs.
            Phase::Pack { from } => Some((from.clone(), PageId(u64::MAX))),
            Phase::Move { from, limit } => {
                Some((from.clone(), limit.unwrap_or_else(|| driver.dense_end())))
            }
            _ => None,
        }
    }

    /// Reports the outcome.
    pub fn end(self, requests: &Requests, is_done: bool) {
        if !is_done {
            requests.failed.store(self.serves, SeqCst);
        }
        requests.done.store(self.serves, SeqCst);
    }
}

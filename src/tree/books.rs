//! The checkpoints that a tree knows of.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::marks::Marks;
use super::snapshot::Snapshot;
use crate::ids::PageId;

/// The checkpoints of a tree.
#[derive(Default)]
pub(super) struct Books {
    /// The newest durable checkpoint.
    pub(super) durable: Option<Durable>,
    /// The set of free pages of the checkpoint that is being written.
    pub(super) under_way: Option<FreeSet>,
    /// The pages of the newest checkpoint, on their way from the heap to the file.
    pub(super) leaving: Leaving,
}

/// How many of `waiting` pages a slice of work frees: `least`, and more if many wait, so that memory does not fill up.
pub(super) fn share(least: usize, waiting: usize) -> usize {
    least.max((waiting / 16).min(FREED_AT_ONCE))
}

/// It takes up to a millisecond, in which requests wait.
const FREED_AT_ONCE: usize = 512;

/// Pages that a checkpoint writes, in ascending order. Each leaves the heap as soon as it is written.
#[derive(Clone, Default)]
pub(super) struct Leaving {
    pub(super) pages: Arc<Marks>,
    /// How many are written.
    written: Arc<AtomicUsize>,
    /// How many were taken.
    taken: usize,
    /// The id after the last one that was taken.
    next: PageId,
}

impl Leaving {
    pub(super) fn new(pages: Marks) -> Leaving {
        Leaving { pages: pages.into(), ..Leaving::default() }
    }

    /// Takes up to `most` pages. A clone takes its pages independently.
    pub(super) fn take(&mut self, most: usize) -> Vec<PageId> {
        let most = most.min(usize::try_from(self.len()).unwrap_or(usize::MAX));
        let pages: Vec<_> = self.pages.iter_from(self.next).take(most).collect();
        self.taken += pages.len();
        self.next = pages.last().map_or(self.next, |last| PageId(last.0 + 1));
        pages
    }

    /// Notes that the pages that this clone has taken are written.
    pub(super) fn note_written(&self) {
        self.written.store(self.taken, Ordering::Release);
    }

    /// Takes pages that are written: at least `least`, or a part of all if there are more.
    pub(super) fn take_written(&mut self, least: usize) -> Vec<PageId> {
        let waiting = self.written.load(Ordering::Acquire) - self.taken;
        self.take(share(least, waiting).min(waiting))
    }

    /// How many are not taken.
    pub(super) fn len(&self) -> u64 {
        self.pages.len() - self.taken as u64
    }

    /// The fraction that is taken, 0 to 1.
    pub(super) fn part_taken(&self) -> f64 {
        self.taken as f64 / self.pages.len().max(1) as f64
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.written.load(Ordering::Acquire) > self.taken
    }

    pub(super) fn is_over(&self) -> bool {
        self.len() == 0
    }
}

pub(super) struct Durable {
    pub(super) number: u64,
    /// Keeps the checkpoint's pages from being used again.
    pub(super) _snapshot: Snapshot,
    pub(super) free: FreeSet,
}

/// The run that holds a set of free pages.
#[derive(Clone, Copy)]
pub(super) struct FreeSet {
    pub(super) page: PageId,
    pub(super) pages: usize,
}

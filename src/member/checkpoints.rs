//! When a checkpoint is due, and how fast it is written.
//!
//! A checkpoint bounds how much of the log a restart replays, and how much memory changed pages take. It is due when either
//! reaches its bound, or after `--snapshot-count` entries. Only one is written at a time. Puts all over a large tree can fill the
//! heap faster than the disk takes it: then entries have to pause ([`Checkpoints::pause`]), so that the heap stays bounded.
//!
//! A put far from all others costs a whole page in the next checkpoint, many times its own size. So a checkpoint with many pages
//! waits for more of the log ([`log_bytes`]): the disk would otherwise write the whole tree again and again. On the other hand, a
//! quiet member writes what it has after a while, so that its memory is free and its next start is quick.
//!
//! A checkpoint at full speed would take the disk from the log and a processor from the shards, and each page that changes
//! meanwhile has to be copied. So it is written slowly ([`Pace`]): it ends when half of the next one is there.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use urd_wal::disk::Disk;

use super::Bounds;
use crate::limits;
use crate::member::raft::LogSize;
use crate::store::Statistics;
use crate::tree::checkpoint::CheckpointFile;

/// The pause when pages that wait for the disk take 3 times the memory that makes a checkpoint due. Pauses begin at 2.5 times as
/// much, and are longest from 3.8 on: that is nearly half of the memory of a member with little.
const PAUSE: Duration = Duration::from_millis(20);
/// The longest pause, in units of [`PAUSE`].
const PAUSES_MAX: f64 = 10.0;
/// How often a checkpoint looks whether it may continue.
const PACE_INTERVAL: Duration = Duration::from_millis(2);

fn page_bytes(pages: u64) -> u64 {
    4096 * pages
}

/// See the module's page.
pub(super) struct Checkpoints<D: Disk> {
    file: Rc<CheckpointFile<D>>,
    /// `--snapshot-count`.
    entries: u64,
    /// Memory of changed pages after which a checkpoint begins.
    heap_bytes: u64,
    begun: Option<Instant>,
    /// The last one found no space. The next one does not begin before this.
    not_before: Option<Instant>,
    pace: Rc<Pace>,
    /// The member is stopping and waits for the checkpoint.
    is_hurried: bool,
}

/// How fast a checkpoint is written.
#[derive(Default)]
pub(super) struct Pace {
    /// Which part of the next checkpoint is there: 1 if it is due.
    next: Cell<f64>,
    /// The member ends without the checkpoint.
    is_over: Cell<bool>,
    /// The error of a write that has found the disk full, while the checkpoint waits for space.
    full: RefCell<Option<String>>,
    /// How long the checkpoint has paused.
    paused: Cell<Duration>,
}

impl Pace {
    /// Waits until a checkpoint of which `part` is written may continue: at once if somebody waits for it, and without new writes
    /// after [`limits::CHECKPOINT_PAUSE_MAX`]. Returns whether it is late.
    pub(super) async fn keep<S: Future<Output = ()>>(
        &self,
        part: f64,
        is_wanted: bool,
        sleep: fn(Duration) -> S,
    ) -> bool {
        if self.is_over.get() {
            std::future::pending::<()>().await;
        }
        let mut slept = Duration::ZERO;
        let is_early = || !is_wanted && 2.0 * self.next.get() < part;
        while is_early() && slept < limits::CHECKPOINT_PAUSE_MAX {
            sleep(PACE_INTERVAL).await;
            slept += PACE_INTERVAL;
        }
        self.paused.set(self.paused.get() + slept);
        self.next.get() >= 1.0
    }

    /// Waits before a checkpoint repeats a write that has found the disk full.
    pub(super) async fn wait_for_space<S: Future<Output = ()>>(
        &self,
        error: String,
        sleep: fn(Duration) -> S,
    ) {
        self.full.replace(Some(error));
        sleep(limits::FULL_DISK_RETRY).await;
        self.paused.set(self.paused.get() + limits::FULL_DISK_RETRY);
        if self.is_over.get() {
            std::future::pending::<()>().await;
        }
    }
}

/// Bytes of the log after which a checkpoint of `pages` pages is due.
fn log_bytes(pages: u64) -> u64 {
    let (least, most) = (limits::CHECKPOINT_LOG_BYTES, limits::CHECKPOINT_LOG_BYTES_MAX);
    (page_bytes(pages) / limits::CHECKPOINT_PAGES_BY_LOG).clamp(least as u64, most as u64)
}

impl<D: Disk> Checkpoints<D> {
    pub(super) fn new(file: CheckpointFile<D>, entries: u64, bounds: Bounds) -> Self {
        Self {
            file: Rc::new(file),
            entries,
            heap_bytes: bounds.heap_bytes.max(1),
            begun: None,
            not_before: None,
            pace: Rc::default(),
            is_hurried: false,
        }
    }

    pub(super) fn file(&self) -> &Rc<CheckpointFile<D>> {
        &self.file
    }

    pub(super) fn is_due(&mut self, now: Instant, since: LogSize, sizes: &Statistics) -> bool {
        let elapsed = now.duration_since(*self.begun.get_or_insert(now));
        let seconds = page_bytes(sizes.pages_unwritten) / limits::CHECKPOINT_BYTES_PER_SECOND;
        let is_overdue = since.bytes >= limits::LAST_CHECKPOINT_LOG_BYTES
            && elapsed >= limits::CHECKPOINT_INTERVAL.max(Duration::from_secs(seconds));
        (is_overdue || self.part(since, sizes) >= 1.0) && !self.has_failed(now)
    }

    /// Adapts the pace of the checkpoint under way to how much of the next one is there. It is also late if both together take
    /// more memory than two checkpoints should.
    pub(super) fn note_next(&self, since: LogSize, sizes: &Statistics) {
        let waiting = page_bytes(sizes.pages_unwritten + sizes.pages_leaving) as f64;
        let excess = waiting / self.heap_bytes as f64 - 1.0;
        let next = if self.is_hurried { f64::INFINITY } else { self.part(since, sizes) };
        self.pace.next.set(next.max(excess));
    }

    /// From now on checkpoints are written at full speed.
    pub(super) fn hurry(&mut self) {
        self.is_hurried = true;
        self.pace.next.set(f64::INFINITY);
    }

    /// The member ends. A checkpoint under way stops after the pages that it is writing.
    pub(super) fn give_up(&self) {
        self.pace.is_over.set(true);
    }

    /// Which part of a checkpoint is there: 1 if it is due.
    fn part(&self, since: LogSize, sizes: &Statistics) -> f64 {
        let bytes = since.bytes as f64 / log_bytes(sizes.pages_unwritten) as f64;
        let entries = since.entries as f64 / self.entries as f64;
        let heap = page_bytes(sizes.pages_unwritten) as f64 / self.heap_bytes as f64;
        bytes.max(entries).max(heap)
    }

    /// How long to wait between two entries while the pages that wait for the disk take so much memory.
    pub(super) fn pause(&self, sizes: &Statistics) -> Option<Duration> {
        let pages = sizes.pages_unwritten + sizes.pages_leaving;
        let excess = page_bytes(pages).checked_sub(self.heap_bytes * 5 / 2)?;
        let part = excess as f64 / self.heap_bytes as f64;
        Some(PAUSE.mul_f64((part + 4.0 * part.powi(3)).min(PAUSES_MAX)))
    }

    /// A snapshot has replaced the file.
    pub(super) fn replace(&mut self, file: CheckpointFile<D>) {
        self.file = Rc::new(file);
        self.not_before = None;
    }

    /// A checkpoint begins. Returns its pace.
    pub(super) fn begin(&mut self, now: Instant) -> Rc<Pace> {
        (self.begun, self.not_before) = (Some(now), None);
        self.pace.next.set(0.0);
        self.pace.paused.take();
        Rc::clone(&self.pace)
    }

    /// A checkpoint is durable. Returns how long it took, and how much of that it did not pause.
    pub(super) fn end(&self, now: Instant) -> (Duration, Duration) {
        self.pace.full.take();
        let took = self.begun.map_or(Duration::ZERO, |begun| now.duration_since(begun));
        (took, took.saturating_sub(self.pace.paused.get()))
    }

    /// The error of the checkpoint under way, if it has had to wait for space.
    pub(super) fn waits_for_space(&self) -> Option<String> {
        self.pace.full.borrow().clone()
    }

    /// Whether the last checkpoint found no space, a short while ago.
    pub(super) fn has_failed(&self, now: Instant) -> bool {
        self.not_before.is_some_and(|not_before| now < not_before)
            || self.pace.full.borrow().is_some()
    }

    /// A checkpoint found no space.
    pub(super) fn failed(&mut self, now: Instant) {
        self.not_before = Some(now + limits::CHECKPOINT_RETRY);
    }
}

//! Checkpoints, and the part of the log that they replace.

use urd_wal::disk::Disk;

use super::super::output::Write;
use super::Driver;
use crate::limits;
use crate::tree::{Checkpoint, Written};

/// Size of a part of the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogSize {
    /// Number of entries.
    pub entries: u64,
    /// Bytes of data in them.
    pub bytes: usize,
}

impl LogSize {
    pub(super) fn add(&mut self, entries: u64, bytes: usize) {
        self.entries += entries;
        self.bytes += bytes;
    }
}

/// The log after the newest checkpoint.
pub(super) struct LogSinceCheckpoint {
    /// Index of its first entry.
    first: u64,
    /// Its size, without the part that a checkpoint in progress covers.
    pub(super) size: LogSize,
    /// Size of the part that a checkpoint in progress covers.
    covered: LogSize,
}

impl LogSinceCheckpoint {
    pub(super) fn new(first: u64, size: LogSize) -> Self {
        Self { first, size, covered: LogSize::default() }
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// A write that makes damage to the last entry recognizable, once the log has been idle for a while
    /// ([`Log::sync_marker`](urd_wal::Log::sync_marker)). To be run like any other write. Call this after each tick.
    pub(crate) fn write_sync_marker(&mut self) -> Option<Write> {
        if self.writes.idle_ticks(self.clock.now) < limits::SYNC_MARKER_TICKS
            || !self.writes.is_empty()
        {
            return None;
        }
        let write = self.log.sync_marker()?;
        self.writes.begin(write.number, self.clock.now);
        self.writes.push_marker();
        Some(Write { bytes: 0, done: Box::pin(write.done) })
    }

    /// The position before which the log is durable.
    pub(crate) fn durable_end(&self) -> urd_wal::Position {
        self.log.durable_end()
    }

    /// The part of the log that a restart would replay, if a checkpoint in progress succeeds.
    pub(crate) fn log_since_checkpoint(&self) -> LogSize {
        self.since_checkpoint.size
    }

    /// Whether a checkpoint is in progress, or its pages are still in memory. Then another one cannot begin.
    pub(crate) fn is_checkpointing(&self) -> bool {
        self.state.store().is_checkpointing()
    }

    /// Begins a checkpoint of the newest published view.
    pub fn begin_checkpoint(&mut self) -> Checkpoint {
        self.since_checkpoint.covered = std::mem::take(&mut self.since_checkpoint.size);
        self.state.begin_checkpoint()
    }

    /// A checkpoint is durable: removes the log before it, except for entries that the archive needs.
    pub fn end_checkpoint(&mut self, written: Written) {
        let index = written.stamp().index;
        self.state.end_checkpoint(written);
        // The last applied entries may be missing in this member's log, if a quorum of others has them.
        let end = index.0.min(self.log.last_index()) + 1;
        let former = std::mem::replace(&mut self.since_checkpoint.first, end);
        // An archive that makes no progress keeps the log for one more checkpoint only.
        let needed = self.state.needed_by_observer();
        self.log.trim_prefix(needed.map_or(end, |needed| needed.0.max(former).min(end)));
    }

    /// A checkpoint found no room on the disk. A later one may succeed.
    pub(crate) fn cancel_checkpoint(&mut self, checkpoint: &Checkpoint) {
        let LogSize { entries, bytes } = self.since_checkpoint.covered;
        self.since_checkpoint.size.add(entries, bytes);
        self.state.cancel_checkpoint(checkpoint);
    }
}

//! The full check: reads everything on the disk again and compares it with memory.
//!
//! Tests end with it, and tools check a closed log with [`Offline`](crate::Offline).

use super::Log;
use crate::disk::Disk;
use crate::error::CheckError;
use crate::format::LogPosition;
use crate::index::EntryLocations;
use crate::recover::{self, DirectoryScan};
use crate::scan::SegmentScan;

/// Summary of an undamaged log: the numbers of segments and writes, and the first and last index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    pub segments: usize,
    pub writes: u64,
    pub first: u64,
    pub last: u64,
}

pub(super) fn checked(scan: &DirectoryScan) -> LogSummary {
    LogSummary {
        segments: scan.chain.len(),
        writes: scan.chain.iter().map(SegmentScan::writes).sum(),
        first: scan.index.first(),
        last: scan.index.last(),
    }
}

impl<D: Disk> Log<D> {
    /// The end of the durable writes in each segment. A scrub can verify the segments up to there while the log is open.
    pub fn durable_parts(&self) -> Vec<LogPosition> {
        let end = self.window.durable_end();
        let begun = self.segments.iter().filter(|segment| segment.header.id <= end.segment);
        begun.map(|segment| segment.end_position().min(end)).collect()
    }

    /// Reads all log segments again, and compares them with the log's state in memory. While writes are in flight, only checks
    /// that the files reach the last durable position. Must not run together with a [`PrepareSegment`](crate::PrepareSegment),
    /// which removes files.
    pub async fn check(&self) -> Result<LogSummary, CheckError> {
        let (scan, _) = recover::examine(&self.disk, crate::KnownEnd::default()).await?;
        let durable_end = self.window.durable_end();
        same("durable end", &scan.end().min(durable_end), &durable_end)?;
        if self.in_flight() == 0 {
            self.compare(&scan)?;
        }
        Ok(checked(&scan))
    }

    /// Checks that `scan`, a new reading of the files, agrees with the log's state in memory. No write may be in flight.
    fn compare(&self, scan: &DirectoryScan) -> Result<(), CheckError> {
        same("end", &scan.end(), &self.tail().end_position())?;
        let crc = scan.chain.last().map_or(0, SegmentScan::crc);
        same("checksum of the last frame", &crc, &self.chain)?;
        same("hard state", &scan.hard_state, &self.hard_state)?;
        if self.restart_pending {
            // The entries on disk and in memory may differ: `Log::restart` has emptied the log in memory, but not on disk yet.
            return Ok(());
        }
        let mut index = scan.index.clone();
        index.trim(self.index.first());
        let range = |index: &EntryLocations| (index.first(), index.last());
        same("first and last entry", &range(&index), &range(&self.index))?;
        for entry in self.index.first()..=self.index.last() {
            same("place of an entry", &index.get(entry), &self.index.get(entry))?;
        }
        Ok(())
    }
}

fn same<T: PartialEq + std::fmt::Debug>(
    what: &'static str,
    disk: &T,
    memory: &T,
) -> Result<(), CheckError> {
    if disk == memory {
        return Ok(());
    }
    Err(CheckError::Differs { what, disk: format!("{disk:?}"), memory: format!("{memory:?}") })
}

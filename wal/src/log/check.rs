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

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    pub segments: usize,
    pub writes: u64,
    pub first: u64,
    pub last: u64,
}

pub(super) fn summarize(scan: &DirectoryScan) -> LogSummary {
    LogSummary {
        segments: scan.log_segments.len(),
        writes: scan.log_segments.iter().map(SegmentScan::write_count).sum(),
        first: scan.locations.first(),
        last: scan.locations.last(),
    }
}

impl<D: Disk> Log<D> {
    /// The end of the durable writes in each segment. A scrub can verify the segments up to there
    /// while the log is open.
    pub fn durable_parts(&self) -> Vec<LogPosition> {
        let end = self.writes.durable_end();
        let up_to_durable_end =
            self.segments.iter().filter(|segment| segment.header.id <= end.segment);
        up_to_durable_end.map(|segment| segment.end_position().min(end)).collect()
    }

    /// Reads all log segments again, and compares them with the log's state in memory. While writes
    /// are in flight, only checks that the files reach the last durable position. Must not run
    /// together with a [`PrepareSegment`](crate::PrepareSegment), which removes files.
    pub async fn check(&self) -> Result<LogSummary, CheckError> {
        let (scan, _) = recover::examine(&self.disk, crate::KnownEnd::default()).await?;
        let durable_end = self.writes.durable_end();
        // The files may extend beyond the durable end, but must not end before it.
        expect_equal("durable end", &scan.end().min(durable_end), &durable_end)?;
        if self.in_flight() == 0 {
            self.compare_with_disk(&scan)?;
        }
        Ok(summarize(&scan))
    }

    /// No write may be in flight.
    fn compare_with_disk(&self, scan: &DirectoryScan) -> Result<(), CheckError> {
        expect_equal("end", &scan.end(), &self.tail().end_position())?;
        let crc = scan.log_segments.last().map_or(0, SegmentScan::last_crc);
        expect_equal("checksum of the last frame", &crc, &self.last_frame_crc)?;
        expect_equal("hard state", &scan.hard_state, &self.hard_state)?;
        if self.restart_pending {
            // The restart has emptied the log in memory, but not yet on disk.
            return Ok(());
        }
        let mut on_disk = scan.locations.clone();
        // The files may still have entries that are trimmed in memory.
        on_disk.trim(self.locations.first());
        let range = |locations: &EntryLocations| (locations.first(), locations.last());
        expect_equal("first and last entry", &range(&on_disk), &range(&self.locations))?;
        for entry in self.locations.first()..=self.locations.last() {
            expect_equal("place of an entry", &on_disk.get(entry), &self.locations.get(entry))?;
        }
        Ok(())
    }
}

fn expect_equal<T: PartialEq + std::fmt::Debug>(
    what: &'static str,
    disk: &T,
    memory: &T,
) -> Result<(), CheckError> {
    if disk == memory {
        return Ok(());
    }
    Err(CheckError::Differs { what, disk: format!("{disk:?}"), memory: format!("{memory:?}") })
}

//! A closed log, for tools: what the next opening would find, without its repairs and its first
//! write.

use super::check::{LogSummary, summarize};
use super::read::LogEntries;
use crate::disk::ReadDisk;
use crate::error::{LostEnd, OpenError};
use crate::format::LogPosition;
use crate::known_end::KnownEnd;
use crate::recover::{self, DirectoryScan};

/// A closed log for reading. No process may write to it meanwhile.
pub struct Offline<D> {
    disk: D,
    scan: DirectoryScan,
    warnings: Vec<String>,
}

impl<D: ReadDisk> Offline<D> {
    /// Checks all files, and changes none.
    pub async fn open(disk: D) -> Result<Offline<D>, OpenError> {
        Offline::open_reaching(disk, KnownEnd::default()).await
    }

    /// Like [`Offline::open`], but fails if the log has lost writes before `known_end`.
    pub async fn open_reaching(disk: D, known_end: KnownEnd) -> Result<Offline<D>, OpenError> {
        let (scan, warnings) = recover::examine(&disk, known_end).await?;
        Ok(Offline { disk, scan, warnings })
    }

    /// Detects a truncated log: fails if it ends before `known_end`, as
    /// [`Log::open_reaching`](crate::Log::open_reaching) does.
    pub fn check_end(&self, known_end: LogPosition) -> Result<(), LostEnd> {
        recover::check_end(&self.disk, &self.scan, known_end)
    }

    pub fn summary(&self) -> LogSummary {
        summarize(&self.scan)
    }

    pub fn hard_state(&self) -> Option<&[u8]> {
        self.scan.hard_state.as_deref()
    }

    /// Warnings for the operator, such as a torn tail that recovery will cut, or an unknown file.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Size of the segments, with their unused space.
    pub fn bytes(&self) -> u64 {
        self.scan.log_segments.iter().map(|segment| u64::from(segment.header.bytes)).sum()
    }

    pub fn entries(&self) -> LogEntries<'_, D> {
        LogEntries {
            disk: &self.disk,
            locations: &self.scan.locations,
            segments: self.scan.log_segments.iter().map(|segment| segment.header).collect(),
            durable_end: self.scan.end(),
        }
    }
}

//! The contents of a new file, made piece by piece.

use std::sync::Arc;

use crate::blob::{Blob, FileId, PAGE_BYTES, Sealer};
use crate::cpu::yield_cpu;
use crate::damage::Checked;
use crate::history::{HistoryPart, Rewrite, Segment};
use crate::run::{Merge, Run};

/// Bytes that a job reads before it yields the CPU. Reading them takes about 300 us.
const STEP_BYTES: usize = 64 << 10;

/// The kinds of data files, in the order in which the manifest lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FileRole {
    History,
    Keys,
    Tables,
}

impl FileRole {
    pub(crate) const ALL: [Self; 3] = [Self::History, Self::Keys, Self::Tables];

    pub(crate) fn file_name(self, number: u64) -> String {
        let suffix = ["history", "keys", "tables"][self as usize];
        format!("{number:016x}.{suffix}")
    }
}

pub(crate) enum FileSource {
    Merge(Box<Merge>),
    Rewrite(Rewrite),
    /// Copies an existing file. The number is the offset of the next byte to copy.
    Copy(BlobOwner, usize),
}

/// A reference to a run or a segment that keeps its bytes alive.
#[derive(Clone)]
pub(crate) enum BlobOwner {
    Run(Arc<Run>),
    Segment(Arc<Segment>),
}

impl BlobOwner {
    pub(crate) fn blob(&self) -> &Blob {
        match self {
            Self::Run(run) => &run.blob,
            Self::Segment(segment) => &segment.blob,
        }
    }
}

pub(crate) struct OutputFile {
    pub(crate) role: FileRole,
    pub(crate) number: u64,
    pub(crate) source: FileSource,
    /// The estimated length of the file in bytes. The file may turn out longer.
    pub(crate) estimate: u64,
    body: Vec<u8>,
    sealer: Sealer,
    is_complete: bool,
}

impl OutputFile {
    pub(crate) fn new(role: FileRole, number: u64, source: FileSource, estimate: u64) -> Self {
        let body = Vec::new();
        let sealer = Sealer::default();
        Self { role, number, source, estimate, body, sealer, is_complete: false }
    }

    pub(crate) fn of_parts(number: u64, parts: &[HistoryPart]) -> Self {
        let estimate = parts.iter().map(|part| part.live_bytes().saturating_sub(16)).sum();
        Self::new(FileRole::History, number, FileSource::Rewrite(Rewrite::new(parts)), estimate)
    }

    /// Produces the next piece of a new data file, with its offset. Each piece but the last is a multiple of `unit` bytes long,
    /// and may be empty, since a call does only a little work. `None` after the last piece.
    pub(crate) fn next_piece(&mut self, unit: usize) -> Checked<Option<(u64, Vec<u8>)>> {
        if self.is_complete {
            return Ok(None);
        }
        // Fill the buffer only slightly beyond `unit` bytes: whole units are returned, and the excess must be copied.
        let missing = unit - self.body.len() + unit.min(STEP_BYTES) / 16;
        // A step ends with a whole record. An eighth of a piece is enough for most, and a longer one moves the buffer.
        self.body.reserve(missing + 2 * PAGE_BYTES + unit / 8);
        let bytes = missing.min(STEP_BYTES);
        yield_cpu();
        self.is_complete = match &mut self.source {
            FileSource::Merge(merge) => merge.step(bytes, &mut self.body)?,
            FileSource::Rewrite(rewrite) => rewrite.step(bytes, &mut self.body)?,
            FileSource::Copy(owner, offset) => {
                let blob = owner.blob();
                let begin = *offset;
                *offset = blob.len().min(begin + bytes);
                blob.read_ahead(begin, *offset);
                self.body.extend_from_slice(blob.verified(begin..*offset)?);
                *offset == blob.len()
            }
        };
        let offset = self.sealer.offset;
        let piece = match self.is_complete {
            true => self.sealer.finish(std::mem::take(&mut self.body)),
            false => self.sealer.take(&mut self.body, unit),
        };
        Ok(Some((offset, piece)))
    }

    /// The id of the finished file. `None` until its last piece is made.
    pub(crate) fn file(&self) -> Option<FileId> {
        if !self.is_complete {
            return None;
        }
        let Sealer { offset: bytes, fingerprint, .. } = self.sealer;
        Some(FileId { number: self.number, bytes, fingerprint })
    }
}

//! The contents of a new file, made piece by piece.

use std::sync::Arc;

use urd_base::io_scheduler::JobPace;

use crate::blob::{Blob, FileChecksummer, FileId, PAGE_BYTES};
use crate::blocks::FileFormat;
use crate::damage::Checked;
use crate::history::{HistoryPart, Rewrite, Segment};
use crate::run::{Merge, Run, STEP_BYTES};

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
    /// Copies an existing file. `offset` is that of the next byte to copy.
    Copy {
        owner: BlobOwner,
        offset: usize,
    },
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
    /// The file may turn out longer.
    pub(crate) estimated_bytes: u64,
    body: Vec<u8>,
    checksummer: FileChecksummer,
    pub(crate) is_complete: bool,
}

impl OutputFile {
    pub(crate) fn new(
        role: FileRole,
        number: u64,
        source: FileSource,
        estimated_bytes: u64,
    ) -> Self {
        Self {
            role,
            number,
            source,
            estimated_bytes,
            body: Vec::new(),
            checksummer: FileChecksummer::default(),
            is_complete: false,
        }
    }

    pub(crate) fn from_segments(number: u64, parts: &[HistoryPart], format: FileFormat) -> Self {
        let estimated_bytes = parts.iter().map(HistoryPart::kept_record_bytes).sum();
        Self::new(
            FileRole::History,
            number,
            FileSource::Rewrite(Rewrite::new(parts, format.salt_for(number))),
            estimated_bytes,
        )
    }

    /// Produces the next piece of a new data file, with its offset. The length of each piece but
    /// the last is a multiple of `unit_bytes`, and may be 0, since a call does only a little work.
    /// `None` after the last piece.
    pub(crate) fn next_piece(&mut self, unit_bytes: usize) -> Checked<Option<(u64, Vec<u8>)>> {
        if self.is_complete {
            return Ok(None);
        }
        // Aim beyond `unit_bytes`: a merge may write less than it reads, and would approach the end
        // in ever smaller steps. Keep the excess small, since it is copied to the next buffer.
        let missing_bytes = unit_bytes - self.body.len() + unit_bytes.min(STEP_BYTES) / 16;
        // A step ends with a whole record, so it may exceed `missing_bytes`. The margin is a guess
        // that fits most records: a longer one only reallocates the buffer.
        self.body.reserve(missing_bytes + 2 * PAGE_BYTES + unit_bytes / 8);
        let step_bytes = missing_bytes.min(STEP_BYTES);
        // The sender of a snapshot paces its copies.
        let pace = (!matches!(self.source, FileSource::Copy { .. })).then(JobPace::start);
        self.is_complete = match &mut self.source {
            FileSource::Merge(merge) => merge.step(step_bytes, &mut self.body)?,
            FileSource::Rewrite(rewrite) => rewrite.step(step_bytes, &mut self.body)?,
            FileSource::Copy { owner, offset } => {
                let blob = owner.blob();
                let begin = *offset;
                *offset = blob.len().min(begin + step_bytes);
                blob.read_ahead(begin, *offset);
                self.body.extend_from_slice(blob.read(begin..*offset)?);
                *offset == blob.len()
            }
        };
        if let Some(mut pace) = pace {
            pace.pause();
        }
        let offset = self.checksummer.produced_bytes;
        let piece = if self.is_complete {
            self.checksummer.finish(std::mem::take(&mut self.body))
        } else {
            self.checksummer.take_whole_units(&mut self.body, unit_bytes)
        };
        Ok(Some((offset, piece)))
    }

    /// `None` until the file is complete.
    pub(crate) fn file_id(&self) -> Option<FileId> {
        if !self.is_complete {
            return None;
        }
        let FileChecksummer { produced_bytes: bytes, fingerprint, .. } = self.checksummer;
        Some(FileId { number: self.number, bytes, fingerprint })
    }
}

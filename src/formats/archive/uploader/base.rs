//! A base that is being uploaded, part by part. After an error only the failed part is sent again.

use std::io::ErrorKind;
use std::time::Duration;

use urd_engine::EngineExport;

use super::storage::{FileTransfer, TransferProgress};
use crate::archive::file::{self, ArchiveOwner, Error};
use crate::archive::piece::ArchiveFile;

/// How long a part may fail before the base is given up. The storage may have forgotten the upload.
const REFUSED_MAX: Duration = Duration::from_secs(120);
/// How long a base may make no progress. Its view keeps the store's old files on the member's disk.
const STALLED_MAX: Duration = Duration::from_secs(900);

pub(super) struct Base {
    pub(super) piece: ArchiveFile,
    /// `None` once `part` has the last chunk.
    export: Option<EngineExport>,
    transfer: Box<dyn FileTransfer>,
    /// The bytes that the storage gets next.
    part: Vec<u8>,
    /// Whether the storage has seen `part`, so that it must stay as it is.
    is_offered: bool,
    is_broken: bool,
    progressed: Duration,
    /// Failures of the current part.
    failures: u32,
}

impl Base {
    pub(super) fn new(
        piece: ArchiveFile,
        owner: ArchiveOwner,
        export: EngineExport,
        transfer: Box<dyn FileTransfer>,
        now: Duration,
    ) -> Self {
        Self {
            piece,
            export: Some(export),
            transfer,
            part: file::encode_head(owner, &piece),
            is_offered: false,
            is_broken: false,
            progressed: now,
            failures: 0,
        }
    }

    /// Sends about `part_bytes` more of this base (a snapshot). Returns the file's size once the storage has confirmed all of it.
    /// After an error, the next call sends the same part.
    pub(super) fn advance(
        &mut self,
        part_bytes: usize,
        now: Duration,
    ) -> Result<Option<u64>, Error> {
        if !self.is_offered {
            self.fill(part_bytes).inspect_err(|_| self.is_broken = true)?;
            self.is_offered = true;
        }
        match self.transfer.send(&self.part, self.export.is_none()) {
            Ok(TransferProgress::Waiting) => Ok(None),
            Ok(TransferProgress::Whole(bytes)) => Ok(Some(bytes)),
            Ok(TransferProgress::Part) => {
                self.part.clear();
                self.is_offered = false;
                self.progressed = now;
                self.failures = 0;
                Ok(None)
            }
            Err(error) => {
                self.failures += 1;
                let is_gone = matches!(&error, Error::Io { source, .. } if source.kind() == ErrorKind::NotFound);
                // A part that keeps failing ends the upload, because the storage may have forgotten it.
                let is_refused = self.failures >= 3 && now >= self.progressed + REFUSED_MAX;
                self.is_broken = is_gone || is_refused || !self.transfer.can_repeat();
                Err(error)
            }
        }
    }

    /// Appends chunks of the snapshot to `part`, each after its length, until it has `part_bytes`. Drops the export at its end.
    fn fill(&mut self, part_bytes: usize) -> Result<(), Error> {
        while let Some(export) = &mut self.export {
            let Some(chunk) = export.next_chunk()? else { break };
            let length =
                u32::try_from(chunk.len()).expect("invariant: a chunk has at most 512 KiB");
            self.part.extend(length.to_le_bytes());
            self.part.extend_from_slice(&chunk);
            if self.part.len() >= part_bytes {
                return Ok(());
            }
        }
        self.export = None;
        Ok(())
    }

    /// Whether the current part has failed before.
    pub(super) fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// Whether the base must begin again. Asked after an error.
    pub(super) fn is_lost(&self, now: Duration) -> bool {
        self.is_broken || now >= self.progressed + STALLED_MAX
    }
}

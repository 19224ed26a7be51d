//! A base that is being uploaded, part by part. After an error only the failed part is sent again.

use std::time::Duration;

use urd_base::progress::Tracker;
use urd_engine::EngineExport;

use super::storage::{FileTransfer, TransferProgress};
use crate::archive::file::{self, ArchiveFileError, ArchiveOwner};
use crate::archive::file_name::ArchiveFile;

/// How long a part may fail before the base is given up. The storage may have forgotten the upload.
const PART_RETRY_TIME_MAX: Duration = Duration::from_secs(120);
/// How often a part is tried before `PART_RETRY_TIME_MAX` applies.
const PART_ATTEMPTS_MIN: u32 = 3;
/// How long a base may make no progress. Its view keeps the store's old files on the member's disk.
const STALL_TIME_MAX: Duration = Duration::from_secs(900);

pub(super) struct BaseUpload {
    pub(super) file: ArchiveFile,
    /// `None` once `next_part` has the last chunk.
    export: Option<EngineExport>,
    transfer: Box<dyn FileTransfer>,
    /// The bytes that the storage gets next.
    next_part: Vec<u8>,
    /// Whether the storage has seen `next_part`, so that it must stay as it is.
    has_begun_sending_part: bool,
    has_failed_permanently: bool,
    last_progress_at: Duration,
    part_failures: u32,
    tracker: Tracker,
}

impl BaseUpload {
    pub(super) fn new(
        file: ArchiveFile,
        owner: ArchiveOwner,
        export: EngineExport,
        transfer: Box<dyn FileTransfer>,
        tracker: Tracker,
        now: Duration,
    ) -> Self {
        tracker.start(export.bytes());
        Self {
            file,
            export: Some(export),
            transfer,
            next_part: file::encode_head(owner, &file),
            has_begun_sending_part: false,
            has_failed_permanently: false,
            last_progress_at: now,
            part_failures: 0,
            tracker,
        }
    }

    /// Sends about `part_bytes` more. Returns the file's size once the storage has confirmed all of
    /// it.
    pub(super) fn send_next_part(
        &mut self,
        part_bytes: usize,
        now: Duration,
    ) -> Result<Option<u64>, ArchiveFileError> {
        if !self.has_begun_sending_part {
            self.fill_next_part(part_bytes).inspect_err(|_| self.has_failed_permanently = true)?;
            self.has_begun_sending_part = true;
        }
        // The part is the last one if the export has ended.
        match self.transfer.send(&self.next_part, self.export.is_none()) {
            Ok(TransferProgress::PartInFlight) => Ok(None),
            Ok(TransferProgress::FileStored(file_bytes)) => Ok(Some(file_bytes)),
            Ok(TransferProgress::PartAccepted) => {
                self.tracker.advance(self.next_part.len() as u64);
                self.next_part.clear();
                self.has_begun_sending_part = false;
                self.last_progress_at = now;
                self.part_failures = 0;
                Ok(None)
            }
            Err(error) => {
                self.part_failures += 1;
                let keeps_failing = self.part_failures >= PART_ATTEMPTS_MIN
                    && now >= self.last_progress_at + PART_RETRY_TIME_MAX;
                self.has_failed_permanently = error.is_not_found()
                    || keeps_failing
                    || !self.transfer.can_resend_failed_part();
                Err(error)
            }
        }
    }

    fn fill_next_part(&mut self, part_bytes: usize) -> Result<(), ArchiveFileError> {
        while let Some(export) = &mut self.export {
            let Some(chunk) = export.next_chunk()? else { break };
            let length =
                u32::try_from(chunk.len()).expect("invariant: a chunk has at most 512 KiB");
            self.next_part.extend(length.to_le_bytes());
            self.next_part.extend_from_slice(&chunk);
            if self.next_part.len() >= part_bytes {
                return Ok(());
            }
        }
        self.export = None;
        Ok(())
    }

    /// Whether the current part has failed before.
    pub(super) fn is_failing(&self) -> bool {
        self.part_failures > 0
    }

    pub(super) fn should_give_up(&self, now: Duration) -> bool {
        self.has_failed_permanently || now >= self.last_progress_at + STALL_TIME_MAX
    }
}

//! Writes an archive's files, each under another name until it is complete and durable.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use urd_base::files::{create_private, remove_if_present, sync_path};
use urd_base::limits::MIB;

use super::file::ArchiveFileError;
use super::file_name::{ArchiveFile, ArchiveFileKind};
use super::uploader::{FileTransfer, TransferProgress};

/// The names of incomplete files.
const LOG_DRAFT: &str = "log.new";
const BASE_DRAFT: &str = "base.new";
/// Bytes between two syncs of an archive file, so that a WAL write on the same disk never waits for
/// a whole file.
const SYNC_INTERVAL_BYTES: u64 = 4 * MIB as u64;

/// A file that is being written. It gets its name when it is complete. If it is dropped before, it
/// is removed.
pub(super) struct DraftFile {
    directory: PathBuf,
    file: ArchiveFile,
    draft_path: PathBuf,
    writer: BufWriter<File>,
    written_bytes: u64,
    unsynced_bytes: u64,
    has_final_name: bool,
}

impl DraftFile {
    /// Preallocates `expected_bytes` if the file system supports it.
    pub(super) fn begin(
        directory: &Path,
        file: ArchiveFile,
        expected_bytes: u64,
    ) -> Result<Self, ArchiveFileError> {
        let name = if file.kind == ArchiveFileKind::Base { BASE_DRAFT } else { LOG_DRAFT };
        let draft_path = directory.join(name);
        // Only the file's owner may read it, because the archive contains password hashes.
        let created =
            create_private(&draft_path).map_err(ArchiveFileError::io("create", &draft_path))?;
        let draft = Self {
            directory: directory.to_owned(),
            file,
            draft_path,
            writer: BufWriter::new(created),
            written_bytes: 0,
            unsynced_bytes: 0,
            has_final_name: false,
        };
        if expected_bytes > 0
            && let Err(errno @ (Errno::NOSPC | Errno::DQUOT)) = rustix::fs::fallocate(
                draft.writer.get_ref(),
                FallocateFlags::KEEP_SIZE,
                0,
                expected_bytes,
            )
        {
            return Err(ArchiveFileError::io("reserve space for", &draft.draft_path)(errno.into()));
        }
        Ok(draft)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), ArchiveFileError> {
        for chunk in bytes.chunks(MIB) {
            self.writer
                .write_all(chunk)
                .map_err(ArchiveFileError::io("write", &self.draft_path))?;
            self.written_bytes += chunk.len() as u64;
            self.unsynced_bytes += chunk.len() as u64;
            if self.unsynced_bytes >= SYNC_INTERVAL_BYTES {
                self.sync()?;
            }
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), ArchiveFileError> {
        self.unsynced_bytes = 0;
        let synced = self.writer.flush().and_then(|()| self.writer.get_ref().sync_data());
        synced.map_err(ArchiveFileError::io("sync", &self.draft_path))
    }

    /// Syncs a complete archive file, and gives it its final name. Returns the file's length.
    pub(super) fn finish(&mut self) -> Result<u64, ArchiveFileError> {
        self.sync()?;
        let directory = &self.directory;
        let io_error = |action| ArchiveFileError::io(action, &self.draft_path);
        // Releases preallocated space that was not used.
        self.writer.get_ref().set_len(self.written_bytes).map_err(io_error("cut"))?;
        self.writer.get_ref().sync_all().map_err(io_error("sync"))?;
        fs::rename(&self.draft_path, directory.join(self.file.name()))
            .map_err(io_error("rename"))?;
        self.has_final_name = true;
        sync_path(directory).map_err(ArchiveFileError::io("sync the directory", directory))?;
        Ok(self.written_bytes)
    }
}

impl FileTransfer for DraftFile {
    fn send(&mut self, part: &[u8], is_last: bool) -> Result<TransferProgress, ArchiveFileError> {
        self.write(part)?;
        if is_last {
            self.finish().map(TransferProgress::FileStored)
        } else {
            Ok(TransferProgress::PartAccepted)
        }
    }

    /// A part cannot be written again: after a failed write or sync, the content of the file is not
    /// known.
    fn can_resend_failed_part(&self) -> bool {
        false
    }
}

impl Drop for DraftFile {
    fn drop(&mut self) {
        if !self.has_final_name {
            // An error is ignored: the member's next start removes incomplete files.
            fs::remove_file(&self.draft_path).ok();
        }
    }
}

/// Whether the member is writing a base snapshot, or was when it crashed.
pub(super) fn has_base_draft(directory: &Path) -> bool {
    directory.join(BASE_DRAFT).exists()
}

/// Removes the files that a crash has left incomplete.
pub(super) fn remove_drafts(directory: &Path) -> io::Result<()> {
    remove_if_present(&directory.join(LOG_DRAFT))?;
    remove_if_present(&directory.join(BASE_DRAFT))
}

//! Writes an archive's files, each under another name until it is complete and durable.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use urd_base::files::{create_private, remove_if_present, sync_path};
use urd_base::limits::MIB;

use super::file::Error;
use super::piece::{ArchiveFile, ArchiveFileKind};
use super::uploader::{FileTransfer, TransferProgress};

/// The names of incomplete files.
const LOG_DRAFT: &str = "log.new";
const BASE_DRAFT: &str = "base.new";
/// Bytes between two syncs of an archive file, so that a WAL write on the same disk never waits for a whole file.
const FLUSH_BYTES: u64 = 4 * MIB as u64;

/// A file that is being written. It gets its name when it is complete. If it is dropped before, it is removed.
pub(super) struct DraftFile {
    directory: PathBuf,
    piece: ArchiveFile,
    path: PathBuf,
    file: BufWriter<File>,
    bytes: u64,
    unsynced: u64,
    is_named: bool,
}

impl DraftFile {
    /// Begins a file in `directory`, and preallocates `bytes` where the file system can do that.
    pub(super) fn begin(directory: &Path, piece: ArchiveFile, bytes: u64) -> Result<Self, Error> {
        let name = if piece.kind == ArchiveFileKind::Base { BASE_DRAFT } else { LOG_DRAFT };
        let path = directory.join(name);
        // Only the file's owner may read it, because the archive contains password hashes.
        let file = create_private(&path).map_err(Error::io("create", &path))?;
        let draft = Self {
            directory: directory.to_owned(),
            piece,
            path,
            file: BufWriter::new(file),
            bytes: 0,
            unsynced: 0,
            is_named: false,
        };
        if bytes > 0
            && let Err(errno @ (Errno::NOSPC | Errno::DQUOT)) =
                rustix::fs::fallocate(draft.file.get_ref(), FallocateFlags::KEEP_SIZE, 0, bytes)
        {
            return Err(Error::io("reserve space for", &draft.path)(errno.into()));
        }
        Ok(draft)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        for bytes in bytes.chunks(MIB) {
            self.file.write_all(bytes).map_err(Error::io("write", &self.path))?;
            self.bytes += bytes.len() as u64;
            self.unsynced += bytes.len() as u64;
            if self.unsynced >= FLUSH_BYTES {
                self.sync()?;
            }
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Error> {
        self.unsynced = 0;
        let synced = self.file.flush().and_then(|()| self.file.get_ref().sync_data());
        synced.map_err(Error::io("make durable", &self.path))
    }

    /// Syncs a complete archive file, and gives it its final name. Returns the file's length.
    pub(super) fn finish(&mut self) -> Result<u64, Error> {
        self.sync()?;
        let directory = &self.directory;
        let io = |action| Error::io(action, &self.path);
        // Releases preallocated space that was not used.
        self.file.get_ref().set_len(self.bytes).map_err(io("cut"))?;
        self.file.get_ref().sync_all().map_err(io("make durable"))?;
        fs::rename(&self.path, directory.join(self.piece.name())).map_err(io("rename"))?;
        self.is_named = true;
        sync_path(directory).map_err(Error::io("make durable the names in", directory))?;
        Ok(self.bytes)
    }
}

impl FileTransfer for DraftFile {
    fn send(&mut self, part: &[u8], is_last: bool) -> Result<TransferProgress, Error> {
        self.write(part)?;
        if is_last {
            self.finish().map(TransferProgress::Whole)
        } else {
            Ok(TransferProgress::Part)
        }
    }

    /// After a failed write or sync, the content of the file is not known.
    fn can_repeat(&self) -> bool {
        false
    }
}

impl Drop for DraftFile {
    fn drop(&mut self) {
        if !self.is_named {
            // An error is ignored: the member's next start removes incomplete files.
            fs::remove_file(&self.path).ok();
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

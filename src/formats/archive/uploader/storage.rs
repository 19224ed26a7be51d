//! The uploader's interface to an archive's storage: a bucket, a directory, or the simulator's
//! memory.

use urd_base::ids::Index;

use crate::archive::file::ArchiveFileError;
use crate::archive::file_name::{ArchiveFile, SeriesId};

/// The files that a listing must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListingScope {
    All,
    /// The files of one series that end at this index or later.
    From(SeriesId, Index),
}

impl ListingScope {
    /// The prefix of the names of all files in this scope.
    pub fn name_prefix(self) -> String {
        match self {
            Self::All => String::new(),
            Self::From(series, _) => series.name_prefix(),
        }
    }

    /// A text that the names of all files in this scope sort after. `None` if the scope has no
    /// lower bound.
    pub fn start_after(self) -> Option<String> {
        match self {
            Self::All => None,
            Self::From(series, index) => Some(series.name_up_to_index(index)),
        }
    }
}

pub trait ArchiveStorage {
    /// Whether all members of the cluster use this storage. Then only the leader uploads.
    fn is_shared_by_members(&self) -> bool;

    /// The [checksum of the public keys](ArchiveFile::public_keys_checksum) for which new files are
    /// encrypted.
    fn public_keys_checksum(&self) -> u32;

    /// Lists complete files with their sizes in bytes.
    fn list(&mut self, scope: ListingScope) -> Result<Vec<(ArchiveFile, u64)>, ArchiveFileError>;

    /// Stores a whole file, and returns its size. After an error the file may exist or not.
    fn put(&mut self, file: &ArchiveFile, bytes: &[u8]) -> Result<u64, ArchiveFileError>;

    /// Begins to store a file of about `bytes` bytes in parts.
    fn begin(
        &mut self,
        file: &ArchiveFile,
        bytes: u64,
    ) -> Result<Box<dyn FileTransfer>, ArchiveFileError>;

    fn remove(&mut self, file: &ArchiveFile) -> Result<(), ArchiveFileError>;

    /// Called once when the member stops, with the newest file that can be restored.
    fn close(&mut self, _newest: &ArchiveFile) {}
}

/// A file that is being stored in parts. It appears only when it is complete. Dropping the transfer
/// removes its parts.
pub trait FileTransfer {
    /// Sends the next part. After [`TransferProgress::PartInFlight`] or an error, the next call
    /// must have the same arguments.
    fn send(&mut self, part: &[u8], is_last: bool) -> Result<TransferProgress, ArchiveFileError>;

    /// Whether a part may be sent again after an error.
    fn can_resend_failed_part(&self) -> bool;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferProgress {
    PartInFlight,
    PartAccepted,
    /// The storage has confirmed the whole file, which has this size.
    FileStored(u64),
}

//! Notices a volume that is mounted over the data directory while a start waits for other members.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::error::{DataDirError, io_error};

/// A path with the directory that it led to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryPin {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl DirectoryPin {
    pub fn of(path: &Path) -> Result<Self, DataDirError> {
        let found = fs::metadata(path).map_err(|source| io_error("examine", path, source))?;
        Ok(Self { path: path.to_owned(), device: found.dev(), inode: found.ino() })
    }

    /// Fails if the path leads elsewhere now. A write would then replace another member's files.
    pub fn check(&self) -> Result<(), DataDirError> {
        let is_same = Self::of(&self.path).is_ok_and(|now| now == *self);
        if is_same { Ok(()) } else { Err(DataDirError::Exchanged(self.path.clone())) }
    }
}

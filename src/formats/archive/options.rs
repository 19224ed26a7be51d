//! How a member archives.

use std::path::PathBuf;
use std::time::Duration;

use urd_base::limits::{ARCHIVE_RETRY_MAX, ARCHIVE_RETRY_MIN};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// `--archive-dir`: the directory that gets the archive's files.
    pub directory: PathBuf,
    /// `--archive-interval`: how often the archiver completes a file of raft entries. A crash loses at most one interval of them.
    pub interval: Duration,
    /// `--archive-retention`: how far back restores must reach. Zero keeps all files.
    pub retention: Duration,
}

impl Options {
    /// How long to wait before archiving is tried again after an error, such as a full disk.
    pub(super) fn retry(&self) -> Duration {
        (3 * self.interval).clamp(ARCHIVE_RETRY_MIN, ARCHIVE_RETRY_MAX)
    }
}

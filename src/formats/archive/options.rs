//! How a member archives.

use std::path::PathBuf;
use std::time::Duration;

use urd_base::limits::{ARCHIVE_RETRY_MAX, ARCHIVE_RETRY_MIN};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// `--archive-dir`.
    pub directory: PathBuf,
    /// `--archive-interval`: the most that a crash loses of the archive.
    pub interval: Duration,
    /// `--archive-retention`; zero keeps everything.
    pub retention: Duration,
}

impl Options {
    /// Pause after an error, such as a full disk.
    pub(super) fn retry(&self) -> Duration {
        (3 * self.interval).clamp(ARCHIVE_RETRY_MIN, ARCHIVE_RETRY_MAX)
    }
}

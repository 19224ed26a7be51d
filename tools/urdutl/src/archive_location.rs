//! The arguments that name an archive, how it is opened, and the exit codes of its errors.

use std::path::{Path, PathBuf};

use urd_engine::EngineError;
use urd_formats::archive::catalogue::NotArchived;
use urd_formats::archive::restore::RestoreError;
use urd_formats::archive::{ArchiveFileError, ArchiveSource};

use crate::failure::{Failure, complain};

// The archive to read, and its decryption key. A doc comment would become the help text of every
// command.
#[derive(Debug, clap::Args)]
pub(crate) struct ArchiveArgs {
    /// The archive: a member's --archive-dir or a copy of it, or the cluster's --archive-url
    #[arg(value_name = "DIR|URL")]
    pub(crate) archive: PathBuf,
    /// A file with the private key (an age identity) that decrypts an encrypted archive
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Option<PathBuf>,
    /// The timeline to read, as `urdutl archive list` names it [default: the newest descendant]
    #[arg(long, value_name = "NAME")]
    pub(crate) timeline: Option<String>,
}

impl ArchiveArgs {
    pub(crate) fn open(&self) -> Result<ArchiveSource, Failure> {
        Ok(open_archive(&self.archive, self.identity.as_deref())?
            .with_timeline(self.timeline.clone()))
    }
}

/// Opens the archive in a directory or at a URL. `identity` is the file with the key that decrypts
/// it.
pub(crate) fn open_archive(
    archive: &Path,
    identity: Option<&Path>,
) -> Result<ArchiveSource, Failure> {
    Ok(ArchiveSource::open(archive, identity).map_err(RestoreError::File)?)
}

/// Warns of the timelines that the command leaves out.
pub(crate) fn warn_of_skipped(archive: &ArchiveSource) {
    for skipped in archive.choice().map(|choice| choice.skipped).unwrap_or_default() {
        complain(&format!("warning: {skipped}"));
    }
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Failure {
        match error {
            RestoreError::File(ArchiveFileError::Damaged { .. })
            | RestoreError::NotArchived(NotArchived::Incomplete { .. })
            | RestoreError::Storage(EngineError::Refused(_)) => Failure::damaged(error),
            RestoreError::Store(fault) => fault.into(),
            RestoreError::Storage(error) => error.into(),
            other => Failure::unusable(other),
        }
    }
}

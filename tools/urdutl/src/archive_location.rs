//! The arguments that name an archive, and how it is opened.

use std::path::{Path, PathBuf};

use urd_formats::archive::Source;
use urd_formats::archive::restore::RestoreError;

use crate::failure::Failure;

// The archive to read, and its decryption key. A doc comment would become the help text of every command.
#[derive(Debug, clap::Args)]
pub(crate) struct Location {
    /// The archive: a member's --archive-dir or a copy of it, or the cluster's --archive-url
    #[arg(value_name = "DIR|URL")]
    pub(crate) archive: PathBuf,
    /// A file with the private key (an age identity) that decrypts an encrypted archive
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Option<PathBuf>,
}

impl Location {
    pub(crate) fn open(&self) -> Result<Source, Failure> {
        open(&self.archive, self.identity.as_deref())
    }
}

pub(crate) fn open(archive: &Path, identity: Option<&Path>) -> Result<Source, Failure> {
    Ok(Source::open(archive, identity).map_err(RestoreError::File)?)
}

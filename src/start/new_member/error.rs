//! The errors of making a new member's data directory.

use std::path::PathBuf;

use thiserror::Error;
use urd_store::{Damage, StoreFault};

use crate::data_dir::{DataDirError, listed};

/// Why a data directory could not be built. The incomplete files are removed.
#[derive(Debug, Error)]
pub enum NewMemberError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(
        "{} is not empty ({}): choose a directory that does not exist yet, or is empty",
        directory.display(),
        listed(names)
    )]
    NotEmpty { directory: PathBuf, names: Vec<String> },
    #[error(transparent)]
    Checkpoint(#[from] urd_engine::EngineError),
    #[error(transparent)]
    Store(#[from] StoreFault),
    #[error("{}: write the log: {reason}", directory.display())]
    Log { directory: PathBuf, reason: String },
}

impl From<Box<Damage>> for NewMemberError {
    fn from(damage: Box<Damage>) -> Self {
        Self::Checkpoint(damage.into())
    }
}

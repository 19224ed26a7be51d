//! The settings of a member that carries etcd, and its errors.

use std::io;
use std::path::PathBuf;

use thiserror::Error;
use urd_config::Config;
use urd_system::SystemError;

use super::child::EtcdBinary;
use crate::error::RunError;

#[derive(Clone)]
pub(super) struct CarrierSetup {
    pub(super) config: Config,
    pub(super) etcd: EtcdBinary,
    /// Why Urd refuses the member's flags. `config` has only the essential ones then.
    pub(super) flags_refusal: Option<String>,
    /// The error of a switch that has failed in the previous process.
    pub(super) switch_failure: Option<String>,
}

#[derive(Debug, Error)]
pub enum CarrierError {
    #[error(transparent)]
    Run(#[from] RunError),
    #[error("cannot run the carried etcd {}: {source}", path.display())]
    Etcd { path: PathBuf, source: io::Error },
    #[error("cannot restart: {0}; start this member again")]
    Restart(io::Error),
    /// The data directory is Urd's, and Urd refuses a flag.
    #[error("{0}")]
    Flags(String),
}

impl From<SystemError> for CarrierError {
    fn from(error: SystemError) -> Self {
        Self::Run(error.into())
    }
}

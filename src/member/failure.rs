//! Errors that are fatal to a member.

use urd_engine::EngineError;
use urd_store::Damage;
use urd_wal::WriteError;

use crate::raft::Fatal;

/// Why a member must exit. Its data on disk are unknown or unusable, so it must not respond any
/// more.
#[derive(Debug, thiserror::Error)]
pub enum MemberFailure {
    #[error(transparent)]
    Driver(#[from] Fatal),
    #[error("write to the log: {0}")]
    Write(#[from] WriteError),
    #[error("checkpoint: {0}")]
    Checkpoint(#[from] EngineError),
    #[error("install a snapshot: {0}")]
    Install(EngineError),
    #[error("close the log: {0}")]
    Close(urd_wal::CloseError),
}

impl From<Box<Damage>> for MemberFailure {
    fn from(damage: Box<Damage>) -> Self {
        Self::Driver(damage.into())
    }
}

//! The files that a repair works on, and its failures.

use urd_base::ids::Index;
use urd_engine::{EngineError, EngineSizes};
use urd_wal::LogPosition;

/// The directories of the store and the log that a repair works on, and what is known about that
/// log.
pub struct RepairFiles<D> {
    pub store: D,
    pub log: D,
    pub log_options: urd_wal::LogOptions,
    /// The thresholds of the engine that builds the store anew.
    pub engine_sizes: EngineSizes,
    /// A position up to which the log is known to have been durable. A log that ends before it has
    /// lost writes.
    pub known_end: LogPosition,
    /// The index before the member's first log entry: 1 for an initial member, whose store starts
    /// there, and 0 for one that joined.
    pub first: Index,
}

/// Why an attempt at a repair has failed.
#[derive(Debug, thiserror::Error)]
pub enum Setback {
    /// No other member has provided the data that the repair needs; a retry may get them. The text
    /// names the damage and the data.
    #[error("{0}")]
    Lacks(String),
    /// The disk is full, refuses an operation, or has the data of a newer release.
    #[error("{0}")]
    Disk(String),
}

impl From<EngineError> for Setback {
    fn from(failure: EngineError) -> Self {
        match failure {
            EngineError::Damaged(damage) => Self::Lacks(damage.to_string()),
            failure => Self::Disk(failure.to_string()),
        }
    }
}

pub(super) fn disk_setback(error: impl std::error::Error) -> Setback {
    Setback::Disk(error.to_string())
}

//! The files that a repair works on, and its failures.

use urd_base::ids::Index;
use urd_engine::Failure;
use urd_wal::Position;

/// The files of a member.
pub struct Files<D> {
    pub store: D,
    pub log: D,
    pub log_options: urd_wal::Options,
    /// A position of the log that was durable.
    pub known_end: Position,
    /// The entry after which the member has begun: 1 for a first member, 0 for one that has joined.
    pub first: Index,
}

/// Why an attempt at a repair has failed.
#[derive(Debug, thiserror::Error)]
pub enum Setback {
    /// Describes the damage, and the data that no other member has provided. A later attempt may get them.
    #[error("{0}")]
    Lacks(String),
    /// The disk is full, or refuses an operation.
    #[error("{0}")]
    Disk(String),
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Damaged(damage) => Self::Lacks(damage.to_string()),
            failure => Self::Disk(failure.to_string()),
        }
    }
}

pub(super) fn disk(error: impl std::error::Error) -> Setback {
    Setback::Disk(error.to_string())
}

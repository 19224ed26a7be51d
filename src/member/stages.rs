//! Where the time of a write goes: the stages of its entry, for metrics, traces and warnings.
//!
//! An entry has many requests, which share its stages. The shards measure the last stage, the responses.

use std::time::{Duration, Instant};

use crate::waiters::Origin;
use crate::write_times::WriteTimes;

/// How long an entry spent in each stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stages {
    /// From the arrival of the first request of a shard's batch until the entry was proposed.
    pub queue: Duration,
    /// From the proposal until this member had written the entry to its log.
    pub log_write: Duration,
    /// From the end of this member's log write until a quorum had acknowledged the entry.
    pub replication: Duration,
    /// From the commit until the entry was applied and published.
    pub apply: Duration,
    /// When the entry was published.
    pub published: Instant,
}

impl Stages {
    /// The stages of an entry that was published at `published`. Applying and publishing it took `apply`.
    pub(super) fn of(
        origin: &Origin,
        (published, apply): (Instant, Duration),
        writes: &WriteTimes,
        is_alone: bool,
    ) -> Self {
        let Origin { queued, proposed, .. } = *origin;
        let rest = published.duration_since(proposed).saturating_sub(apply);
        let write = writes.first_since(proposed);
        let written = write.map_or(Duration::ZERO, |ended| ended.duration_since(proposed));
        // A sole member replicates nothing: the whole time from proposal to commit counts as its log write.
        let log_write = if is_alone { rest } else { written.min(rest) };
        let queue = proposed.duration_since(queued);
        Self { queue, log_write, replication: rest - log_write, apply, published }
    }
}

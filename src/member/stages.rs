//! Where the time of a write goes: the stages of its entry, for metrics, traces and warnings.
//!
//! An entry has many requests, which share its stages. The shards measure the last stage, the responses.

use std::time::{Duration, Instant};

use crate::waiters::ProposalOrigin;
use crate::write_times::WriteTimes;

/// The latency of a raft entry by stage: queueing, log write, replication and applying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryStages {
    /// Time from the arrival of the first request in an entry's oldest batch until the entry was proposed.
    pub queue: Duration,
    /// Time from an entry's proposal until this member had written the entry to its log.
    pub log_write: Duration,
    /// Time from the end of this member's log write of an entry until a quorum had acknowledged the entry.
    pub replication: Duration,
    /// Time from an entry's commit until it was applied and visible to readers.
    pub apply: Duration,
    /// When the entry was published.
    pub published: Instant,
}

impl EntryStages {
    /// Splits an entry's latency into stages. It became visible at `published`; applying and publishing it took `apply`.
    pub(super) fn of(
        origin: &ProposalOrigin,
        published: Instant,
        apply: Duration,
        writes: &WriteTimes,
        is_alone: bool,
    ) -> Self {
        let ProposalOrigin { queued, proposed, .. } = *origin;
        let rest = published.duration_since(proposed).saturating_sub(apply);
        let write = writes.first_since(proposed);
        let written = write.map_or(Duration::ZERO, |ended| ended.duration_since(proposed));
        // A sole member replicates nothing: the whole time from proposal to commit counts as its log write.
        let log_write = if is_alone { rest } else { written.min(rest) };
        let queue = proposed.duration_since(queued);
        Self { queue, log_write, replication: rest - log_write, apply, published }
    }
}

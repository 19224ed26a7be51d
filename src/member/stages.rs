//! Where the time of a write goes: the stages of its entry, for metrics, traces and warnings.
//!
//! An entry has many requests, which share its stages. The shards measure the last stage, the
//! responses.

use std::time::{Duration, Instant};

use crate::waiters::ProposalOrigin;
use crate::write_times::WriteTimes;

/// The latency of a raft entry by stage: queueing, log write, replication and applying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryStages {
    /// Time from the arrival of the first request in an entry's oldest batch until the entry was
    /// proposed.
    pub queue: Duration,
    /// Time from an entry's proposal until this member had written the entry to its log.
    pub log_write: Duration,
    /// Time from the end of this member's log write of an entry until a quorum had acknowledged the
    /// entry.
    pub replication: Duration,
    /// Time from an entry's commit until it was applied and visible to readers.
    pub apply: Duration,
    pub published: Instant,
}

impl EntryStages {
    /// Splits an entry's latency into stages. It became visible at `published_at`; applying and
    /// publishing it took `apply_time`.
    pub(super) fn of(
        origin: &ProposalOrigin,
        published_at: Instant,
        apply_time: Duration,
        write_times: &WriteTimes,
        is_alone: bool,
    ) -> Self {
        let ProposalOrigin { queued_at, proposed_at, .. } = *origin;
        let until_commit = published_at.duration_since(proposed_at).saturating_sub(apply_time);
        // The first log write that began after the proposal is taken for the entry's.
        let write_ended_at = write_times.end_of_first_write_since(proposed_at);
        let until_written =
            write_ended_at.map_or(Duration::ZERO, |ended_at| ended_at.duration_since(proposed_at));
        // A sole member replicates nothing: the whole time from proposal to commit counts as its
        // log write.
        let log_write = if is_alone { until_commit } else { until_written.min(until_commit) };
        let queue = proposed_at.duration_since(queued_at);
        Self {
            queue,
            log_write,
            replication: until_commit - log_write,
            apply: apply_time,
            published: published_at,
        }
    }
}

//! Where the time of slow entries went, for warnings in the log.

use std::time::Duration;

use bytes::Bytes;
use urd_store::command::{Batch, Command};

use crate::stages::EntryStages;
use crate::waiters::ProposalOrigin;

/// An entry with requests that may have been slow.
#[derive(Clone, Debug)]
pub struct SlowEntry {
    entry: Bytes,
    /// Position of one shard's first request in the raft entry, which joins the batches of several shards.
    first: usize,
    stages: EntryStages,
}

impl SlowEntry {
    /// Decodes request `position` of one shard's batch in this slow raft entry. Returns it with the entry's latency breakdown.
    #[must_use]
    pub fn request(&self, position: usize) -> Option<(Command, EntryStages)> {
        let batch = Batch::decode(self.entry.clone()).ok()?;
        let command = batch.commands().get(self.first + position)?;
        Some((command.clone(), self.stages))
    }

    /// Copies this slow raft entry for one shard's warnings. `first` is the position of that shard's first request in the entry.
    pub(super) fn starting_at(&self, first: usize) -> Box<Self> {
        Box::new(Self { first, ..self.clone() })
    }

    /// Keeps a raft entry for slow-request warnings, if it took over half of `slow_request` from being queued to being published.
    pub(super) fn of(
        origin: ProposalOrigin,
        stages: EntryStages,
        slow_request: Duration,
    ) -> Option<Self> {
        // Use half of the slow-request threshold: `took` omits the time before a request reached the log shard's queue.
        let took = stages.published.duration_since(origin.queued);
        if took <= slow_request / 2 {
            return None;
        }
        Some(Self { entry: origin.entry, first: 0, stages })
    }
}

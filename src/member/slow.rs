//! Where the time of slow entries went, for warnings in the log.

use std::time::Duration;

use bytes::Bytes;
use urd_store::command::{Batch, Command};

use crate::stages::EntryStages;
use crate::waiters::ProposalOrigin;

/// An entry with requests that may have been slow.
#[derive(Clone, Debug)]
pub struct SlowEntry {
    batch_bytes: Bytes,
    /// Position of one shard's first request in the raft entry, which joins the batches of several
    /// shards.
    first_position: usize,
    stages: EntryStages,
}

impl SlowEntry {
    /// Decodes request `position` of one shard's batch in this slow raft entry. Returns it with the
    /// entry's latency breakdown.
    #[must_use]
    pub fn request(&self, position: usize) -> Option<(Command, EntryStages)> {
        let batch = Batch::decode(self.batch_bytes.clone()).ok()?;
        let command = batch.commands().get(self.first_position + position)?;
        Some((command.clone(), self.stages))
    }

    /// A copy for the shard whose requests begin at `first_position`.
    pub(super) fn starting_at(&self, first_position: usize) -> Box<Self> {
        Box::new(Self { first_position, ..self.clone() })
    }

    /// `None` if the entry was not slow.
    pub(super) fn of(
        origin: ProposalOrigin,
        stages: EntryStages,
        slow_threshold: Duration,
    ) -> Option<Self> {
        // Use half of the slow-request threshold: `took` omits the time before a request reached
        // the log shard's queue.
        let took = stages.published.duration_since(origin.queued_at);
        if took <= slow_threshold / 2 {
            return None;
        }
        Some(Self { batch_bytes: origin.batch_bytes, first_position: 0, stages })
    }
}

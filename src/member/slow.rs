//! Where the time of slow entries went, for warnings in the log.

use std::time::Duration;

use bytes::Bytes;
use urd_store::command::{Batch, Command};

use crate::stages::Stages;
use crate::waiters::Origin;

/// An entry with requests that may have been slow.
#[derive(Clone, Debug)]
pub struct SlowEntry {
    entry: Bytes,
    /// Number of requests in the slow entry that come before those of the shard that receives this copy.
    first: usize,
    stages: Stages,
}

impl SlowEntry {
    /// Decodes request `position` of one shard's batch in the slow entry. Returns it with the times of the entry's stages.
    #[must_use]
    pub fn request(&self, position: usize) -> Option<(Command, Stages)> {
        let batch = Batch::decode(self.entry.clone()).ok()?;
        let command = batch.commands().get(self.first + position)?;
        Some((command.clone(), self.stages))
    }

    /// A copy of the slow entry for the shard whose requests begin at the position `first` in it.
    pub(super) fn starting_at(&self, first: usize) -> Box<Self> {
        Box::new(Self { first, ..self.clone() })
    }

    /// Keeps a raft entry for slow-request warnings, if it took over half of `slow_request` from being queued to being published.
    pub(super) fn of(origin: Origin, stages: Stages, slow_request: Duration) -> Option<Self> {
        // Half of `slow_request` already counts as slow, since a request may also have waited in its shard before it was queued.
        let took = stages.published.duration_since(origin.queued);
        let is_slow = took > slow_request / 2;
        is_slow.then_some(Self { entry: origin.entry, first: 0, stages })
    }
}

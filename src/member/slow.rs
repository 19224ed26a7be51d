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
    /// The position in the entry at which the requests of the notified shard begin.
    first: usize,
    stages: Stages,
}

impl SlowEntry {
    /// Decodes the shard's request at `position`, and returns it with the time that its entry spent in each stage.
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

    /// Keeps an entry for a warning about slow requests, if it took more than half of `slow_request`.
    pub(super) fn of(origin: Origin, stages: Stages, slow_request: Duration) -> Option<Self> {
        // An entry counts as slow at half of the limit, since a request may also have waited in its shard.
        let took = stages.published.duration_since(origin.queued);
        let is_slow = took > slow_request / 2;
        is_slow.then_some(Self { entry: origin.entry, first: 0, stages })
    }
}

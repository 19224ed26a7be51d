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
    /// The position of the shard's first request in the entry.
    first: usize,
    stages: Stages,
}

impl SlowEntry {
    /// The shard's request at `position`, and the stages of its entry.
    #[must_use]
    pub fn request(&self, position: usize) -> Option<(Command, Stages)> {
        let batch = Batch::decode(self.entry.clone()).ok()?;
        let command = batch.commands().get(self.first + position)?;
        Some((command.clone(), self.stages))
    }

    /// A copy for the shard whose requests begin at `first`.
    pub(super) fn starting_at(&self, first: usize) -> Box<Self> {
        Box::new(Self { first, ..self.clone() })
    }

    /// Keeps an entry for the log if its requests may have been slow.
    pub(super) fn of(origin: Origin, stages: Stages, slow_request: Duration) -> Option<Self> {
        // Half of the limit is enough: a request may also have waited in its shard.
        let took = stages.published.duration_since(origin.queued);
        let is_slow = took > slow_request / 2;
        is_slow.then_some(Self { entry: origin.entry, first: 0, stages })
    }
}

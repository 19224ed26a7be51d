//! Where the time of slow entries went, for warnings in the log.

use bytes::Bytes;
use urd_store::command::{Batch, Command};

use super::Member;
use super::proposals::Origin;
use super::stages::Stages;
use super::world::World;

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

    /// The same entry, for the shard whose requests begin at `first`.
    pub(super) fn from(&self, first: usize) -> Box<Self> {
        Box::new(Self { first, ..self.clone() })
    }
}

impl<W: World> Member<W> {
    /// Keeps an entry for the log if its requests may have been slow.
    pub(super) fn slow_entry(&self, origin: Origin, stages: Stages) -> Option<SlowEntry> {
        // A request may have waited for its shard, too.
        let took = stages.published.duration_since(origin.queued);
        let is_slow = took > self.settings.slow_request / 2;
        is_slow.then_some(SlowEntry { entry: origin.entry, first: 0, stages })
    }
}

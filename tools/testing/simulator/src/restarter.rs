//! The simulator's counterpart of the server's `Restarter`. Both only record and act:
//! [`RestartFacts`] decides.

use std::cell::{Cell, RefCell};

use urd_member::repair::{RepairCause, RestartFacts, StartStage};
use urd_store::Damage;
use urd_wal::disk::memory::MemoryDisk;

/// Records the damage that one process finds in its files.
pub(super) struct SimulatedRestarter {
    disk: MemoryDisk,
    facts: Cell<RestartFacts>,
    found: RefCell<Option<String>>,
    has_read_failed: Cell<bool>,
}

impl SimulatedRestarter {
    pub(super) fn new(disk: MemoryDisk, facts: RestartFacts) -> Self {
        let facts = Cell::new(facts);
        Self { disk, facts, found: RefCell::default(), has_read_failed: Cell::new(false) }
    }

    pub(super) fn facts(&self) -> RestartFacts {
        self.facts.get()
    }

    pub(super) fn set_stage(&self, stage: StartStage) {
        self.facts.set(RestartFacts { stage, ..self.facts() });
    }

    /// Creates the marker file that makes the next start repair the files. The member goes on.
    pub(super) fn record_damage(&self, reason: &str) {
        let marker = self.facts().marker_for(RepairCause::Damaged);
        self.disk.put(marker.file_name(), Vec::new());
        self.found.borrow_mut().get_or_insert_with(|| reason.to_owned());
    }

    /// Records the damage that a read has met. The cluster restarts the process soon.
    pub(super) fn read_failed(&self, damage: &Damage) {
        self.record_damage(&damage.to_string());
        self.has_read_failed.set(true);
    }

    /// Whether a read has failed since the last call.
    pub(super) fn take_failed_read(&self) -> bool {
        self.has_read_failed.take()
    }

    /// The description of the first damage that this process has found.
    pub(super) fn found(&self) -> Option<String> {
        self.found.borrow().clone()
    }
}

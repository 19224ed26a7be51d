//! How much the hub reads and queues at once.

use urd_rpc::fair::{MemoryBudget, MemoryPressure};

/// The work after which a read of the history pauses for other tasks, in the units of
/// [`WatchedChange::cost_bytes`](urd_store::watch::WatchedChange::cost_bytes).
pub(super) const STEP_BYTES: usize = 1 << 20;

/// Limits that shrink under memory pressure. Each can be exceeded by one item.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchSizes {
    /// The events that one scan of new revisions encodes for all synced watchers together.
    pub(super) scan_event_bytes: usize,
    /// The encoded events in an outbox. Further responses are queued without their events.
    pub(super) outbox_event_bytes: usize,
    /// Replaces that limit while the outbox has few entries, so that a compaction during a short
    /// pause of the client does not cancel a watcher of large values.
    pub(super) short_outbox_event_bytes: usize,
    /// The entries in an outbox. Beyond it, the stream takes no requests and its watchers fall
    /// behind.
    pub(super) outbox_entry_bytes: usize,
    /// The entries for lagging watchers in an outbox, which are counted separately so that neither
    /// kind starves the other.
    pub(super) outbox_found_bytes: usize,
    /// Raises that limit for each watcher of the stream, so that one scan can serve them all.
    pub(super) found_bytes_per_watcher: usize,
    /// The events that a stream may read from the history although its client cannot take them yet.
    pub(super) read_ahead_bytes: usize,
}

impl WatchSizes {
    pub(super) fn within(memory: &MemoryBudget) -> Self {
        match memory.pressure() {
            MemoryPressure::Low => Self {
                scan_event_bytes: 4 << 20,
                outbox_event_bytes: 1 << 20,
                short_outbox_event_bytes: memory.budget() / 16,
                outbox_entry_bytes: 1 << 20,
                outbox_found_bytes: 64 << 10,
                found_bytes_per_watcher: 512,
                read_ahead_bytes: 256 << 10,
            },
            MemoryPressure::High => Self {
                scan_event_bytes: 256 << 10,
                outbox_event_bytes: 64 << 10,
                short_outbox_event_bytes: 0,
                outbox_entry_bytes: 64 << 10,
                outbox_found_bytes: 8 << 10,
                found_bytes_per_watcher: 256,
                read_ahead_bytes: 16 << 10,
            },
            MemoryPressure::Severe => Self {
                scan_event_bytes: 0,
                outbox_event_bytes: 0,
                short_outbox_event_bytes: 0,
                outbox_entry_bytes: 2 << 10,
                outbox_found_bytes: 512,
                found_bytes_per_watcher: 0,
                read_ahead_bytes: 512,
            },
        }
    }

    /// Lowers the limits of outboxes to `bytes_max`.
    pub(super) fn with_outboxes_up_to(self, bytes_max: usize) -> Self {
        Self {
            outbox_event_bytes: self.outbox_event_bytes.min(bytes_max),
            outbox_entry_bytes: self.outbox_entry_bytes.min(bytes_max),
            outbox_found_bytes: self.outbox_found_bytes.min(bytes_max),
            short_outbox_event_bytes: self.short_outbox_event_bytes.min(bytes_max),
            found_bytes_per_watcher: self.found_bytes_per_watcher.min(bytes_max / 1024),
            ..self
        }
    }
}

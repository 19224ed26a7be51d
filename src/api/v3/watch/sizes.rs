//! How much the hub reads and queues at once.

use urd_rpc::fair::MemoryPressure;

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
    /// The entries in an outbox. Beyond it, the stream takes no requests and its watchers fall
    /// behind.
    pub(super) outbox_entry_bytes: usize,
    /// The entries for lagging watchers in an outbox, which are counted separately so that neither
    /// kind starves the other.
    pub(super) outbox_found_bytes: usize,
    /// The events that a stream may read from the history although its client cannot take them yet.
    pub(super) read_ahead_bytes: usize,
}

impl WatchSizes {
    pub(super) fn at(pressure: MemoryPressure) -> Self {
        match pressure {
            MemoryPressure::Low => Self {
                scan_event_bytes: 4 << 20,
                outbox_event_bytes: 1 << 20,
                outbox_entry_bytes: 1 << 20,
                outbox_found_bytes: 64 << 10,
                read_ahead_bytes: 256 << 10,
            },
            MemoryPressure::High => Self {
                scan_event_bytes: 256 << 10,
                outbox_event_bytes: 64 << 10,
                outbox_entry_bytes: 64 << 10,
                outbox_found_bytes: 8 << 10,
                read_ahead_bytes: 16 << 10,
            },
            MemoryPressure::Severe => Self {
                scan_event_bytes: 0,
                outbox_event_bytes: 0,
                outbox_entry_bytes: 2 << 10,
                outbox_found_bytes: 512,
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
            ..self
        }
    }
}

//! How much the hub reads and queues at once.

/// The work after which a read of the history pauses for other tasks, in the units of
/// [`WatchedChange::cost_bytes`](urd_store::watch::WatchedChange::cost_bytes).
pub(super) const STEP_BYTES: usize = 1 << 20;

/// Limits that shrink with the spare memory. Each can be exceeded by one item.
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
    pub(super) fn within(spare_bytes: usize) -> Self {
        Self {
            scan_event_bytes: (spare_bytes / 2).min(4 << 20),
            outbox_event_bytes: (spare_bytes / 4).min(1 << 20),
            short_outbox_event_bytes: spare_bytes / 3,
            outbox_entry_bytes: (spare_bytes / 4).clamp(2 << 10, 1 << 20),
            outbox_found_bytes: (spare_bytes / 32).clamp(512, 64 << 10),
            found_bytes_per_watcher: (spare_bytes / 4096).min(512),
            read_ahead_bytes: (spare_bytes / 8).clamp(512, 256 << 10),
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

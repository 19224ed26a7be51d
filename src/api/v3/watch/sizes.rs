//! How much the hub reads and queues at once.

/// Limit of the bytes of responses queued for one watch stream. Beyond it, the stream's watchers
/// fall behind.
pub(super) const OUTBOX_BYTES_MAX: usize = 1 << 20;

/// Limits of the bytes of watch events that a shard reads, encodes and queues at once.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchSizes {
    /// Bytes of events after which a scan of the history begins no further revision. Each scanned
    /// change also counts a few bytes. This limits a watch response, unless a single revision is
    /// larger.
    pub(super) scan_bytes: usize,
    /// Most bytes of events that one scan of new revisions encodes for all synced watchers
    /// together.
    pub(super) synced_bytes: usize,
    /// Most bytes of events that one scan of the history encodes for a lagging watcher.
    pub(super) lagging_bytes: usize,
    pub(super) outbox_bytes: usize,
}

impl WatchSizes {
    pub(super) const NORMAL: Self = Self {
        scan_bytes: 256 << 10,
        synced_bytes: 4 << 20,
        lagging_bytes: 512 << 10,
        outbox_bytes: OUTBOX_BYTES_MAX,
    };
    pub(super) const UNDER_PRESSURE: Self = Self {
        scan_bytes: 32 << 10,
        synced_bytes: 64 << 10,
        lagging_bytes: 64 << 10,
        outbox_bytes: 64 << 10,
    };
}

/// Bytes of events after which the scan of a single revision pauses for other work. Each scanned
/// change adds a fixed cost.
pub(super) const STEP_BYTES: usize = 4 * WatchSizes::NORMAL.scan_bytes;

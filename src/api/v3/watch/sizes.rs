//! How much the hub reads and queues at once.

/// Limit of the bytes of responses queued for one watch stream. Beyond it, the stream's watchers fall behind.
pub(super) const OUTBOX_BYTES_MAX: usize = 1 << 20;

/// Bytes of events that a hub handles at once. A change counts a fixed amount besides its events.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    /// No further revision is read after this many bytes. This limits a response, unless a single revision is larger.
    pub(super) read: usize,
    /// The most bytes of events that are encoded for all synced watchers together.
    pub(super) shared: usize,
    /// The most bytes of events that are encoded for one watcher that is behind.
    pub(super) own: usize,
    pub(super) outbox: usize,
}

impl Sizes {
    pub(super) const PLENTY: Self =
        Self { read: 256 << 10, shared: 4 << 20, own: 512 << 10, outbox: OUTBOX_BYTES_MAX };
    pub(super) const SHORT: Self =
        Self { read: 32 << 10, shared: 64 << 10, own: 64 << 10, outbox: 64 << 10 };
}

/// Work of one step within a revision, in bytes of events. A change counts a fixed amount besides its events.
pub(super) const STEP_BYTES: usize = 4 * Sizes::PLENTY.read;

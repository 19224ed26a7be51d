//! Measures the last stage of writes: from the time that an entry was published until the shard has
//! sent the responses.

use std::cell::RefCell;
use std::time::Instant;

use urd_base::signal::Signal;
use urd_monitoring::metrics::Metrics;

/// Entries whose responses wait in the send buffers of connections.
#[derive(Default)]
pub(crate) struct ResponseLatency {
    /// For each entry, when it was published and how many of its responses this shard sends.
    entries: RefCell<Vec<(Instant, usize)>>,
    entry_added: Signal,
}

impl ResponseLatency {
    /// Call this once an entry's `responses` are in the send buffers.
    pub(crate) fn push(&self, published: Instant, responses: usize) {
        self.entries.borrow_mut().push((published, responses));
        self.entry_added.set();
    }

    /// The task that records the latencies. It takes its own wake-up as the time of sending,
    /// because tasks run in wake-up order and the connections' sending tasks are woken first.
    pub(crate) async fn measure(&self, metrics: &Metrics) {
        loop {
            self.entry_added.wait().await;
            let now = Instant::now();
            for (published_at, response_count) in self.entries.borrow_mut().drain(..) {
                metrics.answered(now.duration_since(published_at), response_count as u64);
            }
        }
    }
}

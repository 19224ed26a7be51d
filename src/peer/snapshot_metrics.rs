//! Counts a snapshot transfer in the traffic with a peer.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use urd_base::durations::Attempts;
use urd_base::traffic::PeerTraffic;

/// Counts of snapshot transfers, with a histogram of their durations that has 10 buckets.
type TransferCounters = Attempts<10>;

/// A snapshot transfer in progress. It counts as failed if it is dropped without
/// [`CountedTransfer::succeeded`].
pub(super) struct CountedTransfer {
    traffic: Rc<RefCell<PeerTraffic>>,
    select_counters: fn(&mut PeerTraffic) -> &mut TransferCounters,
    started_at: Instant,
    duration_if_succeeded: Option<Duration>,
}

impl CountedTransfer {
    /// `select_counters` picks the counters for sent or for received snapshots.
    pub(super) fn begin(
        traffic: &Rc<RefCell<PeerTraffic>>,
        select_counters: fn(&mut PeerTraffic) -> &mut TransferCounters,
        now: Instant,
    ) -> Self {
        select_counters(&mut traffic.borrow_mut()).begin();
        Self {
            traffic: Rc::clone(traffic),
            select_counters,
            started_at: now,
            duration_if_succeeded: None,
        }
    }

    pub(super) fn succeeded(mut self, now: Instant) {
        self.duration_if_succeeded = Some(now - self.started_at);
    }
}

impl Drop for CountedTransfer {
    fn drop(&mut self) {
        (self.select_counters)(&mut self.traffic.borrow_mut()).end(self.duration_if_succeeded);
    }
}

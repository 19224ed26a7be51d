//! Counts a snapshot transfer in the traffic with a peer.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use urd_base::durations::Attempts;
use urd_base::traffic::PeerTraffic;

/// A snapshot transfer in progress. It counts as failed if it is dropped without
/// [`CountedTransfer::succeeded`].
pub(super) struct CountedTransfer {
    traffic: Rc<RefCell<PeerTraffic>>,
    attempts: fn(&mut PeerTraffic) -> &mut Attempts<10>,
    begun: Instant,
    took: Option<Duration>,
}

impl CountedTransfer {
    /// Counts the start of a snapshot transfer. `attempts` selects the counters in `traffic`: for sent or for received snapshots.
    pub(super) fn begin(
        traffic: &Rc<RefCell<PeerTraffic>>,
        attempts: fn(&mut PeerTraffic) -> &mut Attempts<10>,
    ) -> Self {
        attempts(&mut traffic.borrow_mut()).begin();
        Self { traffic: Rc::clone(traffic), attempts, begun: Instant::now(), took: None }
    }

    /// Counts the snapshot transfer as successful, and records its duration.
    pub(super) fn succeeded(mut self) {
        self.took = Some(self.begun.elapsed());
    }
}

impl Drop for CountedTransfer {
    fn drop(&mut self) {
        (self.attempts)(&mut self.traffic.borrow_mut()).end(self.took);
    }
}

//! Counters of the traffic with each peer.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use urd_base::durations::{Attempts, Histogram, doubling};

/// Upper bounds of the histogram's buckets, as in etcd.
const ROUND_TRIP_BOUNDS: [Duration; 16] = doubling(Duration::from_micros(100));
/// Upper bounds of the histogram's buckets, as in etcd.
const SNAPSHOT_BOUNDS: [Duration; 10] = doubling(Duration::from_millis(100));

/// The traffic with a peer since the start.
#[derive(Debug)]
pub struct Statistics {
    pub sent_bytes: Cell<u64>,
    pub received_bytes: Cell<u64>,
    pub sent_messages: Cell<u64>,
    pub received_messages: Cell<u64>,
    pub sent_appends: Cell<u64>,
    pub received_appends: Cell<u64>,
    /// Raft messages dropped because the queue was full or the connection failed.
    pub dropped_messages: Cell<u64>,
    /// Connections to the peer that ended or could not be made.
    pub failures: Cell<u64>,
    /// Control connections to the peer that ended.
    pub disconnects: Cell<u64>,
    /// Round-trip times of pings.
    pub round_trips: Cell<RoundTrips>,
    /// Round-trip times of pings, in the buckets of the metric.
    pub round_trip_times: Histogram<16>,
    pub snapshots_sent: RefCell<Attempts<10>>,
    pub snapshots_received: RefCell<Attempts<10>>,
}

impl Default for Statistics {
    fn default() -> Self {
        Self {
            sent_bytes: Cell::default(),
            received_bytes: Cell::default(),
            sent_messages: Cell::default(),
            received_messages: Cell::default(),
            sent_appends: Cell::default(),
            received_appends: Cell::default(),
            dropped_messages: Cell::default(),
            failures: Cell::default(),
            disconnects: Cell::default(),
            round_trips: Cell::default(),
            round_trip_times: Histogram::new(&ROUND_TRIP_BOUNDS),
            snapshots_sent: RefCell::new(Attempts::new(&SNAPSHOT_BOUNDS)),
            snapshots_received: RefCell::new(Attempts::new(&SNAPSHOT_BOUNDS)),
        }
    }
}

impl Statistics {
    pub(super) fn record_round_trip(&self, took: Duration) {
        self.round_trips.set(self.round_trips.get().and(took));
        self.round_trip_times.observe(took);
    }
}

pub(super) fn add(counter: &Cell<u64>, more: u64) {
    counter.set(counter.get() + more);
}

/// A snapshot transfer in progress. It counts as failed if it is dropped without
/// [`Transfer::succeeded`].
pub(super) struct Transfer {
    statistics: Rc<Statistics>,
    attempts: fn(&Statistics) -> &RefCell<Attempts<10>>,
    begun: Instant,
    took: Option<Duration>,
}

impl Transfer {
    /// Counts a new transfer. `attempts` selects the direction.
    pub(super) fn begin(
        statistics: &Rc<Statistics>,
        attempts: fn(&Statistics) -> &RefCell<Attempts<10>>,
    ) -> Self {
        attempts(statistics).borrow_mut().begin();
        Self { statistics: Rc::clone(statistics), attempts, begun: Instant::now(), took: None }
    }

    /// Counts the transfer as successful.
    pub(super) fn succeeded(mut self) {
        self.took = Some(self.begun.elapsed());
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        (self.attempts)(&self.statistics).borrow_mut().end(self.took);
    }
}

/// Round-trip times that were measured.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoundTrips {
    pub count: u64,
    pub total: Duration,
    /// The sum of their squares, in square seconds.
    pub squares: f64,
    pub last: Duration,
    pub shortest: Duration,
    pub longest: Duration,
}

impl RoundTrips {
    fn and(self, took: Duration) -> Self {
        let shortest = if self.count == 0 { took } else { self.shortest.min(took) };
        Self {
            count: self.count + 1,
            total: self.total + took,
            squares: self.squares + took.as_secs_f64() * took.as_secs_f64(),
            last: took,
            shortest,
            longest: self.longest.max(took),
        }
    }

    #[must_use]
    pub fn deviation(&self) -> Duration {
        let count = self.count.max(1) as f64;
        let mean = self.total.as_secs_f64() / count;
        let variance = self.squares / count - mean * mean;
        Duration::from_secs_f64(variance.max(0.0).sqrt())
    }
}

//! Counters of the traffic between this member and another one, for the metrics and v2's
//! statistics.

use std::time::Duration;

use crate::durations::{Attempts, Histogram, doubling};
use crate::ids::MemberId;
use crate::link::LinkFailure;

/// Bucket bounds for round-trip times to a peer, as in etcd.
const ROUND_TRIP_BOUNDS: [Duration; 16] = doubling(Duration::from_micros(100));
/// Bucket bounds for the durations of sending and receiving a snapshot, as in etcd.
const SNAPSHOT_BOUNDS: [Duration; 10] = doubling(Duration::from_millis(100));

/// The traffic with a peer since this member's start.
#[derive(Clone, Debug)]
pub struct PeerTraffic {
    pub member: MemberId,
    /// Whether this member and the peer can reach each other now.
    pub is_active: bool,
    /// The time since the peer last answered a ping.
    pub silence: Duration,
    /// Why the last attempt to reach the peer at its address failed. A peer that dials this member
    /// can be active all the same.
    pub dial_error: Option<LinkFailure>,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub sent_appends: u64,
    pub received_appends: u64,
    /// Messages that were not sent because the peer was unreachable or slow.
    pub dropped_messages: u64,
    /// Number of connections to the peer that broke or could not be established.
    pub failures: u64,
    /// How often an established connection to the peer was lost.
    pub disconnects: u64,
    /// Round-trip times to the peer, measured with pings, not with raft's messages.
    pub round_trips: RoundTrips,
    pub round_trip_times: Histogram<16>,
    pub snapshots_sent: Attempts<10>,
    pub snapshots_received: Attempts<10>,
}

impl PeerTraffic {
    pub fn new(member: MemberId) -> Self {
        Self {
            member,
            is_active: false,
            silence: Duration::ZERO,
            dial_error: None,
            sent_bytes: 0,
            received_bytes: 0,
            sent_appends: 0,
            received_appends: 0,
            dropped_messages: 0,
            failures: 0,
            disconnects: 0,
            round_trips: RoundTrips::default(),
            round_trip_times: Histogram::new(&ROUND_TRIP_BOUNDS),
            snapshots_sent: Attempts::new(&SNAPSHOT_BOUNDS),
            snapshots_received: Attempts::new(&SNAPSHOT_BOUNDS),
        }
    }

    pub fn record_round_trip(&mut self, round_trip: Duration) {
        let statistics = &mut self.round_trips;
        statistics.shortest =
            if statistics.count == 0 { round_trip } else { statistics.shortest.min(round_trip) };
        statistics.longest = statistics.longest.max(round_trip);
        statistics.last = round_trip;
        statistics.count += 1;
        statistics.total += round_trip;
        statistics.squares += round_trip.as_secs_f64() * round_trip.as_secs_f64();
        self.round_trip_times.observe(round_trip);
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RoundTrips {
    pub count: u64,
    pub total: Duration,
    /// The sum of the squared times, in square seconds, for the standard deviation.
    pub squares: f64,
    pub last: Duration,
    pub shortest: Duration,
    pub longest: Duration,
}

impl RoundTrips {
    /// The standard deviation of the round-trip times.
    #[must_use]
    pub fn deviation(&self) -> Duration {
        let count = self.count.max(1) as f64;
        let mean = self.total.as_secs_f64() / count;
        // Rounding can make the variance negative.
        let variance = self.squares / count - mean * mean;
        Duration::from_secs_f64(variance.max(0.0).sqrt())
    }
}

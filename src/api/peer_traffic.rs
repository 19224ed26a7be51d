//! Counters of the traffic between this member and another one, for the metrics and v2's statistics.

use std::time::Duration;

use urd_base::durations::{Attempts, Histogram};
use urd_base::ids::MemberId;

/// Since this member's start.
#[derive(Clone, Debug)]
pub struct PeerTraffic {
    /// The other member.
    pub member: MemberId,
    /// Whether both members can reach each other now.
    pub is_active: bool,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub sent_appends: u64,
    pub received_appends: u64,
    /// Messages that were not sent because the member was unreachable or slow.
    pub dropped_messages: u64,
    /// Connections that broke or could not be established.
    pub failures: u64,
    /// Times that an established connection was lost.
    pub disconnects: u64,
    /// Measured with pings, not with raft's messages.
    pub round_trips: RoundTrips,
    pub round_trip_times: Histogram<16>,
    /// Snapshots sent to the member.
    pub snapshots_sent: Attempts<10>,
    /// Snapshots received from the member.
    pub snapshots_received: Attempts<10>,
}

/// Statistics of round trip times.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoundTrips {
    pub count: u64,
    /// Sum of all.
    pub total: Duration,
    /// Standard deviation.
    pub deviation: Duration,
    pub last: Duration,
    pub shortest: Duration,
    pub longest: Duration,
}

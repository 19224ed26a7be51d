//! Counts what was sent to and received from each peer, for `/metrics` and `/v2/stats`.

use urd_base::ids::MemberId;
use urd_store::members::Members;

use crate::api::peer_traffic::{PeerTraffic, RoundTrips};
use crate::peer::Transport;

/// The counters of all peers.
pub fn count(transport: &Transport, members: &Members, own: MemberId) -> Vec<PeerTraffic> {
    let members = members.iter().map(|member| MemberId(member.id));
    let traffic = members.filter(|member| *member != own).filter_map(|member| {
        let counted = transport.statistics(member)?;
        let round_trips = counted.round_trips.get();
        Some(PeerTraffic {
            member,
            is_active: transport.connected_since(member).is_some(),
            sent_bytes: counted.sent_bytes.get(),
            received_bytes: counted.received_bytes.get(),
            sent_appends: counted.sent_appends.get(),
            received_appends: counted.received_appends.get(),
            dropped_messages: counted.dropped_messages.get(),
            failures: counted.failures.get(),
            disconnects: counted.disconnects.get(),
            round_trip_times: counted.round_trip_times.clone(),
            snapshots_sent: counted.snapshots_sent.borrow().clone(),
            snapshots_received: counted.snapshots_received.borrow().clone(),
            round_trips: RoundTrips {
                count: round_trips.count,
                total: round_trips.total,
                deviation: round_trips.deviation(),
                last: round_trips.last,
                shortest: round_trips.shortest,
                longest: round_trips.longest,
            },
        })
    });
    traffic.collect()
}

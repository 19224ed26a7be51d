//! Metrics of the network between members.

use std::sync::Arc;

use arc_swap::ArcSwap;
use urd_base::ids::MemberId;
use urd_member::published::Published;

use super::Metrics;
use super::page::{Labels, Page};
use crate::api::peer_traffic::PeerTraffic;

#[derive(Debug, Default)]
pub(super) struct Peers {
    /// Updated every [`PEER_COUNT_INTERVAL`](urd_base::limits::PEER_COUNT_INTERVAL).
    traffic: ArcSwap<Vec<PeerTraffic>>,
}

impl Metrics {
    /// Replaces the counters of the traffic with other members.
    pub fn peers(&self, traffic: Vec<PeerTraffic>) {
        self.peers.traffic.store(Arc::new(traffic));
    }

    /// Returns the newest counters.
    pub fn peer_traffic(&self) -> Arc<Vec<PeerTraffic>> {
        self.peers.traffic.load_full()
    }
}

/// A metric with a series for each peer: name, help, type, and the label that names the peer.
struct OfPeers(&'static str, &'static str, &'static str, &'static str);

type Number = fn(&PeerTraffic) -> u64;
type Times = fn(&mut Page, &PeerTraffic, &str, Labels<'_>);

const NUMBERS: [(OfPeers, Number); 10] = [
    (
        OfPeers("etcd_network_peer_sent_bytes_total", "Bytes sent to members.", "counter", "To"),
        |peer| peer.sent_bytes,
    ),
    (
        OfPeers(
            "etcd_network_peer_received_bytes_total",
            "Bytes received from members.",
            "counter",
            "From",
        ),
        |peer| peer.received_bytes,
    ),
    (
        OfPeers(
            "etcd_network_peer_sent_failures_total",
            "Failed connections to members.",
            "counter",
            "To",
        ),
        |peer| peer.failures,
    ),
    (
        OfPeers("urd_network_peer_dropped_messages_total", "Messages dropped.", "counter", "To"),
        |peer| peer.dropped_messages,
    ),
    (OfPeers("etcd_network_snapshot_send_success", "Snapshots sent.", "counter", "To"), |peer| {
        peer.snapshots_sent.succeeded.count()
    }),
    (
        OfPeers(
            "etcd_network_snapshot_send_failures",
            "Snapshots that could not be sent.",
            "counter",
            "To",
        ),
        |peer| peer.snapshots_sent.failed,
    ),
    (
        OfPeers(
            "etcd_network_snapshot_send_inflights_total",
            "Snapshots being sent.",
            "gauge",
            "To",
        ),
        |peer| peer.snapshots_sent.under_way,
    ),
    (
        OfPeers("etcd_network_snapshot_receive_success", "Snapshots received.", "counter", "From"),
        |peer| peer.snapshots_received.succeeded.count(),
    ),
    (
        OfPeers(
            "etcd_network_snapshot_receive_failures",
            "Snapshots that could not be received.",
            "counter",
            "From",
        ),
        |peer| peer.snapshots_received.failed,
    ),
    (
        OfPeers(
            "etcd_network_snapshot_receive_inflights_total",
            "Snapshots being received.",
            "gauge",
            "From",
        ),
        |peer| peer.snapshots_received.under_way,
    ),
];

const TIMES: [(OfPeers, Times); 3] = [
    (
        OfPeers(
            "etcd_network_peer_round_trip_time_seconds",
            "Round trips to members, measured several times a second.",
            "histogram",
            "To",
        ),
        |page, peer, name, labels| page.duration_series(&peer.round_trip_times, name, labels),
    ),
    (
        OfPeers(
            "etcd_network_snapshot_send_total_duration_seconds",
            "Durations of sending snapshots.",
            "histogram",
            "To",
        ),
        |page, peer, name, labels| {
            page.duration_series(&peer.snapshots_sent.succeeded, name, labels)
        },
    ),
    (
        OfPeers(
            "etcd_network_snapshot_receive_total_duration_seconds",
            "Durations of receiving snapshots.",
            "histogram",
            "From",
        ),
        |page, peer, name, labels| {
            page.duration_series(&peer.snapshots_received.succeeded, name, labels)
        },
    ),
];

const BETWEEN: [(OfPeers, Number); 2] = [
    (OfPeers("etcd_network_active_peers", "Connected members.", "gauge", "Remote"), |peer| {
        u64::from(peer.is_active)
    }),
    (
        OfPeers(
            "etcd_network_disconnected_peers_total",
            "Times that the connection to a member was lost.",
            "counter",
            "Remote",
        ),
        |peer| peer.disconnects,
    ),
];

impl Peers {
    pub(super) fn show(&self, page: &mut Page, own: MemberId, published: &Published) {
        let name = "etcd_network_known_peers";
        page.head(name, "Members, this one included.", "gauge");
        for member in published.view.members().iter() {
            let member = MemberId(member.id);
            page.series(name, &[("Local", &own), ("Remote", &member)], 1);
        }
        let peers = self.traffic.load();
        if peers.is_empty() {
            return;
        }
        for (OfPeers(name, help, kind, label), value) in NUMBERS {
            page.head(name, help, kind);
            for peer in peers.iter() {
                page.series(name, &[(label, &peer.member)], value(peer));
            }
        }
        for (OfPeers(name, help, kind, label), value) in BETWEEN {
            page.head(name, help, kind);
            for peer in peers.iter() {
                page.series(name, &[("Local", &own), (label, &peer.member)], value(peer));
            }
        }
        for (OfPeers(name, help, kind, label), add_series) in TIMES {
            page.head(name, help, kind);
            for peer in peers.iter() {
                add_series(page, peer, name, &[(label, &peer.member)]);
            }
        }
    }
}

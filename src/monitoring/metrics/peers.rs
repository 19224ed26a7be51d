//! Metrics of the network between members.

use urd_base::durations::Histogram;
use urd_base::ids::MemberId;
use urd_base::traffic::PeerTraffic;
use urd_member::published::Published;

use self::Value::{Number, NumberWithLocalLabel, RoundTripTimes, TransferDurations};
use super::page::MetricsPage;

/// The value of a metric for one peer.
enum Value<'a> {
    Number(u64),
    /// Labelled with this member's id (`Local`) as well as the peer's.
    NumberWithLocalLabel(u64),
    RoundTripTimes(&'a Histogram<16>),
    TransferDurations(&'a Histogram<10>),
}

/// A metric with a series for each peer: name, help, type, the label that names the peer, and the
/// value.
type Metric =
    (&'static str, &'static str, &'static str, &'static str, fn(&PeerTraffic) -> Value<'_>);

#[rustfmt::skip] // Keeps the form of a table.
const PEER_METRICS: [Metric; 15] = [
    ("etcd_network_peer_sent_bytes_total", "Bytes sent to members.", "counter", "To",
        |peer| Number(peer.sent_bytes)),
    ("etcd_network_peer_received_bytes_total", "Bytes received from members.", "counter", "From",
        |peer| Number(peer.received_bytes)),
    ("etcd_network_peer_sent_failures_total", "Failed connections to members.", "counter", "To",
        |peer| Number(peer.failures)),
    ("urd_network_peer_dropped_messages_total", "Messages dropped.", "counter", "To",
        |peer| Number(peer.dropped_messages)),
    ("etcd_network_snapshot_send_success", "Snapshots sent.", "counter", "To",
        |peer| Number(peer.snapshots_sent.succeeded.count())),
    ("etcd_network_snapshot_send_failures", "Snapshots that could not be sent.", "counter", "To",
        |peer| Number(peer.snapshots_sent.failed)),
    ("etcd_network_snapshot_send_inflights_total", "Snapshots being sent.", "gauge", "To",
        |peer| Number(peer.snapshots_sent.under_way)),
    ("etcd_network_snapshot_receive_success", "Snapshots received.", "counter", "From",
        |peer| Number(peer.snapshots_received.succeeded.count())),
    ("etcd_network_snapshot_receive_failures", "Snapshots that could not be received.", "counter", "From",
        |peer| Number(peer.snapshots_received.failed)),
    ("etcd_network_snapshot_receive_inflights_total", "Snapshots being received.", "gauge", "From",
        |peer| Number(peer.snapshots_received.under_way)),
    ("etcd_network_active_peers", "Connected members.", "gauge", "Remote",
        |peer| NumberWithLocalLabel(peer.is_active.into())),
    ("etcd_network_disconnected_peers_total", "Times that the connection to a member was lost.", "counter", "Remote",
        |peer| NumberWithLocalLabel(peer.disconnects)),
    ("etcd_network_peer_round_trip_time_seconds", "Round-trip time to other members, measured several times per second.", "histogram", "To",
        |peer| RoundTripTimes(&peer.round_trip_times)),
    ("etcd_network_snapshot_send_total_duration_seconds", "Durations of sending snapshots.", "histogram", "To",
        |peer| TransferDurations(&peer.snapshots_sent.succeeded)),
    ("etcd_network_snapshot_receive_total_duration_seconds", "Durations of receiving snapshots.", "histogram", "From",
        |peer| TransferDurations(&peer.snapshots_received.succeeded)),
];

pub(super) fn render(
    page: &mut MetricsPage,
    peers: &[PeerTraffic],
    own_id: MemberId,
    published: &Published,
) {
    page.begin_metric("etcd_network_known_peers", "Known members, including this one.", "gauge");
    for member in published.view.members().iter() {
        page.series(&[("Local", &own_id), ("Remote", &MemberId(member.id))], 1);
    }
    if peers.is_empty() {
        return;
    }
    for (name, help, kind, peer_label, value_of) in PEER_METRICS {
        page.begin_metric(name, help, kind);
        for peer in peers {
            let member = &peer.member;
            match value_of(peer) {
                Number(number) => page.series(&[(peer_label, member)], number),
                NumberWithLocalLabel(number) => {
                    page.series(&[("Local", &own_id), (peer_label, member)], number)
                }
                RoundTripTimes(times) => page.histogram_series(times, &[(peer_label, member)]),
                TransferDurations(times) => page.histogram_series(times, &[(peer_label, member)]),
            }
        }
    }
}

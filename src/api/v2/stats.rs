//! `/v2/stats`: statistics of this member, its store and the leader's followers.
//!
//! The fields are etcd's. "Appends" are raft's append messages. A follower's latency is measured by
//! pings: a success is a round trip, a failure is a connection that broke or could not be
//! established. In etcd most of these numbers are zero, since it counts only some appends.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use urd_base::go::GoDuration;
use urd_base::rfc3339::Rfc3339Time;
use urd_base::traffic::RoundTrips;
use urd_rpc::responses;
use urd_store::v2::Counts;

use super::json;
use crate::node::{HostUpkeep, LeaderAccess, MaintenanceAccess, StateAccess};

pub(super) fn self_stats<N: LeaderAccess + MaintenanceAccess>(node: &N) -> Response<Bytes> {
    let published = node.published();
    let own_id = node.state().identity.member;
    let name = published.view.members().get(own_id).map_or("", |member| &member.name);
    let state = if published.leader == Some(own_id) { "StateLeader" } else { "StateFollower" };
    let leader = node.known_leader();
    let now = node.unix_nanoseconds();
    let leader_since = leader.map_or(now, |leader| leader.since);
    let leader_uptime =
        Duration::from_nanos(u64::try_from(now.saturating_sub(leader_since)).unwrap_or(0));
    let traffic = node.upkeep().peer_traffic();
    let received: u64 = traffic.iter().map(|peer| peer.received_appends).sum();
    let sent: u64 = traffic.iter().map(|peer| peer.sent_appends).sum();
    let text = format!(
        "{{\"name\":{},\"id\":\"{own_id}\",\"state\":\"{state}\",\"startTime\":\"{}\",\"leaderInfo\":{{\"leader\":\"{}\",\
         \"uptime\":\"{}\",\"startTime\":\"{}\"}},\"recvAppendRequestCnt\":{received},\"sendAppendRequestCnt\":{sent}}}",
        json::quoted(name),
        Rfc3339Time(node.state().started),
        leader.map_or(String::new(), |leader| leader.id.to_string()),
        GoDuration(leader_uptime),
        Rfc3339Time(leader_since),
    );
    responses::json(StatusCode::OK, text)
}

pub(super) fn store_stats<N: StateAccess>(node: &N) -> Response<Bytes> {
    let tally = &node.state().v2_tally;
    let gets = tally.gets.load(Relaxed);
    let gets_failed = tally.gets_failed.load(Relaxed);
    let write_counts = node.published().view.v2_statistics();
    responses::json(
        StatusCode::OK,
        store_stats_json(gets, gets_failed, write_counts, tally.waiters.load(Relaxed)),
    )
}

/// The fields are in etcd's order.
fn store_stats_json(gets: u64, gets_failed: u64, mut counts: Counts, watchers: u64) -> String {
    let writes = counts.by_name().map(|(name, count)| format!("\"{name}\":{count},")).concat();
    format!("{{\"getsSuccess\":{gets},\"getsFail\":{gets_failed},{writes}\"watchers\":{watchers}}}")
}

pub(super) fn leader_stats<N: MaintenanceAccess>(node: &N) -> Response<Bytes> {
    let published = node.published();
    let own_id = node.state().identity.member;
    if published.leader != Some(own_id) {
        return responses::json(StatusCode::FORBIDDEN, json::message("not current leader"));
    }
    let traffic = node.upkeep().peer_traffic();
    let followers = published.view.members().iter().filter(|member| member.id != own_id.0);
    let followers: Vec<String> = followers
        .map(|member| {
            let traffic = traffic.iter().find(|peer| peer.member.0 == member.id);
            let (round_trips, failures) =
                traffic.map_or_else(Default::default, |peer| (peer.round_trips, peer.failures));
            format!("\"{:x}\":{}", member.id, follower_json(&round_trips, failures))
        })
        .collect();
    let text = format!("{{\"leader\":\"{own_id}\",\"followers\":{{{}}}}}", followers.join(","));
    responses::json(StatusCode::OK, text)
}

/// The statistics of one follower as JSON: its ping times in milliseconds, and its failed
/// connections.
fn follower_json(round_trips: &RoundTrips, failures: u64) -> String {
    let milliseconds = |time: Duration| time.as_secs_f64() * 1000.0;
    let average = milliseconds(round_trips.total) / round_trips.count.max(1) as f64;
    format!(
        "{{\"latency\":{{\"current\":{},\"average\":{average},\"standardDeviation\":{},\"minimum\":{},\"maximum\":{}}},\
         \"counts\":{{\"fail\":{failures},\"success\":{}}}}}",
        milliseconds(round_trips.last),
        milliseconds(round_trips.deviation()),
        milliseconds(round_trips.shortest),
        milliseconds(round_trips.longest),
        round_trips.count,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_followers() {
        let trips = RoundTrips {
            count: 4,
            total: Duration::from_micros(2_000),
            squares: 1.25e-6,
            last: Duration::from_micros(750),
            shortest: Duration::from_micros(125),
            longest: Duration::from_millis(1),
        };
        assert_eq!(
            follower_json(&trips, 3),
            "{\"latency\":{\"current\":0.75,\"average\":0.5,\"standardDeviation\":0.25,\
             \"minimum\":0.125,\"maximum\":1},\"counts\":{\"fail\":3,\"success\":4}}"
        );
        assert!(follower_json(&RoundTrips::default(), 0).contains("\"average\":0,"));
    }

    #[test]
    fn prints_counts_in_etcds_order() {
        assert_eq!(
            store_stats_json(1, 5, Counts::default(), 2),
            "{\"getsSuccess\":1,\"getsFail\":5,\"setsSuccess\":0,\"setsFail\":0,\"deleteSuccess\":0,\
             \"deleteFail\":0,\"updateSuccess\":0,\"updateFail\":0,\"createSuccess\":0,\
             \"createFail\":0,\"compareAndSwapSuccess\":0,\"compareAndSwapFail\":0,\
             \"compareAndDeleteSuccess\":0,\"compareAndDeleteFail\":0,\"expireCount\":0,\
             \"watchers\":2}"
        );
    }
}

//! `/v2/stats`: statistics of this member, its store and the leader's followers.
//!
//! The fields are etcd's. "Appends" are raft's append messages. A follower's latency is measured by pings: a success is a
//! round trip, a failure is a connection that broke or could not be established. In etcd most of these numbers are zero,
//! since it counts only some appends.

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
use crate::node::{LeaderAccess, StateAccess, Upkeep};

/// Answers `/v2/stats/self`: this member's raft state, its leader, and its counts of appends.
pub(super) fn own<N: LeaderAccess + Upkeep>(node: &N) -> Response<Bytes> {
    let published = node.published();
    let own = node.state().identity.member;
    let name = published.view.members().get(own).map_or("", |member| &member.name);
    let state = if published.leader == Some(own) { "StateLeader" } else { "StateFollower" };
    let leader = node.leader_since();
    let now = node.unix_nanoseconds();
    let uptime = leader.map_or(0, |(_, since)| now.saturating_sub(since));
    let uptime = Duration::from_nanos(u64::try_from(uptime).unwrap_or(0));
    let traffic = node.upkeep().peer_traffic();
    let received: u64 = traffic.iter().map(|peer| peer.received_appends).sum();
    let sent: u64 = traffic.iter().map(|peer| peer.sent_appends).sum();
    let text = format!(
        "{{\"name\":{},\"id\":\"{own}\",\"state\":\"{state}\",\"startTime\":\"{}\",\"leaderInfo\":{{\"leader\":\"{}\",\
         \"uptime\":\"{}\",\"startTime\":\"{}\"}},\"recvAppendRequestCnt\":{received},\"sendAppendRequestCnt\":{sent}}}",
        json::quoted(name),
        Rfc3339Time(node.state().started),
        leader.map_or(String::new(), |(id, _)| id.to_string()),
        GoDuration(uptime),
        Rfc3339Time(leader.map_or(now, |(_, since)| since)),
    );
    responses::json(StatusCode::OK, text)
}

/// Answers `/v2/stats/store`: the counts of v2 operations and watchers.
pub(super) fn store<N: StateAccess>(node: &N) -> Response<Bytes> {
    let tally = &node.state().v2_tally;
    let gets = tally.gets.load(Relaxed);
    let gets_failed = tally.gets_failed.load(Relaxed);
    let counts = node.published().view.v2_statistics();
    responses::json(StatusCode::OK, counted(gets, gets_failed, counts, tally.waiters.load(Relaxed)))
}

fn counted(gets: u64, gets_failed: u64, mut counts: Counts, watchers: u64) -> String {
    let writes = counts.by_name().map(|(name, count)| format!("\"{name}\":{count},")).concat();
    format!("{{\"getsSuccess\":{gets},\"getsFail\":{gets_failed},{writes}\"watchers\":{watchers}}}")
}

/// `/v2/stats/leader`: the followers, as the leader sees them.
pub(super) fn leader<N: Upkeep>(node: &N) -> Response<Bytes> {
    let published = node.published();
    let own = node.state().identity.member;
    if published.leader != Some(own) {
        return responses::json(StatusCode::FORBIDDEN, json::message("not current leader"));
    }
    let traffic = node.upkeep().peer_traffic();
    let others = published.view.members().iter().filter(|member| member.id != own.0);
    let others: Vec<String> = others
        .map(|member| {
            let traffic = traffic.iter().find(|peer| peer.member.0 == member.id);
            let (trips, failures) =
                traffic.map_or_else(Default::default, |peer| (peer.round_trips, peer.failures));
            format!("\"{:x}\":{}", member.id, follower(&trips, failures))
        })
        .collect();
    let text = format!("{{\"leader\":\"{own}\",\"followers\":{{{}}}}}", others.join(","));
    responses::json(StatusCode::OK, text)
}

/// The statistics of one follower as JSON. Times are in milliseconds.
fn follower(trips: &RoundTrips, failures: u64) -> String {
    let milliseconds = |time: Duration| time.as_secs_f64() * 1000.0;
    let average = milliseconds(trips.total) / trips.count.max(1) as f64;
    format!(
        "{{\"latency\":{{\"current\":{},\"average\":{average},\"standardDeviation\":{},\"minimum\":{},\"maximum\":{}}},\
         \"counts\":{{\"fail\":{failures},\"success\":{}}}}}",
        milliseconds(trips.last),
        milliseconds(trips.deviation()),
        milliseconds(trips.shortest),
        milliseconds(trips.longest),
        trips.count,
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
            follower(&trips, 3),
            "{\"latency\":{\"current\":0.75,\"average\":0.5,\"standardDeviation\":0.25,\
             \"minimum\":0.125,\"maximum\":1},\"counts\":{\"fail\":3,\"success\":4}}"
        );
        assert!(follower(&RoundTrips::default(), 0).contains("\"average\":0,"));
    }

    #[test]
    fn prints_counts_in_etcds_order() {
        assert_eq!(
            counted(1, 5, Counts::default(), 2),
            "{\"getsSuccess\":1,\"getsFail\":5,\"setsSuccess\":0,\"setsFail\":0,\"deleteSuccess\":0,\
             \"deleteFail\":0,\"updateSuccess\":0,\"updateFail\":0,\"createSuccess\":0,\
             \"createFail\":0,\"compareAndSwapSuccess\":0,\"compareAndSwapFail\":0,\
             \"compareAndDeleteSuccess\":0,\"compareAndDeleteFail\":0,\"expireCount\":0,\
             \"watchers\":2}"
        );
    }
}

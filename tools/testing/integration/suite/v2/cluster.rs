//! Data and index of the v2 API after crashes, elections and snapshots, and expiry on all members.

use std::time::Duration;

use super::pair::{ANSWER_TIMEOUT, PairRequest, index, index_at, set};
use crate::harness::http::{self, Answer, RawRequest};
use crate::harness::{
    Cluster, FEW_ENTRIES, Launch, MANY_PUTS, Program, STEADY_LEADER, assert_logged, try_wait_for,
    wait_for, wait_until,
};

const FLAGS: &[&str] = &["--enable-v2=true"];

/// The data of a member, in a form that does not depend on the time.
fn state(endpoint: &str) -> (u64, String) {
    let answer = PairRequest::new("GET", "/v2/keys?recursive=true&sorted=true").send(endpoint);
    assert_eq!(answer.status, 200, "{answer:?}");
    (index(&answer), answer.body)
}

fn until_equal(cluster: &Cluster) -> (u64, String) {
    let endpoints = cluster.endpoints();
    wait_for("all members to have the same", ANSWER_TIMEOUT, || {
        let states: Vec<_> = endpoints.iter().map(|endpoint| state(endpoint)).collect();
        let first = states.first()?.clone();
        if states.iter().all(|state| *state == first) { Some(first) } else { None }
    })
}

/// Acknowledged writes must exist after `kill -9`, at their index.
#[test]
fn acknowledged_writes_survive_kills() {
    let mut server = Launch::new(Program::Subject).argument(FLAGS[0]).start();
    let mut last = 0;
    for round in 0..3 {
        let endpoint = server.endpoint();
        for nth in 0..100 {
            let now = index(&set(&endpoint, &format!("/k/{nth}"), &format!("{round}")));
            assert!(now > last, "{now} after {last}");
            last = now;
        }
        PairRequest::new("POST", "/v2/keys/queue").form("value=job").send(&endpoint);
        last += 1;
        let before = state(&endpoint);
        assert_eq!(before.0, last);
        server.kill();
        server.restart();
        // etcd makes writes when it starts.
        let (index, body) = state(&server.endpoint());
        assert!(index >= last, "round {round}: {index} after {last}");
        assert_eq!(body, before.1, "round {round}");
    }
}

/// A write that may fail while there is no leader.
fn try_set(endpoint: &str, key: &str, value: &str) -> Option<Answer> {
    let body = format!("value={value}");
    let request = RawRequest {
        method: "PUT",
        path: &format!("/v2/keys{key}"),
        headers: &[super::pair::FORM],
        body: body.as_bytes(),
    };
    let answer = http::exchange(endpoint, Duration::from_secs(10), &request).ok()?;
    match answer.status {
        200 | 201 => Some(answer),
        _ => None,
    }
}

/// After the leader's death the others have all data, and the index continues.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_failovers() {
    let mut cluster = Cluster::start(Program::Subject, 3, FLAGS);
    let mut last = 0;
    for round in 0..2 {
        let leader = cluster.wait_for_leader().await;
        let endpoint = cluster.endpoint(&leader);
        for nth in 0..50 {
            let now = index(&set(&endpoint, &format!("/{round}/{nth}"), "x"));
            assert!(now > last, "{now} after {last}");
            last = now;
        }
        cluster.kill(&leader);
        let next = cluster.wait_for_leader_but(&leader).await;
        let endpoint = cluster.endpoint(&next);
        let answer = try_wait_for(ANSWER_TIMEOUT, || try_set(&endpoint, "/after", "x"));
        let now = index(&answer.expect("the others go on"));
        assert!(now > last, "{now} after {last}");
        last = now;
        for nth in 0..50 {
            let key = format!("/v2/keys/{round}/{nth}?quorum=true");
            assert_eq!(PairRequest::new("GET", key).send(&endpoint).status, 200);
        }
        cluster.restart(&leader);
    }
    let (index, _) = until_equal(&cluster);
    assert!(index >= last);
}

/// A follower forwards writes, and its own reads include them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_serves_reads_and_writes() {
    let cluster = Cluster::start(Program::Subject, 3, FLAGS);
    let endpoints = cluster.endpoints();
    for (nth, endpoint) in endpoints.iter().enumerate() {
        let key = format!("/by/{nth}");
        set(endpoint, &key, "x");
        assert_eq!(PairRequest::new("GET", format!("/v2/keys{key}")).send(endpoint).status, 200);
        // A read with `quorum` at another member includes the write too.
        for other in &endpoints {
            let read = PairRequest::new("GET", format!("/v2/keys{key}?quorum=true")).send(other);
            assert_eq!(read.status, 200, "{read:?}");
        }
    }
    // A long poll at one member gets a write through another.
    let path =
        format!("/v2/keys/by?wait=true&recursive=true&waitIndex={}", index_at(&endpoints[0]) + 1);
    let mut poll = http::Poll::open(&endpoints[0], &path, ANSWER_TIMEOUT).expect("open");
    set(&endpoints[1], "/by/wire", "x");
    let event = poll.next().expect("an event").expect("one event");
    assert!(event.contains("\"key\":\"/by/wire\""), "{event}");
    until_equal(&cluster);
}

/// The leader counts sent appends and measures its followers. A follower counts received appends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_count_their_traffic() {
    if crate::harness::only_urd("etcd counts what it sends by its slower way only") {
        return;
    }
    let cluster = Cluster::start(Program::Subject, 3, &[FLAGS[0], STEADY_LEADER]);
    let leader = cluster.endpoint(&cluster.wait_for_leader().await);
    let follower = cluster.endpoint(&cluster.follower().await);
    (0..10).for_each(|nth| drop(set(&leader, &format!("/{nth}"), "x")));
    let ask = |endpoint: &str, what: &str| -> serde_json::Value {
        let statistics = PairRequest::new("GET", format!("/v2/stats/{what}")).send(endpoint).body;
        serde_json::from_str(&statistics).expect("JSON")
    };
    // The numbers are updated at intervals.
    wait_until("appends and round trips", ANSWER_TIMEOUT, || {
        let sent = ask(&leader, "self")["sendAppendRequestCnt"].as_u64().unwrap_or(0);
        let received = ask(&follower, "self")["recvAppendRequestCnt"].as_u64().unwrap_or(0);
        let statistics = ask(&leader, "leader");
        let Some(followers) = statistics["followers"].as_object() else { return false };
        let times = |name: &str| -> Vec<f64> {
            let latency = followers.values().map(|follower| &follower["latency"][name]);
            latency.filter_map(serde_json::Value::as_f64).collect()
        };
        let in_order = times("minimum").iter().zip(times("maximum")).all(|(min, max)| *min <= max);
        let are_told = followers.len() == 2
            && followers.values().all(|follower| follower["counts"]["success"].as_u64() > Some(0))
            && times("current").iter().chain(&times("average")).all(|time| *time > 0.0);
        sent >= 20 && received >= 10 && are_told && in_order
    });
}

/// Nodes expire on all members, directories with their content.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_expire_on_all_members() {
    let cluster = Cluster::start(Program::Subject, 3, FLAGS);
    let follower = cluster.endpoint(&cluster.follower().await);
    set(&follower, "/stays", "x");
    for nth in 0..20 {
        set(&follower, &format!("/dir/{nth}"), "x");
        let key = format!("/v2/keys/brief/{nth}");
        let begun = index(&PairRequest::new("PUT", key).form("value=x&ttl=1").send(&follower));
        assert!(begun > 0);
    }
    // Only now: after its expiry, the next key would create the directory again, without a TTL.
    let dir = PairRequest::new("PUT", "/v2/keys/dir").form("dir=true&ttl=2&prevExist=true");
    assert_eq!(dir.send(&follower).status, 200);
    let (expired, body) = wait_for("all to expire on all members", ANSWER_TIMEOUT, || {
        let (index, body) = until_equal(&cluster);
        let is_over = !body.contains("\"/dir") && !body.contains("\"/brief/");
        if is_over { Some((index, body)) } else { None }
    });
    assert!(body.contains("\"/stays\""), "{body}");
    // All members have the same events.
    let events = cluster.endpoints().into_iter().map(|endpoint| {
        let path = format!("/v2/keys/?wait=true&recursive=true&waitIndex={expired}");
        let mut poll = http::Poll::open(&endpoint, &path, ANSWER_TIMEOUT).expect("open");
        poll.next().expect("an event").expect("one event")
    });
    let events: Vec<String> = events.collect();
    assert!(events[0].contains("\"action\":\"expire\""), "{events:?}");
    assert!(events.iter().all(|event| *event == events[0]), "{events:?}");
}

/// A member that gets a snapshot must have the data, index and history of the v2 API.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_for_a_member_includes_v2() {
    if crate::harness::only_urd("it says so in its log") {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &[FLAGS, &[FEW_ENTRIES]].concat());
    let follower = cluster.follower().await;
    let leader = cluster.wait_for_leader().await;
    set(&cluster.endpoint(&follower), "/before", "x");
    cluster.kill(&follower);
    let endpoint = cluster.endpoint(&leader);
    let value = "v".repeat(32 * 1024);
    for nth in 0..MANY_PUTS {
        set(&endpoint, &format!("/large/{}", nth % 10), &value);
    }
    let happened = index(&set(&endpoint, "/last", "x"));
    cluster.restart(&follower);
    let (index, _) = until_equal(&cluster);
    assert_eq!(index, happened);
    assert_logged("installed a snapshot", || cluster.log(&follower));
    let path = format!("/v2/keys/last?wait=true&waitIndex={happened}");
    let endpoint = cluster.endpoint(&follower);
    let mut poll = http::Poll::open(&endpoint, &path, ANSWER_TIMEOUT).expect("open");
    let event = poll.next().expect("an event").expect("one event");
    assert!(event.contains("\"key\":\"/last\""), "{event}");
}

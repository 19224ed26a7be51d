//! Calls that share a key because they have the same lease, and writes of calls that have ended.
//! The simulator tries many more orders.

use super::*;
use crate::harness::{Cluster, in_network};

const PROCLAIM: &str = "/v3electionpb.Election/Proclaim";

async fn read(client: &mut Client, key: &str) -> Option<urd_proto::mvccpb::KeyValue> {
    client.range(crate::harness::get_request(key)).await.expect("get").kvs.pop()
}

async fn wait_for_version(client: &mut Client, key: &str, version: i64) {
    let wait = async {
        while read(client, key).await.is_none_or(|kv| kv.version != version) {
            tokio::time::sleep(PAUSE).await;
        }
    };
    timeout(PATIENCE, wait).await.unwrap_or_else(|_| panic!("{key} has no version {version}"));
}

/// Waits until a member has ended `count` calls of `method`, which includes their cleanup.
async fn wait_for_handled(endpoint: &str, method: &str, count: f64) {
    let label = format!("grpc_method=\"{method}\"");
    let handled = || {
        let page = crate::harness::http::get(endpoint, "/metrics").expect("the metrics").body;
        let lines = page.lines().filter(|line| line.starts_with("grpc_server_handled_total"));
        let counts =
            lines.filter(|line| line.contains(&label)).filter_map(|line| line.rsplit(' ').next());
        counts.map(|count| count.parse::<f64>().expect("a number")).sum::<f64>()
    };
    let wait = async {
        while handled() < count {
            tokio::time::sleep(PAUSE).await;
        }
    };
    timeout(PATIENCE, wait).await.unwrap_or_else(|_| panic!("{method} does not end"));
}

#[tokio::test]
async fn a_repeated_call_keeps_its_place_when_the_first_is_cancelled() {
    if only_urd("in etcd, the first call deletes the key of both") {
        return;
    }
    let (server, mut client) = start().await;
    let _: LockResponse = client.call(LOCK, lock("a", 0x11)).await.expect("lock");
    let first = begin::<LockResponse>(&client, LOCK, lock("a", 0x22));
    wait_for_version(&mut client, "a/22", 1).await;
    let last = begin::<LockResponse>(&client, LOCK, lock("a", 0x33));
    wait_for_version(&mut client, "a/33", 1).await;
    let second = begin::<LockResponse>(&client, LOCK, lock("a", 0x22));
    wait_for_version(&mut client, "a/22", 2).await;
    first.abort();
    wait_for_handled(&server.endpoint(), "Lock", 2.0).await;

    // The repeated call of the last client leaves the queue, although it has not created the key.
    let repeated = begin::<LockResponse>(&client, LOCK, lock("a", 0x33));
    wait_for_version(&mut client, "a/33", 2).await;
    last.abort();
    repeated.abort();
    wait_for_queue(&mut client, "a", &["a/11", "a/22"]).await;

    unlock(&mut client, "a/11").await;
    assert_eq!(end(second).await.expect("lock").key, "a/22");
    let held = read(&mut client, "a/22").await.expect("the holder's key");
    assert_eq!((held.create_revision, held.version), (3, 2));
}

#[tokio::test]
async fn only_a_repeated_call_rewrites_the_key() {
    if only_urd("etcd never rewrites it") {
        return;
    }
    let (_server, mut client) = start().await;
    let campaign = |lease| election::CampaignRequest { name: "e".into(), lease, value: "v".into() };
    let _: election::CampaignResponse = client.call(CAMPAIGN, campaign(0x11)).await.expect("win");
    let waiting = begin::<election::CampaignResponse>(&client, CAMPAIGN, campaign(0x22));
    wait_for_version(&mut client, "e/22", 1).await;
    unlock(&mut client, "e/11").await;
    let leader = end(waiting).await.expect("campaign").leader;
    assert_eq!(read(&mut client, "e/22").await.expect("the key").version, 1);
    for version in [2, 3] {
        let again: election::CampaignResponse =
            client.call(CAMPAIGN, campaign(0x22)).await.expect("campaign");
        assert_eq!(again.leader, leader);
        let kv = read(&mut client, "e/22").await.expect("the key");
        assert_eq!((kv.version, kv.lease, &kv.value[..]), (version, 0x22, &b"v"[..]));
    }
}

#[tokio::test]
async fn concurrent_proclamations_all_succeed() {
    let (_server, mut client) = start().await;
    let campaign = election::CampaignRequest { name: "e".into(), lease: 0x11, value: "v".into() };
    let won: election::CampaignResponse = client.call(CAMPAIGN, campaign).await.expect("campaign");
    let request = election::ProclaimRequest { leader: won.leader, value: "w".into() };
    let proclaim = |_| begin::<election::ProclaimResponse>(&client, PROCLAIM, request.clone());
    for call in (0..8).map(proclaim).collect::<Vec<_>>() {
        end(call).await.expect("proclaim");
    }
    assert_eq!(read(&mut client, "e/11").await.expect("the key").version, 9);
}

#[tokio::test]
async fn an_unlock_removes_a_key_that_is_written_meanwhile() {
    let (_server, mut client) = start().await;
    let _: LockResponse = client.call(LOCK, lock("a", 0x11)).await.expect("lock");
    let touch = pb::PutRequest { key: "a/11".into(), ignore_lease: true, ..Default::default() };
    let mut writer = client.clone();
    let writing = tokio::spawn(async move {
        for _ in 0..200 {
            if writer.put(touch.clone()).await.is_err() {
                return;
            }
        }
    });
    unlock(&mut client, "a/11").await;
    assert_eq!(read(&mut client, "a/11").await, None);
    writing.await.expect("the writer ends");
}

/// Starts a call, and returns once the member at `endpoint` has received it.
async fn begin_at(
    endpoint: &str,
    path: &'static str,
    request: impl Message + 'static,
) -> JoinHandle<Result<(), Status>> {
    let method = path.rsplit('/').next().expect("a method");
    let label = format!("grpc_method=\"{method}\"");
    let started = || {
        let page = crate::harness::http::get(endpoint, "/metrics").expect("the metrics").body;
        let mut lines = page.lines().filter(|line| line.starts_with("grpc_server_started_total"));
        lines.find(|line| line.contains(&label)).map(str::to_owned)
    };
    let before = started();
    let call = begin(&Client::connect(endpoint).await, path, request);
    wait_until("the start of a call", PATIENCE, || started() != before);
    call
}

/// Each name has one kind of call that ends at the isolated member, while its client goes on at
/// another one.
async fn end_calls_at_an_isolated_member(cluster: &Cluster) {
    let cut_off = cluster.follower().await;
    let endpoint = cluster.endpoint(&cut_off);
    let mut client = cluster.client(&cluster.wait_for_leader().await).await;
    for id in [0x11, 0x22] {
        client.lease_grant(pb::LeaseGrantRequest { id, ttl: 600 }).await.expect("grant");
    }
    for name in ["retried", "abandoned", "unlocked"] {
        let _: LockResponse = client.call(LOCK, lock(name, 0x11)).await.expect("lock");
    }
    let campaign = election::CampaignRequest { name: "e".into(), lease: 0x11, value: "v".into() };
    let won: election::CampaignResponse = client.call(CAMPAIGN, campaign).await.expect("campaign");
    let proclaim = |value: &'static str| election::ProclaimRequest {
        leader: won.leader.clone(),
        value: value.into(),
    };
    let mut calls = Vec::new();
    for name in ["retried", "abandoned"] {
        calls.push(begin_at(&endpoint, LOCK, lock(name, 0x22)).await);
    }
    // Both wait once they watch their predecessors.
    let watchers = || metric(&endpoint, "etcd_debugging_mvcc_watcher_total");
    wait_until("two waiting calls", PATIENCE, || watchers() == 2.0);

    cluster.network().isolate(cluster.place(&cut_off));
    calls.push(begin_at(&endpoint, LOCK, lock("free", 0x22)).await);
    calls.push(begin_at(&endpoint, UNLOCK, UnlockRequest { key: "unlocked/11".into() }).await);
    calls.push(begin_at(&endpoint, PROCLAIM, proclaim("old")).await);
    calls.iter().for_each(JoinHandle::abort);
    wait_until("two cancelled calls", PATIENCE, || watchers() == 0.0);
    for key in ["retried/11", "abandoned/11", "unlocked/11"] {
        unlock(&mut client, key).await;
    }
    for (name, lease) in [("retried", 0x22), ("unlocked", 0x11)] {
        let _: LockResponse = client.call(LOCK, lock(name, lease)).await.expect("lock");
    }
    let _: election::ProclaimResponse = client.call(PROCLAIM, proclaim("new")).await.expect("new");

    cluster.network().heal();
    wait_for_queue(&mut client, "abandoned", &[]).await;
    // This write follows all that the member has held.
    let mut returned = cluster.client(&cut_off).await;
    let wait = async {
        while returned.put(crate::harness::put_request("last", b"")).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    };
    timeout(PATIENCE, wait).await.expect("the member serves again");
    assert!(read(&mut client, "retried/22").await.is_some(), "a late cleanup has taken the lock");
    assert!(read(&mut client, "unlocked/11").await.is_some(), "a late unlock has taken the lock");
    assert_eq!(queue(&mut client, "free").await, []);
    assert_eq!(read(&mut client, "e/11").await.expect("the leader's key").value, "new");
}

#[test]
#[ignore = "needs root, ip and nft"]
fn calls_that_end_at_an_isolated_member_do_not_undo_later_ones() {
    if only_urd("etcd's cleanup deletes the holder's key") {
        return;
    }
    let test =
        concat!(module_path!(), "::calls_that_end_at_an_isolated_member_do_not_undo_later_ones");
    in_network(test, 3, |network| {
        let cluster = Cluster::start_in_network(Program::Subject, network, &[]);
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        runtime.expect("a runtime").block_on(end_calls_at_an_isolated_member(&cluster));
    });
}

//! Starts that must fail, and starts with `--force-new-cluster`.

use std::time::{Duration, Instant};

use tonic::{Code, Request};
use urd_proto::etcdserverpb as pb;

use crate::harness::{Cluster, Program, SETTLE_TIMEOUT, get_request, put_request, wait_until};

#[tokio::test]
async fn a_member_without_its_directory_does_not_start_again() {
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let follower = cluster.follower().await;
    cluster.kill(&follower);
    std::fs::remove_dir_all(cluster.data(&follower)).expect("remove a directory of ours");
    cluster.launch(&follower);
    cluster.wait_exit(&follower);
    let log = cluster.log(&follower);
    assert!(log.contains("has already been bootstrapped"), "{log}");
}

#[tokio::test]
async fn a_member_of_another_cluster_is_refused_and_both_members_log_it() {
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let leader = cluster.wait_for_leader().await;
    let follower = cluster.other_than(&leader);
    cluster.kill(&follower);
    // A member of another cluster with the same addresses.
    std::fs::remove_dir_all(cluster.data(&follower)).expect("remove a directory of ours");
    cluster.launch_with(&follower, &["--initial-cluster-token=another"]);
    wait_until("both to refuse", SETTLE_TIMEOUT, || {
        let one = cluster.log(&leader);
        let other = cluster.log(&follower);
        let has_refusal = |log: &str| {
            log.contains("refused a connection: this is a member of cluster")
                || log.contains("is refusing connections from this member")
        };
        has_refusal(&one) && has_refusal(&other)
    });
}

#[tokio::test]
async fn joining_needs_an_existing_cluster() {
    let mut cluster = Cluster::start(Program::Subject, 1, &[]);
    let name = cluster.names()[0].clone();
    // It was not added.
    let other = cluster.make_stranger(&name);
    cluster.launch(&other);
    cluster.wait_exit(&other);
    let log = cluster.log(&other);
    assert!(log.contains("member count is unequal"), "{log}");
    // No member runs.
    cluster.kill(&name);
    cluster.launch(&other);
    cluster.wait_exit(&other);
    let log = cluster.log(&other);
    assert!(log.contains("could not retrieve cluster information"), "{log}");
}

#[tokio::test]
async fn requests_without_a_majority_get_an_error() {
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let left = cluster.wait_for_leader().await;
    let mut client = cluster.client(&left).await;
    client.put(put_request("key", b"value")).await.expect("put");
    for name in cluster.names().into_iter().filter(|name| *name != left) {
        cluster.kill(&name);
    }
    wait_until("the leader to step down", SETTLE_TIMEOUT, || {
        cluster.log(&left).contains("there is no leader")
    });
    // A request that requires a leader fails at once.
    let mut request = Request::new(get_request("key"));
    request.metadata_mut().insert("hasleader", "true".parse().expect("a value"));
    let begin = Instant::now();
    let path = "/etcdserverpb.KV/Range";
    let refused = client.send::<_, pb::RangeResponse>(path, request).await.expect_err("no leader");
    assert_eq!((refused.code(), refused.message()), (Code::Unavailable, "etcdserver: no leader"));
    // Adding a member fails at once too, as only a leader can check whether it is allowed.
    let request = pb::MemberAddRequest {
        peer_urls: vec!["http://127.0.0.1:1".to_owned()],
        ..Default::default()
    };
    let path = "/etcdserverpb.Cluster/MemberAdd";
    let refused = client.call::<_, pb::MemberAddResponse>(path, request).await.expect_err("no");
    let unhealthy = (Code::Unavailable, "etcdserver: unhealthy cluster");
    assert_eq!((refused.code(), refused.message()), unhealthy);
    assert!(begin.elapsed() < Duration::from_secs(3), "it did not wait");
    // Other requests wait for a leader and then time out.
    let refused = client.put(put_request("key", b"lost")).await.expect_err("no leader");
    let expected = (Code::Unavailable, "etcdserver: request timed out");
    assert_eq!((refused.code(), refused.message()), expected);
    let serializable = pb::RangeRequest { serializable: true, ..get_request("key") };
    let answer = client.range(serializable).await.expect("a serializable read");
    assert_eq!(answer.kvs[0].value, &b"value"[..]);

    // `--force-new-cluster` keeps all data.
    cluster.kill(&left);
    cluster.launch_with(&left, &["--force-new-cluster"]);
    wait_until("it to lead alone", SETTLE_TIMEOUT, || cluster.is_healthy(&left));
    let mut client = cluster.client(&left).await;
    client.put(put_request("more", b"1")).await.expect("put");
    assert_eq!(client.range(get_request("key")).await.expect("get").kvs[0].value, &b"value"[..]);
    let members: pb::MemberListResponse = client
        .call("/etcdserverpb.Cluster/MemberList", pb::MemberListRequest::default())
        .await
        .expect("members");
    assert_eq!(members.members.len(), 1);
    cluster.kill(&left);
    cluster.restart(&left);
    let mut client = cluster.client(&left).await;
    assert_eq!(client.range(get_request("more")).await.expect("get").kvs[0].value, &b"1"[..]);
}

#[tokio::test]
async fn a_removed_member_ends_again_unless_it_is_forced_to_continue() {
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let removed = cluster.follower().await;
    let by = cluster.wait_for_leader().await;
    let mut client = cluster.client(&by).await;
    client.put(put_request("key", b"value")).await.expect("put");
    cluster.expel(&by, &removed).await;
    let ends = |cluster: &Cluster| cluster.log(&removed).matches("permanently removed").count();
    assert_eq!(ends(&cluster), 1);
    cluster.launch(&removed);
    cluster.wait_exit(&removed);
    assert_eq!(ends(&cluster), 2);
    // Without a notice from another member it waits, as it may still be a member.
    for name in cluster.names().into_iter().filter(|name| *name != removed) {
        cluster.kill(&name);
    }
    let waits =
        |cluster: &Cluster| cluster.log(&removed).matches("once the other members know").count();
    let before = waits(&cluster);
    cluster.launch(&removed);
    wait_until("it to wait", SETTLE_TIMEOUT, || waits(&cluster) > before);
    // Longer than an election timeout.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(ends(&cluster), 2);
    cluster.kill(&removed);
    cluster.launch_with(&removed, &["--force-new-cluster"]);
    wait_until("it to lead alone", SETTLE_TIMEOUT, || cluster.is_healthy(&removed));
    cluster.kill(&removed);
    cluster.restart(&removed);
    let mut client = cluster.client(&removed).await;
    assert_eq!(client.range(get_request("key")).await.expect("get").kvs[0].value, &b"value"[..]);
    let path = "/etcdserverpb.Cluster/MemberList";
    let members: pb::MemberListResponse =
        client.call(path, pb::MemberListRequest::default()).await.expect("members");
    let urls: Vec<_> = members.members.iter().map(|member| member.peer_urls.len()).collect();
    assert_eq!(urls, [1]);
}

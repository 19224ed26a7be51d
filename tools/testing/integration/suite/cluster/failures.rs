//! Processes that are killed or paused.

use super::load::Load;
use crate::harness::{Cluster, get_request, put_request};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_loses_no_write() {
    let mut cluster = Cluster::start_on_disk(&[]);
    let load = Load::start(&cluster, 6);
    for _ in 0..2 {
        load.wait_for_progress(100).await;
        let leader = cluster.wait_for_leader().await;
        cluster.kill(&leader);
        cluster.wait_for_leader_but(&leader).await;
        load.wait_for_progress(100).await;
        cluster.restart(&leader);
    }
    load.wait_for_progress(100).await;
    load.check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_and_paused_followers_lose_no_write() {
    let mut cluster = Cluster::start_on_disk(&[]);
    let load = Load::start(&cluster, 6);
    load.wait_for_progress(100).await;
    let follower = cluster.follower().await;
    cluster.kill(&follower);
    load.wait_for_progress(200).await;
    cluster.restart(&follower);
    load.wait_for_progress(100).await;
    cluster.pause(&follower);
    load.wait_for_progress(200).await;
    cluster.resume(&follower);
    load.wait_for_progress(100).await;
    load.check(&cluster).await;
}

/// A resumed leader still believes that it leads. Its reads must not return old data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_leader_serves_no_stale_reads() {
    let mut cluster = Cluster::start_on_disk(&[]);
    for round in 0..3 {
        let leader = cluster.wait_for_leader().await;
        let mut old = cluster.client(&leader).await;
        old.put(put_request("key", format!("old {round}").as_bytes())).await.expect("put");
        cluster.pause(&leader);
        // The paused leader gets this read when it is resumed.
        let reading = tokio::spawn(async move { old.range(get_request("key")).await });
        let other = cluster.wait_for_leader_but(&leader).await;
        let mut new = cluster.client(&other).await;
        let value = format!("new {round}");
        new.put(put_request("key", value.as_bytes())).await.expect("put");
        let asked_after = cluster.read_of_paused(&leader);
        cluster.resume(&leader);
        // The first read started before the put and may miss it. The second one started after it.
        let answer = match asked_after.await.expect("a read") {
            Ok(answer) => answer,
            Err(status) => {
                assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
                cluster.wait_until_healthy(&leader);
                cluster.client(&leader).await.range(get_request("key")).await.expect("a retry")
            }
        };
        assert_eq!(answer.kvs[0].value, value.as_bytes(), "round {round}");
        drop(reading.await.expect("a read"));
    }
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_all_members_loses_no_write() {
    let mut cluster = Cluster::start_on_disk(&["--snapshot-count=50"]);
    let load = Load::start(&cluster, 6);
    for _ in 0..3 {
        load.wait_for_progress(150).await;
        for name in cluster.names() {
            cluster.kill(&name);
        }
        for name in cluster.names() {
            cluster.launch(&name);
        }
        load.wait_for_progress(50).await;
    }
    load.check(&cluster).await;
}

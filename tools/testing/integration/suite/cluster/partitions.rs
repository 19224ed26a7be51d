//! Links that are cut.

use std::time::Duration;

use tokio_stream::StreamExt;
use urd_proto::etcdserverpb as pb;

use super::load::Load;
use crate::harness::{
    Client, Cluster, NO_EARLY_ELECTIONS, Program, get_request, in_network, only_urd, put_request,
};

fn run(body: impl Future<Output = ()>) {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(body);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn an_isolated_leader_serves_no_stale_reads() {
    let test = concat!(module_path!(), "::an_isolated_leader_serves_no_stale_reads");
    in_network(test, 3, |network| {
        run(async {
            let cluster = Cluster::start_in_network(Program::Subject, network, &[]);
            let leader = cluster.wait_for_leader().await;
            let mut old = cluster.client(&leader).await;
            old.put(put_request("key", b"old")).await.expect("put");
            let load = Load::start(&cluster, 4);
            load.wait_for_progress(50).await;
            cluster.network().isolate(cluster.place(&leader));
            let other = loop {
                // The isolated leader still reports that it leads.
                let names = cluster.names().into_iter().filter(|name| *name != leader);
                let mut found = None;
                for name in names {
                    let status = cluster.status(&name).await;
                    let own = status.as_ref().and_then(|status| status.header.as_ref());
                    let own = own.map(|header| header.member_id);
                    if own.is_some() && own == status.map(|status| status.leader) {
                        found = Some(name);
                    }
                }
                match found {
                    Some(name) => break name,
                    None => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            };
            let mut new = cluster.client(&other).await;
            new.put(put_request("key", b"new")).await.expect("put");
            let read = tokio::time::timeout(Duration::from_secs(2), old.range(get_request("key")));
            match read.await {
                Ok(Ok(answer)) => panic!("one that is cut off answered {:?}", answer.kvs),
                Ok(Err(status)) => assert_eq!(status.code(), tonic::Code::Unavailable, "{status}"),
                Err(_still_waiting) => {}
            }
            assert_serves_its_own_data(&mut old).await;
            load.wait_for_progress(50).await;
            cluster.network().heal();
            load.wait_for_progress(50).await;
            load.check(&cluster).await;
        });
    });
}

/// Checks that a member without a majority serves the old value to a serializable read and to a
/// watch.
async fn assert_serves_its_own_data(client: &mut Client) {
    let request = pb::RangeRequest { serializable: true, ..get_request("key") };
    let found = client.range(request).await.expect("a serializable read").kvs.remove(0);
    assert_eq!(found.value, &b"old"[..]);
    let start_revision = found.mod_revision;
    let create = pb::WatchCreateRequest { key: "key".into(), start_revision, ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let requests =
        tokio_stream::once(pb::WatchRequest { request_union }).chain(tokio_stream::pending());
    let watching = client.converse::<_, pb::WatchResponse>("/etcdserverpb.Watch/Watch", requests);
    let mut responses = watching.await.expect("watch");
    assert!(responses.message().await.expect("a response").expect("no end").created);
    let events = responses.message().await.expect("a response").expect("no end").events;
    assert_eq!(events[0].kv, Some(found));
}

#[test]
#[ignore = "needs root, ip and nft"]
fn links_cut_in_one_direction_lose_no_write() {
    let test = concat!(module_path!(), "::links_cut_in_one_direction_lose_no_write");
    in_network(test, 3, |network| {
        run(async {
            let cluster = Cluster::start_in_network(Program::Subject, network, &[]);
            let load = Load::start(&cluster, 4);
            load.wait_for_progress(50).await;
            for (from, to) in [(0, 1), (1, 2), (2, 0)] {
                cluster.network().cut(from, to);
                load.wait_for_progress(30).await;
                tokio::time::sleep(Duration::from_secs(2)).await;
                load.wait_for_progress(30).await;
                cluster.network().heal();
            }
            cluster.network().cut_both(0, 1);
            load.wait_for_progress(30).await;
            tokio::time::sleep(Duration::from_secs(2)).await;
            load.wait_for_progress(30).await;
            cluster.network().heal();
            load.wait_for_progress(50).await;
            load.check(&cluster).await;
        });
    });
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_follower_that_is_cut_from_the_leader_gets_another_one() {
    if only_urd("etcd's leader stays") {
        return;
    }
    let test = concat!(module_path!(), "::a_follower_that_is_cut_from_the_leader_gets_another_one");
    in_network(test, 3, |network| {
        run(async {
            let cluster =
                Cluster::start_in_network(Program::Subject, network, &[NO_EARLY_ELECTIONS]);
            let leader = cluster.wait_for_leader().await;
            let follower = cluster.other_than(&leader);
            let mut client = cluster.client(&follower).await;
            cluster.network().cut_both(cluster.place(&leader), cluster.place(&follower));
            client.put(put_request("key", b"value")).await.expect("a put during the cut");
            assert!(cluster.log(&leader).contains("reaches more voters"));
        });
    });
}

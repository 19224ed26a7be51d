//! A cluster of Urd that follows another one, and takes over after that is lost.

use std::time::{SystemTime, UNIX_EPOCH};

use tokio_stream::StreamExt;
use urd_base::version::Feature;
use urd_proto::etcdserverpb as pb;

use super::forwarder::Forwarder;
use super::pair::{follower_of, migrate, until, wait_for_status, wait_until_ready};
use crate::harness::{
    Client, Program, Server, get_request, http, incompressible, only_urd, put_request,
};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const LOST: [&str; 2] = ["finish", "--source-lost"];

/// The time up to which the standby is known to have all changes, in seconds of Unix time.
fn caught_up(standby: &Server) -> u64 {
    http::metric(&standby.endpoint(), "urd_migration_caught_up_time_seconds") as u64
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs()
}

async fn value(client: &mut Client, key: &str) -> Option<Vec<u8>> {
    let request = pb::RangeRequest { serializable: true, ..get_request(key) };
    client.range(request).await.expect("get").kvs.pop().map(|kv| kv.value.to_vec())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_read_again_after_the_source_is_lost() {
    if only_urd("etcd follows nobody") {
        return;
    }
    let source = Server::start_fresh(Program::Subject);
    let mut old = Client::connect(&source.endpoint()).await;
    old.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 3600 }).await.expect("grant");
    old.put(pb::PutRequest { lease: 7, ..put_request("a", b"copied") }).await.expect("put");
    let link = Forwarder::to(source.endpoint()).await;
    let begun = now();
    let mut standby = follower_of(&link.endpoint).start();
    wait_until_ready(&standby).await;
    until("the standby has caught up", async || caught_up(&standby) >= begun).await;
    let refused = migrate(&standby, &LOST).await.unwrap_err();
    assert!(refused.contains("the source responds, at revision 2"), "{refused}");

    link.cut();
    let cut = now();
    old.put(put_request("a", b"lost")).await.expect("put");
    drop(source);
    let mut new = Client::connect(&standby.endpoint()).await;
    assert_eq!(value(&mut new, "a").await.unwrap(), b"copied");
    until("the standby's version has gaps", async || {
        let status = new.status(pb::StatusRequest {}).await.expect("a status");
        status.urd_cluster_version >= Feature::RevisionGaps.needs().0.into()
    })
    .await;
    // One client has seen only what was copied, and the other one the lost revision.
    let mut watches = Vec::new();
    for start_revision in [3, 4] {
        let create =
            pb::WatchCreateRequest { key: "a".into(), start_revision, ..Default::default() };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let requests =
            tokio_stream::once(pb::WatchRequest { request_union }).chain(tokio_stream::pending());
        let mut responses =
            new.converse::<_, pb::WatchResponse>(WATCH, requests).await.expect("watch");
        assert!(responses.message().await.expect("a response").expect("no end").created);
        watches.push(responses);
    }
    let tried = migrate(&standby, &[&LOST[..], &["--dry-run"]].concat()).await.expect("a dry run");
    assert!(tried.contains("The last revision that was copied is 2"), "{tried}");
    assert!(caught_up(&standby) <= cut);
    let finished = migrate(&standby, &LOST).await.expect("finish");
    let ended = watches[1].message().await.expect("a response").expect("no end");
    let raised = ended.compact_revision;
    assert!(ended.canceled && raised > 1_000_000_000, "{ended:?}");
    assert!(finished.contains(&format!("takes writes now, after revision {raised}")), "{finished}");
    new.put(pb::PutRequest { lease: 7, ..put_request("a", b"copied") }).await.expect("put");
    let continued = watches[0].message().await.expect("a response").expect("no end");
    assert_eq!(continued.events[0].kv.as_ref().expect("a put").mod_revision, raised + 1);
    new.range(pb::RangeRequest { revision: 2, ..get_request("a") }).await.expect("the history");
    let at_lost = new.range(pb::RangeRequest { revision: 3, ..get_request("a") }).await;
    assert!(at_lost.unwrap_err().message().contains("compacted"));
    assert!(migrate(&standby, &LOST).await.unwrap_err().contains("no migration is under way"));

    standby.kill();
    standby.restart();
    let mut new = Client::connect(&standby.endpoint()).await;
    let put = new.put(put_request("b", b"new")).await.expect("put");
    assert_eq!(put.header.expect("a header").revision, raised + 2);
    assert_eq!(value(&mut new, "a").await.unwrap(), b"copied");
    new.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.expect("no lease is held");
    assert_eq!(value(&mut new, "a").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_keeps_its_data_until_it_has_a_new_snapshot() {
    if only_urd("etcd follows nobody") {
        return;
    }
    let source = Server::start_fresh(Program::Subject);
    let mut old = Client::connect(&source.endpoint()).await;
    old.put(put_request("a", b"copied")).await.expect("put");
    let link = Forwarder::to(source.endpoint()).await;
    link.cut();
    let standby = follower_of(&link.endpoint).start();
    wait_for_status(&standby, &["Copying"]).await;
    migrate(&standby, &LOST).await.expect_err("there is no copy");
    link.mend();
    wait_until_ready(&standby).await;

    link.cut();
    for value in [&b"missed"[..], &incompressible(1 << 20)] {
        old.put(put_request("a", value)).await.expect("put");
    }
    old.compact(pb::CompactionRequest { revision: 4, physical: true }).await.expect("compact");
    link.mend_for(256 << 10);
    until("the link breaks within the snapshot", async || link.is_cut()).await;
    // The standby has other connections, too.
    link.cut();
    let flags = [&LOST[..], &["--bump-revision=10"]].concat();
    let finished = migrate(&standby, &flags).await.expect("finish");
    assert!(finished.contains("takes writes now, after revision 12"), "{finished}");
    let mut new = Client::connect(&standby.endpoint()).await;
    assert_eq!(value(&mut new, "a").await.unwrap(), b"copied");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_of_the_last_moment_keep_their_ttls() {
    if only_urd("etcd follows nobody") {
        return;
    }
    const LONGEST: i64 = 9_000_000_000;
    let source = Server::start_fresh(Program::Subject);
    let mut old = Client::connect(&source.endpoint()).await;
    old.put(put_request("a", b"1")).await.expect("put");
    let standby = follower_of(&source.endpoint()).start();
    wait_until_ready(&standby).await;
    // The standby responds to a write once it has copied it.
    let mut new = Client::connect(&standby.endpoint()).await;
    for (id, ttl) in [(1, 3600), (1, 500), (2, LONGEST)] {
        old.lease_revoke(pb::LeaseRevokeRequest { id }).await.ok();
        old.lease_grant(pb::LeaseGrantRequest { id, ttl }).await.expect("grant");
        let put = pb::PutRequest { lease: id, ..put_request(&format!("lock/{id}"), b"") };
        new.put(put).await.expect("put");
    }
    drop(source);
    migrate(&standby, &LOST).await.expect("finish");
    for (id, ttl) in [(1, 500), (2, LONGEST)] {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let times: pb::LeaseTimeToLiveResponse =
            new.call("/etcdserverpb.Lease/LeaseTimeToLive", request).await.expect("the TTL");
        assert_eq!(times.granted_ttl, ttl);
    }
}

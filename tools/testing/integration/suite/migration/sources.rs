//! Unusual clusters to migrate from: with a learner, with very large values, and one that is away.

use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;

use super::forwarder::Forwarder;
use super::pair::{follower_of, migrate, probe, until, wait_until_ready};
use crate::harness::{Client, Cluster, Launch, Program, Server, only_urd, put_request};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_learner_among_the_endpoints_is_skipped() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let mut etcd = Cluster::start(Program::Etcd, 1, &[]);
    let voter = etcd.names()[0].clone();
    etcd.client(&voter).await.put(put_request("a", b"1")).await.expect("put");
    etcd.add_learner_without_promotion(&voter, false).await;
    let learner = &etcd.names()[1];
    until("the learner answers", async || etcd.status(learner).await.is_some()).await;
    // The URLs are tried in sorted order, so the learner comes first.
    let [voter, learner] = &etcd.endpoints()[..] else { panic!("two members") };
    let voter = voter.replace("127.0.0.1", "localhost");
    let urd = follower_of(&format!("{learner},http://{voter}")).start();
    wait_until_ready(&urd).await;
    let finished = migrate(&urd, &["finish"]).await.expect("finish");
    assert!(finished.contains(&format!("{learner} is a learner")), "{finished}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn values_above_the_size_of_an_entry_are_copied() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let etcd = Launch::new(Program::Etcd).argument("--max-request-bytes=33554432").start();
    let mut old = Client::connect(&etcd.endpoint()).await;
    // It would shrink to an eighth, but Urd cannot read compressed values of this length.
    let mut rng = fastrand::Rng::with_seed(1);
    let mut large = vec![0; 17 << 20];
    rng.fill(&mut large[..2 << 20]);
    old.put(put_request("copied", &large)).await.expect("put");
    let urd = follower_of(&etcd.endpoint()).start();
    wait_until_ready(&urd).await;
    let puts = [put_request("a", b"1"), put_request("followed", &large), put_request("z", b"1")];
    let success = puts.map(|put| pb::RequestOp { request: Some(Request::RequestPut(put)) }).into();
    old.txn(pb::TxnRequest { success, ..Default::default() }).await.expect("txn");
    let expected = old.hash_kv(pb::HashKvRequest::default()).await.expect("a hash").hash;
    let mut new = Client::connect(&urd.endpoint()).await;
    wait_until_ready(&urd).await;
    let found = new.hash_kv(pb::HashKvRequest::default()).await.expect("a hash");
    assert_eq!((found.header.expect("a header").revision, found.hash), (3, expected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn commands_and_probes_report_an_etcd_that_is_away() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let etcd = Server::start_fresh(Program::Etcd);
    let link = Forwarder::to(etcd.endpoint()).await;
    link.cut();
    let urd = follower_of(&link.endpoint).start();
    let status = migrate(&urd, &["status"]).await.expect("a status");
    assert!(status.starts_with("Copying") && status.contains(&link.endpoint), "{status}");
    link.mend();
    wait_until_ready(&urd).await;

    link.cut();
    let (status, finish) = tokio::join!(migrate(&urd, &["status"]), migrate(&urd, &["finish"]));
    for text in [status.expect("a status"), finish.unwrap_err()] {
        assert!(text.contains(&link.endpoint), "{text}");
    }
    assert_eq!(probe(&urd, "/health"), 503, "linearizable reads need etcd");
    assert_eq!(probe(&urd, "/health?serializable=true"), 200);
    let aborted = migrate(&urd, &["abort"]).await.expect("abort");
    assert!(aborted.starts_with("Aborted") && aborted.contains(&link.endpoint), "{aborted}");
    until("reads are refused", async || probe(&urd, "/health?serializable=true") == 503).await;
}

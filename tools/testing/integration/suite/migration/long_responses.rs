//! Forwarded writes with long responses, at a member with a memory limit of 128 MiB.

use tokio::task::JoinSet;
use tonic::Code;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::response_op::Response;

use super::pair::{follower_of, until, wait_until_ready};
use crate::harness::grpc::prefix_request;
use crate::harness::{Client, Program, Server, incompressible, only_urd, put_request};

/// Returns the number of values.
async fn put_and_list(client: &mut Client, key: &str, limit: i64) -> Result<usize, tonic::Status> {
    let list = pb::RangeRequest { limit, ..prefix_request("long/") };
    let requests = [Request::RequestPut(put_request(key, b"")), Request::RequestRange(list)];
    let success = requests.map(|it| pb::RequestOp { request: Some(it) }).into();
    let mut response = client.txn(pb::TxnRequest { success, ..Default::default() }).await?;
    match response.responses.pop().and_then(|it| it.response) {
        Some(Response::ResponseRange(range)) => Ok(range.kvs.len()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn long_responses_wait_for_memory_or_are_refused_unread() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let etcd = Server::start_fresh(Program::Etcd);
    let mut source = Client::connect(&etcd.endpoint()).await;
    for nth in 0..15 {
        let put = put_request(&format!("long/{nth}"), &incompressible(1_000_000));
        source.put(put).await.expect("a put");
    }
    let urd = follower_of(&etcd.endpoint()).argument("--memory-limit=128MiB").start();
    wait_until_ready(&urd).await;

    let mut client = Client::connect(&urd.endpoint()).await;
    let refusal = put_and_list(&mut client, "refused", 0).await.expect_err("a refusal");
    assert!(refusal.message().contains("has carried out"), "{refusal}");
    assert_eq!(source.range(prefix_request("refused")).await.expect("a range").count, 1);

    let mut calls = JoinSet::new();
    for nth in 0..10 {
        let mut client = Client::connect(&urd.endpoint()).await;
        calls.spawn(async move { put_and_list(&mut client, &format!("key/{nth}"), 3).await });
    }
    // On a busy machine, the wait may exceed the timeout of a write.
    let is_served = |outcome: Result<usize, tonic::Status>| match outcome {
        Ok(values) => {
            assert_eq!(values, 3);
            true
        }
        Err(status) if status.code() == Code::Unavailable && status.message().contains("time") => {
            false
        }
        Err(status) if status.message().contains("other calls have the memory") => false,
        Err(status) => panic!("{status}"),
    };
    for outcome in calls.join_all().await {
        is_served(outcome);
    }
    until("a long response arrives", async || {
        is_served(put_and_list(&mut client, "last", 3).await)
    })
    .await;
}

//! Many clients ask for long values at a member with a memory limit of 128 MiB.

use std::io::Write;
use std::net::TcpStream;

use tokio::task::JoinSet;
use tonic::Streaming;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::ANSWER_MAX;
use crate::harness::grpc::{prefix_request, put_request};
use crate::harness::http::{RawRequest, exchange, metric};
use crate::harness::{
    Client, Launch, Program, Server, incompressible, only_urd, process, wait_until,
};

const LIMIT: u64 = 128 << 20;
const REASON: &str = "etcd has no memory limit";

fn start() -> Server {
    Launch::new(Program::Subject)
        .argument(format!("--memory-limit={LIMIT}"))
        .argument("--shards=2")
        .argument("--enable-v2=true")
        .start()
}

const FORM: &[(&str, &str)] = &[("Content-Type", "application/x-www-form-urlencoded")];

fn modified_index(event: &str) -> u64 {
    let event: serde_json::Value = serde_json::from_str(event).expect("an event");
    event["node"]["modifiedIndex"].as_u64().expect("an index")
}

/// Returns the index of the write.
fn put_long_value(endpoint: &str) -> u64 {
    // Each of these bytes takes six in JSON, so the socket cannot take a whole response.
    let body = format!("value={}", "\u{1}".repeat(1_000_000));
    let put =
        RawRequest { method: "PUT", path: "/v2/keys/long", headers: FORM, body: body.as_bytes() };
    modified_index(&exchange(endpoint, ANSWER_MAX, &put).expect("a put").body)
}

fn send_unread(endpoint: &str, target: &str) -> TcpStream {
    let mut socket = TcpStream::connect(endpoint).expect("connect");
    write!(socket, "{target} HTTP/1.1\r\nHost: urd\r\nContent-Length: 0\r\n\r\n").expect("send");
    socket
}

/// Leaves responses unread until a request has to wait. The member must stay within its limit.
fn exhaust_memory(server: &Server, target: &str) -> Vec<TcpStream> {
    let endpoint = server.endpoint();
    let waiting = || metric(&endpoint, "urd_memory_reads_waiting") as usize;
    let mut unread = Vec::new();
    while waiting() == 0 {
        let socket = send_unread(&endpoint, target);
        socket.set_nonblocking(true).expect("a socket");
        wait_until("the value, or a waiting call", ANSWER_MAX, || {
            socket.peek(&mut [0; 4096]).is_ok_and(|bytes| bytes == 4096) || waiting() > 0
        });
        unread.push(socket);
        let used = process::anonymous_bytes(server.pid());
        assert!(used < LIMIT, "{target}: {:.0} MiB", process::mib(used));
    }
    unread
}

#[test]
fn a_v2_write_that_gets_no_memory_times_out_unapplied() {
    if only_urd(REASON) {
        return;
    }
    process::allow_many_files();
    let server = start();
    let endpoint = server.endpoint();
    let mut last_index = put_long_value(&endpoint);
    let watch = "GET /v2/keys/long?wait=true&waitIndex=1";
    let mut unread = exhaust_memory(&server, watch);
    let waiting = || metric(&endpoint, "urd_memory_reads_waiting");
    // A refresh keeps the long value, so it can be repeated if it arrives just as memory is free.
    let body = b"refresh=true&prevExist=true&ttl=1000";
    let put = RawRequest { method: "PUT", path: "/v2/keys/long", headers: FORM, body };
    wait_until("a write that times out", 3 * ANSWER_MAX, || {
        if waiting() <= 200.0 {
            unread.extend((0..50).map(|_| send_unread(&endpoint, watch)));
            return false;
        }
        let response = exchange(&endpoint, ANSWER_MAX, &put).expect("a response");
        if response.status == 200 {
            last_index = modified_index(&response.body);
            return false;
        }
        assert!(response.status == 500 && response.body.contains("timed out"), "{}", response.body);
        true
    });

    // A short value needs no such memory, and its index shows that nothing was written in between.
    let short = exchange(
        &endpoint,
        ANSWER_MAX,
        &RawRequest { path: "/v2/keys/short", body: b"value=new", ..put },
    );
    assert_eq!(modified_index(&short.expect("a put").body), last_index + 1);
}

#[test]
fn a_v2_listing_that_escapes_make_too_long_is_not_encoded() {
    if only_urd(REASON) {
        return;
    }
    let server = start();
    let endpoint = server.endpoint();
    let body = format!("value={}", "\u{1}".repeat(100_000));
    for nth in 0..100 {
        let path = &format!("/v2/keys/dir/{nth}");
        let put = RawRequest { method: "PUT", path, headers: FORM, body: body.as_bytes() };
        assert_eq!(exchange(&endpoint, ANSWER_MAX, &put).expect("a put").status, 201);
    }
    let before = process::resident_bytes_peak(server.pid());
    let get = RawRequest { method: "GET", path: "/v2/keys/dir", headers: &[], body: b"" };
    let refusal = exchange(&endpoint, ANSWER_MAX, &get).expect("a response");
    assert!(refusal.body.contains(r#""errorCode":300"#), "{:.100}", refusal.body);
    let growth = process::resident_bytes_peak(server.pid()).saturating_sub(before);
    assert!(growth < 50 << 20, "{:.0} MiB", process::mib(growth));
}

#[test]
fn long_v2_keys_wait_for_memory_like_long_bodies() {
    if only_urd(REASON) {
        return;
    }
    let server = start();
    let endpoint = server.endpoint();
    let key = "k".repeat(16_000);
    let begin_put = |_| {
        let mut socket = TcpStream::connect(&endpoint).expect("connect");
        write!(socket, "PUT /v2/keys/{key} HTTP/1.1\r\nHost: urd\r\nContent-Length: 1\r\n\r\n")
            .expect("send");
        socket
    };
    let incomplete: Vec<_> = (0..300).map(begin_put).collect();
    let waiting = || metric(&endpoint, "urd_memory_uploads_waiting");
    wait_until("requests that wait for memory", ANSWER_MAX, || waiting() > 0.0);
    drop(incomplete);
    wait_until("the end of those requests", ANSWER_MAX, || waiting() == 0.0);
}

#[test]
fn unread_v2_values_wait_for_memory() {
    if only_urd(REASON) {
        return;
    }
    for target in [
        "GET /v2/keys/long",
        "GET /v2/keys/long?wait=true&waitIndex=1",
        "PUT /v2/keys/long?refresh=true&ttl=600&prevExist=true",
    ] {
        let server = start();
        put_long_value(&server.endpoint());
        exhaust_memory(&server, target);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_streams_hold_no_long_bound() {
    if only_urd(REASON) {
        return;
    }
    let server = start();
    let mut client = Client::connect(&server.endpoint()).await;
    let value = incompressible(10_000);
    for nth in 0..400 {
        client.put(put_request(&format!("key/{nth:03}"), &value)).await.expect("a put");
    }
    let request =
        pb::RangeRequest { range_end: vec![b'z'; 1 << 20].into(), ..prefix_request("key/") };
    let mut unread = Vec::new();
    for _ in 0..150 {
        let mut client = Client::connect(&server.endpoint()).await;
        let call = client.responses("/etcdserverpb.KV/RangeStream", request.clone());
        let stream: Streaming<pb::RangeStreamResponse> = call.await.expect("a stream");
        unread.push((client, stream));
    }
    let used = process::anonymous_bytes(server.pid());
    assert!(used < LIMIT, "{:.0} MiB", process::mib(used));
}

/// Each needs nearly the most that a call can get.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sorts_that_exceed_the_budget_together_all_finish() {
    if only_urd(REASON) {
        return;
    }
    let server = start();
    let mut client = Client::connect(&server.endpoint()).await;
    let value = incompressible(100_000);
    for nth in 0..200 {
        client.put(put_request(&format!("key/{nth:03}"), &value)).await.expect("a put");
    }
    let mut sorts = JoinSet::new();
    for _ in 0..12 {
        let mut client = Client::connect(&server.endpoint()).await;
        let request = pb::RangeRequest {
            sort_target: SortTarget::Value.into(),
            sort_order: SortOrder::Ascend.into(),
            keys_only: true,
            ..prefix_request("key/")
        };
        sorts.spawn(async move { client.range(request).await.expect("a sort").kvs.len() });
    }
    let counts = tokio::time::timeout(ANSWER_MAX, sorts.join_all()).await;
    assert_eq!(counts.expect("no sort is paused"), [200; 12]);
}

/// Makes the same call on 300 connections at once. All must succeed within a part of the limit.
async fn crowd<Q, A>(server: &Server, path: &'static str, request: Q)
where
    Q: prost::Message + Clone + 'static,
    A: prost::Message + Default + 'static,
{
    let mut clients = Vec::new();
    for _ in 0..300 {
        clients.push(Client::connect(&server.endpoint()).await);
    }
    let before = process::resident_bytes_peak(server.pid());
    let mut calls = JoinSet::new();
    for mut client in clients {
        let request = request.clone();
        calls.spawn(async move { client.call::<Q, A>(path, request).await.map(drop) });
    }
    for outcome in calls.join_all().await {
        outcome.unwrap_or_else(|status| panic!("{path}: {status}"));
    }
    let growth = process::resident_bytes_peak(server.pid()) - before;
    assert!(growth < LIMIT / 4 * 3, "{path}: {:.0} MiB", process::mib(growth));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crowds_that_read_long_keys_or_hash_a_long_value_are_all_served() {
    if only_urd(REASON) {
        return;
    }
    let server = start();
    let mut client = Client::connect(&server.endpoint()).await;
    let key = |bytes: u64| put_request(&"k".repeat(bytes as usize), b"");
    let bytes_max = (LIMIT - (60 << 20)) / 1024;
    for bytes in bytes_max - 2..=bytes_max {
        client.put(key(bytes)).await.expect("a put");
    }
    let refusal = client.put(key(bytes_max + 1)).await.expect_err("a key that is too long");
    assert!(refusal.message().contains("smallest --memory-limit"), "{refusal}");
    client.put(put_request("value", &incompressible(500_000))).await.expect("a put");
    client.put(put_request("later", b"")).await.expect("a put");
    let get = pb::request_op::Request::RequestRange(prefix_request("k"));
    let success = vec![pb::RequestOp { request: Some(get) }];
    let txn = pb::TxnRequest { success, ..Default::default() };
    crowd::<_, pb::TxnResponse>(&server, "/etcdserverpb.KV/Txn", txn).await;
    let hash = pb::HashKvRequest::default();
    crowd::<_, pb::HashKvResponse>(&server, "/etcdserverpb.Maintenance/HashKV", hash).await;
}

//! Clients that ask for much beside others that ask for little.
//!
//! The first test measures work instead of time: how much the server sends to clients that list
//! everything between a put and its response. The second one has clients that do not read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use prost::Message;
use tokio::task::JoinHandle;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;

use super::large_responses::{begin, call, connect};
use crate::harness::grpc::{get_request, prefix_request, put_request};
use crate::harness::{Client, Launch, Program, http, only_urd, process, wait_until};

const RANGE: &str = "/etcdserverpb.KV/Range";
const KEYS: usize = 1000;
const VALUE_BYTES: usize = 20_000;
const LISTERS: usize = 24;
const PUTS: usize = 40;
/// Half of the puts must be faster than this number of bytes for the other clients. A put needs a
/// few steps of the server, and large reads get a slice of 128 KiB on each CPU between two steps.
const PASSED_BYTES_MAX: u64 = 12 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn puts_pass_large_reads() {
    if only_urd("with etcd a put waits for all lists before it") {
        return;
    }
    let server = Launch::new(Program::Subject).start();
    let mut client = Client::connect(&server.endpoint()).await;
    load(&mut client).await;
    let listed = Arc::new(AtomicU64::new(0));
    let listing: Vec<_> =
        (0..LISTERS).map(|_| tokio::spawn(list(server.endpoint(), listed.clone()))).collect();
    wait_until("the lists to begin", Duration::from_secs(30), || {
        listed.load(Relaxed) > (LISTERS * VALUE_BYTES) as u64
    });
    let mut passed = Vec::new();
    for number in 0..PUTS {
        let before = listed.load(Relaxed);
        client.put(put_request("small", number.to_string().as_bytes())).await.expect("put");
        passed.push(listed.load(Relaxed) - before);
    }
    listing.iter().for_each(|listing| assert!(!listing.is_finished(), "a list has failed"));
    listing.iter().for_each(JoinHandle::abort);
    passed.sort_unstable();
    let half = passed[PUTS / 2];
    println!("bytes sent during a put: {half} (p50), {} at most", passed[PUTS - 1]);
    assert!(half < PASSED_BYTES_MAX, "{:.1} MiB of lists during a put", process::mib(half));
}

async fn load(client: &mut Client) {
    for first in (0..KEYS).step_by(50) {
        let put = |number: usize| {
            let put = put_request(&format!("key/{number:04}"), &[b'v'; VALUE_BYTES]);
            pb::RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let success = (first..first + 50).map(put).collect();
        let txn = pb::TxnRequest { success, ..pb::TxnRequest::default() };
        client.txn(txn).await.expect("a txn of puts");
    }
}

/// Lists all keys again and again.
async fn list(endpoint: String, listed: Arc<AtomicU64>) {
    let request = prefix_request("key/").encode_to_vec();
    loop {
        let mut body = begin(&endpoint, RANGE, &request, 1 << 20).await;
        while let Some(data) = body.data().await {
            let bytes = data.expect("data").len();
            body.flow_control().release_capacity(bytes).expect("a window of ours");
            listed.fetch_add(bytes as u64, Relaxed);
        }
    }
}

/// Each response has 60 KB, which a server could make at once: 300 MB in all.
const STALLED: usize = 50;
const CALLS_OF_EACH: usize = 100;
const LIMIT: u64 = 160 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_do_not_read_leave_memory_to_others() {
    if only_urd("etcd holds every answer whole until it is read") {
        return;
    }
    let server = Launch::new(Program::Subject).argument("--memory-limit=160MiB").start();
    let endpoint = server.endpoint();
    let mut client = Client::connect(&endpoint).await;
    load(&mut client).await;
    let three = pb::RangeRequest { limit: 3, ..prefix_request("key/") }.encode_to_vec();
    let metric = |name: &str| http::metric(&endpoint, name);
    let limits = [metric("urd_memory_limit_bytes"), metric("urd_memory_requests_limit_bytes")];
    assert_eq!(limits.map(|bytes| (bytes / LIMIT as f64 * 16.0).round()), [16.0, 7.0]);
    let mut stalled = Vec::new();
    let mut used = 0;
    let mut held = 0.0_f64;
    for number in 0..STALLED {
        stalled.push(ask_without_reading(&endpoint, &three).await);
        // Others are served meanwhile. The server closes the first connections after a while.
        client.put(put_request("small", number.to_string().as_bytes())).await.expect("put");
        let found = client.range(get_request("small")).await.expect("get");
        assert_eq!(found.kvs[0].value, number.to_string());
        used = used.max(process::anonymous_bytes(server.pid()));
        held = held.max(metric("urd_memory_requests_bytes"));
    }
    println!("memory: {:.1} MiB, of responses {:.1}", process::mib(used), held / 1024.0 / 1024.0);
    assert!(used < LIMIT, "the member uses {:.1} MiB", process::mib(used));
    assert!(held > limits[1] / 16.0 && held < limits[1] / 2.0, "responses have {held} bytes");
    stalled.iter().for_each(JoinHandle::abort);
    wait_until("the memory of the connections", Duration::from_secs(30), || {
        metric("urd_memory_requests_bytes") < limits[1] / 100.0
    });
    let all = client.range(prefix_request("key/")).await.expect("list all");
    assert_eq!(all.kvs.len(), KEYS);
}

/// Makes calls on a connection whose window lets nothing through but the heads of the responses.
/// Ending the task closes the connection.
async fn ask_without_reading(endpoint: &str, message: &[u8]) -> JoinHandle<()> {
    let (mut client, connection) = connect(endpoint, 0).await;
    let connection = tokio::spawn(async move { drop(connection.await) });
    let mut calls = Vec::new();
    for _ in 0..CALLS_OF_EACH {
        client = client.ready().await.expect("a stream");
        calls.push(call(&mut client, endpoint, RANGE, message));
    }
    // The server need not begin the others.
    let first = calls.remove(0).await.expect("the first response's head");
    tokio::spawn(async move {
        // A response that is dropped resets its stream.
        let mut open = vec![first];
        for call in calls {
            open.extend(call.await.ok());
        }
        std::future::pending::<()>().await;
        drop((open, client));
    });
    connection
}

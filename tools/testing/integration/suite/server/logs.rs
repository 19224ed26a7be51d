//! Log files and levels, warnings about slow requests, and CPU profiles.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::grpc::{get_request, put_request};
use crate::harness::{Client, Launch, Program, READY_TIMEOUT, Server, http, only_urd, wait_for};

const SECRET: &str = "a value that no log may show";

/// The first line with this message and with this text in a field.
fn find(log: &str, message: &str, text: &str) -> Option<Value> {
    let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.find(|line| line["msg"] == message && line.to_string().contains(text))
}

/// Repeats requests until each kind has been slow, as durations are measured in steps of a few
/// milliseconds.
#[tokio::test]
async fn slow_requests_are_logged_with_their_stages_and_without_values() {
    if only_urd("etcd 3.4 logs them otherwise") {
        return;
    }
    let server = Launch::new(Program::Subject)
        .argument("--warning-unary-request-duration=1ns")
        .argument("--warning-apply-duration=1ns")
        .start();
    let mut client = Client::connect(&server.endpoint()).await;
    let find = |message: &str, text: &str| find(&server.log(), message, text);
    let mut put = None;
    let mut range = None;
    for _ in 0..100_000 {
        client.put(put_request("/jobs/7", SECRET.as_bytes())).await.expect("a put");
        client.range(get_request("/jobs/7")).await.expect("a get");
        put = put.or_else(|| find("request stats", "KV/Put"));
        range = range.or_else(|| find("request stats", "KV/Range"));
        if put.is_some() && range.is_some() {
            break;
        }
    }
    let put = put.expect("one of so many puts takes long enough");
    assert_eq!(put["level"], "warn");
    assert_eq!(put["response type"], "/etcdserverpb.KV/Put");
    assert_eq!(put["request content"], "key:\"/jobs/7\" value_size:28 ");
    assert_eq!((&put["request count"], &put["request size"]), (&1.into(), &39.into()));
    assert!(put["remote"].as_str().is_some_and(|it| it.starts_with("127.0.0.1:")), "{put}");
    assert!(put["response size"].as_u64().is_some_and(|bytes| bytes > 0), "{put}");
    for field in ["start time", "time spent", "queue", "log write", "replication", "apply"] {
        assert!(put[field].as_str().is_some_and(|text| !text.is_empty()), "{field}: {put}");
    }
    let range = range.expect("one of so many gets takes long enough");
    assert_eq!(range["request content"], "key:\"/jobs/7\"");
    assert_eq!(range["response count"], 1);

    let apply = find("apply request took too long", "value_size").expect("every put is slow");
    assert_eq!(apply["expected-duration"], "1ns");
    assert!(!server.log().contains(SECRET));
}

#[tokio::test]
async fn a_log_file_may_be_moved_and_another_output_may_be_full() {
    if only_urd("etcd goes on writing to a file that was moved") {
        return;
    }
    let directory = crate::harness::scratch_directory();
    let path = directory.path().join("urd.log");
    let mut server = Launch::new(Program::Subject)
        .argument(format!("--log-outputs=/dev/full,{}", path.display()))
        .start();
    let set_level = |level: &str| {
        let body = format!("{{\"Level\":\"{level}\"}}");
        let request = http::RawRequest {
            method: "PUT",
            path: "/config/local/log",
            headers: &[],
            body: body.as_bytes(),
        };
        http::exchange(&server.endpoint(), READY_TIMEOUT, &request).expect("an answer")
    };
    assert_eq!(set_level("loud").status, 400);
    assert_eq!(set_level("INFO").status, 204);
    let is_changed = || {
        let log = fs::read_to_string(&path).unwrap_or_default();
        find(&log, "the level of this log was changed", "info")
    };
    wait_for("the line", READY_TIMEOUT, is_changed);
    let moved = path.with_extension("1");
    fs::rename(&path, &moved).expect("move the log");
    assert_eq!(set_level("INFO").status, 204);
    wait_for("a new file", READY_TIMEOUT, is_changed);
    assert!(fs::read_to_string(&moved).expect("the old file").contains("\"msg\""));
    server.signal(Signal::HUP);
    let mut client = Client::connect(&server.endpoint()).await;
    client.put(put_request("a", b"b")).await.expect("a put after SIGHUP");
    server.assert_running("SIGHUP");
}

/// Unit tests check the format.
#[tokio::test]
async fn profiles_are_served_if_enabled() {
    if only_urd("etcd has other profiles, too") {
        return;
    }
    let get = |server: &Server, path: &str| {
        http::get(&server.endpoint(), path).unwrap_or_else(|error| panic!("GET {path}: {error}"))
    };
    let without = Server::start_fresh(Program::Subject);
    assert_eq!(get(&without, "/debug/pprof/").status, 404);
    let server = Launch::new(Program::Subject).argument("--enable-pprof").start();
    assert_eq!(get(&server, "/debug/pprof/").status, 200);
    let heap = get(&server, "/debug/pprof/heap");
    assert_eq!(heap.status, 404);
    assert!(heap.body.contains("heap"), "{heap:?}");

    let endpoint = server.endpoint();
    let path = "/debug/pprof/profile?seconds=1";
    // A build for tests has many symbols, which take a while on a busy machine.
    let get_profile = move || {
        let request = http::RawRequest { method: "GET", path, headers: &[], body: b"" };
        http::exchange(&endpoint, Duration::from_secs(30), &request).expect("an answer")
    };
    let profile = std::thread::spawn(get_profile);
    let mut client = Client::connect(&server.endpoint()).await;
    while !profile.is_finished() {
        client.put(put_request("a", b"b")).await.expect("a put while a profile is recorded");
    }
    let profile = profile.join().expect("the thread ends");
    assert_eq!(profile.status, 200);
    assert_eq!(profile.header("content-type"), Some("application/octet-stream"));
    assert!(profile.body.starts_with('\u{1f}'), "gzip");
}

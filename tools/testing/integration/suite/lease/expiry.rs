//! A single lease: it expires after its TTL and not before, also after restarts.

use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_stream::wrappers::UnboundedReceiverStream;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::mvccpb::event::EventType;

use super::{Bench, PATIENCE, keep_alives};
use crate::harness::grpc::{get_request, prefix_request};
use crate::harness::{Program, etcdctl_path, only_urd};

/// Allowed delay after the TTL.
const LATE_MAX: Duration = Duration::from_secs(2);

/// Watches a prefix. Returns after the first response.
async fn watch(bench: &mut Bench, prefix: &str) -> tonic::Streaming<pb::WatchResponse> {
    let pb::RangeRequest { key, range_end, .. } = prefix_request(prefix);
    let create = pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
    let (requests, receiver) = tokio::sync::mpsc::unbounded_channel();
    let union = Some(RequestUnion::CreateRequest(create));
    requests.send(pb::WatchRequest { request_union: union }).expect("it is open");
    let mut watch: tonic::Streaming<pb::WatchResponse> = bench
        .client
        .converse("/etcdserverpb.Watch/Watch", UnboundedReceiverStream::new(receiver))
        .await
        .expect("a watch");
    assert!(watch.message().await.expect("a response").expect("one").created);
    // Keeps the stream of requests open as long as the watch.
    std::mem::forget(requests);
    watch
}

/// The keys are deleted at one revision after the TTL, and each watcher gets the events once.
#[tokio::test]
async fn keys_expire_with_their_lease() {
    let mut bench = Bench::start(Program::Subject).await;
    let mut watch = watch(&mut bench, "k").await;
    let granted = Instant::now();
    bench.grant(7, 3).await;
    for key in ["k/b", "k/a", "k/c"] {
        bench.put(key, 7).await;
    }
    bench.put("k/stays", 0).await;
    let mut received = 0;
    let deleted = loop {
        let response = tokio::time::timeout(PATIENCE, watch.message()).await.expect("in time");
        let response = response.expect("a response").expect("one");
        let is_delete = |event: &urd_proto::mvccpb::Event| event.r#type() == EventType::Delete;
        if response.events.iter().all(is_delete) {
            break response;
        }
        assert!(!response.events.iter().any(is_delete), "of several revisions: {response:?}");
        received += response.events.len();
    };
    let lived = granted.elapsed();
    assert!(lived >= Duration::from_secs(3), "it has ended after {lived:?}");
    assert!(lived < Duration::from_secs(3) + LATE_MAX, "it has ended after {lived:?}");
    assert_eq!(received, 4);
    let keys: Vec<&[u8]> =
        deleted.events.iter().map(|event| &event.kv.as_ref().expect("a key").key[..]).collect();
    assert_eq!(keys, [b"k/a", b"k/b", b"k/c"]);
    for event in &deleted.events {
        assert_eq!(event.kv.as_ref().expect("a key").mod_revision, 6);
        assert_eq!(event.prev_kv.as_ref().expect("what it was").lease, 7);
    }
    let left = bench.client.range(prefix_request("k")).await.expect("a range");
    assert_eq!((left.count, left.header.expect("a header").revision), (1, 6));
    assert_eq!(bench.remaining(7).await, -1);
    let more = tokio::time::timeout(Duration::from_millis(500), watch.message()).await;
    assert!(more.is_err(), "received twice: {more:?}");
}

#[tokio::test]
async fn keepalives_extend_a_lease() {
    let mut bench = Bench::start(Program::Subject).await;
    bench.grant(7, 4).await;
    bench.put("k", 7).await;
    let (requests, mut answers) = keep_alives(&mut bench.client).await;
    let mut renewed = Instant::now();
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        renewed = Instant::now();
        requests.send(pb::LeaseKeepAliveRequest { id: 7 }).expect("the stream is open");
        let answer = answers.message().await.expect("an answer").expect("one");
        assert_eq!((answer.id, answer.ttl), (7, 4));
        let header = answer.header.expect("a header");
        assert!(header.revision == 2 && header.member_id != 0, "{header:?}");
    }
    assert_eq!(bench.client.range(get_request("k")).await.expect("a range").count, 1);
    let begin = Instant::now();
    while bench.client.range(get_request("k")).await.expect("a range").count == 1 {
        assert!(begin.elapsed() < Duration::from_secs(4) + LATE_MAX, "it does not end");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(renewed.elapsed() >= Duration::from_secs(4), "after {:?}", renewed.elapsed());
    requests.send(pb::LeaseKeepAliveRequest { id: 7 }).expect("the stream is open");
    let answer = answers.message().await.expect("an answer").expect("one");
    assert_eq!((answer.id, answer.ttl), (7, 0));
    // The server ends the stream when the client does.
    drop(requests);
    assert!(answers.message().await.expect("no error").is_none());
}

/// Checkpoints keep the remaining time, so a crash extends the lease by at most the time since the
/// last one.
#[tokio::test]
async fn the_remaining_time_survives_a_crash() {
    if only_urd("etcd 3.4 checkpoints after five minutes, and only with a flag") {
        return;
    }
    let mut bench = Bench::start(Program::Subject).await;
    bench.grant(7, 14).await;
    bench.grant(8, 14).await;
    bench.put("k", 7).await;
    tokio::time::sleep(Duration::from_millis(7000)).await;
    // A renewal removes the checkpoint before the response, so this lease has its full TTL.
    assert_eq!(bench.keep_alive(8).await, 14);
    bench.server.kill();
    let restarted = Instant::now();
    bench.restart().await;
    let left = bench.remaining(7).await;
    assert!((5..=9).contains(&left), "{left} s of 14 are left after 7 s, a checkpoint and a crash");
    let left = bench.remaining(8).await;
    assert!((12..=14).contains(&left), "{left} s of 14 are left after a renewal and a crash");
    while bench.client.range(get_request("k")).await.expect("a range").count == 1 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // At least 14 s after its grant.
    let lived = restarted.elapsed();
    assert!(lived > Duration::from_secs(7) && lived < Duration::from_secs(13), "{lived:?}");
    assert!(bench.remaining(8).await > 0);
}

/// An orderly stop writes checkpoints of all leases.
#[tokio::test(flavor = "multi_thread")]
async fn the_remaining_time_survives_a_stop() {
    if only_urd("etcd 3.4 starts all leases anew") {
        return;
    }
    let mut bench = Bench::start(Program::Subject).await;
    let begin = Instant::now();
    for id in 1..=1000 {
        bench.grant(id, 60).await;
    }
    tokio::time::sleep(Duration::from_millis(2200)).await;
    bench.server.signal(Signal::TERM);
    assert!(bench.server.wait_exit(PATIENCE).success());
    bench.restart().await;
    for id in [1, 1000] {
        let left = bench.remaining(id).await;
        // Whole seconds, plus one for the leader's uncertainty.
        let passed = i64::try_from(begin.elapsed().as_secs()).expect("not so long") + 2;
        assert!((60 - passed..=58).contains(&left), "{left} s of 60 are left after {passed} s");
    }
    let renewed = Instant::now();
    assert_eq!(bench.keep_alive(1).await, 60);
    let left = bench.remaining(1).await;
    assert!(left as f64 >= 59.0 - renewed.elapsed().as_secs_f64(), "{left} s of 60 are left");
}

/// etcdctl prints the same with Urd as with etcd.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn etcdctl_keeps_a_lease_alive() {
    for program in [Program::Etcd, Program::Subject] {
        let mut bench = Bench::start(program).await;
        bench.grant(0xabc, 5).await;
        let mut etcdctl = tokio::process::Command::new(etcdctl_path());
        etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &bench.server.endpoint()]);
        etcdctl.args(["lease", "keep-alive", "abc"]).stdin(Stdio::null()).stdout(Stdio::piped());
        let granted = Instant::now();
        let mut child = etcdctl.kill_on_drop(true).spawn().expect("start etcdctl");
        let mut lines = BufReader::new(child.stdout.take().expect("its output")).lines();
        let mut next_line = async || {
            let line = tokio::time::timeout(PATIENCE, lines.next_line()).await;
            line.expect("in time").expect("its output")
        };
        let kept = "lease 0000000000000abc keepalived with TTL(5)";
        while granted.elapsed() <= Duration::from_secs(5) {
            assert_eq!(next_line().await.as_deref(), Some(kept), "{program:?}");
        }
        bench.client.lease_revoke(pb::LeaseRevokeRequest { id: 0xabc }).await.expect("revoked");
        let mut rest = Vec::new();
        while let Some(line) = next_line().await {
            rest.push(line);
        }
        rest.retain(|line| line != kept);
        assert_eq!(rest, ["lease 0000000000000abc expired or revoked."], "{program:?}");
    }
}

/// The server ends open streams when it stops.
#[tokio::test]
async fn a_stopping_server_ends_its_keepalive_streams() {
    if only_urd("etcd 3.4 ends them with the code UNKNOWN") {
        return;
    }
    let mut bench = Bench::start(Program::Subject).await;
    let (_requests, mut answers) = keep_alives(&mut bench.client).await;
    bench.server.signal(Signal::TERM);
    let status = tokio::time::timeout(PATIENCE, answers.message()).await.expect("in time");
    assert_eq!(status.expect_err("the end").code(), tonic::Code::Unavailable);
    assert!(bench.server.wait_exit(Duration::from_secs(5)).success());
}

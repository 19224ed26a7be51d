//! Two releases in one cluster: the previous one, and the one under test.

use std::io::{Read, Write};
use std::net::TcpStream;

use urd_base::version::{PREVIOUS_RELEASE, SUPPORTED_VERSIONS};
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::response_op::Response;

use super::load::Load;
use crate::harness::grpc::prefix_request;
use crate::harness::{
    Cluster, FEW_ENTRIES, MANY_PUTS, Program, SETTLE_TIMEOUT, STEADY_LEADER, get_request, http,
    incompressible, is_built, only_urd, put_request, wait_for, wait_until,
};
use crate::urdutl;

/// Number of writers, and of readers.
const WRITERS: usize = 4;
/// The puts use few keys, so that the snapshot is small.
const KEYS: usize = 8;
const LAST_RELEASE_VERSION: u64 = PREVIOUS_RELEASE.0 as u64;

/// Stops a member, which transfers the leadership if it has it, and starts another program on its
/// data. At most two requests per client may fail: one when its connection ends, one when the
/// leader changes.
async fn exchange(cluster: &mut Cluster, load: &Load, name: &str, program: Program) {
    load.wait_for_progress(50).await;
    let before = load.failures();
    cluster.stop(name);
    if program != Program::Subject {
        urdutl::well(&["downgrade"], &cluster.data(name));
    }
    cluster.set_program(name, program);
    cluster.restart(name);
    load.wait_for_progress(50).await;
    let failed = load.failures() - before;
    assert!(failed <= 4 * WRITERS as u64, "{failed} requests failed as {name} was restarted");
}

/// Writes so much that a stopped member needs a snapshot from a leader with [`FEW_ENTRIES`], and
/// compacts it.
async fn outrun(cluster: &Cluster, leader: &str) {
    let mut client = cluster.client(leader).await;
    let value = incompressible(1 << 10);
    let mut revision = 0;
    for nth in 0..MANY_PUTS {
        let put = put_request(&format!("large/{}", nth % KEYS), &value);
        revision = client.put(put).await.expect("put").header.expect("a header").revision;
    }
    client.compact(pb::CompactionRequest { revision, physical: true }).await.expect("compact");
}

/// Stops `name` until it needs a snapshot, which `leader` sends.
async fn send_snapshot(cluster: &mut Cluster, leader: &str, name: &str) {
    cluster.hand_over(leader).await;
    let before = cluster.log(name).len();
    cluster.kill(name);
    outrun(cluster, leader).await;
    assert_eq!(cluster.wait_for_leader().await, leader);
    cluster.restart(name);
    wait_until("an installed snapshot", SETTLE_TIMEOUT, || {
        cluster.log(name)[before..].contains("installed a snapshot")
    });
}

/// The values that the ranges of a transaction have returned, in their order, and the previous
/// values of its deletions.
fn values(response: &pb::TxnResponse) -> Vec<String> {
    let texts = |pairs: &[urd_proto::mvccpb::KeyValue]| {
        let values = pairs.iter().map(|pair| String::from_utf8_lossy(&pair.value));
        vec![values.collect::<Vec<_>>().join(" ")]
    };
    let responses = response.responses.iter().filter_map(|step| step.response.as_ref());
    let found = responses.flat_map(|response| match response {
        Response::ResponseRange(range) => texts(&range.kvs),
        Response::ResponseDeleteRange(deletion) => texts(&deletion.prev_kvs),
        Response::ResponseTxn(nested) => values(nested),
        Response::ResponsePut(_) => Vec::new(),
    });
    found.collect()
}

/// Sends leases and a nested transaction through each member. Whichever release responds, the
/// results are the same, and all members have the same data.
async fn write_through_all(cluster: &Cluster, round: &str) {
    for name in cluster.names() {
        let mut client = cluster.client(&name).await;
        let key = |end: &str| format!("{round}/{name}/{end}");
        let grant = pb::LeaseGrantRequest { id: 0, ttl: 3600 };
        let lease = client.lease_grant(grant).await.expect("grant").id;
        client.put(put_request(&key("a"), b"old")).await.expect("put");
        // The member that proposes a value compresses it, and all others must be able to read it.
        let (text_key, text) = (format!("text/{round}/{name}"), name.repeat(40_000));
        client.put(put_request(&text_key, text.as_bytes())).await.expect("put");
        for reader in cluster.names() {
            let found = cluster.client(&reader).await.range(get_request(&text_key)).await;
            assert!(found.expect("get").kvs[0].value == text.as_bytes(), "{text_key} of {reader}");
        }

        let step = |request| pb::RequestOp { request: Some(request) };
        let list = || step(Request::RequestRange(prefix_request(&key(""))));
        let put = pb::PutRequest { lease, ..put_request(&key("b"), b"new") };
        let delete =
            pb::DeleteRangeRequest { key: key("a").into(), prev_kv: true, ..Default::default() };
        let success = vec![list(), step(Request::RequestDeleteRange(delete))];
        let nested = Request::RequestTxn(pb::TxnRequest { success, ..Default::default() });
        let success = vec![list(), step(Request::RequestPut(put)), step(nested), list()];
        let response = client.txn(pb::TxnRequest { success, ..Default::default() }).await;
        let found = values(&response.expect("a transaction"));
        assert_eq!(found, ["old", "old new", "old", "new"], "{round}, through {name}");

        client.lease_revoke(pb::LeaseRevokeRequest { id: lease }).await.expect("revoke");
        assert_eq!(client.range(get_request(&key("b"))).await.expect("get").count, 0);
    }
}

/// The line of a member's metrics with its origin and its timeline.
fn history(cluster: &Cluster, name: &str) -> Option<String> {
    let page = http::get(&cluster.endpoint(name), "/metrics").ok()?.body;
    page.lines().find(|line| line.starts_with("urd_history{")).map(str::to_owned)
}

/// Kills a member, and starts it with an empty directory.
fn lose_disk(cluster: &mut Cluster, name: &str) {
    cluster.kill(name);
    std::fs::remove_dir_all(cluster.data(name)).expect("remove the data directory");
    cluster.launch(name);
    wait_until("a voter that has rejoined", SETTLE_TIMEOUT, || {
        http::get(&cluster.endpoint(name), "/readyz").is_ok_and(|ready| ready.body == "ok\n")
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the last release (tools/testing/released.sh)"]
async fn members_of_the_last_release_are_upgraded_one_by_one() {
    let (release, version) = (Program::LastRelease, LAST_RELEASE_VERSION);
    if only_urd("it upgrades Urd") || !is_built(release) {
        return;
    }
    let flags = [FEW_ENTRIES, STEADY_LEADER, "--auto-rejoin"];
    let mut cluster = Cluster::start(release, 3, &flags);
    cluster.wait_for_version(version);
    let load = Load::start(&cluster, WRITERS);
    let [one, two, three] = cluster.names().try_into().expect("three members");
    let original = wait_for("a history", SETTLE_TIMEOUT, || history(&cluster, &one));

    // Each of the two leads, sends the other a snapshot, and replaces a member of the other
    // release.
    exchange(&mut cluster, &load, &one, Program::Subject).await;
    send_snapshot(&mut cluster, &two, &one).await;
    write_through_all(&cluster, "older leader").await;
    lose_disk(&mut cluster, &one);
    send_snapshot(&mut cluster, &one, &two).await;
    write_through_all(&cluster, "newer leader").await;
    lose_disk(&mut cluster, &three);

    // While one member has the earlier release, the others can go back to it.
    exchange(&mut cluster, &load, &two, Program::Subject).await;
    exchange(&mut cluster, &load, &one, release).await;
    assert_eq!(cluster.version(&two), Some(version));

    for name in [&one, &three] {
        exchange(&mut cluster, &load, name, Program::Subject).await;
    }
    cluster.wait_for_version(u64::from(SUPPORTED_VERSIONS.highest.0));
    for name in cluster.names() {
        assert_eq!(wait_for("a history", SETTLE_TIMEOUT, || history(&cluster, &name)), original);
    }
    write_through_all(&cluster, "upgraded").await;

    // If the cluster version has not risen, even a finished upgrade can be rolled back.
    if SUPPORTED_VERSIONS.highest == PREVIOUS_RELEASE {
        for name in [&one, &two, &three] {
            exchange(&mut cluster, &load, name, release).await;
        }
        write_through_all(&cluster, "rolled back").await;
    }
    load.check(&cluster).await;
}

#[test]
fn a_peer_older_than_the_last_release_is_refused_with_the_remedy() {
    const REMEDY: &str = "stop all of them and start the new release on their data";
    if only_urd("it speaks Urd's peer protocol") {
        return;
    }
    let cluster = Cluster::start(Program::Subject, 1, &[]);
    let [name] = cluster.names().try_into().expect("one member");

    // The HELLO of a process that wants to join, as `src/peer/FORMAT.md` describes it.
    let body = [&b"urd-peer"[..], &2_u32.to_le_bytes(), &4_u32.to_le_bytes(), &[0; 24]].concat();
    let checksum = crc32fast::hash(&[&[1][..], &40_u64.to_le_bytes(), &body].concat());
    let highest = PREVIOUS_RELEASE.0 - 1;
    let head = [40, 0, 0, 0, 1, highest, !highest, 0];
    let url = cluster.peer_url(&name);
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("connect");
    stream.set_read_timeout(Some(SETTLE_TIMEOUT)).expect("set a timeout");
    stream.write_all(&[&head[..], &checksum.to_le_bytes(), &body].concat()).expect("send");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("read until the member closes the connection");

    let response = String::from_utf8_lossy(&response);
    assert!(response.contains(REMEDY), "{response}");
    wait_until("the remedy in the log", SETTLE_TIMEOUT, || cluster.log(&name).contains(REMEDY));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the last release (tools/testing/released.sh)"]
async fn a_bootstrap_peer_of_the_last_release_may_start_before_or_after_the_cluster_forms() {
    if only_urd("it mixes releases") || !is_built(Program::LastRelease) {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let [older, two, three] = cluster.names().try_into().expect("three members");
    cluster.set_program(&older, Program::LastRelease);
    for (early, late) in [(&older, &three), (&three, &older)] {
        for name in cluster.names() {
            cluster.kill(&name);
            std::fs::remove_dir_all(cluster.data(&name)).expect("remove the data directory");
        }
        for name in [early, &two] {
            let flags: &[&str] = if *name == older { &[] } else { &["--bootstrap-with=majority"] };
            cluster.launch_with(name, flags);
        }
        cluster.wait_until_healthy(early);
        cluster.wait_until_healthy(&two);
        cluster.launch(late);
        cluster.wait_until_healthy(late);
        write_through_all(&cluster, "bootstrapped").await;
        cluster.wait_for_version(LAST_RELEASE_VERSION);
    }
}

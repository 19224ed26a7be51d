//! Etcds that are restored from snapshots of Urd must have all data.
//!
//! Debian's `etcdctl` and `etcd` restore and serve them, or with `URD_TEST_ETCD` that etcd and the
//! `etcdctl` and `etcdutl` in its directory.

mod contents;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;

use self::contents::{Contents, fill};
use crate::harness::{
    Client, Launch, Program, READY_TIMEOUT, Server, etcdctl_path, get_request, http, put_request,
    wait_until,
};

/// Runs a program of etcd, which must succeed. Returns its output.
fn run(program: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new(program);
    let Output { status, stdout, stderr } = command
        .env("ETCDCTL_API", "3")
        .args(arguments)
        .output()
        .unwrap_or_else(|error| panic!("run {}: {error}", program.display()));
    let stdout = String::from_utf8_lossy(&stdout);
    let stderr = String::from_utf8_lossy(&stderr);
    assert!(status.success(), "{} {arguments:?}: {stdout}{stderr}", program.display());
    stdout.into_owned()
}

/// The program that restores snapshots for [`Program::Etcd`].
fn restorer() -> PathBuf {
    let newer = Program::Etcd.path().with_file_name("etcdutl");
    if std::env::var_os("URD_TEST_ETCD").is_some() && newer.is_file() {
        newer
    } else {
        etcdctl_path()
    }
}

/// An etcd restored from a snapshot file.
fn restore(file: &Path, directory: &Path) -> Server {
    let data = directory.join("restored");
    let file = file.to_str().expect("UTF-8");
    let to = data.to_str().expect("UTF-8");
    let status = run(&restorer(), &["snapshot", "status", file]);
    assert!(status.split(", ").count() >= 4, "{status}");
    run(
        &restorer(),
        &[
            "snapshot",
            "restore",
            file,
            "--name=member",
            "--initial-cluster=member=http://127.0.0.1:1",
            "--initial-advertise-peer-urls=http://127.0.0.1:1",
            "--data-dir",
            to,
        ],
    );
    Launch::new(Program::Etcd).data_directory(&data).start()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn a_restored_etcd_has_all_data() {
    let urd = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&urd.endpoint()).await;
    fill(&mut client).await;
    let file = urd.directory().join("snapshot.db");
    let saving = tokio::task::spawn_blocking({
        let endpoint = urd.endpoint();
        let file = file.clone();
        move || {
            let file = file.to_str().expect("UTF-8");
            run(&etcdctl_path(), &["--endpoints", &endpoint, "snapshot", "save", file])
        }
    });
    // Puts continue meanwhile.
    let mut number = 0;
    while !saving.is_finished() {
        number += 1;
        client.put(put_request(&format!("during/{number}"), b"x")).await.expect("put");
    }
    assert!(saving.await.expect("no panic").contains("Snapshot saved at"));
    let etcd = restore(&file, urd.directory());
    let mut restored = Client::connect(&etcd.endpoint()).await;
    let revision = restored.range(get_request("a")).await;
    let revision = revision.expect("a range").header.expect("a header").revision;
    let expected = Contents::read(&mut client, revision).await;
    let found = Contents::read(&mut restored, revision).await;
    assert!(expected.keys() > 600, "{} keys", expected.keys());
    found.assert_equal(&expected);
    // The restored data can be changed, deleted and compacted.
    let delete = pb::DeleteRangeRequest { key: "m".into(), range_end: "\0".into(), prev_kv: false };
    restored.delete_range(delete).await.expect("delete");
    let compaction = pb::CompactionRequest { revision: revision + 1, physical: true };
    restored.compact(compaction).await.expect("compact");
    restored.defragment(pb::DefragmentRequest {}).await.expect("defragment");
    restored.put(put_request("m", b"again")).await.expect("put");
}

#[tokio::test]
#[ignore = "needs etcd and etcdctl"]
async fn each_state_of_a_compaction_can_be_restored() {
    let urd = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&urd.endpoint()).await;
    // The newest change is a deletion, and it is compacted.
    for number in 0..20 {
        let key = format!("k{}", number % 3);
        client.put(put_request(&key, &[number])).await.expect("put");
    }
    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let deleted = client.delete_range(delete).await.expect("delete");
    let revision = deleted.header.expect("a header").revision;
    client.compact(pb::CompactionRequest { revision, physical: false }).await.expect("compact");
    let file = urd.directory().join("snapshot.db");
    let name = file.to_str().expect("UTF-8");
    run(&etcdctl_path(), &["--endpoints", &urd.endpoint(), "snapshot", "save", name]);
    let etcd = restore(&file, urd.directory());
    let mut restored = Client::connect(&etcd.endpoint()).await;
    let expected = Contents::read(&mut client, revision).await;
    let found = Contents::read(&mut restored, revision).await;
    found.assert_same_data(&expected);
    // While there is no key, old versions of etcd include a deletion at the compacted revision in
    // the hash, and newer ones do not.
    let status = restored.status(pb::StatusRequest {}).await.expect("a status");
    if !status.version.starts_with("3.4.") {
        found.assert_equal(&expected);
    }
    assert_eq!(expected.keys(), 0);
    let put = restored.put(put_request("k0", b"")).await.expect("put");
    assert_eq!(put.header.expect("a header").revision, revision + 1, "no revision is used twice");
}

#[tokio::test]
#[ignore = "needs etcd and etcdctl"]
async fn an_empty_member_has_a_snapshot() {
    let urd = Server::start_fresh(Program::Subject);
    let file = urd.directory().join("snapshot.db");
    let name = file.to_str().expect("UTF-8");
    run(&etcdctl_path(), &["--endpoints", &urd.endpoint(), "snapshot", "save", name]);
    let etcd = restore(&file, urd.directory());
    let mut restored = Client::connect(&etcd.endpoint()).await;
    let put = restored.put(put_request("a", b"1")).await.expect("put");
    assert_eq!(put.header.expect("a header").revision, 2);
}

/// The messages have etcd's form: the sizes of the blobs add up to the announced one, and the hash
/// comes last. The client needs a thread of its own to cancel a call while the test waits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_have_the_remaining_size() {
    let urd = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&urd.endpoint()).await;
    fill(&mut client).await;
    let path = "/etcdserverpb.Maintenance/Snapshot";
    let messages: Vec<pb::SnapshotResponse> =
        client.collect(path, pb::SnapshotRequest::default()).await.expect("a snapshot");
    let (hash, pages) = messages.split_last().expect("messages");
    assert_eq!((hash.blob.len(), hash.remaining_bytes), (32, 0));
    assert!(!pages.is_empty(), "only a hash was sent");
    let mut remaining = 0;
    for message in pages.iter().rev() {
        assert_eq!(message.remaining_bytes, remaining);
        assert!(!message.blob.is_empty() && message.blob.len() <= 1 << 20);
        remaining += message.blob.len() as u64;
    }
    let version = &hash.version;
    assert!(version.starts_with("3.") && pages.iter().all(|message| message.version == *version));
    // A client that disconnects releases the snapshot.
    let first: pb::SnapshotResponse =
        client.first(path, pb::SnapshotRequest::default()).await.expect("a snapshot");
    assert_eq!(first.remaining_bytes + first.blob.len() as u64, remaining);
    let metrics = || http::get(&urd.endpoint(), "/metrics").expect("metrics").body;
    wait_until("the end of the snapshot in the metrics", READY_TIMEOUT, || {
        metrics().contains("\nurd_snapshots_under_way 0\n")
    });
    assert!(metrics().contains("\netcd_disk_backend_snapshot_duration_seconds_count 2\n"));
}

/// A put in a transaction.
fn put_operation(key: &[u8], value: &[u8], lease: i64) -> pb::RequestOp {
    let key = key.to_vec().into();
    let value = value.to_vec().into();
    let put = pb::PutRequest { key, value, lease, ..Default::default() };
    pb::RequestOp { request: Some(Request::RequestPut(put)) }
}

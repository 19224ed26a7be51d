//! Clusters restored from a backup of an etcd, and backups that must be refused.
//!
//! The etcd is Debian's 3.4, or that of `URD_TEST_ETCD`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;
use urd_proto::etcdserverpb as pb;
use urd_tools::lab::disk;

use crate::harness::{
    Client, Cluster, Program, Server, built, etcdctl_path, put_request, scratch_directory,
    small_disk,
};

/// Seconds. No lease expires during a test.
const TTL: i64 = 5000;
const ALL: (&str, &str) = ("\0", "\0");

fn run(program: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(program);
    command.args(arguments).env("ETCDCTL_API", "3");
    command.output().unwrap_or_else(|error| panic!("run {}: {error}", program.display()))
}

fn urdutl(arguments: &[&str]) -> Output {
    run(&built("urdutl"), arguments)
}

/// The output of a command that must succeed.
fn well(output: Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {stderr}", output.status);
    String::from_utf8(output.stdout).expect("text")
}

fn etcdctl(server: &Server, arguments: &[&str]) -> String {
    let endpoint = format!("--endpoints={}", server.endpoint());
    well(run(&etcdctl_path(), &[&[endpoint.as_str()][..], arguments].concat()))
}

fn range_at(revision: i64) -> pb::RangeRequest {
    let (key, end) = ALL;
    pb::RangeRequest { key: key.into(), range_end: end.into(), revision, ..Default::default() }
}

/// Writes versions, deletions, a compaction, transactions, leases, users and roles to an etcd.
/// Returns the compacted revision.
async fn fill(server: &Server) -> i64 {
    let mut client = Client::connect(&server.endpoint()).await;
    for nth in 0..200 {
        let value = format!("value {nth}").repeat(nth);
        client
            .put(put_request(&format!("key{:02}", nth * 7 % 60), value.as_bytes()))
            .await
            .expect("put");
        if nth % 9 == 0 {
            let key = format!("key{:02}", nth % 60).into();
            client
                .delete_range(pb::DeleteRangeRequest { key, ..Default::default() })
                .await
                .expect("delete");
        }
    }
    let compaction = pb::CompactionRequest { revision: 120, physical: true };
    client.compact(compaction).await.expect("compact");
    for id in [7, 8, -9] {
        client.lease_grant(pb::LeaseGrantRequest { ttl: TTL, id }).await.expect("grant");
        for key in ["key01", "leased"] {
            let put = pb::PutRequest { lease: id, ..put_request(&format!("{key}/{id}"), b"x") };
            client.put(put).await.expect("put");
        }
    }
    // The key's older versions have a lease that does not exist any more.
    let put = pb::PutRequest { lease: 8, ..put_request("key02", b"leased") };
    client.put(put).await.expect("put");
    client.put(put_request("key02", b"free")).await.expect("put");
    client.lease_revoke(pb::LeaseRevokeRequest { id: 8 }).await.expect("revoke");
    let puts = ["a\0b", "a", "a\0", "a\0\u{1}"].map(|key| put_request(key, b"in txn"));
    let puts =
        puts.map(|put| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) });
    client
        .txn(pb::TxnRequest { success: puts.into(), ..Default::default() })
        .await
        .expect("transaction");
    for words in [
        "user add root:secret",
        "user add reader:password",
        "role add readers",
        "role grant-permission readers read key0 key1",
        "role grant-permission readers readwrite a",
        "user grant-role reader readers",
        "user grant-role root root",
    ] {
        etcdctl(server, &words.split(' ').collect::<Vec<_>>());
    }
    compaction.revision
}

/// The data that must be equal before and after.
#[derive(Debug, PartialEq)]
struct Contents {
    hash: u32,
    keys: Vec<pb::RangeResponse>,
    leases: Vec<(i64, i64, Vec<bytes::Bytes>)>,
    users: Vec<pb::AuthUserGetResponse>,
    role: pb::AuthRoleGetResponse,
}

impl Contents {
    async fn of(client: &mut Client, compacted: i64, revision: i64) -> Contents {
        let hash = client.hash_kv(pb::HashKvRequest { revision }).await.expect("hash").hash;
        let mut keys = Vec::new();
        for at in [compacted, compacted + 1, (compacted + revision) / 2, revision - 1, revision] {
            let range = client.range(range_at(at)).await.expect("range");
            keys.push(pb::RangeResponse { header: None, ..range });
        }
        let mut leases = Vec::new();
        for id in [-9, 7, 8] {
            let request = pb::LeaseTimeToLiveRequest { id, keys: true };
            let lease = client.lease_time_to_live(request).await.expect("lease");
            let mut keys = lease.keys;
            keys.sort_unstable();
            leases.push((lease.id, lease.granted_ttl, keys));
        }
        let mut users = Vec::new();
        for name in ["root", "reader"] {
            let request = pb::AuthUserGetRequest { name: name.to_owned() };
            let user = client.call("/etcdserverpb.Auth/UserGet", request).await.expect("user");
            users.push(pb::AuthUserGetResponse { header: None, ..user });
        }
        let request = pb::AuthRoleGetRequest { role: "readers".to_owned() };
        let role: pb::AuthRoleGetResponse =
            client.call("/etcdserverpb.Auth/RoleGet", request).await.expect("role");
        Contents {
            hash,
            keys,
            leases,
            users,
            role: pb::AuthRoleGetResponse { header: None, ..role },
        }
    }
}

/// An etcd with data, and a backup of it.
async fn backed_up(directory: &Path) -> (Server, PathBuf, i64) {
    let etcd = Server::start_fresh(Program::Etcd);
    let compacted = fill(&etcd).await;
    let file = directory.join("backup.db");
    etcdctl(&etcd, &["snapshot", "save", file.to_str().expect("UTF-8")]);
    (etcd, file, compacted)
}

#[tokio::test]
#[ignore = "needs etcd and etcdctl"]
async fn a_cluster_is_restored_from_a_backup_of_etcd() {
    let directory = scratch_directory();
    let (etcd, file, compacted) = backed_up(directory.path()).await;
    let mut client = Client::connect(&etcd.endpoint()).await;
    let revision =
        client.range(range_at(0)).await.expect("range").header.expect("a header").revision;
    let expected = Contents::of(&mut client, compacted, revision).await;
    drop(etcd);

    let file = file.to_str().expect("UTF-8");
    let status = well(urdutl(&["snapshot", "status", file, "-w", "json"]));
    let status: Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!(status["revision"], revision);
    assert_eq!(status["totalKey"], expected.keys.last().expect("a range").count);

    let mut cluster = Cluster::start_prepared(Program::Subject, 3, |member| {
        let restored = well(urdutl(&[
            "snapshot",
            "restore",
            file,
            &format!("--name={}", member.name),
            &format!("--data-dir={}", member.data.display()),
            &format!("--initial-cluster={}", member.initial_cluster),
            &format!("--initial-advertise-peer-urls=http://{}", member.peer),
        ]));
        assert!(restored.starts_with(&format!("restored revision {revision} with ")), "{restored}");
        let data = format!("--data-dir={}", member.data.display());
        assert!(well(urdutl(&["check", &data])).ends_with("clean\n"));
    });
    for name in cluster.names() {
        let mut client = cluster.client(&name).await;
        assert_eq!(Contents::of(&mut client, compacted, revision).await, expected, "{name}");
    }
    let mut client = cluster.client("infra1").await;
    let put = client.put(put_request("after", b"1")).await.expect("put");
    assert!(put.header.expect("a header").revision > revision + 1_000_000_000, "a gap follows");
    let enable = pb::AuthEnableRequest {};
    let enabled = client.call("/etcdserverpb.Auth/AuthEnable", enable).await;
    let _: pb::AuthEnableResponse = enabled.expect("root has its role");
    client.log_in("reader", "wrong").await.expect_err("another password");
    client.log_in("reader", "password").await.expect("the password of before");
    for name in cluster.names() {
        cluster.stop(&name);
        let data = format!("--data-dir={}", cluster.data(&name).display());
        assert!(well(urdutl(&["check", &data])).ends_with("clean\n"));
    }
}

/// The error of a restore that must fail and leave no files.
fn refusal(file: &Path, data: &Path, arguments: &[&str]) -> String {
    let data_flag = format!("--data-dir={}", data.display());
    let file = file.to_str().expect("UTF-8");
    let output =
        urdutl(&[&["snapshot", "restore", file, data_flag.as_str()][..], arguments].concat());
    assert!(!output.status.success());
    let siblings =
        std::fs::read_dir(data.parent().expect("a parent")).expect("list a directory of ours");
    let name = data.file_name().expect("a name").to_string_lossy().into_owned();
    for sibling in siblings {
        let sibling = sibling.expect("list a directory of ours").file_name();
        assert!(!sibling.to_string_lossy().starts_with(&name), "{} was left", sibling.display());
    }
    String::from_utf8(output.stderr).expect("text")
}

#[tokio::test]
#[ignore = "needs etcd and etcdctl"]
async fn incomplete_backups_are_refused() {
    let directory = scratch_directory();
    let (etcd, file, _) = backed_up(directory.path()).await;
    let whole = std::fs::read(&file).expect("read the backup");
    let broken = directory.path().join("broken.db");
    let data = directory.path().join("data");
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 4;
    let mut other_hash = whole.clone();
    *other_hash.last_mut().expect("a hash") ^= 1;
    let database = &whole[..whole.len() - 32];
    for (bytes, expected) in [
        (&whole[..whole.len() / 2], "truncated"),
        (&whole[..whole.len() - 1], "no hash at the end of the file"),
        (&flipped[..], "its SHA-256 is"),
        (&other_hash[..], "its SHA-256 is"),
        (&[][..], "the file is empty"),
        (database, "--skip-hash-check"),
        (&b"no backup\n".repeat(5000)[..], "not an etcd database"),
    ] {
        std::fs::write(&broken, bytes).expect("write a file of ours");
        let text = refusal(&broken, &data, &[]);
        assert!(text.contains(expected), "{expected}: {text}");
        let status = urdutl(&["snapshot", "status", broken.to_str().expect("UTF-8")]);
        // A database without a hash is readable.
        let code = i32::from(!expected.contains("hash"));
        assert_eq!(status.status.code(), Some(code), "{expected}: {status:?}");
    }
    // The database of a running etcd.
    let running = etcd.data_directory().join("member/snap/db");
    let text = refusal(&running, &data, &["--skip-hash-check"]);
    assert!(text.contains("a running etcd uses this file"), "{text}");

    // Without a hash the same database is accepted only with a flag.
    std::fs::write(&broken, database).expect("write a file of ours");
    let broken = broken.to_str().expect("UTF-8");
    let data_flag = format!("--data-dir={}", data.display());
    well(urdutl(&["snapshot", "restore", broken, &data_flag, "--skip-hash-check"]));
    // An existing directory is never overwritten.
    let output = urdutl(&["snapshot", "restore", file.to_str().expect("UTF-8"), &data_flag]);
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && text.contains("is not empty"), "{text}");
    assert!(well(urdutl(&["check", &data_flag])).ends_with("clean\n"));
}

#[tokio::test]
#[ignore = "needs root, loop devices, etcd and etcdctl"]
async fn a_restore_to_a_full_disk_leaves_no_files() {
    let directory = scratch_directory();
    let Some(disk) = small_disk(directory.path(), 64 << 20) else { return };
    let (_etcd, file, _) = backed_up(directory.path()).await;
    disk::fill(disk.path(), 64 << 10).expect("fill the disk");
    let text = refusal(&file, &disk.path().join("data"), &[]);
    assert!(text.contains("No space left on device"), "{text}");
}

#[tokio::test]
#[ignore = "needs etcd and etcdctl"]
async fn a_restore_can_increase_the_revision() {
    let directory = scratch_directory();
    let (_etcd, file, _) = backed_up(directory.path()).await;
    let file = file.to_str().expect("UTF-8");
    let status = well(urdutl(&["snapshot", "status", file, "-w", "json"]));
    let status: Value = serde_json::from_str(&status).expect("JSON");
    let revision = status["revision"].as_i64().expect("a revision") + 1000;
    let data = directory.path().join("data");
    let data_flag = format!("--data-dir={}", data.display());
    let alone = urdutl(&["snapshot", "restore", file, &data_flag, "--bump-revision=1000"]);
    assert_eq!(alone.status.code(), Some(2), "without --mark-compacted");
    let flags = ["--bump-revision=1000", "--mark-compacted"];
    well(urdutl(&[&["snapshot", "restore", file, data_flag.as_str()][..], &flags].concat()));
    let hash = well(urdutl(&["hashkv", "-w", "json", &data_flag]));
    let hash: Value = serde_json::from_str(&hash).expect("JSON");
    assert_eq!(
        (&hash["hash_revision"], &hash["compact_revision"]),
        (&revision.into(), &revision.into())
    );
}

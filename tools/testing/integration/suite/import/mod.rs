//! The data of a killed etcd, imported to Urd with `urdutl import` and exported back with
//! `urdutl export`.
//!
//! etcd is Debian's 3.4 with the v2 API, or the one of `URD_TEST_ETCD`. It writes `.snap` files
//! often and is killed soon after the last writes. So all three places have data: database, `.snap`
//! file and log.
//!
//! - [`state`]: the responses of a server about all its data
//! - [`refusals`]: damaged, running and other directories are refused without leaving files

mod refusals;
mod state;

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::harness::{Cluster, Launch, Program, Server, built, only_urd};
use state::{ResponsesByName, etcdctl, v2};

/// Entries between two `.snap` files.
const SNAPSHOT_COUNT: u32 = 40;

/// The etcd under test. It may have the v2 API.
struct Etcd {
    server: Server,
    has_v2: bool,
}

impl Etcd {
    /// Starts an etcd, on an existing data directory if there is one.
    fn start(data: Option<&Path>) -> Self {
        let version = Launch::new(Program::Etcd).argument("--version").run().stdout;
        let has_v2 = ["3.4.", "3.5."].iter().any(|it| version.contains(&format!("Version: {it}")));
        let mut launch = Launch::new(Program::Etcd);
        launch = launch.argument(format!("--snapshot-count={SNAPSHOT_COUNT}"));
        if has_v2 {
            launch = launch.argument("--enable-v2");
        }
        if let Some(data) = data {
            launch = launch.data_directory(data);
        }
        Self { server: launch.start(), has_v2 }
    }

    /// Writes through both APIs and kills the server.
    fn filled() -> (Self, ResponsesByName) {
        let mut etcd = Self::start(None);
        let endpoint = etcd.server.endpoint();
        fill_v3(&endpoint);
        if etcd.has_v2 {
            fill_v2(&endpoint);
        }
        // Entries after the last .snap file that are not in the database yet.
        for nth in 0..10 {
            etcdctl(&endpoint, &["put", &format!("late{nth}"), "1"]);
        }
        if etcd.has_v2 {
            v2(&endpoint, "PUT", "/keys/late/deep/_hidden", "value=1&ttl=6000");
            v2(&endpoint, "POST", "/keys/queue", "value=third");
        }
        let state = ResponsesByName::of(&endpoint, etcd.has_v2);
        etcd.server.kill();
        (etcd, state)
    }
}

fn fill_v3(endpoint: &str) {
    let run = |arguments: &[&str]| etcdctl(endpoint, arguments);
    for nth in 0..30 {
        run(&["put", &format!("key{}", nth % 20), &format!("value {nth}")]);
    }
    let granted = run(&["lease", "grant", "5000"]);
    let lease = granted.split_whitespace().nth(1).expect("an id");
    run(&["put", "leased", "1", &format!("--lease={lease}")]);
    run(&["lease", "grant", "6000"]);
    run(&["del", "key1", "key12"]);
    let transaction = "value(\"key5\") != \"x\"\n\nput key5 a\nput key6 b\ndel key7\n\n\n\n";
    state::etcdctl_with_input(endpoint, &["txn"], transaction);
    run(&["compact", "25"]);
    run(&["role", "add", "reader"]);
    run(&["role", "grant-permission", "reader", "read", "a", "b"]);
    run(&["user", "add", "ann:secret"]);
    run(&["user", "grant-role", "ann", "reader"]);
}

fn fill_v2(endpoint: &str) {
    let run = |method: &str, path: &str, body: &str| v2(endpoint, method, path, body);
    run("PUT", "/keys/a/b", "value=1");
    run("PUT", "/keys/a/b?prevValue=1", "value=2");
    // A refused request, which is refused again when the log is applied.
    run("PUT", "/keys/a/b?prevValue=1", "value=3");
    run("PUT", "/keys/empty", "dir=true&ttl=7000");
    run("PUT", "/keys/_hidden", "value=h");
    run("POST", "/keys/queue", "value=first");
    run("POST", "/keys/queue", "value=second");
    run("PUT", "/keys/gone", "value=1&ttl=1");
    run("PUT", "/auth/users/root", r#"{"user":"root","password":"secret"}"#);
    run(
        "PUT",
        "/auth/roles/r",
        r#"{"role":"r","permissions":{"kv":{"read":["/a/*"],"write":[]}}}"#,
    );
    run("PUT", "/auth/users/bob", r#"{"user":"bob","password":"secret","roles":["r"]}"#);
    crate::harness::wait_until("a key of v2 to expire", crate::harness::READY_TIMEOUT, || {
        run("GET", "/keys/gone", "").contains("errorCode")
    });
    for nth in 0..SNAPSHOT_COUNT {
        run("PUT", "/keys/often", &format!("value={nth}"));
    }
    run("DELETE", "/keys/a?recursive=true", "");
    run("PUT", "/keys/a/c", "value=<ä>&ttl=8000");
    run("PUT", "/keys/a/c", "refresh=true&ttl=9000&prevExist=true");
}

fn urdutl(arguments: &[&str]) -> Output {
    let mut command = Command::new(built("urdutl"));
    command.args(arguments).stdin(Stdio::null()).output().expect("run urdutl")
}

/// Runs a command that must succeed.
fn well(arguments: &[&str]) -> String {
    let output = urdutl(arguments);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{arguments:?}: {errors}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn text(path: &Path) -> &str {
    path.to_str().expect("paths of ours are UTF-8")
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn all_data_are_imported_and_exported_back() {
    if only_urd("it has Urd's directories") {
        return;
    }
    let (etcd, expected) = Etcd::filled();
    let old = etcd.server.data_directory();
    let directory = etcd.server.directory();
    let new: PathBuf = directory.join("urd");
    let printed = well(&["import", "--from", text(old), "--data-dir", text(&new)]);
    assert!(printed.starts_with("imported revision "), "{printed}");
    assert_eq!(well(&["check", "--data-dir", text(&new)]).lines().last(), Some("clean"));

    let launch = Launch::new(Program::Subject).argument("--enable-v2").data_directory(&new);
    let mut urd = launch.start();
    expected.assert_equals(&ResponsesByName::of(&urd.endpoint(), etcd.has_v2), "etcd's and Urd's");
    // The member accepts writes and keeps them.
    etcdctl(&urd.endpoint(), &["put", "new", "1"]);
    if etcd.has_v2 {
        v2(&urd.endpoint(), "PUT", "/keys/new", "value=1");
    }
    let expected = ResponsesByName::of(&urd.endpoint(), etcd.has_v2);
    urd.kill();

    let back = directory.join("back");
    let printed = well(&["export", "--data-dir", text(&new), "--to", text(&back)]);
    assert!(printed.starts_with("exported revision "), "{printed}");
    let again = Etcd::start(Some(&back));
    let found = ResponsesByName::of(&again.server.endpoint(), etcd.has_v2);
    // At its start, etcd makes writes that count in v2's index.
    expected.without_v2_index().assert_equals(&found.without_v2_index(), "Urd's and etcd's");
    etcdctl(&again.server.endpoint(), &["put", "newer", "1"]);
}

/// Its members are only in the log, and count in v2's index.
#[test]
#[ignore = "needs etcd"]
fn a_new_etcd_without_snap_file_is_imported() {
    if only_urd("it has Urd's directories") {
        return;
    }
    let mut etcd = Etcd::start(None);
    if !etcd.has_v2 {
        return;
    }
    let endpoint = etcd.server.endpoint();
    let created = v2(&endpoint, "POST", "/keys/queue", "value=1");
    let created: Value = serde_json::from_str(&created).expect("v2's API answers JSON");
    let index = created["node"]["createdIndex"].as_u64().expect("an index");
    etcd.server.kill();
    let old = etcd.server.data_directory();
    let new = etcd.server.directory().join("urd");
    let printed = well(&["import", "--from", text(old), "--data-dir", text(&new)]);
    assert!(
        printed.ends_with(&format!("imported 2 nodes of v2's API, at index {index}\n")),
        "{printed}"
    );
}

/// Its last writes are only in the log, which does not show that they are committed.
#[test]
#[ignore = "needs etcd and etcdctl"]
fn a_member_of_three_can_start_a_new_cluster() {
    if only_urd("it has Urd's directories") {
        return;
    }
    let mut etcd = Cluster::start(Program::Etcd, 3, &[]);
    let names = etcd.names();
    let endpoint = etcd.endpoint(&names[0]);
    for nth in 0..5 {
        etcdctl(&endpoint, &["put", &format!("key{nth}"), "1"]);
    }
    let json = |text: &str| serde_json::from_str::<Value>(text).expect("JSON");
    let expected = json(&etcdctl(&endpoint, &["endpoint", "hashkv", "-w", "json"]));
    names.iter().for_each(|name| etcd.kill(name));

    let data = etcd.data(&names[0]);
    let new = data.with_extension("urd");
    let import = ["import", "--from", text(&data), "--data-dir", text(&new)];
    let refused = urdutl(&import);
    let errors = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(2), "{errors}");
    for word in ["a cluster of 3", "--initial-cluster=infra1=http://", "Its log ends with entry "] {
        assert!(errors.contains(word), "without {word:?}: {errors}");
    }
    let flags = [
        "--name=a",
        "--initial-cluster=a=http://127.0.0.1:2380",
        "--initial-advertise-peer-urls=http://127.0.0.1:2380",
    ];
    well(&[&import[..], &flags].concat());
    let found = json(&well(&["hashkv", "--data-dir", text(&new), "-w", "json"]));
    assert_eq!(found["hash"], expected[0]["HashKV"]["hash"]);
}

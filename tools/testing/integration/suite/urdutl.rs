//! `urdutl` with the directories of real servers. Its output must agree with the server, it must
//! find damage, and it must change nothing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::Signal;
use serde_json::Value;
use urd_base::version::SUPPORTED_VERSIONS;
use urd_proto::etcdserverpb as pb;

use crate::harness::grpc::put_request;
use crate::harness::{
    Client, Launch, Program, READY_TIMEOUT, Server, built, only_urd, ports, process, store_files,
    wait_for, wait_until,
};

const PAGE_BYTES: u64 = 4096;
/// A value with its own pages.
const LONG_BYTES: usize = 50_000;
const PUTS: usize = 200;

/// The result of a run.
struct Printed {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

fn urdutl(arguments: &[&str], data: &Path) -> Printed {
    let output = Command::new(built("urdutl"))
        .args(arguments)
        .arg("--data-dir")
        .arg(data)
        .stdin(Stdio::null())
        .output()
        .expect("run urdutl");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("urdutl prints text");
    Printed { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
}

/// The output of a run that must succeed.
pub(crate) fn well(arguments: &[&str], data: &Path) -> String {
    let printed = urdutl(arguments, data);
    assert_eq!(printed.code, Some(0), "{arguments:?}: {}{}", printed.stdout, printed.stderr);
    assert_eq!(printed.stderr, "", "{arguments:?}");
    printed.stdout
}

pub(crate) fn json(arguments: &[&str], data: &Path) -> Value {
    serde_json::from_str(&well(arguments, data)).expect("JSON")
}

/// Checks that a run ends with `code` and that its output has each of `words`.
fn complains(arguments: &[&str], data: &Path, code: i32, words: &[&str]) {
    let printed = urdutl(arguments, data);
    assert_eq!(printed.code, Some(code), "{arguments:?}: {}{}", printed.stdout, printed.stderr);
    for word in words {
        assert!(
            printed.stderr.contains(word),
            "{arguments:?}, without {word:?}: {}",
            printed.stderr
        );
    }
}

/// Checks that the data of a killed server are valid and have the server's hash. An incomplete last
/// write is only a warning.
pub(crate) fn assert_sound(data: &Path, hash: &pb::HashKvResponse) {
    let check = urdutl(&["check"], data);
    assert_eq!(check.code, Some(0), "{}{}", check.stdout, check.stderr);
    let revision = format!("--rev={}", hash.hash_revision);
    let printed = urdutl(&["hashkv", &revision, "-w", "json"], data);
    assert_hash(&serde_json::from_str(&printed.stdout).expect("JSON"), hash);
}

fn assert_hash(found: &Value, hash: &pb::HashKvResponse) {
    assert_eq!(found["hash"], hash.hash);
    assert_eq!(found["hash_revision"], hash.hash_revision);
    assert_eq!(found["compact_revision"], hash.compact_revision);
}

/// All files below a directory with their content.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory).expect("list a directory of ours") {
        let path = entry.expect("list a directory of ours").path();
        if path.is_symlink() {
            continue;
        }
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            let bytes = std::fs::read(&path).expect("read a file of ours");
            found.insert(path, bytes);
        }
    }
    found
}

fn flip_bit(path: &Path, offset: u64) {
    let mut bytes = std::fs::read(path).expect("read a file of ours");
    bytes[usize::try_from(offset).expect("an offset in a file")] ^= 4;
    std::fs::write(path, bytes).expect("write a file of ours");
}

/// The last responses of a server with data.
struct Filled {
    server: Server,
    hash: pb::HashKvResponse,
}

/// A killed server with checkpoints and later entries: versions, deletions, a long value, a
/// transaction, a compaction.
async fn filled() -> Filled {
    let server = Launch::new(Program::Subject).argument("--snapshot-count=40").on_disk().start();
    let mut client = Client::connect(&server.endpoint()).await;
    client.put(put_request("long", &[b'x'; LONG_BYTES])).await.expect("put");
    for nth in 0..PUTS {
        let value = format!("value {nth}");
        client
            .put(put_request(&format!("key{:03}", nth % 150), value.as_bytes()))
            .await
            .expect("put");
    }
    let delete =
        pb::DeleteRangeRequest { key: "key00".into(), range_end: "key01".into(), prev_kv: false };
    assert_eq!(client.delete_range(delete).await.expect("delete").deleted, 10);
    let put = pb::request_op::Request::RequestPut(put_request("in txn", b"1"));
    let success = vec![pb::RequestOp { request: Some(put) }];
    client.txn(pb::TxnRequest { success, ..Default::default() }).await.expect("transaction");
    let compaction = pb::CompactionRequest { revision: 100, physical: true };
    client.compact(compaction).await.expect("compact");
    client.put(put_request("last", b"12345")).await.expect("put");
    let hash = client.hash_kv(pb::HashKvRequest::default()).await.expect("hash");
    // Waits until no checkpoint is running.
    process::settle(server.pid());
    Filled { server, hash }
}

/// Checks that checkpoint and log are as [`filled`] left them and have the server's hash.
fn assert_as_filled(data: &Path, hash: &pb::HashKvResponse) {
    let before = files(data);
    let clean = well(&["check"], data);
    assert!(clean.starts_with("checkpoint: ") && clean.ends_with("\nclean\n"), "{clean}");

    let status = json(&["status", "-w", "json"], data);
    let number = |path: &str| status.pointer(path).and_then(Value::as_i64).expect(path);
    let applied = number("/checkpoint/applied_index");
    let last = number("/log/last_index");
    assert!(applied >= 40 && last >= applied && number("/log/first_index") <= applied + 1);
    assert!(last > i64::try_from(PUTS).expect("few"), "each put has an entry");
    assert!(number("/checkpoint/number") >= 1 && number("/checkpoint/files") >= 3);
    assert!(number("/checkpoint/bytes_in_use") <= number("/checkpoint/bytes"));
    assert!(number("/log/hard_state/commit") <= last && number("/log/hard_state/term") >= 1);
    assert_eq!(status["identity"]["member_id"], status["log"]["hard_state"]["vote"]);
    assert!(well(&["status"], data).contains(&format!("\nlog.last_index: {last}\n")));

    assert_hash(&json(&["hashkv", "-w", "json"], data), hash);
    // The checkpoint's hash is that of its last revision.
    let alone = json(&["hashkv", "--checkpoint-only", "-w", "json"], data);
    assert_eq!(alone["hash_revision"], status["store"]["revision"]);
    complains(&["hashkv", "--rev=1000000"], data, 2, &["future revision"]);
    complains(&["hashkv", "--rev=50"], data, 2, &["compacted"]);
    assert!(files(data) == before, "nothing was changed");
}

#[tokio::test]
async fn the_output_for_a_valid_directory_agrees_with_its_server() {
    if only_urd("its directory is its own") {
        return;
    }
    let Filled { mut server, hash } = filled().await;
    server.kill();
    let data = server.data_directory().to_owned();
    assert_as_filled(&data, &hash);
    server.restart();
    let mut client = Client::connect(&server.endpoint()).await;
    let again = client.hash_kv(pb::HashKvRequest::default()).await.expect("hash");
    assert_eq!((again.hash, again.hash_revision), (hash.hash, hash.hash_revision));
    server.signal(Signal::TERM);
    assert!(server.wait_exit(READY_TIMEOUT).success());
    assert_as_filled(&data, &hash);
}

#[tokio::test]
async fn dumps_have_all_writes() {
    if only_urd("its directory is its own") {
        return;
    }
    let Filled { mut server, hash } = filled().await;
    server.kill();
    let data = server.data_directory();

    let log = well(&["wal", "dump"], data);
    assert!(log.starts_with("hard state: term "), "{log}");
    let last =
        json(&["status", "-w", "json"], data)["log"]["last_index"].as_u64().expect("an index");
    for line in [
        &format!("  put key=\"long\" value={LONG_BYTES} bytes\n")[..],
        "  delete range key=\"key00\" end=\"key01\"\n",
        "  txn compares=0 then=[put key=\"in txn\" value=1 bytes] else=[]\n",
        "  compaction revision=100 physical\n",
        "  put key=\"last\" value=5 bytes\n",
        &format!("\nentry {last} term "),
    ] {
        assert!(log.contains(line), "without {line:?}:\n{log}");
    }
    let two =
        well(&["wal", "dump", &format!("--from={}", last - 1), &format!("--to={last}")], data);
    assert_eq!(two.lines().filter(|line| line.starts_with("entry ")).count(), 2, "{two}");
    assert!(two.contains("  put key=\"last\" value=5 bytes\n"), "{two}");

    let tree = well(&["tree", "dump", "--replay"], data);
    let revision = hash.hash_revision;
    for line in [
        &format!(" revision {revision}, compacted 100, ")[..],
        "\n\"key020\" mod=173.0 create=23 version=2 lease=0 value=9 bytes\n",
        "\n\"key005\" mod=203.5 deleted\n",
        &format!("\n\"last\" mod={revision}.0 create={revision} version=1 lease=0 value=5 bytes\n"),
    ] {
        assert!(tree.contains(line), "without {line:?}:\n{tree}");
    }
    let some = well(&["tree", "dump", "--replay", "--keys-only", "--prefix=key02"], data);
    let keys: Vec<String> = (20..30).map(|nth| format!("\"key{nth:03}\"")).collect();
    assert_eq!(some.lines().collect::<Vec<_>>(), keys);
    // The checkpoint does not have the last entries.
    assert!(well(&["tree", "dump"], data).contains("\n\"key030\" "));
}

#[tokio::test]
async fn a_damaged_page_is_reported_and_ends_the_server() {
    if only_urd("its directory is its own") {
        return;
    }
    let Filled { mut server, .. } = filled().await;
    server.kill();
    let data = server.data_directory();
    well(&["defrag"], data);
    let (path, _) = store_files(data, ".tables").pop().expect("a run of the tables");
    flip_bit(&path, 10);
    let named =
        format!("{}: damaged at offset 0: the page checksum does not match", path.display());
    for command in [&["check"][..], &["status"], &["hashkv"], &["tree", "dump"]] {
        complains(command, data, 1, &[&named]);
    }
    // The log is intact, and is checked too.
    assert!(urdutl(&["check"], data).stdout.starts_with("log: entries "));
    well(&["wal", "dump"], data);

    let client = ports::free();
    let peer = ports::free();
    let ended = Launch::new(Program::Subject)
        .argument(format!("--data-dir={}", data.display()))
        .argument(format!("--listen-client-urls=http://127.0.0.1:{client}"))
        .argument(format!("--advertise-client-urls=http://127.0.0.1:{client}"))
        .argument(format!("--listen-peer-urls=http://127.0.0.1:{peer}"))
        .argument(format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}"))
        .argument(format!("--initial-cluster=default=http://127.0.0.1:{peer}"))
        .run();
    assert!(!ended.status.success() && ended.stderr.contains(&named), "{ended:?}");
}

#[tokio::test]
async fn every_damaged_page_and_missing_file_is_reported() {
    if only_urd("its directory is its own") {
        return;
    }
    let Filled { mut server, .. } = filled().await;
    server.kill();
    let data = server.data_directory();
    // Afterwards the manifest lists all files.
    well(&["defrag"], data);
    let mut pages = 0;
    for (path, bytes) in store_files(data, "") {
        let sound = std::fs::read(&path).expect("read a file of ours");
        // The last page may have nothing but the trailer.
        for offset in (0..(bytes - PAGE_BYTES).max(1)).step_by(PAGE_BYTES as usize) {
            flip_bit(&path, offset + 20);
            let named = format!("{}: damaged at offset {offset}: ", path.display());
            complains(&["check"], data, 1, &[&named]);
            // No command may panic, and damaged data have no hash.
            assert!(matches!(urdutl(&["status"], data).code, Some(0 | 1)));
            complains(&["hashkv"], data, 1, &[&named]);
            std::fs::write(&path, &sound).expect("write a file of ours");
            pages += 1;
        }
        if path.extension().is_some() {
            std::fs::remove_file(&path).expect("remove a file of ours");
            complains(
                &["check"],
                data,
                1,
                &[&format!("{}: ", path.display()), "is missing or empty"],
            );
            std::fs::write(&path, &sound).expect("write a file of ours");
        }
    }
    assert!(pages > 4, "{pages} pages");
    well(&["check"], data);
}

fn wait_for_newest_version(server: &Server) {
    let newest = format!("\"urdcluster\":{}", SUPPORTED_VERSIONS.highest);
    wait_for("the newest cluster version", READY_TIMEOUT, || {
        let page = crate::harness::http::get(&server.endpoint(), "/version").ok()?;
        page.body.find(&newest)
    });
}

#[test]
fn status_has_the_cluster_version_before_the_first_checkpoint() {
    if only_urd("its directory is its own") {
        return;
    }
    let mut server = Server::start_fresh(Program::Subject);
    wait_for_newest_version(&server);
    server.kill();
    // The kill may have torn the last write, which gives a warning.
    let printed = urdutl(&["status", "-w", "json"], server.data_directory());
    let status: Value = serde_json::from_str(&printed.stdout).expect(&printed.stderr);
    assert_eq!(status["checkpoint"], Value::Null, "{status}");
    assert_eq!(status["cluster_version"], SUPPORTED_VERSIONS.highest.0, "{status}");
}

#[tokio::test]
async fn a_downgrade_is_refused_once_the_cluster_version_has_risen() {
    if only_urd("its directory is its own") {
        return;
    }
    let Filled { mut server, .. } = filled().await;
    wait_for_newest_version(&server);
    server.kill();
    let data = server.data_directory();
    let before = files(server.data_directory());
    let printed = urdutl(&["downgrade"], data);
    assert_ne!(printed.code, Some(0));
    assert!(printed.stderr.contains("the previous release cannot open"), "{}", printed.stderr);
    assert!(files(data) == before, "nothing was changed");
}

#[tokio::test]
async fn damage_in_the_log_is_named() {
    if only_urd("its directory is its own") {
        return;
    }
    let Filled { mut server, .. } = filled().await;
    server.kill();
    let data = server.data_directory();
    // A value with later writes after it: it was acknowledged.
    let needle = format!("value {}", PUTS - 5).into_bytes();
    let log = files(&data.join("member/wal"));
    let mut segments =
        log.iter().filter(|(path, _)| path.extension().is_some_and(|it| it == "segment"));
    let place = segments.find_map(|(path, bytes)| {
        let at = memchr::memmem::find(bytes, &needle)?;
        Some((path, at as u64))
    });
    let (path, at) = place.expect("the value is in the log");
    flip_bit(path, at);
    let printed = urdutl(&["check"], data);
    assert_eq!(printed.code, Some(1), "{}", printed.stderr);
    let begin = format!("urdutl: {}: damaged at offset ", path.display());
    let rest = printed.stderr.strip_prefix(&begin).unwrap_or_else(|| panic!("{}", printed.stderr));
    let offset: u64 = rest.split(':').next().and_then(|it| it.parse().ok()).expect("an offset");
    // The write with the value begins at an earlier block.
    assert!(offset <= at && at - offset < PAGE_BYTES, "{offset}, the bit is at {at}");
    complains(&["wal", "dump"], data, 1, &[&begin]);
    complains(&["hashkv"], data, 1, &[&begin]);
    // The checkpoint is intact.
    assert!(printed.stdout.starts_with("checkpoint: ") && !printed.stdout.contains("clean"));
    well(&["tree", "dump"], data);
}

/// Without its checkpoint, a trimmed log has lost the entries before.
#[tokio::test]
async fn a_missing_checkpoint_is_reported() {
    if only_urd("its directory is its own") {
        return;
    }
    let Filled { mut server, .. } = filled().await;
    server.kill();
    let data = server.data_directory().to_owned();
    let log = data.join("member/wal");
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|it| it == "segment");
    let before: Vec<PathBuf> = files(&log).into_keys().filter(is_segment).collect();
    // The next start uses new segments. The old ones are removed after a checkpoint.
    server.restart();
    let mut client = Client::connect(&server.endpoint()).await;
    for nth in 0..PUTS {
        client.put(put_request(&format!("more{nth}"), b"1")).await.expect("put");
    }
    wait_until("the log to be trimmed", READY_TIMEOUT, || before.iter().all(|path| !path.exists()));
    server.kill();
    well(&["check"], &data);
    std::fs::write(data.join("member/snap/urd/tree/checkpoint"), b"")
        .expect("write a file of ours");
    complains(&["check"], &data, 1, &["the log holds entries ", "the last applied entry is 1"]);
    complains(&["hashkv"], &data, 1, &["the last applied entry is 1"]);

    for segment in files(&log).into_keys().filter(is_segment) {
        std::fs::remove_file(segment).expect("remove a file of ours");
    }
    complains(&["check"], &data, 1, &["the end of the log is lost"]);
    std::fs::remove_file(data.join("member/snap/urd/log-end")).expect("remove a file of ours");
    assert!(well(&["check"], &data).starts_with("checkpoint: none\n"), "nothing is sound");
    std::fs::remove_file(data.join("member/snap/urd/identity.json"))
        .expect("remove a file of ours");
    complains(&["check"], &data, 1, &["no identity.json"]);
}

#[tokio::test]
async fn a_directory_that_cannot_be_read() {
    let server = Server::start_fresh(Program::Subject);
    if only_urd("its directory is its own") {
        return;
    }
    let data = server.data_directory();
    let used = format!("data directory {} is in use by another server", data.display());
    let missing = server.directory().join("missing");
    let empty = server.directory().join("empty");
    std::fs::create_dir(&empty).expect("make a directory of ours");
    for command in [&["status"][..], &["check"], &["hashkv"], &["wal", "dump"], &["tree", "dump"]] {
        complains(command, data, 2, &[&used]);
        complains(command, &missing, 2, &[&format!("{}", missing.display()), "No such file"]);
        complains(command, &empty, 2, &[&format!("{}", empty.display()), "No such file"]);
    }
    assert!(!missing.exists() && files(&empty).is_empty());
    complains(&["hashkv", "--rev=x"], data, 2, &["invalid value"]);
    complains(&["frobnicate"], data, 2, &["unrecognized subcommand"]);
}

/// Neither the server nor `urdutl` may report such data as damaged, or change them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_a_newer_version_are_not_changed() {
    if only_urd("it has Urd's directories") {
        return;
    }
    let Filled { mut server, .. } = filled().await;
    server.kill();
    let data = server.data_directory().to_owned();
    // A start deletes the files of an interrupted checkpoint, and so does this.
    well(&["defrag"], &data);
    let before = files(&data);
    let later = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        if let Some(identity) = bytes.strip_prefix(b"{\n  \"format\": 2") {
            return [b"{\n  \"format\": 9", identity].concat();
        }
        if bytes.ends_with(b"urdf") {
            bytes.push(0);
        }
        // The log's segments and the manifest have the format's number, and then another layout.
        for page in bytes.chunks_mut(4096).take(2) {
            if page.starts_with(b"urd-wal\n") || page.starts_with(b"urd-tree") {
                page[8] = 9;
                page[12..80].fill(0xaa);
            }
        }
        bytes
    };
    for kind in ["identity.json", "segment", "snap/urd/tree/checkpoint"] {
        let changed = before.iter().filter(|(path, _)| path.to_string_lossy().ends_with(kind));
        changed.for_each(|(path, bytes)| std::fs::write(path, later(bytes)).expect("write"));
        let newer = files(&data);
        assert_ne!(newer, before, "{kind}");
        let words = ["written by a newer version: start that one; delete nothing"];
        complains(&["status"], &data, 2, &words);
        let listen = |flag: &str| format!("--{flag}=http://127.0.0.1:{}", ports::free());
        let ended = Launch::new(Program::Subject)
            .argument(format!("--data-dir={}", data.display()))
            .argument(listen("listen-client-urls"))
            .argument(format!("--advertise-client-urls=http://127.0.0.1:{}", ports::free()))
            .argument(listen("listen-peer-urls"))
            .run();
        let printed = ended.stdout + &ended.stderr;
        assert!(!ended.status.success() && printed.contains(words[0]), "{kind}: {printed}");
        assert!(!printed.contains("damaged") && files(&data) == newer, "{kind}: {printed}");
        before.iter().for_each(|(path, bytes)| std::fs::write(path, bytes).expect("write"));
    }
    server.restart();
    let mut client = Client::connect(&server.endpoint()).await;
    let last = client.range(crate::harness::get_request("last")).await.expect("get");
    assert_eq!(last.kvs[0].value, b"12345"[..]);
}

//! Point-in-time restores: every revision can be restored, also after crashes during archiving.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fastrand::Rng;
use serde_json::Value;
use urd_proto::etcdserverpb as pb;
use urd_tools::lab::disk;

use crate::harness::{
    Client, Cluster, FEW_ENTRIES, Launch, MANY_PUTS, Program, READY_TIMEOUT, SETTLE_TIMEOUT,
    assert_logged, built, get_request, http, incompressible, only_urd, put_request,
    scratch_directory, small_disk, wait_until,
};
use crate::urdutl;

/// Number of restored revisions; `URD_RESTORES` changes it.
const RESTORES: usize = 15;
const KILLS: usize = 6;
const WRITES_PER_KILL: usize = 150;
const INTERVAL: &str = "--archive-interval=100ms";
/// Size of the disk for an archive that becomes full.
const DISK_BYTES: u64 = 16 << 20;

/// HashKV at the time when a revision was the newest.
#[derive(Debug, PartialEq, Eq)]
struct Hash {
    hash: u32,
    compacted: i64,
}

async fn hash(client: &mut Client) -> (i64, Hash) {
    let answer = client.hash_kv(pb::HashKvRequest { revision: 0 }).await.expect("HashKV");
    (answer.hash_revision, Hash { hash: answer.hash, compacted: answer.compact_revision })
}

fn run(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(built("urdutl"));
    let output = command.args(arguments).output().expect("run urdutl");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(text(&output.stderr)),
    }
}

fn flag(name: &str, value: impl std::fmt::Display) -> String {
    format!("--{name}={value}")
}

/// An archive, and a directory for restores.
struct Archive {
    directory: PathBuf,
    data: PathBuf,
}

impl Archive {
    fn beside(directory: &Path) -> Archive {
        Archive { directory: directory.join("archive"), data: directory.join("restored") }
    }

    /// Creates a data directory from the archive.
    fn restore(&self, moment: &str) -> Result<String, String> {
        std::fs::remove_dir_all(&self.data).ok();
        let archive = flag("archive", self.directory.display());
        let data = flag("data-dir", self.data.display());
        let arguments = ["restore", &archive, &data, moment];
        run(arguments.split_at(if moment.is_empty() { 3 } else { 4 }).0)
    }

    fn hash(&self) -> Hash {
        let found = urdutl::json(&["hashkv", "-w", "json"], &self.data);
        let number = |name: &str| found[name].as_i64().expect("a number");
        let hash = u32::try_from(number("hash")).expect("32 bits");
        Hash { hash, compacted: number("compact_revision") }
    }

    /// The first and last revision of each range.
    fn list(&self) -> Vec<(i64, i64)> {
        let directory = self.directory.display().to_string();
        let listed = run(&["archive", "list", &directory, "-w", "json"]).expect("list an archive");
        let spans: Vec<Value> = serde_json::from_str(&listed).expect("JSON");
        let number = |span: &Value, name: &str| span[name].as_i64().expect("a number");
        spans
            .iter()
            .map(|span| (number(span, "first_revision"), number(span, "last_revision")))
            .collect()
    }

    fn log(&self, flags: &[&str]) -> Result<String, String> {
        run(&[&["archive", "log", &self.directory.display().to_string()], flags].concat())
    }

    fn wait_for(&self, revision: i64) {
        wait_until("the archive to have a revision", SETTLE_TIMEOUT, || {
            let spans = if self.directory.exists() { self.list() } else { Vec::new() };
            spans.last().is_some_and(|(_, last)| *last >= revision)
        });
    }
}

/// Makes a random change. Leases live longer than the test.
async fn change(client: &mut Client, rng: &mut Rng, newest: i64) {
    let key = |rng: &mut Rng| format!("key/{:02}", rng.u8(..60));
    match rng.u8(..20) {
        0 => {
            let request = pb::LeaseGrantRequest { id: rng.i64(1..1000), ttl: 3600 };
            // The lease may exist already.
            client.lease_grant(request).await.ok();
        }
        1 => {
            let one = key(rng);
            let other = key(rng);
            let request = pb::DeleteRangeRequest {
                key: one.clone().min(other.clone()).into(),
                range_end: one.max(other).into(),
                prev_kv: false,
            };
            client.delete_range(request).await.expect("delete");
        }
        2 if newest > 20 => {
            let revision = newest - rng.i64(0..10);
            client.compact(pb::CompactionRequest { revision, physical: false }).await.ok();
        }
        _ => {}
    }
    let value = vec![rng.u8(..); rng.usize(..500)];
    client.put(put_request(&key(rng), &value)).await.expect("put");
}

/// Writes and kills the server repeatedly. Returns the hash of each revision.
async fn write_and_kill(launch: Launch, archive: &Archive, rng: &mut Rng) -> BTreeMap<i64, Hash> {
    let mut server = launch
        .argument(flag("archive-dir", archive.directory.display()))
        .argument(INTERVAL)
        .start();
    let mut hashes = BTreeMap::new();
    for _ in 0..KILLS {
        let mut client = Client::connect(&server.endpoint()).await;
        let mut newest = hash(&mut client).await.0;
        for _ in 0..rng.usize(WRITES_PER_KILL / 2..WRITES_PER_KILL * 3 / 2) {
            change(&mut client, rng, newest).await;
            let (revision, hash) = hash(&mut client).await;
            newest = revision;
            hashes.insert(revision, hash);
        }
        server.kill();
        server.restart();
    }
    archive.wait_for(*hashes.keys().last().expect("there were writes"));
    hashes
}

async fn restore_random_revisions(launch: Launch, restores: usize) {
    if only_urd("etcd has no archive") {
        return;
    }
    let number = |name: &str, default: usize| {
        std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
    };
    let seed = number("URD_SEED", 1);
    let restores = number("URD_RESTORES", restores);
    println!("seed {seed}, {restores} restores");
    let mut rng = Rng::with_seed(seed as u64);
    let directory = scratch_directory();
    let archive = Archive::beside(directory.path());
    let hashes = write_and_kill(launch, &archive, &mut rng).await;
    let spans = archive.list();
    assert_eq!(spans.len(), 1, "no gap: {spans:?}");
    let revisions: Vec<i64> =
        hashes.keys().copied().filter(|revision| *revision > spans[0].0).collect();
    let log = archive.log(&[]).expect("the log");
    let revision = |line: &str| line.split(' ').nth(1).and_then(|word| word.parse().ok());
    let mut logged: Vec<i64> = log.lines().filter_map(revision).collect();
    logged.dedup();
    assert!(logged.into_iter().eq(spans[0].0 + 1..=spans[0].1), "each revision, in order: {log}");
    for _ in 0..restores {
        let revision = *rng.choice(&revisions).expect("there are revisions");
        let printed = archive.restore(&flag("to-revision", revision)).expect("restore");
        assert!(printed.starts_with(&format!("restored revision {revision} of ")), "{printed}");
        assert_eq!(&archive.hash(), &hashes[&revision], "revision {revision}");
    }
    let error = archive.restore("--to-revision=1000000").expect_err("a revision to come");
    assert!(
        error.contains("revision 1000000 is not in the archive, which has revisions"),
        "{error}"
    );
    assert!(!archive.data.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_revision_can_be_restored_after_kills() {
    restore_random_revisions(Launch::new(Program::Subject), RESTORES).await;
}

/// Checkpoints trim the log, which the archive still needs after a crash.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoints_cause_no_gap_in_an_archive() {
    let launch = Launch::new(Program::Subject).argument("--snapshot-count=20");
    restore_random_revisions(launch, RESTORES / 3).await;
}

#[tokio::test]
async fn a_time_is_restored_and_a_server_continues_from_there() {
    if only_urd("etcd has no archive") {
        return;
    }
    let directory = scratch_directory();
    let archive = Archive::beside(directory.path());
    let launch = Launch::new(Program::Subject)
        .argument(flag("archive-dir", archive.directory.display()))
        .argument(INTERVAL);
    let server = launch.start();
    let mut client = Client::connect(&server.endpoint()).await;
    let good = client.put(put_request("key", b"good")).await.expect("put");
    archive.wait_for(good.header.expect("every answer has a header").revision);
    // The time of the restore is rounded down to milliseconds.
    tokio::time::sleep(Duration::from_millis(20)).await;
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    tokio::time::sleep(Duration::from_millis(20)).await;
    let newest = client.put(put_request("key", b"bad")).await.expect("put");
    archive.wait_for(newest.header.expect("every answer has a header").revision);
    drop(server);

    let time = rfc_3339(since.as_millis());
    let printed = archive.restore(&flag("to-time", &time)).expect("restore");
    assert!(printed.contains("with 1 keys"), "{printed}");
    let restored = Launch::new(Program::Subject).data_directory(&archive.data).start();
    let mut client = Client::connect(&restored.endpoint()).await;
    let found = client.range(get_request("key")).await.expect("get");
    assert_eq!(found.kvs[0].value, "good");
    client.put(put_request("key", b"better")).await.expect("put");
    drop(restored);

    let error = archive.restore("--to-time=2020-01-01T00:00:00Z").expect_err("before the archive");
    assert!(
        error.contains("the state of 2020-01-01T00:00:00.000Z is not in the archive"),
        "{error}"
    );
    archive.restore("").expect("the newest state");
}

/// In the form of `date`.
fn rfc_3339(milliseconds: u128) -> String {
    let seconds = milliseconds / 1000;
    let rest = milliseconds % 1000;
    let output = Command::new("date")
        .args(["-u", "-d", &format!("@{seconds}"), "+%Y-%m-%dT%H:%M:%S"])
        .output()
        .expect("run date");
    format!("{}.{rest:03}Z", String::from_utf8_lossy(&output.stdout).trim())
}

#[tokio::test]
#[ignore = "needs root and loop devices"]
async fn a_full_archive_disk_does_not_stop_puts() {
    if only_urd("etcd has no archive") {
        return;
    }
    let directory = scratch_directory();
    let Some(disk) = small_disk(directory.path(), DISK_BYTES) else { return };
    let archive = Archive::beside(disk.path());
    let mut server = Launch::new(Program::Subject)
        .argument(flag("archive-dir", archive.directory.display()))
        .argument(INTERVAL)
        .start();
    let mut client = Client::connect(&server.endpoint()).await;
    let first = client.put(put_request("before", b"1")).await.expect("put");
    archive.wait_for(first.header.expect("every answer has a header").revision);
    disk::fill(disk.path(), 100 << 10).expect("fill the disk");
    let endpoint = server.endpoint();
    let is_failing = || http::metric(&endpoint, "urd_archive_failing") == 1.0;
    let value = incompressible(64 << 10);
    let mut puts = 0;
    while !is_failing() {
        client.put(put_request(&format!("full/{}", puts % 8), &value)).await.expect("put");
        puts += 1;
        assert!(puts < 2000, "the archive does not fill its disk");
    }
    for nth in 0..50 {
        client.put(put_request(&format!("full/{}", nth % 8), &value)).await.expect("put");
    }
    assert_logged("cannot archive: ", || server.log());
    // The server also starts with a full archive disk.
    server.kill();
    server.restart();
    let mut client = Client::connect(&server.endpoint()).await;
    client.put(put_request("full", &value)).await.expect("put");

    disk::free(disk.path()).expect("remove the ballast");
    let last = client.put(put_request("after", b"1")).await.expect("put");
    archive.wait_for(last.header.expect("every answer has a header").revision);
    wait_until("the failure to end", SETTLE_TIMEOUT, || {
        http::metric(&server.endpoint(), "urd_archive_failing") == 0.0
    });
    server.assert_running("a full archive disk");
    drop(server);
    let data = Archive::beside(directory.path()).data;
    let archive = Archive { directory: archive.directory.clone(), data };
    archive.restore("").expect("restore");
    assert!(archive.hash().hash != 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_continues_its_archive_after_a_snapshot() {
    if only_urd("etcd has no archive") {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &[FEW_ENTRIES]);
    let follower = cluster.follower().await;
    let directory = scratch_directory();
    let archive = Archive::beside(directory.path());
    let archive_dir = flag("archive-dir", archive.directory.display());
    let more = [archive_dir.as_str(), INTERVAL];
    cluster.kill(&follower);
    cluster.launch_with(&follower, &more);
    cluster.wait_until_healthy(&follower);
    let leader = cluster.wait_for_leader().await;
    let mut client = cluster.client(&leader).await;
    let first = client.put(put_request("first", b"1")).await.expect("put");
    archive.wait_for(first.header.expect("every answer has a header").revision);
    cluster.kill(&follower);
    let value = incompressible(32 << 10);
    for nth in 0..MANY_PUTS {
        client.put(put_request(&format!("large/{}", nth % 20), &value)).await.expect("put");
    }
    cluster.launch_with(&follower, &more);
    cluster.wait_until_healthy(&follower);
    client.put(put_request("last", b"1")).await.expect("put");
    let (revision, expected) = hash(&mut client).await;
    archive.wait_for(revision);
    assert_logged("installed a snapshot", || cluster.log(&follower));
    assert_eq!(archive.list().len(), 2, "a gap where the snapshot was installed");
    archive.restore(&flag("to-revision", revision)).expect("restore");
    assert_eq!(archive.hash(), expected);

    // Each member needs its own directory.
    let another = cluster.follower().await;
    if another != follower {
        cluster.kill(&another);
        cluster.launch_with(&another, &more);
        wait_until("a member to refuse", READY_TIMEOUT, || {
            cluster.log(&another).contains("choose an empty --archive-dir for it")
        });
    }
}

#[tokio::test]
async fn the_log_has_compacted_changes_with_their_times() {
    if only_urd("etcd has no archive") {
        return;
    }
    let directory = scratch_directory();
    let archive = Archive::beside(directory.path());
    let launch = Launch::new(Program::Subject).argument(INTERVAL);
    let server = launch.argument(flag("archive-dir", archive.directory.display())).start();
    let mut client = Client::connect(&server.endpoint()).await;
    // The first base must be older than the first put.
    archive.wait_for(1);
    for (key, value) in [("a/1", &b"one"[..]), ("b", &[b'x'; 3000]), ("a/2", b"\xff")] {
        client.put(put_request(key, value)).await.expect("put");
    }
    archive.wait_for(4);
    tokio::time::sleep(Duration::from_millis(5)).await;
    let key = "a/".into();
    let range_end = "a0".into();
    client.delete_range(pb::DeleteRangeRequest { key, range_end, prev_kv: false }).await.unwrap();
    client.compact(pb::CompactionRequest { revision: 5, physical: true }).await.expect("compact");
    client.put(put_request("a/1", b"")).await.expect("put");
    archive.wait_for(6);

    let changes = |flags: &[&str]| -> Vec<String> {
        let line = |line: &str| line.split_once(' ').expect("a time").1.to_owned();
        archive.log(flags).expect("the log").lines().map(line).collect()
    };
    let deletions = ["5 DELETE \"a/1\"", "5 DELETE \"a/2\""];
    assert_eq!(changes(&["--from-revision=5", "--to-revision=5"]), deletions);
    assert_eq!(changes(&["b"]), ["3 PUT \"b\" (3000 bytes)"]);
    assert_eq!(changes(&["a/2", "--values"]), ["4 PUT \"a/2\" \"\\xff\"", deletions[1]]);
    assert_eq!((changes(&["a/"]).len(), changes(&["--prefix", "a/"]).len()), (0, 5));
    let json = archive.log(&["-w=json", "--values"]).expect("the log");
    let all: Vec<Value> = json.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((&all[0]["key"], &all[0]["value"]), (&"YS8x".into(), &"b25l".into()));
    let time = |name: &str, nth: usize| flag(name, all[nth]["time"].as_str().expect("a time"));
    assert_eq!(changes(&[&time("to-time", 2)]).len(), 3);
    assert_eq!(changes(&[&time("from-time", 3)])[..2], deletions);
    let error = archive.log(&[&time("from-time", 3), &time("to-time", 2)]).expect_err("no range");
    assert!(error.contains("--from-time is after --to-time"), "{error}");
}

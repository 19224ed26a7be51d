//! First starts: accepted directories, no files after a failure, and flags that later starts
//! ignore.

use std::fs::{self, File};
use std::net::TcpListener;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};
use urd_proto::etcdserverpb as pb;

use super::start::refuses_to_start;
use crate::harness::{
    Client, Launch, Program, Server, assert_logged, directory_on_disk, get_request, only_urd,
    ports, put_request, subject_is_etcd, wait_for, wait_until,
};

const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
/// Time for a signal to end a start on a busy machine.
const PROMPT: Duration = Duration::from_secs(10);

#[test]
fn a_directory_with_other_data_is_refused() {
    if only_urd("it reads its own data") {
        return;
    }
    let directory = directory_on_disk();
    fs::create_dir_all(directory.path().join("member/snap")).expect("a directory of ours");
    fs::write(directory.path().join("member/snap/db"), "bolt").expect("a file of ours");
    let start = || Launch::new(Program::Subject).member("a", directory.path());
    refuses_to_start(start(), &["cannot take over the data of etcd", "member/snap/db"]);
    let left: Vec<_> = fs::read_dir(directory.path()).expect("list it").flatten().collect();
    assert_eq!(left.len(), 1, "nothing was written there: {left:?}");

    let member = directory.path().join("member");
    fs::rename(member.join("snap"), member.join("notes")).expect("rename");
    refuses_to_start(start(), &["not empty", "notes"]);
}

/// A new volume has `lost+found`, and network storage may have hidden files.
#[test]
fn a_fresh_volume_is_empty() {
    let directory = directory_on_disk();
    for name in ["lost+found", ".snapshot", "wal/lost+found"] {
        fs::create_dir_all(directory.path().join(name)).expect("a directory of ours");
    }
    let wal = directory.path().join("wal").display().to_string();
    let data = directory.path().join("data");
    fs::create_dir_all(data.join("lost+found")).expect("a directory of ours");
    let launch = Launch::new(Program::Subject).data_directory(&data);
    let mut server = launch.argument(format!("--wal-dir={wal}")).start();
    server.kill();
    server.restart();
    assert!(!server.log().contains("lost+found"), "{}", server.log());
}

/// If the log's disk is not mounted, or its flag is missing, the member must not start without its
/// log.
#[test]
fn a_later_start_needs_its_log() {
    if only_urd("it reads its own data") {
        return;
    }
    let directory = directory_on_disk();
    let data = directory.path().join("data");
    let wal = directory.path().join("wal");
    let launch = Launch::new(Program::Subject).data_directory(&data);
    let mut server = launch.argument(format!("--wal-dir={}", wal.display())).start();
    server.kill();
    let without = Launch::new(Program::Subject).member("member", &data);
    refuses_to_start(without, &["holds no log", "--wal-dir"]);
    server.restart();
}

#[tokio::test]
async fn later_starts_ignore_flags_of_the_first_start() {
    let mut server = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&server.endpoint()).await;
    client.put(put_request("key", b"value")).await.expect("put");
    for flags in [
        &["--initial-cluster=other=http://127.0.0.1:1"][..],
        &["--initial-cluster=member=http://127.0.0.1:1", "--initial-cluster-token=x"],
        &["--initial-cluster=nonsense"],
        &["--name=renamed", "--initial-cluster-state=existing"],
        // The log's last entries still have the old name.
        &["--name=member"],
    ] {
        server.kill();
        server.add_arguments(flags);
        server.restart();
        let mut client = Client::connect(&server.endpoint()).await;
        let answer = client.range(get_request("key")).await.expect("get");
        assert_eq!(answer.kvs[0].value, &b"value"[..], "{flags:?}");
    }
    // Not with etcd: its words are its own.
    if !subject_is_etcd() {
        assert_logged("only applies at bootstrap", || server.log());
    }
}

/// A start that finds its port in use must not store anything, as its peer URL would be permanent.
#[tokio::test]
async fn a_start_that_cannot_listen_stores_nothing() {
    let directory = directory_on_disk();
    let taken = TcpListener::bind(("127.0.0.1", ports::free())).expect("bind a free port");
    let url = format!("http://{}", taken.local_addr().expect("its address"));
    let launch = Launch::new(Program::Subject).argument(format!("--listen-peer-urls={url}"));
    let launch = launch
        .argument(format!("--data-dir={}", directory.path().display()))
        .argument(format!("--initial-advertise-peer-urls={url}"))
        .argument(format!("--initial-cluster=default={url}"));
    refuses_to_start(launch, &["in use"]);

    let server = Launch::new(Program::Subject).data_directory(directory.path()).start();
    let mut client = Client::connect(&server.endpoint()).await;
    let members: pb::MemberListResponse =
        client.call(MEMBER_LIST, pb::MemberListRequest::default()).await.expect("member list");
    assert_eq!(members.members[0].peer_urls, [format!("http://{}", server.peer_endpoint())]);
}

/// After `kill -9` the old process may hold its files for a while.
#[test]
fn a_start_waits_for_the_lock_of_an_ending_process() {
    if only_urd("it locks other files") {
        return;
    }
    let mut server = Server::start_fresh(Program::Subject);
    server.kill();
    let lock =
        File::open(server.data_directory().join("member/snap/urd/LOCK")).expect("the lock file");
    flock(&lock, FlockOperation::LockExclusive).expect("lock it");
    let held = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(2));
        drop(lock);
    });
    server.restart();
    held.join().expect("the lock was let go of");
}

/// The start waits first for a lock, then for a member that accepts connections and does not
/// respond.
#[test]
fn a_signal_ends_a_start() {
    if only_urd("it ends by the signal itself") {
        return;
    }
    let directory = directory_on_disk();
    let lock = File::create(directory.path().join("LOCK")).expect("a file of ours");
    flock(&lock, FlockOperation::LockExclusive).expect("lock it");
    ends_on_a_signal(
        Launch::new(Program::Subject).member("a", directory.path()),
        "another process has the data directory",
    );

    let silent = TcpListener::bind("127.0.0.1:0").expect("bind any port");
    let silent = silent.local_addr().map(|address| (silent, address)).expect("its address");
    let other = directory_on_disk();
    let peer = format!("http://127.0.0.1:{}", ports::free());
    let joins = Launch::new(Program::Subject)
        .member("a", other.path())
        .argument("--initial-cluster-state=existing")
        .argument(format!("--initial-cluster=a={peer},b=http://{}", silent.1));
    ends_on_a_signal(joins, "asking the other members");
}

fn ends_on_a_signal(launch: Launch, word: &str) {
    let directory = directory_on_disk();
    let log = directory.path().join("log");
    let mut command = launch.command();
    let mut child =
        command.stderr(File::create(&log).expect("a file of ours")).spawn().expect("start");
    let printed = || fs::read_to_string(&log).unwrap_or_default();
    wait_until(word, PROMPT, || printed().contains(word));
    let begin = Instant::now();
    let pid = Pid::from_raw(child.id() as i32).expect("a child's process id is not 0");
    kill_process(pid, Signal::TERM).expect("signal a child");
    let status = wait_for("its end", PROMPT, || child.try_wait().expect("wait for a child"));
    assert_eq!(status.code(), Some(0), "{}", printed());
    assert!(begin.elapsed() < Duration::from_secs(2), "{:?}", begin.elapsed());
}

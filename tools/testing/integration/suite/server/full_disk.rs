//! A full disk: puts are refused, reads continue, no acknowledged write is lost, and free space
//! allows writes again.
//!
//! The disk is a small ext4 image on a loop device. Without root, or if the kernel forbids mounts,
//! the tests are skipped.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use urd_proto::etcdserverpb as pb;
use urd_tools::lab::disk::{self, LoopDisk};
use urd_tools::lab::run;

use crate::harness::grpc::{get_request, put_request};
use crate::harness::{
    Client, Cluster, Launch, NO_EARLY_ELECTIONS, Program, READY_TIMEOUT, SETTLE_TIMEOUT, Server,
    assert_logged, http, incompressible, only_urd, scratch_directory, small_disk, wait_until,
};

/// Space for the log's first segments (up to 64 MiB each, created in advance) and a little more.
pub(super) const DISK_BYTES: u64 = 320 << 20;
/// Space that stays free.
const FREE_BYTES: u64 = 2 << 20;
const VALUE_BYTES: usize = 1 << 20;
/// The error of a put on a full disk.
const FULL: &str = "etcdserver: no space left on the member's disk: free some space there";
/// More puts than the disk can hold.
const PUTS_MAX: usize = 400;

#[tokio::test]
#[ignore = "needs root and loop devices"]
async fn a_full_disk_refuses_writes_and_loses_none() {
    fill_and_restart(false).await;
}

/// There are enough entries for a checkpoint, and no space for it.
#[tokio::test]
#[ignore = "needs root and loop devices"]
async fn a_failed_checkpoint_frees_its_space() {
    fill_and_restart(true).await;
}

/// Writes enough for a checkpoint that needs more than [`FREE_BYTES`].
async fn put_ten_values(client: &mut Client) {
    for number in 0..10 {
        let put = put_request(&format!("key/{number}"), &incompressible(VALUE_BYTES));
        client.put(put).await.expect("put");
    }
}

#[tokio::test]
#[ignore = "needs root and loop devices"]
async fn a_lack_of_inodes_is_named() {
    if only_urd("it ends when its log cannot grow") {
        return;
    }
    let directory = scratch_directory();
    let Some(disk) = small_disk(directory.path(), DISK_BYTES) else { return };
    let server = start(&disk.path().join("data"));
    let mut client = Client::connect(&server.endpoint()).await;
    let create = |number: &u32| std::fs::File::create(disk.path().join(number.to_string())).is_ok();
    assert!((0..1_000_000).take_while(create).count() < 1_000_000);
    put_until_refused(&mut client).await;
    assert_logged("no inodes are left on the volume", || server.log());
    let diagnosis = http::get(&server.endpoint(), "/diagnosis").expect("an answer");
    assert!(diagnosis.body.contains("df -i"), "{diagnosis:?}");
}

/// Without a restart, and with too few entries for another checkpoint.
#[tokio::test]
#[ignore = "needs root and loop devices"]
async fn a_disk_is_reported_full_only_while_it_is() {
    if only_urd("it ends when its log cannot grow") {
        return;
    }
    let directory = scratch_directory();
    let Some(disk) = small_disk(directory.path(), DISK_BYTES) else { return };
    let data = disk.path().join("data");
    let server = start(&data);
    let mut client = Client::connect(&server.endpoint()).await;
    put_ten_values(&mut client).await;
    disk::fill(disk.path(), FREE_BYTES).expect("fill the disk");
    let refused = client.defragment(pb::DefragmentRequest {}).await;
    assert_eq!(refused.expect_err("a defragmentation without space").message(), FULL);
    wait_until("the disk to count as full", READY_TIMEOUT, || {
        http::metric(&server.endpoint(), "urd_disk_full") == 1.0
    });
    assert_told(&server, true);
    let status = client.status(pb::StatusRequest::default()).await.expect("status");
    assert!(status.errors.iter().any(|error| error == FULL), "{status:?}");
    disk::free(disk.path()).expect("remove the ballast");
    wait_until("the disk to have space", READY_TIMEOUT, || {
        http::metric(&server.endpoint(), "urd_disk_full") == 0.0
    });
    assert_told(&server, false);
}

/// Three members, and the name of their leader, whose data are on `disk`. Drop them before the
/// disk: it can be unmounted only when no member uses it.
pub(super) async fn led_from(disk: &LoopDisk) -> (Cluster, String) {
    let mut cluster = Cluster::start(Program::Subject, 3, &[NO_EARLY_ELECTIONS]);
    // Moves a follower to the small disk and makes it the leader.
    let name = cluster.follower().await;
    cluster.kill(&name);
    let data = cluster.data(&name);
    let moved = disk.path().join("data");
    run(Command::new("mv").arg(&data).arg(&moved)).expect("move a data directory");
    std::os::unix::fs::symlink(&moved, &data).expect("link to a data directory");
    cluster.restart(&name);
    cluster.hand_over(&name).await;
    (cluster, name)
}

/// Another member takes over the leadership and accepts writes.
#[tokio::test]
#[ignore = "needs root and loop devices"]
async fn a_leader_with_a_full_disk_transfers_the_leadership() {
    if only_urd("it ends when its log cannot grow") {
        return;
    }
    let directory = scratch_directory();
    let Some(disk) = small_disk(directory.path(), DISK_BYTES) else { return };
    let (cluster, name) = led_from(&disk).await;
    disk::fill(disk.path(), FREE_BYTES).expect("fill the disk");
    let others: Vec<String> = cluster.names().into_iter().filter(|other| *other != name).collect();
    let mut client = cluster.client(&others[0]).await;
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let mut acknowledged = 0;
    // More than the log's last segment can hold.
    while acknowledged < 100 {
        let put = put_request(&format!("full/{acknowledged}"), &incompressible(VALUE_BYTES));
        match client.put(put).await {
            Ok(_) => acknowledged += 1,
            Err(status) => assert!(Instant::now() < deadline, "{acknowledged} puts, then {status}"),
        }
    }
    assert!(others.contains(&cluster.wait_for_leader().await));
    assert_logged("the disk is full: transferring leadership", || cluster.log(&name));
    // This member cannot learn the outcome of a put, as its log has no space for the entry.
    let refused =
        cluster.client(&name).await.put(put_request("key", &incompressible(VALUE_BYTES))).await;
    assert_eq!(refused.expect_err("a put without space").message(), FULL);
}

/// Calls `before_it` with the data directory before the disk is filled.
async fn fill_and_restart(has_full_segment: bool) {
    if only_urd("it ends when its log cannot grow") {
        return;
    }
    let directory = scratch_directory();
    let Some(disk) = small_disk(directory.path(), DISK_BYTES) else { return };
    let data = disk.path().join("data");
    let mut server = start(&data);
    let mut client = Client::connect(&server.endpoint()).await;
    client.put(put_request("before", b"the disk was full")).await.expect("put");
    if has_full_segment {
        put_ten_values(&mut client).await;
    }
    disk::fill(disk.path(), FREE_BYTES).expect("fill the disk");
    let acknowledged = put_until_refused(&mut client).await;
    println!("{acknowledged} puts of 1 MiB went in before the first was refused");
    assert_told(&server, true);
    assert_all_there(&mut client, acknowledged).await;
    server.assert_running("a full disk");

    server.kill();
    server.restart();
    let mut client = Client::connect(&server.endpoint()).await;
    assert_all_there(&mut client, acknowledged).await;

    disk::free(disk.path()).expect("remove the ballast");
    server.kill();
    server.restart();
    let mut client = Client::connect(&server.endpoint()).await;
    client
        .put(put_request("after", b"there is space again"))
        .await
        .expect("a put with space on the disk");
    assert_told(&server, false);
    assert_all_there(&mut client, acknowledged).await;
}

/// Whether metric, health check and log report a full disk, and the member is ready for reads.
fn assert_told(server: &Server, is_full: bool) {
    let endpoint = server.endpoint();
    assert_eq!(http::metric(&endpoint, "urd_disk_full"), f64::from(u8::from(is_full)));
    let get = |path| http::get(&endpoint, path).expect("an answer");
    let summary = get("/readyz?verbose");
    assert_eq!(summary.status, 200, "{summary:?}");
    assert_eq!(summary.body.contains("[-]disk_space failed: the disk is full"), is_full);
    let alone = get("/readyz/disk_space");
    assert_eq!(alone.status, if is_full { 503 } else { 200 }, "{alone:?}");
    if is_full {
        assert_logged("the disk is full: ", || server.log());
    }
}

fn start(data: &Path) -> Server {
    Launch::new(Program::Subject).data_directory(data).start()
}

/// Returns the number of acknowledged puts. The error must name the disk, not the quota.
async fn put_until_refused(client: &mut Client) -> usize {
    for number in 0..PUTS_MAX {
        let put = put_request(&format!("full/{number}"), &incompressible(VALUE_BYTES));
        if let Err(status) = client.put(put).await {
            assert_eq!((status.code(), status.message()), (tonic::Code::ResourceExhausted, FULL));
            return number;
        }
    }
    panic!("{PUTS_MAX} MiB were acknowledged on a disk of {} MiB", DISK_BYTES >> 20)
}

async fn assert_all_there(client: &mut Client, acknowledged: usize) {
    let before = client.range(get_request("before")).await.expect("reads go on");
    assert_eq!(before.kvs[0].value, "the disk was full");
    for number in 0..acknowledged {
        let answer =
            client.range(get_request(&format!("full/{number}"))).await.expect("reads go on");
        let pair = answer
            .kvs
            .first()
            .unwrap_or_else(|| panic!("full/{number} was acknowledged and is gone"));
        assert_eq!(pair.value.len(), VALUE_BYTES);
    }
}

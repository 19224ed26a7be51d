//! A disk that stalls: the leader hands over to a member whose disk works, which then shows whose
//! disk is slow.

use urd_tools::lab::disk::Frozen;

use super::full_disk::{DISK_BYTES, led_from};
use crate::harness::grpc::put_request;
use crate::harness::{READY_TIMEOUT, http, only_urd, scratch_directory, small_disk, wait_until};

const WRITERS: usize = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root and loop devices"]
async fn a_leader_with_a_stalled_disk_hands_over() {
    if only_urd("etcd's leader stays") {
        return;
    }
    let directory = scratch_directory();
    let Some(disk) = small_disk(directory.path(), DISK_BYTES) else { return };
    let (cluster, former) = led_from(&disk).await;
    let other = cluster.names().into_iter().find(|name| *name != former).expect("another one");
    let mut writers = Vec::new();
    for writer in 0..WRITERS {
        let mut client = cluster.client(&other).await;
        writers.push(tokio::spawn(async move {
            loop {
                // One put may fail as the leader changes.
                client.put(put_request(&format!("key/{writer}"), b"value")).await.ok();
            }
        }));
    }
    let former_id =
        cluster.status(&former).await.and_then(|it| it.header).expect("a header").member_id;
    let frozen = Frozen::new(disk.path()).expect("stall the disk");
    let leader = cluster.wait_for_leader_but(&former).await;
    let mut client = cluster.client(&leader).await;
    client.put(put_request("after", b"1")).await.expect("a put with the disk still stalled");
    let slow = format!("urd_disk_slow{{server_id=\"{former_id:x}\"}}");
    let is_slow = |expected: f64| {
        wait_until("the leader's verdict", READY_TIMEOUT, || {
            http::metric(&cluster.endpoint(&leader), &slow) == expected
        });
    };
    is_slow(1.0);
    let metric = http::metric(&cluster.endpoint(&former), "urd_disk_leader_transfers_total");
    assert!(metric >= 1.0, "{}", cluster.log(&former));
    drop(frozen);
    is_slow(0.0);
    assert_ne!(cluster.wait_for_leader().await, former, "it does not take leadership back");
    writers.iter().for_each(|writer| writer.abort());
}

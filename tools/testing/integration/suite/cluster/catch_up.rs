//! Members that lag by more than the others keep in memory.

use std::time::Duration;

use super::load::Load;
use crate::harness::{
    Cluster, FEW_ENTRIES, MANY_PUTS, assert_logged, incompressible, only_urd, put_request,
};

/// The snapshot has several chunks.
const VALUE_BYTES: usize = 32 * 1024;

/// Writes so much that a stopped member needs a snapshot.
async fn write_much(cluster: &Cluster) {
    let leader = cluster.wait_for_leader().await;
    let mut client = cluster.client(&leader).await;
    let value = incompressible(VALUE_BYTES);
    for nth in 0..MANY_PUTS {
        client.put(put_request(&format!("large/{nth}"), &value)).await.expect("put");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_rejoins_after_a_long_stop() {
    if only_urd("its leaders keep more entries") {
        return;
    }
    let mut cluster = Cluster::start_on_disk(&[FEW_ENTRIES]);
    let follower = cluster.follower().await;
    cluster.kill(&follower);
    let load = Load::start(&cluster, 4);
    write_much(&cluster).await;
    cluster.restart(&follower);
    load.wait_for_progress(200).await;
    load.check(&cluster).await;
    assert_logged("installed a snapshot", || cluster.log(&follower));

    // It must also continue after a crash.
    cluster.kill(&follower);
    cluster.restart(&follower);
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_rejoins_after_a_kill_during_its_snapshot() {
    if only_urd("its leaders keep more entries") {
        return;
    }
    let mut cluster = Cluster::start_on_disk(&[FEW_ENTRIES]);
    let follower = cluster.follower().await;
    cluster.kill(&follower);
    write_much(&cluster).await;
    // At different times during the transfer and the installation, and after them.
    for milliseconds in [20, 60, 120, 200, 350, 600] {
        cluster.launch(&follower);
        tokio::time::sleep(Duration::from_millis(milliseconds)).await;
        cluster.kill(&follower);
    }
    cluster.restart(&follower);
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_catches_up_from_the_log_on_disk() {
    if only_urd("it keeps entries only in memory") {
        return;
    }
    let mut cluster = Cluster::start_on_disk(&[]);
    let follower = cluster.follower().await;
    let leader = cluster.wait_for_leader().await;
    let mut client = cluster.client(&leader).await;
    // More than the window in memory, a segment, and the interval of checkpoints.
    let value = incompressible(512 << 10);
    for nth in 0..180 {
        // The database is larger than what the follower misses, so a snapshot would cost more.
        if nth == 30 {
            cluster.assert_equal().await;
            cluster.kill(&follower);
        }
        client.put(put_request(&format!("large/{nth}"), &value)).await.expect("put");
    }
    cluster.restart(&follower);
    cluster.assert_equal().await;
    assert!(!cluster.log(&follower).contains("receiving a snapshot"));
}

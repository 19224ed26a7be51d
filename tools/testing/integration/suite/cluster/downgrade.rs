//! etcd's downgrade: its responses, and the members' status while it is enabled. The values are
//! those of etcd 3.7.1.

use std::time::Duration;

use tonic::{Code, Status};
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::downgrade_request::DowngradeAction::{self, Cancel, Enable, Validate};

use crate::harness::{Cluster, Program, SETTLE_TIMEOUT, only_urd};

async fn downgrade(
    cluster: &Cluster,
    by: &str,
    action: DowngradeAction,
    version: &str,
) -> Result<String, Status> {
    let request = pb::DowngradeRequest { action: action.into(), version: version.to_owned() };
    let mut client = cluster.client(by).await;
    let path = "/etcdserverpb.Maintenance/Downgrade";
    let answer: pb::DowngradeResponse = client.call(path, request).await?;
    assert!(answer.header.is_some_and(|header| header.revision == 1));
    Ok(answer.version)
}

/// Waits until all members report this downgrade. etcd's leader looks for it every few seconds.
async fn wait_for(cluster: &Cluster, target: &str) {
    let storage = if target.is_empty() { "3.7.0" } else { target };
    let info = pb::DowngradeInfo { enabled: !target.is_empty(), target_version: target.to_owned() };
    let wait = async {
        for name in cluster.names() {
            loop {
                let status = cluster.status(&name).await.expect("status");
                assert_eq!(status.version, "3.7.1");
                if (&status.storage_version[..], &status.downgrade_info)
                    == (storage, &Some(info.clone()))
                {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    };
    tokio::time::timeout(SETTLE_TIMEOUT, wait).await.expect("all members report it");
}

#[tokio::test]
async fn a_downgrade_lasts_until_it_is_canceled() {
    if only_urd("3.4 has no downgrade") {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let leader = cluster.wait_for_leader().await;
    let follower = cluster.other_than(&leader);
    let refused = [
        ("3.x", "etcdserver: wrong downgrade target version format"),
        ("3.5.0", "etcdserver: invalid downgrade target version"),
        ("3.7", "etcdserver: invalid downgrade target version"),
    ];
    for action in [Validate, Enable] {
        for (version, text) in refused {
            let status = downgrade(&cluster, &leader, action, version).await.expect_err(text);
            assert_eq!((status.code(), status.message()), (Code::InvalidArgument, text));
        }
    }
    let answer = async |action, version| downgrade(&cluster, &follower, action, version).await;
    assert_eq!(answer(Cancel, "").await.expect("there is nothing to cancel"), "3.7");
    assert_eq!(answer(Validate, "3.6").await.expect("validate"), "3.7");
    assert_eq!(answer(Enable, "3.6.0").await.expect("enable"), "3.7");
    wait_for(&cluster, "3.6.0").await;
    let again = answer(Enable, "3.5").await.expect_err("one is enabled");
    let text = "etcdserver: cluster has a downgrade job in progress";
    assert_eq!((again.code(), again.message()), (Code::FailedPrecondition, text));

    cluster.kill(&leader);
    cluster.wait_for_leader_but(&leader).await;
    cluster.restart(&leader);
    wait_for(&cluster, "3.6.0").await;
    assert_eq!(downgrade(&cluster, &leader, Cancel, "").await.expect("cancel"), "3.6");
    wait_for(&cluster, "").await;
}

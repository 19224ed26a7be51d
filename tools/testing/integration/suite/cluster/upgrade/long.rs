//! Upgrades from the releases before the last one, which only `./test.sh long` builds.

use super::*;

/// A value that is worth compressing.
fn text() -> Vec<u8> {
    (0..3000).flat_map(|number: u32| format!("{} ", number * number).into_bytes()).collect()
}

async fn put_text(cluster: &Cluster, name: &str, key: &str) {
    cluster.client(name).await.put(put_request(key, &text())).await.expect("put");
}

/// All members return the texts as they were put.
async fn check_texts(cluster: &Cluster) {
    for name in cluster.names() {
        for key in ["text/earlier", "text/later"] {
            let request = pb::RangeRequest { key: key.into(), ..Default::default() };
            let found = cluster.client(&name).await.range(request).await.expect("a range");
            assert_eq!(found.kvs[0].value, text(), "{key} of {name}");
        }
    }
}

/// A put inside so many transactions inside a transaction.
fn nested(depth: usize) -> pb::TxnRequest {
    let around = |request| {
        let success = vec![pb::RequestOp { request: Some(request) }];
        pb::TxnRequest { success, ..Default::default() }
    };
    let innermost = around(Request::RequestPut(put_request("nested", b"")));
    (0..depth).fold(innermost, |inner, _| around(Request::RequestTxn(inner)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the first release (tools/testing/released.sh first)"]
async fn members_of_the_first_release_are_upgraded_one_by_one() {
    if only_urd("it upgrades Urd") || !is_built(Program::FirstRelease) {
        return;
    }
    let mut cluster = Cluster::start(Program::FirstRelease, 3, &[FEW_ENTRIES, STEADY_LEADER]);
    let load = Load::start(&cluster, WRITERS);
    let [one, two, three] = cluster.names().try_into().expect("three members");

    // Each of the two sends the other a snapshot.
    exchange(&mut cluster, &load, &one, Program::Subject).await;
    send_snapshot(&mut cluster, &two, &one, LARGE).await;
    send_snapshot(&mut cluster, &one, &two, SMALL).await;
    assert_eq!(cluster.version(&one), Some(2));
    put_text(&cluster, &one, "text/earlier").await;

    for name in [&two, &three] {
        exchange(&mut cluster, &load, name, Program::Subject).await;
    }
    let newest = u64::from(SUPPORTED_VERSIONS.highest.0);
    cluster.wait_for_version(newest);

    // The members compress it, since all can read it.
    put_text(&cluster, &two, "text/later").await;
    check_texts(&cluster).await;

    // From now on members refuse the first release and report the reason. Its data stay intact.
    cluster.stop(&two);
    let status = urdutl::json(&["status", "-w", "json"], &cluster.data(&two));
    assert_eq!(status["cluster_version"], newest, "{status}");
    cluster.set_program(&two, Program::FirstRelease);
    cluster.launch(&two);
    let stranger = cluster.make_stranger(&one);
    cluster.set_program(&stranger, Program::FirstRelease);
    cluster.launch(&stranger);
    cluster.wait_exit(&stranger);
    let text = format!(
        "the cluster has version {newest}, and the connecting program understands version 2"
    );
    assert!(cluster.log(&stranger).contains(&text), "{}", cluster.log(&stranger));
    load.wait_for_progress(100).await;
    assert!(!cluster.is_healthy(&two));
    cluster.forget(&stranger);
    cluster.kill(&two);
    cluster.set_program(&two, Program::Subject);
    cluster.restart(&two);
    load.wait_for_progress(50).await;
    check_texts(&cluster).await;
    load.check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the second release (tools/testing/released.sh second)"]
async fn members_of_the_second_release_are_upgraded_one_by_one() {
    if only_urd("it upgrades Urd") || !is_built(Program::SecondRelease) {
        return;
    }
    let mut cluster = Cluster::start(Program::SecondRelease, 3, &[FEW_ENTRIES, STEADY_LEADER]);
    cluster.wait_for_version(SECOND_RELEASE_VERSION);
    let load = Load::start(&cluster, WRITERS);
    let [one, two, three] = cluster.names().try_into().expect("three members");
    put_text(&cluster, &one, "text/earlier").await;

    // Each of the two leads, and sends the other a snapshot.
    exchange(&mut cluster, &load, &one, Program::Subject).await;
    send_snapshot(&mut cluster, &two, &one, SMALL).await;
    write_through_all(&cluster, "older leader").await;
    send_snapshot(&mut cluster, &one, &two, SMALL).await;
    write_through_all(&cluster, "newer leader").await;
    put_text(&cluster, &one, "text/later").await;
    // The second release cannot decode an entry with a deeper transaction.
    let mut client = cluster.client(&one).await;
    client.txn(nested(urd_proto::txn::PROST_REJECTED_DEPTH - 2)).await.expect("a transaction");
    let refusal =
        client.txn(nested(urd_proto::txn::PROST_REJECTED_DEPTH)).await.expect_err("too deep");
    assert!(refusal.message().contains("need cluster version 10"), "{refusal}");

    // While one member has the second release, the others can go back to it.
    exchange(&mut cluster, &load, &two, Program::Subject).await;
    exchange(&mut cluster, &load, &one, Program::SecondRelease).await;
    assert_eq!(cluster.version(&two), Some(SECOND_RELEASE_VERSION));
    check_texts(&cluster).await;

    for name in [&one, &three] {
        exchange(&mut cluster, &load, name, Program::Subject).await;
    }
    cluster.wait_for_version(u64::from(SUPPORTED_VERSIONS.highest.0));
    write_through_all(&cluster, "upgraded").await;
    check_texts(&cluster).await;
    load.check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the third release (tools/testing/released.sh third)"]
async fn members_of_the_third_release_are_upgraded_one_by_one() {
    if only_urd("it upgrades Urd") || !is_built(Program::ThirdRelease) {
        return;
    }
    let flags = [FEW_ENTRIES, STEADY_LEADER, "--auto-rejoin"];
    let mut cluster = Cluster::start(Program::ThirdRelease, 3, &flags);
    cluster.wait_for_version(THIRD_RELEASE_VERSION);
    let load = Load::start(&cluster, WRITERS);
    let [one, two, three] = cluster.names().try_into().expect("three members");

    // Each of the two leads, sends the other a snapshot, and replaces a member of the other
    // release.
    exchange(&mut cluster, &load, &one, Program::Subject).await;
    send_snapshot(&mut cluster, &two, &one, SMALL).await;
    write_through_all(&cluster, "older leader").await;
    lose_disk(&mut cluster, &one);
    send_snapshot(&mut cluster, &one, &two, SMALL).await;
    write_through_all(&cluster, "newer leader").await;
    lose_disk(&mut cluster, &three);
    assert_eq!(history(&cluster, &one), None);

    // While one member has the third release, the others can go back to it.
    exchange(&mut cluster, &load, &two, Program::Subject).await;
    exchange(&mut cluster, &load, &one, Program::ThirdRelease).await;
    assert_eq!(cluster.version(&two), Some(THIRD_RELEASE_VERSION));

    // A copy from before the upgrade has no record of its disk, and is the same disk.
    cluster.stop(&two);
    for name in ["disk", "disk.copy"] {
        let path = cluster.data(&two).join("member/snap/urd").join(name);
        std::fs::remove_file(path).expect("remove the record");
    }
    cluster.restart(&two);

    for name in [&one, &three] {
        exchange(&mut cluster, &load, name, Program::Subject).await;
    }
    cluster.wait_for_version(u64::from(SUPPORTED_VERSIONS.highest.0));
    let given = |name: &String| wait_for("a history", SETTLE_TIMEOUT, || history(&cluster, name));
    assert_eq!([given(&two), given(&three)], [given(&one), given(&one)]);
    write_through_all(&cluster, "upgraded").await;
    load.check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the third release (tools/testing/released.sh third)"]
async fn a_cluster_bootstraps_with_a_member_of_the_third_release() {
    if only_urd("it mixes releases") || !is_built(Program::ThirdRelease) {
        return;
    }
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let names = cluster.names();
    for name in &names {
        cluster.kill(name);
        std::fs::remove_dir_all(cluster.data(name)).expect("remove the data directory");
    }
    cluster.set_program(&names[0], Program::ThirdRelease);
    let before = cluster.log(&names[0]).len();
    cluster.launch(&names[0]);
    let runs = || cluster.log(&names[0])[before..].contains("opened checkpoint and log");
    wait_until("the older member", SETTLE_TIMEOUT, runs);
    for name in &names[1..] {
        cluster.launch(name);
    }
    for name in &names {
        cluster.wait_until_healthy(name);
    }
    cluster.wait_for_version(THIRD_RELEASE_VERSION);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the fourth release (tools/testing/released.sh fourth)"]
async fn members_of_the_fourth_release_are_upgraded_one_by_one() {
    upgrade_one_by_one(Program::FourthRelease, FOURTH_RELEASE_VERSION).await;
}

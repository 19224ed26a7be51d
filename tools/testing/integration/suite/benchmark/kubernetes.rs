//! The `kubernetes` workload while members are killed. The load generator checks that its caches
//! miss no event and that no acknowledged write is lost.

use rustix::process::Signal;
use urd_proto::etcdserverpb as pb;

use super::{RUN_TIMEOUT, Report, Running, revision};
use crate::harness::{Client, Cluster, Program, Server, only_urd, put_request, scratch_directory};

/// The command line for this number of objects. The load takes 9 s, and longer on a busy machine:
/// it must still run when the last member is killed.
fn line(objects: u64) -> String {
    format!(
        "--output=json --conns=3 --clients=16 --threads=2 --survive-failover kubernetes --rate=500 --total=4500 \
         --objects={objects} --compaction-interval=1500ms --request-timeout=300s"
    )
}

/// Waits until the objects exist and some have changed.
async fn wait_for_load(client: &mut Client, objects: u64) {
    let changes = async {
        while revision(client).await < objects + 200 {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(RUN_TIMEOUT, changes).await.expect("the load makes changes");
}

impl Report {
    fn assert_survived(&self, members_killed: u64) {
        assert!(self.0["failover"]["errors"].as_u64() > Some(0), "{}", self.0["failover"]);
        assert!(self.counter("watches-lost") >= members_killed);
        assert!(self.counter("compactions") > 1);
        let kinds = self.kinds();
        assert!(kinds["update"] > 0 && kinds["list"] > 0 && kinds["event"] > 0, "{kinds:?}");
    }
}

#[tokio::test]
async fn caches_continue_when_the_only_member_is_killed() {
    if only_urd("etcd 3.4.23 reports progress before events that it covers") {
        return;
    }
    const OBJECTS: u64 = 3000;
    let mut server = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&server.endpoint()).await;
    let load = Running::start(&server.endpoint(), server.directory(), &line(OBJECTS));
    wait_for_load(&mut client, OBJECTS).await;
    server.kill();
    server.restart();

    // Compacts the revisions that the caches have reached, while the load generator is stopped.
    let mut client = Client::connect(&server.endpoint()).await;
    wait_for_load(&mut client, OBJECTS + 200).await;
    load.child.signal(Signal::STOP);
    for _ in 0..20 {
        client.put(put_request("elsewhere", b"")).await.expect("put");
    }
    let revision = revision(&mut client).await as i64;
    let compaction = pb::CompactionRequest { revision, ..Default::default() };
    client.compact(compaction).await.expect("compact");
    server.kill();
    server.restart();
    load.child.signal(Signal::CONT);

    let report = Report::of(&load.finish());
    report.assert_survived(2);
    assert!(report.counter("lists-after-compaction") >= 3, "all caches");
}

#[tokio::test]
async fn caches_continue_when_members_are_killed() {
    if only_urd("etcd 3.4.23 reports progress before events that it covers") {
        return;
    }
    // Few, as all members share this machine's disk.
    const OBJECTS: u64 = 2000;
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let scratch = scratch_directory();
    let names = cluster.names();
    // An endpoint may be down at the start.
    cluster.kill(&names[0]);
    let load = Running::start(&cluster.endpoints().join(","), scratch.path(), &line(OBJECTS));
    let mut client = cluster.client(&names[1]).await;
    wait_for_load(&mut client, OBJECTS).await;
    // On a busy machine, the load could otherwise end during the restart.
    load.child.signal(Signal::STOP);
    cluster.restart(&names[0]);
    let leader = cluster.wait_for_leader().await;
    load.child.signal(Signal::CONT);
    cluster.kill(&leader);
    cluster.wait_for_leader_but(&leader).await;
    cluster.restart(&leader);
    let report = Report::of(&load.finish());
    report.assert_survived(1);
    cluster.assert_equal().await;
}

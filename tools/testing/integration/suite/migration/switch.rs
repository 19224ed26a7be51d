//! Three members of Urd take over from three members of etcd while clients write and watch.
//!
//! `URD_MIGRATE_RATE` sets the writes per second, `URD_MIGRATE_WATCHERS` the number of watchers.
//! `URD_MIGRATE_PAUSE_MS` is the longest allowed time without writes. An idle machine stays
//! below 1000. The default is higher, as other tests run at the same time.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::Status;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::{etcdserverpb as pb, urdpb};

use super::forwarder::Forwarder;
use super::load::{Watchers, Writers, Written, open_watch};
use crate::harness::grpc::prefix_request;
use crate::harness::{
    Client, Cluster, Launch, Program, STEADY_LEADER, Server, get_request, only_urd, put_request,
};

const PATIENCE: Duration = Duration::from_secs(60);
const STATUS: &str = "/urdpb.Migration/Status";
const FINISH: &str = "/urdpb.Migration/Finish";
const ABORT: &str = "/urdpb.Migration/Abort";

fn setting(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// An etcd, a cluster that follows it, and the links between them.
struct Migration {
    etcd: Cluster,
    urd: Cluster,
    links: Vec<Forwarder>,
}

impl Migration {
    async fn start(etcd_arguments: &[&str]) -> Migration {
        let etcd = Cluster::start(Program::Etcd, 3, etcd_arguments);
        let mut client = Client::connect(&etcd.endpoints()[0]).await;
        for nth in 0..50 {
            let lease = client.lease_grant(pb::LeaseGrantRequest { ttl: 600 + nth, id: nth + 1 });
            let lease = lease.await.expect("grant a lease").id;
            let put = put_request(&format!("old/{nth}"), b"1");
            client.put(pb::PutRequest { lease, ..put }).await.expect("put a key");
        }
        let mut links = Vec::new();
        for endpoint in etcd.endpoints() {
            links.push(Forwarder::to(endpoint).await);
        }
        let urls: Vec<String> =
            links.iter().map(|link| format!("http://{}", link.endpoint)).collect();
        let flag = format!("--migrate-from={}", urls.join(","));
        let urd = Cluster::start(Program::Subject, 3, &[&flag]);
        let migration = Migration { etcd, urd, links };
        for name in migration.urd.names() {
            migration.wait_for(&name, urdpb::Phase::Following).await;
        }
        migration
    }

    async fn status(&self, name: &str) -> Option<urdpb::StatusResponse> {
        self.urd.call(name, STATUS, urdpb::StatusRequest {}).await
    }

    async fn wait_for(&self, name: &str, phase: urdpb::Phase) {
        let begun = Instant::now();
        loop {
            let status = self.status(name).await;
            if status.as_ref().is_some_and(|status| status.phase() == phase) {
                return;
            }
            assert!(begun.elapsed() < PATIENCE, "{name}: {status:?}, not {phase:?}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn finish(&self, name: &str, dry_run: bool) -> Result<urdpb::FinishResponse, Status> {
        let mut client = self.urd.client(name).await;
        client.call(FINISH, urdpb::FinishRequest { dry_run, ..Default::default() }).await
    }

    /// Whether all checks of a dry run succeed.
    async fn is_ready(&self, name: &str) -> bool {
        let dry = self.finish(name, true).await;
        dry.is_ok_and(|dry| dry.checks.iter().all(|check| check.passed))
    }

    async fn can_write(&self, endpoint: &str) -> Result<i64, Status> {
        let mut client = Client::connect(endpoint).await;
        let answer = client.put(put_request("probe", b"1")).await?;
        Ok(answer.header.expect("a header").revision)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_cluster_takes_over_while_clients_write_and_watch() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let migration = Migration::start(&[STEADY_LEADER]).await;
    let etcd = migration.etcd.endpoints();
    let urd = migration.urd.endpoints();
    let revision = migration.can_write(&urd[0]).await.expect("write through Urd");
    let watchers = setting("URD_MIGRATE_WATCHERS", 30) as usize;
    let watchers = Watchers::start(&urd, watchers, revision + 1);
    // Half of the writers use only Urd. The others change to it during the switch.
    let rate = setting("URD_MIGRATE_RATE", 200);
    let ways: Vec<(String, String)> = (0..12_usize.max(rate as usize / 20))
        .map(|nth| (if nth % 2 == 0 { &urd } else { &etcd }[nth % 3].clone(), urd[nth % 3].clone()))
        .collect();
    let writers = Writers::start(&ways, rate);
    sleep(Duration::from_secs(1)).await;

    let name = &migration.urd.names()[1];
    let dry = migration.finish(name, true).await.expect("a dry run");
    assert!(dry.checks.len() >= 6 && dry.checks.iter().all(|check| check.passed), "{dry:?}");
    let finished = migration.finish(name, false).await.expect("finish the migration");
    println!("{} ms without writes, at revision {}", finished.pause_ms, finished.revision);
    let pause_max = i64::from(setting("URD_MIGRATE_PAUSE_MS", 4000));
    assert!(finished.pause_ms < pause_max, "{finished:?}");
    sleep(Duration::from_secs(1)).await;
    let Written { acknowledged: written, errors, pause } = writers.end().await;
    println!("{} writes, the longest pause of a writer was {pause:?}", written.len());
    assert_eq!(errors, Vec::<String>::new(), "clients see no error but that of the alarm");
    let after = written.range(finished.revision + 1..).count();
    assert!(after > 0, "nothing was written after the switch");

    let mut client = Client::connect(&urd[2]).await;
    let found = client.range(prefix_request("load/")).await.expect("read all").kvs;
    let found: std::collections::BTreeMap<i64, String> = found
        .into_iter()
        .map(|kv| (kv.mod_revision, String::from_utf8_lossy(&kv.key).into_owned()))
        .collect();
    let lost = written.iter().find(|(revision, key)| found.get(revision) != Some(key));
    assert_eq!(lost, None, "an acknowledged write is lost");
    watchers.assert_saw(&written).await;

    let stopped = migration.can_write(&etcd[0]).await.unwrap_err();
    assert_eq!(stopped.message(), "etcdserver: corrupt cluster");
    let lease = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let lease = client.lease_time_to_live(lease).await.expect("a lease");
    assert_eq!((lease.granted_ttl, lease.keys.len()), (606, 1));
    assert!((500..=606).contains(&lease.ttl), "{lease:?}");
    migration.urd.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_migration_survives_lost_leaders_and_a_cut_link() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let mut migration = Migration::start(&[]).await;
    let first = migration.urd.names()[0].clone();
    // Without the link, writes through Urd fail, and the checks report the reason.
    migration.links.iter().for_each(Forwarder::cut);
    let refused = migration.finish(&first, false).await.unwrap_err();
    assert!(refused.message().contains("etcd was not stopped"), "{refused}");
    migration.can_write(&migration.etcd.endpoints()[0]).await.expect("etcd goes on");
    migration.links.iter().for_each(Forwarder::mend);

    let leader = migration.etcd.wait_for_leader().await;
    migration.etcd.kill(&leader);
    migration.etcd.wait_for_leader_but(&leader).await;
    let leader = migration.urd.wait_for_leader().await;
    migration.urd.kill(&leader);
    let next = migration.urd.wait_for_leader_but(&leader).await;
    migration.urd.restart(&leader);
    migration.wait_for(&leader, urdpb::Phase::Following).await;

    let begun = Instant::now();
    while !migration.is_ready(&next).await {
        assert!(begun.elapsed() < PATIENCE, "the checks go on failing");
        sleep(Duration::from_millis(100)).await;
    }

    // The link is cut during the switch.
    let endpoint = migration.urd.endpoint(&next);
    let switching = tokio::spawn(async move {
        let mut client = Client::connect(&endpoint).await;
        let request = urdpb::FinishRequest { dry_run: false, ..Default::default() };
        client.call::<_, urdpb::FinishResponse>(FINISH, request).await
    });
    let is_following = async || {
        let status = migration.status(&leader).await;
        status.is_none_or(|status| status.phase() == urdpb::Phase::Following)
    };
    while !switching.is_finished() && is_following().await {}
    migration.links.iter().for_each(Forwarder::cut);
    sleep(Duration::from_secs(1)).await;
    migration.links.iter().for_each(Forwarder::mend);
    let outcome = switching.await.expect("the task does not panic");
    println!("the switch with a cut link: {outcome:?}");
    let etcd = migration.etcd.wait_for_leader().await;
    let etcd = migration.etcd.endpoint(&etcd);
    if outcome.is_err() {
        migration.can_write(&etcd).await.expect("etcd takes writes again");
        let begun = Instant::now();
        while let Err(error) = migration.finish(&next, false).await {
            assert!(begun.elapsed() < PATIENCE, "{error}");
            sleep(Duration::from_millis(200)).await;
        }
    }
    migration.can_write(&etcd).await.unwrap_err();
    for endpoint in migration.urd.endpoints() {
        migration.can_write(&endpoint).await.expect("Urd takes writes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_switch_is_undone_after_the_death_of_its_member() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let migration = Migration::start(&[]).await;
    let etcd = migration.etcd.endpoints()[0].clone();
    // As after the death of a member in the first step: "sw", the initial owner, and any time.
    let member_id = (0x7377 << 48) | (1 << 24) | 5;
    let action = AlarmAction::Activate.into();
    let alarm = pb::AlarmType::Corrupt.into();
    let request = pb::AlarmRequest { action, member_id, alarm };
    Client::connect(&etcd).await.alarm(request).await.expect("raise an alarm");
    migration.can_write(&etcd).await.unwrap_err();
    let begun = Instant::now();
    while let Err(error) = migration.can_write(&etcd).await {
        assert!(begun.elapsed() < PATIENCE, "{error}");
        sleep(Duration::from_millis(100)).await;
    }
    migration.finish(&migration.urd.names()[0], false).await.expect("finish the migration");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn an_etcd_without_keys_is_not_migrated() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let etcd = Server::start_fresh(Program::Etcd);
    let source = format!("--migrate-from=http://{}", etcd.endpoint());
    let urd = Launch::new(Program::Subject).argument(source).start();
    let mut client = Client::connect(&urd.endpoint()).await;
    let begun = Instant::now();
    loop {
        let request = urdpb::FinishRequest { dry_run: false, ..Default::default() };
        let refused = client.call::<_, urdpb::FinishResponse>(FINISH, request).await.unwrap_err();
        if refused.message().contains("etcd has never had a key") {
            break;
        }
        assert!(begun.elapsed() < PATIENCE, "{refused}");
        sleep(Duration::from_millis(50)).await;
    }
    client.put(put_request("a", b"1")).await.expect("etcd goes on, and Urd follows it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn an_aborted_migration_does_not_change_etcd() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let migration = Migration::start(&[]).await;
    let name = migration.urd.names()[2].clone();
    let endpoint = migration.urd.endpoints()[0].clone();
    migration.can_write(&endpoint).await.expect("write through Urd");
    let mut watching = Client::connect(&endpoint).await;
    let create = pb::WatchCreateRequest { key: "probe".into(), ..Default::default() };
    let (_requests, mut answers) = open_watch(&mut watching, create).await.expect("a watch");
    assert!(answers.message().await.expect("an answer").expect("an answer").created);
    let _: urdpb::AbortResponse =
        migration.urd.client(&name).await.call(ABORT, urdpb::AbortRequest {}).await.expect("abort");
    migration.can_write(&migration.etcd.endpoints()[0]).await.expect("etcd goes on");
    migration.wait_for(&migration.urd.names()[0], urdpb::Phase::Aborted).await;
    let mut client = Client::connect(&endpoint).await;
    let expected = "urd: this cluster has no complete copy of the etcd that it follows: see \
                    `urdctl migrate status`";
    assert_eq!(client.range(get_request("probe")).await.unwrap_err().message(), expected);
    let serializable = pb::RangeRequest { serializable: true, ..get_request("probe") };
    assert_eq!(client.range(serializable).await.unwrap_err().message(), expected);
    assert_eq!(answers.message().await.unwrap_err().message(), expected);
    assert_eq!(migration.can_write(&endpoint).await.unwrap_err().message(), expected);
    migration.finish(&name, false).await.unwrap_err();
}

//! A Urd that follows a running etcd. After kills of both it must have the same data at the same
//! revisions.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fastrand::Rng;
use prost::Message;
use rustix::process::Signal;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tonic::Status;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::{etcdserverpb as pb, urdpb};

use crate::harness::grpc::{get_request, put_request};
use crate::harness::{Client, Launch, Program, Server, built, http, only_urd};

/// Time for Urd to catch up with etcd.
const PATIENCE: Duration = Duration::from_secs(60);
/// Number of keys that the load changes.
const KEYS: usize = 300;

fn key(rng: &mut Rng) -> String {
    format!("key/{:03}", rng.usize(..KEYS))
}

fn put(rng: &mut Rng, lease: i64) -> pb::PutRequest {
    let value = vec![b'v'; rng.usize(..300)];
    pb::PutRequest { lease, ..put_request(&key(rng), &value) }
}

fn delete(rng: &mut Rng) -> pb::DeleteRangeRequest {
    let from = rng.usize(..KEYS);
    let count = rng.usize(1..6);
    pb::DeleteRangeRequest {
        key: format!("key/{from:03}").into(),
        range_end: format!("key/{:03}", from + count).into(),
        ..Default::default()
    }
}

/// Several puts with a deletion of other keys between them.
fn txn(rng: &mut Rng, lease: i64) -> pb::TxnRequest {
    let base = rng.usize(..KEYS);
    let put = |nth: usize| {
        let request = put_request(&format!("key/{:03}", base + nth), b"txn");
        Request::RequestPut(pb::PutRequest { lease: if nth == 0 { lease } else { 0 }, ..request })
    };
    let deletion = pb::DeleteRangeRequest {
        key: format!("key/{:03}", base + 10).into(),
        range_end: format!("key/{:03}", base + 13).into(),
        ..Default::default()
    };
    let success = [put(1), Request::RequestDeleteRange(deletion), put(0), put(5)];
    let success = success.map(|request| pb::RequestOp { request: Some(request) }).into();
    pb::TxnRequest { success, ..Default::default() }
}

/// Sends a random request. `leases` are the existing ones.
async fn step(client: &mut Client, rng: &mut Rng, leases: &mut Vec<i64>) -> Result<(), Status> {
    let lease = if rng.bool() { 0 } else { rng.choice(leases.iter()).copied().unwrap_or(0) };
    match rng.u32(..100) {
        0..60 => drop(client.put(put(rng, lease)).await?),
        60..75 => drop(client.delete_range(delete(rng)).await?),
        75..90 => drop(client.txn(txn(rng, lease)).await?),
        90..94 => {
            let request = pb::LeaseGrantRequest { ttl: rng.i64(500..5000), id: 0 };
            leases.push(client.lease_grant(request).await?.id);
        }
        94..97 if !leases.is_empty() => {
            let id = leases.swap_remove(rng.usize(..leases.len()));
            client.lease_revoke(pb::LeaseRevokeRequest { id }).await?;
            // Some clients choose the ids of their leases.
            if rng.bool() {
                let request = pb::LeaseGrantRequest { ttl: rng.i64(500..5000), id };
                leases.push(client.lease_grant(request).await?.id);
            }
        }
        97 => {
            let newest = client.range(get_request("x")).await?.header.expect("a header").revision;
            // Sometimes the newest revision itself.
            let revision = (newest - rng.i64(..50)).max(1);
            let request = pb::CompactionRequest { revision, physical: rng.bool() };
            // A later revision may be compacted already.
            client.compact(request).await.ok();
        }
        _ => {}
    }
    Ok(())
}

/// Writes to etcd until it is dropped, also while etcd restarts.
struct Load {
    stop: Arc<AtomicBool>,
    task: JoinHandle<u64>,
}

impl Load {
    fn start(endpoint: &str, seed: u64) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let is_over = Arc::clone(&stop);
        let endpoint = endpoint.to_owned();
        let task = tokio::spawn(async move {
            let mut rng = Rng::with_seed(seed);
            let mut leases = Vec::new();
            let mut done = 0;
            while !is_over.load(Ordering::Relaxed) {
                let Ok(mut client) = Client::try_connect(&endpoint).await else {
                    sleep(Duration::from_millis(20)).await;
                    continue;
                };
                while !is_over.load(Ordering::Relaxed) {
                    match step(&mut client, &mut rng, &mut leases).await {
                        Ok(()) => done += 1,
                        Err(status) if status.message().contains("lease not found") => {
                            leases.clear();
                        }
                        Err(_) => break,
                    }
                }
            }
            done
        });
        Load { stop, task }
    }

    async fn end(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("the load does not panic")
    }
}

/// Starts a Urd that follows `etcd`.
fn start_follower(etcd: &Server) -> Server {
    let source = format!("--migrate-from=http://{}", etcd.endpoint());
    Launch::new(Program::Subject).argument(source).start()
}

/// The value of a metric, if it exists.
fn metric(server: &Server, name: &str) -> Option<i64> {
    let page = http::get(&server.endpoint(), "/metrics").ok()?.body;
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    line.trim().parse().ok()
}

async fn until(what: &str, server: &Server, condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < PATIENCE, "waited for {what}; log:\n{}", server.log());
        sleep(Duration::from_millis(5)).await;
    }
}

async fn is_following(server: &Server) {
    until("the end of the copying", server, || metric(server, "urd_migration_phase") == Some(1))
        .await;
}

/// An error while Urd copies etcd again.
async fn hash(client: &mut Client) -> Result<(i64, i64, u32), String> {
    let answer = client.hash_kv(pb::HashKvRequest::default()).await.map_err(|it| it.to_string())?;
    Ok((answer.header.expect("a header").revision, answer.compact_revision, answer.hash))
}

/// All leases with their TTLs and keys.
async fn leases(client: &mut Client) -> BTreeMap<i64, (i64, Vec<Vec<u8>>)> {
    let list = client.lease_leases(pb::LeaseLeasesRequest {}).await.expect("a list of leases");
    let mut leases = BTreeMap::new();
    for pb::LeaseStatus { id } in list.leases {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let lease = client.lease_time_to_live(request).await.expect("a lease");
        let mut keys: Vec<Vec<u8>> = lease.keys.iter().map(|key| key.to_vec()).collect();
        keys.sort();
        leases.insert(id, (lease.granted_ttl, keys));
    }
    leases
}

/// Waits until Urd has the same data as etcd. No writes may run.
async fn assert_same(etcd: &Server, urd: &Server) {
    let mut at_etcd = Client::connect(&etcd.endpoint()).await;
    let mut at_urd = Client::connect(&urd.endpoint()).await;
    let begun = Instant::now();
    let expected = hash(&mut at_etcd).await;
    loop {
        let found = hash(&mut at_urd).await;
        if found.is_ok() && found == expected {
            break;
        }
        assert!(
            begun.elapsed() < PATIENCE,
            "etcd has {expected:?} (revision, compacted, hash), Urd {found:?}; log:\n{}",
            urd.log()
        );
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_follower_has_the_same_data_after_kills() {
    if only_urd("etcd follows no other one") {
        return;
    }
    let mut etcd = Server::start_fresh(Program::Etcd);
    let mut client = Client::connect(&etcd.endpoint()).await;
    for nth in 0..300 {
        let value = vec![b'x'; 50_000];
        client.put(put_request(&format!("large/{nth}"), &value)).await.expect("a put");
    }
    let load = Load::start(&etcd.endpoint(), 1);
    let mut urd = start_follower(&etcd);
    // During the copy.
    until("the copying", &urd, || {
        metric(&urd, "urd_migration_phase").is_some()
            && metric(&urd, "urd_migration_revision") > Some(0)
    })
    .await;
    urd.kill();
    urd.restart();
    is_following(&urd).await;
    for _ in 0..3 {
        sleep(Duration::from_millis(300)).await;
        urd.kill();
        urd.restart();
    }
    sleep(Duration::from_millis(300)).await;
    etcd.kill();
    sleep(Duration::from_millis(300)).await;
    etcd.restart();
    sleep(Duration::from_millis(500)).await;
    let done = load.end().await;
    println!("{done} requests");
    assert_same(&etcd, &urd).await;

    // The checks before a switch wait for a compaction that Urd has not received yet.
    let mut client = Client::connect(&etcd.endpoint()).await;
    let put = client.put(put_request("last", b"1")).await.expect("a put");
    let revision = put.header.expect("a header").revision;
    let compaction = pb::CompactionRequest { revision, physical: false };
    client.compact(compaction).await.expect("a compaction");
    let request = urdpb::FinishRequest { dry_run: true, ..Default::default() };
    let mut at_urd = Client::connect(&urd.endpoint()).await;
    let checked: urdpb::FinishResponse =
        at_urd.call("/urdpb.Migration/Finish", request).await.expect("a dry run");
    assert!(!checked.checks.is_empty(), "nothing was checked");
    assert!(checked.checks.iter().all(|check| check.passed), "{checked:?}");

    urd.signal(Signal::TERM);
    assert!(urd.wait_exit(PATIENCE).success(), "an orderly stop; log:\n{}", urd.log());
    let mut check = Command::new(built("urdutl"));
    check.args(["check", "--data-dir"]).arg(urd.data_directory());
    let checked = check.output().expect("run urdutl");
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));

    // While Urd follows, etcd serves requests about leases.
    urd.restart();
    is_following(&urd).await;
    let mut at_urd = Client::connect(&urd.endpoint()).await;
    let request = urdpb::FinishRequest { dry_run: false, ..Default::default() };
    let finished = at_urd.call::<_, urdpb::FinishResponse>("/urdpb.Migration/Finish", request);
    finished.await.expect("the end of the migration");
    assert_eq!(leases(&mut at_urd).await, leases(&mut client).await);
}

async fn change_users<Q, A>(client: &mut Client, path: &'static str, request: Q)
where
    Q: Message + Send + Sync + 'static,
    A: Message + Default + Send + Sync + 'static,
{
    client.call::<Q, A>(path, request).await.unwrap_or_else(|error| panic!("{path}: {error}"));
}

async fn add_user(client: &mut Client, name: &str, password: &str) {
    let request = pb::AuthUserAddRequest {
        name: name.to_owned(),
        password: password.to_owned(),
        ..Default::default()
    };
    let path = "/etcdserverpb.Auth/UserAdd";
    change_users::<_, pb::AuthUserAddResponse>(client, path, request).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn users_log_in_with_the_passwords_that_they_have_at_etcd() {
    if only_urd("etcd follows no other one") {
        return;
    }
    let etcd = Server::start_fresh(Program::Etcd);
    let mut client = Client::connect(&etcd.endpoint()).await;
    add_user(&mut client, "root", "secret").await;
    let role = pb::AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
    let path = "/etcdserverpb.Auth/UserGrantRole";
    change_users::<_, pb::AuthUserGrantRoleResponse>(&mut client, path, role).await;
    let path = "/etcdserverpb.Auth/AuthEnable";
    let enable = pb::AuthEnableRequest {};
    change_users::<_, pb::AuthEnableResponse>(&mut client, path, enable).await;

    let urd = Launch::new(Program::Subject)
        .argument(format!("--migrate-from=http://{}", etcd.endpoint()))
        .argument("--migrate-from-user=root")
        .environment("ETCD_MIGRATE_FROM_PASSWORD", "secret")
        .start();
    is_following(&urd).await;
    let at_urd = Client::connect(&urd.endpoint()).await;
    at_urd.log_in("root", "secret").await.expect("a login of a user that was copied");
    // A user that is added later arrives with the next comparison.
    let mut root = client.log_in("root", "secret").await.expect("a login at etcd");
    add_user(&mut root, "ann", "hers").await;
    let begun = Instant::now();
    while let Err(error) = at_urd.log_in("ann", "hers").await {
        assert!(begun.elapsed() < PATIENCE, "{error}; log:\n{}", urd.log());
        sleep(Duration::from_millis(50)).await;
    }
    at_urd.log_in("ann", "wrong").await.expect_err("another password");
}

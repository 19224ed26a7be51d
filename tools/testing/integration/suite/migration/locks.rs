//! Locks during a migration: the clients of both clusters share one queue.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use urd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use urd_proto::{etcdserverpb as pb, urdpb};

use crate::harness::grpc::prefix_request;
use crate::harness::{Client, Launch, Program, Server, only_urd, put_request};

const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(20);

/// Requests the lock with a lease, and waits until the lease's key is the last in the queue.
async fn enter(client: &mut Client, lease: i64) -> JoinHandle<LockResponse> {
    let mut caller = client.clone();
    let waiting = tokio::spawn(async move {
        let request = LockRequest { name: "m".into(), lease };
        caller.call("/v3lockpb.Lock/Lock", request).await.expect("lock")
    });
    let begun = Instant::now();
    let key = format!("m/{lease}");
    loop {
        let found = client.range(prefix_request("m/")).await.expect("range").kvs;
        if found.iter().any(|kv| kv.key == key) {
            return waiting;
        }
        assert!(begun.elapsed() < PATIENCE, "{found:?}");
        sleep(PAUSE).await;
    }
}

async fn unlock(client: &mut Client, key: &'static str) {
    let request = UnlockRequest { key: key.into() };
    let _: UnlockResponse = client.call("/v3lockpb.Lock/Unlock", request).await.expect("unlock");
}

async fn holds(waiting: JoinHandle<LockResponse>, key: &str) {
    let held = timeout(PATIENCE, waiting).await.expect("it is its turn").expect("no panic");
    assert_eq!(held.key, key);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn clients_of_both_clusters_share_a_lock_across_the_switch() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let etcd = Server::start_fresh(Program::Etcd);
    let mut old = Client::connect(&etcd.endpoint()).await;
    old.put(put_request("a", b"1")).await.expect("put");
    let source = format!("--migrate-from=http://{}", etcd.endpoint());
    let urd = Launch::new(Program::Subject).argument(source).start();
    let mut new = Client::connect(&urd.endpoint()).await;
    let begun = Instant::now();
    while let Err(error) = new.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 600 }).await {
        assert!(begun.elapsed() < PATIENCE, "{error}");
        sleep(PAUSE).await;
    }
    for id in [2, 3] {
        new.lease_grant(pb::LeaseGrantRequest { id, ttl: 600 }).await.expect("grant");
    }
    holds(enter(&mut old, 1).await, "m/1").await;
    let second = enter(&mut new, 2).await;
    let third = enter(&mut old, 3).await;
    assert!(!second.is_finished());
    unlock(&mut old, "m/1").await;
    holds(second, "m/2").await;
    assert!(!third.is_finished());
    unlock(&mut new, "m/2").await;
    holds(third, "m/3").await;

    let waiting = enter(&mut new, 1).await;
    let request = urdpb::FinishRequest { dry_run: false, ..Default::default() };
    let _: urdpb::FinishResponse =
        new.call("/urdpb.Migration/Finish", request).await.expect("finish the migration");
    assert!(!waiting.is_finished());
    unlock(&mut new, "m/3").await;
    holds(waiting, "m/1").await;
}

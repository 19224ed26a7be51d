//! One lock, taken through the lock service, by `urdctl lock`, and by `etcdctl lock`, which uses
//! the mutex of etcd's Go client. Holders and leaders are killed meanwhile. The lock must never
//! have two holders.
//!
//! `URD_TEST_LOCKS` sets how often the lock is taken.

use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::harness::{Cluster, Program, built, etcdctl_path};

/// Default of `URD_TEST_LOCKS`.
const LOCKS: usize = 40;
/// Clients of each kind.
const CLIENTS: usize = 2;
/// Seconds after which a killed holder's lock is released.
const TTL: i64 = 3;
/// After this number of locks a holder is killed, and after that number the leader.
const LOCKS_PER_HOLDER: usize = 25;
const LOCKS_PER_LEADER: usize = 35;
const HOLD: Duration = Duration::from_millis(3);
/// A client that waits longer starts again, as its member may have been killed.
const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(50);

/// The state of the lock as its holders see it.
#[derive(Debug)]
struct Lock {
    endpoints: Vec<String>,
    /// The key of the current holder.
    holder: Mutex<Option<String>>,
    taken: AtomicUsize,
    /// Leases that expired while their clients held the lock and were too slow to renew them.
    lost: AtomicUsize,
    wanted: usize,
}

impl Lock {
    fn is_over(&self) -> bool {
        self.taken.load(SeqCst) >= self.wanted
    }

    /// Holds the lock for a moment. Returns true if the holder is to be killed.
    async fn hold(&self, key: &str) -> bool {
        let other = self.holder.lock().expect("no panic").replace(key.to_owned());
        if let Some(other) = other {
            // On a busy machine, this client may get the response after its lease has expired.
            let both_hold = self.exists(&other).await && self.exists(key).await;
            assert!(!both_hold, "{other} and {key} hold the lock");
            self.lost.fetch_add(1, SeqCst);
        }
        sleep(HOLD).await;
        let mut holder = self.holder.lock().expect("no panic");
        if holder.as_deref() == Some(key) {
            *holder = None;
        }
        let taken = self.taken.fetch_add(1, SeqCst) + 1;
        taken.is_multiple_of(LOCKS_PER_HOLDER)
    }

    async fn exists(&self, key: &str) -> bool {
        loop {
            if let Ok(mut client) = etcd_client::Client::connect(&self.endpoints, None).await
                && let Ok(found) = client.get(key, None).await
            {
                return found.count() > 0;
            }
            sleep(PAUSE).await;
        }
    }
}

/// Takes the lock through the service, with a lease that it renews.
async fn by_service(lock: &Lock, nth: usize) -> Result<(), etcd_client::Error> {
    let endpoint = &lock.endpoints[nth % lock.endpoints.len()];
    let mut client = etcd_client::Client::connect([endpoint], None).await?;
    let lease = client.lease_grant(TTL, None).await?.id();
    let (mut keeper, mut answers) = client.lease_keep_alive(lease).await?;
    let renewing = async move {
        loop {
            keeper.keep_alive().await?;
            answers.message().await?;
            sleep(Duration::from_secs(1)).await;
        }
    };
    let locking = async {
        let options = etcd_client::LockOptions::new().with_lease(lease);
        let held = client.lock("lock", Some(options)).await?;
        if lock.hold(&String::from_utf8_lossy(held.key())).await {
            return Ok(());
        }
        client.unlock(held.key()).await?;
        client.lease_revoke(lease).await.map(drop)
    };
    tokio::select! {
        renewed = renewing => renewed,
        locked = locking => locked,
    }
}

/// Takes the lock with a program, which prints the key and holds the lock until it is interrupted.
async fn by_program(lock: &Lock, program: &Path) {
    let mut child = Command::new(program)
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", &lock.endpoints.join(","), "lock", "lock", "--ttl", &TTL.to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("start a client");
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let Ok(Some(key)) = lines.next_line().await else { return };
    if lock.hold(&key).await {
        child.kill().await.expect("kill a child");
        return;
    }
    let id = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    if let Some(id) = id {
        // Fails if the program has ended by itself.
        kill_process(id, Signal::INT).ok();
    }
    child.wait().await.expect("wait for a child");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcdctl"]
async fn a_lock_has_one_holder_during_kills() {
    let wanted = std::env::var("URD_TEST_LOCKS")
        .map_or(LOCKS, |text| text.parse().expect("URD_TEST_LOCKS is a number"));
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let lock = Arc::new(Lock {
        endpoints: cluster.endpoints(),
        holder: Mutex::default(),
        taken: AtomicUsize::default(),
        lost: AtomicUsize::default(),
        wanted,
    });
    let mut clients = tokio::task::JoinSet::new();
    for nth in 0..CLIENTS {
        let own = Arc::clone(&lock);
        clients.spawn(async move {
            for attempt in nth.. {
                if own.is_over() {
                    return;
                }
                if !matches!(timeout(PATIENCE, by_service(&own, attempt)).await, Ok(Ok(()))) {
                    // The member was killed. Uses the next one.
                    sleep(PAUSE).await;
                }
            }
        });
        for program in [etcdctl_path(), built("urdctl")] {
            let own = Arc::clone(&lock);
            clients.spawn(async move {
                while !own.is_over() {
                    timeout(PATIENCE, by_program(&own, &program)).await.ok();
                }
            });
        }
    }
    let mut next = LOCKS_PER_LEADER;
    while !lock.is_over() {
        sleep(PAUSE).await;
        if lock.taken.load(SeqCst) >= next {
            next += LOCKS_PER_LEADER;
            let leader = cluster.wait_for_leader().await;
            cluster.kill(&leader);
            cluster.wait_for_leader_but(&leader).await;
            cluster.restart(&leader);
        }
    }
    while let Some(ended) = clients.join_next().await {
        ended.expect("no client panics");
    }
    println!("{} locks, {} lost leases", lock.taken.load(SeqCst), lock.lost.load(SeqCst));
}

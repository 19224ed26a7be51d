//! Writers and watchers during a migration.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::watch_request::RequestUnion;

use crate::harness::grpc::prefix_request;
use crate::harness::{Client, SETTLE_TIMEOUT, put_request};

/// etcd's errors after the alarms of the switch.
const ALARMS: [&str; 2] =
    ["etcdserver: mvcc: database space exceeded", "etcdserver: corrupt cluster"];
const PREFIX: &str = "load/";
/// Limit of a write during failures.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// Acknowledged writes: the revision and the key.
type Acknowledged = BTreeMap<i64, String>;

/// The result of the writers.
#[derive(Default)]
pub(super) struct Written {
    pub acknowledged: Acknowledged,
    /// Errors, except those of the stopped etcd.
    pub errors: Vec<String>,
    /// The longest time without an acknowledged write of one writer.
    pub pause: Duration,
}

/// Each writer has a first endpoint, and one for the time after etcd is stopped.
pub(super) struct Writers {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Written>>,
}

impl Writers {
    /// `rate`: writes per second of all writers together.
    pub(super) fn start(ways: &[(String, String)], rate: u32) -> Writers {
        let stop = Arc::new(AtomicBool::new(false));
        let period = Duration::from_secs(1) * u32::try_from(ways.len()).expect("few") / rate;
        let start = |(nth, (first, then)): (usize, &(String, String))| {
            let stop = Arc::clone(&stop);
            let first = first.clone();
            let then = then.clone();
            tokio::spawn(async move { write(nth, first, then, period, &stop).await })
        };
        Writers { tasks: ways.iter().enumerate().map(start).collect(), stop }
    }

    /// Ends the writers and returns their results.
    pub(super) async fn end(self) -> Written {
        self.stop.store(true, Ordering::SeqCst);
        let mut all = Written::default();
        for task in self.tasks {
            let one = task.await.expect("a writer does not panic");
            let count = all.acknowledged.len() + one.acknowledged.len();
            all.acknowledged.extend(one.acknowledged);
            assert_eq!(all.acknowledged.len(), count, "two writes have the same revision");
            all.errors.extend(one.errors);
            all.pause = all.pause.max(one.pause);
        }
        all
    }
}

async fn write(
    nth: usize,
    mut endpoint: String,
    then: String,
    period: Duration,
    stop: &AtomicBool,
) -> Written {
    let mut written = Written::default();
    let mut last = Instant::now();
    let mut client = None;
    let mut ticks = interval(period);
    let mut number = 0;
    while !stop.load(Ordering::SeqCst) {
        ticks.tick().await;
        let Some(connected) = &mut client else {
            client = Client::try_connect(&endpoint).await.ok();
            continue;
        };
        number += 1;
        let key = format!("{PREFIX}{nth}/{number}");
        match timeout(WRITE_TIMEOUT, connected.put(put_request(&key, key.as_bytes()))).await {
            Ok(Ok(answer)) => {
                let revision = answer.header.expect("a header").revision;
                written.acknowledged.insert(revision, key);
                written.pause = written.pause.max(last.elapsed());
                last = Instant::now();
            }
            // The switch has stopped etcd, so the client goes to the other cluster.
            Ok(Err(status)) if endpoint != then && ALARMS.contains(&status.message()) => {
                endpoint.clone_from(&then);
                client = None;
            }
            outcome => {
                written.errors.push(format!("{endpoint}: {outcome:?}"));
                client = None;
            }
        }
    }
    written
}

/// Watchers of all written keys.
pub(super) struct Watchers {
    tasks: Vec<JoinHandle<BTreeMap<i64, String>>>,
    /// The last revision that they wait for.
    last: Arc<AtomicI64>,
}

impl Watchers {
    pub(super) fn start(endpoints: &[String], count: usize, revision: i64) -> Watchers {
        let last = Arc::new(AtomicI64::new(i64::MAX));
        let mut tasks = Vec::new();
        for nth in 0..count {
            let endpoint = endpoints[nth % endpoints.len()].clone();
            let last = Arc::clone(&last);
            tasks.push(tokio::spawn(async move { watch(&endpoint, revision, &last).await }));
        }
        Watchers { tasks, last }
    }

    /// Checks that each watcher has received each acknowledged write once.
    pub(super) async fn assert_saw(self, written: &Acknowledged) {
        self.last.store(written.keys().next_back().copied().unwrap_or(0), Ordering::SeqCst);
        for task in self.tasks {
            let seen = timeout(SETTLE_TIMEOUT, task).await.expect("a watcher sees the last write");
            let seen = seen.expect("a watcher does not panic");
            let missing = written.iter().find(|(revision, key)| seen.get(revision) != Some(key));
            assert_eq!(missing, None, "a watcher has not seen an acknowledged write");
        }
    }
}

/// Opens a stream with one watch. It lasts as long as the sender of its requests.
pub(super) async fn open_watch(
    client: &mut Client,
    create: pb::WatchCreateRequest,
) -> Result<(UnboundedSender<pb::WatchRequest>, Streaming<pb::WatchResponse>), Status> {
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (sender, requests) = unbounded_channel();
    sender.send(create).expect("the receiver is here");
    let requests = UnboundedReceiverStream::new(requests);
    let answers = client.converse("/etcdserverpb.Watch/Watch", requests).await?;
    Ok((sender, answers))
}

/// After a failure it continues from its last revision on another connection, as etcd's clients do.
async fn watch(endpoint: &str, from: i64, last: &AtomicI64) -> BTreeMap<i64, String> {
    let mut seen = BTreeMap::new();
    let mut next = from;
    while next <= last.load(Ordering::SeqCst) {
        let Ok(mut client) = Client::try_connect(endpoint).await else {
            sleep(Duration::from_millis(20)).await;
            continue;
        };
        let pb::RangeRequest { key, range_end, .. } = prefix_request(PREFIX);
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: next,
            ..pb::WatchCreateRequest::default()
        };
        let Ok((_requests, mut answers)) = open_watch(&mut client, create).await else {
            sleep(Duration::from_millis(20)).await;
            continue;
        };
        while next <= last.load(Ordering::SeqCst) {
            let Ok(answer) = timeout(Duration::from_millis(100), answers.message()).await else {
                continue;
            };
            let Ok(Some(answer)) = answer else { break };
            assert!(!answer.canceled, "a watch was cancelled: {}", answer.cancel_reason);
            for event in answer.events {
                let kv = event.kv.expect("an event has a key");
                let key = String::from_utf8(kv.key.to_vec()).expect("the writers' keys are text");
                assert!(kv.mod_revision >= next, "revision {} comes twice", kv.mod_revision);
                next = kv.mod_revision + 1;
                seen.insert(kv.mod_revision, key);
            }
        }
    }
    seen
}

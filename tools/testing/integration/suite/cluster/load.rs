//! Writers and readers that check linearizability.
//!
//! Each writer has a key and increases its number through all members. An acknowledged number is
//! the lowest that any later linearizable read may return. A failed write may be applied at any
//! later time. So each write is a transaction that never decreases the number.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use tokio::time::timeout;

use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::request_op::Request;

use crate::harness::{Client, Cluster, get_request, put_request};

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two requests of a client while the test waits for progress, and for [`DENSE_FOR`]
/// after that. Faults follow such a wait, so they meet the dense load.
const DENSE_PAUSE: Duration = Duration::from_millis(5);
const DENSE_FOR: Duration = Duration::from_millis(300);
/// The pause at other times. A dense load takes most of a small machine.
const SPARSE_PAUSE: Duration = Duration::from_millis(100);

/// The time at which the test last waited for progress.
#[derive(Debug)]
struct Pace(Mutex<Instant>);

impl Pace {
    fn make_dense(&self) {
        *self.0.lock().expect("no panic holds it") = Instant::now();
    }

    async fn pause(&self) {
        let is_dense = self.0.lock().expect("no panic holds it").elapsed() < DENSE_FOR;
        tokio::time::sleep(if is_dense { DENSE_PAUSE } else { SPARSE_PAUSE }).await;
    }
}

/// The state of a writer's key.
#[derive(Debug, Default)]
struct Key {
    acknowledged: AtomicU64,
}

pub(super) struct Load {
    endpoints: Arc<Mutex<Vec<String>>>,
    keys: Arc<Vec<Key>>,
    faults: Arc<Mutex<Vec<String>>>,
    reads: Arc<AtomicU64>,
    failures: Arc<AtomicU64>,
    stopped: Arc<AtomicBool>,
    pace: Arc<Pace>,
    tasks: Vec<JoinHandle<()>>,
}

fn name(key: usize) -> String {
    format!("load/{key}")
}

impl Load {
    /// Starts `writers` writers and as many readers, through all members.
    pub(super) fn start(cluster: &Cluster, writers: usize) -> Load {
        let mut load = Load {
            endpoints: Arc::new(Mutex::new(cluster.endpoints())),
            keys: Arc::new((0..writers).map(|_| Key::default()).collect()),
            faults: Arc::default(),
            reads: Arc::default(),
            failures: Arc::default(),
            stopped: Arc::default(),
            pace: Arc::new(Pace(Mutex::new(Instant::now()))),
            tasks: Vec::new(),
        };
        for nth in 0..writers {
            load.tasks.push(tokio::spawn(load.writer(nth)));
            load.tasks.push(tokio::spawn(load.reader(nth)));
        }
        load
    }

    /// Call it after a change of the members.
    pub(super) fn set_endpoints(&self, endpoints: Vec<String>) {
        *self.endpoints.lock().expect("no panic holds it") = endpoints;
    }

    fn writer(&self, nth: usize) -> impl Future<Output = ()> + use<> {
        let endpoints = Arc::clone(&self.endpoints);
        let keys = Arc::clone(&self.keys);
        let stopped = Arc::clone(&self.stopped);
        let failures = Arc::clone(&self.failures);
        let pace = Arc::clone(&self.pace);
        async move {
            let mut connection = Connection::new(endpoints, nth);
            let mut number = 0;
            let mut exists = false;
            while !stopped.load(SeqCst) {
                let Some(client) = connection.client().await else { continue };
                number += 1;
                match timeout(CALL_TIMEOUT, client.txn(raise(nth, number, exists))).await {
                    Ok(Ok(answer)) => {
                        // An earlier attempt may have created the key without a response.
                        exists = true;
                        if answer.succeeded {
                            keys[nth].acknowledged.store(number, SeqCst);
                        }
                    }
                    _ => {
                        failures.fetch_add(1, SeqCst);
                        connection.drop_client();
                    }
                }
                pace.pause().await;
                // Sometimes through every member in turn.
                if number % 20 == 0 {
                    connection.drop_client();
                }
            }
        }
    }

    fn reader(&self, nth: usize) -> impl Future<Output = ()> + use<> {
        let endpoints = Arc::clone(&self.endpoints);
        let keys = Arc::clone(&self.keys);
        let stopped = Arc::clone(&self.stopped);
        let faults = Arc::clone(&self.faults);
        let reads = Arc::clone(&self.reads);
        let failures = Arc::clone(&self.failures);
        let pace = Arc::clone(&self.pace);
        async move {
            let mut connection = Connection::new(endpoints, nth + 1);
            let mut count = 0;
            while !stopped.load(SeqCst) {
                let Some(client) = connection.client().await else { continue };
                let needed = keys[nth].acknowledged.load(SeqCst);
                match timeout(CALL_TIMEOUT, client.range(get_request(&name(nth)))).await {
                    Ok(Ok(answer)) => {
                        let found = found(&answer.kvs);
                        reads.fetch_add(1, SeqCst);
                        if found < needed {
                            let fault = format!(
                                "a read of {} through {} found {found}, and {needed} was acknowledged before",
                                name(nth),
                                connection.endpoint
                            );
                            faults.lock().expect("no panic holds it").push(fault);
                        }
                    }
                    _ => {
                        failures.fetch_add(1, SeqCst);
                        connection.drop_client();
                    }
                }
                pace.pause().await;
                count += 1;
                if count % 15 == 0 {
                    connection.drop_client();
                }
            }
        }
    }

    /// Failed requests so far.
    pub(super) fn failures(&self) -> u64 {
        self.failures.load(SeqCst)
    }

    /// Acknowledged numbers so far.
    pub(super) fn acknowledged(&self) -> u64 {
        self.keys.iter().map(|key| key.acknowledged.load(SeqCst)).sum()
    }

    /// Waits until `puts` more are acknowledged.
    pub(super) async fn wait_for_progress(&self, puts: u64) {
        let begin = self.acknowledged();
        let deadline = Instant::now() + crate::harness::SETTLE_TIMEOUT;
        while self.acknowledged() < begin + puts {
            assert!(Instant::now() < deadline, "the cluster takes no puts");
            self.pace.make_dense();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Ends the load, and checks all acknowledged numbers through each member.
    pub(super) async fn check(mut self, cluster: &Cluster) {
        self.stopped.store(true, SeqCst);
        for task in std::mem::take(&mut self.tasks) {
            task.await.expect("a writer or reader panicked");
        }
        let faults = self.faults.lock().expect("no panic holds it").clone();
        assert!(faults.is_empty(), "{} faults, the first: {:?}", faults.len(), faults.first());
        assert!(self.reads.load(SeqCst) > 0, "nothing was read");
        for endpoint in cluster.endpoints() {
            let mut client = Client::connect(&endpoint).await;
            for (nth, key) in self.keys.iter().enumerate() {
                let needed = key.acknowledged.load(SeqCst);
                assert!(needed > 0, "{} was never written", name(nth));
                let answer = client.range(get_request(&name(nth))).await.expect("a read");
                let found = found(&answer.kvs);
                assert!(found >= needed, "{} is {found} at {endpoint}, not {needed}", name(nth));
            }
        }
        cluster.assert_equal().await;
    }
}

/// Sets a key to a number if its value is lower. If the key may be missing, creates it.
fn raise(key: usize, number: u64, exists: bool) -> pb::TxnRequest {
    let compare = pb::Compare {
        key: name(key).into(),
        result: if exists { CompareResult::Less } else { CompareResult::Equal }.into(),
        target: if exists { CompareTarget::Value } else { CompareTarget::Version }.into(),
        target_union: Some(match exists {
            true => TargetUnion::Value(text(number).into()),
            false => TargetUnion::Version(0),
        }),
        ..pb::Compare::default()
    };
    let put = put_request(&name(key), text(number).as_bytes());
    let put = pb::RequestOp { request: Some(Request::RequestPut(put)) };
    pb::TxnRequest { compare: vec![compare], success: vec![put], ..pb::TxnRequest::default() }
}

/// Numbers with equal length, so that their bytes compare correctly.
fn text(number: u64) -> String {
    format!("{number:010}")
}

fn found(kvs: &[urd_proto::mvccpb::KeyValue]) -> u64 {
    let Some(kv) = kvs.first() else { return 0 };
    let text = std::str::from_utf8(&kv.value).expect("a number that was put");
    text.parse().expect("a number that was put")
}

/// A connection to one of the members. After a failure it goes to the next.
struct Connection {
    endpoints: Arc<Mutex<Vec<String>>>,
    nth: usize,
    endpoint: String,
    client: Option<Client>,
}

impl Connection {
    fn new(endpoints: Arc<Mutex<Vec<String>>>, nth: usize) -> Connection {
        Connection { endpoints, nth, endpoint: String::new(), client: None }
    }

    async fn client(&mut self) -> Option<&mut Client> {
        if self.client.is_none() {
            let endpoints = self.endpoints.lock().expect("no panic holds it").clone();
            self.nth += 1;
            self.endpoint = endpoints[self.nth % endpoints.len()].clone();
            let connecting = Client::try_connect(&self.endpoint);
            self.client = timeout(CALL_TIMEOUT, connecting).await.ok().and_then(Result::ok);
            if self.client.is_none() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        self.client.as_mut()
    }

    fn drop_client(&mut self) {
        self.client = None;
    }
}

//! The same histories and watchers on Urd and on etcd. Each watcher must get equal events.
//!
//! Servers may batch events and order watchers differently. So the test compares the events, and
//! the other responses, of each watch id in order.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::mvccpb;

use crate::harness::grpc::put_request;
use crate::harness::{Client, Program, Server, etcdctl_path};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// Time for an expected event.
const PATIENCE: Duration = Duration::from_secs(30);

/// The events of a watcher, and its responses without events.
#[derive(Clone, Debug, Default, PartialEq)]
struct Received {
    events: Vec<mvccpb::Event>,
    others: Vec<pb::WatchResponse>,
}

/// A stream of watches, and its responses.
struct Watches {
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
    received: Arc<Mutex<BTreeMap<i64, Received>>>,
}

impl Watches {
    async fn open(client: &mut Client) -> Watches {
        let (requests, receiver) = mpsc::unbounded_channel();
        // A server may send its headers only with its first response, so one request is needed
        // first.
        requests
            .send(request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})))
            .expect("it is open");
        let mut responses: tonic::Streaming<pb::WatchResponse> = client
            .converse(WATCH, UnboundedReceiverStream::new(receiver))
            .await
            .expect("a watch stream");
        let received: Arc<Mutex<BTreeMap<i64, Received>>> = Arc::default();
        let telling = received.clone();
        tokio::spawn(async move {
            while let Ok(Some(mut response)) = responses.message().await {
                let mut received = telling.lock().expect("nobody panics with it");
                let own = received.entry(response.watch_id).or_default();
                own.events.append(&mut response.events);
                if response.created || response.canceled {
                    own.others.push(canonical(response));
                }
            }
        });
        Watches { requests, received }
    }

    fn send(&self, union: RequestUnion) {
        self.requests.send(request(union)).expect("the stream is open");
    }

    /// Sends a request and waits for its response.
    async fn ask(&self, union: RequestUnion) {
        let before = self.others();
        self.send(union);
        until(|| self.others() > before).await;
    }

    fn others(&self) -> usize {
        self.received
            .lock()
            .expect("nobody panics with it")
            .values()
            .map(|received| received.others.len())
            .sum()
    }

    /// The lowest id of a watcher that the client has not cancelled.
    fn cancellable(&self) -> Option<i64> {
        let received = self.received.lock().expect("nobody panics with it");
        let by_client =
            |response: &pb::WatchResponse| response.canceled && response.compact_revision == 0;
        let mut own =
            received.iter().filter(|(id, received)| **id >= 0 && !received.others.is_empty());
        own.find(|(_, received)| !received.others.iter().any(by_client)).map(|(id, _)| *id)
    }

    fn all(&self) -> BTreeMap<i64, Received> {
        let mut all = self.received.lock().expect("nobody panics with it").clone();
        all.retain(|_, received| *received != Received::default());
        all
    }
}

fn request(union: RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(union) }
}

/// Removes the fields that may differ.
fn canonical(mut response: pb::WatchResponse) -> pb::WatchResponse {
    if let Some(header) = &mut response.header {
        header.cluster_id = 0;
        header.member_id = 0;
        header.raft_term = 0;
        // etcd 3.4 has 0 here if a compaction ended the watch, later versions the current revision.
        if response.compact_revision != 0 {
            header.revision = 0;
            // With several compactions, the reported one depends on the timing.
            response.compact_revision = 1;
        }
    }
    response
}

async fn until(condition: impl Fn() -> bool) {
    let begin = Instant::now();
    while !condition() {
        assert!(begin.elapsed() < PATIENCE, "waited for too long");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// A server with a client and a stream of watches.
struct Side {
    _server: Server,
    client: Client,
    watches: Watches,
}

impl Side {
    async fn start(program: Program) -> Side {
        let server = tokio::task::spawn_blocking(move || Server::start_fresh(program))
            .await
            .expect("a server");
        let mut client = Client::connect(&server.endpoint()).await;
        let watches = Watches::open(&mut client).await;
        Side { _server: server, client, watches }
    }

    async fn act(&mut self, action: &Action) {
        match action.clone() {
            Action::Put(put) => drop(self.client.put(put).await.expect("put")),
            Action::Delete(delete) => {
                drop(self.client.delete_range(delete).await.expect("delete"));
            }
            Action::Txn(txn) => drop(self.client.txn(txn).await.expect("txn")),
            // Both refuse a lower revision.
            Action::Compact(compact) => drop(self.client.compact(compact).await),
            // Both refuse an existing lease, and a missing one.
            Action::Grant(grant) => drop(self.client.lease_grant(grant).await),
            Action::Revoke(revoke) => drop(self.client.lease_revoke(revoke).await),
            Action::Watch(union) => self.watches.ask(union).await,
        }
    }
}

#[derive(Clone, Debug)]
enum Action {
    Put(pb::PutRequest),
    Delete(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),
    Grant(pb::LeaseGrantRequest),
    Revoke(pb::LeaseRevokeRequest),
    Watch(RequestUnion),
}

/// Generates changes of few keys.
struct Generator {
    random: fastrand::Rng,
    revision: i64,
    watches: i64,
    /// Whether lease 1 is granted.
    lease: bool,
}

impl Generator {
    fn key(&mut self) -> Vec<u8> {
        let mut key = vec![b'a' + self.random.u8(..4)];
        if self.random.bool() {
            key.push([0, b'x', 0xff][self.random.usize(..3)]);
        }
        key
    }

    fn end(&mut self, key: &[u8]) -> Vec<u8> {
        match self.random.u8(..4) {
            0 => vec![0],
            1 => vec![key[0] + 1],
            2 => self.key(),
            _ => Vec::new(),
        }
    }

    fn action(&mut self) -> Action {
        let key = self.key();
        match self.random.u8(..100) {
            0..45 => {
                self.revision += 1;
                let value = format!("{}", self.revision).into();
                let lease = if self.random.bool() { i64::from(self.lease) } else { 0 };
                Action::Put(pb::PutRequest { key: key.into(), value, lease, ..Default::default() })
            }
            45..60 => {
                let range_end = self.end(&key).into();
                // The revision is only an estimate, which is enough for start revisions.
                Action::Delete(pb::DeleteRangeRequest {
                    key: key.into(),
                    range_end,
                    prev_kv: false,
                })
            }
            60..70 => {
                self.revision += 1;
                let put = |key: &str| pb::RequestOp {
                    request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                        key: key.to_owned().into(),
                        value: b"txn".to_vec().into(),
                        ..Default::default()
                    })),
                };
                let success = vec![put("b"), put("c"), put("ax")];
                Action::Txn(pb::TxnRequest { success, ..Default::default() })
            }
            // One lease after the other. Its end deletes several keys at once.
            72..75 if self.lease => {
                self.lease = false;
                Action::Revoke(pb::LeaseRevokeRequest { id: 1 })
            }
            72..78 if !self.lease => {
                self.lease = true;
                Action::Grant(pb::LeaseGrantRequest { id: 1, ttl: 100_000 })
            }
            70..72 => {
                let revision = self.random.i64(1..self.revision.max(2));
                Action::Compact(pb::CompactionRequest { revision, physical: true })
            }
            _ => {
                self.watches += 1;
                let range_end = self.end(&key).into();
                let start_revision = match self.random.u8(..4) {
                    // For negative values, etcd omits events that it has not reached within 100 ms.
                    0 => self.random.i64(0..self.revision + 5),
                    _ => 0,
                };
                let mut filters = Vec::new();
                for filter in 0..2 {
                    if self.random.u8(..5) == 0 {
                        filters.push(filter);
                    }
                }
                Action::Watch(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                    key: if self.random.u8(..10) == 0 { Vec::new() } else { key }.into(),
                    range_end,
                    start_revision,
                    filters,
                    prev_kv: self.random.bool(),
                    watch_id: if self.random.u8(..5) == 0 { self.random.i64(1..60) } else { 0 },
                    fragment: self.random.bool(),
                    progress_notify: self.random.bool(),
                }))
            }
        }
    }
}

async fn compare(seed: u64, actions: usize) {
    println!("seed {seed}");
    let (mut etcd, mut urd) =
        tokio::join!(Side::start(Program::Etcd), Side::start(Program::Subject));
    let mut generator =
        Generator { random: fastrand::Rng::with_seed(seed), revision: 1, watches: 0, lease: false };
    for _ in 0..actions {
        let action = match etcd.watches.cancellable() {
            // Each is cancelled once, whether it still watches or a compaction has ended it.
            Some(watch_id) if generator.random.u8(..50) == 0 => {
                let cancel = pb::WatchCancelRequest { watch_id };
                Action::Watch(RequestUnion::CancelRequest(cancel))
            }
            _ => generator.action(),
        };
        if matches!(action, Action::Compact(_) | Action::Watch(RequestUnion::CancelRequest(_))) {
            // etcd sends past events every 100 ms. Cancelling earlier would prevent that.
            tokio::time::sleep(Duration::from_millis(300)).await;
            until(|| etcd.watches.all() == urd.watches.all()).await;
        }
        tokio::join!(etcd.act(&action), urd.act(&action));
    }
    assert!(generator.watches > 10);
    // Events may arrive late. In the end they must be equal and stay so.
    let begin = Instant::now();
    let mut equal_since = None;
    loop {
        let expected = etcd.watches.all();
        let found = urd.watches.all();
        if expected != found {
            equal_since = None;
        } else if equal_since.get_or_insert(begin.elapsed()).as_millis() + 500
            < begin.elapsed().as_millis()
        {
            let events: usize = found.values().map(|received| received.events.len()).sum();
            assert!(events > 0, "seed {seed}: no event was compared");
            println!("{events} events of {} watchers are equal", found.len());
            return;
        }
        if begin.elapsed() > PATIENCE {
            for (id, received) in &expected {
                let other = found.get(id).cloned().unwrap_or_default();
                let both = received.others.iter().zip(&other.others);
                for (nth, (left, right)) in both.enumerate() {
                    assert_eq!(left, right, "seed {seed}: watch {id}, response {nth}");
                }
                for (nth, (left, right)) in received.events.iter().zip(&other.events).enumerate() {
                    assert_eq!(left, right, "seed {seed}: watch {id}, event {nth}");
                }
            }
            assert_eq!(expected, found, "seed {seed}");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn watchers_get_the_events_of_etcd() {
    // At the same time, as most of it is waiting.
    tokio::join!(compare(1, 600), compare(2, 600), compare(3, 600));
}

/// The watcher does not delay others, and gets all events later.
#[tokio::test]
async fn a_slow_watcher_does_not_affect_others_and_gets_all_events() {
    let server = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&server.endpoint()).await;
    let mut other = Client::connect(&server.endpoint()).await;
    let (requests, receiver) = mpsc::unbounded_channel();
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    requests.send(request(RequestUnion::CreateRequest(create))).expect("it is open");
    let mut slow: tonic::Streaming<pb::WatchResponse> =
        client.converse(WATCH, UnboundedReceiverStream::new(receiver)).await.expect("a stream");
    assert!(slow.message().await.expect("a response").expect("one").created);
    const PUTS: usize = 3000;
    for nth in 0..PUTS {
        let value = vec![b'v'; 10_000 + nth];
        other.put(put_request("k", &value)).await.expect("put");
    }
    let mut versions = Vec::new();
    while versions.len() < PUTS {
        let response = slow.message().await.expect("a response").expect("more");
        for event in response.events {
            let kv = event.kv.expect("a key-value");
            assert_eq!(kv.value.len(), 10_000 + versions.len());
            versions.push(kv.version);
        }
    }
    assert!(versions.iter().copied().eq(1..=PUTS as i64));
}

/// Concurrent puts share a log entry, but not a response.
#[tokio::test]
async fn a_stream_that_keeps_up_gets_one_response_for_each_revision_in_order() {
    const PUTS: i64 = 100;
    let server = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&server.endpoint()).await;
    let creates = ["a", "b"].map(|key| {
        let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
        request(RequestUnion::CreateRequest(create))
    });
    let mut responses: tonic::Streaming<pb::WatchResponse> =
        client.converse(WATCH, tokio_stream::iter(creates)).await.expect("a stream");
    for _ in 0..2 {
        assert!(responses.message().await.expect("a response").expect("one").created);
    }
    let mut puts = tokio::task::JoinSet::new();
    for key in ["a", "b"].into_iter().cycle().take(PUTS as usize) {
        let mut client = client.clone();
        puts.spawn(async move { client.put(put_request(key, b"v")).await.expect("put") });
    }
    for revision in 2..2 + PUTS {
        let response = responses.message().await.expect("a response").expect("more");
        let kvs = response.events.into_iter().filter_map(|event| event.kv);
        assert_eq!(kvs.map(|kv| kv.mod_revision).collect::<Vec<_>>(), [revision]);
    }
    puts.join_all().await;
}

/// Thousands of requests whose responses are not read at first. All get a response in the end, and
/// other clients are not delayed.
#[tokio::test]
async fn many_requests_get_their_responses_in_order() {
    let server = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&server.endpoint()).await;
    let mut other = Client::connect(&server.endpoint()).await;
    const WATCHES: i64 = 30_000;
    let (requests, receiver) = mpsc::unbounded_channel();
    for nth in 0..WATCHES {
        let create = pb::WatchCreateRequest { key: format!("k{nth}").into(), ..Default::default() };
        requests.send(request(RequestUnion::CreateRequest(create))).expect("it is open");
    }
    let mut watch: tonic::Streaming<pb::WatchResponse> =
        client.converse(WATCH, UnboundedReceiverStream::new(receiver)).await.expect("a stream");
    for _ in 0..20 {
        other.put(put_request("other", b"x")).await.expect("put");
    }
    for nth in 0..WATCHES {
        let created = watch.message().await.expect("a response").expect("one");
        assert!(created.created && created.watch_id == nth, "{created:?}");
    }
    other.put(put_request("k12345", b"x")).await.expect("put");
    let received = watch.message().await.expect("a response").expect("one");
    assert_eq!((received.watch_id, received.events.len()), (12345, 1));
}

/// The server ends open watches when it stops.
#[tokio::test]
async fn a_stopping_server_ends_its_watches() {
    let mut server = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&server.endpoint()).await;
    let (requests, receiver) = mpsc::unbounded_channel();
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    requests.send(request(RequestUnion::CreateRequest(create))).expect("it is open");
    let mut watch: tonic::Streaming<pb::WatchResponse> =
        client.converse(WATCH, UnboundedReceiverStream::new(receiver)).await.expect("a stream");
    assert!(watch.message().await.expect("a response").expect("one").created);
    server.signal(Signal::TERM);
    let status = tokio::time::timeout(PATIENCE, watch.message()).await.expect("in time");
    assert_eq!(status.expect_err("the end").code(), tonic::Code::Unavailable);
    let status = server.wait_exit(Duration::from_secs(3));
    assert!(status.success(), "{status}");
}

/// etcdctl prints the same, and runs its command for each event.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn etcdctl_prints_the_same() {
    let mut printed = Vec::new();
    for program in [Program::Etcd, Program::Subject] {
        let server = tokio::task::spawn_blocking(move || Server::start_fresh(program))
            .await
            .expect("a server");
        let mut client = Client::connect(&server.endpoint()).await;
        client.put(put_request("w/a", b"0")).await.expect("put");
        client.put(put_request("w/a", b"1")).await.expect("put");
        client.put(put_request("w/b", b"2")).await.expect("put");
        let all = pb::DeleteRangeRequest {
            key: "w/".into(),
            range_end: "w0".into(),
            ..Default::default()
        };
        client.delete_range(all).await.expect("delete");
        // Arguments, and lines of input with the number of lines that are printed up to the next
        // one.
        type Steps = &'static [(&'static str, usize)];
        let watches: [(&[&str], Steps); 6] = [
            (&["--prefix", "w/", "--rev=1"], &[("", 15)]),
            (&["--prefix", "w/", "--rev=2", "--prev-kv"], &[("", 21)]),
            (&["w/a", "--rev=2", "-w", "fields"], &[("", 21)]),
            (&["w/a", "w/b", "--rev=1", "--", "echo", "ran"], &[("", 12)]),
            (&["w/b", "--rev=4"], &[("", 6)]),
            (
                &["-i"],
                &[("watch w/a --rev=2\n", 9), ("watch --rev=3 w/b -- echo typed\nwatch\n", 17)],
            ),
        ];
        let mut texts = Vec::new();
        for (arguments, steps) in watches {
            let mut etcdctl = tokio::process::Command::new(etcdctl_path());
            etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &server.endpoint(), "watch"]);
            etcdctl.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
            let mut child = etcdctl.spawn().expect("start etcdctl");
            let mut input = child.stdin.take().expect("its input");
            let mut out = child.stdout.take().expect("its output");
            let mut text: Vec<u8> = Vec::new();
            for (typed, lines) in steps {
                input.write_all(typed.as_bytes()).await.expect("type");
                while without_ids(&text).lines().count() < *lines {
                    let read = tokio::time::timeout(PATIENCE, out.read_buf(&mut text)).await;
                    assert!(matches!(read, Ok(Ok(1..))), "{arguments:?}: {}", without_ids(&text));
                }
            }
            // It never ends by itself. The comparison finds lines that follow.
            let quiet = Duration::from_millis(300);
            while let Ok(Ok(1..)) = tokio::time::timeout(quiet, out.read_buf(&mut text)).await {}
            child.kill().await.expect("end etcdctl");
            texts.push(without_ids(&text));
        }
        printed.push(texts);
    }
    assert_eq!(printed[0], printed[1]);
}

/// Ids and terms may differ.
fn without_ids(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    let ids = ["\"ClusterID\"", "\"MemberID\"", "\"RaftTerm\"", "\"Revision\""];
    let lines = text.lines().filter(|line| !ids.iter().any(|id| line.starts_with(id)));
    lines.map(|line| format!("{line}\n")).collect()
}

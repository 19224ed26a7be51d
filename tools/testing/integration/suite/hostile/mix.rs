//! A seeded mix of stalled and greedy clients at a member with a memory limit of 128 MiB. The member
//! must stay within that limit, and go on serving a well-behaved client.
//!
//! The seed chooses the order of the clients, their sizes, and which of them leave. Set
//! `URD_SEED` to try another, and `URD_MIX=Logins,LargeHeaders` to use only some kinds of clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::v3lockpb::LockRequest;

use super::{ANSWER_MAX, wire};
use crate::auth::fixture::{PASSWORD, add_role, add_user, do_it, give_role};
use crate::harness::grpc::{get_request, prefix_request, put_request};
use crate::harness::http::{RawRequest, exchange, metric};
use crate::harness::{Client, Launch, Program, Server, incompressible, only_urd, process};

const LIMIT: u64 = 128 << 20;
const KEYS: usize = 200;
const VALUE_BYTES: usize = 50_000;
const LEASE: i64 = 7;

#[derive(Clone, Copy, Debug)]
enum Kind {
    UnreadWatches,
    UnreadRanges,
    UnreadSorts,
    UnreadRangeStreams,
    UnreadTransactions,
    UnreadSnapshots,
    UnreadRenewals,
    HalfSentRequests,
    LargeHeaders,
    ManyConnections,
    ManyWatchers,
    WaitingLocks,
    HeavyTransactions,
    Logins,
    LargeWrites,
    UnreadGatewayResponses,
    HalfSentGatewayRequests,
    UnreadV2Responses,
}

const KINDS: [Kind; 18] = [
    Kind::UnreadWatches,
    Kind::UnreadRanges,
    Kind::UnreadSorts,
    Kind::UnreadRangeStreams,
    Kind::UnreadTransactions,
    Kind::UnreadSnapshots,
    Kind::UnreadRenewals,
    Kind::HalfSentRequests,
    Kind::LargeHeaders,
    Kind::ManyConnections,
    Kind::ManyWatchers,
    Kind::WaitingLocks,
    Kind::HeavyTransactions,
    Kind::Logins,
    Kind::LargeWrites,
    Kind::UnreadGatewayResponses,
    Kind::HalfSentGatewayRequests,
    Kind::UnreadV2Responses,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_and_greedy_clients_stay_within_the_memory_limit() {
    if only_urd("etcd has no memory limit") {
        return;
    }
    let seed = std::env::var("URD_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let mut rng = Rng::with_seed(seed);
    process::allow_many_files();
    // It accepts connections, but never responds.
    let collector = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let collector_address = collector.local_addr().expect("its address");
    let mut server = Launch::new(Program::Subject)
        .argument(format!("--memory-limit={LIMIT}"))
        .argument("--shards=2")
        .argument("--bcrypt-cost=4")
        .argument("--enable-v2=true")
        .argument("--audit-log=audit")
        .argument("--enable-distributed-tracing")
        .argument(format!("--distributed-tracing-address={collector_address}"))
        .argument("--distributed-tracing-sampling-rate=1000000")
        .start();
    let endpoint = server.endpoint();
    let token = load(&server).await.token().expect("root has logged in");
    let mut good = GoodClient::start(&endpoint).await;

    let peak = Arc::new(AtomicU64::new(0));
    let mut sampling = JoinSet::new();
    let (pid, sampled_peak) = (server.pid(), Arc::clone(&peak));
    sampling.spawn(async move {
        loop {
            sampled_peak.fetch_max(process::anonymous_bytes(pid), Relaxed);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });

    let mut kinds = KINDS.repeat(2);
    if let Ok(names) = std::env::var("URD_MIX") {
        kinds.retain(|kind| names.split(',').any(|name| name == format!("{kind:?}")));
    }
    rng.shuffle(&mut kinds);
    let mut clients = Vec::new();
    let mut most_charged = 0;
    for (step, kind) in kinds.iter().enumerate() {
        let (endpoint, token) = (endpoint.clone(), token.clone());
        let mut client = BadClient { endpoint, token, rng: rng.fork(), tasks: JoinSet::new() };
        client.start(*kind);
        clients.push(client);
        if rng.u8(..8) == 0 {
            clients.swap_remove(rng.usize(..clients.len()));
        }
        let so_far = format!("seed {seed}, after {:?}", &kinds[..=step]);
        in_time(&so_far, good.work()).await;
        let charged = metric(&server.endpoint(), "urd_memory_requests_bytes") as u64;
        most_charged = most_charged.max(charged);
        let peak = peak.load(Relaxed);
        let used = process::anonymous_bytes(server.pid());
        let [peak_mib, used, charged] = [peak, used, charged].map(process::mib);
        let streams =
            process::mib(metric(&server.endpoint(), "urd_memory_connections_bytes") as u64);
        println!(
            "{kind:?}: {used:.0} MiB, {charged:.0} for requests, {streams:.0} for connections"
        );
        assert!(peak < LIMIT, "{so_far}: the member has had {peak_mib:.0} MiB");
    }
    in_time("a new client", async { GoodClient::start(&endpoint).await.work().await }).await;
    let began_at = std::time::Instant::now();
    good.work_with_large_requests().await;
    println!("the large calls took {:.0?}", began_at.elapsed());

    server.assert_running("after the mix");
    let peak = peak.load(Relaxed);
    println!("the peak was {:.0} MiB", process::mib(peak));
    assert!(peak < LIMIT, "seed {seed}: the member has had {:.0} MiB", process::mib(peak));
    assert!(most_charged > LIMIT / 8, "the clients have caused no memory pressure");
}

/// Large calls queue among the crowd, so this only detects a hang. The pool's own tests bound the wait in ticks.
async fn in_time<T>(when: &str, work: impl Future<Output = T>) -> T {
    let outcome = tokio::time::timeout(5 * ANSWER_MAX, work).await;
    outcome.unwrap_or_else(|_| panic!("{when}: the well-behaved client is not served"))
}

/// Writes the data, enables authentication, and returns root's client.
async fn load(server: &Server) -> Client {
    let mut client = Client::connect(&server.endpoint()).await;
    let value = incompressible(VALUE_BYTES);
    for nth in 0..KEYS {
        client.put(put_request(&format!("key/{nth:03}"), &value)).await.expect("a put");
    }
    client.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: LEASE }).await.expect("a grant");
    let body = format!("value={}", "v".repeat(200_000));
    for nth in 0..10 {
        let path = &format!("/v2/keys/dir/{nth}");
        let headers = &[("Content-Type", "application/x-www-form-urlencoded")];
        let request = RawRequest { method: "PUT", path, headers, body: body.as_bytes() };
        assert_eq!(exchange(&server.endpoint(), ANSWER_MAX, &request).expect("v2").status, 201);
    }
    add_role(&mut client, "root").await;
    for user in ["root", "good"] {
        add_user(&mut client, user).await;
        give_role(&mut client, user, "root").await;
    }
    do_it(&mut client, "/etcdserverpb.Auth/AuthEnable", pb::AuthEnableRequest {}).await;
    client.log_in("root", PASSWORD).await.expect("a login")
}

fn watch_request(key: &str, range_end: &str, start_revision: i64) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        start_revision,
        ..Default::default()
    };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// A client that reads all of its responses, and expects no error.
struct GoodClient {
    client: Client,
    events: Streaming<pb::WatchResponse>,
    _watch_requests: mpsc::Sender<pb::WatchRequest>,
}

impl GoodClient {
    async fn start(endpoint: &str) -> Self {
        let client = Client::connect(endpoint).await;
        let mut client = client.log_in("good", PASSWORD).await.expect("a login");
        let (_watch_requests, requests) = mpsc::channel(1);
        _watch_requests.send(watch_request("good", "", 0)).await.expect("an open channel");
        let watching = client.converse("/etcdserverpb.Watch/Watch", ReceiverStream::new(requests));
        let mut events: Streaming<pb::WatchResponse> = watching.await.expect("a watch");
        assert!(events.message().await.expect("a response").expect("a response").created);
        Self { client, events, _watch_requests }
    }

    async fn work(&mut self) {
        let client = &mut self.client;
        client.log_in("good", PASSWORD).await.expect("a login");
        let put = client.put(put_request("good", b"value")).await.expect("a put");
        let revision = put.header.expect("a header").revision;
        let read = client.range(get_request("good")).await.expect("a read");
        assert_eq!(read.kvs[0].mod_revision, revision);
        let events = self.events.message().await.expect("an event").expect("an event").events;
        assert_eq!(events[0].kv.as_ref().expect("a key").mod_revision, revision);
        let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id: LEASE });
        let renewing = client.converse("/etcdserverpb.Lease/LeaseKeepAlive", renewal);
        let mut renewals: Streaming<pb::LeaseKeepAliveResponse> = renewing.await.expect("a stream");
        assert!(renewals.message().await.expect("a renewal").expect("a renewal").ttl > 0);
    }

    async fn work_with_large_requests(&mut self) {
        let client = &mut self.client;
        let put = client.put(put_request("large", &incompressible(1_000_000)));
        in_time("a large put", put).await.expect("a large put");
        let page = client.range(pb::RangeRequest { limit: 40, ..prefix_request("key/") });
        assert_eq!(in_time("a large range", page).await.expect("a large range").kvs.len(), 40);
        let txn = in_time("a large txn", client.txn(reading_txn("good"))).await;
        assert_eq!(txn.expect("a txn").responses.len(), 128);
    }
}

fn reading_txn(key: &str) -> pb::TxnRequest {
    let read = pb::RequestOp { request: Some(Request::RequestRange(get_request(key))) };
    pb::TxnRequest { success: vec![read; 128], ..Default::default() }
}

/// Its connections stay open until it is dropped. The member may close them, so it ignores errors.
struct BadClient {
    endpoint: String,
    token: String,
    rng: Rng,
    tasks: JoinSet<Option<()>>,
}

impl BadClient {
    fn start(&mut self, kind: Kind) {
        let framed = |message: Vec<u8>| Bytes::from(wire::grpc_frame(&message));
        let all_keys = prefix_request("key/");
        match kind {
            Kind::UnreadWatches => {
                let watch = framed(watch_request("key/", "key0", 1).encode_to_vec());
                self.calls("Watch/Watch", 8, 40, false, |_| watch.clone());
            }
            Kind::UnreadRanges => self.calls("KV/Range", 8, 200, true, |nth| {
                let limit = [1, 4, 0][nth % 3];
                framed(pb::RangeRequest { limit, ..all_keys.clone() }.encode_to_vec())
            }),
            Kind::UnreadSorts => {
                let (sort_target, sort_order) =
                    (SortTarget::Value.into(), SortOrder::Ascend.into());
                let sort = pb::RangeRequest { sort_target, sort_order, ..all_keys };
                self.calls("KV/Range", 2, 10, true, |_| framed(sort.encode_to_vec()));
            }
            Kind::UnreadRangeStreams => {
                self.calls("KV/RangeStream", 4, 200, true, |_| framed(all_keys.encode_to_vec()));
            }
            Kind::UnreadTransactions => {
                let txn = framed(reading_txn("key/000").encode_to_vec());
                self.calls("KV/Txn", 2, 300, true, |_| txn.clone());
            }
            Kind::HeavyTransactions => {
                let mut inner = reading_txn("key/000");
                inner.success.truncate(64);
                let nested = pb::RequestOp { request: Some(Request::RequestTxn(inner)) };
                let (success, failure) = (vec![nested.clone()], vec![nested; 64]);
                let txn = pb::TxnRequest { success, failure, ..Default::default() };
                let txn = framed(txn.encode_to_vec());
                self.calls("KV/Txn", 2, 12, true, |_| txn.clone());
            }
            Kind::ManyWatchers => {
                let (endpoint, id) = (self.endpoint.clone(), self.rng.u64(..));
                self.tasks.spawn(async move {
                    let client = Client::connect(&endpoint).await;
                    let mut client = client.log_in("root", PASSWORD).await.ok()?;
                    let create = move |nth| watch_request(&format!("{id}/{nth:0800}"), "", 0);
                    let requests = tokio_stream::iter((0..15_000).map(create));
                    let mut responses: Streaming<pb::WatchResponse> =
                        client.converse("/etcdserverpb.Watch/Watch", requests).await.ok()?;
                    loop {
                        responses.message().await.ok()??;
                    }
                });
            }
            Kind::WaitingLocks => self.calls("Lock/Lock", 2, 1000, true, |nth| {
                framed(
                    LockRequest { name: format!("lock{}", nth / 4).into(), lease: 0 }
                        .encode_to_vec(),
                )
            }),
            Kind::UnreadSnapshots => {
                self.calls("Maintenance/Snapshot", 2, 40, true, |_| framed(Vec::new()));
            }
            Kind::UnreadRenewals => {
                let renewal = framed(pb::LeaseKeepAliveRequest { id: LEASE }.encode_to_vec());
                let renewals = Bytes::from(renewal.repeat(64));
                self.calls("Lease/LeaseKeepAlive", 2, 500, false, |_| renewals.clone());
            }
            Kind::HalfSentRequests => {
                let put = framed(put_request("half", &vec![0; 1_400_000]).encode_to_vec());
                self.calls("KV/Put", 4, 30, false, |_| put.slice(..1_000_000));
            }
            Kind::Logins => self.calls("Auth/Authenticate", 2, 1000, true, |nth| {
                let password = if nth % 2 == 0 { PASSWORD.to_owned() } else { nth.to_string() };
                framed(pb::AuthenticateRequest { name: "root".into(), password }.encode_to_vec())
            }),
            Kind::LargeWrites => {
                let put = framed(put_request("key/z", &incompressible(500_000)).encode_to_vec());
                self.calls("KV/Put", 4, 10, true, |_| put.clone());
            }
            Kind::LargeHeaders => self.sockets(4, &requests_with_large_headers()),
            Kind::ManyConnections => {
                self.sockets(
                    150,
                    &[wire::PREFACE, &wire::frame(wire::SETTINGS, 0, 0, &[])].concat(),
                );
                self.sockets(150, b"GET /version HTTP/1.1\r\nHost: urd\r\n\r\n");
            }
            Kind::UnreadGatewayResponses => {
                let keys = r#""key":"a2V5Lw==","range_end":"a2V5MA==""#;
                self.sockets(10, &self.post("/v3/kv/range", &format!("{{{keys}}}")));
                let watch = format!(r#"{{"create_request":{{{keys},"start_revision":1}}}}"#);
                self.sockets(10, &self.post("/v3/watch", &watch));
            }
            Kind::HalfSentGatewayRequests => {
                let put = self.post("/v3/kv/put", &" ".repeat(2_000_000));
                self.sockets(40, &put[..1_500_000]);
                self.sockets(
                    40,
                    format!("GET / HTTP/1.1\r\nX: {}", "x".repeat(900_000)).as_bytes(),
                );
            }
            Kind::UnreadV2Responses => {
                for query in ["", "?wait=true&recursive=true&stream=true&waitIndex=1"] {
                    let get = format!("GET /v2/keys/dir{query} HTTP/1.1\r\nHost: urd\r\n\r\n");
                    self.sockets(20, get.repeat(4).as_bytes());
                }
            }
        }
    }

    /// Makes about `count` calls on each of `connections`, and reads no response. `body` gets the
    /// number of the call.
    fn calls(
        &mut self,
        method: &str,
        connections: usize,
        count: usize,
        ends_request: bool,
        body: impl Fn(usize) -> Bytes,
    ) {
        let package = if method.starts_with("Lock/") { "v3lockpb" } else { "etcdserverpb" };
        for _ in 0..connections {
            let bodies: Vec<_> = (0..self.rng.usize(count / 2..=count)).map(&body).collect();
            let window = [0, 100, 65_535][self.rng.usize(..3)];
            let endpoint = self.endpoint.clone();
            let request = http::Request::post(format!("http://{endpoint}/{package}.{method}"))
                .header("content-type", "application/grpc")
                .header("token", &self.token)
                .body(())
                .expect("a request of ours");
            self.tasks.spawn(async move {
                let socket = TcpStream::connect(endpoint).await.ok()?;
                let mut builder = h2::client::Builder::new();
                let handshake = builder.initial_window_size(window).handshake::<_, Bytes>(socket);
                let (mut client, connection) = handshake.await.ok()?;
                let calling = async {
                    // Dropping a call would reset its stream.
                    let mut calls = Vec::new();
                    for body in bodies {
                        client = client.ready().await.ok()?;
                        let (response, mut sender) =
                            client.send_request(request.clone(), false).ok()?;
                        sender.send_data(body, ends_request).ok()?;
                        calls.push((response, sender));
                    }
                    std::future::pending().await
                };
                tokio::select! { _ = connection => None, ended = calling => ended }
            });
        }
    }

    /// Sends `bytes` on about `count` connections, and reads nothing.
    fn sockets(&mut self, count: usize, bytes: &[u8]) {
        let bytes = Bytes::copy_from_slice(bytes);
        for _ in 0..self.rng.usize(count / 2..=count) {
            let (endpoint, bytes) = (self.endpoint.clone(), bytes.clone());
            self.tasks.spawn(async move {
                let mut socket = TcpStream::connect(endpoint).await.ok()?;
                socket.write_all(&bytes).await.ok()?;
                std::future::pending().await
            });
        }
    }

    fn post(&self, path: &str, body: &str) -> Vec<u8> {
        let (token, length) = (&self.token, body.len());
        let headers = format!("Host: urd\r\nAuthorization: {token}\r\nContent-Length: {length}");
        format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").into_bytes()
    }
}

/// Opens gateway requests whose few bytes of headers decode to 400 KB each, and sends no body.
fn requests_with_large_headers() -> Vec<u8> {
    /// The newest entry of HPACK's dynamic table.
    const INDEXED: u8 = 0x80 | 62;
    let mut bytes = [wire::PREFACE, &wire::frame(wire::SETTINGS, 0, 0, &[])].concat();
    for stream in (1..200).step_by(2) {
        // POST, http, and the path as a literal.
        let mut block = b"\x83\x86\x04\x0a/v3/kv/put".to_vec();
        wire::header(&mut block, b":authority", b"urd");
        wire::header_indexed(&mut block, b"x-large", &[b'x'; 4000]);
        block.extend([INDEXED; 100]);
        bytes.extend(wire::frame(wire::HEADERS, wire::END_HEADERS, stream, &block));
    }
    bytes
}

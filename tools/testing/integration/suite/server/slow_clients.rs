//! Clients that are slow. They get their whole responses, and delay nobody.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::JoinSet;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use urd_proto::etcdserverpb::request_op::Request;

use super::large_responses::{begin, connect};
use crate::harness::grpc::{prefix_request, put_request};
use crate::harness::http::metric;
use crate::harness::{
    Client, Launch, Program, READY_TIMEOUT, Server, incompressible, only_urd, process, wait_until,
};

const REASON: &str = "etcd has no memory limit";
const STEP_PAUSE: Duration = Duration::from_millis(100);
const GRPC_HEAD_BYTES: usize = 5;

fn start(limit_mib: u64) -> Server {
    let launch = Launch::new(Program::Subject).on_disk().argument("--shards=1");
    launch.argument(format!("--memory-limit={limit_mib}MiB")).start()
}

/// Returns the revision.
async fn load(client: &mut Client, prefix: &str, keys: usize, value: &[u8]) -> i64 {
    let numbers: Vec<_> = (0..keys).collect();
    let mut revision = 0;
    for chunk in numbers.chunks((1_000_000 / value.len()).min(128)) {
        let put = |nth| Request::RequestPut(put_request(&format!("{prefix}{nth:06}"), value));
        let success = chunk.iter().map(|nth| pb::RequestOp { request: Some(put(nth)) }).collect();
        let txn = client.txn(pb::TxnRequest { success, ..Default::default() }).await;
        revision = txn.expect("a txn of puts").header.expect("a header").revision;
    }
    revision
}

/// Calls that take a step every [`STEP_PAUSE`] until they are told to hurry.
struct SlowCalls {
    endpoint: String,
    hurries: watch::Sender<bool>,
    calls: JoinSet<()>,
}

async fn pause(hurries: &watch::Receiver<bool>) {
    if !*hurries.borrow() {
        tokio::time::sleep(STEP_PAUSE).await;
    }
}

async fn read_slowly(mut body: h2::RecvStream, hurries: &watch::Receiver<bool>) -> BytesMut {
    let mut received = BytesMut::new();
    while let Some(data) = body.data().await {
        let data = data.expect("a response that is not cut off");
        received.extend_from_slice(&data);
        for step in data.chunks(4096) {
            pause(hurries).await;
            body.flow_control().release_capacity(step.len()).expect("a window of ours");
        }
    }
    received
}

fn newest_first(prefix: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        sort_target: SortTarget::Mod.into(),
        sort_order: SortOrder::Descend.into(),
        ..prefix_request(prefix)
    }
}

impl SlowCalls {
    fn new(server: &Server) -> Self {
        Self {
            endpoint: server.endpoint(),
            hurries: watch::Sender::default(),
            calls: JoinSet::new(),
        }
    }

    /// Returns once the response has begun. It must equal what `client` gets now.
    async fn range(&mut self, client: &mut Client, request: pb::RangeRequest) {
        let expected = client.range(request.clone()).await.expect("a range");
        let expected = crc32fast::hash(&expected.encode_to_vec());
        let message = request.encode_to_vec();
        let body = begin(&self.endpoint, "/etcdserverpb.KV/Range", &message, 65_535).await;
        let hurries = self.hurries.subscribe();
        self.calls.spawn(async move {
            let received = read_slowly(body, &hurries).await;
            let response =
                pb::RangeResponse::decode(&received[GRPC_HEAD_BYTES..]).expect("a range");
            assert_eq!(crc32fast::hash(&response.encode_to_vec()), expected);
        });
    }

    /// The download may wait for memory first.
    fn snapshot(&mut self) {
        let (endpoint, hurries) = (self.endpoint.clone(), self.hurries.subscribe());
        self.calls.spawn(async move {
            let body = begin(&endpoint, "/etcdserverpb.Maintenance/Snapshot", &[], 65_535).await;
            read_slowly(body, &hurries).await;
        });
    }

    async fn put(&mut self, request: &pb::PutRequest) {
        let (client, connection) = connect(&self.endpoint, 65_535).await;
        tokio::spawn(connection);
        let head = http::Request::post(format!("http://{}/etcdserverpb.KV/Put", self.endpoint))
            .header("content-type", "application/grpc")
            .body(())
            .expect("a request of ours");
        let mut client = client.ready().await.expect("a stream");
        let (response, mut body) = client.send_request(head, false).expect("send the head");
        let length = u32::try_from(request.encoded_len()).expect("a small number").to_be_bytes();
        let mut unsent = Bytes::from([&[0], &length[..], &request.encode_to_vec()].concat());
        let hurries = self.hurries.subscribe();
        self.calls.spawn(async move {
            while !unsent.is_empty() {
                let step = unsent.split_to(unsent.len().min(2048));
                body.send_data(step, unsent.is_empty()).expect("a request that is not cut off");
                pause(&hurries).await;
            }
            let mut response = response.await.expect("a response").into_body();
            response.data().await.expect("a message").expect("no reset");
        });
    }

    async fn finish(self) {
        self.hurries.send_replace(true);
        self.calls.join_all().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_lists_keep_no_old_changes_and_survive_compactions() {
    if only_urd(REASON) {
        return;
    }
    let server = start(128);
    let mut client = Client::connect(&server.endpoint()).await;
    load(&mut client, "item/", 3000, &incompressible(1000)).await;
    let mut slow = SlowCalls::new(&server);
    for round in 0..30_u8 {
        load(&mut client, "log/", 50, &incompressible(100_000)).await;
        slow.range(&mut client, prefix_request("item/")).await;
        let revision = load(&mut client, "item/", 3000, &[round; 1000]).await;
        // The first lists move to newer views, until this forces them all to stay in their own.
        if round >= 15 {
            let compaction = pb::CompactionRequest { revision, physical: true };
            client.compact(compaction).await.expect("a compaction");
        }
        let used = process::anonymous_bytes(server.pid());
        assert!(used < 128 << 20, "round {round}: {:.0} MiB", process::mib(used));
    }
    slow.finish().await;
}

/// The sorted keys of the slow lists would fill the pool.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_sorted_lists_make_room_for_further_sorts() {
    if only_urd(REASON) {
        return;
    }
    let server = start(64);
    let mut client = Client::connect(&server.endpoint()).await;
    load(&mut client, &"long key ".repeat(100), 5000, b"value").await;
    let mut slow = SlowCalls::new(&server);
    for _ in 0..8 {
        slow.range(&mut client, newest_first("long key")).await;
    }
    assert!(slow.calls.try_join_next().is_none(), "a sort has waited for a slow client");
    slow.finish().await;
}

/// A checkpoint wakes all paused responses together, so from then on they act in step.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_sorted_lists_make_room_one_right_after_another() {
    if only_urd(REASON) {
        return;
    }
    let server = start(64);
    let endpoint = server.endpoint();
    let mut client = Client::connect(&endpoint).await;
    load(&mut client, &"item ".repeat(200), 100, &[7; 2000]).await;
    load(&mut client, &"long key ".repeat(100), 8000, b"value").await;
    let message = newest_first("item").encode_to_vec();
    let mut paused = Vec::new();
    for _ in 0..150 {
        paused.push(begin(&endpoint, "/etcdserverpb.KV/Range", &message, 4096).await);
    }
    load(&mut client, "log/", 100, &incompressible(100_000)).await;
    let sort =
        tokio::time::timeout(Duration::from_secs(45), client.range(newest_first("long key")));
    assert_eq!(sort.await.expect("room within a few seconds").expect("a sort").kvs.len(), 8000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_snapshots_leave_room_for_a_sort() {
    if only_urd(REASON) {
        return;
    }
    let server = start(128);
    let endpoint = server.endpoint();
    let mut client = Client::connect(&endpoint).await;
    load(&mut client, &"long key ".repeat(100), 6000, b"value").await;
    let mut slow = SlowCalls::new(&server);
    (0..16).for_each(|_| slow.snapshot());
    wait_until("downloads that wait", READY_TIMEOUT, || {
        metric(&endpoint, "urd_memory_reads_waiting") > 0.0
    });
    client.range(newest_first("long key")).await.expect("a sort");
    assert!(slow.calls.try_join_next().is_none(), "the sort has waited for a slow client");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_uploads_delay_no_smaller_one() {
    if only_urd(REASON) {
        return;
    }
    let server = start(64);
    let mut slow = SlowCalls::new(&server);
    let large = put_request("slow", &incompressible(1_400_000));
    for _ in 0..14 {
        slow.put(&large).await;
    }
    let endpoint = server.endpoint();
    wait_until("uploads that wait", READY_TIMEOUT, || {
        metric(&endpoint, "urd_memory_uploads_waiting") > 0.0
    });
    let mut client = Client::connect(&endpoint).await;
    client.put(put_request("fast", &incompressible(100_000))).await.expect("a put");
    assert!(slow.calls.try_join_next().is_none(), "the put has waited for a slow client");
    slow.finish().await;
}

/// The kernel of a slow program takes megabytes at once, and then nothing for a long time. Only a TCP
/// window holds these clients back.
#[test]
fn paused_readers_hold_too_little_to_be_ended() {
    // Each may hold two send buffers of 112 KiB, one of them partly sent, and the reaper begins at 12 MB.
    const READERS: usize = 40;
    if only_urd(REASON) {
        return;
    }
    let server = start(128);
    let endpoint = server.endpoint();
    let runtime = || Builder::new_current_thread().enable_all().build().expect("a runtime");
    let others = runtime();
    let mut client = others.block_on(Client::connect(&endpoint));
    others.block_on(load(&mut client, "item/", 50, &incompressible(100_000)));
    let message = prefix_request("item/").encode_to_vec();
    // Each reader's runtime stands still from here on, so nobody reads its socket.
    let paused = [(); READERS].map(|()| {
        let own = runtime();
        let body = own.block_on(begin(&endpoint, "/etcdserverpb.KV/Range", &message, 1 << 30));
        (own, body)
    });
    // Longer than a stall that the reaper tolerates.
    std::thread::sleep(Duration::from_secs(8));
    for (own, mut body) in paused {
        let mut bytes = 0;
        while let Some(data) = own.block_on(body.data()) {
            bytes += data.expect("a response that is not cut off").len();
        }
        assert!(bytes > 5_000_000, "{bytes} bytes");
    }
}

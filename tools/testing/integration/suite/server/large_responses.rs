//! Responses larger than a member's memory limit, read by many clients at once. The member must
//! produce them in parts.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use prost::Message;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::mvccpb::KeyValue;

use super::memory_limit::MemoryCgroup;
use crate::harness::grpc::{prefix_request, put_request};
use crate::harness::{Client, Launch, Program, Server, only_urd, process};

const KEYS: usize = 2000;
const VALUE_BYTES: usize = 100_000;
const KEYS_PER_TXN: usize = 10;
const CLIENTS: usize = 8;
/// Memory limit of the member in bytes, with its page cache.
const LIMIT: u64 = 160 << 20;
/// Allowed growth of the member's anonymous memory during all responses, in bytes.
const GROWTH_MAX: u64 = 32 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root and cgroups"]
async fn many_clients_list_more_data_than_memory() {
    if only_urd("etcd holds every answer whole until it is read") {
        return;
    }
    // Declared before the server and so dropped after it: the group can be removed only when the
    // server has ended.
    let Some(group) = MemoryCgroup::create("large-answers", LIMIT) else { return };
    let mut server = load().await;
    // After a restart the member reads the data from its file.
    server.kill();
    server.restart();
    group.take(server.pid());
    let mut client = Client::connect(&server.endpoint()).await;
    let count = pb::RangeRequest { count_only: true, ..prefix_request("key/") };
    let counted = client.range(count).await.expect("count");
    assert_eq!(counted.count, KEYS as i64);

    let before = process::anonymous_bytes(server.pid());
    let range = prefix_request("key/").encode_to_vec();
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(Request::RequestRange(prefix_request("key/"))),
        }],
        ..pb::TxnRequest::default()
    };
    let mut answers = VecDeque::new();
    for number in 0..CLIENTS {
        // Every fourth client reads in a transaction.
        let (path, request, expected) = match number % 4 {
            3 => ("/etcdserverpb.KV/Txn", txn.encode_to_vec(), Expected::txn(&counted)),
            _ => ("/etcdserverpb.KV/Range", range.clone(), Expected::range(&counted)),
        };
        // A small window, as in Python clients, or a large one, as in Go clients after they have
        // measured the connection.
        let window = [65_535, 16 << 20][number % 2];
        answers.push_back((begin(&server.endpoint(), path, &request, window).await, expected));
    }
    // All responses have begun, and no client reads.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let stalled = process::anonymous_bytes(server.pid());
    let readers: Vec<_> =
        answers.into_iter().map(|(body, expected)| tokio::spawn(compare(body, expected))).collect();
    let mut peak = stalled;
    while readers.iter().any(|reader| !reader.is_finished()) {
        server.assert_running("while it answers");
        peak = peak.max(process::anonymous_bytes(server.pid()));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for reader in readers {
        reader.await.expect("every byte is as expected");
    }
    let growth = |bytes: u64| process::mib(bytes.saturating_sub(before));
    println!(
        "memory grew by {:.1} MiB while stalled, {:.1} at most",
        growth(stalled),
        growth(peak)
    );
    assert!(peak < before + GROWTH_MAX, "memory grew by {:.1} MiB", growth(peak));
}

async fn load() -> Server {
    let server = Launch::new(Program::Subject).argument("--snapshot-count=50").on_disk().start();
    let mut client = Client::connect(&server.endpoint()).await;
    for first in (0..KEYS).step_by(KEYS_PER_TXN) {
        let put = |number: usize| pb::RequestOp {
            request: Some(Request::RequestPut(put_request(&key(number), &value(number)))),
        };
        let success = (first..first + KEYS_PER_TXN).map(put).collect();
        let txn = pb::TxnRequest { success, ..pb::TxnRequest::default() };
        client.txn(txn).await.expect("a txn of puts");
    }
    process::settle(server.pid());
    server
}

fn key(number: usize) -> String {
    format!("key/{number:04}")
}

fn value(number: usize) -> Vec<u8> {
    vec![number as u8; VALUE_BYTES]
}

/// Sends a unary call and waits for the head of the response.
pub(super) async fn begin(
    endpoint: &str,
    path: &str,
    message: &[u8],
    window: u32,
) -> h2::RecvStream {
    let (client, connection) = connect(endpoint, window).await;
    tokio::spawn(connection);
    let mut client = client.ready().await.expect("a stream");
    call(&mut client, endpoint, path, message).await.expect("the answer's head").into_body()
}

type Connection = h2::client::Connection<tokio::net::TcpStream>;

/// Connects with a window for each stream. It can be 0, which lets only the heads of responses
/// through.
pub(super) async fn connect(endpoint: &str, window: u32) -> (SendRequest<Bytes>, Connection) {
    const WINDOW_MIN: u32 = 65_535;
    let socket = tokio::net::TcpStream::connect(endpoint).await.expect("connect");
    h2::client::Builder::new()
        .initial_window_size(window)
        .initial_connection_window_size(window.max(WINDOW_MIN))
        .handshake::<_, Bytes>(socket)
        .await
        .expect("handshake")
}

/// Sends a unary call on a client that is ready.
pub(super) fn call(
    client: &mut SendRequest<Bytes>,
    endpoint: &str,
    path: &str,
    message: &[u8],
) -> ResponseFuture {
    let request = http::Request::post(format!("http://{endpoint}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .expect("a request of ours");
    let (response, mut body) = client.send_request(request, false).expect("send the head");
    let mut frame = frame_head(message.len());
    frame.put_slice(message);
    body.send_data(frame.freeze(), true).expect("send the message");
    response
}

/// Reads a response to its end and compares it byte by byte.
async fn compare(mut body: h2::RecvStream, mut expected: Expected) {
    while let Some(data) = body.data().await {
        let mut data = data.expect("data");
        body.flow_control().release_capacity(data.len()).expect("a window of ours");
        while data.has_remaining() {
            let next = expected.next();
            let both = next.len().min(data.len());
            assert!(both > 0, "the answer is longer than expected");
            assert!(next[..both] == data[..both], "the answer differs");
            next.advance(both);
            data.advance(both);
        }
    }
    let trailers = body.trailers().await.expect("trailers").expect("a status");
    assert_eq!(trailers["grpc-status"], "0");
    assert!(expected.next().is_empty(), "the answer is shorter than expected");
}

/// The expected bytes: `head`, the key-values from `number` on, and `tail`.
struct Expected {
    head: Bytes,
    number: usize,
    tail: Bytes,
}

impl Expected {
    /// `counted` is the response to the same range without its key-values.
    fn range(counted: &pb::RangeResponse) -> Self {
        let tail = Bytes::from(counted.encode_to_vec());
        let bytes = key_values_len() + tail.len();
        Self { head: frame_head(bytes).freeze(), number: 0, tail }
    }

    fn txn(counted: &pb::RangeResponse) -> Self {
        let header = counted.header.expect("a header");
        // In a transaction, only the outer header has the ids and the term.
        let inner = pb::ResponseHeader { revision: header.revision, ..Default::default() };
        let tail = pb::RangeResponse { header: Some(inner), ..counted.clone() }.encode_to_vec();
        let mut begin = BytesMut::new();
        let outer = pb::TxnResponse { header: Some(header), succeeded: true, responses: vec![] };
        outer.encode(&mut begin).expect("a BytesMut grows");
        let range_bytes = key_values_len() + tail.len();
        let op_bytes = 1 + prost::length_delimiter_len(range_bytes) + range_bytes;
        begin.put_u8(3 << 3 | 2);
        prost::encode_length_delimiter(op_bytes, &mut begin).expect("a BytesMut grows");
        begin.put_u8(1 << 3 | 2);
        prost::encode_length_delimiter(range_bytes, &mut begin).expect("a BytesMut grows");
        let mut head = frame_head(begin.len() + range_bytes);
        head.unsplit(begin);
        Self { head: head.freeze(), number: 0, tail: tail.into() }
    }

    /// The next expected bytes; empty at the end.
    fn next(&mut self) -> &mut Bytes {
        if self.head.is_empty() && self.number < KEYS {
            self.head = key_value(self.number);
            self.number += 1;
        }
        if self.head.is_empty() { &mut self.tail } else { &mut self.head }
    }
}

/// A key-value, encoded as a field of a `RangeResponse`.
fn key_value(number: usize) -> Bytes {
    // The first transaction made revision 2.
    let revision = 2 + (number / KEYS_PER_TXN) as i64;
    let kv = KeyValue {
        key: key(number).into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        value: value(number).into(),
        lease: 0,
    };
    pb::RangeResponse { kvs: vec![kv], ..pb::RangeResponse::default() }.encode_to_vec().into()
}

fn key_values_len() -> usize {
    (0..KEYS).map(|number| key_value(number).len()).sum()
}

fn frame_head(bytes: usize) -> BytesMut {
    let mut head = BytesMut::new();
    head.put_u8(0);
    head.put_u32(bytes as u32);
    head
}

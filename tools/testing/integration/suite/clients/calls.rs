//! Unusual but valid calls by tonic's and h2's clients.

use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Request;
use tonic::client::Grpc;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::watch_request::RequestUnion;

use crate::harness::grpc::{get_request, put_request};
use crate::harness::{Client, Program, Server, only_urd};
use crate::hostile::calls as raw;

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// Time for a response.
const PATIENCE: Duration = Duration::from_secs(30);

#[tokio::test]
async fn compressed_requests_get_compressed_responses() {
    if only_urd("Debian's build has no gzip") {
        return;
    }
    let server = Server::start_fresh(Program::Subject);
    let endpoint = Endpoint::from_shared(format!("http://{}", server.endpoint())).expect("a URL");
    let channel = endpoint.connect().await.expect("connect");
    let mut grpc = Grpc::new(channel).send_compressed(Gzip).accept_compressed(Gzip);
    let value = b"registry ".repeat(10_000);

    grpc.ready().await.expect("a connection");
    let codec = ProstCodec::<pb::PutRequest, pb::PutResponse>::default();
    let put = Request::new(put_request("compressed", &value));
    let response = grpc.unary(put, PathAndQuery::from_static(PUT), codec).await.expect("put");
    assert_eq!(response.metadata().get("grpc-encoding").expect("an encoding"), "gzip");

    grpc.ready().await.expect("a connection");
    let codec = ProstCodec::<pb::RangeRequest, pb::RangeResponse>::default();
    let get = Request::new(get_request("compressed"));
    let response = grpc.unary(get, PathAndQuery::from_static(RANGE), codec).await.expect("get");
    assert_eq!(response.get_ref().kvs[0].value, value);
}

#[tokio::test]
async fn a_megabyte_of_metadata_is_accepted() {
    let server = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&server.endpoint()).await;
    for bytes in [70_000, 1_000_000] {
        let mut request = Request::new(put_request("a", b"1"));
        let value = "t".repeat(bytes).parse().expect("letters make metadata");
        request.metadata_mut().insert("x-token", value);
        let answer: Result<pb::PutResponse, _> = client.send(PUT, request).await;
        answer.unwrap_or_else(|status| panic!("{bytes} bytes of metadata: {status}"));
    }
}

#[tokio::test]
async fn a_watch_continues_after_the_end_of_its_requests() {
    let server = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&server.endpoint()).await;
    let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (requests, receiver) = mpsc::unbounded_channel();
    requests.send(create).expect("it is open");
    drop(requests);
    let mut responses: tonic::Streaming<pb::WatchResponse> =
        client.converse(WATCH, UnboundedReceiverStream::new(receiver)).await.expect("a watch");
    let mut next = async || {
        let message = tokio::time::timeout(PATIENCE, responses.message()).await;
        message.expect("a response in time").expect("a stream without error").expect("no end")
    };
    assert!(next().await.created);
    tokio::time::sleep(Duration::from_millis(200)).await;
    for value in ["1", "2"] {
        client.put(put_request("a", value.as_bytes())).await.expect("put");
        let response = next().await;
        let kv = response.events[0].kv.as_ref().expect("a key");
        assert_eq!(kv.value, value);
    }
}

/// This happens when a Kubernetes API server closes its watches, or when all calls of a client time
/// out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_cancelled_calls_do_not_affect_others() {
    const CALLS: usize = 12_000;
    if only_urd("it is the server's own bound that is tried") {
        return;
    }
    let server = Server::start_fresh(Program::Subject);
    let client = raw::connect(&server.endpoint()).await;
    for _ in 0..2 {
        let mut streams = Vec::new();
        for _ in 0..CALLS {
            let mut ready = client.clone().ready().await.expect("a living connection");
            streams.push(ready.send_request(raw::request(WATCH), false).expect("open a stream"));
        }
        for (_, stream) in &mut streams {
            stream.send_reset(h2::Reason::CANCEL);
        }
    }
    let mut ready = client.clone().ready().await.expect("a living connection");
    let (response, mut body) = ready.send_request(raw::request(RANGE), false).expect("a stream");
    let get = crate::hostile::wire::grpc_frame(&prost::Message::encode_to_vec(&get_request("a")));
    body.send_data(Bytes::from(get), true).expect("send a request");
    let reply = tokio::time::timeout(PATIENCE, raw::reply(response)).await;
    let reply = reply.expect("an answer in time").expect("an answer, not a broken connection");
    assert_eq!(reply.grpc_status(), Some("0"), "{reply:?}");
}

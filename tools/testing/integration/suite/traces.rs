//! Traces: a collector gets the spans of sampled calls, with etcd's names. An absent one costs
//! nothing but spans.

use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use bytes::Bytes;
use data_encoding::HEXLOWER;
use prost::Message;
use rustix::process::Signal;
use tokio::net::{TcpListener, TcpStream};
use tonic::Request;
use urd_proto::etcdserverpb as pb;

use crate::harness::grpc::get_request;
use crate::harness::{
    Client, Launch, Program, READY_TIMEOUT, Server, assert_logged, http, only_urd, ports, process,
    put_request, wait_until,
};

/// The parts of OpenTelemetry's messages that the tests look at, numbered as there.
#[derive(Clone, PartialEq, Message)]
struct ExportRequest {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceSpans>,
}

#[derive(Clone, PartialEq, Message)]
struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeSpans>,
}

#[derive(Clone, PartialEq, Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, Message)]
struct ScopeSpans {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Clone, PartialEq, Message)]
struct Span {
    #[prost(bytes = "vec", tag = "1")]
    trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    start: u64,
    #[prost(fixed64, tag = "8")]
    end: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, Message)]
struct Attribute {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<Text>,
}

/// A value that is a text. Others are skipped.
#[derive(Clone, PartialEq, Message)]
struct Text {
    #[prost(string, tag = "1")]
    text: String,
}

fn text<'a>(attributes: &'a [Attribute], key: &str) -> Option<&'a str> {
    let attribute = attributes.iter().find(|attribute| attribute.key == key)?;
    Some(&attribute.value.as_ref()?.text)
}

/// Accepts connections, and passes on each export.
async fn collect(listener: TcpListener, exports: Sender<ExportRequest>) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(serve(stream, exports.clone()));
    }
}

async fn serve(stream: TcpStream, exports: Sender<ExportRequest>) {
    let mut connection = h2::server::handshake(stream).await.expect("HTTP/2");
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        let exports = exports.clone();
        tokio::spawn(async move {
            let path = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
            assert_eq!(request.uri().path(), path);
            let mut body = request.into_body();
            let mut message = Vec::new();
            while let Some(part) = body.data().await {
                let part = part.expect("the whole request");
                body.flow_control().release_capacity(part.len()).expect("our own bytes");
                message.extend_from_slice(&part);
            }
            let message = Bytes::from(message).slice(5..);
            exports.send(ExportRequest::decode(message).expect("an export")).ok();
            let head = ::http::Response::builder().header("content-type", "application/grpc");
            let mut stream =
                respond.send_response(head.body(()).expect("valid"), false).expect("sent");
            // An empty message.
            stream.send_data(Bytes::from_static(&[0; 5]), false).expect("sent");
            let mut trailers = ::http::HeaderMap::new();
            trailers.insert("grpc-status", ::http::HeaderValue::from_static("0"));
            stream.send_trailers(trailers).expect("sent");
        });
    }
}

/// A collector on another thread, and its address.
fn start_collector() -> (String, Receiver<ExportRequest>) {
    let (exports, received) = mpsc::channel();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("its address").to_string();
    listener.set_nonblocking(true).expect("a socket of ours");
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async move {
            collect(TcpListener::from_std(listener).expect("a listener"), exports).await;
        });
    });
    (address, received)
}

async fn put(client: &mut Client, key: &str, parent: Option<&'static str>) {
    let mut request = Request::new(put_request(key, b"value"));
    if let Some(parent) = parent {
        request.metadata_mut().insert("traceparent", parent.parse().expect("ASCII"));
    }
    let _: pb::PutResponse = client.send("/etcdserverpb.KV/Put", request).await.expect("a put");
}

const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const UNSAMPLED: &str = "00-1af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";

fn launch(collector: &str) -> Launch {
    Launch::new(Program::Subject)
        .argument("--enable-distributed-tracing")
        .argument(format!("--distributed-tracing-address={collector}"))
        .argument("--distributed-tracing-sampling-rate=1000000")
}

fn stop(mut server: Server) {
    server.signal(Signal::TERM);
    assert!(server.wait_exit(READY_TIMEOUT).success());
}

/// On several threads, so that the client closes its connection while the test waits for the
/// server's end.
#[tokio::test(flavor = "multi_thread")]
async fn a_collector_gets_the_spans_of_sampled_calls() {
    if only_urd("etcd 3.4 has no traces") {
        return;
    }
    let (address, received) = start_collector();
    let server = launch(&address)
        .argument("--distributed-tracing-service-name=store")
        .argument("--distributed-tracing-instance-id=one")
        .start();
    let mut client = Client::connect(&server.endpoint()).await;
    put(&mut client, "parent", Some(SAMPLED)).await;
    put(&mut client, "unsampled", Some(UNSAMPLED)).await;
    put(&mut client, "root", None).await;
    drop(client);
    // The last spans are sent at the end.
    stop(server);
    let mut spans = Vec::new();
    let mut services = Vec::new();
    while let Ok(export) = received.recv_timeout(Duration::from_millis(100)) {
        for resource in export.resources {
            let attributes = resource.resource.expect("a resource").attributes;
            services.push((
                text(&attributes, "service.name").map(str::to_owned),
                text(&attributes, "service.instance.id").map(str::to_owned),
            ));
            spans.extend(resource.scopes.into_iter().flat_map(|scope| scope.spans));
        }
    }
    assert!(services.iter().all(|it| *it == (Some("store".into()), Some("one".into()))));
    let put_of = |key: &str| {
        spans.iter().find(|span| span.name == "put" && text(&span.attributes, "key") == Some(key))
    };
    assert_eq!(put_of("unsampled"), None, "its client does not sample it");
    for (key, parent) in [("parent", &SAMPLED[36..52]), ("root", "")] {
        let put = put_of(key).unwrap_or_else(|| panic!("no put of {key}: {spans:?}"));
        let call = spans.iter().find(|span| span.span_id == put.parent_span_id);
        let call = call.expect("the call of the put");
        assert_eq!((&*call.name, call.kind), ("etcdserverpb.KV/Put", 2));
        assert_eq!(text(&call.attributes, "rpc.response.status_code"), Some("OK"));
        assert_eq!(HEXLOWER.encode(&call.parent_span_id), parent);
        assert_eq!(HEXLOWER.encode(&call.trace_id) == SAMPLED[3..35], key == "parent");
        let stages = spans.iter().filter(|span| span.parent_span_id == put.span_id);
        let names: Vec<&str> = stages.clone().map(|span| &*span.name).collect();
        assert!(["queue", "log", "apply"].iter().all(|it| names.contains(it)), "{names:?}");
        let is_inside = |span: &Span| {
            span.trace_id == call.trace_id && call.start <= span.start && span.end <= call.end
        };
        assert!(stages.clone().all(is_inside), "{call:?}: {:?}", stages.collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn an_absent_collector_costs_nothing_but_spans() {
    if only_urd("etcd 3.4 has no traces") {
        return;
    }
    let server = launch(&format!("127.0.0.1:{}", ports::free())).start();
    let mut client = Client::connect(&server.endpoint()).await;
    let begun = Instant::now();
    // Enough spans for a batch that is sent at once.
    for _ in 0..200 {
        put(&mut client, "key", None).await;
    }
    assert!(begun.elapsed() < READY_TIMEOUT);
    let endpoint = server.endpoint();
    wait_until("lost spans", READY_TIMEOUT, || {
        http::metric(&endpoint, "urd_traces_spans_lost_total") >= 512.0
    });
    assert_eq!(http::metric(&endpoint, "urd_traces_spans_exported_total"), 0.0);
    assert_logged("spans are lost", || server.log());
    assert_eq!(server.log().matches("spans are lost").count(), 1, "{}", server.log());
}

#[tokio::test]
async fn spans_with_long_keys_for_a_hanging_collector_take_little_memory() {
    if only_urd("etcd 3.4 has no traces") {
        return;
    }
    let collector = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let server = launch(&collector.local_addr().expect("its address").to_string()).start();
    let mut client = Client::connect(&server.endpoint()).await;
    let before = process::anonymous_bytes(server.pid());
    let request = get_request(&"k".repeat(1_000_000));
    for _ in 0..100 {
        client.range(request.clone()).await.expect("a read");
    }
    let growth = process::anonymous_bytes(server.pid()).saturating_sub(before);
    assert!(growth < 64 << 20, "the member has grown by {:.0} MiB", process::mib(growth));
}

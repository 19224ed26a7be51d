//! Scenarios against a server that loses keys and refuses a request.

use super::*;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use urd_proto::etcdserverpb::{
    RangeResponse, ResponseHeader, ResponseOp, TxnRequest, TxnResponse, request_op, response_op,
};
use urd_tools::grpc::unary::framed;

/// Runs `line` against a new server on 127.0.0.1, which serves until the test's process ends.
fn benchmark(line: &str) -> BenchmarkReport {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let line = format!("--endpoints={} {line}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::from_std(listener).unwrap();
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve_connection(stream));
            }
        });
    });
    run_line(&line).unwrap()
}

async fn serve_connection(stream: TcpStream) {
    let mut first_bytes = [0; 4];
    stream.peek(&mut first_bytes).await.unwrap();
    if &first_bytes == b"POST" {
        return serve_gateway(stream).await;
    }
    let Ok(mut connection) = h2::server::handshake(stream).await else { return };
    while let Some(Ok((request, responder))) = connection.accept().await {
        tokio::spawn(respond_without_keys(request, responder));
    }
}

/// Serves JSON requests over HTTP/1.1. Those for key number 0 fail.
async fn serve_gateway(stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    let mut request = Vec::new();
    while stream.read_until(b'}', &mut request).await.is_ok_and(|bytes| bytes > 0) {
        let is_key_0 =
            String::from_utf8_lossy(&request).contains(&STANDARD.encode("benchmark-gateway/0"));
        let status = if is_key_0 { "503 Service Unavailable" } else { "200 OK" };
        let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
        request.clear();
    }
}

/// Responds to Range and Txn as a store that acknowledges each put, but has no keys.
async fn respond_without_keys(
    mut request: http::Request<h2::RecvStream>,
    mut responder: SendResponse<Bytes>,
) {
    let mut body = Vec::new();
    while let Some(Ok(data)) = request.body_mut().data().await {
        body.extend_from_slice(&data);
    }
    let message = if request.uri().path().ends_with("/Txn") {
        let txn = TxnRequest::decode(&body[5..]).unwrap();
        let succeeded = matches!(txn.success[0].request, Some(request_op::Request::RequestPut(_)));
        let response = Some(response_op::Response::ResponseRange(RangeResponse::default()));
        let header = Some(ResponseHeader { revision: 2, ..Default::default() });
        framed(&TxnResponse { header, succeeded, responses: vec![ResponseOp { response }] })
    } else {
        framed(&RangeResponse::default())
    };
    let head = http::Response::builder().header("content-type", "application/grpc").body(());
    let mut stream = responder.send_response(head.unwrap(), false).unwrap();
    stream.send_data(message.into(), false).unwrap();
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", "0".parse().unwrap());
    stream.send_trailers(trailers).unwrap();
}

#[test]
fn deleting_a_missing_object_is_an_error() {
    let report = benchmark(
        "kubernetes --total=1 --objects=1 --val-size=100 --watchers=0 --compaction-interval=0 \
         --create-weight=0 --update-weight=0 --get-weight=0 --list-weight=0 --event-weight=0",
    );
    assert_eq!(report.requests, 0);
    assert_eq!(report.error_counts, [("an object to delete does not exist".to_string(), 1)].into());
}

#[test]
fn gateway_clients_reconnect_after_an_error() {
    let report = benchmark("gateway range --total=3 --key-space-size=3");
    assert_eq!((report.requests, report.errors), (2, 1), "{:?}", report.error_counts);
}

//! The gateway with services that the tests play. The expected texts are those of etcd 3.7.1.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Wake, Waker};

use futures_lite::future::block_on;
use prost::Message;
use urd_proto::{etcdserverpb as pb, mvccpb};

use super::*;
use crate::encoded::Encoded;
use crate::reply::ReplyStream;
use crate::responses::JSON;
use crate::{BodyPieces, Method};

const BYTES_MAX: usize = 1 << 20;

fn request(path: &str, body: &str) -> Request<Body> {
    let body = Body::Whole(Bytes::copy_from_slice(body.as_bytes()));
    Request::post(path).body(body).unwrap()
}

/// Sends a request to the service `call`.
fn ask(request: Request<Body>, call: impl FnOnce(Call)) -> Response<Body> {
    ask_as(&Rc::default(), false, request, call)
}

fn ask_as(
    client: &Rc<ClientInfo>,
    is_auth_enabled: bool,
    request: Request<Body>,
    call: impl FnOnce(Call),
) -> Response<Body> {
    let settings = GatewaySettings { is_auth_enabled };
    block_on(serve(
        &settings,
        &GatewayConnection::unlimited(Rc::clone(client), BYTES_MAX),
        request,
        call,
    ))
}

/// The status and the text of a response that does not come in pieces.
fn read(response: Response<Body>) -> (u16, String) {
    assert_eq!(response.headers()[header::CONTENT_TYPE], JSON);
    let status = response.status().as_u16();
    let Body::Whole(body) = response.into_body() else { panic!("the body comes in pieces") };
    (status, String::from_utf8(body.to_vec()).unwrap())
}

/// The message that the service gets for this JSON, or the error.
fn received<M: Message + Default>(path: &str, json: &str) -> Result<M, (u16, String)> {
    let message = RefCell::new(None);
    let response = ask(request(path, json), |call| {
        *message.borrow_mut() = Some(M::decode(call.message).unwrap());
        call.reply.unary(Encoded::with_capacity(0));
    });
    message.take().ok_or_else(|| read(response))
}

fn never(_: Call) {
    panic!("the request must not reach the service");
}

#[test]
fn accepts_all_forms_of_json() {
    let expected = pb::RangeRequest {
        key: "foo?>".into(),
        range_end: "\u{fb}\u{ff}".into(),
        limit: 3,
        revision: 1_000_000_000_000,
        sort_order: pb::range_request::SortOrder::Descend.into(),
        serializable: true,
        ..pb::RangeRequest::default()
    };
    for json in [
        r#"{"key":"Zm9vPz4=","range_end":"w7vDvw==","limit":"3","revision":"1000000000000","sort_order":"DESCEND","serializable":true}"#,
        r#"{"key":"Zm9vPz4","rangeEnd":"w7vDvw","limit":3,"revision":1000000000000,"sortOrder":2,"serializable":true}"#,
        r#" { "key" : "Zm9vPz4=", "rangeEnd":"w7vDvw", "limit":3.0, "revision":1e12, "sortOrder":2,
             "serializable":true, "unknown":{"a":[1,null]}, "count_only":null, "keys_only":false } and more"#,
        r#"{"key":"Zm9v\r\nPz4=\n","rangeEnd":"w7vDvw\n","limit":"3.0","revision":"1e12","sortOrder":2.0,"serializable":true,
            "sort_target":"KEY","count_only":null,"[a.b]":1}"#,
    ] {
        assert_eq!(
            received::<pb::RangeRequest>("/v3/kv/range", json),
            Ok(expected.clone()),
            "{json}"
        );
    }
    // Both alphabets of base64.
    for json in [r#"{"key":"+/8="}"#, r#"{"key":"-_8="}"#, r#"{"key":"-_8"}"#] {
        let request = received::<pb::RangeRequest>("/v3/kv/range", json).unwrap();
        assert_eq!(&request.key[..], b"\xfb\xff", "{json}");
    }
    // An unknown name is refused, whereas the service judges an unknown number.
    received::<pb::RangeRequest>("/v3/kv/range", r#"{"sort_order":"UP"}"#).unwrap_err();
    received::<pb::TxnRequest>("/v3/kv/txn", r#"{"compare":[{"result":"NOTEQUAL"}]}"#).unwrap_err();
    let request = received::<pb::RangeRequest>("/v3/kv/range", r#"{"sort_order":17}"#).unwrap();
    assert_eq!(request.sort_order, 17);
    // The last bits are not part of a byte.
    let request = received::<pb::RangeRequest>("/v3/kv/range", r#"{"key":"Zm9"}"#).unwrap();
    assert_eq!(request.key, "fo");
    assert_eq!(received("/v3/kv/range", " \n"), Ok(pb::RangeRequest::default()));
}

#[test]
fn a_transaction_nests() {
    let json = r#"{"compare":[{"target":"MOD","key":"YQ==","mod_revision":"5","result":"LESS"}],
        "success":[{"requestPut":{"key":"YQ==\n","value":"Yg=="}},{"request_txn":{"failure":[{"request_range":{}}]}}]}"#;
    let txn: pb::TxnRequest = received("/v3/kv/txn", json).unwrap();
    let Some(pb::compare::TargetUnion::ModRevision(5)) = txn.compare[0].target_union else {
        panic!("{txn:?}")
    };
    assert_eq!(txn.compare[0].result(), pb::compare::CompareResult::Less);
    let Some(pb::request_op::Request::RequestTxn(nested)) = &txn.success[1].request else {
        panic!("{txn:?}")
    };
    assert_eq!(nested.failure.len(), 1);
}

#[test]
fn errors_explain_invalid_json() {
    for (json, part) in [
        ("{", "expected a field's name in quotes at byte 1"),
        ("nonsense", "expected `{` at byte 0"),
        (r#"{"key":"!!"}"#, "`key` at byte 7 must be a string in base64"),
        (r#"{"key":"+_8="}"#, "`key` at byte 7 must be a string in base64"),
        (r#"{"key":5}"#, "`key` at byte 7 must be a string in base64"),
        (r#"{"limit":1.5}"#, "`limit` at byte 9 must be an integer of 64 bits"),
        (r#"{"limit":"9223372036854775808"}"#, "`limit` at byte 9 must be an integer of 64 bits"),
        (r#"{"limit":[1]}"#, "`limit` at byte 9 must be an integer of 64 bits"),
        (r#"{"keysOnly":"true"}"#, "`keys_only` at byte 12 must be true or false"),
        (r#"{"keys_only":1}"#, "`keys_only` at byte 13 must be true or false"),
        (r#"{"range_end":null,"rangeEnd":"YQ=="}"#, "`range_end` at byte 29 is given twice"),
    ] {
        let (status, text) = received::<pb::RangeRequest>("/v3/kv/range", json).unwrap_err();
        assert_eq!(status, 400, "{json}");
        let error: serde_json::Value = serde_json::from_str(&text).unwrap();
        let message = error["message"].as_str().unwrap();
        let begin = "invalid request for etcdserverpb.KV/Range: ";
        assert!(message.starts_with(begin) && message.contains(part), "{json}: {message}");
        assert_eq!((&error["error"], &error["code"]), (&error["message"], &3.into()));
    }
}

/// The response to a range, and etcd's JSON for it.
fn range() -> (pb::RangeResponse, &'static str) {
    let header = pb::ResponseHeader {
        cluster_id: 1_168_133_145_129_506_930,
        member_id: 8_098_938_858_742_182_543,
        revision: 4,
        raft_term: 2,
    };
    let kv = mvccpb::KeyValue {
        key: "foo".into(),
        create_revision: 2,
        mod_revision: 4,
        version: 3,
        value: "a".into(),
        lease: 0,
    };
    let range = pb::RangeResponse { header: Some(header), kvs: vec![kv], more: false, count: 1 };
    (
        range,
        r#"{"header":{"cluster_id":"1168133145129506930","member_id":"8098938858742182543","revision":"4","raft_term":"2"},"kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"4","version":"3","value":"YQ=="}],"count":"1"}"#,
    )
}

#[test]
fn responses_have_the_same_bytes_as_in_etcd() {
    let (range, expected) = range();
    let response =
        ask(request("/v3/kv/range", "{}"), |call| call.reply.unary(Encoded::new(&range)));
    assert_eq!(read(response), (200, expected.to_owned()));

    let revision = pb::ResponseHeader { revision: 4, ..pb::ResponseHeader::default() };
    let put = pb::PutResponse { header: Some(revision), prev_kv: None };
    let put = pb::ResponseOp { response: Some(pb::response_op::Response::ResponsePut(put)) };
    let txn = pb::TxnResponse { header: None, succeeded: true, responses: vec![put] };
    let response = ask(request("/v3/kv/txn", "{}"), |call| call.reply.unary(Encoded::new(&txn)));
    let expected =
        r#"{"succeeded":true,"responses":[{"response_put":{"header":{"revision":"4"}}}]}"#;
    assert_eq!(read(response).1, expected);

    let status = pb::StatusResponse {
        db_size: 1,
        urd_cluster_version: 5,
        urd_history: "a".into(),
        urd_is_standby: true,
        urd_reports_v2_data: true,
        urd_has_v2_data: true,
        urd_gaps: vec![0; 8].into(),
        ..Default::default()
    };
    let response =
        ask(request("/v3/maintenance/status", ""), |call| call.reply.unary(Encoded::new(&status)));
    assert_eq!(read(response).1, r#"{"dbSize":"1"}"#, "only etcd's fields");
}

/// A service that sends a range in parts.
fn answer_in_parts(response: &pb::RangeResponse, part_bytes: usize) -> Response<Body> {
    ask(request("/v3/kv/range", "{}"), |call| {
        let message = Bytes::from(response.encode_to_vec());
        let mut stream = call.reply.stream();
        stream.begin_message(message.len() as u32);
        for at in (0..message.len()).step_by(part_bytes) {
            stream.send_part(message.slice(at..message.len().min(at + part_bytes)));
        }
        stream.finish(Status::OK);
    })
}

#[test]
fn a_large_response_may_come_in_parts() {
    let (mut range, expected) = range();
    assert_eq!(read(answer_in_parts(&range, 7)), (200, expected.to_owned()));

    // Very large ones are converted while they arrive.
    range.kvs[0].value = vec![0; 1 << 20].into();
    range.kvs = vec![range.kvs[0].clone(); 17];
    let response = answer_in_parts(&range, 1 << 24);
    let Body::Pieces(mut body) = response.into_body() else { panic!("the body is whole") };
    let mut text = String::new();
    while let Poll::Ready(Some(piece)) = next_line(&mut *body) {
        text += &piece;
    }
    let expected = serde_json::to_value(&range).unwrap();
    assert!(serde_json::from_str::<serde_json::Value>(&text).unwrap() == expected);
}

#[test]
fn a_stream_that_ends_within_a_message_is_cut_off() {
    let (mut stream, mut lines) = open("/v3/watch", Body::Whole(Bytes::new()));
    stream.begin_message(100 << 20);
    stream.send_part(Bytes::from_static(b"\x10\x07"));
    stream.finish(Status::new(Code::Unavailable, "why"));
    let begin = r#"{"result":{"watch_id":"7""#.to_owned();
    assert_eq!(next_line(&mut *lines), Poll::Ready(Some(begin)));
    assert_eq!(next_line(&mut *lines), Poll::Ready(None));
    assert!(lines.is_cut_off());
}

#[test]
fn a_reply_has_the_backlog_of_its_connection() {
    struct Busy;
    impl ConnectionBacklog for Busy {
        fn congested(&self) -> bool {
            true
        }
    }
    let settings = GatewaySettings { is_auth_enabled: false };
    let connection = GatewayConnection {
        backlog: Rc::new(Busy),
        ..GatewayConnection::unlimited(Rc::default(), BYTES_MAX)
    };
    let mut seen = None;
    block_on(serve(&settings, &connection, request("/v3/kv/put", "{}"), |call| {
        seen = Some(call.reply.congested());
    }));
    assert_eq!(seen, Some(true));
}

#[test]
fn a_status_has_its_http_status_and_the_fields_of_all_versions() {
    for (code, http) in [
        (Code::InvalidArgument, 400),
        (Code::FailedPrecondition, 400),
        (Code::OutOfRange, 400),
        (Code::Unauthenticated, 401),
        (Code::PermissionDenied, 403),
        (Code::NotFound, 404),
        (Code::ResourceExhausted, 429),
        (Code::Cancelled, 499),
        (Code::Unknown, 500),
        (Code::DataLoss, 500),
        (Code::Unimplemented, 501),
        (Code::Unavailable, 503),
        (Code::DeadlineExceeded, 504),
    ] {
        let response = ask(request("/v3/kv/put", "{}"), |call| {
            call.reply.fail(Status::new(code, "<why>"));
        });
        let challenge = response.headers().get(header::WWW_AUTHENTICATE).cloned();
        assert_eq!(challenge.is_some(), code == Code::Unauthenticated);
        let body = format!(r#"{{"error":"<why>","message":"<why>","code":{}}}"#, code as u32);
        assert_eq!(read(response), (http, body));
    }
    let (status, _) = read(ask(request("/v3/kv/put", "{}"), drop));
    assert_eq!(status, 500, "a call that the service drops");
}

#[test]
fn paths_and_methods_are_those_of_etcd() {
    for path in routes::PATHS {
        let route = routes::find(path).unwrap();
        assert_eq!(json::method_type(route.method).path, route.method.path());
        for prefix in PREFIXES {
            let path = format!("{prefix}{path}");
            assert!(is_gateway_request(&HttpMethod::POST, &path));
            assert_eq!(streams_requests(&path), route.method.streams_requests());
        }
    }
    for path in ["/v3", "/v2/keys", "/version", "/v3//kv/range", "/v3/kv/../kv/range", "/V3/kv"] {
        assert!(!is_gateway_request(&HttpMethod::POST, path), "{path}");
    }
    assert!(!is_gateway_request(&HttpMethod::OPTIONS, "/v3/kv/range"));
    let not_found = r#"{"error":"Not Found","message":"Not Found","code":5}"#;
    for path in ["/v3/", "/v3/kv/range/", "/v3/kv/nothing"] {
        assert_eq!(read(ask(request(path, "{}"), never)), (404, not_found.to_owned()));
    }
    let mut get = request("/v3/kv/range", "");
    *get.method_mut() = HttpMethod::GET;
    let text = r#"{"error":"Method Not Allowed","message":"Method Not Allowed","code":12}"#;
    assert_eq!(read(ask(get, never)), (501, text.to_owned()));
}

#[test]
fn headers_are_metadata() {
    let call = |fields: &[(&'static str, &'static str)]| {
        let mut request = request("/v3/kv/range", "{}");
        for (name, value) in fields {
            request.headers_mut().insert(*name, HeaderValue::from_static(value));
        }
        let made = RefCell::new(None);
        ask(request, |call| {
            let token = call.credentials.token.map(|Redacted(token)| token);
            *made.borrow_mut() = Some((token, call.needs_leader));
        });
        made.take().unwrap()
    };
    assert_eq!(call(&[]), (None, false));
    assert_eq!(call(&[("authorization", "a.1")]), (Some("a.1".into()), false));
    assert_eq!(call(&[("grpc-metadata-token", "b"), ("authorization", "a")]).0, Some("b".into()));
    assert_eq!(call(&[("grpc-metadata-authorization", "c")]).0, Some("c".into()));
    assert!(call(&[("grpc-metadata-hasleader", "true")]).1);
    assert!(!call(&[("hasleader", "true")]).1);
}

#[test]
fn a_certificate_proves_no_user() {
    let client = Rc::new(ClientInfo { common_name: Some("root".into()), ..ClientInfo::default() });
    let range = || request("/v3/kv/range", "{}");
    ask_as(&client, false, range(), |call| {
        assert_eq!(call.credentials.client.common_name, None);
    });
    let response = ask_as(&client, true, range(), never);
    assert_eq!(response.status(), StatusCode::BAD_REQUEST);
}

/// The pieces of a request's body, which a test sends.
#[derive(Default)]
struct Sent(Rc<RefCell<Vec<Option<&'static str>>>>);

impl BodyPieces for Sent {
    fn poll_piece(&mut self, _: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut pieces = self.0.borrow_mut();
        if pieces.is_empty() {
            return Poll::Pending;
        }
        Poll::Ready(pieces.remove(0).map(|piece| Bytes::from_static(piece.as_bytes())))
    }
}

fn next_line(pieces: &mut dyn BodyPieces) -> Poll<Option<String>> {
    let mut context = Context::from_waker(Waker::noop());
    let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    pieces.poll_piece(&mut context).map(|piece| piece.map(text))
}

fn next_request(stream: &mut dyn ReplyStream) -> Poll<Option<Result<Bytes, Status>>> {
    stream.poll_request(&mut Context::from_waker(Waker::noop()))
}

/// A stream after its first response: the service's end, and the body.
fn open(path: &str, body: Body) -> (Box<dyn ReplyStream>, Box<dyn BodyPieces>) {
    let stream = RefCell::new(None);
    let response = ask(Request::post(path).body(body).unwrap(), |call| {
        let mut reply = call.reply.stream();
        reply.send(Encoded::with_capacity(0));
        *stream.borrow_mut() = Some(reply);
    });
    let Body::Pieces(mut body) = response.into_body() else { panic!("the body is whole") };
    assert_eq!(next_line(&mut *body), Poll::Ready(Some("{\"result\":{}}\n".to_owned())));
    (stream.take().unwrap(), body)
}

#[test]
fn requests_of_a_stream_arrive_one_by_one() {
    let sent = Sent::default();
    let pieces = Rc::clone(&sent.0);
    let (mut stream, mut lines) = open("/v3/lease/keepalive", Body::Pieces(Box::new(sent)));
    let id = |request: Poll<Option<Result<Bytes, Status>>>| match request {
        Poll::Ready(Some(Ok(message))) => pb::LeaseKeepAliveRequest::decode(message).unwrap().id,
        other => panic!("{other:?}"),
    };
    assert!(next_request(&mut *stream).is_pending());
    pieces.borrow_mut().extend([Some(r#"{"ID":"7"}{"I"#), Some(r#"D":8}"#)]);
    assert_eq!(id(next_request(&mut *stream)), 7);
    assert_eq!(id(next_request(&mut *stream)), 8);
    assert!(next_request(&mut *stream).is_pending());
    stream.send(Encoded::new(&pb::LeaseKeepAliveResponse { header: None, id: 8, ttl: 60 }));
    let line = "{\"result\":{\"ID\":\"8\",\"TTL\":\"60\"}}\n";
    assert_eq!(next_line(&mut *lines), Poll::Ready(Some(line.to_owned())));
    assert!(next_line(&mut *lines).is_pending());

    pieces.borrow_mut().extend([Some(r#"{"ID":"#), None]);
    let Poll::Ready(Some(Err(status))) = next_request(&mut *stream) else { panic!("no error") };
    assert!(status.message.contains("EOF"), "{status:?}");
    assert_eq!(next_request(&mut *stream), Poll::Ready(None));
    stream.finish(Status::new(Code::InvalidArgument, "why"));
    let line = r#"{"error":{"grpc_code":3,"http_code":400,"message":"why","http_status":"Bad Request","code":3}}"#;
    assert_eq!(next_line(&mut *lines), Poll::Ready(Some(format!("{line}\n"))));
    assert_eq!(next_line(&mut *lines), Poll::Ready(None));
}

#[test]
fn a_stream_that_fails_at_once_has_the_http_status_of_the_error() {
    let response = ask(request("/v3/watch", "{}"), |call| {
        call.reply.stream().finish(Status::new(Code::PermissionDenied, "no"));
    });
    let line = r#"{"error":{"grpc_code":7,"http_code":403,"message":"no","http_status":"Forbidden","code":7}}"#;
    assert_eq!(read(response), (403, format!("{line}\n")));
}

#[test]
fn a_service_waits_for_slow_clients_and_ends_when_they_leave() {
    let (mut stream, mut lines) = open("/v3/watch", Body::Whole(Bytes::new()));
    let mut context = Context::from_waker(Waker::noop());
    let message = pb::WatchResponse { cancel_reason: "x".repeat(10_000), ..Default::default() };
    let mut sent = 0;
    while stream.poll_ready(&mut context).is_ready() {
        stream.send(Encoded::new(&message));
        sent += 1;
    }
    assert_eq!(sent, 7);
    assert!(next_line(&mut *lines).is_ready());
    assert_eq!(stream.poll_ready(&mut context), Poll::Ready(Ok(())));
    assert!(stream.poll_cancelled(&mut context).is_pending());
    drop(lines);
    assert!(stream.poll_cancelled(&mut context).is_ready());
    assert_eq!(stream.poll_ready(&mut context), Poll::Ready(Err(crate::Cancelled)));
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn a_service_that_waits_for_a_request_is_woken_when_the_client_leaves() {
    let (mut stream, lines) = open("/v3/watch", Body::Pieces(Box::new(Sent::default())));
    let woken = Arc::new(Woken::default());
    let waker = Waker::from(Arc::clone(&woken));
    let mut context = Context::from_waker(&waker);
    assert!(stream.poll_request(&mut context).is_pending());
    drop(lines);
    assert!(woken.0.load(Relaxed));
    assert_eq!(stream.poll_request(&mut context), Poll::Ready(None));
}

#[test]
fn dropping_a_response_cancels_the_call() {
    let reply = RefCell::new(None);
    let settings = GatewaySettings { is_auth_enabled: false };
    let connection = GatewayConnection::unlimited(Rc::default(), BYTES_MAX);
    {
        let request = request("/v3/kv/range", "{}");
        let answer = serve(&settings, &connection, request, |call| {
            assert_eq!(call.method, Method::Range);
            *reply.borrow_mut() = Some(call.reply);
        });
        let mut answer = pin!(answer);
        let waits =
            block_on(poll_fn(|context| Poll::Ready(answer.as_mut().poll(context).is_pending())));
        assert!(waits && !reply.borrow().as_ref().unwrap().cancelled());
    }
    assert!(reply.take().unwrap().cancelled());
}

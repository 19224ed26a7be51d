//! One request to each route, and common errors.

use super::{compare, mask, post};
use crate::harness::{Program, Server, http, only_urd, test_both_servers};

/// Requests whose responses are equal in etcd 3.4 and 3.7, in this order.
const REQUESTS: &[(&str, &str)] = &[
    ("/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#),
    ("/v3/kv/put", r#"{"key":"Zm9v","value":"YmF6","prev_kv":true}"#),
    ("/v3/kv/put", r#"{"key":"Zm9vMg==","value":"","lease":"0"}"#),
    ("/v3beta/kv/range", r#"{"key":"Zm9v"}"#),
    (
        "/v3/kv/range",
        r#"{"key":"Zm9v","rangeEnd":"Zm9w","sortOrder":"DESCEND","sort_target":"MOD","unknown":[{}]}"#,
    ),
    ("/v3/kv/range", r#"{"key":"Zm9v","limit":1,"range_end":"AA==","keys_only":true}"#),
    ("/v3/kv/range", r#"{"key":"Zm9v","revision":null,"count_only":true}"#),
    ("/v3/kv/range", r#"{"key":"Zm9v","revision":"99"}"#),
    ("/v3/kv/range", ""),
    ("/v3/kv/range", r#"{"key":"bm9uZQ=="} and more"#),
    (
        "/v3/kv/txn",
        r#"{"compare":[{"target":"VALUE","key":"Zm9v","value":"YmF6"}],
        "success":[{"request_range":{"key":"Zm9v"}},{"request_put":{"key":"Zm9v","value":"YQ=="}},{"request_delete_range":{"key":"Zm9vMg==","prev_kv":true}}]}"#,
    ),
    (
        "/v3/kv/txn",
        r#"{"compare":[{"result":"GREATER","target":"CREATE","key":"Zm9v","create_revision":"77"}],"failure":[{"request_txn":{}}]}"#,
    ),
    ("/v3/kv/deleterange", r#"{"key":"Zm9v","prev_kv":true}"#),
    ("/v3/kv/compaction", r#"{"revision":"3"}"#),
    ("/v3/lease/grant", r#"{"TTL":"5000","ID":"77"}"#),
    ("/v3/lease/grant", r#"{"TTL":5000,"ID":77}"#),
    ("/v3/kv/put", r#"{"key":"bGVhc2Vk","lease":77}"#),
    ("/v3/lease/keepalive", r#"{"ID":"77"}{"ID":78}"#),
    ("/v3/lease/leases", "{}"),
    ("/v3/kv/lease/leases", ""),
    ("/v3/lease/timetolive", r#"{"ID":"78"}"#),
    ("/v3/kv/lease/timetolive", r#"{"ID":"78","keys":true}"#),
    ("/v3/lease/revoke", r#"{"ID":"77"}"#),
    ("/v3/kv/lease/revoke", r#"{"ID":"77"}"#),
    ("/v3/maintenance/defragment", "{}"),
    ("/v3/auth/authenticate", r#"{"name":"root","password":"x"}"#),
    ("/v3/auth/role/add", r#"{"name":"root"}"#),
    ("/v3/auth/role/add", r#"{"name":"<reader>"}"#),
    (
        "/v3/auth/role/grant",
        r#"{"name":"<reader>","perm":{"permType":"READ","key":"YQ==","range_end":"Yg=="}}"#,
    ),
    ("/v3/auth/role/get", r#"{"role":"<reader>"}"#),
    ("/v3/auth/role/revoke", r#"{"role":"<reader>","key":"YQ==","range_end":"Yg=="}"#),
    ("/v3/auth/user/add", r#"{"name":"root","password":"secret"}"#),
    ("/v3/auth/user/add", r#"{"name":"alice","password":"secret"}"#),
    ("/v3/auth/user/changepw", r#"{"name":"alice","password":"other"}"#),
    ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
    ("/v3/auth/user/grant", r#"{"user":"alice","role":"<reader>"}"#),
    ("/v3/auth/user/get", r#"{"name":"alice"}"#),
    ("/v3/auth/user/list", "{}"),
    ("/v3/auth/user/revoke", r#"{"name":"alice","role":"<reader>"}"#),
    ("/v3/auth/user/delete", r#"{"name":"alice"}"#),
    ("/v3/auth/role/list", "{}"),
    ("/v3/auth/role/delete", r#"{"role":"<reader>"}"#),
    ("/v3/auth/enable", "{}"),
    ("/v3/kv/range", r#"{"key":"Zm9v"}"#),
    ("/v3/auth/authenticate", r#"{"name":"root","password":"wrong"}"#),
    ("/v3/cluster/member/add", r#"{"peerURLs":["http://127.0.0.1:1"]}"#),
];

#[test]
#[ignore = "needs etcd"]
fn every_route_responds_as_in_etcd() {
    let etcd = Server::start_fresh(Program::Etcd);
    let subject = Server::start_fresh(Program::Subject);
    for (path, json) in REQUESTS {
        let expected = post(&etcd.endpoint(), path, json);
        let found = post(&subject.endpoint(), path, json);
        // Names in JSON: etcd 3.4 escapes some characters without need.
        let plain = |mut answer: http::Answer| {
            answer.body = answer.body.replace("\\u003c", "<").replace("\\u003e", ">");
            answer
        };
        compare(&format!("{path} {json}"), &plain(expected), &plain(found));
    }
}

/// Locks and elections. Later requests about an election send the leader key of the response to
/// `campaign`.
#[test]
#[ignore = "needs etcd"]
fn locks_and_elections_respond_as_in_etcd() {
    let etcd = Server::start_fresh(Program::Etcd);
    let subject = Server::start_fresh(Program::Subject);
    let ask = |path: &str, json: &str| {
        let expected = post(&etcd.endpoint(), path, json);
        let found = post(&subject.endpoint(), path, json);
        compare(&format!("{path} {json}"), &expected, &found);
        found.body
    };
    ask("/v3/lease/grant", r#"{"TTL":"5000","ID":"77"}"#);
    ask("/v3/lock/lock", r#"{"name":"bG9jaw==","lease":"77"}"#);
    ask("/v3/lock/unlock", r#"{"key":"bG9jay80ZA=="}"#);
    ask("/v3/lock/unlock", "{}");
    ask("/v3/election/leader", r#"{"name":"ZQ=="}"#);
    let won = ask("/v3/election/campaign", r#"{"name":"ZQ==","lease":"77","value":"dg=="}"#);
    let won: serde_json::Value = serde_json::from_str(&won).expect("JSON");
    let leader = &won["leader"];
    ask("/v3/election/leader", r#"{"name":"ZQ=="}"#);
    ask("/v3/election/proclaim", &format!(r#"{{"leader":{leader},"value":"dw=="}}"#));
    ask("/v3/election/leader", r#"{"name":"ZQ=="}"#);
    ask("/v3/election/resign", &format!(r#"{{"leader":{leader}}}"#));
    ask("/v3/election/proclaim", r#"{"value":"dw=="}"#);
}

/// Requests with other responses in etcd 3.4. The texts are those of 3.7.1, with the field `error`
/// of 3.4.
#[test]
fn responses_of_newer_versions() {
    if only_urd("errors have the fields of all versions") {
        return;
    }
    let server = Server::start_fresh(Program::Subject);
    let endpoint = server.endpoint();
    let ask = |path, json| {
        let answer = post(&endpoint, path, json);
        (answer.status, mask(&answer.body))
    };
    let error =
        |code: u32, text: &str| format!(r#"{{"error":"{text}","message":"{text}","code":{code}}}"#);
    assert_eq!(ask("/v3/kv/nothing", "{}"), (404, error(5, "Not Found")));
    assert_eq!(
        ask("/v3/kv/range", r#"{"key":"Zm9v","sort_order":17}"#),
        (400, error(3, "etcdserver: invalid sort option"))
    );
    // URL-safe base64 without padding.
    let (status, _) = ask("/v3/kv/put", r#"{"key":"_-8","value":"_w"}"#);
    assert_eq!(status, 200);
    let header = r#""header":{"cluster_id":"","member_id":"","revision":"2","raft_term":""}"#;
    let kv =
        r#"{"key":"/+8=","create_revision":"2","mod_revision":"2","version":"1","value":"/w=="}"#;
    let expected = format!(r#"{{{header},"kvs":[{kv}],"count":"1"}}"#);
    assert_eq!(ask("/v3/kv/range", r#"{"key":"/+8"}"#), (200, expected));
    let (status, text) = ask("/v3/auth/status", "{}");
    assert_eq!((status, text), (200, format!(r#"{{{header},"authRevision":"1"}}"#)));
    assert_eq!(ask("/v3/maintenance/alarm", "{}"), (200, format!("{{{header}}}")));
    let answer = http::get(&endpoint, "/v3/kv/range").expect("an answer");
    assert_eq!((answer.status, answer.body), (501, error(12, "Method Not Allowed")));
}

fn a_disabled_gateway_has_no_paths(program: Program) {
    let server =
        crate::harness::Launch::new(program).argument("--enable-grpc-gateway=false").start();
    let answer = post(&server.endpoint(), "/v3/kv/range", "{}");
    assert_eq!((answer.status, &answer.body[..]), (404, "404 page not found\n"), "{program:?}");
}

test_both_servers!(a_disabled_gateway_has_no_paths);

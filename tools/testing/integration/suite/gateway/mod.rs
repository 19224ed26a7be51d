//! The JSON gateway, compared with etcd's and with responses over gRPC.
//!
//! - [`differential`]: do random requests get the JSON of etcd, and of the response over gRPC?
//! - [`transcript`]: does each route respond as in etcd, also with errors?
//! - [`streams`]: do watches and keepalives work, also over TLS and websockets, and end with their
//!   clients?
//!
//! Bodies are compared as text, with ids and terms masked. etcd 3.4 and 3.7 write errors
//! differently, and Urd writes the fields of both. So only the fields that etcd has are compared.

mod differential;
mod streams;
mod transcript;

use std::time::Duration;

use serde_json::Value;

use crate::harness::http::{self, Answer, RawRequest};

/// Time for a response on a cold, busy machine.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends JSON to a path of the gateway.
fn post(endpoint: &str, path: &str, json: &str) -> Answer {
    let request = RawRequest { method: "POST", path, headers: &[], body: json.as_bytes() };
    http::exchange(endpoint, ANSWER_TIMEOUT, &request)
        .unwrap_or_else(|error| panic!("{path} {json} to {endpoint}: {error}"))
}

/// Masks the digits of ids and terms.
fn mask(text: &str) -> String {
    let mut masked = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((at, name)) = ["\"cluster_id\":\"", "\"member_id\":\"", "\"raft_term\":\""]
        .iter()
        .filter_map(|name| rest.find(name).map(|at| (at, *name)))
        .min()
    {
        let (before, after) = rest.split_at(at + name.len());
        masked.push_str(before);
        rest = after.trim_start_matches(|digit: char| digit.is_ascii_digit());
    }
    masked + rest
}

/// Panics if the subject's response differs from etcd's.
fn compare(what: &str, etcd: &Answer, subject: &Answer) {
    if etcd.status == 200 {
        assert_eq!((subject.status, mask(&subject.body)), (200, mask(&etcd.body)), "{what}");
        return;
    }
    let error = |answer: &Answer| -> Value {
        serde_json::from_str(&answer.body)
            .unwrap_or_else(|error| panic!("{what}: {error} in {answer:?}"))
    };
    let expected = error(etcd);
    let found = error(subject);
    for (name, value) in expected.as_object().expect("an error is an object") {
        assert_eq!(&found[name], value, "{name} of {what}");
    }
    // For failed preconditions, Urd has the status of etcd 3.7.
    let status = if etcd.status == 412 { 400 } else { etcd.status };
    assert_eq!(subject.status, status, "{what}");
}

#[test]
fn ids_are_masked() {
    let text =
        r#"{"header":{"cluster_id":"12","member_id":"3","revision":"4","raft_term":"5"},"a":"6"}"#;
    let masked =
        r#"{"header":{"cluster_id":"","member_id":"","revision":"4","raft_term":""},"a":"6"}"#;
    assert_eq!(mask(text), masked);
}

//! The responses of a server about all its data.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::harness::etcdctl_path;
use crate::harness::http::{self, RawRequest};

/// Runs etcdctl, which must succeed. Returns its output.
pub(super) fn etcdctl(endpoint: &str, arguments: &[&str]) -> String {
    etcdctl_with_input(endpoint, arguments, "")
}

pub(super) fn etcdctl_with_input(endpoint: &str, arguments: &[&str], input: &str) -> String {
    let mut child = Command::new(etcdctl_path())
        .args(arguments)
        .env("ETCDCTL_API", "3")
        .env("ETCDCTL_ENDPOINTS", endpoint)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("run etcdctl");
    let mut stdin = child.stdin.take().expect("a pipe");
    stdin.write_all(input.as_bytes()).expect("write to etcdctl");
    drop(stdin);
    let output = child.wait_with_output().expect("etcdctl ends");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "etcdctl {arguments:?}: {errors}");
    String::from_utf8(output.stdout).expect("etcdctl prints text")
}

/// Sends a request to the v2 API and returns the body of the response.
pub(super) fn v2(endpoint: &str, method: &str, path: &str, body: &str) -> String {
    let headers: &[(&str, &str)] = match body.starts_with('{') {
        true => &[("Content-Type", "application/json")],
        false => &[("Content-Type", "application/x-www-form-urlencoded")],
    };
    let path = format!("/v2{path}");
    let request = RawRequest { method, path: &path, headers, body: body.as_bytes() };
    let answer = http::exchange(endpoint, Duration::from_secs(30), &request);
    answer.unwrap_or_else(|error| panic!("{method} {path}: {error}")).body
}

/// Responses by name.
#[derive(Debug, PartialEq)]
pub(super) struct ResponsesByName(Vec<(&'static str, Value)>);

impl ResponsesByName {
    pub(super) fn of(endpoint: &str, has_v2: bool) -> Self {
        let json = |arguments: &[&str]| {
            let text = etcdctl(endpoint, &[arguments, &["-w", "json"]].concat());
            serde_json::from_str::<Value>(&text).expect("etcdctl prints JSON")
        };
        let hash = json(&["endpoint", "hashkv"]);
        let leases = json(&["lease", "list"])["leases"].clone();
        let lease = |lease: &Value| {
            let id = lease["id"].as_i64().expect("a lease's id");
            let mut left = json(&["lease", "timetolive", &format!("{id:x}"), "--keys"]);
            // The remaining time changes, and a restart resets it to nearly the whole TTL.
            let ttl = left["ttl"].take().as_i64().expect("seconds");
            let granted = left["granted-ttl"].as_i64().expect("seconds");
            assert!(granted - ttl < 60, "{left}: {ttl} s are left");
            serde_json::json!([id, granted, left["keys"]])
        };
        let mut leases: Vec<Value> = leases.as_array().into_iter().flatten().map(lease).collect();
        leases.sort_by_key(Value::to_string);
        let mut answers = vec![
            ("hash", hash[0]["HashKV"]["hash"].clone()),
            ("compaction", hash[0]["HashKV"]["compact_revision"].clone()),
            ("revision", hash[0]["HashKV"]["header"]["revision"].clone()),
            ("keys", json(&["get", "", "--prefix"])["kvs"].clone()),
            ("leases", leases.into()),
            ("users", json(&["user", "get", "ann"])["roles"].clone()),
            ("roles", json(&["role", "get", "reader"])["perm"].clone()),
        ];
        if has_v2 {
            let mut nodes = |path: &str| {
                let text = v2(endpoint, "GET", path, "");
                let mut value: Value = serde_json::from_str(&text).expect("v2's API answers JSON");
                normalise(&mut value);
                value
            };
            let hidden = ["/keys/_hidden", "/keys/late/deep/_hidden"].map(&mut nodes);
            answers.push(("v2's keys", nodes("/keys/?recursive=true")));
            answers.push(("v2's hidden keys", hidden.to_vec().into()));
            answers.push(("v2's users", nodes("/auth/users")));
            answers.push(("v2's roles", nodes("/auth/roles")));
            let body = b"";
            let request = RawRequest { method: "GET", path: "/v2/keys", headers: &[], body };
            let root = http::exchange(endpoint, Duration::from_secs(30), &request);
            let root = root.expect("an answer of v2's API");
            answers.push((V2_INDEX, root.header("x-etcd-index").into()));
            // A client that waits from this index on misses no event.
            let index: u64 =
                root.header("x-etcd-index").and_then(|it| it.parse().ok()).unwrap_or(0);
            let event = nodes(&format!("/keys/?recursive=true&wait=true&waitIndex={}", index - 3));
            answers.push((V2_EVENT, event));
        }
        Self(answers)
    }

    pub(super) fn without_v2_index(&self) -> Self {
        let others = self.0.iter().filter(|(name, _)| ![V2_INDEX, V2_EVENT].contains(name));
        Self(others.cloned().collect())
    }

    pub(super) fn assert_equals(&self, other: &Self, whose: &str) {
        for ((name, expected), (_, found)) in self.0.iter().zip(&other.0) {
            assert_eq!(expected, found, "{name}, {whose}");
        }
        assert_eq!(self.0.len(), other.0.len());
    }
}

const V2_INDEX: &str = "v2's index";
const V2_EVENT: &str = "v2's event";

/// Removes remaining times, and sorts directories, which etcd lists in any order.
fn normalise(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.remove("ttl");
            fields.values_mut().for_each(normalise);
        }
        Value::Array(values) => {
            values.iter_mut().for_each(normalise);
            values.sort_by_key(Value::to_string);
        }
        _ => {}
    }
}

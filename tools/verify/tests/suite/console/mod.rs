//! The console: its routes and rights, and the page in headless Chromium.
//!
//! With `--ignored`, the test `pictures` writes the pictures of `docs/console.md`.

mod browser;
mod page;
mod pictures;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use crate::harness::http::{self, Answer, Request};
use crate::harness::{Launch, Program, Server, only_urd, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

fn start(arguments: &[&str]) -> Server {
    let launch = Launch::new(Program::Subject).argument("--enable-console");
    arguments.iter().fold(launch, |launch, argument| launch.argument(*argument)).start()
}

/// Calls a method of the JSON gateway, which must succeed.
fn call(endpoint: &str, method: &str, token: &str, request: &Value) -> Value {
    let path = format!("/v3/{method}");
    let body = request.to_string();
    let headers = &[("Authorization", token)][usize::from(token.is_empty())..];
    let request = Request { method: "POST", path: &path, headers, body: body.as_bytes() };
    let answer = http::exchange(endpoint, TIMEOUT, &request).expect("call the gateway");
    assert_eq!(answer.status, 200, "{method}: {}", answer.body);
    serde_json::from_str(&answer.body).expect("the gateway writes JSON")
}

fn put(endpoint: &str, key: &str, value: &str) {
    let request = json!({"key": BASE64.encode(key), "value": BASE64.encode(value)});
    call(endpoint, "kv/put", "", &request);
}

/// Puts at most 128 keys with their values in one request.
fn put_all(endpoint: &str, pairs: &[(String, String)]) {
    let operation = |(key, value): &(String, String)| json!({"request_put": {"key": BASE64.encode(key), "value": BASE64.encode(value)}});
    let operations: Vec<Value> = pairs.iter().map(operation).collect();
    call(endpoint, "kv/txn", "", &json!({"success": operations}));
}

/// Creates `root` and `alice`, who may read `/app/`, and enables authentication. The passwords are `secret`.
fn enable_authentication(endpoint: &str) {
    let call = |method: &str, request: Value| call(endpoint, method, "", &request);
    for user in ["root", "alice"] {
        call("auth/user/add", json!({"name": user, "password": "secret"}));
    }
    call("auth/role/add", json!({"name": "root"}));
    call("auth/role/add", json!({"name": "app"}));
    let (key, end) = (BASE64.encode("/app/"), BASE64.encode("/app0"));
    let permission = json!({"permType": "READ", "key": key, "range_end": end});
    call("auth/role/grant", json!({"name": "app", "perm": permission}));
    call("auth/user/grant", json!({"user": "root", "role": "root"}));
    call("auth/user/grant", json!({"user": "alice", "role": "app"}));
    call("auth/enable", json!({}));
}

fn status(endpoint: &str, token: &str) -> Value {
    let headers = &[("Authorization", token)][usize::from(token.is_empty())..];
    let request = Request { method: "GET", path: "/console/status", headers, body: b"" };
    let answer = http::exchange(endpoint, TIMEOUT, &request).expect("read the status");
    assert_eq!(answer.status, 200, "{}", answer.body);
    serde_json::from_str(&answer.body).expect("the status is JSON")
}

#[test]
fn the_console_is_off_by_default() {
    if only_urd("etcd has no console") {
        return;
    }
    let server = Server::start_fresh(Program::Subject);
    for path in ["/console", "/console/main.js", "/console/status"] {
        let answer = http::get(&server.endpoint(), path).expect("read a page");
        assert_eq!(answer.status, 404, "{path}");
    }
}

#[test]
fn the_page_loads_nothing_from_elsewhere() {
    if only_urd("etcd has no console") {
        return;
    }
    let server = start(&["--enable-grpc-gateway=false"]);
    let get = |path: &str| -> Answer { http::get(&server.endpoint(), path).expect("read a page") };
    let page = get("/console");
    assert_eq!((page.status, page.header("content-type")), (200, Some("text/html; charset=utf-8")));
    let policy = page.header("content-security-policy").expect("the page has a policy");
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
    assert!(!policy.contains("unsafe") && !policy.contains("http"), "{policy}");
    assert!(!page.body.contains("://"), "{}", page.body);
    assert_eq!(
        get("/console/main.js").header("content-type"),
        Some("text/javascript; charset=utf-8")
    );
    let moved = get("/console/");
    assert_eq!((moved.status, moved.header("location")), (308, Some("../console")));
    assert_eq!(get("/console/../console/none").status, 404);
    let posted = http::request(&server.endpoint(), "POST", "/console").expect("post to a page");
    assert_eq!(posted.status, 405);
    assert_eq!(status(&server.endpoint(), "")["gateway"], false);
}

#[test]
fn the_status_shows_what_a_user_may_see() {
    if only_urd("etcd has no console") {
        return;
    }
    let server = start(&[]);
    let endpoint = server.endpoint();
    let busiest = wait_for("the busiest prefixes", TIMEOUT, || {
        put(&endpoint, "/app/a", "1");
        let status = status(&endpoint, "");
        let first = &status["busiest"]["prefixes"][0];
        first.is_object().then(|| (first["prefix"].clone(), status["busiest"]["clients"].clone()))
    });
    assert_eq!(busiest.0, BASE64.encode("/app/"));
    assert_eq!(busiest.1[0]["address"], "127.0.0.1");
    enable_authentication(&endpoint);
    let seen = |token: &str| {
        let status = status(&endpoint, token);
        assert!(
            status["metrics"].as_str().is_some_and(|text| text.contains("etcd_mvcc_put_total "))
        );
        (status["members"][0]["name"].clone(), status["busiest"].is_object())
    };
    assert_eq!(seen(""), (Value::Null, false));
    assert_eq!(seen("wrong"), (Value::Null, false));
    let login = |name: &str| {
        let request = json!({"name": name, "password": "secret"});
        let token = call(&endpoint, "auth/authenticate", "", &request)["token"].clone();
        token.as_str().expect("a login has a token").to_owned()
    };
    assert_eq!(seen(&login("alice")), (json!("member"), false));
    assert_eq!(seen(&login("root")), (json!("member"), true));
}

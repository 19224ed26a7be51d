//! The console: its routes and rights, and the page in headless Chromium.

mod browser;
mod cluster;
mod foreign_pages;
mod objects;
mod page;
mod pictures;
mod updates;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use crate::harness::http::{self, Answer, RawRequest};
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
    let request = RawRequest { method: "POST", path: &path, headers, body: body.as_bytes() };
    let answer = http::exchange(endpoint, TIMEOUT, &request).expect("call the gateway");
    assert_eq!(answer.status, 200, "{method}: {}", answer.body);
    serde_json::from_str(&answer.body).expect("the gateway writes JSON")
}

fn put(endpoint: &str, key: &str, value: impl AsRef<[u8]>) {
    let request = json!({"key": BASE64.encode(key), "value": BASE64.encode(value)});
    call(endpoint, "kv/put", "", &request);
}

/// Puts at most 128 keys with their values in one request.
fn put_all(endpoint: &str, pairs: &[(String, String)]) {
    let operation = |(key, value): &(String, String)| json!({"request_put": {"key": BASE64.encode(key), "value": BASE64.encode(value)}});
    let operations: Vec<Value> = pairs.iter().map(operation).collect();
    call(endpoint, "kv/txn", "", &json!({"success": operations}));
}

/// Creates `root` and `alice`, who may read `/app/`, and enables authentication. The passwords are
/// `secret`.
fn enable_authentication(endpoint: &str) {
    let call = |method: &str, request: Value| call(endpoint, method, "", &request);
    for user in ["root", "alice"] {
        call("auth/user/add", json!({"name": user, "password": "secret"}));
    }
    call("auth/role/add", json!({"name": "root"}));
    call("auth/role/add", json!({"name": "app"}));
    let key = BASE64.encode("/app/");
    let end = BASE64.encode("/app0");
    let permission = json!({"permType": "READ", "key": key, "range_end": end});
    call("auth/role/grant", json!({"name": "app", "perm": permission}));
    call("auth/user/grant", json!({"user": "root", "role": "root"}));
    call("auth/user/grant", json!({"user": "alice", "role": "app"}));
    call("auth/enable", json!({}));
}

fn token(endpoint: &str, name: &str) -> String {
    let request = json!({"name": name, "password": "secret"});
    let token = call(endpoint, "auth/authenticate", "", &request)["token"].clone();
    token.as_str().expect("a login has a token").to_owned()
}

/// Grants a lease of an hour, and attaches at most 128 keys to it.
fn grant(endpoint: &str, id: i64, keys: &[String]) {
    call(endpoint, "lease/grant", "", &json!({"ID": id.to_string(), "TTL": 3600}));
    attach(endpoint, id, keys);
}

fn attach(endpoint: &str, id: i64, keys: &[String]) {
    let put = |key| json!({"request_put": {"key": BASE64.encode(key), "lease": id.to_string()}});
    call(endpoint, "kv/txn", "", &json!({"success": keys.iter().map(put).collect::<Value>()}));
}

fn get(endpoint: &str, path: &str, token: &str) -> Answer {
    let headers = &[("Authorization", token)][usize::from(token.is_empty())..];
    let request = RawRequest { method: "GET", path, headers, body: b"" };
    http::exchange(endpoint, TIMEOUT, &request).expect("read a route of the console")
}

fn get_json(endpoint: &str, path: &str, token: &str) -> Value {
    let answer = get(endpoint, path, token);
    assert_eq!(answer.status, 200, "{}", answer.body);
    serde_json::from_str(&answer.body).expect("the response is JSON")
}

fn status(endpoint: &str, token: &str) -> Value {
    get_json(endpoint, "/console/status", token)
}

#[test]
fn the_console_is_off_by_default() {
    if only_urd("etcd has no console") {
        return;
    }
    let server = Server::start_fresh(Program::Subject);
    for path in ["/console", "/console/main.js", "/console/status", "/console/leases"] {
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
    assert_eq!(get("/console/leases").status, 404, "without the gateway, HTTP shows no keys");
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
        let busiest = status(&endpoint, "")["busiest"].clone();
        if busiest["prefixes"][0].is_object() { Some(busiest) } else { None }
    });
    assert_eq!(busiest["prefixes"][0]["prefix"], BASE64.encode("/app/"));
    assert_eq!(busiest["clients"][0]["address"], "127.0.0.1");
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
    let login = |name: &str| token(&endpoint, name);
    assert_eq!(seen(&login("alice")), (json!("member"), false));
    assert_eq!(seen(&login("root")), (json!("member"), true));
}

#[test]
fn leases_come_in_bounded_pages_for_root() {
    if only_urd("etcd has no console") {
        return;
    }
    let server = start(&[]);
    let endpoint = server.endpoint();
    let leases = |query: &str| get_json(&endpoint, &format!("/console/leases?{query}"), "");
    let lengths = |list: &Value| list.as_array().map_or(0, Vec::len);
    grant(&endpoint, i64::MAX, &["k".repeat(100_000)]);
    (1..=50).for_each(|id| grant(&endpoint, id, &[]));
    let keys: Vec<String> = (0..1100).map(|number| format!("/events/{number:040}")).collect();
    keys.chunks(128).for_each(|some| attach(&endpoint, 1, some));

    let first = leases("from=nonsense");
    assert_eq!((lengths(&first["leases"]), &first["next"]), (50, &json!(i64::MAX.to_string())));
    let key = json!({"key": BASE64.encode(&keys[0]), "cut": false});
    let busy = json!({"id": "1", "granted_ttl": "3600", "count": 1000, "more": true, "first": key});
    assert_eq!(first["leases"][0], busy);
    let last = leases(&format!("from={}", i64::MAX));
    let cut = json!({"key": BASE64.encode("k".repeat(1024)), "cut": true});
    assert_eq!((&last["leases"][0]["first"], &last["next"]), (&cut, &Value::Null));
    let one = leases("id=1");
    assert_eq!((lengths(&one["keys"]), &one["more"]), (512, &json!(true)));
    assert_eq!(leases("id=-7"), json!({"keys": [], "more": false}));

    enable_authentication(&endpoint);
    let tokens =
        ["", "wrong", &token(&endpoint, "alice"), &token(&endpoint, "root")].map(str::to_owned);
    for path in ["/console/leases", "/console/leases?id=1"] {
        let statuses = tokens.each_ref().map(|token| get(&endpoint, path, token).status);
        assert_eq!(statuses, [401, 401, 403, 200], "{path}");
    }
}

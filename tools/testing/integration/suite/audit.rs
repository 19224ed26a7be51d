//! The audit log: who changed what, whichever API the request came through, and no values.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use urd_proto::etcdserverpb as pb;

use crate::harness::{
    Client, Launch, Program, READY_TIMEOUT, get_request, http, only_urd, put_request, wait_for,
    wait_until,
};

const SECRET: &str = "a value that no log may show";

/// The first line with these fields.
fn find(path: &Path, fields: &Value) -> Option<Value> {
    let text = fs::read_to_string(path).unwrap_or_default();
    let lines = text.lines().map(|line| {
        serde_json::from_str::<Value>(line).unwrap_or_else(|error| panic!("{line}: {error}"))
    });
    let fields = fields.as_object().expect("an object");
    lines.into_iter().find(|line| fields.iter().all(|(name, value)| line.get(name) == Some(value)))
}

fn await_line(path: &Path, fields: &Value) -> Value {
    let line = wait_for(&fields.to_string(), READY_TIMEOUT, || find(path, fields));
    let address = line["address"].as_str().unwrap_or_default();
    assert!(address.starts_with("127.0.0.1:"), "{line}");
    let time = line["ts"].as_str().unwrap_or_default();
    assert!(time.len() == "2026-01-02T03:04:05.678901Z".len() && time.ends_with('Z'), "{line}");
    line
}

fn send(endpoint: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> u16 {
    let request = http::RawRequest { method, path, headers, body: body.as_bytes() };
    http::exchange(endpoint, READY_TIMEOUT, &request).expect("an answer").status
}

#[tokio::test]
async fn changes_through_each_api_are_logged_without_values() {
    if only_urd("etcd has no audit log") {
        return;
    }
    let directory = crate::harness::scratch_directory();
    let path = directory.path().join("audit.log");
    let server =
        Launch::new(Program::Subject).argument(format!("--audit-log={}", path.display())).start();
    let endpoint = server.endpoint();
    let mut client = Client::connect(&endpoint).await;

    // As logrotate does.
    server.signal(rustix::process::Signal::HUP);
    let put = client.put(put_request("/jobs/7", SECRET.as_bytes())).await.expect("a put");
    let line = await_line(&path, &json!({"method": "etcdserverpb.KV/Put", "key": "/jobs/7"}));
    assert_eq!(line["revision"], put.header.expect("a header").revision);
    client.range(get_request("/jobs/7")).await.expect("a get");
    client.put(put_request("", SECRET.as_bytes())).await.expect_err("a put without a key");
    await_line(&path, &json!({"key": "", "error": "etcdserver: key is not provided"}));

    // "/jobs/8" and the value in base64.
    let body = r#"{"key": "L2pvYnMvOA==", "value": "YSB2YWx1ZSB0aGF0IG5vIGxvZyBtYXkgc2hvdw=="}"#;
    assert_eq!(send(&endpoint, "POST", "/v3/kv/put", &[], body), 200);
    await_line(&path, &json!({"method": "etcdserverpb.KV/Put", "key": "/jobs/8"}));

    let form = [("content-type", "application/x-www-form-urlencoded")];
    let value = format!("value={}", SECRET.replace(' ', "+"));
    assert_eq!(send(&endpoint, "PUT", "/v2/keys/old", &form, &value), 201);
    let line = await_line(&path, &json!({"method": "PUT", "path": "/v2/keys/old"}));
    assert!(line["index"].as_u64().is_some_and(|index| index > 0), "{line}");
    let compared = format!("/v2/keys/old?prevValue={}x", SECRET.replace(' ', "+"));
    assert_eq!(send(&endpoint, "PUT", &compared, &form, &value), 412);
    await_line(&path, &json!({"path": "/v2/keys/old", "error": "Compare failed"}));

    let text = fs::read_to_string(&path).expect("read the audit log");
    assert!(!text.contains("KV/Range"), "reads are left out: {text}");
    for secret in [SECRET, "a+value", "YSB2YWx1"] {
        assert!(!text.contains(secret), "{secret}: {text}");
    }
    wait_until("the lines to be counted", READY_TIMEOUT, || {
        http::metric(&endpoint, "urd_audit_lines_total") >= 5.0
    });
    assert_eq!(http::metric(&endpoint, "urd_audit_lines_lost_total"), 0.0);
}

#[tokio::test]
async fn a_line_names_the_user() {
    if only_urd("etcd has no audit log") {
        return;
    }
    let directory = crate::harness::scratch_directory();
    let path = directory.path().join("audit.log");
    let server = Launch::new(Program::Subject)
        .argument(format!("--audit-log={}", path.display()))
        .argument("--bcrypt-cost=4")
        .start();
    let mut client = Client::connect(&server.endpoint()).await;
    for name in ["root", "guest"] {
        let user = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: SECRET.to_owned(),
            ..Default::default()
        };
        let _: pb::AuthUserAddResponse =
            client.call("/etcdserverpb.Auth/UserAdd", user).await.expect("add a user");
    }
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    let _: pb::AuthUserGrantRoleResponse =
        client.call("/etcdserverpb.Auth/UserGrantRole", grant).await.expect("grant a role");
    let enable = pb::AuthEnableRequest {};
    let _: pb::AuthEnableResponse =
        client.call("/etcdserverpb.Auth/AuthEnable", enable).await.expect("enable users");
    await_line(&path, &json!({"method": "etcdserverpb.Auth/UserAdd", "name": "guest"}));
    await_line(&path, &json!({"method": "etcdserverpb.Auth/AuthEnable"}));

    let mut root = client.log_in("root", SECRET).await.expect("log in");
    root.put(put_request("key", b"1")).await.expect("root may put");
    await_line(&path, &json!({"user": "root", "key": "key"}));
    let mut guest = client.log_in("guest", SECRET).await.expect("log in");
    guest.put(put_request("key", b"2")).await.expect_err("guest may not");
    await_line(&path, &json!({"user": "guest", "error": "etcdserver: permission denied"}));
    assert!(!fs::read_to_string(&path).expect("read the audit log").contains(SECRET));
}

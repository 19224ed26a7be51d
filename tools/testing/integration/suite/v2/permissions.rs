//! The permissions of each kind of user for each route of the v2 API, compared with etcd 3.4.
//!
//! The v3 API has its own users and roles. They are enabled here too, which changes nothing for
//! keys, and forbids changes of the members, as no user here is one of the v3 API.

use super::pair::{Pair, PairRequest};
use crate::auth::fixture::{add_role, add_user, do_it, give_role};
use crate::harness::Client;
use urd_proto::etcdserverpb as pb;

/// Name and `Authorization`, from the least to the most powerful. Passwords are `v2`.
const CALLERS: [(&str, Option<&str>); 6] = [
    ("guest", None),
    ("a wrong password", Some("Basic cGxhaW46YmFk")),
    ("plain", Some("Basic cGxhaW46djI=")),
    ("reader", Some("Basic cmVhZGVyOnYy")),
    ("writer", Some("Basic d3JpdGVyOnYy")),
    ("root", Some("Basic cm9vdDp2Mg==")),
];

/// Requests that change nothing, or only for the last user. They are few, as each checks a
/// password.
const ROUTES: &str = r#"
    GET /v2/keys
    GET /v2/keys/a/1
    HEAD /v2/keys/a/1
    GET /v2/keys/z
    GET /v2/keys/a/1?wait=true&waitIndex=1
    PUT /v2/keys/a/1?value=1
    POST /v2/keys/a/queue?value=1
    PUT /v2/keys/z?value=1
    DELETE /v2/keys/a/none
    POST /v2/members {}
    DELETE /v2/members/1
    PUT /v2/members/1 {"peerURLs":["http://127.0.0.1:1"]}
    GET /v2/auth/enable
    GET /v2/auth/users
    GET /v2/auth/users/reader
    DELETE /v2/auth/users/none
    GET /v2/auth/roles
    GET /v2/auth/roles/read
    PUT /v2/auth/roles/read {"role":"read","revoke":{"kv":{"read":["/none"]}}}
    DELETE /v2/auth/roles/none
    DELETE /v2/auth/enable
"#;

/// Pages whose content depends on the server. Only the status is compared.
const PAGES: [&str; 9] = [
    "/v2/members/leader",
    "/v2/machines",
    "/v2/members",
    "/v2/stats/self",
    "/v2/stats/store",
    "/v2/stats/leader",
    "/version",
    "/health",
    "/metrics",
];

fn asked(line: &'static str) -> PairRequest {
    let mut words = line.trim().splitn(3, ' ');
    let method = words.next().expect("a method");
    let path = words.next().expect("a path");
    let mut asked = PairRequest::new(method, path);
    if let Some(body) = words.next() {
        asked.body = body.into();
        asked.headers.push(("Content-Type", "application/json"));
    }
    asked
}

fn by(asked: PairRequest, authorization: Option<&'static str>) -> PairRequest {
    match authorization {
        Some(value) => asked.header("Authorization", value),
        None => asked,
    }
}

/// Enables users and roles of the v3 API.
async fn enable_the_newer(endpoint: &str) {
    let mut client = Client::connect(endpoint).await;
    add_user(&mut client, "root").await;
    add_role(&mut client, "root").await;
    give_role(&mut client, "root", "root").await;
    do_it(&mut client, "/etcdserverpb.Auth/AuthEnable", pb::AuthEnableRequest {}).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn each_route_allows_and_refuses_the_users_that_etcd_does() {
    let pair = tokio::task::spawn_blocking(|| Pair::start(&["--bcrypt-cost=4"])).await;
    let pair = pair.expect("two servers");
    for endpoint in [&pair.etcd, &pair.subject] {
        enable_the_newer(endpoint).await;
    }
    pair.ask(&asked(r#"PUT /v2/auth/users/root {"user":"root","password":"v2"}"#));
    // etcd creates directories for it, which count in the index.
    pair.level();
    for line in [
        r#"PUT /v2/auth/users/plain {"user":"plain","password":"v2"}"#,
        r#"PUT /v2/auth/roles/read {"role":"read","permissions":{"kv":{"read":["/a/*"]}}}"#,
        r#"PUT /v2/auth/roles/write {"role":"write","permissions":{"kv":{"write":["/a/*"]}}}"#,
        r#"PUT /v2/auth/users/reader {"user":"reader","password":"v2","roles":["read"]}"#,
        r#"PUT /v2/auth/users/writer {"user":"writer","password":"v2","roles":["write"]}"#,
        "PUT /v2/keys/a/1?value=0",
        "PUT /v2/keys/z?value=0",
        "PUT /v2/auth/enable",
    ] {
        pair.ask(&asked(line));
    }
    let guests = r#"PUT /v2/auth/roles/guest {"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#;
    pair.ask(&by(asked(guests), CALLERS[5].1));
    for line in ROUTES.lines().filter(|line| !line.trim().is_empty()) {
        for (_, authorization) in CALLERS {
            pair.ask(&by(asked(line), authorization));
        }
    }
    for page in PAGES {
        for (name, authorization) in CALLERS {
            let asked = by(PairRequest::new("GET", page), authorization);
            let expected = asked.send(&pair.etcd).status;
            let found = asked.send(&pair.subject).status;
            assert_eq!(expected, found, "{page} by {name}: etcd's status, and the subject's");
        }
    }
}

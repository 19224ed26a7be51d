//! The routes of each kind of address.

use serde_json::json;
use tonic::Code;
use urd_proto::etcdserverpb as pb;

use crate::harness::grpc::put_request;
use crate::harness::{Client, Launch, Program, Server, http, only_urd, ports, subject_is_etcd};

const MONITORING: [&str; 5] =
    ["/metrics", "/health", "/livez", "/readyz?verbose", "/livez/serializable_read"];

fn status(endpoint: &str, method: &str, path: &str) -> u16 {
    let answer = http::request(endpoint, method, path);
    answer.unwrap_or_else(|error| panic!("{method} {path} at {endpoint}: {error}")).status
}

/// Starts a member with one more address in `flag`. Returns both.
fn start_with(flag: &str) -> (Server, String) {
    let endpoint = format!("127.0.0.1:{}", ports::free());
    let server =
        Launch::new(Program::Subject).argument(format!("--{flag}=http://{endpoint}")).start();
    (server, endpoint)
}

async fn put(endpoint: &str) -> Result<pb::PutResponse, tonic::Status> {
    Client::connect(endpoint).await.put(put_request("a", b"1")).await
}

#[tokio::test]
async fn metrics_urls_have_metrics_and_health_alone() {
    if only_urd("3.4 has no /livez, and closes gRPC connections without a word") {
        return;
    }
    let (server, metrics) = start_with("listen-metrics-urls");
    for path in MONITORING {
        assert_eq!(status(&metrics, "GET", path), 200, "{path}");
        assert_eq!(status(&server.endpoint(), "GET", path), 200, "{path}");
    }
    for path in ["/", "/version", "/v2/keys/", "/v2/members", "/members", "/debug/vars"] {
        assert_eq!(status(&metrics, "GET", path), 404, "{path}");
    }
    assert_eq!(status(&metrics, "PUT", "/v2/keys/a?value=1"), 404);
    let refused = put(&metrics).await.expect_err("no gRPC there");
    assert_eq!(refused.code(), Code::Unimplemented);
    assert!(refused.message().contains("--listen-client-urls"), "{refused}");
    put(&server.endpoint()).await.expect("clients are served as ever");
}

#[tokio::test]
async fn http_urls_take_http_from_the_client_urls() {
    if only_urd("3.4 has no such flag") {
        return;
    }
    let grpc = format!("127.0.0.1:{}", ports::free());
    let server = Launch::new(Program::Subject)
        .client_flag("listen-client-http-urls")
        .argument(format!("--listen-client-urls=http://{grpc}"))
        .start();
    assert_eq!(status(&server.endpoint(), "GET", "/version"), 200);
    assert_eq!(status(&server.endpoint(), "GET", "/v2/keys/"), 200);
    let refused = put(&server.endpoint()).await.expect_err("no gRPC there");
    assert_eq!(refused.code(), Code::Unimplemented);
    put(&grpc).await.expect("gRPC has an address of its own");
    let answer = http::get(&grpc, "/version").expect("an answer");
    assert_eq!(answer.status, 404);
    assert!(answer.body.contains("--listen-client-http-urls"), "{}", answer.body);
}

#[test]
fn the_peer_port_serves_version_and_members() {
    let server = Server::start_fresh(Program::Subject);
    let peer = server.peer_endpoint();
    let answer = http::get(&peer, "/members").expect("an answer");
    assert_eq!((answer.status, answer.header("content-type")), (200, Some("application/json")));
    let cluster = answer.header("x-etcd-cluster-id").expect("the cluster's id");
    assert!(u64::from_str_radix(cluster, 16).is_ok(), "{cluster}");
    let members: serde_json::Value = serde_json::from_str(&answer.body).expect("JSON");
    let id = members[0]["id"].as_u64().expect("a number");
    let expected = json!([{
        "id": id,
        "peerURLs": [format!("http://{peer}")],
        "name": "member",
        "clientURLs": [format!("http://{}", server.endpoint())],
    }]);
    assert_eq!(members, expected);
    assert!(answer.body.ends_with("]\n"), "{:?}", answer.body);
    assert_eq!(status(&peer, "GET", "/version"), 200);
    assert_eq!(status(&peer, "POST", "/members"), 405);
    for path in ["/", "/metrics", "/v2/keys/", "/members/"] {
        assert_eq!(status(&peer, "GET", path), 404, "{path}");
    }
    // Not with etcd: it has no health there.
    if !subject_is_etcd() {
        assert_eq!(status(&peer, "GET", "/health"), 200);
    }
}

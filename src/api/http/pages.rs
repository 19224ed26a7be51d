//! The pages that a member serves to everybody: version, health, metrics and `/debug/vars`.
//!
//! Paths, parameters, methods, types and bodies are those of etcd 3.7 (`etcdhttp`).

use std::io::Write;
use std::rc::Rc;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use urd_base::version::ETCD_VERSION;
use urd_rpc::responses::{JSON, method_not_allowed, not_found, with_type};

use super::command_line;
use super::health::{self, HealthChecks, HealthQuery};
use super::paths::redirect_if_unclean;
use crate::node::{HostUpkeep, LogAccess, MaintenanceAccess, StateAccess};

enum Page {
    Health,
    Version,
    Variables,
    Checks(HealthChecks),
}

impl Page {
    fn parse(path: &str) -> Option<Self> {
        match path {
            "/health" => Some(Self::Health),
            "/version" => Some(Self::Version),
            "/debug/vars" => Some(Self::Variables),
            _ => HealthChecks::parse(path).map(Self::Checks),
        }
    }
}

pub fn is_monitoring(path: &str) -> bool {
    path == "/metrics" || matches!(Page::parse(path), Some(Page::Health | Page::Checks(_)))
}

pub(super) async fn serve<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    request: &Request<Bytes>,
) -> Response<Bytes> {
    if let Some(redirected) = redirect_if_unclean(request) {
        return redirected;
    }
    let path = request.uri().path();
    if path == "/metrics" {
        // `/metrics` is served for any HTTP method, as by Prometheus' Go client.
        return metrics(node.upkeep().metrics(node.state()).into(), request.headers());
    }
    let Some(page) = Page::parse(path) else {
        return not_found();
    };
    if request.method() != Method::GET {
        return method_not_allowed("GET");
    }
    let parameters = HealthQuery(request.uri().query().unwrap_or_default());
    match page {
        Page::Health => health::health(node, &parameters).await,
        Page::Version => version(&**node),
        Page::Variables => variables(&**node),
        Page::Checks(checks) => checks.run(node, &parameters).await,
    }
}

/// A page of metrics, compressed if the `request` accepts that.
pub fn metrics(text: Vec<u8>, request: &HeaderMap) -> Response<Bytes> {
    let respond =
        |body: Vec<u8>| with_type(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", body);
    if !accepts_gzip(request) {
        return respond(text);
    }
    // The lowest level leaves twice as many bytes, and higher ones take longer than the rendering.
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(2));
    let compressed = encoder.write_all(&text).and_then(|()| encoder.finish());
    let mut response = respond(compressed.expect("invariant: writing to a Vec does not fail"));
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response
}

fn accepts_gzip(request: &HeaderMap) -> bool {
    let values = request.get_all(header::ACCEPT_ENCODING).iter().filter_map(|it| it.to_str().ok());
    values.flat_map(|it| it.split(',')).any(|item| {
        let (coding, weight) = item.split_once(';').unwrap_or((item, ""));
        let is_refused = weight
            .trim()
            .strip_prefix(['q', 'Q'])
            .and_then(|it| it.strip_prefix('='))
            .is_some_and(|it| it.parse() == Ok(0.0));
        coding.trim().eq_ignore_ascii_case("gzip") && !is_refused
    })
}

/// Answers `/version`: etcd's fields with the versions of its API, then Urd's release and its
/// cluster version.
fn version<N: StateAccess>(node: &N) -> Response<Bytes> {
    // Formatted by hand to keep etcd's field order. No field needs escaping.
    let published = node.published();
    let members = published.view.members();
    let cluster = members.etcd_version();
    let release = env!("CARGO_PKG_VERSION");
    let body = format!(
        r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{cluster}","storage":"{cluster}","urd":"{release}","urdcluster":{}}}"#,
        members.version()
    );
    with_type(StatusCode::OK, JSON, body)
}

/// `/debug/vars`: the variables of etcd, without Go's memory statistics.
fn variables<N: StateAccess>(node: &N) -> Response<Bytes> {
    let published = node.published();
    let own_id = node.state().identity.member;
    let descriptor_limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let leader = published.leader.map_or_else(|| "0".to_owned(), |leader| leader.to_string());
    let state = if published.leader == Some(own_id) { "StateLeader" } else { "StateFollower" };
    let raft = serde_json::json!({
        "id": own_id.to_string(),
        "term": published.term.0,
        "commit": published.committed.0,
        "lead": leader,
        "raftState": state,
        "applied": published.view.applied().0,
    });
    let variables = [
        ("cmdline", serde_json::json!(command_line::arguments())),
        ("file_descriptor_limit", serde_json::json!(descriptor_limit)),
        ("raft.status", raft),
    ];
    let lines = variables.map(|(name, value)| format!("\"{name}\": {value}"));
    let body = format!("{{\n{}\n}}\n", lines.join(",\n"));
    with_type(StatusCode::OK, "application/json; charset=utf-8", body)
}

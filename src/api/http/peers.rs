//! HTTP on the peer port: `/version`, `/health`, and `/members`, which scripts use.

use std::rc::Rc;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use serde::Serialize;
use urd_rpc::responses::{add_cluster, json, method_not_allowed, not_found};

use super::pages;
use super::paths::redirect;
use crate::node::{LogAccess, StateAccess, Upkeep};

/// A member in the JSON of `/members`. Names and order of the fields are etcd's.
#[derive(Serialize)]
struct Entry<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    client_urls: &'a [String],
}

pub(super) async fn serve<N: LogAccess + Upkeep>(
    node: &Rc<N>,
    request: &Request<Bytes>,
) -> Response<Bytes> {
    super::etcd_peers::record(request);
    match request.uri().path() {
        "/members" if request.method() != Method::GET => method_not_allowed("GET"),
        "/members" => members(&**node),
        "/version" | "/health" => pages::serve(node, request).await,
        _ => redirect(request).unwrap_or_else(not_found),
    }
}

fn members(node: &impl StateAccess) -> Response<Bytes> {
    let published = node.published();
    let entries = published.view.members().iter().map(|member| Entry {
        id: member.id,
        peer_urls: &member.peer_ur_ls,
        is_learner: member.is_learner,
        name: &member.name,
        client_urls: &member.client_ur_ls,
    });
    let entries: Vec<_> = entries.collect();
    let body = serde_json::to_string(&entries).expect("invariant: strings and numbers are JSON");
    let mut response = json(StatusCode::OK, body + "\n");
    add_cluster(node.state().identity.cluster, &mut response);
    response
}

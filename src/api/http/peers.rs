//! HTTP on the peer port: `/version`, `/health`, `/members` and `/raft/probing`, which scripts and
//! load balancers use.

use std::rc::Rc;

use bytes::Bytes;
use http::header::CONNECTION;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use urd_formats::etcd::buckets::EtcdMember;
use urd_rpc::responses::{add_cluster, json, method_not_allowed, not_found};

use super::pages;
use super::paths::redirect_if_unclean;
use crate::node::{LogAccess, MaintenanceAccess, StateAccess};

pub(super) async fn serve<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    request: &Request<Bytes>,
) -> Response<Bytes> {
    super::etcd_peers::warn_if_raft_stream(request);
    let mut response = match request.uri().path() {
        "/members" if request.method() != Method::GET => method_not_allowed("GET"),
        "/members" => members(&**node),
        "/version" | "/health" => pages::serve(node, request).await,
        "/raft/probing" => json(StatusCode::OK, "{\"OK\":true}\n".to_owned()),
        _ => redirect_if_unclean(request).unwrap_or_else(not_found),
    };
    // A member's upgrade is recognized only as the first request of a connection. So a proxy must
    // not reuse this one.
    if request.version() == Version::HTTP_11 {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

fn members(node: &impl StateAccess) -> Response<Bytes> {
    let published = node.published();
    let entries: Vec<EtcdMember> = published.view.members().iter().map(EtcdMember::from).collect();
    let body = serde_json::to_string(&entries).expect("invariant: strings and numbers are JSON");
    let mut response = json(StatusCode::OK, body + "\n");
    add_cluster(node.state().identity.cluster, &mut response);
    response
}

//! Requests of v2 that are refused at any state, with etcd's error codes.

use std::rc::Rc;

use fastrand::Rng;
use http::Method;
use serde_json::Value;
use urd_api::shard::Shard;
use urd_rpc::Body;

use super::{request, serve_as_root};
use crate::host::SteppedHost;

/// The errors that any request may get: a missing permission, and an unavailable cluster.
const OF_ANY_REQUEST: [u64; 2] = [110, 300];

/// Method, path, query and error code.
static REQUESTS: [(Method, &str, &str, u64); 8] = [
    (Method::PUT, "/", "value=1", 107),
    (Method::DELETE, "/", "recursive=true", 107),
    (Method::PUT, "/a", "value=1&prevValue=", 201),
    (Method::PUT, "/a", "value=1&ttl=soon", 202),
    (Method::DELETE, "/a", "prevIndex=last", 203),
    (Method::PUT, "/a", "value=1&wait=true", 209),
    (Method::PUT, "/a", "value=1&refresh=true&ttl=1", 211),
    (Method::PUT, "/a", "refresh=true", 212),
];

/// Sends an invalid request. Fails unless it is refused with its error.
pub(crate) async fn send(shard: &Rc<Shard<SteppedHost>>, rng: &mut Rng) -> Result<(), String> {
    let (method, path, query, expected) = &REQUESTS[rng.usize(..REQUESTS.len())];
    let response = serve_as_root(shard, request(method, path, query)).await;
    let Body::Whole(text) = response.body() else { panic!("only a watch responds in pieces") };
    let body: Value = serde_json::from_slice(text).unwrap_or_default();
    match body["errorCode"].as_u64() {
        Some(code) if code == *expected || OF_ANY_REQUEST.contains(&code) => Ok(()),
        _ => Err(format!("v2 had to refuse {method} {path}?{query} with {expected}: {text:?}")),
    }
}

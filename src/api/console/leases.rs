//! `/console/leases`: a page of the leases, or one lease with its first keys.
//!
//! The API returns all leases, or all keys of a lease, in one response. These responses are bounded instead. They show the
//! keys of all users, so they are for `root`.
//!
//! | query | response |
//! |---|---|
//! | none, or `from=ID` | `leases` from that id on, and the id that the `next` page begins with |
//! | `id=ID` | the first `keys` of that lease, and whether it has `more` |

use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use serde_json::{Value, json};
use urd_base::ids::LeaseId;
use urd_rpc::responses;
use urd_rpc::status::Code;
use urd_store::{Checked, View};

use crate::http::paths::query_number;
use crate::http::user::{CallerRank, rank_of};
use crate::node::{LogAccess, intact};
use crate::v3::migration;

const PAGE_LEASES: usize = 50;
/// The keys of a lease are counted up to this number.
const COUNTED_KEYS_MAX: usize = 1000;
/// Limit of the bytes of keys that the console lists for one lease.
const LISTED_BYTES_MAX: usize = 32 * 1024;
/// Most bytes of a key that the console shows. Longer keys are truncated.
const KEY_BYTES_MAX: usize = 1024;

/// Answers `/console/leases`: a page of the leases from the id `from` on, or the first keys of the lease `id`. Only root may ask,
/// since the keys belong to all users.
pub(super) async fn serve<N: LogAccess>(node: &Rc<N>, request: &Request<Bytes>) -> Response<Bytes> {
    // The lease pages list keys, which plain HTTP must not expose while the JSON gateway is disabled. So respond with 404.
    if !node.state().limits.gateway {
        return responses::not_found();
    }
    if let Some(reason) = migration::why_incomplete(&**node) {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, Code::FailedPrecondition, reason);
    }
    match rank_of(node, request).await {
        CallerRank::Root => {}
        CallerRank::User => {
            return refuse(StatusCode::FORBIDDEN, Code::PermissionDenied, "permission denied");
        }
        CallerRank::Nobody => {
            return refuse(StatusCode::UNAUTHORIZED, Code::Unauthenticated, "invalid auth token");
        }
    }
    let id = query_number(request.uri().query(), "id");
    let from = query_number(request.uri().query(), "from");
    let view = node.published().view.clone();
    let read = move || match id {
        Some(id) => keys(&view, LeaseId(id)).map(|keys| keys.to_string()),
        None => page(&view, LeaseId(from.unwrap_or(i64::MIN))).map(|page| page.to_string()),
    };
    match intact(&**node, node.compute(read).await) {
        Ok(text) => responses::json(StatusCode::OK, text),
        Err(_) => refuse(StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable, "a file is damaged"),
    }
}

/// An error response with the same JSON fields as the gRPC gateway's errors.
fn refuse(status: StatusCode, code: Code, message: &str) -> Response<Bytes> {
    responses::json(status, json!({"code": code as u8, "message": message}).to_string())
}

/// One page of leases as JSON. Ids and TTLs are strings, as in the gateway: JavaScript's numbers have 53 bits.
fn page(view: &View, from: LeaseId) -> Checked<Value> {
    let mut leases = Vec::new();
    let mut listed = Vec::new();
    let next = view.for_each_lease(from, PAGE_LEASES, |id, lease| listed.push((id, lease)))?;
    for (id, lease) in listed {
        let mut first = None;
        view.for_each_attached(id, &[], 1, |bytes| first = Some(key(bytes)))?;
        let count = view.count_attached(id, COUNTED_KEYS_MAX + 1)?;
        leases.push(json!({
            "id": id.0.to_string(),
            "granted_ttl": lease.ttl.to_string(),
            "count": count.min(COUNTED_KEYS_MAX),
            "more": count > COUNTED_KEYS_MAX,
            "first": first,
        }));
    }
    Ok(json!({"leases": leases, "next": next.map(|id| id.0.to_string())}))
}

fn keys(view: &View, id: LeaseId) -> Checked<Value> {
    let mut keys = Vec::new();
    let next = view.for_each_attached(id, &[], LISTED_BYTES_MAX, |bytes| keys.push(key(bytes)))?;
    Ok(json!({"keys": keys, "more": next.is_some()}))
}

fn key(bytes: &[u8]) -> Value {
    let shown = bytes.get(..KEY_BYTES_MAX).unwrap_or(bytes);
    json!({"key": BASE64.encode(shown), "cut": shown.len() < bytes.len()})
}

//! `/console/leases`: a page of the leases, or one lease with its first keys.
//!
//! The API returns all leases, or all keys of a lease, in one response. These responses are bounded
//! instead. They show the keys of all users, so they are for `root`.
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

use urd_api::http::paths::query_number;
use urd_api::http::user::{CallerRank, caller_rank};
use urd_api::node::{LogAccess, fail_if_damaged};
use urd_api::v3::migration;

const PAGE_LEASES: usize = 50;
/// The keys of a lease are counted up to this number.
const COUNTED_KEYS_MAX: usize = 1000;
const LISTED_BYTES_MAX: usize = 32 * 1024;
const KEY_BYTES_MAX: usize = 1024;

pub(super) async fn serve<N: LogAccess>(node: &Rc<N>, request: &Request<Bytes>) -> Response<Bytes> {
    // Plain HTTP must not expose keys while the JSON gateway is disabled.
    if !node.state().limits.gateway {
        return responses::not_found();
    }
    if let Some(reason) = migration::why_incomplete(&**node) {
        return error_response(StatusCode::SERVICE_UNAVAILABLE, Code::FailedPrecondition, reason);
    }
    match caller_rank(node, request).await {
        CallerRank::Root => {}
        CallerRank::User => {
            return error_response(
                StatusCode::FORBIDDEN,
                Code::PermissionDenied,
                "permission denied",
            );
        }
        CallerRank::Nobody => {
            return error_response(
                StatusCode::UNAUTHORIZED,
                Code::Unauthenticated,
                "invalid auth token",
            );
        }
    }
    let id = query_number(request.uri().query(), "id");
    let from = query_number(request.uri().query(), "from");
    let view = node.published().view.clone();
    let read = move || match id {
        Some(id) => lease_keys_json(&view, LeaseId(id)).map(|json| json.to_string()),
        None => {
            lease_page_json(&view, LeaseId(from.unwrap_or(i64::MIN))).map(|json| json.to_string())
        }
    };
    match fail_if_damaged(&**node, node.compute(read).await) {
        Ok(text) => responses::json(StatusCode::OK, text),
        Err(_) => {
            error_response(StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable, "a file is damaged")
        }
    }
}

/// An error response with the same JSON fields as the gRPC gateway's errors.
fn error_response(status: StatusCode, code: Code, message: &str) -> Response<Bytes> {
    responses::json(status, json!({"code": code as u8, "message": message}).to_string())
}

/// One page of leases as JSON. Ids and TTLs are strings, as in the gateway: JavaScript's numbers
/// have 53 bits.
fn lease_page_json(view: &View, from: LeaseId) -> Checked<Value> {
    let mut leases = Vec::new();
    let mut listed = Vec::new();
    let next_id = view.for_each_lease(from, PAGE_LEASES, |id, lease| listed.push((id, lease)))?;
    for (id, lease) in listed {
        let mut first_key = None;
        // A limit of one byte lists only the lease's first key.
        view.for_each_attached(id, &[], 1, |bytes| first_key = Some(key_json(bytes)))?;
        let key_count = view.count_attached(id, COUNTED_KEYS_MAX + 1)?;
        leases.push(json!({
            "id": id.0.to_string(),
            "granted_ttl": lease.ttl.to_string(),
            "count": key_count.min(COUNTED_KEYS_MAX),
            "more": key_count > COUNTED_KEYS_MAX,
            "first": first_key,
        }));
    }
    Ok(json!({"leases": leases, "next": next_id.map(|id| id.0.to_string())}))
}

fn lease_keys_json(view: &View, id: LeaseId) -> Checked<Value> {
    let mut keys = Vec::new();
    let next_key =
        view.for_each_attached(id, &[], LISTED_BYTES_MAX, |bytes| keys.push(key_json(bytes)))?;
    Ok(json!({"keys": keys, "more": next_key.is_some()}))
}

fn key_json(bytes: &[u8]) -> Value {
    let shown = bytes.get(..KEY_BYTES_MAX).unwrap_or(bytes);
    json!({"key": BASE64.encode(shown), "cut": shown.len() < bytes.len()})
}

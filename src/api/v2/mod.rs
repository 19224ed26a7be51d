//! etcd's v2 API over plain HTTP, as etcd 3.4 serves it with `--enable-v2`.
//!
//! - `form` and `parameters` read requests, with Go's and etcd's error texts.
//! - `keys` is `/v2/keys`. `watch` and [`hub`] are for requests that wait for events. `members` and
//!   `stats` are the rest.
//! - `auth` has users, roles and permissions. `guard` asks for a user of v3 instead, if only v3 has
//!   authentication.
//! - `json` writes the same bytes as etcd.
//!
//! Reads are served from this member's newest state; with `quorum=true` they are linearizable.
//! Writes go through the log. Chunked responses need HTTP/1.1.

mod auth;
mod form;
mod guard;
pub mod hub;
mod json;
mod keys;
mod members;
mod parameters;
mod refusal;
mod stats;
mod watch;

use std::rc::Rc;

pub use auth::access::ProvenUser;
pub(super) use auth::access::is_root;
use bytes::Bytes;
pub use guard::is_open_to_guests;
use http::{Request, Response, StatusCode};
pub use hub::V2Tally;
use urd_base::url;
use urd_rpc::body::Body;
use urd_rpc::call::ClientInfo;
use urd_rpc::responses;
pub use watch::deliver_events;

use self::guard::EndpointGroup;
use self::refusal::V2Refusal;
use super::http::paths::{below, normalize, redirect_to};
use super::node::ApiNode;

/// Whether a path is `/v2` or below it.
#[must_use]
pub fn is_v2_path(path: &str) -> bool {
    below(path, "/v2").is_some()
}

pub async fn serve<N: ApiNode>(
    node: &Rc<N>,
    client: &Rc<ClientInfo>,
    request: &Request<Bytes>,
) -> Response<Body> {
    let Some(path) = unescape(request.uri().path()) else {
        let response =
            responses::with_type(StatusCode::BAD_REQUEST, responses::TEXT, "400 Bad Request");
        return response.map(Body::Whole);
    };
    let clean_path = normalize(&path);
    if clean_path != path {
        return redirect_to(request, &clean_path, StatusCode::MOVED_PERMANENTLY).map(Body::Whole);
    }
    drop(clean_path);
    if let Some(key) = below(&path, "/v2/keys") {
        let admitted = guard::admit(node, client, request, EndpointGroup::Keys).await;
        return keys::serve(node, client, request, key, admitted).await;
    }
    let auth_path = below(&path, "/v2/auth");
    let endpoint_group = match auth_path {
        Some(_) => EndpointGroup::Auth,
        None => EndpointGroup::Other,
    };
    let admission = match guard::admit(node, client, request, endpoint_group).await {
        Ok(admission) => admission,
        Err(denied) => return V2Refusal::from(denied).into_response().map(Body::Whole),
    };
    let response = if let Some(rest) = below(&path, "/v2/members") {
        members::serve(node, client, request, rest, &admission).await
    } else if let Some(rest) = auth_path {
        auth::serve(node, client, request, rest).await
    } else {
        match path.as_str() {
            "/v2/machines" => members::machines(&**node, request.method()),
            "/v2/stats/self" | "/v2/stats/store" | "/v2/stats/leader"
                if request.method() != http::Method::GET =>
            {
                responses::method_not_allowed("GET")
            }
            "/v2/stats/self" => stats::self_stats(&**node),
            "/v2/stats/store" => stats::store_stats(&**node),
            "/v2/stats/leader" => stats::leader_stats(&**node),
            _ => responses::not_found(),
        }
    };
    response.map(Body::Whole)
}

/// Replaces `%XX` by its byte, and each byte that is not UTF-8 by a replacement character. `None`
/// if an escape is invalid.
fn unescape(path: &str) -> Option<String> {
    if !path.contains('%') {
        return Some(path.to_owned());
    }
    // In a path, unlike in a query, a plus sign stays a plus sign.
    let bytes = url::unescape(path.as_bytes(), b'+').ok()?;
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unescapes_paths() {
        assert_eq!(unescape("/a%20b%2Fc%e2%82%ac"), Some("/a b/c€".to_owned()));
        assert_eq!(unescape("/%ff"), Some("/\u{fffd}".to_owned()));
        assert_eq!(unescape("/%f"), None);
        assert_eq!(unescape("/%zz"), None);
    }

    #[test]
    fn knows_its_paths() {
        assert!(is_v2_path("/v2") && is_v2_path("/v2/") && is_v2_path("/v2/keys"));
        assert!(!is_v2_path("/v2x") && !is_v2_path("/v3/keys") && !is_v2_path("/"));
    }
}

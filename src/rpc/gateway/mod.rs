//! etcd's JSON gateway: the v3 API for clients that speak HTTP and JSON.
//!
//! Like gRPC over HTTP/2, it is a codec: it turns an HTTP request into a [`Call`], and the response
//! into JSON.
//!
//! - `routes` has the path, the method and the response of each route.
//! - `json` converts whole messages. `reader` and `scalars` read the JSON of requests.
//! - `requests` cuts the body of a stream's request into its messages.
//! - `exchange` is between a service, which writes the response, and the HTTP response. `large`
//!   converts large responses while they are sent.
//! - `errors` has the HTTP status and the body for each gRPC status.
//!
//! Paths, forms and headers are those of etcd 3.7.1. `/v3beta/` and `/v3alpha/`, which etcd's older
//! versions serve, mean `/v3/`. If a message of a stream is invalid, etcd ends the stream silently.
//! This gateway sends the error.

mod connection;
mod errors;
mod exchange;
mod json;
mod large;
mod reader;
mod requests;
mod routes;
mod scalars;

use std::rc::Rc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method as HttpMethod, Request, Response, StatusCode, header};

pub use self::connection::{
    ConnectionBacklog, GatewayConnection, SingleRequestBacklog, body_bytes_max,
};
pub use self::errors::{error_line, refusal, refuse};
use self::exchange::{ClientEnd, Exchange};
use self::requests::JsonRequests;
use self::routes::GatewayRoute;
use super::body::Body;
use super::call::{Call, ClientInfo, Credentials};
use super::responses::plain;
use super::status::{Code, Status};
use super::trace_parent::TraceParent;
use crate::Method;
use crate::Redacted;

const PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

/// The settings of the JSON gateway, which the service provides.
pub struct GatewaySettings {
    /// Whether authentication is enabled for the v3 API.
    pub is_auth_enabled: bool,
}

/// Whether a request is for the JSON gateway. `OPTIONS` requests are not: the handler of plain HTTP
/// answers them.
#[must_use]
pub fn is_gateway_request(method: &HttpMethod, path: &str) -> bool {
    strip_version_prefix(path).is_some() && method != HttpMethod::OPTIONS
}

/// The gRPC method that the gateway calls for `path`.
#[must_use]
pub fn method_at(path: &str) -> Option<Method> {
    find_route(path).map(|route| route.method)
}

/// Whether the body at `path` is a stream of requests, which may go on while the gateway answers.
#[must_use]
pub fn streams_requests(path: &str) -> bool {
    find_route(path).is_some_and(|route| route.method.streams_requests())
}

/// Whether the call at `path` must end when its client may have gone: it can wait for ever for what
/// other clients do, or its late write could undo the client's next call.
#[must_use]
pub fn route_ends_with_input(path: &str) -> bool {
    find_route(path).is_some_and(|route| {
        matches!(route.method, Method::Watch | Method::Lock | Method::Campaign | Method::Observe)
            || matches!(route.method, Method::Unlock | Method::Proclaim | Method::Resign)
    })
}

/// Whether the route's call compares or hashes a password.
pub fn route_checks_password(path: &str) -> bool {
    use Method::{AuthUserAdd, AuthUserChangePassword, Authenticate};
    // Most requests need no look-up of their route.
    path.contains("/auth/")
        && find_route(path).is_some_and(|route| {
            matches!(route.method, Authenticate | AuthUserAdd | AuthUserChangePassword)
        })
}

/// The path after `/v3/` or an older prefix. `None` without one, or if `path` has `//` or `/.`:
/// unclean paths are redirected.
fn strip_version_prefix(path: &str) -> Option<&str> {
    let relative = PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))?;
    let is_clean = !path.contains("//") && !path.contains("/.");
    is_clean.then_some(relative)
}

fn find_route(path: &str) -> Option<&'static GatewayRoute> {
    routes::find(strip_version_prefix(path)?)
}

/// Answers a request to the JSON gateway. `start_call` passes the resulting gRPC call to the
/// service. The caller adds the CORS headers. Dropping the future, or the body that it returns,
/// cancels the call.
pub async fn serve(
    settings: &GatewaySettings,
    connection: &GatewayConnection,
    request: Request<Body>,
    start_call: impl FnOnce(Call),
) -> Response<Body> {
    let (parts, body) = request.into_parts();
    // The gateway authenticates no user by certificate, so it refuses a client whose certificate
    // names one.
    if settings.is_auth_enabled && connection.client.common_name.is_some() {
        return refuse_common_name();
    }
    match begin_call(&parts, body, connection) {
        Ok((call, client_end)) => {
            start_call(call);
            client_end.into_response().await
        }
        Err(status) => refuse(&status),
    }
}

/// Turns an HTTP request with JSON into a gRPC call, and a handle from which its response is read.
fn begin_call(
    parts: &http::request::Parts,
    body: Body,
    connection: &GatewayConnection,
) -> Result<(Call, ClientEnd), Status> {
    let client = &connection.client;
    let message_bytes_max = connection.message_bytes_max;
    let route = find_route(parts.uri.path()).ok_or(Status::new(Code::NotFound, "Not Found"))?;
    if parts.method != HttpMethod::POST {
        return Err(Status::new(Code::Unimplemented, "Method Not Allowed"));
    }
    let (message, requests) = match body {
        body if route.method.streams_requests() => {
            (Bytes::new(), Some(JsonRequests::new(route.method, body, connection)))
        }
        Body::Whole(body) => (json::read_request(route.method, &body, message_bytes_max)?, None),
        Body::Pieces(_) => {
            return Err(Status::new(Code::Internal, "the request body has not been read"));
        }
    };
    let (reply, client_end) = Exchange::begin(route, requests, connection);
    let mut credentials = credentials(&parts.headers, client);
    if route.method == Method::MemberList
        && let Some(authority) = (parts.uri.authority().map(|it| it.as_str()))
            .or_else(|| parts.headers.get(header::HOST)?.to_str().ok())
    {
        credentials.client = credentials.client.with_authority(authority.into());
    }
    let call = Call {
        method: route.method,
        needs_leader: grpc_metadata(&parts.headers, "hasleader")
            .is_some_and(|value| value.as_bytes() == b"true"),
        credentials,
        parent: grpc_metadata(&parts.headers, "traceparent")
            .and_then(|value| TraceParent::parse(value.as_bytes())),
        message,
        reply: Box::new(reply),
    };
    Ok((call, client_end))
}

/// The value of the gRPC metadata `name`, which HTTP clients send as the header
/// `grpc-metadata-NAME`.
fn grpc_metadata<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    let has_name = |field: &str| field.strip_prefix("grpc-metadata-") == Some(name);
    let (_, value) = headers.iter().find(|(field, _)| has_name(field.as_str()))?;
    Some(value)
}

/// The credentials of a gateway request: only the auth token in its headers. The client's
/// certificate authenticates no user, as in etcd, whose gateway forwards requests over a separate
/// gRPC connection.
fn credentials(headers: &HeaderMap, client: &Rc<ClientInfo>) -> Credentials {
    let token = grpc_metadata(headers, "token")
        .or_else(|| headers.get(header::AUTHORIZATION))
        .or_else(|| grpc_metadata(headers, "authorization"));
    let token = token.map(|token| Redacted(Bytes::copy_from_slice(token.as_bytes())));
    Credentials { token, client: client.without_common_name() }
}

fn refuse_common_name() -> Response<Body> {
    let text = "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
    plain(StatusCode::BAD_REQUEST, text).map(Body::Whole)
}

#[cfg(test)]
mod tests;

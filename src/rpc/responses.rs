//! Plain HTTP responses.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use urd_base::ids::ClusterId;

pub const JSON: &str = "application/json";
pub const TEXT: &str = "text/plain; charset=utf-8";

pub fn with_type(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response<Bytes> {
    let mut response = with_status(status);
    *response.body_mut() = body.into();
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// A response without a body.
pub fn with_status(status: StatusCode) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status;
    response
}

pub fn json(status: StatusCode, body: String) -> Response<Bytes> {
    with_type(status, JSON, body)
}

pub fn plain(status: StatusCode, body: impl Into<Bytes>) -> Response<Bytes> {
    with_type(status, TEXT, body)
}

/// A plain-text response with `nosniff`, so that browsers do not guess another content type.
pub fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = plain(status, body);
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

pub fn not_found() -> Response<Bytes> {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

pub fn method_not_allowed(allowed: &'static str) -> Response<Bytes> {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}

/// Adds the header `x-etcd-cluster-id` to a response.
pub fn add_cluster<B>(cluster: ClusterId, response: &mut Response<B>) {
    let cluster = HeaderValue::from_str(&cluster.to_string());
    let cluster = cluster.expect("invariant: hexadecimal digits are valid in a header");
    response.headers_mut().insert("x-etcd-cluster-id", cluster);
}

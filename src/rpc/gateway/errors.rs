//! gRPC statuses as HTTP responses.
//!
//! The HTTP status is as in etcd 3.7. The body has the fields of all versions, so that clients of
//! any version find theirs: etcd 3.6 and later write `code` and `message`. Older versions repeat
//! the message as `error`, and in a stream they write `grpc_code`, `http_code` and `http_status`.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use serde::Serialize;

use crate::body::Body;
use crate::responses::{JSON, with_type};
use crate::status::{Code, Status};

/// The JSON body of a failed unary call.
#[derive(Serialize)]
struct Refusal<'a> {
    error: &'a str,
    message: &'a str,
    code: u32,
}

/// The JSON object on the last line of a streaming response that has failed.
#[derive(Serialize)]
struct LastLine<'a> {
    error: StreamError<'a>,
}

#[derive(Serialize)]
struct StreamError<'a> {
    grpc_code: u32,
    http_code: u16,
    message: &'a str,
    http_status: &'a str,
    code: u32,
}

/// The response of a call that failed.
#[must_use]
pub fn refuse(status: &Status) -> Response<Body> {
    refusal(status).map(Body::Whole)
}

/// The HTTP response for a failed unary gRPC call, with `status` as its JSON body.
#[must_use]
pub fn refusal(status: &Status) -> Response<Bytes> {
    let error =
        Refusal { error: &status.message, message: &status.message, code: status.code as u32 };
    error_response(status, to_json(&error))
}

/// The response of a stream that failed before its first message.
pub(super) fn refuse_stream(status: &Status) -> Response<Body> {
    error_response(status, error_line(status)).map(Body::Whole)
}

/// Encodes an error `status` as the last JSON line of a streaming response.
#[must_use]
pub fn error_line(status: &Status) -> Bytes {
    let http = http_status(status.code);
    let error = StreamError {
        grpc_code: status.code as u32,
        http_code: http.as_u16(),
        message: &status.message,
        http_status: http.canonical_reason().unwrap_or_default(),
        code: status.code as u32,
    };
    let mut line = Vec::from(to_json(&LastLine { error }));
    line.push(b'\n');
    line.into()
}

fn to_json(error: &impl Serialize) -> Bytes {
    serde_json::to_vec(error).expect("invariant: numbers and texts can be written").into()
}

/// The HTTP response for an error `status`. A 401 has the error's text in `WWW-Authenticate`, a
/// header that HTTP requires.
fn error_response(status: &Status, body: Bytes) -> Response<Bytes> {
    let mut response = with_type(http_status(status.code), JSON, body);
    if status.code == Code::Unauthenticated
        && let Ok(challenge) = HeaderValue::from_str(&status.message)
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // 499 is the customary, though unregistered, status for "Client Closed Request".
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

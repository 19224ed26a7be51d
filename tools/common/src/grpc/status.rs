//! Errors of calls, from the header blocks of responses.

use std::fmt;

use percent_encoding::percent_decode;
use urd_base::error::{Error, Rejected, Unavailable};
use urd_base::go::CODE_NAMES;
use urd_client::call::needs_login;
use urd_proto::http2::frame::ErrorCode;
use urd_proto::http2::hpack::HeaderFields;

/// Why a call failed. Equal errors have equal texts, so that they can be counted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The server responded with this status.
    #[error("rpc error: code = {code} desc = {message}")]
    Status { code: Code, message: String },
    #[error("HTTP status {0} instead of a gRPC response")]
    Http(String),
    #[error("stream reset by the server: {0}")]
    Reset(ErrorCode),
    /// The server has not processed the call. Repeating it is safe.
    #[error("not processed by the server (connection going away, or stream refused)")]
    Unprocessed,
    /// The connection ended before the call did.
    #[error("{0}")]
    Lost(String),
    /// The call was still waiting for a connection when the channel stopped failing over.
    #[error("not sent: no further connection is made")]
    FailoverEnded,
    /// The client dropped the connection, because the server violated HTTP/2.
    #[error("{0}")]
    Protocol(String),
    #[error("malformed response: {0}")]
    Malformed(&'static str),
    /// An informational (1xx) header block. The connection skips it and waits for the final
    /// headers.
    #[error("informational response")]
    Interim,
}

/// Maximum number of retries of a call that no server has processed, or whose auth token was
/// refused. One is not enough: each change of the cluster's users can invalidate a new token before
/// it is used.
pub const RETRIES_MAX: u8 = 10;

impl CallError {
    /// Whether the request may be accepted with a new token.
    pub fn needs_login(&self) -> bool {
        matches!(self, CallError::Status { message, .. } if needs_login(message, true))
    }
}

/// A gRPC status code.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Code(pub u32);

impl fmt::Display for Code {
    /// Prints the code's name as Go's gRPC does, such as `NotFound`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match CODE_NAMES.get(self.0 as usize) {
            Some(name) => f.write_str(name),
            None => write!(f, "Code({})", self.0),
        }
    }
}

impl fmt::Debug for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Whether a write may have been applied although the server responded with this error. After any
/// other error the write was not applied and never will be, so it may be repeated.
pub fn leaves_outcome_open(code: Code, message: &str) -> bool {
    // With these codes, even an unknown text means that the request is invalid or impossible:
    // InvalidArgument, NotFound, AlreadyExists, ResourceExhausted, FailedPrecondition, OutOfRange
    // and Unimplemented.
    const REFUSAL_CODES: [u32; 7] = [3, 5, 6, 8, 9, 11, 12];
    match Error::from_text(message) {
        // A migration can also end a call that has already written, such as a waiting `Lock`.
        Some(
            Error::Unavailable(Unavailable::Incomplete) | Error::Rejected(Rejected::Migrating),
        ) => true,
        Some(Error::Unavailable(reason)) => reason.leaves_outcome_open(),
        Some(Error::Rejected(_)) => false,
        None => !REFUSAL_CODES.contains(&code.0),
    }
}

/// Checks the headers or the trailers of a gRPC response. Fails if they are malformed or have a
/// status other than OK. `ends_response`: the block is the last one. `has_headers`: the response's
/// headers came before.
pub(super) fn check_block(
    fields: &HeaderFields,
    ends_response: bool,
    has_headers: bool,
) -> Result<(), CallError> {
    let field_value = |wanted: &str| {
        fields.iter().find(|(name, _)| *name == wanted.as_bytes()).map(|(_, value)| value)
    };
    if !has_headers {
        let http_status =
            field_value(":status").ok_or(CallError::Malformed("it has no HTTP status"))?;
        if http_status.starts_with(b"1") && !ends_response {
            return Err(CallError::Interim);
        }
        if http_status != b"200" {
            return Err(CallError::Http(String::from_utf8_lossy(http_status).into_owned()));
        }
        let content_type = field_value("content-type").unwrap_or_default();
        if !content_type.starts_with(b"application/grpc") {
            return Err(CallError::Malformed("its content type is not gRPC's"));
        }
    }
    if !ends_response {
        return if has_headers { Err(CallError::Malformed("headers within it")) } else { Ok(()) };
    }
    let grpc_status = field_value("grpc-status").ok_or(CallError::Malformed("it has no status"))?;
    if grpc_status == b"0" {
        return Ok(());
    }
    let code = std::str::from_utf8(grpc_status).ok().and_then(|digits| digits.parse().ok());
    let code = Code(code.ok_or(CallError::Malformed("its status is not a number"))?);
    let encoded = field_value("grpc-message").unwrap_or_default();
    let message = percent_decode(encoded).decode_utf8_lossy().into_owned();
    Err(CallError::Status { code, message })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_proves_that_a_write_was_not_applied() {
        let of = |code, message| leaves_outcome_open(Code(code), message);
        assert!(of(14, "error reading from server: EOF"));
        assert!(of(4, "context deadline exceeded"));
        assert!(of(13, "no answer"));
        assert!(!of(12, "unknown service"));
        assert!(of(2, "etcdserver: request timed out, possibly due to connection lost"));
        assert!(of(2, "etcdserver: request cancelled"));
        assert!(!of(14, "etcdserver: no leader"));
        assert!(!of(2, "etcdserver: permission denied"));
        assert!(!of(3, "etcdserver: request is too large"));
    }
}

//! Distinguishes HTTP/2 from HTTP/1.1 by the first bytes of a connection.
//!
//! HTTP/2 begins with a fixed preface, which is no valid HTTP/1.1 request. Everything else goes to
//! the HTTP/1.1 parser.

use urd_proto::http2::frame::PREFACE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
}

/// The protocol that a connection's first bytes show. `None`: more bytes are needed.
pub(super) fn sniff(bytes: &[u8]) -> Option<Protocol> {
    if bytes.starts_with(PREFACE) {
        Some(Protocol::Http2)
    } else if PREFACE.starts_with(bytes) {
        None
    } else {
        Some(Protocol::Http1)
    }
}

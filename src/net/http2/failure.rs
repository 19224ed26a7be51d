//! Errors of a client that end its connection.

use urd_proto::http2::frame::ErrorCode;

use super::guard::Flood;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Http2Failure {
    Protocol(ErrorCode, &'static str),
    Flood(Flood),
}

impl From<Flood> for Http2Failure {
    fn from(flood: Flood) -> Self {
        Self::Flood(flood)
    }
}

pub(super) fn protocol_error(reason: &'static str) -> Http2Failure {
    Http2Failure::Protocol(ErrorCode::PROTOCOL_ERROR, reason)
}

pub(super) fn frame_size_error() -> Http2Failure {
    Http2Failure::Protocol(ErrorCode::FRAME_SIZE_ERROR, "invalid frame size")
}

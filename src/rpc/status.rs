//! The status with which a call ends. Clients compare the texts, so they are those of etcd 3.7.
//! [`urd_base::status`] has the table for request errors.

use std::borrow::Cow;

use urd_base::error::{Error, Rejected, Unavailable};
pub use urd_base::status::Code;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
}

impl Status {
    pub const OK: Self = Self { code: Code::Ok, message: Cow::Borrowed("") };

    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into() }
    }
}

/// The error of a call whose client has gone, or whose deadline has passed.
pub const CANCELLED: Status = fixed(Code::Cancelled, "context canceled");
/// The error of a call whose deadline has passed.
pub const DEADLINE_EXCEEDED: Status = fixed(Code::DeadlineExceeded, "context deadline exceeded");
/// The error of a call that the service has dropped without a response.
pub const DROPPED: Status = fixed(Code::Internal, "the server dropped the call");
/// A request over `--max-request-bytes`.
pub const REQUEST_TOO_LARGE: Status =
    fixed(Code::InvalidArgument, "etcdserver: request is too large");

/// The target of a downgrade cannot be parsed as a version.
pub const DOWNGRADE_VERSION_FORMAT: Status =
    fixed(Code::InvalidArgument, "etcdserver: wrong downgrade target version format");
/// The target of a downgrade is not the minor version before the cluster's.
pub const DOWNGRADE_TARGET: Status =
    fixed(Code::InvalidArgument, "etcdserver: invalid downgrade target version");

/// The error for a received message that exceeds `bytes_max`, with the text of Go's gRPC.
pub fn too_large(bytes: impl std::fmt::Display, bytes_max: usize) -> Status {
    let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
    Status::new(Code::ResourceExhausted, text)
}

/// A status with a constant message.
pub const fn fixed(code: Code, message: &'static str) -> Status {
    Status { code, message: Cow::Borrowed(message) }
}

/// Converts the error of a call that this process has made as a gRPC client.
impl From<tonic::Status> for Status {
    fn from(status: tonic::Status) -> Self {
        let code = match status.code() {
            tonic::Code::Cancelled => Code::Cancelled,
            tonic::Code::InvalidArgument => Code::InvalidArgument,
            tonic::Code::DeadlineExceeded => Code::DeadlineExceeded,
            tonic::Code::NotFound => Code::NotFound,
            tonic::Code::PermissionDenied => Code::PermissionDenied,
            tonic::Code::ResourceExhausted => Code::ResourceExhausted,
            tonic::Code::FailedPrecondition => Code::FailedPrecondition,
            tonic::Code::OutOfRange => Code::OutOfRange,
            tonic::Code::Unimplemented => Code::Unimplemented,
            tonic::Code::Internal => Code::Internal,
            tonic::Code::Unavailable => Code::Unavailable,
            tonic::Code::DataLoss => Code::DataLoss,
            tonic::Code::Unauthenticated => Code::Unauthenticated,
            _ => Code::Unknown,
        };
        Self::new(code, status.message().to_owned())
    }
}

impl From<Rejected> for Status {
    fn from(error: Rejected) -> Self {
        fixed(error.code(), error.text())
    }
}

impl From<Unavailable> for Status {
    fn from(error: Unavailable) -> Self {
        fixed(error.code(), error.text())
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        match error {
            Error::Rejected(rejected) => rejected.into(),
            Error::Unavailable(unavailable) => unavailable.into(),
        }
    }
}

//! The gRPC code and the text of each error. Clients compare the texts, so they are those of
//! `rpctypes` in etcd 3.7.

use std::borrow::Cow;

use urd_base::error::{Error, Rejected, Unavailable};

/// gRPC's status codes, with their numbers on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    Ok = 0,
    /// The client has gone.
    Cancelled = 1,
    Unknown = 2,
    /// The request is invalid, whatever state the cluster is in.
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    /// The request is well-formed, but the cluster's current state does not allow it.
    FailedPrecondition = 9,
    /// An argument is outside of the valid range, for example a compacted revision.
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    /// The client may retry, perhaps at another member.
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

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

/// A request for a token while authentication is disabled.
pub const AUTH_NOT_ENABLED: Status =
    fixed(Code::FailedPrecondition, "etcdserver: authentication is not enabled");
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

#[rustfmt::skip] // One row a line keeps this a table.
impl From<Rejected> for Status {
    fn from(rejected: Rejected) -> Self {
        use Code::{
            DataLoss, FailedPrecondition, InvalidArgument, NotFound, OutOfRange, PermissionDenied, Unauthenticated,
            Unimplemented, Unknown,
        };
        match rejected {
            Rejected::EmptyKey => fixed(InvalidArgument, "etcdserver: key is not provided"),
            Rejected::ValueProvided => fixed(InvalidArgument, "etcdserver: value is provided"),
            Rejected::LeaseProvided => fixed(InvalidArgument, "etcdserver: lease is provided"),
            Rejected::KeyNotFound => fixed(InvalidArgument, "etcdserver: key not found"),
            Rejected::LeaseNotFound => fixed(NotFound, "etcdserver: requested lease not found"),
            Rejected::LeaseExists => fixed(FailedPrecondition, "etcdserver: lease already exists"),
            Rejected::LeaseTtlTooLarge => fixed(OutOfRange, "etcdserver: too large lease TTL"),
            Rejected::TooManyOps => fixed(InvalidArgument, "etcdserver: too many operations in txn request"),
            Rejected::TooManyCompared => fixed(InvalidArgument, "urd: the compares of the txn request read too many keys or values; compare fewer or smaller ranges"),
            Rejected::DuplicateKey => fixed(InvalidArgument, "etcdserver: duplicate key given in txn request"),
            Rejected::InvalidSortOption => fixed(InvalidArgument, "etcdserver: invalid sort option"),
            Rejected::StreamSortOrder => fixed(Unimplemented, "RangeStream does not support custom sort orders"),
            Rejected::StreamRevisionFilter => fixed(Unimplemented, "RangeStream does not support revision filters"),
            Rejected::NoSpace => Unavailable::NoSpace.into(),
            Rejected::Corrupt => fixed(DataLoss, "etcdserver: corrupt cluster"),
            Rejected::MemberExists => fixed(FailedPrecondition, "etcdserver: member ID already exist"),
            Rejected::PeerUrlExists => fixed(FailedPrecondition, "etcdserver: Peer URLs already exists"),
            Rejected::MemberBadUrls => fixed(InvalidArgument, "etcdserver: given member URLs are invalid"),
            Rejected::MemberNotFound => fixed(NotFound, "etcdserver: member not found"),
            Rejected::MemberNotLearner => fixed(FailedPrecondition, "etcdserver: can only promote a learner member"),
            Rejected::LastVoter => Unavailable::NotEnoughStarted.into(),
            Rejected::TooManyLearners => fixed(FailedPrecondition, "etcdserver: too many learner members in cluster"),
            Rejected::Compacted => fixed(OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
            Rejected::FutureRevision => fixed(OutOfRange, "etcdserver: mvcc: required revision is a future revision"),
            Rejected::DowngradeInProgress => fixed(FailedPrecondition, "etcdserver: cluster has a downgrade job in progress"),
            Rejected::RootUserNotFound => fixed(FailedPrecondition, "etcdserver: root user does not exist"),
            Rejected::RootRoleNotFound => fixed(FailedPrecondition, "etcdserver: root user does not have root role"),
            Rejected::UserExists => fixed(FailedPrecondition, "etcdserver: user name already exists"),
            Rejected::UserNameEmpty => fixed(InvalidArgument, "etcdserver: user name is empty"),
            Rejected::UserNotFound => fixed(FailedPrecondition, "etcdserver: user name not found"),
            Rejected::RoleExists => fixed(FailedPrecondition, "etcdserver: role name already exists"),
            Rejected::RoleNotFound => fixed(FailedPrecondition, "etcdserver: role name not found"),
            Rejected::RoleNameEmpty => fixed(InvalidArgument, "etcdserver: role name is empty"),
            Rejected::AuthFailed => fixed(InvalidArgument, "etcdserver: authentication failed, invalid user ID or password"),
            // etcd maps this error to no gRPC code, so its clients see `Unknown`.
            Rejected::NoPasswordUser => fixed(Unknown, "auth: authentication failed, password was given for no password user"),
            Rejected::PermissionNotGiven => fixed(InvalidArgument, "etcdserver: permission not given"),
            Rejected::PermissionDenied => fixed(PermissionDenied, "etcdserver: permission denied"),
            Rejected::RoleNotGranted => fixed(FailedPrecondition, "etcdserver: role is not granted to the user"),
            Rejected::PermissionNotGranted => fixed(FailedPrecondition, "etcdserver: permission is not granted to the role"),
            Rejected::AuthNotEnabled => AUTH_NOT_ENABLED,
            Rejected::InvalidAuthToken => fixed(Unauthenticated, "etcdserver: invalid auth token"),
            Rejected::InvalidAuthManagement => fixed(InvalidArgument, "etcdserver: invalid auth management"),
            Rejected::AuthOldRevision => fixed(InvalidArgument, "etcdserver: revision of auth store is old"),
            Rejected::Migrating => fixed(Code::Unavailable, "urd: the cluster is being migrated and takes no writes of its own"),
            Rejected::NotMigrating => fixed(FailedPrecondition, "urd: no migration is under way"),
            Rejected::NotEmpty => fixed(FailedPrecondition, "urd: the cluster has data of its own"),
            Rejected::MigrationMismatch => fixed(FailedPrecondition, "urd: the step of the migration does not follow what was copied"),
            Rejected::NotLeader => fixed(FailedPrecondition, "etcdserver: not leader"),
            Rejected::BadTransferee => fixed(FailedPrecondition, "etcdserver: bad leader transferee"),
        }
    }
}

impl From<Unavailable> for Status {
    fn from(unavailable: Unavailable) -> Self {
        match unavailable {
            Unavailable::NoLeader => fixed(Code::Unavailable, "etcdserver: no leader"),
            Unavailable::LeaderChanged => fixed(Code::Unavailable, "etcdserver: leader changed"),
            Unavailable::TimedOut => fixed(Code::Unavailable, "etcdserver: request timed out"),
            Unavailable::LeaderFailed => fixed(
                Code::Unavailable,
                "etcdserver: request timed out, possibly due to previous leader failure",
            ),
            Unavailable::TransferTimedOut => fixed(
                Code::Unavailable,
                "etcdserver: request timed out, leader transfer took too long",
            ),
            Unavailable::TooManyRequests => {
                fixed(Code::ResourceExhausted, "etcdserver: too many requests")
            }
            Unavailable::NoSpace => {
                fixed(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
            }
            // etcd has no error text for a full disk, because it exits then. So this text is Urd's
            // own.
            Unavailable::DiskFull => fixed(
                Code::ResourceExhausted,
                "etcdserver: no space left on the member's disk: free some space there",
            ),
            // etcd does not map this error to its intended code, so its clients see `Unknown`.
            Unavailable::NotEnoughStarted => fixed(
                Code::Unknown,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            Unavailable::Unhealthy => fixed(Code::Unavailable, "etcdserver: unhealthy cluster"),
            Unavailable::LearnerNotReady => fixed(
                Code::FailedPrecondition,
                "etcdserver: can only promote a learner member which is in sync with leader",
            ),
            Unavailable::Learner => {
                fixed(Code::FailedPrecondition, "etcdserver: rpc not supported for learner")
            }
            Unavailable::Incomplete => fixed(
                Code::Unavailable,
                "urd: this cluster has no complete copy of the etcd that it follows: see `urdctl migrate status`",
            ),
            Unavailable::Stopped => fixed(Code::Unavailable, "etcdserver: server stopped"),
        }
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

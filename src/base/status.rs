//! The gRPC code and the text of each [request error](crate::error), as in `rpctypes` of etcd 3.7.
//! The server sends from this table, and clients look texts up in it.

use crate::error::{Error, Rejected, Unavailable};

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

/// The same rows make the `match` and the list, so the compiler checks that both are complete.
macro_rules! table {
    ($errors:ident: $($error:ident => $code:ident, $text:expr;)+) => {
        impl $errors {
            const ALL: &[Self] = &[$(Self::$error,)+];

            pub const fn code(self) -> Code {
                match self {
                    $(Self::$error => Code::$code,)+
                }
            }

            /// The message of the gRPC status.
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$error => $text,)+
                }
            }
        }
    };
}

table! {
    Rejected:
    EmptyKey => InvalidArgument, "etcdserver: key is not provided";
    ValueProvided => InvalidArgument, "etcdserver: value is provided";
    LeaseProvided => InvalidArgument, "etcdserver: lease is provided";
    KeyNotFound => InvalidArgument, "etcdserver: key not found";
    LeaseNotFound => NotFound, "etcdserver: requested lease not found";
    LeaseExists => FailedPrecondition, "etcdserver: lease already exists";
    LeaseTtlTooLarge => OutOfRange, "etcdserver: too large lease TTL";
    TooManyOps => InvalidArgument, "etcdserver: too many operations in txn request";
    TooManyCompared => InvalidArgument, "urd: the compares of the txn request read too many keys or values; compare fewer or smaller ranges";
    DuplicateKey => InvalidArgument, "etcdserver: duplicate key given in txn request";
    InvalidSortOption => InvalidArgument, "etcdserver: invalid sort option";
    StreamSortOrder => Unimplemented, "RangeStream does not support custom sort orders";
    StreamRevisionFilter => Unimplemented, "RangeStream does not support revision filters";
    NoSpace => ResourceExhausted, Unavailable::NoSpace.text();
    Corrupt => DataLoss, "etcdserver: corrupt cluster";
    MemberExists => FailedPrecondition, "etcdserver: member ID already exist";
    PeerUrlExists => FailedPrecondition, "etcdserver: Peer URLs already exists";
    MemberBadUrls => InvalidArgument, "etcdserver: given member URLs are invalid";
    MemberNotFound => NotFound, "etcdserver: member not found";
    MemberNotLearner => FailedPrecondition, "etcdserver: can only promote a learner member";
    LastVoter => Unknown, Unavailable::NotEnoughStarted.text();
    TooManyLearners => FailedPrecondition, "etcdserver: too many learner members in cluster";
    Compacted => OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FutureRevision => OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    DowngradeInProgress => FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    RootUserNotFound => FailedPrecondition, "etcdserver: root user does not exist";
    RootRoleNotFound => FailedPrecondition, "etcdserver: root user does not have root role";
    UserExists => FailedPrecondition, "etcdserver: user name already exists";
    UserNameEmpty => InvalidArgument, "etcdserver: user name is empty";
    UserNotFound => FailedPrecondition, "etcdserver: user name not found";
    RoleExists => FailedPrecondition, "etcdserver: role name already exists";
    RoleNotFound => FailedPrecondition, "etcdserver: role name not found";
    RoleNameEmpty => InvalidArgument, "etcdserver: role name is empty";
    AuthFailed => InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    // etcd maps this error to no gRPC code, so its clients see `Unknown`.
    NoPasswordUser => Unknown, "auth: authentication failed, password was given for no password user";
    PermissionNotGiven => InvalidArgument, "etcdserver: permission not given";
    PermissionDenied => PermissionDenied, "etcdserver: permission denied";
    RoleNotGranted => FailedPrecondition, "etcdserver: role is not granted to the user";
    PermissionNotGranted => FailedPrecondition, "etcdserver: permission is not granted to the role";
    AuthNotEnabled => FailedPrecondition, "etcdserver: authentication is not enabled";
    InvalidAuthToken => Unauthenticated, "etcdserver: invalid auth token";
    InvalidAuthManagement => InvalidArgument, "etcdserver: invalid auth management";
    AuthOldRevision => InvalidArgument, "etcdserver: revision of auth store is old";
    Migrating => Unavailable, "urd: the cluster is being migrated and takes no writes of its own";
    NotMigrating => FailedPrecondition, "urd: no migration is under way";
    NotEmpty => FailedPrecondition, "urd: the cluster has data of its own";
    MigrationMismatch => FailedPrecondition, "urd: the step of the migration does not follow what was copied";
    NotLeader => FailedPrecondition, "etcdserver: not leader";
    BadTransferee => FailedPrecondition, "etcdserver: bad leader transferee";
}

table! {
    Unavailable:
    NoLeader => Unavailable, "etcdserver: no leader";
    LeaderChanged => Unavailable, "etcdserver: leader changed";
    TimedOut => Unavailable, "etcdserver: request timed out";
    LeaderFailed => Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    TransferTimedOut => Unavailable, "etcdserver: request timed out, leader transfer took too long";
    TooManyRequests => ResourceExhausted, "etcdserver: too many requests";
    NoSpace => ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    // etcd has no error text for a full disk, because it exits then. So this text is Urd's
    // own.
    DiskFull => ResourceExhausted, "etcdserver: no space left on the member's disk: free some space there";
    // etcd does not map this error to its intended code, so its clients see `Unknown`.
    NotEnoughStarted => Unknown, "etcdserver: re-configuration failed due to not enough started members";
    Unhealthy => Unavailable, "etcdserver: unhealthy cluster";
    LearnerNotReady => FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    Learner => FailedPrecondition, "etcdserver: rpc not supported for learner";
    Incomplete => Unavailable, "urd: this cluster has no complete copy of the etcd that it follows: see `urdctl migrate status`";
    Stopped => Unavailable, "etcdserver: server stopped";
}

impl Rejected {
    /// See [`Error::from_text`].
    pub fn from_text(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|error| error.text() == text)
    }
}

impl Unavailable {
    /// See [`Error::from_text`].
    pub fn from_text(text: &str) -> Option<Self> {
        let listed = Self::ALL.iter().copied().find(|error| error.text() == text);
        // etcd names more causes of a timeout than Urd, such as a lost connection.
        listed.or_else(|| text.starts_with(Self::TimedOut.text()).then_some(Self::TimedOut))
    }
}

impl Error {
    /// The error with this status message. `None` proves nothing about the request's outcome.
    ///
    /// The code plays no part, because it differs between versions of etcd, and the lock and
    /// election services pass errors on as `Unknown`. A text of both kinds is [`Unavailable`].
    pub fn from_text(text: &str) -> Option<Self> {
        let unavailable = Unavailable::from_text(text).map(Self::from);
        unavailable.or_else(|| Rejected::from_text(text).map(Self::from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_is_found_by_its_text() {
        for &error in Unavailable::ALL {
            assert_eq!(Error::from_text(error.text()), Some(error.into()));
        }
        for &error in Rejected::ALL {
            assert_eq!(Rejected::from_text(error.text()), Some(error));
            let expected = match error {
                Rejected::NoSpace => Unavailable::NoSpace.into(),
                Rejected::LastVoter => Unavailable::NotEnoughStarted.into(),
                _ => error.into(),
            };
            assert_eq!(Error::from_text(error.text()), Some(expected));
        }
    }

    #[test]
    fn an_unlisted_text_is_a_timeout_or_unknown() {
        for cause in
            ["possibly due to connection lost", "waiting for the applied index took too long"]
        {
            let text = format!("etcdserver: request timed out, {cause}");
            assert_eq!(Error::from_text(&text), Some(Unavailable::TimedOut.into()));
        }
        for text in ["", "no leader", "etcdserver: no leader yet", "etcdserver: request cancelled"]
        {
            assert_eq!(Error::from_text(text), None);
        }
    }
}

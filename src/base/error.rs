//! Request errors, grouped by what the caller should do.
//!
//! - [`Rejected`]: the request is invalid or conflicts with the store's state, and every member
//!   would decide the same. Correct the request.
//! - [`Unavailable`]: this member cannot serve the request now. Retry, perhaps at another member,
//!   but retry a write only if it [was not applied](Unavailable::leaves_outcome_open).
//!
//! Two kinds of failure are not request errors. A damaged log or store stops the member
//! (`urd_wal`'s errors give the file, the offset, and the expected and actual values), and a broken
//! invariant panics.
//!
//! [`status`](crate::status) maps these errors to etcd's texts and gRPC codes, and back.

use thiserror::Error;

/// Deterministic errors. They are results of applied requests, so they are the same on every
/// member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Rejected {
    #[error("key is not provided")]
    EmptyKey,
    /// `ignore_value` together with a value.
    #[error("value is provided")]
    ValueProvided,
    /// `ignore_lease` together with a lease.
    #[error("lease is provided")]
    LeaseProvided,
    /// `ignore_value` or `ignore_lease` on a key that does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// The lease was never granted, was revoked or has expired.
    #[error("requested lease not found")]
    LeaseNotFound,
    #[error("lease already exists")]
    LeaseExists,
    /// A grant with a TTL above `limits::LEASE_TTL_MAX`.
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// More operations than `--max-txn-ops`.
    #[error("too many operations in txn request")]
    TooManyOps,
    /// The compares of a writing transaction read more keys than `limits::COMPARED_KEYS_MAX`.
    #[error("the compares of the txn request read too many keys")]
    TooManyCompared,
    /// One key put twice, or put and deleted, in one transaction.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// An unknown sort order or target.
    #[error("invalid sort option")]
    InvalidSortOption,
    /// A streamed range with a sort order other than by key.
    #[error("RangeStream does not support custom sort orders")]
    StreamSortOrder,
    /// A streamed range with a minimum or maximum of the create or mod revision.
    #[error("RangeStream does not support revision filters")]
    StreamRevisionFilter,
    /// The NOSPACE alarm is raised.
    #[error("database space exceeded")]
    NoSpace,
    /// The CORRUPT alarm is raised: members have different data.
    #[error("corrupt cluster")]
    Corrupt,
    #[error("member ID already exist")]
    MemberExists,
    #[error("Peer URLs already exists")]
    PeerUrlExists,
    #[error("given member URLs are invalid")]
    MemberBadUrls,
    /// The member does not exist, or was removed.
    #[error("member not found")]
    MemberNotFound,
    #[error("can only promote a learner member")]
    MemberNotLearner,
    /// A request to remove the only voter.
    #[error("re-configuration failed due to not enough started members")]
    LastVoter,
    /// More learners than `--max-learners`.
    #[error("too many learner members in cluster")]
    TooManyLearners,
    #[error("required revision has been compacted")]
    Compacted,
    #[error("required revision is a future revision")]
    FutureRevision,
    /// A request to enable a downgrade while another one is enabled.
    #[error("cluster has a downgrade job in progress")]
    DowngradeInProgress,
    /// A request to enable authentication without a user `root`.
    #[error("root user does not exist")]
    RootUserNotFound,
    /// A request to enable authentication while the user `root` does not have the role `root`.
    #[error("root user does not have root role")]
    RootRoleNotFound,
    #[error("user name already exists")]
    UserExists,
    /// A user without a name, or a request without a user while authentication is enabled.
    #[error("user name is empty")]
    UserNameEmpty,
    #[error("user name not found")]
    UserNotFound,
    #[error("role name already exists")]
    RoleExists,
    #[error("role name not found")]
    RoleNotFound,
    #[error("role name is empty")]
    RoleNameEmpty,
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    /// A login of a user that has no password, or a hashed password that is not base64.
    #[error("authentication failed, password was given for no password user")]
    NoPasswordUser,
    /// A `RoleGrantPermission` request whose `perm` field is missing.
    #[error("permission not given")]
    PermissionNotGiven,
    #[error("permission denied")]
    PermissionDenied,
    #[error("role is not granted to the user")]
    RoleNotGranted,
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// A login while authentication is disabled.
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    /// A token that is unknown or expired, or has an invalid signature.
    #[error("invalid auth token")]
    InvalidAuthToken,
    /// A permission for an empty range, or a change that would remove `root`'s permissions while
    /// authentication is enabled.
    #[error("invalid auth management")]
    InvalidAuthManagement,
    /// Users or roles have changed since the caller's credentials were verified.
    #[error("revision of auth store is old")]
    AuthOldRevision,
    /// A client's write while this cluster copies another cluster's data in a migration.
    #[error("the cluster is being migrated and takes no writes of its own")]
    Migrating,
    #[error("no migration is under way")]
    NotMigrating,
    /// A migration to a cluster that already has keys, leases or users.
    #[error("the cluster has data of its own")]
    NotEmpty,
    /// A step of a migration with a gap after the data copied so far, or with invalid data.
    #[error("the step does not follow what was copied")]
    MigrationMismatch,
    /// A request that only the leader can serve, at another member.
    #[error("not leader")]
    NotLeader,
    /// A leader transfer to a member that is not a voter.
    #[error("bad leader transferee")]
    BadTransferee,
}

/// This member cannot serve the request now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Unavailable {
    #[error("no leader")]
    NoLeader,
    /// The leader changed during a read, a keep-alive or a request for a remaining TTL. Never used
    /// for writes: clients conclude from it that the request was not applied.
    #[error("leader changed")]
    LeaderChanged,
    /// The request has timed out. A write may have been applied, or may still be applied.
    #[error("request timed out")]
    TimedOut,
    /// The leader that received the proposal no longer leads. The write may have been applied, or
    /// may still be applied.
    #[error("request timed out, possibly due to previous leader failure")]
    LeaderFailed,
    #[error("request timed out, leader transfer took too long")]
    TransferTimedOut,
    /// The member is overloaded: it has reached a limit on waiting requests or their memory.
    #[error("too many requests")]
    TooManyRequests,
    /// The storage quota (`--quota-backend-bytes`) is used up.
    #[error("database space exceeded")]
    NoSpace,
    #[error("no space left on the disk")]
    DiskFull,
    /// After the membership change, fewer members than a quorum would be started.
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// A membership change while not all members are connected.
    #[error("unhealthy cluster")]
    Unhealthy,
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    #[error("rpc not supported for learner")]
    Learner,
    #[error("server stopped")]
    Stopped,
    /// The cluster is copying an etcd and does not have all of its data yet.
    #[error("no complete copy of etcd")]
    Incomplete,
}

impl Unavailable {
    /// Whether a write with this error may have been applied, or may still be applied. With any
    /// other error it was not and will not be.
    pub fn leaves_outcome_open(self) -> bool {
        matches!(self, Self::TimedOut | Self::LeaderFailed | Self::TransferTimedOut)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Error {
    #[error(transparent)]
    Rejected(#[from] Rejected),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

//! Errors of connections, requests and snapshot transfers between members.

use thiserror::Error;
use urd_base::ids::MemberId;

/// Why a member refused a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalReason {
    /// The two members' binaries support no common version, or the connecting binary is too old for the cluster version.
    Version,
    /// The refused member is of another cluster.
    Cluster,
    /// The connection was meant for another member.
    WrongMember,
    /// The connecting member is not in the cluster, or the refusing member has not applied its addition yet.
    Unknown,
    /// The connecting member was removed from the cluster.
    Removed,
    /// A non-member has opened a kind of connection that only members may open, or the peer's certificate is not accepted.
    NotAllowed,
    Busy,
    /// The member that refuses the connection is shutting down.
    Stopping,
    /// The first frame of the refused connection was damaged or invalid.
    Malformed,
    /// The two members have different histories, or know different disks of a member.
    History,
    /// The peer refused the connection for a reason that only a later release knows. `PeerRefusal::text` explains it.
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{address} (member {peer}) refused: {text}")]
pub struct PeerRefusal {
    /// The id of the member that the refused connection was meant for; 0 for any member.
    pub peer: MemberId,
    pub address: String,
    /// Why the peer refused the connection, in a form that code can match.
    pub reason: RefusalReason,
    /// The peer's explanation of why it refused the connection, for logs and error messages.
    pub text: String,
}

/// Why a request to another member failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    #[error("member {0} is not known")]
    UnknownPeer(MemberId),
    #[error(transparent)]
    Refused(#[from] PeerRefusal),
    #[error("{0}")]
    Unreachable(String),
    #[error("no answer in time")]
    TimedOut,
    #[error("{0}")]
    TooMuch(&'static str),
    #[error("{0}")]
    Failed(String),
}

/// Why a snapshot transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SnapshotError {
    #[error("member {0} is not known")]
    UnknownPeer(MemberId),
    #[error(transparent)]
    Refused(#[from] PeerRefusal),
    #[error("the receiver rejected the snapshot: {0}")]
    Rejected(String),
    #[error("{0}")]
    Broken(String),
    #[error("cannot read the snapshot: {0}")]
    Source(String),
}

//! Errors of connections, requests and snapshot transfers between members.

use prost::Enumeration;
use thiserror::Error;
use urd_base::ids::MemberId;
use urd_base::link::{LinkCause, LinkFailure};

/// Why a member refused a connection, with its number on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum RefusalReason {
    /// The two members' binaries support no common version, or the connecting binary is too old for
    /// the cluster version.
    Version = 0,
    /// The refused member is of another cluster.
    Cluster = 1,
    /// The connection was meant for another member.
    WrongMember = 2,
    /// The connecting member is not in the cluster, or the refusing member has not applied its
    /// addition yet.
    Unknown = 3,
    /// The connecting member was removed from the cluster.
    Removed = 4,
    /// A non-member has opened a kind of connection that only members may open, or the peer's
    /// certificate is not accepted.
    NotAllowed = 5,
    Busy = 6,
    Stopping = 7,
    /// The first frame of the refused connection was damaged or invalid.
    Malformed = 8,
    /// The two members have different histories, or know different disks of a member.
    History = 9,
    /// Another process counts as the connecting member.
    Duplicate = 10,
    /// The peer refused the connection for a reason that only a later release knows.
    /// `PeerRefusal::text` explains it.
    Other = 255,
}

impl RefusalReason {
    /// Whether the refusal may come from another process that has the member's address, or concern
    /// only that address.
    pub(super) fn depends_on_route(self) -> bool {
        matches!(self, Self::Cluster | Self::WrongMember | Self::NotAllowed | Self::Stopping)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{address} (member {peer}) refused: {text}")]
pub struct PeerRefusal {
    /// The id of the member that the refused connection was meant for; 0 for any member.
    pub peer: MemberId,
    pub address: String,
    pub reason: RefusalReason,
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
    Unreachable(LinkFailure),
    #[error("no answer in time")]
    TimedOut,
    #[error("{0}")]
    TooMuch(&'static str),
    #[error("{0}")]
    Failed(String),
}

impl From<RequestError> for LinkFailure {
    fn from(error: RequestError) -> Self {
        let cause = match &error {
            RequestError::Unreachable(failure) => failure.cause,
            // The other use of this reason concerns only non-members.
            RequestError::Refused(PeerRefusal { reason: RefusalReason::NotAllowed, .. }) => {
                LinkCause::Tls
            }
            RequestError::Failed(text) => LinkCause::of_failed_response(text),
            RequestError::Refused(_)
            | RequestError::UnknownPeer(_)
            | RequestError::TimedOut
            | RequestError::TooMuch(_) => LinkCause::Other,
        };
        Self { cause, text: error.to_string() }
    }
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
    /// raft must not hear of this. It may be waiting for the later transfer under the same index, and
    /// would replace that one too.
    #[error("a later snapshot has replaced it")]
    Replaced,
}

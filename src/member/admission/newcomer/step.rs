//! What a newcomer asks its caller to do.

use urd_base::identity::MemberIdentity;
use urd_base::ids::MemberId;
use urd_store::members::Member;

use super::wait::Wait;
use crate::admission::messages::{AdmissionRequest, AdmissionResponse, RunningMember};
use crate::admission::rejoin::RejoinRequest;

/// The response of a peer, or why there is none.
pub type AdmissionReply = Result<AdmissionResponse, String>;

/// The caller's next action.
#[derive(Clone, Debug, PartialEq)]
pub enum NewcomerStep {
    /// Send `request` to each of these peers, by any of its URLs. Pass the replies to
    /// [`Newcomer::receive`](super::Newcomer::receive), in the same order.
    Ask {
        peers: Vec<Vec<String>>,
        request: AdmissionRequest,
    },
    /// Send `request` to these peers until one grants it, and report that to
    /// [`Newcomer::granted`](super::Newcomer::granted). Then begin another attempt.
    Rejoin {
        peers: Vec<Vec<String>>,
        request: RejoinRequest,
    },
    /// Pause for a random time, and begin another attempt.
    Wait(Wait),
    /// No member runs: restore the backup.
    Restore,
    /// The cluster is running: do not restore, and start over as a bootstrap peer to join it.
    SkipRestore,
    Admitted(Admitted),
    /// A joiner has reached no running member.
    NothingToJoin,
    /// The cluster knows this member by another directory, and it must not replace itself.
    KnownWithOtherDirectory(MemberId),
    /// The cluster runs, and has no member with this one's id or peer URLs.
    NotInCluster(Box<RunningMember>),
}

/// A newcomer that may take part in a log.
#[derive(Clone, Debug, PartialEq)]
pub struct Admitted {
    pub identity: MemberIdentity,
    /// The members of the running cluster, from which this one needs a snapshot. `None` if it has
    /// the cluster's first state.
    pub snapshot_sources: Option<Vec<Member>>,
}

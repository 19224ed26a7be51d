//! The requests of a process that is not a member yet, and their responses.

use serde::{Deserialize, Serialize};
use urd_base::history::{DirectoryId, LogId};
use urd_base::identity::MemberIdentity;
use urd_base::ids::{ClusterId, MemberId};
use urd_store::fingerprint::DataFingerprint;
use urd_store::members::Member;

use super::bootstrap::{Ballot, BootstrapDecision, Vote};
use super::handshake_identity::HandshakeIdentity;
use super::nonces::TermNonces;
use super::record::DirectoryIdentity;
use crate::published::Published;

/// A request of a [`Newcomer`](super::Newcomer). A running member responds to each one with
/// [`AdmissionResponse::Running`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdmissionRequest {
    Status,
    /// The first phase of the [bootstrap](super::bootstrap) of `cluster`.
    Prepare {
        cluster: ClusterId,
        ballot: Ballot,
    },
    /// The second phase.
    Accept {
        cluster: ClusterId,
        ballot: Ballot,
        #[serde(rename = "founding")]
        bootstrap: BootstrapDecision,
    },
}

/// The state of a process, after it has handled an [`AdmissionRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AdmissionResponse {
    #[serde(rename = "Founder")]
    BootstrapPeer(BootstrapPeer),
    /// The process has no data, and restores a backup if the cluster does not run.
    Restoring,
    /// The process has no data, and only joins an existing cluster.
    Joining,
    Running(RunningMember),
}

/// A process that is waiting to bootstrap a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapPeer {
    #[serde(rename = "disk")]
    pub directory_id: DirectoryId,
    /// `None` if its directory is empty.
    #[serde(rename = "seed")]
    pub restored_from: Option<DataFingerprint>,
    pub vote: Vote,
    /// It has found the cluster running, so no empty one must begin.
    pub expects_data: bool,
}

impl BootstrapPeer {
    pub(super) fn id(&self) -> MemberId {
        self.vote.identity.member
    }
}

/// A member that takes part in a raft log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunningMember {
    pub cluster: ClusterId,
    /// The responding member.
    pub member: MemberId,
    #[serde(rename = "card")]
    pub handshake_identity: HandshakeIdentity,
    #[serde(rename = "founding")]
    pub bootstrap: Option<BootstrapDecision>,
    pub has_leader: bool,
    /// The end of its log. Only the previous release reads it, and requires it.
    pub last_index: u64,
    /// The member has stopped raft, so it is part of no quorum.
    pub is_superseded: bool,
    /// The cluster version. Only the previous release reads it, and requires it.
    pub version: u8,
    /// Empty until a member that has joined gets its snapshot. The list follows the JSON, as protobuf.
    #[serde(skip)]
    pub members: Vec<Member>,
}

impl RunningMember {
    pub(super) fn applied_index(&self) -> u64 {
        self.handshake_identity.nonces.applied
    }

    /// Whether the running `members` include a majority of the voters of `log`. Then that cluster
    /// is not lost, and `--force-new-cluster` must not replace it.
    #[must_use]
    pub fn have_majority(members: &[Self], log: LogId) -> bool {
        let members_of_log = || {
            members.iter().filter(|it| it.handshake_identity.log == Some(log) && !it.is_superseded)
        };
        let Some(most_advanced) = members_of_log().max_by_key(|member| member.applied_index())
        else {
            return false;
        };
        let voters = || most_advanced.members.iter().filter(|voter| !voter.is_learner);
        let running_voters =
            voters().filter(|voter| members_of_log().any(|member| member.member.0 == voter.id));
        2 * running_voters.count() > voters().count()
    }

    #[must_use]
    pub fn new(
        identity: MemberIdentity,
        record: &DirectoryIdentity,
        published: &Published,
    ) -> Self {
        let view = &published.view;
        Self {
            cluster: identity.cluster,
            member: identity.member,
            handshake_identity: record
                .handshake_identity(identity.member, TermNonces::of(published)),
            bootstrap: record.bootstrap.clone(),
            last_index: published.last_index.0,
            has_leader: published.leader.is_some(),
            is_superseded: record.encounters.superseded.is_some(),
            version: view.members().version().0,
            members: view.members().to_vec(),
        }
    }
}

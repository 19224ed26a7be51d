//! The requests of a process that is not a member yet, and their responses.

use serde::{Deserialize, Serialize};
use urd_base::history::{DiskId, LogId};
use urd_base::identity::MemberIdentity;
use urd_base::ids::{ClusterId, MemberId};
use urd_store::fingerprint::DataFingerprint;
use urd_store::members::Member;

use super::card::Card;
use super::founding::{Ballot, Founding, Vote};
use super::marks::TermMarks;
use super::record::DiskRecord;
use crate::published::Published;

/// A request of a [`Newcomer`](super::Newcomer). A running member responds to each one with [`AdmissionResponse::Running`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdmissionRequest {
    Status,
    /// The first phase of [founding](super::founding) `cluster`.
    Prepare {
        cluster: ClusterId,
        ballot: Ballot,
    },
    /// The second phase.
    Accept {
        cluster: ClusterId,
        ballot: Ballot,
        founding: Founding,
    },
}

/// The state of a process, after it has handled an [`AdmissionRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AdmissionResponse {
    Founder(Founder),
    /// The process has no data, and restores a backup if the cluster does not run.
    Restoring,
    /// The process has no data, and founds no cluster.
    Joining,
    Running(RunningMember),
}

/// A process that waits to found a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    pub disk: DiskId,
    /// The founder's restored data. `None` if it is empty.
    pub seed: Option<DataFingerprint>,
    pub vote: Vote,
}

impl Founder {
    /// The member id that this process will have in the new cluster.
    pub(super) fn id(&self) -> MemberId {
        self.vote.identity.member
    }
}

/// A member that takes part in a raft log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunningMember {
    pub cluster: ClusterId,
    /// The responding member. 0 if it runs an earlier release, which sends only its list of members.
    pub member: MemberId,
    pub card: Card,
    pub founding: Option<Founding>,
    pub has_leader: bool,
    /// The member has stopped raft, so it is part of no quorum.
    #[serde(default)]
    pub is_superseded: bool,
    /// The cluster version, or 0 if it is not known.
    pub version: u8,
    /// Empty until a member that has joined gets its snapshot. The list is sent in the form that all releases know.
    #[serde(skip)]
    pub members: Vec<Member>,
}

impl RunningMember {
    /// The index of the last entry that the member has applied.
    pub(super) fn applied_index(&self) -> u64 {
        self.card.marks.applied
    }

    /// Whether the running `members` include a majority of the voters of `log`. Then that cluster is not lost, and
    /// `--force-new-cluster` must not replace it.
    #[must_use]
    pub fn have_majority(members: &[Self], log: LogId) -> bool {
        // `card.log` is the id of the raft log in which a member takes part.
        let members_of_log =
            || members.iter().filter(|it| it.card.log == Some(log) && !it.is_superseded);
        let Some(most_advanced) = members_of_log().max_by_key(|member| member.applied_index())
        else {
            return false;
        };
        let voters = || most_advanced.members.iter().filter(|voter| !voter.is_learner);
        let running_voters =
            voters().filter(|voter| members_of_log().any(|member| member.member.0 == voter.id));
        2 * running_voters.count() > voters().count()
    }

    /// The status that a running member reports to a process that wants to join. It has the cluster version, the `founding` (the
    /// log id and initial data on which the first members agreed), and a `card`, by which peers check that they share one raft
    /// log.
    #[must_use]
    pub fn new(identity: MemberIdentity, record: &DiskRecord, published: &Published) -> Self {
        let view = &published.view;
        Self {
            cluster: identity.cluster,
            member: identity.member,
            // `TermMarks` are the random numbers in the first entries of recent terms. They differ if logs have forked.
            card: record.card(identity.member, TermMarks::of(published)),
            founding: record.founding.clone(),
            has_leader: published.leader.is_some(),
            is_superseded: record.encounters.superseded.is_some(),
            version: view.members().version().0,
            members: view.members().to_vec(),
        }
    }
}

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

/// A member that takes part in a raft log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunningMember {
    pub cluster: ClusterId,
    /// The responding member. 0 if it runs an earlier release, which sends only its list of members.
    pub member: MemberId,
    pub card: Card,
    pub founding: Option<Founding>,
    pub has_leader: bool,
    /// The cluster version, or 0 if it is not known.
    pub version: u8,
    /// Empty until a member that has joined gets its snapshot. The list is sent in the form that all releases know.
    #[serde(skip)]
    pub members: Vec<Member>,
}

impl RunningMember {
    /// Whether the running `members` include a majority of the voters of `log`. Then that cluster is not lost, and
    /// `--force-new-cluster` must not replace it.
    #[must_use]
    pub fn have_majority(members: &[Self], log: LogId) -> bool {
        let members_of_log = || members.iter().filter(|member| member.card.log == Some(log));
        let Some(most_advanced) = members_of_log().max_by_key(|member| member.card.marks.applied)
        else {
            return false;
        };
        let voters = || most_advanced.members.iter().filter(|voter| !voter.is_learner);
        let running_voters =
            voters().filter(|voter| members_of_log().any(|member| member.member.0 == voter.id));
        2 * running_voters.count() > voters().count()
    }

    /// The response of a running member to a newcomer, a process that has yet to be admitted to a raft log. Its card has the id
    /// of its log, the disks that it knows, and the marks by which forked logs are noticed.
    #[must_use]
    pub fn new(identity: MemberIdentity, record: &DiskRecord, published: &Published) -> Self {
        let view = &published.view;
        Self {
            cluster: identity.cluster,
            member: identity.member,
            card: record.card(identity.member, TermMarks::of(published)),
            founding: record.founding.clone(),
            has_leader: published.leader.is_some(),
            version: view.members().version().0,
            members: view.members().to_vec(),
        }
    }
}

//! The requests of a process that is not a member yet, and their responses.

use serde::{Deserialize, Serialize};
use urd_base::history::DiskId;
use urd_base::ids::{ClusterId, MemberId};
use urd_base::version::Version;
use urd_store::history::Seed;
use urd_store::members::{Member, Members};

use super::card::Card;
use super::founding::{Ballot, Founding, Vote};
use super::record::DiskRecord;

/// A request of a [`Newcomer`](super::Newcomer). A running member responds to each one with [`Response::Running`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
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

/// The state of a process, after it has handled a [`Request`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    Founder(Founder),
    /// The process has no data, and restores a backup if the cluster does not run.
    Restoring,
    /// The process has no data, and founds no cluster.
    Joining,
    Running(Running),
}

/// A process that waits to found a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    pub disk: DiskId,
    /// The founder's restored data. `None` if it is empty.
    pub seed: Option<Seed>,
    pub vote: Vote,
}

/// A member that takes part in a raft log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Running {
    pub cluster: ClusterId,
    /// The responding member. 0 if it runs an earlier release, which sends only its list of members.
    pub member: MemberId,
    pub card: Card,
    pub founding: Option<Founding>,
    pub has_leader: bool,
    /// The index of the entry after which the cluster had `members`.
    pub applied: u64,
    /// The cluster version, or 0 if it is not known.
    pub version: u8,
    /// Empty until a member that has joined gets its snapshot. The list is sent in the form that all releases know.
    #[serde(skip)]
    pub members: Vec<Member>,
}

impl Running {
    /// The response of the member `own`, which has `record` and a store with `members`, without its place in the log.
    #[must_use]
    pub fn new(cluster: ClusterId, own: MemberId, record: &DiskRecord, members: &Members) -> Self {
        let Version(version) = members.version();
        Self {
            cluster,
            member: own,
            card: record.card(own),
            founding: record.founding.clone(),
            version,
            members: members.to_vec(),
            ..Self::default()
        }
    }
}

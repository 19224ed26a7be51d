//! Why a newcomer waits, in words for the log.

use std::fmt;

use urd_base::identity::InitialMember;
use urd_base::ids::{ClusterId, MemberId};
use urd_store::members::Member;

/// Scripts search etcd's log for these words.
const CLUSTER_MISMATCH: &str = "cluster ID mismatch";

/// Another member, from `--initial-cluster` or from the list of a running one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub id: MemberId,
    /// Empty if the member was added and has not started.
    pub name: String,
    pub urls: Vec<String>,
}

impl Peer {
    pub(super) fn shares_url_with(&self, other: &Self) -> bool {
        self.urls.iter().any(|url| other.urls.contains(url))
    }
}

impl From<&InitialMember> for Peer {
    fn from(member: &InitialMember) -> Self {
        Self { id: MemberId(member.id), name: member.name.clone(), urls: member.peer_urls.clone() }
    }
}

impl From<&Member> for Peer {
    fn from(member: &Member) -> Self {
        Self { id: MemberId(member.id), name: member.name.clone(), urls: member.peer_urls.clone() }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.name.is_empty() { &self.id.to_string() } else { &self.name };
        write!(f, "{name} at {}", self.urls.join(","))
    }
}

/// Why an attempt has ended without a decision.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    /// Another peer is proposing at the same time or is about to run, or there are more to ask.
    #[error("the initial members have not yet agreed on bootstrapping the cluster")]
    Briefly,
    #[error("{}", initial_members(missing, *needs_all))]
    InitialMembers { missing: Vec<(Peer, Absence)>, needs_all: bool },
    #[error(
        "the members were restored from different backups, or with different tools or \
         --bump-revision: restore all from the same one, in the same way"
    )]
    DifferentBackups,
    /// Not exactly one of their logs has a leader.
    #[error(
        "{} have different histories: stop those whose data you want to discard. See \
         docs/operating/histories.md",
        names(.0)
    )]
    DifferentLogs(Vec<Peer>),
    /// These members run a log that did not begin with this member's backup.
    #[error(
        "this cluster still runs with other data. To go on with the restore, stop {}, and restore \
         the same backup there or leave the directory empty. To keep the running data instead, \
         move the data directory of this member away, and start it on its former one or replace it",
        names(.0)
    )]
    OtherLog(Vec<Peer>),
    /// These members run the log of an earlier restore, which has gone on without this directory.
    #[error(
        "the cluster of an earlier restore still runs, and has gone on without this data directory. \
         To repeat the restore, stop {}, and restore all members again. To keep that cluster, move \
         this directory away, and replace this member with `member remove` and `member add`",
        names(.0)
    )]
    RepeatedRestore(Vec<Peer>),
    #[error(
        "it may have had another data directory, so it needs a leader or a response from every \
         other voter{}. Start the missing members on their data. If they are lost for good, start \
         the member with the newest data with --force-new-cluster. To repeat a restore or a first \
         startup instead, stop {}, and begin again on all members",
        absences(missing),
        names(running)
    )]
    Proof { missing: Vec<(Peer, Absence)>, running: Vec<Peer> },
    /// The running members have joined, and wait for their snapshots.
    #[error("the members that respond have no data yet")]
    Snapshot,
    #[error("no other member responds any more")]
    ClusterUnreachable,
    /// The cluster has stopped since the member `witness` found it, and a new one would be empty.
    #[error(
        "the cluster that {witness} was about to join no longer responds, and the other members \
         have no data. Start a member that has data. If none is left, restart {witness}, with \
         --restore-from if you have a backup"
    )]
    NoData { witness: String },
}

/// Why a peer does not count as present.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Absence {
    #[error("{0}")]
    Silent(String),
    #[error(
        "{CLUSTER_MISMATCH}: its cluster is {0}, so its --initial-cluster or its token differs"
    )]
    ClusterMismatch(ClusterId),
    #[error("it is about to restore a backup")]
    Restoring,
    #[error("it has --initial-cluster-state=existing")]
    Joining,
    #[error("it has none of this cluster's data")]
    NoData,
    #[error("it runs with other data")]
    OtherData,
}

impl Wait {
    /// etcd's error text, if a missing peer has a different cluster id.
    #[must_use]
    pub fn cluster_mismatch(&self) -> Option<&'static str> {
        let Self::InitialMembers { missing, .. } = self else { return None };
        let is_found =
            missing.iter().any(|(_, reason)| matches!(reason, Absence::ClusterMismatch(_)));
        is_found.then_some(CLUSTER_MISMATCH)
    }
}

fn initial_members(missing: &[(Peer, Absence)], needs_all: bool) -> String {
    let missing = absences(missing);
    if needs_all {
        format!(
            "a new cluster needs all members of --initial-cluster, because an absent one may have \
             data{missing}. If this member had data, check that its volume is mounted. To begin \
             without the missing members, start the others with --bootstrap-with=majority"
        )
    } else {
        format!("a new cluster needs a majority of the members of --initial-cluster{missing}")
    }
}

fn absences(missing: &[(Peer, Absence)]) -> String {
    missing.iter().map(|(peer, reason)| format!("; {peer} is missing ({reason})")).collect()
}

fn names(peers: &[Peer]) -> String {
    peers.iter().map(Peer::to_string).collect::<Vec<_>>().join(" and ")
}

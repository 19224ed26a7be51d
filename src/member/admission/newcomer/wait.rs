//! Why a newcomer waits, in words for the log.

use std::fmt;

use urd_base::identity::InitialMember;
use urd_base::ids::ClusterId;
use urd_store::members::Member;

/// Scripts search etcd's log for these words.
const CLUSTER_MISMATCH: &str = "cluster ID mismatch";

/// Why an attempt has ended without a decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Another peer is proposing at the same time, or is about to run.
    Briefly,
    /// Too few peers take part. Each missing one comes with the reason.
    BootstrapPeers {
        missing: Vec<(InitialMember, Absence)>,
        needs_all: bool,
    },
    DifferentBackups,
    /// The running members have different logs, and not exactly one of these has a leader.
    DifferentLogs,
    /// The running members have joined, and wait for their data.
    Snapshot,
    /// The members that ran do not respond any more.
    ClusterUnreachable,
    /// The cluster has stopped since the member `witness` found it, and a new one would be empty.
    NoData {
        witness: String,
    },
    /// These members were added after an earlier restore, and still run its cluster.
    LaterMembers(Vec<Member>),
    /// A quorum may still depend on a former directory of this member.
    LaggingVoters,
    /// This member was restored again, and its former directory may have been in a quorum.
    RepeatedRestore,
}

/// Why a peer does not take part in the bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Absence {
    #[error(
        "{CLUSTER_MISMATCH}: its cluster is {0}, so its --initial-cluster or its token differs"
    )]
    ClusterMismatch(ClusterId),
    #[error("{0}")]
    Other(String),
}

impl Wait {
    /// etcd's error text, if a missing peer has a different cluster id.
    #[must_use]
    pub fn cluster_mismatch(&self) -> Option<&'static str> {
        let Self::BootstrapPeers { missing, .. } = self else { return None };
        let is_found =
            missing.iter().any(|(_, reason)| matches!(reason, Absence::ClusterMismatch(_)));
        is_found.then_some(CLUSTER_MISMATCH)
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Briefly => f.write_str("the initial members have not yet agreed on bootstrapping the cluster"),
            Self::BootstrapPeers { missing, needs_all } => {
                f.write_str(if *needs_all {
                    "with --auto-rejoin a new cluster needs all members of --initial-cluster, \
                     since an unreachable one may have data"
                } else {
                    "a new cluster needs a majority of the members of --initial-cluster"
                })?;
                for (member, reason) in missing {
                    let urls = member.peer_urls.join(",");
                    write!(f, "; {} at {urls} is missing ({reason})", member.name)?;
                }
                Ok(())
            }
            Self::DifferentBackups => f.write_str(
                "the members were restored from different backups, with different tools or --bump-revision, or only some by \
                 --restore-from: restore all from the same one, in the same way",
            ),
            Self::DifferentLogs => f.write_str(
                "the running members have different histories: stop those whose data you want to \
                 discard. See docs/operating/histories.md",
            ),
            Self::ClusterUnreachable => f.write_str("no other member responds any more"),
            Self::NoData { witness } => write!(
                f,
                "the cluster that {witness} was about to join no longer responds, and the other members have no data. Start a \
                 member that has data. If none is left, restart {witness} with --restore-from",
            ),
            Self::LaterMembers(members) => {
                let urls: Vec<_> = members.iter().map(|it| it.peer_urls.join(",")).collect();
                write!(
                    f,
                    "the cluster of an earlier restore still runs at {}. To replace it, stop all of its members. To keep \
                     it, start those that are down, move this directory away, and replace this member with `member remove` and \
                     `member add`",
                    urls.join(" and ")
                )
            }
            Self::LaggingVoters => f.write_str(
                "this member has begun to join with another data directory, and can start over once the other voters have \
                 caught up with a leader. If they cannot, replace it with `member remove` and `member add`",
            ),
            Self::RepeatedRestore => f.write_str(
                "the cluster knows this member with a different data directory. If it has never had a leader, start all \
                 other members, and restore those again that have no data. If it has a quorum, move this directory away, and \
                 replace the member with `member remove` and `member add`. Otherwise stop all members, and restore them all again",
            ),
            Self::Snapshot => f.write_str("the members that respond have no data yet"),
        }
    }
}

//! The founders of a cluster agree on the id of its log, before raft runs.
//!
//! Raft cannot choose the id itself: until that entry is committed, the entries of two clusters with the same flags would be
//! alike, and a member could not tell whose entries it has. So the founders run one instance of Paxos (Lamport, "Paxos Made
//! Simple", 2001). Each founder proposes and accepts. The [`Newcomer`](super::Newcomer) is the proposer, and [`Vote`] the
//! acceptor.
//!
//! A founder that loses its disk forgets its vote, so two ids may be chosen. These are two clusters then, and their cards keep
//! them apart.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use urd_base::history::{DirectoryId, LogId};
use urd_base::identity::MemberIdentity;
use urd_base::ids::MemberId;
use urd_store::fingerprint::DataFingerprint;

/// The beginning of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapDecision {
    pub log: LogId,
    /// The restored data with which the log begins. `None` if it begins without data.
    #[serde(rename = "seed")]
    pub restored_from: Option<DataFingerprint>,
    /// The disks of the founders that took part.
    pub disks: BTreeMap<MemberId, DirectoryId>,
}

/// Orders the attempts of all proposers. No two proposers have the same disk, so no two attempts have the same ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    pub round: u64,
    pub proposer: DirectoryId,
}

/// A founder's promise and accepted founding. They must be durable before a response shows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The ids that the flags gave. A start with other flags founds another cluster, in which this vote does not count.
    pub identity: MemberIdentity,
    pub promised: Option<Ballot>,
    pub accepted: Option<(Ballot, BootstrapDecision)>,
}

impl Vote {
    /// The initial state of a Paxos acceptor. A new cluster's first members use Paxos to agree on the id of their raft log.
    pub(super) fn new(identity: MemberIdentity) -> Self {
        Self { identity, promised: None, accepted: None }
    }

    /// Promises to accept nothing below `ballot`.
    pub(super) fn promise(&mut self, ballot: Ballot) {
        self.promised = self.promised.max(Some(ballot));
    }

    /// The second phase of a Paxos acceptor: accepts `bootstrap`, the proposed beginning of the cluster's log, unless this founder
    /// has promised a higher ballot.
    pub(super) fn accept(&mut self, ballot: Ballot, bootstrap: &BootstrapDecision) {
        self.promise(ballot);
        if self.promised == Some(ballot) {
            self.accepted = Some((ballot, bootstrap.clone()));
        }
    }

    pub(super) fn has_accepted(&self, ballot: Ballot) -> bool {
        self.accepted.as_ref().is_some_and(|(accepted, _)| *accepted == ballot)
    }
}

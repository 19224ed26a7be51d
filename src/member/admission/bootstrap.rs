//! Bootstraps a cluster: its initial members agree on the log id before raft runs.
//!
//! Raft cannot choose the id itself. Until that entry was committed, two clusters with the same
//! flags would have indistinguishable entries. So the bootstrap peers run one instance of Paxos
//! (Lamport, "Paxos Made Simple", 2001), in which each is both a proposer
//! ([`Newcomer`](super::Newcomer)) and an acceptor ([`Vote`]).
//!
//! A peer that loses its disk forgets its vote, so two ids may be chosen. The result is two
//! clusters, which the handshake keeps apart.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use urd_base::history::{DirectoryId, LogId};
use urd_base::identity::MemberIdentity;
use urd_base::ids::{MemberId, Revision};
use urd_store::fingerprint::DataFingerprint;

/// The value that Paxos chooses: how the log begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapDecision {
    pub log: LogId,
    /// The restored data with which the log begins. `None` if it begins without data.
    #[serde(rename = "seed")]
    pub restored_from: Option<DataFingerprint>,
    /// The revision to which the restored data skip. Only decisions from before protocol version 15
    /// have one, and a member applies it at each start until its first checkpoint.
    pub first_revision: Option<Revision>,
    /// The data directories of the peers that took part. Each may have run raft since, but members
    /// record its id only when they meet it.
    #[serde(rename = "disks")]
    pub directory_ids: BTreeMap<MemberId, DirectoryId>,
}

/// Orders the attempts of all proposers. The directory id makes each ballot unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    pub round: u64,
    pub proposer: DirectoryId,
}

/// The state of a Paxos acceptor. It must be durable before a response reveals it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// Derived from the flags. A restart with different flags bootstraps a different cluster, in
    /// which this vote does not count.
    pub identity: MemberIdentity,
    pub promised: Option<Ballot>,
    pub accepted: Option<(Ballot, BootstrapDecision)>,
}

impl Vote {
    pub(super) fn new(identity: MemberIdentity) -> Self {
        Self { identity, promised: None, accepted: None }
    }

    /// Promises to accept nothing below `ballot`.
    pub(super) fn promise(&mut self, ballot: Ballot) {
        self.promised = self.promised.max(Some(ballot));
    }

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

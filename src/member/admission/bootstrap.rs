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
use std::time::Duration;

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
    /// The revision to which the restored data skip: the highest that a peer has proposed.
    pub first_revision: Option<Revision>,
    /// The data directories of the peers that took part. Each may have run raft since, but members
    /// record its id only when they meet it.
    #[serde(rename = "disks")]
    pub directory_ids: BTreeMap<MemberId, DirectoryId>,
}

/// The revision at which a cluster continues that has restored the revision `restored` by itself.
///
/// Nothing records how far the lost cluster came, and the same backup may be restored again, so a
/// fixed increment would repeat revisions. The clock is ahead of every cluster that has averaged
/// fewer than 100,000 revisions per second since its last restore. That rate keeps revisions below
/// 10^14 for decades, above which Lua rounds them when it prints them.
#[must_use]
pub fn revision_after_restore(restored: Revision, since_unix_epoch: Duration) -> Revision {
    /// 2026-01-01.
    const EPOCH: Duration = Duration::from_secs(1_767_225_600);
    /// For a clock that has not been set.
    const SKIPPED_MIN: i64 = 1_000_000_000;
    let by_clock = SKIPPED_MIN + (since_unix_epoch.saturating_sub(EPOCH).as_micros() / 10) as i64;
    Revision(if by_clock > restored.0 { by_clock } else { restored.0 + by_clock })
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

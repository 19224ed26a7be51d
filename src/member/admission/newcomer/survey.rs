//! The replies to one round of [`Status`](crate::admission::AdmissionRequest::Status).

use std::collections::BTreeSet;

use urd_base::identity::MemberIdentity;
use urd_base::ids::MemberId;

use super::plan::{NewcomerPlan, NewcomerRole};
use super::step::AdmissionReply;
use super::wait::{Absence, Peer};
use crate::admission::messages::{AdmissionResponse, BootstrapPeer, RunningMember};
use crate::admission::record::DirectoryIdentity;

/// Everything that a newcomer knows when it decides.
pub(super) struct Survey<'a> {
    pub(super) plan: &'a NewcomerPlan,
    pub(super) record: &'a DirectoryIdentity,
    /// The other initial members, and then those that a running member has listed.
    pub(super) peers: &'a [Peer],
    /// In the order of `peers`.
    pub(super) replies: &'a [AdmissionReply],
    /// The peers that have responded earlier, and did not run raft.
    pub(super) known_not_running: &'a BTreeSet<MemberId>,
    pub(super) has_met_cluster: bool,
}

impl Survey<'_> {
    /// Whether a further reply is unlikely to be needed for a decision.
    pub(super) fn has_quorum(&self) -> bool {
        let (present, _) = self.initial_members();
        let running = self.running().count();
        match self.plan.role {
            // A restore beside a cluster that is only slow to respond would make a second one.
            NewcomerRole::Restorer => false,
            _ if running > 0 => running + present.len() + 1 >= self.plan.majority(),
            NewcomerRole::BootstrapPeer => self.plan.may_bootstrap(self.record, &present),
            NewcomerRole::Joiner => false,
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&Peer, &AdmissionReply)> {
        self.peers.iter().zip(self.replies)
    }

    /// The running members of this newcomer's cluster.
    pub(super) fn running(&self) -> impl Iterator<Item = (&Peer, &RunningMember)> {
        let cluster = self.plan.cluster(self.record);
        self.all().filter_map(move |(peer, reply)| match reply {
            Ok(AdmissionResponse::Running(member))
                if cluster.is_none_or(|it| it == member.cluster) =>
            {
                Some((peer, member))
            }
            _ => None,
        })
    }

    /// The other initial members that are ready to bootstrap the cluster, and those that are not.
    pub(super) fn initial_members(&self) -> (Vec<BootstrapPeer>, Vec<(Peer, Absence)>) {
        let mut present = Vec::new();
        let mut missing = Vec::new();
        for (peer, reply) in self.all().take(self.plan.other_initial_members().count()) {
            let expected = MemberIdentity { member: peer.id, ..self.plan.identity };
            let absence = match reply {
                Ok(AdmissionResponse::BootstrapPeer(it)) if it.vote.identity == expected => {
                    present.push(it.clone());
                    continue;
                }
                Ok(AdmissionResponse::BootstrapPeer(it)) => {
                    Absence::ClusterMismatch(it.vote.identity.cluster)
                }
                Ok(AdmissionResponse::Running(it)) => Absence::ClusterMismatch(it.cluster),
                Ok(AdmissionResponse::Restoring) => Absence::Restoring,
                Ok(AdmissionResponse::Joining) => Absence::Joining,
                Err(reason) => Absence::Silent(reason.clone()),
            };
            missing.push((peer.clone(), absence));
        }
        (present, missing)
    }
}

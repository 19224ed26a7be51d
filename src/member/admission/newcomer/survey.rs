//! The replies to one round of [`Status`](crate::admission::AdmissionRequest::Status), and the
//! decision that follows from them.

use std::collections::BTreeSet;

use urd_base::coverage::RarePath;
use urd_base::history::DirectoryId;
use urd_base::identity::{BootstrapWith, MemberIdentity};
use urd_base::ids::MemberId;

use super::joining::RunningLog;
use super::plan::{NewcomerPlan, NewcomerRole};
use super::step::{AdmissionReply, NewcomerStep};
use super::wait::{Absence, Peer, Wait};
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

pub(super) enum Verdict {
    /// Bootstrap a cluster with these other initial members.
    Bootstrap(Vec<BootstrapPeer>),
    /// Enter the log as `member`, and give this directory the id `directory`.
    Enter { member: MemberId, directory: DirectoryId, log: Box<RunningLog> },
    /// Wait, ask the leader for a change, or give up.
    Step(NewcomerStep),
}

impl From<Wait> for Verdict {
    fn from(wait: Wait) -> Self {
        Self::Step(NewcomerStep::Wait(wait))
    }
}

impl Survey<'_> {
    /// `find_own_id` is that of [`Newcomer::receive`](super::Newcomer::receive).
    pub(super) fn decide(
        &self,
        find_own_id: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> Verdict {
        // An empty directory fits any log, and a restored one only a log that began with its data.
        let (fitting, others): (Vec<_>, Vec<_>) = self.running().partition(|(_, member)| {
            self.record.restored_from.is_none()
                || member.bootstrap.as_ref().is_some_and(|it| self.record.has_first_data_of(it))
        });
        if !fitting.is_empty() {
            if self.plan.role == NewcomerRole::Restorer {
                return Verdict::Step(NewcomerStep::SkipRestore);
            }
            return match RunningLog::among(fitting) {
                Ok(log) => log.decide(self, find_own_id),
                Err(wait) => wait.into(),
            };
        }
        if !others.is_empty() {
            RarePath::WaitForOtherLog.mark_test_coverage();
            return Wait::OtherLog(others.into_iter().map(|(peer, _)| peer.clone()).collect())
                .into();
        }
        match self.plan.role {
            NewcomerRole::Joiner if self.has_met_cluster => Wait::ClusterUnreachable.into(),
            NewcomerRole::Joiner => Verdict::Step(NewcomerStep::NothingToJoin),
            NewcomerRole::Restorer => self.decide_restore(),
            NewcomerRole::BootstrapPeer => self.decide_bootstrap(),
        }
    }

    /// `--restore-from` stays set, so it shows no more intent than an empty directory.
    fn decide_restore(&self) -> Verdict {
        let (_, mut missing) = self.initial_members();
        missing.retain(|(peer, _)| !self.known_not_running.contains(&peer.id));
        if missing.is_empty() || self.plan.bootstrap_with == BootstrapWith::Majority {
            return Verdict::Step(NewcomerStep::Restore);
        }
        Wait::InitialMembers { missing, needs_all: true }.into()
    }

    fn decide_bootstrap(&self) -> Verdict {
        let (present, missing) = self.initial_members();
        if self.plan.may_bootstrap(self.record, &present) {
            RarePath::BootstrapByMajority.mark_test_coverage_if(!missing.is_empty());
            return Verdict::Bootstrap(present);
        }
        RarePath::WaitForInitialMembers.mark_test_coverage();
        let needs_all = self.plan.bootstrap_with == BootstrapWith::All;
        Wait::InitialMembers { missing, needs_all }.into()
    }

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
    fn initial_members(&self) -> (Vec<BootstrapPeer>, Vec<(Peer, Absence)>) {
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

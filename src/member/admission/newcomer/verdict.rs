//! Decides what a newcomer does after a [`Survey`].

use std::ops::ControlFlow;

use urd_base::coverage::RarePath;
use urd_base::identity::BootstrapWith;
use urd_base::ids::MemberId;

use super::joining::{Entry, RunningLog};
use super::plan::NewcomerRole;
use super::step::NewcomerStep;
use super::survey::Survey;
use super::wait::Wait;
use crate::admission::messages::{BootstrapPeer, RunningMember};

pub(super) enum Verdict {
    /// Bootstrap a cluster with these other initial members.
    Bootstrap(Vec<BootstrapPeer>),
    Enter(Entry, Box<RunningLog>),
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
                Ok(log) => match log.decide(self, find_own_id) {
                    ControlFlow::Continue(entry) => Verdict::Enter(entry, Box::new(log)),
                    ControlFlow::Break(step) => Verdict::Step(step),
                },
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
}

//! A newcomer has reached running members: decides whether it may take its member id.
//!
//! If the id has been used on another directory, its votes and entries are lost, and a quorum with
//! this directory could lack an acknowledged write. Silence says nothing about that, so the
//! newcomer needs one of two proofs:
//!
//! - **Committed.** The leader has committed "member M is directory D" without M. So a majority of
//!   the voters has every committed entry without M, and no earlier election can still succeed.
//! - **Unanimous.** Every other voter has responded, and none has met another directory of M. A
//!   member records a peer's directory before it accepts its messages, so no quorum has included M.
//!   If the only other voter has served, and so cannot have started over, it does not matter what it
//!   has met: it was in every quorum.
//!
//! A member that has served clients is replaced under a new id instead.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};

use urd_base::coverage::RarePath;
use urd_base::history::{DirectoryId, LogId};
use urd_base::ids::MemberId;
use urd_store::members::{Member, has_run};

use super::plan::{NewcomerPlan, NewcomerRole};
use super::step::NewcomerStep;
use super::survey::Survey;
use super::wait::{Absence, Peer, Wait};
use crate::admission::bootstrap::BootstrapDecision;
use crate::admission::handshake_identity::may_be_same_log;
use crate::admission::messages::{AdmissionResponse, RunningMember};
use crate::admission::rejoin::{RejoinRequest, find_by_peer_urls};

/// The running members of the log that a newcomer joins.
pub(super) struct RunningLog {
    responders: Vec<(Peer, RunningMember)>,
    /// The responder whose member list counts.
    pub(super) most_advanced: RunningMember,
}

/// The ids with which a newcomer may enter a log.
pub(super) struct Entry {
    pub(super) member: MemberId,
    pub(super) directory: DirectoryId,
}

/// What the responders know of a member's directory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Known {
    Nothing,
    /// It has taken part in the bootstrap, but nobody has met it since.
    AtBootstrap(DirectoryId),
    /// The newest one that a responder has met, or that the log records.
    Recorded(DirectoryId),
    /// Unrelated directories, or a member that has served before directories were recorded.
    Unidentified,
}

impl RunningLog {
    /// All of `running` if they share a log, or else those of the only log that has a leader.
    pub(super) fn among(mut running: Vec<(&Peer, &RunningMember)>) -> Result<Self, Wait> {
        if let Some(&(_, led)) = running.iter().find(|(_, member)| member.has_leader) {
            running.retain(|(_, member)| member.has_leader || have_same_log(member, led));
        }
        let members = || running.iter().map(|(_, member)| *member);
        if !members().all(|one| members().all(|other| have_same_log(one, other))) {
            let peers = running.iter().map(|(peer, _)| (*peer).clone());
            return Err(Wait::DifferentLogs(peers.collect()));
        }
        // A member that has joined lists no members until it has its snapshot.
        let with_list = members().filter(|member| !member.members.is_empty());
        let most_advanced = with_list.max_by_key(|it| it.applied_index()).ok_or(Wait::Snapshot)?;
        Ok(Self {
            most_advanced: most_advanced.clone(),
            responders: running.iter().map(|&(peer, it)| (peer.clone(), it.clone())).collect(),
        })
    }

    pub(super) fn id(&self) -> Option<LogId> {
        self.members().find_map(|member| member.handshake_identity.log)
    }

    pub(super) fn bootstrap(&self) -> Option<&BootstrapDecision> {
        self.members().find_map(|member| member.bootstrap.as_ref())
    }

    /// If not, a member that begins with the first state could form a quorum of former voters.
    pub(super) fn has_initial_voters(&self, plan: &NewcomerPlan) -> bool {
        let initial: BTreeSet<_> = plan.bootstrap_peers.iter().map(|it| it.id).collect();
        initial == self.voters().map(|it| it.id).collect()
    }

    /// Breaks with the step to take instead of entering.
    pub(super) fn decide(
        &self,
        survey: &Survey<'_>,
        find_own_id: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> ControlFlow<NewcomerStep, Entry> {
        let Some(own) = self.find_own_member(survey, find_own_id) else {
            // With `--auto-rejoin`, the responders may lag, or the member may be added soon.
            let unlisted = || NewcomerStep::NotInCluster(Box::new(self.most_advanced.clone()));
            return Break(self.replace(survey, MemberId(0)).unwrap_or_else(unlisted));
        };
        let member = MemberId(own.id);
        let this = survey.record.directory_id;
        let known = self.known_directory(own);
        let missing = self.missing_voters(survey, own);
        let (directory, is_unanimous) = match known {
            Known::Recorded(it) | Known::AtBootstrap(it) if it == this || this.succeeds(it) => {
                return Continue(Entry { member, directory: this });
            }
            Known::Nothing | Known::AtBootstrap(_) => (this, missing.is_empty()),
            Known::Recorded(former) if !has_run(own) => {
                RarePath::RepeatedJoin.mark_test_coverage();
                let others: Vec<_> = self.voters().filter(|it| it.id != own.id).collect();
                let is_pair = matches!(others[..], [other] if has_run(other));
                (former.successor(), is_pair && missing.is_empty())
            }
            Known::Recorded(_) | Known::Unidentified => return Break(self.refuse(survey, member)),
        };
        // Restored data come with the initial voters, which only a member that has forgotten
        // nothing may still believe in.
        let may_forget = !is_unanimous || directory != this;
        if may_forget
            && survey.record.restored_from.is_some()
            && !self.has_initial_voters(survey.plan)
        {
            return Break(self.refuse(survey, member));
        }
        if is_unanimous {
            RarePath::UnanimousProof.mark_test_coverage();
            return Continue(Entry { member, directory });
        }
        // A log records directories only once it has an id.
        if self.id().is_some() && self.members().any(|it| it.has_leader) {
            return Break(self.ask_leader(RejoinRequest {
                member: own.id,
                name: own.name.clone(),
                peer_urls: own.peer_urls.clone(),
                directory_id: directory.0,
                keeps_id: true,
            }));
        }
        RarePath::WaitForProof.mark_test_coverage();
        Break(NewcomerStep::Wait(Wait::Proof { missing, running: self.peers() }))
    }

    /// For an id that this directory cannot take.
    fn refuse(&self, survey: &Survey<'_>, member: MemberId) -> NewcomerStep {
        if survey.record.restored_from.is_some() {
            RarePath::WaitAfterRepeatedRestore.mark_test_coverage();
            return NewcomerStep::Wait(Wait::RepeatedRestore(self.peers()));
        }
        self.replace(survey, member).unwrap_or(NewcomerStep::KnownWithOtherDirectory(member))
    }

    /// `None` without `--auto-rejoin`, and for restored data, which are tied to their member id.
    fn replace(&self, survey: &Survey<'_>, member: MemberId) -> Option<NewcomerStep> {
        let may_replace = survey.plan.rejoins && survey.record.restored_from.is_none();
        let own = survey.plan.own_initial_member().filter(|_| may_replace)?;
        Some(self.ask_leader(RejoinRequest {
            member: member.0,
            name: own.name.clone(),
            peer_urls: own.peer_urls.clone(),
            directory_id: survey.record.directory_id.0,
            keeps_id: false,
        }))
    }

    /// Asks all responders, because any of them may be unable to grant it.
    fn ask_leader(&self, request: RejoinRequest) -> NewcomerStep {
        let peers = self.responders.iter().map(|(peer, _)| peer.urls.clone()).collect();
        NewcomerStep::Rejoin { peers, request }
    }

    fn known_directory(&self, member: &Member) -> Known {
        let id = MemberId(member.id);
        let mut met = self.members().filter_map(|it| it.handshake_identity.directory_ids.get(&id));
        let newest = met.clone().copied().reduce(|a, b| if b.succeeds(a) { b } else { a });
        match newest {
            Some(newest) if met.all(|it| *it == newest || newest.succeeds(*it)) => {
                Known::Recorded(newest)
            }
            None if !has_run(member) => self
                .bootstrap()
                .and_then(|it| it.directory_ids.get(&id))
                .map_or(Known::Nothing, |it| Known::AtBootstrap(*it)),
            _ => Known::Unidentified,
        }
    }

    /// The voters other than `own` that cannot say which directories they have met.
    ///
    /// One that is a newcomer itself has met none, provided that it has had no other directory.
    /// The responders can rule that out unless such newcomers are a quorum by themselves.
    fn missing_voters(&self, survey: &Survey<'_>, own: &Member) -> Vec<(Peer, Absence)> {
        let runs = |id| self.members().any(|it| it.member.0 == id && !it.is_superseded);
        let mut missing = Vec::new();
        let mut unknown = Vec::new();
        for voter in self.voters().filter(|it| it.id != own.id && !runs(it.id)) {
            let peer = Peer::from(voter);
            let reply = survey.all().find(|(asked, _)| asked.shares_url_with(&peer));
            let directory = match reply.map(|(_, reply)| reply) {
                Some(Ok(AdmissionResponse::BootstrapPeer(it))) => Ok(Some(it.directory_id)),
                Some(Ok(AdmissionResponse::Joining | AdmissionResponse::Restoring)) => Ok(None),
                Some(Ok(AdmissionResponse::Running(_))) => Err(Absence::OtherData),
                Some(Err(reason)) => Err(Absence::Silent(reason.clone())),
                None => Err(Absence::Silent("it was not asked".to_owned())),
            };
            match (directory, self.known_directory(voter)) {
                (Err(absence), _) => missing.push((peer, absence)),
                (Ok(_), Known::Nothing) => unknown.push((peer, Absence::NoData)),
                (Ok(Some(now)), Known::AtBootstrap(it) | Known::Recorded(it)) if now == it => {}
                (Ok(_), _) => missing.push((peer, Absence::NoData)),
            }
        }
        if 2 * (unknown.len() + usize::from(!own.is_learner)) > self.voters().count() {
            missing.append(&mut unknown);
        }
        missing
    }

    /// `find_own_id` matches all of `--initial-cluster` against the member list, as etcd does for a
    /// joiner, which does not know its id.
    fn find_own_member(
        &self,
        survey: &Survey<'_>,
        find_own_id: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> Option<&Member> {
        let Survey { plan, record, .. } = survey;
        let listed = &self.most_advanced.members;
        // `--auto-rejoin` looks for the peer URLs first, since a member gets a new id when it is
        // replaced.
        if plan.rejoins
            && record.restored_from.is_none()
            && let Some(own) = plan.own_initial_member()
            && let Some(found) = find_by_peer_urls(listed.iter(), &own.peer_urls)
        {
            return Some(found);
        }
        let id = match plan.role {
            NewcomerRole::Joiner => find_own_id(&self.most_advanced)?,
            NewcomerRole::BootstrapPeer | NewcomerRole::Restorer => plan.identity.member,
        };
        listed.iter().find(|member| member.id == id.0)
    }

    fn members(&self) -> impl Iterator<Item = &RunningMember> + Clone {
        self.responders.iter().map(|(_, member)| member)
    }

    fn peers(&self) -> Vec<Peer> {
        self.responders.iter().map(|(peer, _)| peer.clone()).collect()
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.most_advanced.members.iter().filter(|member| !member.is_learner)
    }
}

fn have_same_log(one: &RunningMember, other: &RunningMember) -> bool {
    one.cluster == other.cluster
        && may_be_same_log(one.handshake_identity.log, other.handshake_identity.log)
        && one.handshake_identity.nonces.fork(&other.handshake_identity.nonces).is_none()
}

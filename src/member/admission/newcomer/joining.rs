//! A newcomer has reached running members: decides whether it takes an id, replaces a member, or
//! waits.

use urd_base::identity::{InitialMember, MemberIdentity};
use urd_base::ids::MemberId;
use urd_store::members::{Member, has_run};

use super::join_plan::{IdUse, JoinFacts, JoinPlan, RejoinPolicy};
use super::repeated_join::Forgetting;
use super::wait::{Absence, Wait};
use super::{Admitted, Newcomer, NewcomerRole, NewcomerStep};
use crate::admission::handshake_identity::{describe_log, may_be_same_log};
use crate::admission::messages::{BootstrapPeer, RunningMember};
use crate::admission::rejoin::{RejoinRequest, find_by_peer_urls};

impl Newcomer {
    /// If there is a reason, the caller treats `member` as if it had not responded.
    pub(super) fn reason_not_to_join(&self, member: &RunningMember) -> Option<Absence> {
        if self.cluster().is_some_and(|cluster| cluster != member.cluster) {
            return Some(Absence::ClusterMismatch(member.cluster));
        }
        // An empty directory fits any log, and a restored one only a log that began with its data.
        self.record.restored_from?;
        if member.bootstrap.as_ref().is_some_and(|it| self.record.has_first_data_of(it)) {
            return None;
        }
        let log = describe_log(member.handshake_identity.log);
        Some(Absence::Other(format!(
            "it runs with other data ({log}). Either restore it from the same backup and with the same tool as this member, or \
             move the data directory of this member away and let it join"
        )))
    }

    /// Takes the id that the `running` members list for this process, unless that id has run on
    /// another directory, whose votes and entries are lost. In that case the process is refused or,
    /// with `--auto-rejoin`, asks the leader to replace the member. `waiting` are the peers that
    /// have responded, but are not admitted yet.
    pub(super) fn join(
        &mut self,
        running: Vec<RunningMember>,
        waiting: &[BootstrapPeer],
        find_own_id: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> NewcomerStep {
        let Some(members) = members_of_joinable_log(running) else {
            return NewcomerStep::Wait(Wait::DifferentLogs);
        };
        // A member that has joined lists no members until it has its snapshot.
        let with_member_list = members.iter().filter(|member| !member.members.is_empty());
        let Some(most_advanced) = with_member_list.max_by_key(|member| member.applied_index())
        else {
            return NewcomerStep::Wait(Wait::Snapshot);
        };
        let own_member = self.find_own_member(most_advanced, find_own_id);
        let facts = JoinFacts {
            id_use: own_member
                .map_or(IdUse::NotListed, |own| self.id_use(own, most_advanced, &members, waiting)),
            policy: match (self.plan.rejoins, self.record.restored_from) {
                (false, _) => RejoinPolicy::Manual,
                (true, None) => RejoinPolicy::Automatic,
                (true, Some(_)) => RejoinPolicy::AutomaticWithFixedId,
            },
            is_restored: self.record.restored_from.is_some(),
            records_directories: most_advanced.handshake_identity.log.is_some(),
        };
        let id = MemberId(own_member.map_or(0, |own| own.id));
        let request = RejoinRequest { member: id.0, ..Default::default() };
        match facts.plan() {
            JoinPlan::TakeId => self.admit(id, most_advanced, &members),
            JoinPlan::StartOverAs(directory_id) => {
                self.record.directory_id = directory_id;
                self.admit(id, most_advanced, &members)
            }
            JoinPlan::RecordDirectory => self.request_rejoin(
                most_advanced,
                RejoinRequest { is_first_directory: true, ..request },
            ),
            JoinPlan::ReplaceMember => self.request_rejoin(most_advanced, request),
            JoinPlan::WaitForVoters => NewcomerStep::Wait(Wait::LaggingVoters),
            JoinPlan::WaitForRestores => NewcomerStep::Wait(Wait::RepeatedRestore),
            JoinPlan::RefuseUsedId => NewcomerStep::KnownWithOtherDirectory(id),
            JoinPlan::RefuseUnlisted => NewcomerStep::NotInCluster(Box::new(most_advanced.clone())),
        }
    }

    /// After an interrupted join, this also remembers the ends of the voters' logs for the next
    /// attempt.
    fn id_use(
        &mut self,
        own: &Member,
        most_advanced: &RunningMember,
        members: &[RunningMember],
        waiting: &[BootstrapPeer],
    ) -> IdUse {
        let id = MemberId(own.id);
        let this = self.record.directory_id;
        let mut known =
            members.iter().filter_map(|it| it.handshake_identity.directory_ids.get(&id).copied());
        let newest = known.clone().reduce(|a, b| if b.succeeds(a) { b } else { a });
        let at_bootstrap =
            members.iter().find_map(|it| it.bootstrap.as_ref()?.directory_ids.get(&id).copied());
        match (newest, at_bootstrap) {
            (Some(_), _) if known.all(|it| it == this) => IdUse::ThisDirectory,
            (Some(_), Some(_)) if self.record.restored_from.is_none() => IdUse::OtherDirectory,
            (Some(former), _) => match self.repeated_join.judge(own, most_advanced, members) {
                Forgetting::Safe => IdUse::InterruptedJoin(former),
                Forgetting::Later => IdUse::InterruptedJoinWhileVotersLag,
                Forgetting::Unsafe => IdUse::OtherDirectory,
            },
            // A log without an id has no directory ids either, so `has_run` is the fallback.
            (None, _) if has_run(own) => IdUse::OtherDirectory,
            (None, Some(first)) if first == this => IdUse::ThisDirectory,
            (None, Some(_)) if self.are_others_restored_again(most_advanced, members, waiting) => {
                IdUse::Never
            }
            (None, Some(_)) if !was_in_no_quorum(most_advanced, members) => IdUse::OtherDirectory,
            (None, _) if all_other_voters_respond(id, most_advanced, members) => IdUse::Never,
            (None, _) => IdUse::UnknownWhileVotersAreSilent,
        }
    }

    /// Whether the `running` members have never had a leader, and all other voters have been
    /// restored from the same backup since. Their former directories may have been a quorum, but the
    /// operator has discarded each of them. An empty directory proves no such intent, because its
    /// volume may only be missing.
    fn are_others_restored_again(
        &self,
        most_advanced: &RunningMember,
        running: &[RunningMember],
        waiting: &[BootstrapPeer],
    ) -> bool {
        let backup = self.record.restored_from;
        let is_accounted_for = |id: MemberId| {
            id == self.plan.identity.member
                || running.iter().any(|it| it.member == id)
                || waiting.iter().any(|it| it.id() == id && it.restored_from == backup)
        };
        backup.is_some()
            && !running.iter().any(RunningMember::has_had_leader)
            && most_advanced.members.iter().all(|voter| is_accounted_for(MemberId(voter.id)))
    }

    fn own_initial_member(&self) -> Option<&InitialMember> {
        self.plan.bootstrap_peers.iter().find(|peer| peer.id == self.plan.identity.member.0)
    }

    /// `find_own_id` matches all of `--initial-cluster` against the member list, as etcd does for a
    /// joiner, which does not know its id.
    fn find_own_member<'a>(
        &self,
        running: &'a RunningMember,
        find_own_id: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> Option<&'a Member> {
        let by_id = |id: MemberId| running.members.iter().find(|member| member.id == id.0);
        let has_restored_data = self.record.restored_from.is_some();
        if has_restored_data {
            return by_id(self.plan.identity.member);
        }
        // `--auto-rejoin` looks for the peer URLs first, since a member gets a new id when it is
        // replaced.
        if self.plan.rejoins
            && let Some(own) = self.own_initial_member()
            && let Some(found) = find_by_peer_urls(running.members.iter(), &own.peer_urls)
        {
            return Some(found);
        }
        match self.plan.role {
            NewcomerRole::Joiner => by_id(find_own_id(running)?),
            NewcomerRole::BootstrapPeer | NewcomerRole::Restorer => {
                by_id(self.plan.identity.member)
            }
        }
    }

    /// Completes `request`, and addresses it to all other members because the leader is unknown.
    fn request_rejoin(&self, running: &RunningMember, request: RejoinRequest) -> NewcomerStep {
        let Some(own_member) = self.own_initial_member() else {
            return NewcomerStep::NotInCluster(Box::new(running.clone()));
        };
        let urls = running.members.iter().map(|member| member.peer_urls.clone());
        let own_in_list = find_by_peer_urls(running.members.iter(), &own_member.peer_urls);
        let peers =
            urls.filter(|urls| own_in_list.is_none_or(|it| it.peer_urls != *urls)).collect();
        let request = RejoinRequest {
            name: own_member.name.clone(),
            peer_urls: own_member.peer_urls.clone(),
            directory_id: self.record.directory_id.0,
            ..request
        };
        NewcomerStep::Rejoin { peers, request }
    }

    /// Binds this directory to the log of `members`, and decides whether it needs a snapshot.
    fn admit(
        &mut self,
        id: MemberId,
        most_advanced: &RunningMember,
        members: &[RunningMember],
    ) -> NewcomerStep {
        let identity = MemberIdentity { cluster: most_advanced.cluster, member: id };
        let log = members.iter().find_map(|member| member.handshake_identity.log);
        let bootstrap = members.iter().find_map(|member| member.bootstrap.clone());
        let log_began_with_own_data = match &bootstrap {
            Some(bootstrap) => self.record.has_first_data_of(bootstrap),
            // A log of an earlier release or of etcd is assumed to have begun empty. This directory
            // is empty too, because `reason_not_to_join` keeps a restored one out of such a log.
            None => log.is_none_or(|log| log.assigned_by_upgrade),
        };
        let is_bootstrap_peer =
            self.plan.role != NewcomerRole::Joiner && identity == self.plan.identity;
        let snapshot_sources = if is_bootstrap_peer && log_began_with_own_data {
            None
        } else {
            Some(most_advanced.members.clone())
        };
        self.record.admit(log, most_advanced.handshake_identity.directory_ids.clone(), bootstrap);
        NewcomerStep::Admitted(Admitted { identity, snapshot_sources })
    }
}

pub(super) fn have_same_log(one: &RunningMember, other: &RunningMember) -> bool {
    one.cluster == other.cluster
        && may_be_same_log(one.handshake_identity.log, other.handshake_identity.log)
        && one.handshake_identity.nonces.fork(&other.handshake_identity.nonces).is_none()
}

/// Selects the members that a new process joins: all of `running` if they share one raft log, or
/// else those of the only log that has a leader. `None` if the logs differ, and none or several
/// have a leader.
fn members_of_joinable_log(mut running: Vec<RunningMember>) -> Option<Vec<RunningMember>> {
    if let Some(with_leader) = running.iter().find(|member| member.has_leader).cloned() {
        running.retain(|member| member.has_leader || have_same_log(member, &with_leader));
    }
    let all_have_same_log =
        running.iter().all(|one| running.iter().all(|other| have_same_log(one, other)));
    all_have_same_log.then_some(running)
}

/// The voters that are not among the `responders`. `None` if they are a quorum.
fn silent_minority(
    most_advanced: &RunningMember,
    responders: &[RunningMember],
) -> Option<Vec<MemberId>> {
    let voters = most_advanced.members.iter().filter(|it| !it.is_learner).map(|it| MemberId(it.id));
    let silent: Vec<_> =
        voters.clone().filter(|id| responders.iter().all(|it| it.member != *id)).collect();
    (2 * silent.len() <= voters.count()).then_some(silent)
}

/// Whether a member that none of the `responders` has met cannot have been in a quorum.
/// A silent voter may have met it. However, if every quorum needs a responder, and those have met no
/// silent voter, then only responders have been leaders.
fn was_in_no_quorum(most_advanced: &RunningMember, responders: &[RunningMember]) -> bool {
    let was_met = |id: &MemberId| {
        responders.iter().any(|it| it.handshake_identity.directory_ids.contains_key(id))
    };
    silent_minority(most_advanced, responders).is_some_and(|silent| !silent.iter().any(was_met))
}

fn all_other_voters_respond(
    own: MemberId,
    most_advanced: &RunningMember,
    responders: &[RunningMember],
) -> bool {
    let mut others =
        most_advanced.members.iter().filter(|voter| !voter.is_learner && voter.id != own.0);
    others.all(|voter| responders.iter().any(|member| member.member.0 == voter.id))
}

//! A newcomer has reached running members: decides whether it takes an id, replaces a member, or
//! waits.

use urd_base::history::DirectoryId;
use urd_base::identity::{InitialMember, MemberIdentity};
use urd_base::ids::MemberId;
use urd_base::version::{Feature, Version};
use urd_store::members::{Member, has_run};

use super::repeated_join::Forgetting;
use super::wait::{Absence, Wait};
use super::{Admitted, Newcomer, NewcomerRole, NewcomerStep};
use crate::admission::handshake_identity::{describe_log, may_be_same_log};
use crate::admission::messages::RunningMember;
use crate::admission::rejoin::{RejoinRequest, find_by_peer_urls};

impl Newcomer {
    /// If there is a reason, the caller treats `member` as if it had not responded.
    pub(super) fn reason_not_to_join(&self, member: &RunningMember) -> Option<Absence> {
        let own_identity = self.plan.identity;
        if self.cluster().is_some_and(|cluster| cluster != member.cluster) {
            return Some(Absence::ClusterMismatch(member.cluster));
        }
        // An empty directory fits any log. A restored one fits only a log that began with the same
        // data, and in which this member has had no other directory.
        self.record.restored_from?;
        let has_same_data =
            member.bootstrap.as_ref().is_some_and(|it| self.record.has_first_data_of(it));
        let knows_other_disk = member
            .handshake_identity
            .directory_ids
            .get(&own_identity.member)
            .is_some_and(|it| *it != self.record.directory_id);
        if has_same_data {
            const REMEDY: &str = "it knows this member with a different data directory. Move this one away, and \
                 replace the member with `member remove` and `member add`; or stop all members, \
                 and restore them all again";
            return knows_other_disk.then(|| Absence::Other(REMEDY.to_owned()));
        }
        let log = describe_log(member.handshake_identity.log);
        Some(Absence::Other(format!(
            "it runs with other data ({log}). Either restore it from the same backup and with the same tool as this member, or \
             move the data directory of this member away and let it join"
        )))
    }

    /// Takes the id that the `running` members list for this process, unless that id has run on
    /// another directory, whose votes and entries are lost. In that case the process is refused or,
    /// with `--auto-rejoin`, asks the leader to replace the member.
    pub(super) fn join(
        &mut self,
        running: Vec<RunningMember>,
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
        // A restored backup ties the directory to its member id, and a replacement would get a new
        // one.
        let may_replace_itself = self.plan.rejoins && self.record.restored_from.is_none();
        let Some(own_member) = self.find_own_member(most_advanced, find_own_id) else {
            if may_replace_itself {
                // An earlier release replaces a member in two entries, and may have only removed
                // this one so far. A request without a member id asks the leader to add the
                // replacement.
                return self.request_rejoin(most_advanced, RejoinRequest::default());
            }
            return NewcomerStep::NotInCluster(Box::new(most_advanced.clone()));
        };
        let id = MemberId(own_member.id);
        // An earlier release records no directory ids, so `has_run` is the fallback.
        let known_disks: Vec<DirectoryId> = members
            .iter()
            .filter_map(|member| member.handshake_identity.directory_ids.get(&id).copied())
            .collect();
        let is_own_disk = |directory_id: &DirectoryId| *directory_id == self.record.directory_id;
        let bootstrap_disk =
            members.iter().find_map(|member| member.bootstrap.as_ref()?.directory_ids.get(&id));
        let ran_on_other_disk = if known_disks.is_empty() {
            let had_other_disk = bootstrap_disk.is_some_and(|it| !is_own_disk(it));
            has_run(own_member) || (had_other_disk && !was_in_no_quorum(most_advanced, &members))
        } else {
            !known_disks.iter().all(is_own_disk)
        };
        let has_successors = Version(most_advanced.version).has(Feature::RepeatedJoins);
        // Before that version, only a replacement shuts out the former directory.
        let prefers_replacement =
            !has_successors && may_replace_itself && members.iter().any(|it| it.has_leader);
        let was_added = bootstrap_disk.is_none();
        let newest_disk =
            known_disks.iter().copied().reduce(|a, b| if b.succeeds(a) { b } else { a });
        if let Some(former) = newest_disk
            && ran_on_other_disk
            && was_added
            && !prefers_replacement
        {
            match self.repeated_join.judge(own_member, most_advanced, &members) {
                Forgetting::Safe => {
                    self.record.directory_id =
                        if has_successors { former.successor() } else { former };
                    return self.admit(id, most_advanced, &members);
                }
                Forgetting::Later if !may_replace_itself => {
                    return NewcomerStep::Wait(Wait::LaggingVoters);
                }
                Forgetting::Later | Forgetting::Unsafe => {}
            }
        }
        if ran_on_other_disk && may_replace_itself {
            return self.request_rejoin(
                most_advanced,
                RejoinRequest { member: id.0, ..Default::default() },
            );
        }
        if ran_on_other_disk {
            return NewcomerStep::KnownWithOtherDisk(id);
        }
        let can_record_disks = Version(most_advanced.version).has(Feature::Histories);
        let took_part_in_bootstrap = bootstrap_disk.is_some_and(is_own_disk);
        if known_disks.is_empty()
            && !took_part_in_bootstrap
            && self.plan.rejoins
            && can_record_disks
            && !all_other_voters_respond(id, most_advanced, &members)
        {
            // With `--auto-rejoin`, an empty directory may be a lost one; without it, the operator
            // asserts that it is new. The id seems unused, but a silent voter may know a former
            // disk of it, whose acknowledged entries are lost. So the leader must first write this
            // disk to the log. That entry is committed without this member, which proves that a
            // majority of the voters has all committed entries.
            let request = RejoinRequest { member: id.0, is_first_disk: true, ..Default::default() };
            return self.request_rejoin(most_advanced, request);
        }
        self.admit(id, most_advanced, &members)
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

/// Selects the members that a new process joins: all of `running` if they share one raft log, or
/// else those of the only log that has a leader. `None` if the logs differ, and none or several
/// have a leader.
fn members_of_joinable_log(mut running: Vec<RunningMember>) -> Option<Vec<RunningMember>> {
    let have_same_log = |one: &RunningMember, other: &RunningMember| {
        one.cluster == other.cluster
            && may_be_same_log(one.handshake_identity.log, other.handshake_identity.log)
            && one.handshake_identity.nonces.fork(&other.handshake_identity.nonces).is_none()
    };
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

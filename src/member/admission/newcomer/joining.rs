//! A newcomer has reached running members: decides whether it takes an id, replaces a member, or waits.

use urd_base::history::DiskId;
use urd_base::identity::{InitialMember, MemberIdentity};
use urd_base::ids::MemberId;
use urd_base::version::{Feature, Version};
use urd_store::members::{Member, has_run};

use super::wait::{self, Wait};
use super::{Admitted, Newcomer, NewcomerRole, NewcomerStep};
use crate::admission::card::{describe, may_share};
use crate::admission::messages::RunningMember;
use crate::admission::rejoin::{RejoinRequest, with_urls};

impl Newcomer {
    /// Why this newcomer cannot join the log of the running `member`. Such a member counts like one that does not respond.
    pub(super) fn why_foreign(&self, member: &RunningMember) -> Option<String> {
        let own = self.plan.identity;
        if self.cluster().is_some_and(|cluster| cluster != member.cluster) {
            return Some(wait::other_cluster(member.cluster));
        }
        // An empty directory fits any log. One with restored data (`seed`) fits only a log that began with the same data, and
        // that knows no other disk of this member.
        let seed = self.record.seed?;
        let has_same_data = member.founding.as_ref().is_some_and(|it| it.seed == Some(seed));
        let is_known = member.card.disks.get(&own.member).is_some_and(|it| *it != self.record.disk);
        if has_same_data && !is_known {
            return None;
        }
        let log = describe(member.card.log);
        Some(format!(
            "it runs with other data ({log}). Either restore it from the same backup as this member, or move the data directory \
             of this member away and let it join"
        ))
    }

    /// Decides how this process, whose directory belongs to no raft log yet, enters the cluster of the `running` members. It
    /// takes the id that they list for it, unless that id has run on another disk, whose votes and entries are lost. Then it is
    /// refused, or with `--auto-rejoin` asks the leader to replace that member. `find_own` finds an added member in a list.
    pub(super) fn join(
        &mut self,
        running: Vec<RunningMember>,
        find_own: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> NewcomerStep {
        let Some(members) = of_one_log(running) else { return NewcomerStep::Wait(Wait::Histories) };
        // A member that has joined lists no members until it has its snapshot.
        let listing = members.iter().filter(|member| !member.members.is_empty());
        let Some(newest) = listing.max_by_key(|member| member.card.marks.applied) else {
            return NewcomerStep::Wait(Wait::Snapshot);
        };
        let Some(own) = self.own_record(newest, find_own) else {
            if self.plan.rejoins && self.record.seed.is_none() {
                // An earlier release replaces a member in two entries, and this member may be between them.
                return self.ask_leader(newest, RejoinRequest::default());
            }
            return NewcomerStep::Unknown(Box::new(newest.clone()));
        };
        let id = MemberId(own.id);
        // The disks that the running members know for this id. An earlier release records none, so then `has_run` decides.
        let known: Vec<DiskId> =
            members.iter().filter_map(|member| member.card.disks.get(&id).copied()).collect();
        let is_own = |disk: &DiskId| *disk == self.record.disk;
        let is_lost = if known.is_empty() { has_run(own) } else { !known.iter().all(is_own) };
        if is_lost && self.plan.rejoins && self.record.seed.is_none() {
            return self.ask_leader(newest, RejoinRequest { member: id.0, ..Default::default() });
        }
        if is_lost {
            return NewcomerStep::Known(id);
        }
        let can_record = Version(newest.version).has(Feature::Histories);
        if known.is_empty() && self.plan.rejoins && can_record && !all_respond(id, newest, &members)
        {
            // The id seems unused, but a silent voter may know a former disk of it, whose acknowledged entries are lost. So the
            // leader must first write this disk to the log. That entry is committed without this member, which proves that a
            // majority of the voters has all committed entries.
            let request = RejoinRequest { member: id.0, is_first_disk: true, ..Default::default() };
            return self.ask_leader(newest, request);
        }
        self.admit(id, newest, &members)
    }

    fn own(&self) -> Option<&InitialMember> {
        self.plan.founders.iter().find(|founder| founder.id == self.plan.identity.member.0)
    }

    /// This member in the list of `running`. With restored data (`seed`) only its id counts. Otherwise `--auto-rejoin` looks for
    /// its peer URLs first, since a member gets a new id when it is replaced.
    fn own_record<'a>(
        &self,
        running: &'a RunningMember,
        find_own: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> Option<&'a Member> {
        let by_id = |id: MemberId| running.members.iter().find(|member| member.id == id.0);
        if self.record.seed.is_some() {
            return by_id(self.plan.identity.member);
        }
        if self.plan.rejoins
            && let Some(found) = with_urls(running.members.iter(), &self.own()?.peer_urls)
        {
            return Some(found);
        }
        match self.plan.role {
            NewcomerRole::Joiner => by_id(find_own(running)?),
            NewcomerRole::Founder | NewcomerRole::Restorer => by_id(self.plan.identity.member),
        }
    }

    /// Completes `request` with this process's name, peer URLs and disk. It goes to all other members that `running` lists, since
    /// only the leader grants it, and the leader is not known here.
    fn ask_leader(&self, running: &RunningMember, request: RejoinRequest) -> NewcomerStep {
        let Some(own) = self.own() else { return NewcomerStep::Unknown(Box::new(running.clone())) };
        let urls = running.members.iter().map(|member| member.peer_ur_ls.clone());
        let listed = with_urls(running.members.iter(), &own.peer_urls);
        let peers = urls.filter(|urls| listed.is_none_or(|own| own.peer_ur_ls != *urls)).collect();
        let request = RejoinRequest {
            name: own.name.clone(),
            peer_urls: own.peer_urls.clone(),
            disk: self.record.disk.0,
            ..request
        };
        NewcomerStep::Rejoin { peers, request }
    }

    /// Binds this directory to the log of the running `members`, as the member `id`, and decides whether it needs a snapshot.
    /// `newest` is the member that has applied the most entries.
    fn admit(
        &mut self,
        id: MemberId,
        newest: &RunningMember,
        members: &[RunningMember],
    ) -> NewcomerStep {
        let identity = MemberIdentity { cluster: newest.cluster, member: id };
        let log = members.iter().find_map(|member| member.card.log);
        let founding = members.iter().find_map(|member| member.founding.clone());
        // A founder makes the first state itself, from the flags or from its restored data, if the log began with that state.
        let began_alike = match &founding {
            Some(founding) => founding.seed == self.record.seed,
            // A log of an earlier release or of etcd has no record of its founding, and gets its id late, from an entry.
            None => log.is_none_or(|log| log.is_late),
        };
        let is_founder = self.plan.role != NewcomerRole::Joiner && identity == self.plan.identity;
        let running = if is_founder && began_alike { None } else { Some(newest.members.clone()) };
        self.record.admit(log, newest.card.disks.clone(), founding);
        NewcomerStep::Admitted(Admitted { identity, running })
    }
}

/// The members whose log a newcomer joins: all if they have one log, or else those whose log alone has a leader.
fn of_one_log(mut running: Vec<RunningMember>) -> Option<Vec<RunningMember>> {
    let share = |one: &RunningMember, other: &RunningMember| {
        one.cluster == other.cluster
            && may_share(one.card.log, other.card.log)
            && one.card.marks.fork(&other.card.marks).is_none()
    };
    if let Some(led) = running.iter().find(|member| member.has_leader).cloned() {
        running.retain(|member| member.has_leader || share(member, &led));
    }
    let is_one = running.iter().all(|one| running.iter().all(|other| share(one, other)));
    if is_one { Some(running) } else { None }
}

/// Whether each voter of `newest` but `own` is among `members`.
fn all_respond(own: MemberId, newest: &RunningMember, members: &[RunningMember]) -> bool {
    let mut others = newest.members.iter().filter(|voter| !voter.is_learner && voter.id != own.0);
    others.all(|voter| members.iter().any(|member| member.member.0 == voter.id))
}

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
    /// Why this newcomer cannot join the log of `member`. Such a member counts like one that does not respond.
    pub(super) fn why_foreign(&self, member: &RunningMember) -> Option<String> {
        let own = self.plan.identity;
        if self.cluster().is_some_and(|cluster| cluster != member.cluster) {
            return Some(wait::other_cluster(member.cluster));
        }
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

    pub(super) fn join(
        &mut self,
        running: Vec<RunningMember>,
        find_own: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> NewcomerStep {
        let Some(members) = of_one_log(running) else { return NewcomerStep::Wait(Wait::Histories) };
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
            // A silent member may have met a former disk of this id. The entry of a leader shows that a majority has all entries.
            let request = RejoinRequest { member: id.0, is_first_disk: true, ..Default::default() };
            return self.ask_leader(newest, request);
        }
        self.admit(id, newest, &members)
    }

    fn own(&self) -> Option<&InitialMember> {
        self.plan.founders.iter().find(|founder| founder.id == self.plan.identity.member.0)
    }

    /// This member in the list of `running`.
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

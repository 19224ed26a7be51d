//! The operator: replaces members that cannot start any more, and others now and then, one step at a time. Requests go to any
//! member, which sends them on to the leader.

use std::collections::BTreeMap;

use fastrand::Rng;
use urd_base::ids::MemberId;
use urd_base::version::Feature;
use urd_proto::etcdserverpb::{Member as Record, MemberPromoteRequest, MemberRemoveRequest};
use urd_store::command::{Command, MemberAdd};
use urd_store::members::Members;

use super::member::SimulatedMember;
use super::settings::Time;

/// A member as the first table of members has it.
pub(super) fn record(id: u64) -> Record {
    Record { id, peer_ur_ls: peer_urls(id), ..Record::default() }
}

fn peer_urls(id: u64) -> Vec<String> {
    vec![format!("http://127.0.0.1:{}", 20_000 + id)]
}

#[derive(Debug)]
pub(super) struct Admin {
    /// How many members there should be.
    size: usize,
    next_id: u64,
    /// A member that works and is to be replaced.
    pub(super) unwanted: Option<u64>,
    /// Until when the last request has no outcome.
    under_way: Option<Time>,
    /// The member whose removal was requested last. It may be removed at any time.
    removing: Option<u64>,
    /// Requests so far.
    pub(super) requests: u64,
}

impl Admin {
    pub(super) fn new(members: u64) -> Self {
        let size = usize::try_from(members).unwrap_or(usize::MAX);
        Self {
            size,
            next_id: members + 1,
            unwanted: None,
            under_way: None,
            removing: None,
            requests: 0,
        }
    }

    /// Whether `members` may be about to change.
    pub(super) fn is_changing(&self, members: &Members, now: Time) -> bool {
        let is_removing = self.removing.is_some_and(|id| members.get(MemberId(id)).is_some());
        self.unwanted.is_some() || is_removing || self.under_way.is_some_and(|until| now < until)
    }

    /// Requests the next change, if there is one to make. The last one was over after `patience`.
    pub(super) fn step(
        &mut self,
        members: &mut BTreeMap<u64, SimulatedMember>,
        now: Time,
        patience: Time,
        rng: &mut Rng,
    ) {
        if self.under_way.is_some_and(|until| now < until) {
            return;
        }
        let processes = members.values().filter_map(|member| member.process.as_ref());
        let newest = processes.map(|process| &process.view).max_by_key(|view| view.applied());
        let Some(known) = newest.map(|view| view.members().clone()) else { return };
        let Some(change) = self.next(&known, members, rng) else { return };
        let mut running: Vec<&mut SimulatedMember> =
            members.values_mut().filter(|member| member.process.is_some()).collect();
        let nth = rng.usize(..running.len());
        if let Some(process) = &mut running[nth].process {
            process.change_members(&change);
            if let Command::MemberRemove(removal) = &change {
                self.removing = Some(removal.id);
            }
            self.requests += 1;
            self.under_way = Some(now + patience);
        }
    }

    fn next(
        &mut self,
        known: &Members,
        members: &BTreeMap<u64, SimulatedMember>,
        rng: &mut Rng,
    ) -> Option<Command> {
        let is_lost = |id: u64| {
            members.get(&id).is_some_and(|member| member.hurt.is_some() || member.is_gone)
        };
        if let Some(lost) = known.iter().find(|member| is_lost(member.id)) {
            return Some(Command::MemberRemove(MemberRemoveRequest { id: lost.id }));
        }
        // Others promote themselves.
        let is_waiting = |member: &&Record| member.is_learner && !member.urd_auto_promote;
        if let Some(learner) = known.iter().find(is_waiting) {
            return Some(Command::MemberPromote(MemberPromoteRequest { id: learner.id }));
        }
        if known.iter().any(|member| member.is_learner) {
            return None;
        }
        // A request without a response may have been applied, too.
        if let Some(surplus) = known.iter().map(|member| member.id).max()
            && known.len() > self.size
        {
            return Some(Command::MemberRemove(MemberRemoveRequest { id: surplus }));
        }
        if known.len() < self.size {
            let id = self.next_id;
            self.next_id += 1;
            let may_promote = known.version().has(Feature::AutoPromotion);
            return Some(Command::MemberAdd(MemberAdd {
                id,
                peer_urls: peer_urls(id),
                is_learner: rng.bool(),
                learners_max: 1,
                auto_promotes: may_promote && id.is_multiple_of(2),
                ..MemberAdd::default()
            }));
        }
        // A lone member has no successor.
        if self.size <= 1 {
            return None;
        }
        let unwanted = self.unwanted?;
        if known.get(MemberId(unwanted)).is_none() {
            self.unwanted = None;
            return None;
        }
        // An operator does not remove a healthy member while another one is down.
        let runs =
            |id: u64| members.get(&id).is_some_and(|it| it.process.is_some() && !it.has_lied);
        if !known.iter().all(|member| runs(member.id)) {
            return None;
        }
        self.unwanted = None;
        Some(Command::MemberRemove(MemberRemoveRequest { id: unwanted }))
    }
}

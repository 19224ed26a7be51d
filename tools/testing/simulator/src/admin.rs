//! The operator, who replaces members that can no longer start, and occasionally healthy ones, one
//! step at a time. Requests go to any member, which forwards them to the leader.

use std::collections::BTreeMap;

use fastrand::Rng;
use urd_base::ids::MemberId;
use urd_proto::etcdserverpb::Member as Record;
use urd_store::members::Members;

use super::member::SimulatedMember;
use super::operator_calls::OperatorCall;
use super::settings::Time;

/// A member's record in the initial membership.
pub(super) fn record(id: u64) -> Record {
    Record { id, peer_urls: peer_urls(id), ..Record::default() }
}

/// The URLs of later machines sort after those of earlier ones.
fn peer_urls(machine: u64) -> Vec<String> {
    vec![format!("http://127.0.0.1:{}", 20_000 + machine)]
}

#[derive(Debug)]
pub(super) struct Admin {
    /// How many members there should be.
    size: usize,
    /// Number of the next machine. The service derives the member's id from its URL.
    next_machine: u64,
    /// A healthy member that is due to be replaced.
    pub(super) unwanted: Option<u64>,
    /// The deadline of the last request, which may be in flight until then.
    under_way: Option<Time>,
    /// The member whose removal was requested last. It may be removed at any time.
    removing: Option<u64>,
    pub(super) requests: u64,
}

impl Admin {
    pub(super) fn new(members: u64) -> Self {
        let size = usize::try_from(members).unwrap_or(usize::MAX);
        Self {
            size,
            next_machine: members + 1,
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

    /// Requests the next membership change, if one is needed. A request is assumed to have finished
    /// after `patience`.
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
            process.shards.operate(change);
            self.requests += 1;
            self.under_way = Some(now + patience);
        }
    }

    fn next(
        &mut self,
        known: &Members,
        members: &BTreeMap<u64, SimulatedMember>,
        rng: &mut Rng,
    ) -> Option<OperatorCall> {
        let is_lost = |id: u64| {
            members.get(&id).is_some_and(|member| member.unrecoverable.is_some() || member.is_gone)
        };
        if let Some(lost) = known.iter().find(|member| is_lost(member.id)) {
            return Some(self.remove(lost.id));
        }
        // Others promote themselves.
        let is_waiting = |member: &&Record| member.is_learner && !member.urd_auto_promote;
        if let Some(learner) = known.iter().find(is_waiting) {
            return Some(OperatorCall::promote_member(learner.id));
        }
        if known.iter().any(|member| member.is_learner) {
            return None;
        }
        // A request without a response may have been applied, too.
        if let Some(surplus) = known.iter().max_by_key(|member| &member.peer_urls)
            && known.len() > self.size
        {
            return Some(self.remove(surplus.id));
        }
        if known.len() < self.size {
            let machine = self.next_machine;
            self.next_machine += 1;
            let is_learner = rng.bool();
            let auto_promotes = is_learner && machine.is_multiple_of(2);
            return Some(OperatorCall::add_member(peer_urls(machine), is_learner, auto_promotes));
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
            |id: u64| members.get(&id).is_some_and(|it| it.process.is_some() && !it.is_damaged());
        if !known.iter().all(|member| runs(member.id)) {
            return None;
        }
        self.unwanted = None;
        Some(self.remove(unwanted))
    }

    fn remove(&mut self, id: u64) -> OperatorCall {
        self.removing = Some(id);
        OperatorCall::remove_member(id)
    }
}

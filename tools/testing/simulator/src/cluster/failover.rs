//! Pings and resets between members, and the bounds of the pauses after a leader's faults.

use super::super::member::Loss;
use super::super::settings::{MILLISECOND, Outage, Time};
use super::super::violation::{ClusterChecker, ClusterViolation};
use super::{ScheduledEvent, SimulatedCluster};

impl SimulatedCluster {
    /// A member exchanges a ping with each peer that it reaches, and gets that peer's condition.
    pub(super) fn ping(&mut self, id: u64) {
        for peer in self.running().into_iter().filter(|peer| *peer != id) {
            let is_cut =
                self.network.is_cut(id, peer, self.now) || self.network.is_cut(peer, id, self.now);
            let program = self.program(peer);
            if is_cut || self.paused_until(peer).is_some() || !program.talks_to(self.program(id)) {
                continue;
            }
            let condition = self.process(peer).and_then(|process| process.condition());
            if let Some(process) = self.process(id) {
                process.take_pong(peer, program, condition);
            }
        }
    }

    /// The kernel of a member whose process has ended resets its connections, and refuses new ones.
    pub(super) fn reset_connections(&mut self, id: u64) {
        for peer in self.running() {
            self.reset(id, peer);
        }
    }

    fn reset(&mut self, gone: u64, at: u64) {
        if let Some(time) = self.network.arrivals(&mut self.rng, gone, at, self.now).first() {
            self.at(*time, ScheduledEvent::Reset { gone, at });
        }
    }

    /// Makes some members suspect the leader. Returns false if there is none.
    pub(super) fn suspect_leader(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        for peer in self.running() {
            if peer != leader && self.rng.bool() {
                self.reset(leader, peer);
            }
        }
        true
    }

    /// Injects the settings' outage, if all members follow one leader and the last outage is long
    /// ago.
    pub(super) fn begin_outage(&mut self) -> bool {
        let (Some(outage), Some(leader)) = (self.settings.faults.outage, self.leader()) else {
            return false;
        };
        if self.now < self.next_outage
            || self.members.keys().any(|id| self.leader_of(*id) != Some(leader))
        {
            return false;
        }
        let tick = self.settings.tick;
        let until = self.now + 40 * tick;
        self.next_outage = until + 40 * tick;
        let bound = match outage {
            Outage::Killed => {
                self.lose(leader, Loss::Kill);
                50 * MILLISECOND
            }
            Outage::Frozen => {
                self.members.entry(leader).and_modify(|member| member.paused_until = until);
                5 * tick
            }
            Outage::Deaf => {
                self.running().into_iter().for_each(|peer| self.network.cut(peer, leader, until));
                5 * tick
            }
            Outage::CutFromOne => {
                let follower = leader % self.settings.members + 1;
                self.network.cut(leader, follower, until);
                self.network.cut(follower, leader, until);
                20 * tick
            }
        };
        self.after(bound, ScheduledEvent::OutageOver { leader, since: self.now });
        true
    }

    /// Checks that all members but the former `leader` follow another one, which has committed an
    /// entry.
    pub(super) fn end_outage(&self, former: u64, since: Time) -> Result<(), ClusterViolation> {
        let leader = self.leader_apart_from(former);
        let mut others = self.members.keys().filter(|id| **id != former);
        if self.is_calm || leader.is_some() && others.all(|id| self.leader_of(*id) == leader) {
            return Ok(());
        }
        Err(ClusterChecker::Failover.violation(format!(
            "{} us after the fault of leader {former}, not all members have another",
            self.now - since
        )))
    }

    fn leader(&self) -> Option<u64> {
        self.leader_apart_from(0)
    }

    fn leader_apart_from(&self, excluded: u64) -> Option<u64> {
        let mut others = self.members.values().filter(|member| member.id != excluded);
        others.find(|member| member.process.as_ref().is_some_and(|it| it.leads())).map(|it| it.id)
    }

    fn leader_of(&self, id: u64) -> Option<u64> {
        Some(self.members.get(&id)?.process.as_ref()?.leader()?.0)
    }
}

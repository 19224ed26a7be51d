//! Injects faults.

use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_store::View;
use urd_wal::disk::memory::InjectedFault as DiskFault;

use super::super::faults::Fault;
use super::super::member::{Loss, SimulatedMember};
use super::super::operator_calls::OperatorCall;
use super::super::settings::{Canary, Time};
use super::super::violation::{ClusterChecker, ClusterViolation};
use super::{ScheduledEvent, SimulatedCluster};

impl SimulatedCluster {
    pub(super) fn plan_fault(&mut self) {
        if let Some(at) = self.settings.faults.next(self.now, &mut self.rng) {
            self.at(at, ScheduledEvent::Fault);
        }
    }

    pub(super) fn fault(&mut self) -> Result<(), ClusterViolation> {
        if self.is_calm {
            return Ok(());
        }
        self.plan_fault();
        let settings = std::rc::Rc::clone(&self.settings);
        let Some(fault) = settings.faults.choose(&mut self.rng) else { return Ok(()) };
        let running: Vec<u64> = self.running();
        if running.is_empty() {
            return Ok(());
        }
        let id = running[self.rng.usize(..running.len())];
        if self.inject(fault, id, &running) {
            *self.fault_counts.entry(fault).or_default() += 1;
        }
        // Some faults need a pass of the process.
        self.work(id)
    }

    pub(super) fn running(&self) -> Vec<u64> {
        let running = self.members.iter().filter(|(_, member)| member.process.is_some());
        running.map(|(id, _)| *id).collect()
    }

    fn inject(&mut self, fault: Fault, id: u64, running: &[u64]) -> bool {
        let until = self.now + self.rng.u64(1..60 * self.settings.tick);
        match fault {
            Fault::Kill => self.lose(id, Loss::Kill),
            Fault::Power => self.lose(id, Loss::Power),
            Fault::PowerAt => {
                let operations = self.rng.u64(0..12);
                let disk = self.members.get(&id).map(|member| member.disk.clone());
                if let Some(disk) = disk {
                    disk.crash_at(disk.operations() + operations);
                    if self.settings.canary == Some(Canary::AckBeforeDurable) {
                        disk.set_lying(true);
                    }
                }
            }
            Fault::Blackout => running.iter().for_each(|id| self.lose(*id, Loss::Power)),
            Fault::Pause => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.paused_until = until;
                }
            }
            Fault::Isolate | Fault::Split | Fault::Cut | Fault::Clog => {
                return self.break_links(fault, id, until);
            }
            Fault::Slow => {
                let factor = self.rng.u64(2..200);
                if let Some(member) = self.members.get_mut(&id) {
                    member.slow = (factor, until);
                }
            }
            Fault::Suspect => return self.suspect_leader(),
            Fault::Outage => return self.begin_outage(),
            Fault::Stall => return self.stall(),
            Fault::StallLeader => return self.stall_leader(),
            Fault::Full | Fault::Fail => self.break_disk(fault, id, until),
            Fault::Damage => return self.damage(id),
            Fault::DamageAll => return self.damage_all(running),
            Fault::Decay => return self.decay(id),
            Fault::Lie => return self.lie(id, until),
            Fault::NoSpace => self.raise_alarm(id, until),
            Fault::Transfer => return self.transfer(running),
            Fault::Vote | Fault::RestartForRepair | Fault::Repaired | Fault::NoSoundCopy => {
                return false;
            }
            Fault::Replace => self.admin.unwanted = Some(id),
            Fault::Defragment | Fault::Stop => {
                let process = self.members.get_mut(&id).and_then(|it| it.process.as_mut());
                let Some(process) = process else { return false };
                match fault {
                    Fault::Defragment => process.shards.operate(OperatorCall::defragment()),
                    _ => process.stop(),
                }
            }
        }
        true
    }

    fn break_links(&mut self, fault: Fault, id: u64, until: Time) -> bool {
        let others: Vec<u64> = self.members.keys().copied().filter(|other| *other != id).collect();
        if others.is_empty() {
            return false;
        }
        let other = others[self.rng.usize(..others.len())];
        match fault {
            Fault::Isolate => {
                for other in others {
                    self.network.cut(id, other, until);
                    self.network.cut(other, id, until);
                }
            }
            Fault::Split => {
                let (here, there): (Vec<u64>, Vec<u64>) =
                    self.members.keys().partition(|_| self.rng.bool());
                for (a, b) in here.iter().flat_map(|a| there.iter().map(move |b| (*a, *b))) {
                    self.network.cut(a, b, until);
                    self.network.cut(b, a, until);
                }
            }
            Fault::Cut => self.network.cut(id, other, until),
            _ => self.network.clog(id, other, until),
        }
        true
    }

    /// Stalls all disks, unless their last stall ended less than ten ticks ago: waiting requests
    /// need that time.
    fn stall(&mut self) -> bool {
        let rest = 10 * self.settings.tick;
        if self.members.values().any(|member| member.stalled_until + rest > self.now) {
            return false;
        }
        let until = self.now + self.rng.u64(10..=30) * self.settings.tick;
        self.members.values_mut().for_each(|member| member.stalled_until = until);
        true
    }

    /// Stalls the leader's disk, unless another stall ended a short time ago.
    fn stall_leader(&mut self) -> bool {
        let now = self.now;
        let tick = self.settings.tick;
        if self.members.values().any(|member| member.stalled_until + 40 * tick > now) {
            return false;
        }
        let leads =
            |member: &&mut SimulatedMember| member.process.as_ref().is_some_and(|it| it.leads());
        let Some(leader) = self.members.values_mut().find(leads) else { return false };
        let hand_over_ticks = 5 * self.settings.election_ticks as u64 + 7;
        let stall_ticks = self.rng.u64(30..=hand_over_ticks + 30);
        leader.stalled_until = now + stall_ticks * tick;
        let member = leader.id;
        if self.settings.faults.only_stalls_leader()
            && self.settings.members > 2
            && stall_ticks > hand_over_ticks
        {
            self.at(now + hand_over_ticks * tick, ScheduledEvent::LeadAgain { member, since: now });
        }
        true
    }

    /// Checks that another member has taken over, shortly after the leader's disk has stalled for
    /// five election timeouts.
    pub(super) fn lead_again(&self, stalled: u64, since: Time) -> Result<(), ClusterViolation> {
        let leads = |member: &SimulatedMember| {
            member.id != stalled && member.process.as_ref().is_some_and(|it| it.leads())
        };
        if self.is_calm || self.members.values().any(leads) {
            return Ok(());
        }
        Err(ClusterChecker::Failover.violation(format!(
            "the disk of member {stalled}, which led, has stalled since {since} us, and no other member leads"
        )))
    }

    fn break_disk(&mut self, fault: Fault, id: u64, until: Time) {
        let more = self.rng.u64(0..3);
        let Some(member) = self.members.get_mut(&id) else { return };
        member.is_disk_bad = true;
        let disk = &member.disk;
        let incarnation = member.incarnation;
        match fault {
            Fault::Full => {
                disk.set_copy_on_write(more == 0);
                disk.set_capacity(disk.names().iter().map(|it| disk.bytes(it).len() as u64).sum())
            }
            _ => disk.fail_at(
                disk.operations() + more,
                if more == 0 { DiskFault::Short } else { DiskFault::Fail },
            ),
        }
        self.at(until, ScheduledEvent::Mend { member: id, incarnation });
    }

    /// A full disk has space again, and a disk reports writes correctly from now on.
    pub(super) fn mend(&mut self, id: u64, incarnation: u64) {
        if let Some(member) = self.members.get_mut(&id)
            && member.incarnation == incarnation
        {
            member.disk.set_capacity(u64::MAX);
            member.disk.set_lying(false);
        }
    }

    fn lie(&mut self, id: u64, until: Time) -> bool {
        if !self.may_lose(id) {
            return false;
        }
        let Some(member) = self.members.get_mut(&id) else { return false };
        member.has_lied = true;
        member.disk.set_lying(true);
        let incarnation = member.incarnation;
        self.at(until, ScheduledEvent::Mend { member: id, incarnation });
        true
    }

    fn raise_alarm(&mut self, id: u64, until: Time) {
        let process = self.members.get_mut(&id).and_then(|it| it.process.as_mut());
        if let Some(process) = process {
            process.shards.operate(OperatorCall::alarm(id, AlarmAction::Activate));
        }
        self.alarms_until = self.alarms_until.max(until);
    }

    /// Whether the cluster still has all data if this member loses some.
    pub(super) fn may_lose(&self, id: u64) -> bool {
        let may_be_hurt =
            |it: &SimulatedMember| it.unrecoverable.is_some() || it.is_damaged() || it.is_gone;
        let is_hurt = |id: &u64| self.members.get(id).is_none_or(may_be_hurt);
        let views =
            || self.members.values().filter_map(|it| it.process.as_ref()).map(|it| &it.view);
        let Some(newest) = views().max_by_key(|view| view.applied()) else { return false };
        let voters_in =
            |view: &View| -> Vec<u64> { view.members().voters().map(|voter| voter.id).collect() };
        let voters = voters_in(newest);
        // A member that has not applied the last change counts votes as before it, and might need
        // the vote of this one.
        let knowing = views().filter(|view| voters_in(view) == voters).count();
        if knowing < voters.len() {
            return false;
        }
        let well = voters.iter().filter(|voter| !is_hurt(voter)).count();
        // A majority must remain, even during a membership change.
        let is_changing = voters.len() as u64 != self.settings.members
            || self.admin.is_changing(newest.members(), self.now);
        !is_changing && !is_hurt(&id) && well >= voters.len() / 2 + 2
    }

    fn transfer(&mut self, running: &[u64]) -> bool {
        let to = running[self.rng.usize(..running.len())];
        let mut processes = self.members.values_mut().filter_map(|it| it.process.as_mut());
        let Some(leader) = processes.find(|process| process.leads()) else { return false };
        leader.shards.operate(OperatorCall::move_leader(to));
        true
    }
}

//! The operator's routine, which runs once per tick.

use urd_base::ids::MemberId;
use urd_proto::etcdserverpb::downgrade_request::DowngradeAction;

use super::super::member::{Loss, SimulatedMember};
use super::super::operator_calls::OperatorCall;
use super::super::violation::ClusterViolation;
use super::{ScheduledEvent, SimulatedCluster};

/// The rarest inspections happen once in this many ticks, on average.
const INSPECTION_ODDS: u32 = 80;

impl SimulatedCluster {
    pub(super) fn administer(&mut self) -> Result<(), ClusterViolation> {
        self.admin.step(&mut self.members, self.now, self.settings.patience, &mut self.rng);
        // An added member is set up as soon as a member knows of it.
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        let known: Vec<u64> =
            processes.flat_map(|it| it.view.members().iter().map(|member| member.id)).collect();
        for id in known {
            let is_removed = |it: &SimulatedMember| {
                it.process.as_ref().is_some_and(|it| it.view.members().is_removed(MemberId(id)))
            };
            if !self.members.contains_key(&id) && !self.members.values().any(is_removed) {
                self.add(id);
            }
        }
        if self.is_calm {
            self.end_removed();
            self.upgrade_refused();
            self.mend_stopped_cluster();
        }
        // A migration's alarms must stay, and during a copy its members hash different parts of one
        // revision.
        if self.unchecked_views.is_none() {
            self.free_space();
            self.inspect();
        }
        self.after(self.settings.tick, ScheduledEvent::Admin);
        let leaders: Vec<u64> = self.members.keys().copied().collect();
        leaders.into_iter().try_for_each(|id| self.work(id))
    }

    /// Now and then the operator requests hashes, a scrub or a downgrade. After the faults, each
    /// member whose files have decayed is scrubbed.
    fn inspect(&mut self) {
        if self.settings.is_for_canary() {
            return;
        }
        let downgrades =
            [DowngradeAction::Validate, DowngradeAction::Enable, DowngradeAction::Cancel];
        let call = match self.rng.u32(0..INSPECTION_ODDS) {
            0..3 => OperatorCall::scrub(),
            _ if self.is_calm => return,
            3 => OperatorCall::hash(),
            4 | 5 => OperatorCall::hash_kv(self.truth.newest() - self.rng.i64(0..5)),
            6 => OperatorCall::downgrade(downgrades[self.rng.usize(..downgrades.len())]),
            _ => return,
        };
        for id in self.running() {
            if self.is_calm && !self.has_decayed(id) {
                continue;
            }
            if let Some(process) = self.process(id) {
                process.shards.operate(call.clone());
            }
        }
    }

    /// Stops removed members, because one that can only reach other removed members does not exit
    /// by itself.
    fn end_removed(&mut self) {
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        let newest = processes.map(|process| &process.view).max_by_key(|view| view.applied());
        let Some(view) = newest.cloned() else { return };
        let members = self.members.values_mut().filter(|member| !member.is_gone);
        for member in members.filter(|member| view.members().is_removed(MemberId(member.id))) {
            member.leave();
            self.watchers.leave(member.id);
        }
    }

    /// Upgrades a member whose release the others refuse. This happens if it was rolled back while
    /// the leader raised the cluster version.
    fn upgrade_refused(&mut self) {
        let running = self.members.iter().filter_map(|(id, it)| Some((*id, it.process.as_ref()?)));
        let programs: Vec<_> = running.map(|(id, process)| (id, process.program())).collect();
        let required = programs.iter().map(|(_, program)| program.requires).max();
        for (id, program) in programs {
            if Some(program.understands) < required {
                if let Some(member) = self.members.get_mut(&id) {
                    member.is_raised = true;
                }
                self.lose(id, Loss::Kill);
            }
        }
    }
}

//! The operator frees space when the quota is used up, as etcd's documentation recommends: delete,
//! compact, defragment, disarm. With `--auto-disarm` members must disarm the alarm themselves.

use urd_proto::etcdserverpb::AlarmType;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;

use super::super::operator_calls::OperatorCall;
use super::super::v2;
use super::SimulatedCluster;
use super::operator_progress::OperatorStep;

/// If there is still no space after this many checks, the operator starts over.
const CHECKS_MAX: u32 = 100;

impl SimulatedCluster {
    /// Looks for alarms, and takes the next step.
    pub(super) fn free_space(&mut self) {
        let Some(alarms) = self.alarms() else { return };
        if alarms.is_empty() {
            if self.operator.step != OperatorStep::Idle {
                self.operator.times_freed += 1;
            }
            self.operator.step = OperatorStep::Idle;
            return;
        }
        if self.now < self.alarms_until && !self.is_calm {
            return;
        }
        if !self.settings.space.is_bounded() {
            return self.disarm(&alarms);
        }
        match self.operator.step {
            OperatorStep::Idle => {
                self.operator.step = OperatorStep::Deleting;
                let (id, call) = self.clients.delete_all(self.now);
                self.send_call(id, call);
            }
            OperatorStep::Deleted => {
                self.operator.step = OperatorStep::Compacting;
                let (id, call) = self.clients.compact_all(self.now);
                self.send_call(id, call);
            }
            OperatorStep::Compacted => {
                self.tidy();
                self.operator.step = OperatorStep::Waiting(0);
            }
            OperatorStep::Waiting(CHECKS_MAX) => self.operator.step = OperatorStep::Idle,
            OperatorStep::Waiting(checks) => {
                self.operator.step = OperatorStep::Waiting(checks + 1);
                // A compaction keeps the deletions of its own revision, as in etcd. With long keys
                // they can fill much of the quota, until a further write makes them history.
                let has_waited = checks + 1 == CHECKS_MAX;
                if (self.has_space() || has_waited) && !self.settings.space.auto_disarm {
                    self.disarm(&alarms);
                }
            }
            OperatorStep::Deleting | OperatorStep::Compacting => {}
        }
    }

    /// The members with an alarm, as the leader knows them; `None` without a leader.
    fn alarms(&self) -> Option<Vec<u64>> {
        let mut processes = self.members.values().filter_map(|it| it.process.as_ref());
        let leader = processes.find(|process| process.leads())?;
        let alarms = leader.view.alarms(AlarmType::None);
        Some(alarms.into_iter().map(|alarm| alarm.member_id).collect())
    }

    fn disarm(&mut self, alarms: &[u64]) {
        let mut processes = self.members.values_mut().filter_map(|it| it.process.as_mut());
        let Some(leader) = processes.find(|process| process.leads()) else { return };
        for member in alarms {
            leader.shards.operate(OperatorCall::alarm(*member, AlarmAction::Deactivate));
        }
    }

    /// Deletes all of v2's keys, and defragments all members.
    fn tidy(&mut self) {
        for member in self.members.values_mut() {
            let Some(process) = &mut member.process else { continue };
            if process.leads() {
                v2::delete_all().for_each(|request| process.shards.request_v2(request));
            }
            process.shards.operate(OperatorCall::defragment());
        }
    }

    /// Whether every running member uses less than three quarters of its quota.
    fn has_space(&self) -> bool {
        let quota = self.settings.space.quota_bytes.unsigned_abs();
        let mut processes = self.members.values().filter_map(|it| it.process.as_ref());
        processes.all(|process| process.bytes_in_use() * 4 < quota * 3)
    }
}

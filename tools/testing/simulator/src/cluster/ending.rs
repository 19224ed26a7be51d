//! The end of a run: without faults, the cluster must recover within a bounded time. Then the
//! checkers look for violations.

use std::collections::BTreeMap;

use urd_base::ids::{Index, MemberId};
use urd_proto::etcdserverpb::AlarmType;

use super::super::member::{Loss, SimulatedMember};
use super::super::probes::ProbeResult;
use super::super::settings::{MILLISECOND, SECOND, TXN_OPS, Time};
use super::super::truth;
use super::super::v2::reads::V2Model;
use super::super::violation::{ClusterChecker, ClusterViolation};
use super::super::{MemberCounts, PathCoverage, SimulationFailure, SimulationReport, v2};
use super::SimulatedCluster;
use crate::real_files::{MovedMember, RealWriter};
use urd_checkers::history::EventTimeline;
use urd_checkers::model::StoreModel;
use urd_checkers::{hashes, linearizability, validity, watching};

/// How long the cluster may take to recover.
const RECOVERY: Time = 120 * SECOND;
/// Time to recover without pre-vote. A member that does not know of another voter cannot win, and
/// raises its term with every election. The other voter's requests have a lower term, and are
/// refused until its term happens to be higher.
const RECOVERY_WITHOUT_PRE_VOTE: Time = 20 * RECOVERY;
/// The maximum number of events in a [`RECOVERY`], about thirty times the usual number. It catches
/// members that repeat the same messages forever.
const EVENTS: u64 = 1_000_000;

impl SimulatedCluster {
    /// Runs the cluster, lets it recover, and checks the results.
    pub(crate) fn run(&mut self) -> Result<SimulationReport, ClusterViolation> {
        self.run_until(self.settings.duration)?;
        self.leaders = self.truth.leaders();
        self.calm();
        self.recover()?;
        self.restart_all()?;
        self.recover()?;
        self.work_offline()?;
        self.put_again()?;
        self.recover()?;
        let mut report = self.judge()?;
        report.members.moved = self.move_to_real_disk()?;
        report.migrations = self.run_standby()?;
        report.lock_grants = self.run_lockers()?;
        Ok(report)
    }

    /// Checks the files of a member on a real disk, if the seed draws that. Returns the number of
    /// members checked.
    fn move_to_real_disk(&self) -> Result<u64, ClusterViolation> {
        let Some(writer) = RealWriter::draw(self.settings.seed) else { return Ok(0) };
        for (id, member) in &self.members {
            let Some(process) = &member.process else { continue };
            let log = process.driver().writer().log();
            let is_written = log.in_flight() == 0 && log.last_index() == process.view.applied().0;
            let has_checkpoint = process.published().sizes.checkpoint > 0;
            // The checkpoint may list a decayed file that a merge has replaced since.
            let is_sound = !member.is_disk_bad && !member.damage.decay.is_pending(&member.disk);
            if is_written && has_checkpoint && is_sound {
                let id = MemberId(*id);
                let moved = MovedMember { id, disk: &member.disk, view: &process.view };
                let named = |error| format!("member {id} on a real disk, as {writer:?}: {error}");
                ClusterChecker::RealDisk.check(moved.check(writer).map_err(named))?;
                return Ok(1);
            }
        }
        Ok(0)
    }

    /// In the end a put must succeed.
    pub(super) fn put_again(&mut self) -> Result<(), ClusterViolation> {
        let end = self.now + RECOVERY;
        while self.now < end {
            let (call, what) = self.clients.try_put(self.now);
            self.operator.begin_put(call);
            self.send_call(call, what);
            self.run_until(self.now + self.settings.patience + MILLISECOND)?;
            if self.operator.was_put() {
                return Ok(());
            }
        }
        Err(ClusterChecker::Recovery.violation(format!(
            "no put is served within {} s: {}",
            RECOVERY / SECOND,
            self.describe()
        )))
    }

    pub(super) fn calm(&mut self) {
        self.is_calm = true;
        self.network.heal();
        let now = self.now;
        for member in self.members.values_mut() {
            member.disk.set_capacity(u64::MAX);
            member.paused_until = member.paused_until.min(now);
            member.slow = (1, 0);
            member.stalled_until = 0;
            member.damage.decay.cancel_plan();
        }
    }

    /// All members lose power, and start with the data on their disks.
    fn restart_all(&mut self) -> Result<(), ClusterViolation> {
        let ids: Vec<u64> =
            self.members.iter().filter(|(_, it)| it.process.is_some()).map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.lose(id, Loss::Power));
        self.run_until(self.now + self.settings.tick)
    }

    pub(super) fn recover(&mut self) -> Result<(), ClusterViolation> {
        let time = if self.settings.pre_vote { RECOVERY } else { RECOVERY_WITHOUT_PRE_VOTE };
        let end = self.now + time;
        let mut step = 10 * self.settings.tick;
        let before = self.events_run;
        while self.now < end {
            self.run_until(self.now + step)?;
            if self.is_healthy() {
                return Ok(());
            }
            let events = self.events_run - before;
            if events > EVENTS * (time / RECOVERY) {
                return Err(ClusterChecker::Recovery.violation(format!(
                    "the cluster does not come to rest, {events} events and on: {}",
                    self.describe()
                )));
            }
            step = (2 * step).min(5 * SECOND);
        }
        Err(ClusterChecker::Recovery.violation(format!(
            "the cluster does not get well within {} s: {}",
            time / SECOND,
            self.describe()
        )))
    }

    /// Whether there is a leader, and all members run, vote, have applied the same entries, have
    /// sound files, and have finished the calls of slow clients.
    fn is_healthy(&self) -> bool {
        let processes = || self.members.values().filter_map(|it| it.process.as_ref());
        let Some(leader) = processes().find(|process| process.leads()) else { return false };
        let known = leader.view.members();
        let wanted = usize::try_from(self.settings.members).unwrap_or(usize::MAX);
        let all_run = known.iter().all(|member| {
            let process = self.members.get(&member.id).and_then(|it| it.process.as_ref());
            process.is_some_and(|it| it.view.applied() == leader.view.applied())
        });
        known.len() == wanted
            && known.voters().count() == wanted
            && all_run
            && self.members.values().all(SimulatedMember::is_checked)
            && processes().count() == wanted
            && leader.view.alarms(AlarmType::None).is_empty()
            && leader.driver().node().last_index() == leader.view.applied()
            && self.clients.under_way.is_empty()
            && processes().all(|process| process.shards.busy_memory().is_none())
    }

    pub(super) fn describe(&self) -> String {
        let mut texts = Vec::new();
        for (id, member) in &self.members {
            let text = match (&member.process, &member.unrecoverable) {
                (Some(process), _) => format!(
                    "{id} {} in term {}, applied {}, committed {}, last {}, {} jobs, members {:?}, \
                     {} alarms, {}",
                    match process.driver().node().leader() {
                        Some(leader) if leader.0 == *id => "leads".to_owned(),
                        Some(leader) => format!("follows {leader}"),
                        None => "has no leader".to_owned(),
                    },
                    process.driver().node().term(),
                    process.view.applied(),
                    process.driver().node().committed(),
                    process.driver().node().last_index(),
                    member.jobs.len(),
                    process.view.members().iter().map(|it| it.id).collect::<Vec<_>>(),
                    process.view.alarms(AlarmType::None).len(),
                    if member.is_checked() { "sound" } else { "not scrubbed" }
                ),
                (None, Some(reason)) => format!("{id} is hurt: {reason}"),
                (None, None) if member.damage.needs_repair => {
                    let setback = self.mailbox(*id).map(|it| it.state.borrow().setback.clone());
                    format!("{id} repairs: {:?}", setback.flatten())
                }
                (None, None) if member.is_gone => format!("{id} is gone"),
                (None, None) => format!("{id} is down"),
            };
            texts.push(text);
            texts.extend(member.process.as_ref().and_then(|it| it.shards.busy_memory()));
        }
        texts.push(format!("{} calls under way", self.clients.under_way.len()));
        texts.join("; ")
    }

    pub(crate) fn failure(&mut self, violation: ClusterViolation) -> SimulationFailure {
        SimulationFailure {
            checker: violation.checker,
            violation: format!("at {} us: {}", self.now, violation.text),
            history: std::mem::take(&mut self.clients.history),
            events: std::mem::take(&mut self.truth.events),
        }
    }

    /// Checks the responses that linearizability does not cover: refusals of invalid requests,
    /// hashes and probes.
    fn judge_responses(&self, timeline: &EventTimeline) -> Result<(), String> {
        let history = &self.clients.history;
        validity::check(history, TXN_OPS).map_err(|violation| violation.text)?;
        for response in self.truth.hashes.values() {
            hashes::check(response, timeline).map_err(|violation| violation.text)?;
        }
        let mut processes = self.members.values().filter_map(|member| member.process.as_ref());
        let process = processes.next().expect("the cluster has recovered");
        let of_v2 = V2Model::of(&process.view, &self.settings)?;
        let of_v3 = StoreModel::of(timeline);
        self.truth.probes.iter().try_for_each(|result| match result {
            ProbeResult::V2(answered) => of_v2.check(answered),
            ProbeResult::NotRefused(text) => Err(text.clone()),
            ProbeResult::V3(response) => response.check(&of_v3, history),
        })
    }

    fn judge(&mut self) -> Result<SimulationReport, ClusterViolation> {
        self.watchers.end();
        let mut states: BTreeMap<Index, (u64, [u32; 2])> = BTreeMap::new();
        for (id, member) in &self.members {
            let Some(process) = &member.process else { continue };
            let view = &process.view;
            let hash = ClusterChecker::Consistency.check(truth::hashes(view))?;
            let hash = ClusterChecker::EqualData.check(hash)?;
            let (other, expected) = *states.entry(view.applied()).or_insert((*id, hash));
            if hash != expected {
                return Err(ClusterChecker::EqualData.violation(format!(
                    "in the end member {id} has hashes {hash:?}, {other} {expected:?}"
                )));
            }
            if let Some(fault) = urd_store::check(view).first() {
                return Err(ClusterChecker::Consistency
                    .violation(format!("in the end, member {id}: {fault}")));
            }
            v2::check(view, &self.truth.v2_answered, self.settings.space.v2_history)
                .map_err(|fault| format!("in the end, member {id}: {fault}"))
                .map_err(|text| ClusterChecker::Consistency.violation(text))?;
        }
        ClusterChecker::Permissions.check(self.judge.judge(&self.truth.events))?;
        let events = self.truth.events.iter().cloned();
        let timeline = ClusterChecker::Consistency.check(EventTimeline::new(events))?;
        ClusterChecker::Linearizability
            .check(linearizability::check(&self.clients.history, &timeline))?;
        ClusterChecker::Quota.check(linearizability::refusals_by_quota(&self.clients.history))?;
        ClusterChecker::Responses.check(self.judge_responses(&timeline))?;
        let truth = watching::ExpectedEvents::new(&timeline, self.clients.compacted);
        ClusterChecker::Watches.check(watching::check(&self.watchers.records, &truth))?;
        let watched = self.watchers.records.iter().flat_map(|record| &record.responses);
        let events_watched = watched.map(|(_, response)| response.events.len() as u64).sum();
        let [lost, doubled, late] = self.network.counts;
        Ok(SimulationReport {
            simulated: self.now,
            operations: self.clients.history.len() as u64,
            unanswered: self.clients.unanswered(),
            leaders: self.leaders,
            revisions: self.truth.newest(),
            v2_changes: self.truth.v2_answered.len() as u64,
            events_watched,
            lock_grants: 0,
            faults: self.fault_counts.clone(),
            sites: self.sites.counts(),
            paths: PathCoverage::take(),
            space: [
                self.clients.refused_for_space,
                self.operator.alarms,
                self.operator.times_freed,
            ],
            messages: [lost, doubled, late],
            members: MemberCounts {
                starts: self.starts,
                snapshots_installed: self.snapshots_installed,
                membership_changes: self.admin.requests,
                moved: 0,
            },
            migrations: BTreeMap::new(),
            access: self.judge.counts(),
        })
    }
}

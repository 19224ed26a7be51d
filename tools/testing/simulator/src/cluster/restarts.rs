//! Damages the files of running members, and restarts a member when the product decides so.

use futures_lite::future::block_on;
use urd_base::ids::MemberId;
use urd_member::repair::DamagedMember;
use urd_wal::salvage;

use super::super::decay::PlannedFlip;
use super::super::faults::Fault;
use super::super::member::Loss;
use super::super::settings::{BLOCK, MILLISECOND};
use super::super::violation::{ClusterChecker, ClusterViolation};
use super::{ScheduledEvent, SimulatedCluster};

impl SimulatedCluster {
    /// Flips bits in a file of a running member, if the others are a majority. A single member can
    /// only rebuild its index.
    pub(super) fn decay(&mut self, id: u64) -> bool {
        // A planned flip whose file never comes would prevent all later ones.
        self.members.values().for_each(|member| member.damage.decay.cancel_plan());
        let is_alone = self.settings.members == 1;
        if !is_alone && !self.may_lose(id) {
            return false;
        }
        let Some(member) = self.members.get_mut(&id) else { return false };
        let Some(process) = &member.process else { return false };
        if member.is_damaged() {
            return false;
        }
        member.damage.has_decayed = true;
        let decay = &member.damage.decay;
        let disk = &member.disk;
        let rng = &mut self.rng;
        let files = process.view.snapshot().files().into_iter();
        let files = files.filter(|file| !is_alone || file.is_index());
        let names: Vec<String> = files.map(|file| file.name).collect();
        match rng.u32(0..10) {
            0..4 => {
                let suffixes = [".keys", ".tables", ".tables", ".history"];
                let suffix = if is_alone { ".keys" } else { suffixes[rng.usize(..suffixes.len())] };
                let spared_bytes = rng.usize(0..=2) * BLOCK as usize;
                decay.plan(PlannedFlip { suffix, spared_bytes, rng: rng.fork() });
            }
            4 => {
                let Some(name) = rng.choice(names) else { return false };
                decay.flip_on_disk(disk, &name, usize::MAX, rng);
            }
            _ if is_alone => return false,
            5 => {
                let parts = process.driver().writer().log().durable_parts();
                let Some(end) = rng.choice(parts) else { return false };
                let name = salvage::file_name(end.segment);
                decay.flip_on_disk(disk, &name, end.offset as usize, rng);
            }
            _ => return decay.flip_record(disk, &names, rng),
        }
        true
    }

    /// Checks that a process finds damage only if there is some. After a failed read, it goes on
    /// for a moment and then restarts.
    pub(super) fn handle_found_damage(&mut self, id: u64) -> Result<(), ClusterViolation> {
        let Some(member) = self.members.get(&id) else { return Ok(()) };
        let Some(process) = &member.process else { return Ok(()) };
        let Some(found) = process.restarter.found() else { return Ok(()) };
        self.expect_damage(id, &found)?;
        if process.restarter.take_failed_read() {
            let incarnation = member.incarnation;
            let delay = self.rng.u64(1..5 * MILLISECOND);
            self.after(delay, ScheduledEvent::Restart { member: id, incarnation });
        }
        Ok(())
    }

    pub(super) fn expect_damage(&self, id: u64, found: &str) -> Result<(), ClusterViolation> {
        if self.has_decayed(id) {
            return Ok(());
        }
        Err(ClusterChecker::Process.violation(format!("member {id} has sound files, but {found}")))
    }

    pub(super) fn has_decayed(&self, id: u64) -> bool {
        self.members.get(&id).is_some_and(|member| member.damage.has_decayed)
    }

    /// Whether a member has found damage that no read has met, and may stop for its repair now.
    pub(super) fn may_stop_for_repair(&self, id: u64) -> bool {
        let process_of = |id: u64| self.members.get(&id)?.process.as_ref();
        let Some(process) = process_of(id).filter(|it| it.restarter.found().is_some()) else {
            return false;
        };
        let member = DamagedMember {
            id: MemberId(id),
            published: &process.published(),
            has_peers: process.restarter.facts().has_peers,
            is_index_damaged: process.shards.scrubs.get().is_index_damaged,
        };
        let is_damaged = async |MemberId(voter): MemberId| {
            if voter == id || self.network.is_cut(id, voter, self.now) {
                return None;
            }
            Some(process_of(voter)?.restarter.found().is_some())
        };
        block_on(member.may_stop(is_damaged))
    }

    /// Replaces a process that has recorded damage. If it exits instead, a service manager starts
    /// the next one.
    pub(super) fn restart_for_repair(&mut self, id: u64) {
        let restarter = self.members.get(&id).and_then(|it| it.damage.restarter.as_ref());
        let failures = restarter.and_then(|it| it.facts().next_failures());
        *self.fault_counts.entry(Fault::RestartForRepair).or_default() += 1;
        self.lose(id, Loss::Kill);
        if let Some(member) = self.members.get_mut(&id) {
            member.damage.failures = failures.unwrap_or(0);
        }
    }

    /// A process, or its start, has failed because of damage.
    pub(super) fn end_damaged(&mut self, id: u64, reason: &str) -> Result<(), ClusterViolation> {
        self.expect_damage(id, reason)?;
        if let Some(restarter) = self.members.get(&id).and_then(|it| it.damage.restarter.as_ref()) {
            restarter.record_damage(reason);
        }
        self.restart_for_repair(id);
        Ok(())
    }
}

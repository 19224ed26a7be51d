//! The run of a standby cluster. It copies the history of a finished run while faults happen, and
//! takes over in one of two ways: the source stops its writes and keeps renewing its leases for a
//! while, or it is lost.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use fastrand::Rng;
use urd_base::ids::Revision;
use urd_base::limits::LEASE_TTL_MAX;
use urd_base::version::SUPPORTED_VERSIONS;
use urd_store::View;

use super::super::contents::{self, KeyChanges, same_hash, same_tables};
use super::super::sequel::Sequel;
use super::super::settings::{Faults, MILLISECOND, SECOND, Settings, Space, Time};
use super::super::standby::follower::Follower;
use super::super::standby::source::{SourceCluster, SourceStage};
use super::super::violation::{ClusterChecker, ClusterViolation};
use super::SimulatedCluster;

const TICK: Time = 100 * MILLISECOND;
/// Ticks in which the source changes.
const FOLLOWING_TICKS: i64 = 60;
/// Ticks for which the stopped source renews leases. This is longer than their TTLs.
const HOLDING_TICKS: u32 = 30;
/// The faults end if the standby has not reached its next goal within this time.
const FAULTS_MAX: Time = 10 * SECOND;
/// Without faults, the standby must reach its next goal within this time.
const GOAL_MAX: Time = 600 * SECOND;

/// A standby cluster and its source.
struct StandbyRun {
    cluster: SimulatedCluster,
    source: Rc<RefCell<SourceCluster>>,
    /// For each member, the last process that has got a follower.
    incarnations: BTreeMap<u64, u64>,
    rng: Rng,
}

impl SimulatedCluster {
    /// Runs a standby of this cluster, if the seed has drawn one. The run of this cluster must be
    /// over.
    pub(super) fn run_standby(&self) -> Result<(), ClusterViolation> {
        if self.settings.sequel != Some(Sequel::Standby) {
            return Ok(());
        }
        let last = self.newest_view().expect("the cluster is well");
        let source = SourceCluster::new(KeyChanges::new(&self.truth.events), last);
        let source = Rc::new(RefCell::new(ClusterChecker::Copies.check(source)?));
        let mut rng = Rng::with_seed(self.settings.seed ^ 0x57a4_db10);
        let mut cluster = Self::new(standby_settings(&self.settings, &mut rng));
        cluster.source = Some(Rc::clone(&source));
        cluster.members.values_mut().for_each(|member| member.is_raised = true);
        let mut run = StandbyRun { cluster, source, incarnations: BTreeMap::new(), rng };
        run.run().map_err(|ClusterViolation { checker, text }| {
            checker.violation(format!("the standby, at {} us: {text}", run.cluster.now))
        })
    }
}

impl StandbyRun {
    fn run(&mut self) -> Result<(), ClusterViolation> {
        // A migration waits for the cluster version, which rises only while all members run.
        self.cluster.is_calm = true;
        self.reach("raise its version", |view| {
            view.members().version() == SUPPORTED_VERSIONS.highest
        })?;
        self.cluster.is_calm = false;
        self.cluster.plan_fault();
        for ticks_left in (1..=FOLLOWING_TICKS).rev() {
            self.source.borrow_mut().advance(ticks_left, &mut self.rng);
            self.tick()?;
        }
        let is_lost = self.rng.u32(0..3) == 0;
        self.enter(if is_lost { SourceStage::Lost } else { SourceStage::Stopped });
        self.reach("take over", |view| {
            view.migration_record().is_none() && view.revision() > Revision(1)
        })?;
        if !is_lost {
            self.hold_leases()?;
        }
        // A lease whose TTL was not copied never expires.
        let is_endless = |(ttl, _): (i64, i64)| is_lost && ttl == LEASE_TTL_MAX;
        self.reach("end its leases", |view| {
            view.lease_hold().is_none() && contents::leases(view).into_values().all(is_endless)
        })?;
        self.cluster.calm();
        self.cluster.recover()?;
        self.cluster.put_again()?;
        self.cluster.recover()?;
        ClusterChecker::Copies.check(self.check_members())
    }

    fn enter(&self, stage: SourceStage) {
        self.source.borrow_mut().enter(stage, self.cluster.now);
    }

    /// Some leases expire at the stopped source. Then the operator shuts it down.
    fn hold_leases(&mut self) -> Result<(), ClusterViolation> {
        for _ in 0..HOLDING_TICKS {
            if self.rng.u32(0..10) == 0 {
                self.source.borrow_mut().expire_lease(&mut self.rng);
            }
            self.tick()?;
        }
        self.enter(SourceStage::ShutDown);
        Ok(())
    }

    /// Gives each new process a follower, and runs the cluster for a tick.
    fn tick(&mut self) -> Result<(), ClusterViolation> {
        for member in self.cluster.members.values() {
            if let Some(process) = &member.process
                && self.incarnations.insert(member.id, member.incarnation)
                    != Some(member.incarnation)
            {
                Follower::spawn(process.shards.first(), &self.source, self.rng.fork());
            }
        }
        self.cluster.run_until(self.cluster.now + TICK)
    }

    /// Whether the newest view meets a condition.
    fn has(&self, condition: impl Fn(&View) -> bool) -> bool {
        self.cluster.newest_view().is_some_and(|view| condition(&view))
    }

    fn reach(
        &mut self,
        goal: &str,
        is_reached: impl Fn(&View) -> bool,
    ) -> Result<(), ClusterViolation> {
        let begun = self.cluster.now;
        while !self.has(&is_reached) {
            if self.cluster.now > begun + FAULTS_MAX {
                self.cluster.calm();
            }
            if self.cluster.now > begun + GOAL_MAX {
                let record =
                    self.cluster.newest_view().and_then(|view| view.migration_record().copied());
                let text = format!("it does not {goal}: {record:?}; {}", self.cluster.describe());
                return Err(ClusterChecker::Recovery.violation(text));
            }
            self.tick()?;
        }
        Ok(())
    }

    fn check_members(&self) -> Result<(), String> {
        let newest = self.cluster.newest_view().expect("the cluster is well");
        self.source.borrow().check_successor(&newest)?;
        for process in self.cluster.members.values().filter_map(|it| it.process.as_ref()) {
            same_hash(&process.view, &newest)?;
            same_tables(&process.view, &newest)?;
        }
        Ok(())
    }
}

/// The machines, links and thresholds of the source's run, without clients. Leaders change often,
/// and members lag.
fn standby_settings(source: &Settings, rng: &mut Rng) -> Settings {
    let faults = Faults {
        interval: TICK * rng.u64(3..15),
        kill: 3,
        power: 1,
        power_at: 3,
        pause: 1,
        isolate: 3,
        cut: 1,
        clog: 1,
        slow: 1,
        full: 1,
        fail: 1,
        damage: 1,
        transfer: 4,
        defragment: 1,
        stop: 1,
        ..Faults::default()
    };
    Settings {
        seed: rng.u64(..),
        members: source.members.min(3),
        tick: TICK,
        patience: 20 * TICK,
        checkpoint_entries: rng.u64(5..60),
        clients: 0,
        watchers: 0,
        users: false,
        faults,
        space: Space::default(),
        sequel: None,
        ..source.clone()
    }
}

//! The run of a source and its standbys, which use the product's replicator and switch.
//!
//! The source begins with the data of a finished run. All clusters have faults and clients, and the
//! links between them are cut and delayed. The run ends with a switch, for which two standbys may
//! compete, or with the loss of the source, which may have been restored or replaced before.

use std::collections::BTreeMap;
use std::rc::Rc;

use fastrand::Rng;
use urd_api::node::{StateAccess, Tasks};
use urd_base::ids::Revision;
use urd_base::version::SUPPORTED_VERSIONS;
use urd_proto::etcdserverpb::AlarmType;
use urd_store::View;
use urd_store::command::{Command, LeaseExpiry};
use urd_store::migration::Phase;

use super::super::backup::Backup;
use super::super::contents::{self, KeyChanges, same, same_hash, same_tables};
use super::super::member::Loss;
use super::super::report::{MigrationCounts, MigrationEvent};
use super::super::scale::Scale;
use super::super::sequel::Sequel;
use super::super::settings::{Canary, Faults, MILLISECOND, SECOND, Settings, Space, Time};
use super::super::standby::clients::{Clients, FIRST_LOCK_LEASE, Order, SOURCE};
use super::super::standby::copies::CopyChecker;
use super::super::standby::host::{MemoryFiles, ReplicatorHost};
use super::super::violation::{ClusterChecker, ClusterViolation};
use super::SimulatedCluster;
use super::route::Route;

const TICK: Time = 100 * MILLISECOND;
/// The time of one hop between two clusters, or between a client and a cluster.
const STEP: Time = TICK / 5;
/// The stopped source renews leases for so long, which is more than two of the lockers' TTLs.
const HOLDING: Time = 10 * SECOND;
/// The faults end if the run has not reached its next goal within this time.
const FAULTS_MAX: Time = 20 * SECOND;
/// Without faults, the run must reach its next goal within this time.
const GOAL_MAX: Time = 300 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Story {
    Switch,
    TwoStandbysSwitch,
    SourceIsLost,
    /// From an older backup. The source is lost afterwards, as in the next story.
    SourceIsRestored,
    /// By an empty cluster.
    SourceIsReplaced,
}

impl Story {
    fn draw(settings: &Settings, rng: &mut Rng) -> Self {
        use Story::{SourceIsLost, SourceIsReplaced, SourceIsRestored, Switch, TwoStandbysSwitch};
        match settings.sharpened_for {
            Some(Canary::IgnoreOtherSwitch) => TwoStandbysSwitch,
            Some(Canary::SkipSamples) => SourceIsRestored,
            Some(Canary::StaleDownload) => SourceIsLost,
            Some(_) => Switch,
            None => [Switch, TwoStandbysSwitch, SourceIsLost, SourceIsRestored, SourceIsReplaced]
                [rng.usize(..5)],
        }
    }

    fn keeps_source(self) -> bool {
        !matches!(self, Self::SourceIsRestored | Self::SourceIsReplaced)
    }
}

/// What a standby's member has besides its process and its disk.
struct Machine {
    to_source: Route,
    files: Rc<MemoryFiles>,
    full_until: Time,
    /// The last process that has got a replicator.
    incarnation: Option<u64>,
}

struct Standby {
    cluster: SimulatedCluster,
    machines: BTreeMap<u64, Machine>,
    copies: CopyChecker,
}

struct StandbyRun {
    story: Story,
    settings: Rc<Settings>,
    now: Time,
    is_calm: bool,
    /// `None` once it is lost or shut down.
    source: Option<SimulatedCluster>,
    /// The newest view of the source.
    source_view: View,
    /// The changes of each cluster that has been the source, the newest last.
    sources: Vec<KeyChanges>,
    standbys: Vec<Standby>,
    clients: Rc<Clients>,
    /// The clients' routes: to the source, and then to each standby.
    routes: Vec<Route>,
    request_bytes_max: usize,
    rng: Rng,
}

impl SimulatedCluster {
    /// Runs standbys of this cluster's data, if the seed has drawn that. The run of this cluster
    /// must be over.
    pub(super) fn run_standby(&self) -> Result<MigrationCounts, ClusterViolation> {
        let mut counts = MigrationCounts::new();
        if self.settings.sequel != Some(Sequel::Standby) {
            return Ok(counts);
        }
        let last = self.newest_view().expect("the cluster is well");
        let changes = KeyChanges::new(&self.truth.events);
        let mut run = StandbyRun::new(&self.settings, last.clone(), changes);
        let backup = ClusterChecker::Copies.check(Backup::save(last));
        let outcome = backup.and_then(|backup| run.run(&backup));
        run.clients.end();
        outcome.map_err(|ClusterViolation { checker, text }| {
            checker.violation(format!("the standby in {:?}, at {} us: {text}", run.story, run.now))
        })?;
        for event in run.standbys.iter().flat_map(|it| &it.copies.events) {
            *counts.entry(*event).or_default() += 1;
        }
        Ok(counts)
    }

    /// A cluster without faults so far, whose views its owner checks.
    fn of_migration(main: &Settings, members: u64, rng: &mut Rng) -> Self {
        let mut cluster = Self::new(migration_settings(main, members, rng));
        cluster.unchecked_views = Some(Vec::new());
        cluster.is_calm = true;
        cluster.members.values_mut().for_each(|member| member.is_raised = true);
        cluster
    }

    fn begin_faults(&mut self) {
        self.is_calm = false;
        self.plan_fault();
    }

    /// Runs for a step, and returns the views that members have published.
    fn step(&mut self) -> Result<Vec<(u64, View)>, ClusterViolation> {
        self.run_until(self.now + STEP)?;
        Ok(self.unchecked_views.replace(Vec::new()).unwrap_or_default())
    }

    fn has(&self, condition: impl Fn(&View) -> bool) -> bool {
        self.newest_view().is_some_and(|view| condition(&view))
    }
}

impl StandbyRun {
    fn new(main: &Rc<Settings>, last: View, changes: KeyChanges) -> Self {
        let mut rng = Rng::with_seed(main.seed ^ 0x57a4_db10);
        let story = Story::draw(main, &mut rng);
        let imitates_etcd = rng.bool() || main.is_for_canary();
        let sizes: &[u64] = match story {
            Story::TwoStandbysSwitch => &[1, 1 + 2 * rng.u64(..2)],
            _ => &[if main.is_for_canary() { 3 } else { main.members.min(3) }],
        };
        let standbys = sizes.iter().map(|members| {
            let mut cluster = SimulatedCluster::of_migration(main, *members, &mut rng);
            let machines = cluster.members.values_mut().map(|member| {
                let mut to_source = Route::default();
                (to_source.imitates_etcd, to_source.canary) = (imitates_etcd, main.canary);
                to_source.cut_until = Time::MAX;
                member.source = Some(to_source.link.client());
                (
                    member.id,
                    Machine { to_source, files: Rc::default(), full_until: 0, incarnation: None },
                )
            });
            Standby { machines: machines.collect(), cluster, copies: CopyChecker::default() }
        });
        let standbys: Vec<_> = standbys.collect();
        let routes: Vec<_> = (0..=standbys.len()).map(|_| Route::default()).collect();
        Self {
            story,
            settings: Rc::clone(main),
            now: 0,
            is_calm: true,
            source: None,
            source_view: last,
            sources: vec![changes],
            standbys,
            clients: Clients::new(routes.iter().map(|it| it.link.client()).collect(), rng.fork()),
            routes,
            request_bytes_max: rng.usize(3000..14_000),
            rng,
        }
    }

    fn run(&mut self, backup: &Backup) -> Result<(), ClusterViolation> {
        self.start_source(Some(backup))?;
        // The cluster version rises only while all members run.
        self.reach("raise the versions", |run| {
            let is_raised = |view: &View| view.members().version() == SUPPORTED_VERSIONS.highest;
            let standbys = run.standbys.iter().map(|it| &it.cluster);
            standbys.chain(&run.source).all(|cluster| cluster.has(is_raised))
        })?;
        self.is_calm = false;
        self.clusters().for_each(SimulatedCluster::begin_faults);
        self.machines().for_each(|machine| machine.to_source.cut_until = 0);
        let compaction_ms_max = match self.settings.sharpened_for {
            Some(Canary::StaleDownload) => 500,
            Some(_) => 60_000,
            None => 500 << self.rng.u32(..6),
        };
        self.clients.start(self.story.keeps_source(), compaction_ms_max);
        self.run_for_up_to(12 * SECOND)?;
        let successor = match self.story {
            Story::Switch | Story::TwoStandbysSwitch => Some(self.switch()?),
            Story::SourceIsLost => self.lose_source()?,
            Story::SourceIsRestored | Story::SourceIsReplaced => {
                self.exchange_source()?;
                self.lose_source()?
            }
        };
        successor.map_or(Ok(()), |standby| self.check_successor(standby))
    }

    fn clusters(&mut self) -> impl Iterator<Item = &mut SimulatedCluster> {
        self.standbys.iter_mut().map(|it| &mut it.cluster).chain(&mut self.source)
    }

    fn machines(&mut self) -> impl Iterator<Item = &mut Machine> {
        self.standbys.iter_mut().flat_map(|it| it.machines.values_mut())
    }

    fn stop_source(&mut self) {
        self.source = None;
        self.routes[SOURCE].reset_connections();
        self.machines().for_each(|machine| machine.to_source.reset_connections());
    }

    /// `backup` must have the changes of the newest of the `sources`.
    fn start_source(&mut self, backup: Option<&Backup>) -> Result<(), ClusterViolation> {
        let members = 1 + 2 * self.rng.u64(..2);
        let source = SimulatedCluster::of_migration(&self.settings, members, &mut self.rng);
        self.source_view = backup.map_or(urd_store::Store::new().view(), |it| it.original.clone());
        if let Some(backup) = backup {
            let changes = self.sources.last().expect("there is a source");
            ClusterChecker::Copies.check(source.restore_new(backup, changes, &mut self.rng))?;
        }
        self.source = Some(source);
        Ok(())
    }

    /// Returns the standby that has taken over.
    fn switch(&mut self) -> Result<usize, ClusterViolation> {
        self.clients.order.set(Some(Order::Finish));
        self.reach("switch", |run| run.successors().next().is_some())?;
        let successor = self.successors().next().expect("it has switched");
        let holders = self.clients.lock_holders();
        self.run_for(HOLDING / 2)?;
        let events = &mut self.standbys[successor].copies.events;
        events.push(MigrationEvent::Switch);
        if !holders.is_empty() && self.clients.lock_holders() == holders {
            events.push(MigrationEvent::LockHeldAcrossSwitch);
        }
        self.run_for(HOLDING / 2)?;
        self.stop_source();
        self.clients.are_active.set(false);
        self.clients.order.set(Some(Order::Release));
        self.reach("end the leases", |run| {
            run.standbys[successor].cluster.has(|view| {
                view.lease_hold().is_none()
                    && contents::leases(view).range(FIRST_LOCK_LEASE..).next().is_none()
            })
        })?;
        Ok(successor)
    }

    fn successors(&self) -> impl Iterator<Item = usize> {
        (0..self.standbys.len()).filter(|it| self.standbys[*it].copies.taken_over_at.is_some())
    }

    /// Restores or replaces the source while the standby is cut off, so that it can reach the
    /// copied revision again.
    fn exchange_source(&mut self) -> Result<(), ClusterViolation> {
        let backup = ClusterChecker::Copies.check(Backup::save(self.source_view.clone()))?;
        self.run_for_up_to(3 * SECOND)?;
        let changes = self.sources.last().expect("there is a source");
        // A standby cannot tell a key that etcd has deleted from one that it never had.
        let copied = self.standbys[0].copies.newest_copy.unwrap_or(backup.original.revision());
        if !changes.all_begin_with_a_put(copied.0..=self.source_view.revision().0) {
            return Ok(());
        }
        let backup = Some(&backup).filter(|_| self.story == Story::SourceIsRestored);
        self.sources.push(changes.until(backup.map_or(0, |it| it.original.revision().0)));
        self.stop_source();
        self.start_source(backup)?;
        self.clients.acknowledged[SOURCE].set(0);
        let cut_until = self.now + self.rng.u64(..10 * SECOND);
        self.machines().for_each(|machine| machine.to_source.cut_until = cut_until);
        self.run_for(14 * SECOND)
    }

    /// Often the source is lost during a new copy, together with the leader and its files. A
    /// standby that has ever had a complete copy must be able to take over.
    fn lose_source(&mut self) -> Result<Option<usize>, ClusterViolation> {
        let phase = if self.rng.bool() { Phase::Following } else { Phase::Copying };
        let is_replacing = |view: &View| {
            view.migration_record().is_some_and(|it| it.staged_steps > 0 && it.phase() == phase)
        };
        let latest = self.now + self.rng.u64(..20 * SECOND);
        while self.now < latest && !self.standbys[0].cluster.has(is_replacing) {
            self.step()?;
        }
        self.stop_source();
        self.clients.are_active.set(false);
        let Standby { cluster, machines, copies } = &mut self.standbys[0];
        let leads = |id: &u64| cluster.members[id].process.as_ref().is_some_and(|it| it.leads());
        if let Some(leader) = cluster.running().into_iter().find(leads).filter(|_| self.rng.bool())
        {
            cluster.lose(leader, Loss::Power);
            machines[&leader].files.wipe();
        }
        if copies.newest_copy.is_none() {
            return Ok(None);
        }
        if cluster
            .has(|view| view.migration_record().is_some_and(|it| it.phase() == Phase::Copying))
        {
            copies.events.push(MigrationEvent::InstalledWithoutSource);
        }
        copies.events.push(MigrationEvent::Promotion);
        self.clients.order.set(Some(Order::FinishWithoutSource));
        self.reach("take over", |run| run.successors().next().is_some())?;
        Ok(Some(0))
    }

    fn check_successor(&mut self, standby: usize) -> Result<(), ClusterViolation> {
        let cluster = &mut self.standbys[standby].cluster;
        cluster.calm();
        cluster.recover()?;
        cluster.put_again()?;
        cluster.recover()?;
        let newest = cluster.newest_view().expect("the cluster is well");
        let check = || {
            for process in cluster.members.values().filter_map(|it| it.process.as_ref()) {
                same_hash(&process.view, &newest)?;
                same_tables(&process.view, &newest)?;
            }
            match self.story {
                Story::Switch | Story::TwoStandbysSwitch => {
                    same("users and roles", newest.auth(), self.source_view.auth())
                }
                _ => Ok(()),
            }
        };
        ClusterChecker::Copies.check(check())
    }

    fn run_for_up_to(&mut self, time: Time) -> Result<(), ClusterViolation> {
        let time = self.rng.u64(time / 4..time);
        self.run_for(time)
    }

    fn run_for(&mut self, time: Time) -> Result<(), ClusterViolation> {
        (0..time / STEP).try_for_each(|_| self.step())
    }

    fn reach(
        &mut self,
        goal: &str,
        is_reached: impl Fn(&Self) -> bool,
    ) -> Result<(), ClusterViolation> {
        let begun = self.now;
        while !is_reached(self) {
            if self.now > begun + FAULTS_MAX && !self.is_calm {
                self.is_calm = true;
                self.clients.compacts.set(false);
                self.clusters().for_each(SimulatedCluster::calm);
            }
            if self.now > begun + GOAL_MAX {
                let states: Vec<_> = self.standbys.iter().map(Standby::describe).collect();
                let text = format!("it does not {goal}: {}", states.join(" | "));
                return Err(ClusterChecker::Recovery.violation(text));
            }
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), ClusterViolation> {
        self.now += STEP;
        if !self.is_calm {
            self.inject();
        }
        self.step_source()?;
        for standby in &mut self.standbys {
            standby.start_replicators(self.request_bytes_max, self.settings.canary);
            for (id, machine) in &mut standby.machines {
                machine.files.is_full.set(self.now < machine.full_until);
                let source = self.source.as_mut();
                if machine.to_source.advance(source, self.now, self.is_calm, &mut self.rng)? {
                    standby.cluster.work(*id)?;
                }
            }
        }
        self.observe_source();
        for standby in &mut self.standbys {
            standby.step(&self.sources, self.source.is_some())?;
        }
        self.clients.run_at(self.now);
        let standbys = self.standbys.iter_mut().map(|it| Some(&mut it.cluster));
        for (route, cluster) in
            self.routes.iter_mut().zip([self.source.as_mut()].into_iter().chain(standbys))
        {
            route.advance(cluster, self.now, self.is_calm, &mut self.rng)?;
        }
        self.observe_source();
        self.check_clients()
    }

    fn step_source(&mut self) -> Result<(), ClusterViolation> {
        let Some(source) = &mut self.source else { return Ok(()) };
        source.run_until(source.now + STEP)?;
        let is_stopped = !self.source_view.alarms(AlarmType::Corrupt).is_empty();
        if self.settings.canary == Some(Canary::ExpireDespiteAlarm)
            && is_stopped
            && self.now.is_multiple_of(4 * SECOND)
            && let Some(process) = source.running().first().and_then(|id| source.process(*id))
        {
            let leases = contents::leases(&self.source_view).into_keys().collect();
            let as_of = self.source_view.applied().0;
            process.shards.propose(&Command::LeaseExpiry(LeaseExpiry { as_of, leases }));
        }
        Ok(())
    }

    fn observe_source(&mut self) {
        let views = self.source.as_mut().and_then(|it| it.unchecked_views.replace(Vec::new()));
        let changes = self.sources.last_mut().expect("there is a source");
        for (_, view) in views.into_iter().flatten() {
            if view.revision() > self.source_view.revision() {
                changes.extend(&view, self.source_view.revision().0);
            }
            let age = |view: &View| (view.revision(), view.auth().revision());
            if age(&view) >= age(&self.source_view) {
                self.source_view = view;
            }
        }
    }

    /// Cuts the links to the source, and fills the directories for snapshots.
    fn inject(&mut self) {
        let until = self.now + self.rng.u64(..5 * SECOND);
        let fault = self.rng.u32(..300);
        let standby = self.rng.usize(..self.standbys.len());
        let machines = self.standbys[standby].machines.values_mut();
        let chosen = self.rng.usize(..machines.len());
        for (_, machine) in machines.enumerate().filter(|it| fault == 0 || it.0 == chosen) {
            match fault {
                0 | 1 => machine.to_source.cut_until = machine.to_source.cut_until.max(until),
                2 => machine.full_until = until,
                _ => {}
            }
        }
    }

    fn check_clients(&self) -> Result<(), ClusterViolation> {
        if let Some(revision) = self.clients.skipped_revision.get() {
            return Err(
                ClusterChecker::Watches.violation(format!("a watcher skips revision {revision}"))
            );
        }
        // Without the source, a standby may lack the last writes, including a lock's key.
        let has_lost_writes = self.clients.order.get() == Some(Order::FinishWithoutSource);
        if has_lost_writes || !self.story.keeps_source() {
            return Ok(());
        }
        if self.clients.lock_holders().len() > 1 {
            return Err(ClusterChecker::Locks.violation("the lock has two holders"));
        }
        if let Some(text) = self.clients.stale_read.take() {
            return Err(ClusterChecker::Linearizability.violation(text));
        }
        let last: Vec<Revision> =
            self.standbys.iter().filter_map(|it| it.copies.taken_over_at).collect();
        let text = match last[..] {
            [copied] if copied != self.source_view.revision() => {
                format!(
                    "the source is at revision {}, after a switch at {copied}",
                    self.source_view.revision()
                )
            }
            [_, _] => "both standbys have taken over".to_owned(),
            _ => return Ok(()),
        };
        Err(ClusterChecker::OneWriter.violation(text))
    }
}

impl Standby {
    fn start_replicators(&mut self, request_bytes_max: usize, canary: Option<Canary>) {
        for (id, machine) in &mut self.machines {
            let incarnation = Some(self.cluster.members[id].incarnation);
            if let Some(process) =
                self.cluster.process(*id).filter(|_| machine.incarnation != incarnation)
            {
                machine.incarnation = incarnation;
                let (shard, files) = (Rc::clone(process.shards.first()), Rc::clone(&machine.files));
                ReplicatorHost { shard, files, request_bytes_max, canary }.spawn();
            }
        }
    }

    /// Files may be lost together with the source.
    fn step(&mut self, sources: &[KeyChanges], has_source: bool) -> Result<(), ClusterViolation> {
        for (member, view) in self.cluster.step()? {
            let has_file =
                |name: &str| !has_source || self.machines.values().any(|it| it.files.has(name));
            let checked = self.copies.check(member, &view, sources, has_file).map_err(|text| {
                let (index, record) = (view.applied(), view.migration_record());
                format!("member {member} after entry {index} with {record:?}: {text}")
            });
            ClusterChecker::Copies.check(checked)?;
        }
        Ok(())
    }

    fn describe(&self) -> String {
        let record = self.cluster.newest_view().and_then(|view| view.migration_record().copied());
        let processes = self.cluster.members.values().filter_map(|it| it.process.as_ref());
        let failures = processes
            .map(|it| it.shards.first())
            .filter_map(|shard| shard.state().migration.recent_failure(shard.now()));
        format!("{record:?}, {:?}; {}", Vec::from_iter(failures), self.cluster.describe())
    }
}

/// The machines, links and thresholds of the main run, without its clients. Leaders change often,
/// and members lag.
fn migration_settings(main: &Settings, members: u64, rng: &mut Rng) -> Settings {
    let mut faults = Faults {
        interval: TICK * rng.u64(10..60),
        kill: 3,
        power: 1,
        power_at: 3,
        pause: 1,
        isolate: 3,
        cut: 1,
        clog: 1,
        slow: 1,
        full: 2,
        fail: 1,
        damage: 1,
        transfer: 8,
        defragment: 1,
        stop: 1,
        ..Faults::default()
    };
    if main.is_for_canary() {
        faults = Faults { interval: 5 * TICK, transfer: 1, ..Faults::default() };
    }
    Settings {
        seed: rng.u64(..),
        members,
        tick: TICK,
        patience: 20 * TICK,
        checkpoint_entries: rng.u64(5..60),
        clients: 0,
        watchers: 0,
        users: false,
        has_v2_clients: false,
        faults,
        space: Space::default(),
        scale: Scale { load: None, is_varied: false, pool_bytes: None, ..main.scale },
        sequel: None,
        ..main.clone()
    }
}

//! The machines, their clients, and their clock.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use urd_base::history::ClusterHistory;
use urd_base::ids::MemberId;
use urd_formats::etcd::bolt::read::Database;
use urd_member::PeerEvent;
use urd_member::admission::{AdmissionReply, Newcomer, NewcomerStep, RunningMember};
use urd_wal::disk::memory::Survival;

use super::checks::{Bug, DisasterChecks};
use super::directory::MachineDirectory;
use super::flags::{CommonFlags, MachineFlags};
use super::history::DisasterLog;
use super::network::MachineLinks;
use super::watchers::CachingWatcher;
use crate::calls::CallId;
use crate::connection::ClientEnd;
use crate::job::SimulatedJob;
use crate::process::Process;
use crate::scale::Scale;
use crate::settings::{Faults, MILLISECOND, SEGMENT_BYTES_MIN, Settings, Space};
use crate::sites::{Odds, Sites};
use crate::world;

/// How often each kind of event has happened.
pub type DisasterCounts = BTreeMap<&'static str, u64>;

/// Steps in a heartbeat interval.
pub(super) const TICK: u64 = 2;

/// Machines beyond the first `--initial-cluster`, with which the cluster can grow.
const SPARE_MACHINES: usize = 2;

pub(super) enum MachineState {
    /// The process starts at this step.
    Down(u64),
    Starting(Box<StartingMachine>),
    Running(Box<RunningMachine>),
}

pub(super) struct StartingMachine {
    pub(super) newcomer: Newcomer,
    pub(super) step: NewcomerStep,
    /// The replies to the request of `step`. Each peer is asked at a separate step.
    pub(super) replies: BTreeMap<usize, AdmissionReply>,
    /// What running members have announced since the last request ended, by their machines.
    pub(super) announcements: BTreeMap<usize, RunningMember>,
    /// The `--initial-cluster` of this process, or of the restore that has made its directory.
    pub(super) initial_cluster: BTreeSet<usize>,
    pub(super) since: u64,
    /// The machines that its last warning tells the operator to stop.
    pub(super) asks_to_stop: Option<Vec<usize>>,
    /// The leader's proposal for the request of `step`, and the step at which the newcomer gives up.
    pub(super) proposal: Option<(ClientEnd, u64)>,
}

pub(super) struct RunningMachine {
    pub(super) process: Process,
    pub(super) jobs: Vec<SimulatedJob>,
    /// The clients' calls that have no response yet.
    pub(super) calls: BTreeMap<CallId, SentCall>,
    /// The last step at which a linearizable read has succeeded here.
    pub(super) read_at: Option<u64>,
}

pub(super) enum SentCall {
    /// A put of a new key, which is also its value.
    Put(Bytes),
    Swap {
        client: usize,
        seen: Option<SeenVersion>,
        value: Bytes,
    },
    Read {
        sent_at: u64,
    },
}

/// The version of a key that a compare-and-swap client has last seen.
#[derive(Clone)]
pub(super) struct SeenVersion {
    pub(super) mod_revision: i64,
    pub(super) value: Bytes,
    pub(super) history: ClusterHistory,
}

/// A directory that is not on its machine.
pub(super) struct DetachedDirectory {
    pub(super) machine: usize,
    pub(super) directory: MachineDirectory,
    pub(super) since: u64,
    /// The step at which it is mounted again. `None` if it seems lost.
    pub(super) until: Option<u64>,
}

pub(super) struct Machine {
    pub(super) directory: MachineDirectory,
    pub(super) state: MachineState,
    pub(super) flags: MachineFlags,
    /// The operator wants it in the cluster. Otherwise its process is not started again.
    pub(super) is_wanted: bool,
    /// For the checks: the last step at which its directory belonged to no log.
    pub(super) without_log_at: u64,
    /// For the checks: the last step at which it had a restored directory.
    pub(super) restored_at: Option<u64>,
    /// The last startup failed because the cluster knows this member by another directory id.
    pub(super) refused_as: Option<MemberId>,
}

impl Machine {
    pub(super) fn observe_directory(&mut self, now: u64) {
        if self.directory.is_restored() {
            self.restored_at = Some(now);
        }
        if self.directory.is_restored() || !self.directory.has_data() {
            self.without_log_at = now;
        }
    }

    pub(super) fn process(&self) -> Option<&Process> {
        match &self.state {
            MachineState::Running(running) => Some(&running.process),
            _ => None,
        }
    }

    pub(super) fn process_mut(&mut self) -> Option<&mut Process> {
        match &mut self.state {
            MachineState::Running(running) => Some(&mut running.process),
            _ => None,
        }
    }

    pub(super) fn describe(&self) -> String {
        match &self.state {
            MachineState::Down(_) if !self.is_wanted => "off".to_owned(),
            MachineState::Down(_) => format!("down, refused as {:?}", self.refused_as),
            MachineState::Starting(starting) => format!(
                "starting with {:?}, {}: {:?}",
                starting.initial_cluster,
                if self.directory.is_restored() { "restored" } else { "empty" },
                starting.step
            ),
            MachineState::Running(running) => {
                let view = &running.process.view;
                let node = running.process.driver().node();
                format!(
                    "{:?} of {:?} in term {}, led by {:?}, has applied {} of {}, at revision {}, with {:?}",
                    self.id(),
                    self.directory.place().map(|(timeline, _)| timeline),
                    node.term(),
                    node.leader(),
                    view.applied(),
                    node.last_index(),
                    view.revision(),
                    view.members().conf()
                )
            }
        }
    }

    pub(super) fn id(&self) -> Option<MemberId> {
        Some(self.directory.membership.as_ref()?.identity.member)
    }
}

pub(super) struct DisasterSite {
    pub(super) manifest: CommonFlags,
    pub(super) machines: Vec<Machine>,
    pub(super) links: MachineLinks,
    pub(super) checks: DisasterChecks,
    pub(super) rng: Rng,
    pub(super) bug: Option<Bug>,
    pub(super) now: u64,
    begun: Instant,
    /// The time with faults is over.
    pub(super) is_calm: bool,
    /// A disaster has happened after which the manual asks for an operator.
    pub(super) needs_operator: bool,
    /// A member has started on an old copy, so a leader may find that it lacks entries.
    pub(super) has_old_copies: bool,
    pub(super) has_writers: bool,
    pub(super) watchers: [CachingWatcher; 2],
    /// The compare-and-swap clients.
    pub(super) swappers: [Option<SeenVersion>; 3],
    pub(super) detached: Vec<DetachedDirectory>,
    /// Old copies of directories, each with its machine.
    pub(super) copies: Vec<(usize, MachineDirectory)>,
    /// The last backup, which may be restored any number of times.
    pub(super) backup: Option<Rc<Database>>,
    pub(super) counts: DisasterCounts,
    /// Kept only on request.
    pub(super) history: Option<DisasterLog>,
}

impl DisasterSite {
    pub(super) fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut rng = Rng::with_seed(seed ^ 0xd15a_57e5);
        let tick = 100 * MILLISECOND;
        let settings = Settings {
            tick,
            patience: 30 * tick,
            election_ticks: 5,
            pre_vote: true,
            users: false,
            segment_bytes: SEGMENT_BYTES_MIN,
            faults: Faults::default(),
            space: Space::default(),
            scale: Scale::default(),
            ..Settings::of(seed, None)
        };
        let count = if bug.is_some() { 3 } else { [1, 2, 3, 3, 3, 3, 3, 5][rng.usize(..8)] };
        let manifest = CommonFlags {
            initial_cluster: (0..count).collect(),
            rejoins: bug.is_none() && rng.bool(),
            bootstraps_with_majority: bug.map_or(rng.u32(..3) == 0, |it| it == Bug::SkipProof),
            settings: Rc::new(settings),
            sites: Rc::new(Sites::new(&Odds::new(), seed)),
        };
        let spread = rng.choice([1, 10, 100]).unwrap_or(1);
        let initial_cluster = manifest.initial_cluster.clone();
        let machine = |nth| Machine {
            directory: MachineDirectory::empty(),
            state: MachineState::Down(rng.u64(..spread)),
            flags: MachineFlags { initial_cluster: initial_cluster.clone(), ..Default::default() },
            is_wanted: nth < count,
            without_log_at: 0,
            restored_at: None,
            refused_as: None,
        };
        Self {
            machines: (0..count + SPARE_MACHINES).map(machine).collect(),
            manifest,
            links: MachineLinks::default(),
            checks: DisasterChecks::new(bug),
            rng,
            bug,
            now: 0,
            begun: Instant::now(),
            is_calm: false,
            needs_operator: false,
            has_old_copies: false,
            has_writers: true,
            watchers: Default::default(),
            swappers: Default::default(),
            backup: None,
            detached: Vec::new(),
            copies: Vec::new(),
            counts: DisasterCounts::new(),
            history: None,
        }
    }

    pub(super) fn steps_with_faults(&mut self) -> u64 {
        self.rng.u64(100..400) * TICK
    }

    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
        if let Some(history) = &mut self.history {
            history.lines.push(format!("{}: {event}", self.now));
        }
    }

    pub(super) fn wanted(&self) -> BTreeSet<usize> {
        (0..self.machines.len()).filter(|machine| self.machines[*machine].is_wanted).collect()
    }

    /// When the wall clock of `machine` was at its first value. The clocks differ by parts of a step,
    /// because real machines never act in the same microsecond.
    pub(super) fn epoch(&self, machine: usize) -> Instant {
        if self.bug.is_some_and(Bug::stops_clocks) {
            return self.clock() + Duration::from_secs(3600);
        }
        self.begun - Duration::from_millis(7) * u32::try_from(machine).unwrap_or(0)
    }

    pub(super) fn elapsed(&self) -> Duration {
        Duration::from_micros(self.now * self.manifest.settings.tick / TICK)
    }

    pub(super) fn clock(&self) -> Instant {
        self.begun + self.elapsed()
    }

    /// Ends the process of a machine, with or without a loss of power. It starts again after
    /// `steps`.
    pub(super) fn kill(&mut self, machine: usize, steps: u64) {
        self.watchers.iter_mut().for_each(|watcher| watcher.disconnect_from(machine));
        let Machine { directory, state, .. } = &mut self.machines[machine];
        if let MachineState::Running(running) =
            std::mem::replace(state, MachineState::Down(self.now + steps))
        {
            let snapshots = running.process.unreported();
            drop(running);
            directory.disk = match self.rng.choice(Survival::ALL) {
                Some(survival) if self.rng.bool() => {
                    directory.disk.after_crash(survival, self.rng.u64(..))
                }
                _ => directory.disk.after_kill(self.rng.u64(..)),
            };
            let own = self.machines[machine].id().unwrap_or_default();
            snapshots.into_iter().for_each(|sent| self.report_snapshot(sent, own, false));
        }
    }

    pub(super) fn report_snapshot(
        &mut self,
        sent: world::SentSnapshot,
        to: MemberId,
        is_installed: bool,
    ) {
        let Some(&from) = self.links.machines.get(&MemberId(sent.from)) else { return };
        if let Some(process) = self.machines[from].process_mut() {
            process.push_peer(PeerEvent::SnapshotSent { to, index: sent.index, is_installed });
        }
    }
}

//! The machines of one manifest, and their clock.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use urd_base::history::Timeline;
use urd_base::identity::{InitialMember, MemberIdentity, cluster_id, member_id};
use urd_base::ids::MemberId;
use urd_member::PeerEvent;
use urd_member::admission::{AdmissionReply, Newcomer, NewcomerRole, NewcomerStep};
use urd_wal::disk::memory::Survival;

use super::checks::{Bug, DisasterChecks};
use super::directory::MachineDirectory;
use super::history::DisasterLog;
use super::network::MachineLinks;
use crate::calls::CallId;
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
    /// The members that the running peers of this attempt have met.
    pub(super) met: BTreeSet<MemberId>,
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
    Put(Bytes),
    /// A read, which must see this many writes of a timeline.
    Read(Option<(Timeline, usize)>),
}

pub(super) struct Machine {
    pub(super) directory: MachineDirectory,
    pub(super) state: MachineState,
    /// `--initial-cluster-state`.
    pub(super) role: NewcomerRole,
    /// The next start has `--force-new-cluster`.
    pub(super) forces: bool,
    /// The last startup failed because the cluster knows this member by another directory id.
    pub(super) refused_as: Option<MemberId>,
}

impl Machine {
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
            MachineState::Down(_) => format!("down, refused as {:?}", self.refused_as),
            MachineState::Starting(starting) => format!("starting: {:?}", starting.step),
            MachineState::Running(running) => {
                let view = &running.process.view;
                let node = running.process.driver().node();
                format!(
                    "{:?} in term {}, led by {:?}, has applied {} of {}, with {:?}",
                    self.id(),
                    node.term(),
                    node.leader(),
                    view.applied(),
                    node.last_index(),
                    view.members().conf()
                )
            }
        }
    }

    pub(super) fn id(&self) -> Option<MemberId> {
        Some(self.directory.membership.as_ref()?.identity.member)
    }
}

/// The flags that all machines share.
pub(super) struct CommonFlags {
    /// In the order of the machines.
    pub(super) bootstrap_peers: Vec<InitialMember>,
    pub(super) rejoins: bool,
    pub(super) settings: Rc<Settings>,
    pub(super) sites: Rc<Sites>,
}

impl CommonFlags {
    pub(super) fn identity(&self, machine: usize) -> MemberIdentity {
        let ids: Vec<MemberId> =
            self.bootstrap_peers.iter().map(|peer| MemberId(peer.id)).collect();
        MemberIdentity { member: ids[machine], cluster: cluster_id(&ids) }
    }

    pub(super) fn machine_at(&self, urls: &[String]) -> Option<usize> {
        self.bootstrap_peers.iter().position(|peer| peer.peer_urls == urls)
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
    /// Directories that are not on their machines, each with its machine: lost disks as they were,
    /// and older copies.
    pub(super) detached: Vec<(usize, MachineDirectory)>,
    pub(super) copies: Vec<(usize, MachineDirectory)>,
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
        let count = if bug.is_some() { 3 } else { [1, 2, 3, 3, 3, 3, 5, 5][rng.usize(..8)] };
        let bootstrap_peer = |machine: usize| {
            let peer_urls = vec![format!("http://127.0.0.1:{}", 2380 + machine)];
            InitialMember { id: member_id(&peer_urls, "token").0, name: String::new(), peer_urls }
        };
        let rejoins = match bug {
            None => rng.bool(),
            Some(bug) => bug == Bug::TrustSilence,
        };
        let manifest = CommonFlags {
            bootstrap_peers: (0..count).map(bootstrap_peer).collect(),
            rejoins,
            settings: Rc::new(settings),
            sites: Rc::new(Sites::new(&Odds::new(), seed)),
        };
        let spread = rng.choice([1, 10, 100]).unwrap_or(1);
        let machine = |_| Machine {
            directory: MachineDirectory::empty(),
            state: MachineState::Down(rng.u64(..spread)),
            role: NewcomerRole::BootstrapPeer,
            forces: false,
            refused_as: None,
        };
        Self {
            machines: (0..count).map(machine).collect(),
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

    pub(super) fn elapsed(&self) -> Duration {
        Duration::from_micros(self.now * self.manifest.settings.tick / TICK)
    }

    pub(super) fn clock(&self) -> Instant {
        self.begun + self.elapsed()
    }

    /// Ends the process of a machine, with or without a loss of power. It starts again after
    /// `steps`.
    pub(super) fn kill(&mut self, machine: usize, steps: u64) {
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

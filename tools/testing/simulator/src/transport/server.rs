//! A running server: a member with its transport, and the loop of the log shard.

use std::rc::Rc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use urd_base::version::SUPPORTED_VERSIONS;
use urd_member::admission::DirectoryIdentity;
use urd_member::repair::RestartFacts;
use urd_peer::{PeerTransport, TransportOptions};
use urd_start::member_list;
use urd_store::history::TermNonce;

use super::checks::NetworkBug;
use super::host::MachineHost;
use super::service::MemberService;
use crate::calls::{CallId, ClientReply};
use crate::disasters::directory::MachineDirectory;
use crate::member::drive;
use crate::process::{Process, ProcessEnd, ProcessStart};
use crate::restarter::SimulatedRestarter;
use crate::settings::Settings;
use crate::sites::{Odds, Sites};

/// The server's default heartbeat interval and election timeout.
pub(super) const TICK: Duration = Duration::from_millis(100);
pub(super) const ELECTION_TICKS: u32 = 10;
/// A pass that leaves work is followed by another after this time.
const PASS_TIME: Duration = Duration::from_micros(100);
/// Tasks that wake each other more often than this, while no time passes, spin.
const POLLS_MAX: usize = 10_000;

pub(super) struct ServerStart<'a> {
    pub(super) host: MachineHost,
    pub(super) directory: &'a MachineDirectory,
    pub(super) settings: &'a Rc<Settings>,
    pub(super) bug: Option<NetworkBug>,
    /// `--force-new-cluster`.
    pub(super) forces: bool,
    pub(super) rng: Rng,
}

pub(super) struct SimulatedServer {
    pub(super) process: Process,
    pub(super) transport: Rc<PeerTransport>,
    pub(super) service: Rc<MemberService>,
    host: MachineHost,
    bug: Option<NetworkBug>,
    rng: Rng,
    next_tick: Instant,
    next_pass: Instant,
    /// When the server has to run again, unless its sockets have news before.
    pub(super) due: Instant,
    shown_identity: IdentitySummary,
}

/// The parts of the handshake identity whose change makes the server announce it again.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct IdentitySummary {
    directory_ids: usize,
    nonces: [Option<TermNonce>; 2],
    generation: u64,
    is_superseded: bool,
}

impl SimulatedServer {
    pub(super) fn start(start: ServerStart<'_>) -> Result<Self, String> {
        let ServerStart { host, directory, settings, bug, forces, mut rng } = start;
        let membership = directory.membership.as_ref().ok_or("it is not a member")?;
        let own = membership.identity.member;
        let now = host.executor.now();
        let disk = &directory.disk;
        let start_id = rng.u64(..);
        let (driver, entries) =
            drive(disk, directory.open(settings, forces, start_id)).expect("the disk has power")?;
        let record = DirectoryIdentity::of_running(
            directory.record.clone(),
            own,
            driver.members().recorded(),
        );
        let peers = if driver.members().is_empty() {
            member_list::peers(membership.members.iter(), own)
        } else {
            member_list::peers(driver.members().iter(), own)
        };
        let start = ProcessStart {
            id: own.0,
            settings,
            sites: &Rc::new(Sites::new(&Odds::new(), 0)),
            disk: disk.clone(),
            restarter: Rc::new(SimulatedRestarter::new(disk.clone(), RestartFacts::default())),
            understands: SUPPORTED_VERSIONS.highest,
            learners_max: 5,
            source: None,
            now,
            epoch: now,
        };
        let process =
            Process::new(start, driver, entries, &mut rng).map_err(|end| format!("{end:?}"))?;
        let service = MemberService::new(own, host.clone(), bug, &process, disk.clone(), record);
        let seed = if bug == Some(NetworkBug::ConfuseClones) { own.0 } else { start_id };
        let options =
            TransportOptions::new(membership.identity.cluster, own, seed, TICK * ELECTION_TICKS);
        let transport =
            PeerTransport::start(options, Rc::new(host.clone()), service.clone(), service.clone());
        transport.set_peers(&peers);
        transport.require_version(process.driver().required_version());
        process.world().peers.borrow_mut().transport = Some((own, Rc::clone(&transport)));
        Ok(Self {
            shown_identity: IdentitySummary::default(),
            next_tick: now + Duration::from_millis(rng.u64(1..100)),
            next_pass: now,
            due: now,
            process,
            transport,
            service,
            host,
            bug,
            rng,
        })
    }

    /// Whether the client ports admit requests.
    pub(super) fn serves(&self) -> bool {
        self.process.published().serving.may_serve()
            || self.bug == Some(NetworkBug::ServeWithLeader)
                && self.process.driver().node().can_read()
    }

    /// The process, for a call of a client or an operator. A pass follows.
    pub(super) fn for_call(&mut self) -> &mut Process {
        self.due = self.host.network.now.get();
        self.next_pass = self.due;
        self.process.set_clock(self.due);
        &mut self.process
    }

    /// Runs the tasks that are due, and a pass if there is a reason for one. Returns the responses
    /// to clients.
    pub(super) fn run(&mut self, now: Instant) -> Result<Vec<(CallId, ClientReply)>, ProcessEnd> {
        self.host.executor.set_clock(now);
        self.run_tasks();
        let mut replies = Vec::new();
        if now >= self.next_pass || self.has_inputs() {
            replies = self.pass(now)?;
            self.run_tasks();
        }
        if self.has_inputs() {
            self.next_pass = now + PASS_TIME;
        }
        self.due =
            self.host.executor.next_timer().map_or(self.next_pass, |at| at.min(self.next_pass));
        Ok(replies)
    }

    fn has_inputs(&self) -> bool {
        !self.service.inputs.borrow().is_empty()
    }

    fn run_tasks(&self) {
        let is_idle = (0..POLLS_MAX).any(|_| !self.host.executor.poll());
        assert!(is_idle, "a task of the transport spins");
    }

    fn pass(&mut self, now: Instant) -> Result<Vec<(CallId, ClientReply)>, ProcessEnd> {
        let process = &mut self.process;
        process.set_clock(now);
        self.service.inputs.take().into_iter().for_each(|input| input(process));
        if now >= self.next_tick {
            self.next_tick = now + TICK;
            self.service.report_handshakes(&mut process.world().peers.borrow_mut());
            process.tick(false);
        }
        process.world().peers.borrow_mut().supersession =
            self.service.record.borrow().encounters.superseded;
        let next = process.pass(&mut self.rng)?;
        let wanted = if next.is_now { now } else { next.at.unwrap_or(self.next_tick) };
        self.next_pass = wanted.max(now + PASS_TIME).min(self.next_tick);
        process.take_entries();
        let (effects, results) = process.take_effects();
        self.service.carry_out(effects, &self.transport);
        self.update_identity();
        Ok(results.replies)
    }

    /// If the handshake identity has changed, copies the store's ids to the record and announces it
    /// again.
    fn update_identity(&mut self) {
        let published = self.process.published();
        let members = published.view.members();
        let recorded = members.recorded();
        let summary = IdentitySummary {
            directory_ids: recorded.directory_ids.len(),
            nonces: [recorded.nonces.last().copied(), published.unapplied_nonces.last().copied()],
            generation: members.generation(),
            is_superseded: published.serving.is_superseded(),
        };
        if std::mem::replace(&mut self.shown_identity, summary) != summary {
            self.service.record.borrow_mut().update_from_store(recorded);
            self.transport.show_identity();
        }
    }
}

impl Drop for SimulatedServer {
    /// The tasks hold the sockets, and the executor that holds them.
    fn drop(&mut self) {
        self.host.executor.drop_tasks();
    }
}

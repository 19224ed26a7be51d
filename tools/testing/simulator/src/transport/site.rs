//! The machines of a run with their network and clients. Time passes from event to event.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::rc::Rc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use urd_base::ids::{Index, MemberId};
use urd_wal::disk::memory::Survival;

use super::address::HostAddress;
use super::checks::{Checked, NetworkBug, NetworkCheck};
use super::host::MachineHost;
use super::ledger::WriteLedger;
use super::server::{ELECTION_TICKS, ServerStart, SimulatedServer, TICK};
use super::service::REQUEST_TIMEOUT;
use super::tcp::{TcpNetwork, TcpSettings};
use crate::calls::{CallId, ClientCall};
use crate::disasters::directory::MachineDirectory;
use crate::disasters::history::DisasterLog;
use crate::host::SteppedExecutor;
use crate::process::ProcessEnd;
use crate::scale::Scale;
use crate::settings::{Faults, Settings, Space};

/// How often each kind of event has happened.
pub type NetworkCounts = BTreeMap<&'static str, u64>;

pub(super) struct NetworkMachine {
    pub(super) directory: MachineDirectory,
    pub(super) server: Option<SimulatedServer>,
    /// Whether it has the current directory of a member of the real cluster, unlike a clone, an old
    /// copy or a former member.
    pub(super) is_sound: bool,
    /// What the cluster had committed when the server started.
    committed_at_start: Index,
}

pub(super) struct NetworkSite {
    pub(super) machines: Vec<NetworkMachine>,
    pub(super) network: Rc<TcpNetwork>,
    pub(super) ledger: WriteLedger,
    /// Draws the mishaps. Servers and clients have sequences of their own, so that their timing
    /// changes few of them.
    pub(super) rng: Rng,
    clients: Rng,
    /// Earlier copies of directories, each with its machine.
    pub(super) copies: Vec<(usize, MachineDirectory)>,
    pub(super) counts: NetworkCounts,
    /// Kept only on request.
    pub(super) history: Option<DisasterLog>,
    settings: Rc<Settings>,
    bug: Option<NetworkBug>,
    begun: Instant,
    last_address: HostAddress,
}

impl NetworkSite {
    pub(super) fn new(seed: u64, bug: Option<NetworkBug>) -> Self {
        let mut rng = Rng::with_seed(Rng::with_seed(seed).u64(..));
        let settings = Settings {
            tick: TICK.as_micros() as u64,
            election_ticks: ELECTION_TICKS as usize,
            patience: REQUEST_TIMEOUT.as_micros() as u64,
            pre_vote: true,
            users: false,
            segment_bytes: 256 << 10,
            faults: Faults::default(),
            space: Space::default(),
            scale: Scale::default(),
            ..Settings::of(seed, None)
        };
        let tcp = TcpSettings {
            latency: Duration::from_micros([100, 1000, 5000, 30_000][rng.usize(..4)]),
            buffer_bytes: [4 << 10, 32 << 10, 256 << 10][rng.usize(..3)],
            hides_progress: bug == Some(NetworkBug::TimeWholeFrames),
            breaks_callbacks: bug == Some(NetworkBug::NoCallbacks),
        };
        let begun = Instant::now();
        Self {
            machines: Vec::new(),
            network: Rc::new(TcpNetwork::new(tcp, begun)),
            ledger: WriteLedger::default(),
            clients: rng.fork(),
            rng,
            copies: Vec::new(),
            counts: NetworkCounts::new(),
            history: None,
            settings: Rc::new(settings),
            bug,
            begun,
            last_address: HostAddress(0),
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.network.now.get() - self.begun
    }

    /// Counts an event, and adds it to the history.
    pub(super) fn note(&mut self, event: &'static str, details: impl Debug) {
        *self.counts.entry(event).or_default() += 1;
        let now = self.elapsed().as_millis();
        if let Some(history) = &mut self.history {
            history.lines.push(format!("{now}: {event}: {details:?}"));
        }
    }

    pub(super) fn new_address(&mut self) -> HostAddress {
        self.last_address.0 += 1;
        self.last_address
    }

    pub(super) fn add_machine(&mut self, directory: MachineDirectory) -> usize {
        let address = self.new_address();
        self.network.plug_in(address);
        let is_sound = !directory.is_copy;
        self.machines.push(NetworkMachine {
            directory,
            server: None,
            is_sound,
            committed_at_start: Index(0),
        });
        self.machines.len() - 1
    }

    pub(super) fn address(&self, machine: usize) -> HostAddress {
        self.network.interface(machine).address
    }

    /// 0 for a machine that has not joined.
    pub(super) fn id(&self, machine: usize) -> MemberId {
        let membership = self.machines[machine].directory.membership.as_ref();
        membership.map(|it| it.identity.member).unwrap_or_default()
    }

    pub(super) fn server(&self, machine: usize) -> Option<&SimulatedServer> {
        self.machines[machine].server.as_ref()
    }

    pub(super) fn serves(&self, machine: usize) -> bool {
        self.server(machine).is_some_and(SimulatedServer::serves)
    }

    /// The sound machines of the current members.
    pub(super) fn members(&self) -> Vec<usize> {
        let is_listed = |machine| self.ledger.members.get(self.id(machine)).is_some();
        (0..self.machines.len())
            .filter(|it| self.machines[*it].is_sound && is_listed(*it))
            .collect()
    }

    /// Those of [`NetworkSite::members`] that run.
    pub(super) fn running(&self) -> Vec<usize> {
        self.members().into_iter().filter(|it| self.server(*it).is_some()).collect()
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let running =
            self.running().into_iter().filter_map(|it| Some((it, &self.server(it)?.process)));
        let leaders = running.filter(|(_, process)| process.leads());
        Some(leaders.max_by_key(|(_, process)| process.driver().node().term())?.0)
    }

    /// A copy of a machine's directory, as a snapshot of its volume gives it.
    pub(super) fn copy_directory(&self, machine: usize) -> MachineDirectory {
        let mut copy = self.machines[machine].directory.copy();
        if let Some(server) = self.server(machine) {
            copy.record = Some(server.service.record.borrow().clone());
        }
        copy
    }

    /// Starts a machine's server unless it runs, with `--force-new-cluster` if it `forces`.
    pub(super) fn start(&mut self, machine: usize, forces: bool) -> Checked {
        let own = &mut self.machines[machine];
        if own.server.is_some() {
            return Ok(());
        }
        // A member that has joined asks for the list of members at each start, in case it has no
        // snapshot yet.
        if let Some(joined) =
            own.directory.membership.as_mut().filter(|it| !it.is_bootstrap_peer && own.is_sound)
        {
            joined.members = self.ledger.members.to_vec();
        }
        let executor = Rc::new(SteppedExecutor::new(self.network.now.get()));
        let started = SimulatedServer::start(ServerStart {
            host: MachineHost { machine, network: Rc::clone(&self.network), executor },
            directory: &own.directory,
            settings: &self.settings,
            bug: self.bug,
            forces,
            rng: self.rng.fork(),
        });
        let server = started.or_else(|error| {
            NetworkCheck::Process.fail(format!("machine {machine} does not start: {error}"))
        })?;
        if forces && own.is_sound {
            self.ledger.roll_back_to(&server.process.view);
        }
        own.committed_at_start = self.ledger.committed;
        own.server = Some(server);
        let mut interface = self.network.interface(machine);
        interface.has_power = true;
        interface.backlog = Some(Vec::new());
        Ok(())
    }

    /// Kills a machine's server. Its kernel closes the connections, unless the machine
    /// `loses_power`.
    pub(super) fn kill(&mut self, machine: usize, loses_power: bool) {
        let NetworkMachine { directory, server, .. } = &mut self.machines[machine];
        let Some(server) = server.take() else { return };
        let mut interface = self.network.interface(machine);
        interface.has_power = !loses_power;
        interface.boot += u32::from(loses_power);
        let backlog = interface.backlog.take();
        drop(interface);
        drop(backlog);
        directory.record = Some(server.service.record.borrow().clone());
        drop(server);
        directory.disk = if loses_power {
            directory.disk.after_crash(Survival::Sectors, self.rng.u64(..))
        } else {
            directory.disk.after_kill(self.rng.u64(..))
        };
    }

    pub(super) fn crash(&mut self, machine: usize) {
        let loses_power = self.rng.bool();
        self.note(if loses_power { "losses of power" } else { "kills" }, machine);
        self.kill(machine, loses_power);
    }

    /// A client sends a request to a machine, if that admits clients.
    pub(super) fn call(
        &mut self,
        machine: usize,
        request: impl FnOnce(&mut WriteLedger) -> (CallId, ClientCall),
    ) {
        if let Some(server) = self.machines[machine].server.as_mut().filter(|it| it.serves()) {
            let (id, call) = request(&mut self.ledger);
            server.for_call().call(id, "", call);
        }
    }

    /// Lets a random time of up to `seconds` pass.
    pub(super) fn pause(&mut self, seconds: u64) -> Checked {
        let limit = Duration::from_millis(self.rng.u64(..seconds * 1000));
        self.run_until(limit, |_| false).map(drop)
    }

    /// Runs until `is_done`, which is asked at each tick. Returns false if `limit` has passed
    /// first.
    pub(super) fn run_until(
        &mut self,
        limit: Duration,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Checked<bool> {
        let deadline = self.network.now.get() + limit;
        while !is_done(self) {
            let now = self.network.now.get();
            if now >= deadline {
                return Ok(false);
            }
            let machine = self.clients.usize(..self.machines.len());
            match self.clients.u32(..40) {
                0 => self.call(machine, WriteLedger::read_all),
                1..6 => self.call(machine, |ledger| ledger.put(8)),
                _ => {}
            }
            self.run_to(deadline.min(now + TICK))?;
        }
        Ok(true)
    }

    fn run_to(&mut self, end: Instant) -> Checked {
        loop {
            let now = self.network.now.get();
            let mut next = end;
            for machine in 0..self.machines.len() {
                let Some(server) = self.server(machine) else { continue };
                let has_news = std::mem::take(&mut self.network.interface(machine).has_news);
                if has_news || server.due <= now {
                    self.accept(machine);
                    self.run_server(machine, now)?;
                }
                next = self.server(machine).map_or(next, |server| server.due.min(next));
            }
            if self.network.interfaces.borrow().iter().any(|it| it.has_news && it.backlog.is_some())
            {
                continue;
            }
            if now == end {
                break;
            }
            self.network.advance_to(self.network.next_arrival().map_or(next, |at| at.min(next)));
        }
        if let Some(mut history) = self.history.take() {
            let machines = (0..self.machines.len()).map(|it| self.describe(it)).collect();
            history.observe(self.elapsed().as_millis() as u64, machines);
            self.history = Some(history);
        }
        Ok(())
    }

    fn accept(&self, machine: usize) {
        let Some(server) = self.server(machine) else { return };
        let backlog = self.network.interface(machine).backlog.replace(Vec::new());
        for (socket, origin) in backlog.unwrap_or_default() {
            server.transport.serve(Box::new(socket), format!("machine {origin}"), None);
        }
    }

    fn run_server(&mut self, machine: usize, now: Instant) -> Checked {
        let NetworkMachine { server: Some(server), is_sound, committed_at_start, .. } =
            &mut self.machines[machine]
        else {
            return Ok(());
        };
        let outcome = server.run(now);
        let view = &server.process.view;
        if *is_sound {
            self.ledger.observe(view);
            if view.applied() < *committed_at_start && server.serves() {
                let applied = view.applied();
                return NetworkCheck::Readiness.fail(format!(
                    "machine {machine} serves at entry {applied}, but {committed_at_start} was committed before it started"
                ));
            }
        }
        let is_sound = *is_sound;
        server.service.events.take().into_iter().for_each(|event| self.note(event, machine));
        match outcome {
            Ok(replies) if is_sound => replies
                .into_iter()
                .try_for_each(|(id, reply)| self.ledger.end_call(machine, id, reply)),
            Ok(_) => Ok(()),
            Err(end) => self.end_server(machine, &end),
        }
    }

    fn end_server(&mut self, machine: usize, end: &ProcessEnd) -> Checked {
        let is_removed =
            matches!(end, ProcessEnd::Removed) && self.ledger.members.is_removed(self.id(machine));
        if self.machines[machine].is_sound && !is_removed {
            return NetworkCheck::Process.fail(format!("machine {machine} ends: {end:?}"));
        }
        self.note("exits of removed members and copies", (machine, end));
        self.kill(machine, false);
        Ok(())
    }

    /// The state of a machine, with members named by their machines.
    pub(super) fn describe(&self, machine: usize) -> String {
        let Some(server) = self.server(machine) else { return "down".to_owned() };
        let select = |is_wanted: &dyn Fn(MemberId) -> bool| -> Vec<usize> {
            (0..self.machines.len()).filter(|it| is_wanted(self.id(*it))).collect()
        };
        let node = server.process.driver().node();
        format!(
            "{}, term {}, leader {:?}, voters {:?}, connected to {:?}, applied {} of {}",
            server.process.published().serving.name(),
            node.term(),
            select(&|id| node.leader() == Some(id)),
            select(&|id| server.process.view.members().voter_ids().any(|voter| voter == id)),
            select(&|id| server.transport.connected_since(id).is_some()),
            server.process.view.applied(),
            node.last_index(),
        )
    }
}

impl Drop for NetworkSite {
    /// The sockets in a backlog hold the network, which holds them.
    fn drop(&mut self) {
        for machine in 0..self.machines.len() {
            let backlog = self.network.interface(machine).backlog.take();
            drop(backlog);
        }
    }
}

//! The cluster: members, links, clients and operators share one clock, and one event happens after
//! another.

mod administration;
mod ending;
mod event;
mod failover;
mod injection;
mod lock_run;
mod offline;
mod operator;
mod operator_progress;
mod repairs;
mod restarts;
mod route;
mod with_standbys;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use fastrand::Rng;
use raft::eraftpb::{Message, MessageType};
use urd_base::ids::{Index, MemberId};
use urd_member::PeerEvent;
use urd_proto::etcdserverpb::Member as Record;
use urd_store::View;
use urd_store::lease::LeaseChange;

use self::event::ScheduledEvent;
use self::operator_progress::Operator;
use super::access::{self, Judge};
use super::admin::{self, Admin};
use super::calls::{CallId, ClientCall, ClientReply};
use super::clients::{CallEnd, Clients, OPERATOR};
use super::faults::{Fault, FaultCounts};
use super::job::SimulatedJob;
use super::member::{Loss, SimulatedMember, StartResult};
use super::network::{self, SimulatedNetwork};
use super::process::{Process, ProcessEnd};
use super::settings::{Canary, MILLISECOND, Settings, Time};
use super::shards::ShardResults;
use super::sites::{Site, Sites};
use super::truth::ObservedHistory;
use super::versions::{OLDER, ProgramVersions};
use super::violation::{ClusterChecker, ClusterViolation};
use super::watchers::Watchers;
use super::world::{Effects, OutgoingSnapshot, SentSnapshot};

pub(super) struct SimulatedCluster {
    settings: Rc<Settings>,
    first: Vec<Record>,
    origin: Instant,
    now: Time,
    rng: Rng,
    /// Ordered by time, then by the order in which they were scheduled.
    events: BTreeMap<(Time, u64), ScheduledEvent>,
    events_scheduled: u64,
    events_run: u64,
    members: BTreeMap<u64, SimulatedMember>,
    network: SimulatedNetwork,
    clients: Clients,
    watchers: Watchers,
    truth: ObservedHistory,
    /// In a cluster of a migration: the members' views, which its run checks instead of `truth`.
    unchecked_views: Option<Vec<(u64, View)>>,
    judge: Judge,
    admin: Admin,
    operator: Operator,
    sites: Rc<Sites>,
    jobs: u64,
    fault_counts: FaultCounts,
    /// The time with faults is over, and clients send no more requests.
    is_calm: bool,
    /// The operator disarms alarms from then on.
    alarms_until: Time,
    /// No outage begins before this time.
    next_outage: Time,
    starts: u64,
    snapshots_installed: u64,
    /// Number of terms that had a leader before the faults ended.
    leaders: u64,
}

impl SimulatedCluster {
    pub(super) fn new(settings: Settings) -> Self {
        let settings = Rc::new(settings);
        let mut rng = Rng::with_seed(settings.seed);
        let splits = settings.canary == Some(Canary::SplitRevision);
        let mut cluster = Self {
            first: (1..=settings.members).map(admin::record).collect(),
            origin: Instant::now(),
            now: 0,
            events: BTreeMap::new(),
            events_scheduled: 0,
            events_run: 0,
            members: BTreeMap::new(),
            network: SimulatedNetwork::new(settings.links.clone()),
            clients: Clients::new(&settings),
            watchers: Watchers::new(settings.watchers, splits, &mut rng),
            truth: ObservedHistory::default(),
            unchecked_views: None,
            judge: Judge::new(),
            admin: Admin::new(settings.members),
            operator: Operator::default(),
            sites: Rc::new(Sites::new(&settings.sites, settings.seed)),
            jobs: 0,
            fault_counts: FaultCounts::new(),
            is_calm: false,
            alarms_until: 0,
            next_outage: 0,
            starts: 0,
            snapshots_installed: 0,
            leaders: 0,
            rng,
            settings,
        };
        for id in 1..=cluster.settings.members {
            cluster.add(id);
        }
        for client in 0..cluster.settings.clients {
            cluster.after(u64::from(client) * MILLISECOND, ScheduledEvent::Ask { client });
        }
        cluster.plan_fault();
        cluster.after(cluster.settings.tick, ScheduledEvent::Admin);
        cluster
    }

    /// Adds a machine with an empty disk, and starts its process.
    fn add(&mut self, id: u64) {
        let member = SimulatedMember::new(id, &self.settings, &self.sites, &mut self.rng);
        self.members.insert(id, member);
        self.after(0, ScheduledEvent::Start { member: id });
    }

    fn after(&mut self, delay: Time, event: ScheduledEvent) {
        self.at(self.now + delay, event);
    }

    fn at(&mut self, time: Time, event: ScheduledEvent) {
        self.events_scheduled += 1;
        self.events.insert((time, self.events_scheduled), event);
    }

    pub(super) fn run_until(&mut self, end: Time) -> Result<(), ClusterViolation> {
        while let Some(((time, _), event)) = self.events.pop_first() {
            if time > end {
                self.at(time, event);
                break;
            }
            self.observe_admission();
            self.now = time;
            self.events_run += 1;
            self.run_event(event)?;
        }
        self.now = self.now.max(end);
        Ok(())
    }

    /// Tells the holders of leases whether any member would accept a renewal now.
    fn observe_admission(&mut self) {
        let mut awake = self.members.values().filter(|it| it.paused_until <= self.now);
        let is_open = awake.any(|it| it.process.as_ref().is_some_and(Process::accepts_renewals));
        self.clients.renewable.observe(self.now, is_open);
    }

    fn run_event(&mut self, event: ScheduledEvent) -> Result<(), ClusterViolation> {
        match event {
            ScheduledEvent::Tick { member, incarnation } => self.tick(member, incarnation),
            ScheduledEvent::Message { message, program, state } => {
                self.arrive(message, program, state)
            }
            ScheduledEvent::Verdict { sent, to, is_taken } => {
                self.report_snapshot(sent, to, is_taken)
            }
            ScheduledEvent::PeerCall { from, call } => self.take_call(from, &call),
            ScheduledEvent::PeerReply { to, number, reply } => self.take_reply(to, number, reply),
            ScheduledEvent::Repair { member, incarnation } => self.poll_repair(member, incarnation),
            ScheduledEvent::Refused { member } => {
                self.change(member, |process| process.push_peer(PeerEvent::Removed))
            }
            ScheduledEvent::Disk { member, incarnation, job } => {
                self.disk(member, incarnation, job)
            }
            ScheduledEvent::Pass { member, incarnation } if self.is_up(member, incarnation) => {
                self.work(member)
            }
            ScheduledEvent::Start { member } => self.start(member),
            ScheduledEvent::Restart { member, incarnation } if self.is_up(member, incarnation) => {
                self.restart_for_repair(member);
                Ok(())
            }
            ScheduledEvent::Ask { client } => {
                self.ask(client);
                Ok(())
            }
            ScheduledEvent::Call { member, call, what } => self.call(member, call, what),
            ScheduledEvent::Reply { call, reply } => self.end_call(call, reply),
            ScheduledEvent::Fault => self.fault(),
            ScheduledEvent::Mend { member, incarnation } => {
                self.mend(member, incarnation);
                Ok(())
            }
            ScheduledEvent::LeadAgain { member, since } => self.lead_again(member, since),
            ScheduledEvent::Reset { gone, at } => {
                self.change(at, |process| process.lose_peer(gone))
            }
            ScheduledEvent::OutageOver { leader, since } => self.end_outage(leader, since),
            ScheduledEvent::Admin => self.administer(),
            ScheduledEvent::Pass { .. } | ScheduledEvent::Restart { .. } => Ok(()),
        }
    }

    /// Whether this process still runs.
    fn is_up(&self, member: u64, incarnation: u64) -> bool {
        self.members
            .get(&member)
            .is_some_and(|it| it.incarnation == incarnation && it.process.is_some())
    }

    /// When a paused process continues.
    fn paused_until(&self, member: u64) -> Option<Time> {
        self.members.get(&member).map(|it| it.paused_until).filter(|until| *until > self.now)
    }

    fn tick(&mut self, id: u64, incarnation: u64) -> Result<(), ClusterViolation> {
        if !self.is_up(id, incarnation) {
            return Ok(());
        }
        let drift = self.members.get(&id).map_or(0, |member| member.drift);
        let tick = self.settings.tick * 1_000_000 / 1_000_000_u64.saturating_add_signed(drift);
        if let Some(until) = self.paused_until(id) {
            self.at(until, ScheduledEvent::Tick { member: id, incarnation });
            return Ok(());
        }
        self.after(tick, ScheduledEvent::Tick { member: id, incarnation });
        self.ping(id);
        let is_busy = !self.is_calm;
        let stops = self.may_stop_for_repair(id);
        if let Some(process) = self.process(id) {
            ClusterChecker::Memory.check(process.shards.tick_memory(is_busy))?;
            process.tick(is_busy);
            if stops {
                process.stop();
            }
        }
        self.work(id)
    }

    /// A running process, with its clock set.
    fn process(&mut self, id: u64) -> Option<&mut Process> {
        let member = self.members.get_mut(&id)?;
        let now = member.clock(self.origin, self.now);
        let process = member.process.as_mut()?;
        process.set_clock(now);
        Some(process)
    }

    /// Runs a pass of a process, and carries out its effects.
    fn work(&mut self, id: u64) -> Result<(), ClusterViolation> {
        let incarnation = self.members.get(&id).map_or(0, |member| member.incarnation);
        if let Some(until) = self.paused_until(id) {
            self.at(until, ScheduledEvent::Pass { member: id, incarnation });
            return Ok(());
        }
        let origin = self.origin;
        let now = self.now;
        let mut rng = self.rng.fork();
        let Some(process) = self.process(id) else { return Ok(()) };
        let passed = process.pass(&mut rng);
        if process.driver().node().leader() == Some(MemberId(id)) {
            let term = process.driver().node().term().0;
            let serves = process.leads();
            ClusterChecker::OneLeader.check(self.truth.observe_leader(term, id, serves))?;
        }
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let clock = member.clock(origin, now);
        let Some(process) = &mut member.process else { return Ok(()) };
        let read = self.watchers.open_and_read(id, incarnation, process, now, &mut self.rng);
        ClusterChecker::Protocol.check(read)?;
        let entries = process.take_entries();
        let (mut effects, results) = process.take_effects();
        if let Some(views) = &mut self.unchecked_views {
            views.extend(effects.views.drain(..).map(|view| (id, view)));
            effects.leases.clear();
        }
        ClusterChecker::Permissions.check(self.judge_access(id, entries, &effects, &results))?;
        self.carry_out(id, effects)?;
        self.schedule_results(results)?;
        self.handle_found_damage(id)?;
        match passed {
            Ok(next) => {
                let soon = next.is_now.then_some(self.settings.disk_delay / 10 + 1);
                let later = next.at.map(|at| at.saturating_duration_since(clock).as_micros());
                let later = later.map(|delay| u64::try_from(delay).unwrap_or(u64::MAX).max(1));
                if let Some(delay) = soon.into_iter().chain(later).min() {
                    self.wake(id, incarnation, delay);
                }
            }
            Err(end) => self.end(id, end)?,
        }
        self.handle_power_loss(id);
        Ok(())
    }

    /// Runs a pass after `delay`, unless one is planned earlier.
    fn wake(&mut self, id: u64, incarnation: u64, delay: Time) {
        let at = self.now + delay;
        let Some(member) =
            self.members.get_mut(&id).filter(|member| member.incarnation == incarnation)
        else {
            return;
        };
        if member.wakes_at.is_none_or(|earlier| at < earlier || earlier <= self.now) {
            member.wakes_at = Some(at);
            self.at(at, ScheduledEvent::Pass { member: id, incarnation });
        }
    }

    /// Checks whether a member obeys users' permissions.
    fn judge_access(
        &mut self,
        id: u64,
        entries: Vec<(Index, Bytes)>,
        effects: &Effects,
        results: &ShardResults,
    ) -> Result<(), String> {
        if self.settings.users {
            for (index, entry) in entries {
                self.judge.applied(index, entry);
            }
            effects.views.iter().try_for_each(|view| self.judge.published(id, view))?;
            results.reads.iter().try_for_each(|read| self.judge.read(id, read))?;
        }
        Ok(())
    }

    fn carry_out(&mut self, id: u64, effects: Effects) -> Result<(), ClusterViolation> {
        let Effects { messages, snapshots, calls, replies, jobs, verdicts, leases, views } =
            effects;
        for view in views {
            let may_be_damaged = self.has_decayed(id);
            ClusterChecker::EqualData.check(self.truth.observe(id, &view, may_be_damaged))?;
        }
        let votes = |message: &Message| {
            message.get_msg_type() == MessageType::MsgRequestVoteResponse && !message.reject
        };
        let dies = messages.iter().any(votes) && self.rng.u32(0..100) < self.settings.faults.votes;
        for message in messages {
            self.send(message);
        }
        for (message, snapshot) in snapshots {
            self.send_snapshot(message, snapshot);
        }
        for (sent, is_taken) in verdicts {
            if is_taken {
                self.snapshots_installed += 1;
            }
            self.after(MILLISECOND, ScheduledEvent::Verdict { sent, to: id, is_taken });
        }
        for call in calls {
            let number = call.number;
            let patience = self.settings.patience;
            let arrivals = self.network.arrivals(&mut self.rng, id, call.to, self.now);
            if let Some(at) = arrivals.first() {
                self.at(*at, ScheduledEvent::PeerCall { from: id, call });
            }
            self.after(patience, ScheduledEvent::PeerReply { to: id, number, reply: None });
        }
        for reply in replies {
            let to = reply.to;
            let number = reply.number;
            let arrivals = self.network.arrivals(&mut self.rng, id, to, self.now);
            if let Some(at) = arrivals.first() {
                self.at(*at, ScheduledEvent::PeerReply { to, number, reply: Some(reply) });
            }
        }
        for change in leases {
            if let LeaseChange::Revoked { id, expired: true } = change {
                ClusterChecker::Leases.check(self.clients.record_expiry(id.0, self.now))?;
            }
        }
        if dies && !self.is_calm {
            *self.fault_counts.entry(Fault::Vote).or_default() += 1;
            self.lose(id, Loss::Kill);
            return Ok(());
        }
        for job in jobs {
            self.begin(id, job)?;
        }
        Ok(())
    }

    /// Sends the responses of a member's shards to their clients.
    fn schedule_results(&mut self, results: ShardResults) -> Result<(), ClusterViolation> {
        for response in results.hashes {
            ClusterChecker::EqualData.check(self.truth.observe_hash(response))?;
        }
        self.operator.alarms += results.alarms;
        self.truth.v2_answered.extend(results.v2);
        self.truth.probes.extend(results.probes);
        self.watchers.records.extend(results.watches);
        for (call, reply) in results.replies {
            let delay = self.rng.u64(20..500);
            let is_lost = self.rng.u32(0..200) < self.settings.links.lost_replies;
            let reply = (!is_lost).then_some(reply);
            self.after(delay, ScheduledEvent::Reply { call, reply });
        }
        Ok(())
    }

    /// The versions that a member reports when it connects.
    fn program(&self, id: u64) -> ProgramVersions {
        let process = self.members.get(&id).and_then(|member| member.process.as_ref());
        process.map(Process::program).unwrap_or_default()
    }

    fn send(&mut self, message: Message) {
        let program = self.program(message.from);
        let arrivals = self.network.arrivals(&mut self.rng, message.from, message.to, self.now);
        // A connection delivers a message once at most. Raft tolerates duplicates, but a duplicate
        // proposal would be applied twice.
        let times = if message.get_msg_type() == MessageType::MsgPropose { 1 } else { usize::MAX };
        for at in arrivals.into_iter().take(times) {
            let message = message.clone();
            self.at(at, ScheduledEvent::Message { message, program, state: None });
        }
    }

    /// A snapshot has a separate connection, so its sender notices if that breaks.
    fn send_snapshot(&mut self, message: Message, snapshot: OutgoingSnapshot) {
        let from = message.from;
        let to = message.to;
        if self.network.is_cut(from, to, self.now) {
            let sent = SentSnapshot::by(&message);
            self.after(MILLISECOND, ScheduledEvent::Verdict { sent, to, is_taken: false });
            return;
        }
        let delay = self.rng.u64(MILLISECOND..2 * self.settings.tick);
        let program = self.program(from);
        self.after(delay, ScheduledEvent::Message { message, program, state: Some(snapshot) });
    }

    /// Changes a process, if it runs, and runs a pass of it.
    fn change(
        &mut self,
        id: u64,
        change: impl FnOnce(&mut Process),
    ) -> Result<(), ClusterViolation> {
        let Some(process) = self.process(id) else { return Ok(()) };
        change(process);
        self.work(id)
    }

    fn arrive(
        &mut self,
        message: Message,
        program: ProgramVersions,
        state: Option<OutgoingSnapshot>,
    ) -> Result<(), ClusterViolation> {
        let from = message.from;
        let to = message.to;
        if let Some(until) = self.paused_until(to) {
            self.at(until, ScheduledEvent::Message { message, program, state });
            return Ok(());
        }
        if let (Some(mailbox), Some(snapshot)) = (self.mailbox(to), &state) {
            self.offer(&mailbox, message, snapshot.clone());
            return Ok(());
        }
        let is_cut = self.network.is_cut(from, to, self.now);
        // Members refuse each other if one's program is too old for the other.
        let is_refused = !program.talks_to(self.program(to));
        let is_bytewise = self.sites.acts(Site::Bytewise);
        let process = match self.process(to) {
            Some(process) if !is_cut => process,
            _ => {
                self.drop_message(&message);
                return Ok(());
            }
        };
        if process.view.members().is_removed(MemberId(from)) {
            // As in the server, a learner does not report it.
            if !process.view.members().is_learner(MemberId(to)) {
                self.after(MILLISECOND, ScheduledEvent::Refused { member: from });
            }
            return Ok(());
        }
        if is_refused {
            self.drop_message(&message);
            return Ok(());
        }
        let message = ClusterChecker::Protocol.check(network::cross(&message, is_bytewise))?;
        let stepped = match state {
            Some(state) => {
                process.receive(message, state);
                Ok(())
            }
            None => process.step(message, program),
        };
        match stepped {
            Ok(()) => self.work(to),
            Err(end) => self.end(to, end),
        }
    }

    /// A message does not reach its receiver. Only the sender of a snapshot is notified.
    fn drop_message(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgSnapshot {
            let sent = SentSnapshot::by(message);
            self.after(
                MILLISECOND,
                ScheduledEvent::Verdict { sent, to: message.to, is_taken: false },
            );
        }
    }

    fn report_snapshot(
        &mut self,
        sent: SentSnapshot,
        to: u64,
        is_installed: bool,
    ) -> Result<(), ClusterViolation> {
        let to = MemberId(to);
        let index = sent.index;
        let event = PeerEvent::SnapshotSent { to, index, is_installed };
        self.change(sent.from, |process| process.push_peer(event))
    }

    fn begin(&mut self, id: u64, job: SimulatedJob) -> Result<(), ClusterViolation> {
        self.jobs += 1;
        let number = self.jobs;
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        member.jobs.insert(number, job);
        let incarnation = member.incarnation;
        self.poll(id, incarnation, number)
    }

    fn disk(&mut self, id: u64, incarnation: u64, number: u64) -> Result<(), ClusterViolation> {
        if !self.is_up(id, incarnation) {
            return Ok(());
        }
        if let Some(until) = self.paused_until(id) {
            self.at(until, ScheduledEvent::Disk { member: id, incarnation, job: number });
            return Ok(());
        }
        self.poll(id, incarnation, number)
    }

    fn poll(&mut self, id: u64, incarnation: u64, number: u64) -> Result<(), ClusterViolation> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let (factor, until) = member.slow;
        let factor = if until > self.now { factor } else { 1 };
        let Some(job) = member.jobs.get_mut(&number) else { return Ok(()) };
        if let Some(from) = job.receives_from
            && self.network.is_cut(from, id, self.now)
        {
            member.jobs.remove(&number);
            if let Some(process) = &mut member.process {
                process.break_off();
            }
            return self.work(id);
        }
        if member.stalled_until > self.now {
            let delay = member.stalled_until - self.now + self.rng.u64(..5 * MILLISECOND);
            self.after(delay, ScheduledEvent::Disk { member: id, incarnation, job: number });
            return Ok(());
        }
        let mut context = Context::from_waker(Waker::noop());
        match job.future.as_mut().poll(&mut context) {
            Poll::Pending => {
                let delay = self.rng.u64(1..=self.settings.disk_delay) * factor;
                self.after(delay, ScheduledEvent::Disk { member: id, incarnation, job: number });
            }
            Poll::Ready(event) => {
                member.jobs.remove(&number);
                if let Some(process) = self.process(id) {
                    process.done(event);
                }
                self.after(1, ScheduledEvent::Pass { member: id, incarnation });
            }
        }
        self.handle_power_loss(id);
        Ok(())
    }

    fn end(&mut self, id: u64, end: ProcessEnd) -> Result<(), ClusterViolation> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        match end {
            ProcessEnd::Disk(_) | ProcessEnd::Damaged(_) if member.disk.crashed() => {
                self.lose(id, Loss::Power);
                Ok(())
            }
            // The log reserves space for a few elections. A process that needs more exits, because
            // its disk is full, or too slow to prepare the next of these small segments.
            ProcessEnd::LogFull => {
                self.lose(id, Loss::Kill);
                Ok(())
            }
            // The real server would repair itself here. The planted bug has to show up in the data.
            ProcessEnd::Fatal(_) | ProcessEnd::InconsistentLog(_)
                if !self.is_calm && self.settings.canary.is_some_and(Canary::splits_logs) =>
            {
                self.lose(id, Loss::Kill);
                Ok(())
            }
            ProcessEnd::Disk(_) if member.is_disk_bad => {
                self.lose(id, Loss::Kill);
                Ok(())
            }
            ProcessEnd::Damaged(reason) => self.end_damaged(id, &reason),
            ProcessEnd::Stopped => {
                let unreported = member.process.as_ref().map(Process::unreported);
                let is_closed = match member.close() {
                    Err(reason) if !member.is_disk_bad => {
                        return Err(ClusterChecker::Process.violation(reason));
                    }
                    closed => closed.unwrap_or(true),
                };
                let is_damaged = member.damage.is_found();
                self.break_transfers(id, unreported);
                if !is_closed {
                    self.lose(id, Loss::Power);
                } else if is_damaged {
                    self.restart_for_repair(id);
                } else {
                    self.lose(id, Loss::Kill);
                }
                Ok(())
            }
            ProcessEnd::Removed => {
                member.leave();
                self.watchers.leave(id);
                Ok(())
            }
            ProcessEnd::Disk(reason)
            | ProcessEnd::InconsistentLog(reason)
            | ProcessEnd::Fatal(reason) => {
                Err(ClusterChecker::Process.violation(format!("member {id} ends: {reason}")))
            }
        }
    }

    fn start(&mut self, id: u64) -> Result<(), ClusterViolation> {
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        let is_raised = processes.into_iter().any(|it| it.program().requires > OLDER);
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        if member.process.is_some() || member.unrecoverable.is_some() || member.is_gone {
            return Ok(());
        }
        member.damage.needs_repair |= member.has_marker();
        if member.damage.needs_repair {
            return if member.damage.repair.is_none() { self.begin_repair(id) } else { Ok(()) };
        }
        // The others would refuse an older release.
        member.is_raised |= is_raised;
        let now = member.clock(self.origin, self.now);
        self.starts += 1;
        match member.start(&self.first, &self.settings, now, &mut self.rng) {
            StartResult::Runs => {
                let incarnation = member.incarnation;
                self.after(self.settings.tick, ScheduledEvent::Tick { member: id, incarnation });
                self.work(id)
            }
            StartResult::Lost => {
                self.lose(id, Loss::Power);
                Ok(())
            }
            StartResult::Refused(reason) | StartResult::Damaged(reason) if member.is_in_doubt => {
                member.unrecoverable = Some(reason);
                Ok(())
            }
            StartResult::Damaged(reason) => self.end_damaged(id, &reason),
            StartResult::Refused(_) if member.is_disk_bad => {
                self.lose(id, Loss::Kill);
                Ok(())
            }
            StartResult::Refused(reason) => {
                Err(ClusterChecker::Process
                    .violation(format!("member {id} does not start: {reason}")))
            }
        }
    }

    /// The senders of snapshots notice that their connections to a process have closed.
    fn break_transfers(&mut self, to: u64, unreported: Option<Vec<SentSnapshot>>) {
        for sent in unreported.into_iter().flatten() {
            self.after(MILLISECOND, ScheduledEvent::Verdict { sent, to, is_taken: false });
        }
    }

    /// Kills a process, and schedules its restart.
    fn lose(&mut self, id: u64, loss: Loss) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let unreported = member.process.as_ref().map(Process::unreported);
        let resets = matches!(loss, Loss::Kill);
        member.lose(loss, &self.settings, &mut self.rng);
        if resets {
            self.reset_connections(id);
        }
        self.break_transfers(id, unreported);
        self.report_transfers(id);
        self.watchers.leave(id);
        let down = match self.rng.u32(0..3) {
            _ if self.settings.faults.back_at_once => MILLISECOND,
            0 => MILLISECOND,
            1 => self.rng.u64(1..2 * self.settings.tick),
            _ => self.rng.u64(1..40 * self.settings.tick),
        };
        let down = if self.is_calm { self.settings.tick } else { down };
        self.after(down, ScheduledEvent::Start { member: id });
    }

    /// Kills a process whose machine lost power during a disk operation.
    fn handle_power_loss(&mut self, id: u64) {
        let crashed = self.members.get(&id).is_some_and(|it| it.disk.crashed());
        if crashed {
            self.lose(id, Loss::Power);
        }
    }

    fn ask(&mut self, client: u32) {
        if self.is_calm {
            return;
        }
        let (call, what) = self.clients.ask(client, self.now, &mut self.rng);
        self.send_call(call, what);
    }

    /// Sends a request to any member.
    fn send_call(&mut self, call: CallId, what: ClientCall) {
        let up: Vec<u64> =
            self.members.iter().filter(|(_, it)| !it.is_gone).map(|(id, _)| *id).collect();
        let nth = self.rng.usize(..up.len());
        let delay = self.rng.u64(20..500);
        self.after(delay, ScheduledEvent::Call { member: up[nth], call, what });
        self.after(self.settings.patience, ScheduledEvent::Reply { call, reply: None });
    }

    fn call(
        &mut self,
        member: u64,
        call: CallId,
        what: ClientCall,
    ) -> Result<(), ClusterViolation> {
        if let Some(until) = self.paused_until(member) {
            self.at(until, ScheduledEvent::Call { member, call, what });
            return Ok(());
        }
        let client = self.clients.under_way.get(&call).map_or(0, |it| it.client);
        let user = access::user_of(client);
        match self.process(member) {
            Some(process) => {
                process.call(call, user, what);
                self.work(member)
            }
            None => self.end_call(call, Some(ClientReply::Refused("not connected".to_owned()))),
        }
    }

    fn end_call(
        &mut self,
        call: CallId,
        reply: Option<ClientReply>,
    ) -> Result<(), ClusterViolation> {
        match self.clients.end_call(call, self.now, reply)? {
            Some(CallEnd { client: OPERATOR, is_done }) => self.operator.end_call(call, is_done),
            Some(CallEnd { client, .. }) => {
                let pause = self.rng.u64(0..2 * self.settings.think);
                self.after(pause, ScheduledEvent::Ask { client });
            }
            None => {}
        }
        Ok(())
    }
}

//! One member's process: the server's own [`Member`] on a disk in memory, with its shards, and
//! simulated peers and clocks.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use raft::eraftpb::Message;
use urd_api::migration::Migration;
use urd_api::migration::source::SourceClient;
use urd_base::history::DirectoryId;
use urd_base::ids::MemberId;
use urd_base::version::{Version, VersionRange};
use urd_member::condition::Condition;
use urd_member::published::Published;
use urd_member::raft::Fatal;
use urd_member::repair::RepairCause;
use urd_member::serving::ServingState;
use urd_member::snapshots::ReceiveError;
use urd_member::{
    self as member, Member, MemberEvent, MemberFailure, NextPass, PeerEvent, snapshots,
};
use urd_store::View;
use urd_store::command::raised_version;
use urd_store::members::FIRST_INDEX;
use urd_wal::AppendError;
use urd_wal::disk::memory::MemoryDisk;

use super::access::{self, Judged};
use super::calls::{CallId, ClientCall};
use super::job::SimulatedJob;
use super::restarter::SimulatedRestarter;
use super::scrub::ScrubbedFiles;
use super::settings::Settings;
use super::shards::{ShardResults, Shards, ShardsStart};
use super::sites::{Site, Sites};
use super::v2;
use super::versions::{OLDER, ProgramVersions};
use super::world::{
    AppliedEntries, Effects, OutgoingSnapshot, PeerCall, PeerReply, SentSnapshot, SimulatedWorld,
};

/// Largest entry, so that one fits into the smallest segment.
const ENTRY_BYTES: usize = 16 << 10;
/// Size of small chunks.
const PAGE_BYTES: usize = 4096;
/// Shards close their connections this many ticks after a stop began.
const DRAIN_TICKS: u32 = 30;

pub(super) type MemberDriver = member::MemberDriver<MemoryDisk>;

/// Why a process ends.
#[derive(Debug)]
pub(super) enum ProcessEnd {
    /// Its disk has failed.
    Disk(String),
    /// A signal has stopped it.
    Stopped,
    /// It was removed from the cluster.
    Removed,
    /// It has met damage in its files.
    Damaged(String),
    /// The log has used up its reserve.
    LogFull,
    /// Its log contradicts its checkpoint or the leader, as after a start from an older copy.
    InconsistentLog(String),
    /// This must never happen.
    Fatal(String),
}

impl ProcessEnd {
    fn of(failure: MemberFailure, restarter: &SimulatedRestarter) -> Self {
        let cause = RepairCause::of_failure(&failure, restarter.facts().has_peers);
        if cause == Some(RepairCause::Damaged) {
            return Self::Damaged(failure.to_string());
        }
        match failure {
            MemberFailure::Driver(Fatal::Append(AppendError::Full | AppendError::NotReady)) => {
                Self::LogFull
            }
            MemberFailure::Driver(
                fatal @ (Fatal::Gap { .. } | Fatal::Lost { .. } | Fatal::Diverged { .. }),
            ) => Self::InconsistentLog(fatal.to_string()),
            MemberFailure::Driver(fatal) => Self::Fatal(fatal.to_string()),
            other => Self::Disk(other.to_string()),
        }
    }
}

pub(super) struct Process {
    settings: Rc<Settings>,
    sites: Rc<Sites>,
    member: Member<SimulatedWorld>,
    disk: MemoryDisk,
    /// Events for the next pass.
    events: Vec<MemberEvent<MemoryDisk>>,
    has_ticked: bool,
    pub(super) shards: Shards,
    /// The last published view.
    pub(super) view: View,
    /// Chooses the requests of v2's client and of the administrator, who are beside each member.
    requests: Rng,
    entries: AppliedEntries,
    /// When it got SIGTERM, or began to stop for a repair.
    stops_since: Option<Instant>,
    pub(super) restarter: Rc<SimulatedRestarter>,
}

/// The surroundings in which a process starts.
pub(super) struct ProcessStart<'a> {
    pub(super) id: u64,
    pub(super) settings: &'a Rc<Settings>,
    pub(super) sites: &'a Rc<Sites>,
    pub(super) disk: MemoryDisk,
    pub(super) restarter: Rc<SimulatedRestarter>,
    /// The highest cluster version of its program.
    pub(super) understands: Version,
    /// `--max-learners`.
    pub(super) learners_max: u64,
    /// `--migrate-from`.
    pub(super) source: Option<SourceClient>,
    pub(super) now: Instant,
    /// When the machine's wall clock was at its first value.
    pub(super) epoch: Instant,
}

impl Process {
    pub(super) fn new(
        start: ProcessStart<'_>,
        mut driver: MemberDriver,
        entries: AppliedEntries,
        rng: &mut Rng,
    ) -> Result<Self, ProcessEnd> {
        let ProcessStart {
            id,
            settings,
            sites,
            disk,
            restarter,
            understands,
            learners_max,
            source,
            now,
            epoch,
        } = start;
        let published = Published {
            view: driver.publish(),
            term: driver.node().term(),
            leader: None,
            committed: driver.node().committed(),
            last_index: driver.node().last_index(),
            serving: ServingState::default(),
            sizes: driver.statistics(),
            is_disk_full: false,
            lacks_inodes: false,
            missing_snapshot_bytes: 0,
            refuses_growth: false,
            refuses_leases: false,
            smallest_memory_limit: u64::MAX,
            knows_all_memory_limits: true,
            awaits_checkpoint: false,
            is_disk_stalled: false,
            slow_disks: Arc::default(),
            sheds_clients: false,
            unapplied_nonces: driver.unapplied_nonces(),
        };
        let view = published.view.clone();
        let starts_slowly = published.last_index > FIRST_INDEX;
        let mut world = SimulatedWorld::new(
            settings,
            sites,
            Rc::clone(&restarter),
            published,
            rng.u64(..),
            now,
        );
        world.begun = epoch;
        world.prepared_at += Duration::from_micros(settings.startup * u64::from(starts_slowly));
        let of_member = member_settings(id, settings, sites, understands, rng.usize(1..=6));
        // Two standbys must draw different owners for their switches.
        let seed = if source.is_some() { rng.u64(..) } else { id };
        let migration = Arc::new(Migration::new(source));
        let start = ShardsStart { learners_max, migration, seed, now };
        let shards =
            Shards::new(&of_member, settings, sites, &world.publication, &restarter, start);
        let defragmentations = Arc::clone(&shards.defragmentations);
        let member = Member::new(world, of_member, driver, disk.clone(), defragmentations)
            .map_err(|failure| ProcessEnd::of(failure, &restarter))?;
        Ok(Self {
            settings: Rc::clone(settings),
            sites: Rc::clone(sites),
            member,
            disk,
            events: Vec::new(),
            has_ticked: false,
            shards,
            view,
            requests: Rng::with_seed(settings.seed ^ id.rotate_left(32)),
            entries,
            stops_since: None,
            restarter,
        })
    }

    pub(super) fn driver(&self) -> &MemberDriver {
        self.member.driver()
    }

    pub(super) fn into_driver(self) -> MemberDriver {
        self.member.into_driver()
    }

    pub(super) fn world(&self) -> &SimulatedWorld {
        self.member.world()
    }

    pub(super) fn published(&self) -> Arc<Published> {
        self.world().published()
    }

    pub(super) fn leads(&self) -> bool {
        self.member.leads()
    }

    pub(super) fn accepts_renewals(&self) -> bool {
        self.stops_since.is_none() && self.world().admits_clients()
    }

    pub(super) fn leader(&self) -> Option<MemberId> {
        self.world().published().leader
    }

    /// The other members that have sent a message lately.
    pub(super) fn connected(&self) -> Vec<MemberId> {
        let ids = self.view.members().iter().map(|member| MemberId(member.id));
        ids.filter(|id| urd_member::World::connection(self.world(), *id).is_some()).collect()
    }

    pub(super) fn set_directory_ids(&mut self, directory_ids: BTreeMap<MemberId, DirectoryId>) {
        self.world().peers.borrow_mut().directory_ids = directory_ids;
    }

    pub(super) fn bytes_in_use(&self) -> u64 {
        self.world().published().sizes.bytes_in_use
    }

    pub(super) fn set_clock(&self, now: Instant) {
        self.world().now.set(now);
        self.shards.set_clocks(now, urd_member::World::unix_nanoseconds(self.world()));
    }

    pub(super) fn call(&mut self, id: CallId, user: &'static str, call: ClientCall) {
        self.shards.call(id, user, call);
    }

    /// The process gets SIGTERM.
    pub(super) fn stop(&mut self) {
        self.stops_since.get_or_insert(self.member.world().now.get());
    }

    /// A heartbeat interval has passed. With `is_busy` requests of v2 and changes of users arrive.
    pub(super) fn tick(&mut self, is_busy: bool) {
        self.has_ticked = true;
        let published = self.world().published();
        if let Some(number) = self.shards.scrubs.begin(false) {
            let log_parts = self.driver().writer().log().durable_parts();
            let files = ScrubbedFiles { disk: &self.disk, published: &published, log_parts };
            files.scrub(number, &self.shards.scrubs, &self.restarter);
        }
        if !is_busy || published.leader.is_none() || self.stops_since.is_some() {
            return;
        }
        if self.settings.users
            && let Some(change) = access::change(&published.view, &mut self.requests)
        {
            self.shards.operate(change);
        }
        if self.settings.has_v2_clients {
            for request in v2::requests(&mut self.requests) {
                self.shards.request_v2(request);
            }
        }
        if self.settings.scale.is_varied && self.requests.u32(0..4) == 0 {
            self.shards.probe(self.requests.fork());
        }
    }

    /// Gives the member its events, and runs its pass.
    fn run_member(&mut self, rng: &mut Rng) -> Result<NextPass, MemberFailure> {
        let events = std::mem::take(&mut self.events);
        for event in events.into_iter().chain(self.shards.deliver(rng)) {
            self.member.receive(event)?;
        }
        if std::mem::take(&mut self.has_ticked) {
            self.member.tick();
        }
        self.member.pass()
    }

    /// Runs a pass as the server's log shard does.
    pub(super) fn pass(&mut self, rng: &mut Rng) -> Result<NextPass, ProcessEnd> {
        self.world().begin_pass();
        self.shards.publish_name();
        self.world().watched_from.set(self.shards.watched_from());
        let passed = self.run_member(rng);
        let mut next = passed.map_err(|failure| ProcessEnd::of(failure, &self.restarter))?;
        assert!(
            self.world().peers.borrow().connected == **self.member.driver().published().members(),
            "the peer connections follow the table of members"
        );
        let published = self.world().published();
        let responses = self.world().take_responses();
        self.view = published.view.clone();
        self.shards.receive(responses, rng);
        let is_signalled = self.stops_since.is_some();
        if is_signalled || self.member.is_removed() {
            let tick = Duration::from_micros(self.settings.tick);
            let now = self.world().now.get();
            let since = *self.stops_since.get_or_insert(now);
            if !is_signalled {
                self.stops_since = None;
            }
            self.shards.drain(now.duration_since(since) > tick * DRAIN_TICKS);
            if let Some(end) = self.member.stop(is_signalled) {
                return Err(match end {
                    member::MemberEnd::Stopped => ProcessEnd::Stopped,
                    member::MemberEnd::Removed => ProcessEnd::Removed,
                });
            }
            next.is_now |= self.member.needs_pass();
        }
        next.is_now |= self.shards.is_busy();
        Ok(next)
    }

    pub(super) fn take_effects(&mut self) -> (Effects, ShardResults) {
        (self.world().effects.take(), std::mem::take(&mut self.shards.results))
    }

    /// Entries that were applied since the last call.
    pub(super) fn take_entries(&mut self) -> Vec<(urd_base::ids::Index, bytes::Bytes)> {
        self.entries.0.take()
    }

    /// A watcher has read events.
    pub(super) fn judge(&mut self, read: Judged) {
        self.shards.results.reads.push(read);
    }

    /// The versions that this member reports when it connects.
    pub(super) fn program(&self) -> ProgramVersions {
        let requires = self.driver().required_version();
        ProgramVersions { understands: self.member.settings().understands.highest, requires }
    }

    /// Whether the older program would exit on this member's data.
    pub(super) fn is_raised(&self) -> bool {
        let unapplied = self.driver().node().entries_after(self.driver().applied());
        let mut raises = unapplied.iter().filter_map(|(_, _, batch)| raised_version(batch));
        self.driver().members().version() > OLDER || raises.any(|version| version > OLDER)
    }

    /// A message of another member arrives, which runs `program`. Fails if the message has an entry
    /// that this member's program does not know.
    pub(super) fn step(
        &mut self,
        message: Message,
        program: ProgramVersions,
    ) -> Result<(), ProcessEnd> {
        self.world().record_version(message.from, program.understands);
        let understands = self.member.settings().understands.highest;
        let mut raises = message.entries.iter().filter_map(|entry| raised_version(&entry.data));
        if let Some(version) = raises.find(|version| *version > understands) {
            return Err(ProcessEnd::Fatal(format!("it was sent an entry of version {version}")));
        }
        self.events.push(MemberEvent::Peer(PeerEvent::Message(message)));
        Ok(())
    }

    /// The condition that this member reports.
    pub(super) fn condition(&self) -> Option<Condition> {
        self.world().peers.borrow().own
    }

    /// The member `from` has responded to a ping.
    pub(super) fn take_pong(
        &mut self,
        from: u64,
        program: ProgramVersions,
        condition: Option<Condition>,
    ) {
        self.world().record_version(from, program.understands);
        let mut peers = self.world().peers.borrow_mut();
        peers.pongs.insert(from, self.world().now.get());
        peers.gone.remove(&from);
        peers.conditions.remove(&from);
        peers.conditions.extend(condition.map(|condition| (from, condition)));
    }

    /// The connection to `peer` was reset, and the next one refused.
    pub(super) fn lose_peer(&mut self, peer: u64) {
        self.world().peers.borrow_mut().gone.insert(peer);
        self.push_peer(PeerEvent::Unreachable(MemberId(peer)));
    }

    pub(super) fn push_peer(&mut self, event: PeerEvent) {
        self.events.push(MemberEvent::Peer(event));
    }

    /// Another member sends a request.
    pub(super) fn take_call(&mut self, from: u64, call: &PeerCall) {
        self.events.extend(self.member.world().take_call(from, call));
    }

    /// Another member has responded to request `number`, or has not in time.
    pub(super) fn take_reply(&mut self, number: u64, reply: Option<&PeerReply>) {
        self.events.extend(self.member.world().take_reply(number, reply));
    }

    /// A job has ended, with an event for the next pass.
    pub(super) fn done(&mut self, event: Option<MemberEvent<MemoryDisk>>) {
        let now = self.world().now.get();
        match event {
            Some(MemberEvent::Written(mut written)) => {
                written.ended = now;
                self.events.push(MemberEvent::Written(written));
            }
            Some(event @ MemberEvent::SnapshotLackedSpace(_)) => {
                self.events.push(event);
                self.break_off();
            }
            Some(event) => self.events.push(event),
            None => self.break_off(),
        }
    }

    /// A snapshot begins to arrive, which `message` announces.
    pub(super) fn receive(&mut self, message: Message, snapshot: OutgoingSnapshot) {
        let from = message.from;
        let sent = SentSnapshot::by(&message);
        let world = self.member.world();
        if world.receives.get().is_some() {
            return world.effects.borrow_mut().verdicts.push((sent, false));
        }
        world.receives.set(Some(sent));
        let disk = self.disk.clone();
        let chunk_bytes = if self.sites.acts(Site::SmallPieces) { PAGE_BYTES } else { usize::MAX };
        let has_lacked_space = world.published().missing_snapshot_bytes > 0;
        let future = Box::pin(async move {
            let mut stream = snapshot.view.export().with_offer().in_chunks_of(chunk_bytes);
            let next = async |reply: Vec<u8>| snapshot.next_chunk(&mut stream, &reply);
            let received = snapshots::receive(disk, message, has_lacked_space, next, |_, _| {});
            match async { received.await?.verify().await }.await {
                Ok(arrived) => Some(MemberEvent::SnapshotArrived(Box::new(arrived))),
                Err(ReceiveError::NoSpace(it)) => Some(MemberEvent::SnapshotLackedSpace(it)),
                Err(ReceiveError::Other(_)) => None,
            }
        });
        let job = SimulatedJob { future, receives_from: Some(from) };
        world.effects.borrow_mut().jobs.push(job);
    }

    /// The link by which a snapshot arrives is gone, or the snapshot is of no use.
    pub(super) fn break_off(&mut self) {
        urd_member::World::end_snapshot(self.world(), Err("broken".to_owned()));
    }

    /// Snapshots whose senders do not know the outcome yet.
    pub(super) fn unreported(&self) -> Vec<SentSnapshot> {
        let world = self.world();
        let verdicts = &world.effects.borrow().verdicts;
        verdicts.iter().map(|(sent, _)| *sent).chain(world.receives.get()).collect()
    }
}

fn member_settings(
    id: u64,
    settings: &Settings,
    sites: &Sites,
    understands: Version,
    shards: usize,
) -> member::MemberSettings {
    let tick = Duration::from_micros(settings.tick);
    let election_timeout = tick * u32::try_from(settings.election_ticks).unwrap_or(u32::MAX);
    let request_timeout = Duration::from_micros(settings.patience);
    let is_one = sites.acts(Site::OneRequest);
    let is_due = sites.acts(Site::DueCheckpoint);
    let space = &settings.space;
    member::MemberSettings {
        member: MemberId(id),
        shards,
        understands: VersionRange { lowest: OLDER, highest: understands },
        request_timeout,
        election_timeout,
        strict_reconfig_check: true,
        promotes_learners: false,
        failover: member::FailoverSettings {
            priority: settings.priority(id),
            heartbeat_interval: tick,
            silence_min: if settings.has_given_timeout() { election_timeout } else { 3 * tick },
            checkpoints_leases: true,
            sheds_clients: true,
            takes_clients: true,
            campaigns_at_start: settings.has_given_timeout(),
        },
        v2_history: settings.space.v2_history,
        checkpoint_entries: if is_due { 1 } else { settings.entries_between_checkpoints() },
        quota: member::Quota {
            bytes: space.quota_bytes,
            // A transaction has a few puts.
            request_cost: 4 * (space.padding as u64 + 512),
            disarms: space.auto_disarm,
        },
        upgrade_after: tick * 5,
        random: settings.seed ^ id,
        slow_request: election_timeout,
        bounds: member::WorkBounds {
            entry_bytes: ENTRY_BYTES,
            entry_requests: if is_one { 1 } else { settings.batch_max },
            apply_work: settings.apply_work(),
            // Entries that other threads prepare alternate with smaller ones.
            prepared_bytes: 48,
            heap_bytes: settings.heap_bytes(id),
            ..settings.scale.bounds
        },
    }
}

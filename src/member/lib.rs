//! One member of the cluster: raft, the log and the store, and everything that it decides.
//!
//! The server and the simulator run the same code. Each gives it a [`World`]: time, disk, peers and shards. Nothing here
//! waits, reads a clock or opens a socket.
//!
//! # A pass
//!
//! The owner hands over what has happened ([`Member::receive`]), then runs a pass ([`Member::pass`]):
//!
//! 1. Step the messages of peers, as far as the log has room for their entries ([`peers`]).
//! 2. Request one read index for all reads that wait ([`reads`]).
//! 3. Queue what this member proposes itself: expired leases ([`leases`]), expired nodes of v2 ([`v2_expiry`]), changes of
//!    the members ([`membership`]).
//! 4. Join queued batches into one entry, if the disk is idle or the queue is worth another write ([`proposals`]).
//! 5. Drive raft until it has nothing to do ([`Member::drive`]): send messages, write entries to the log, apply what is
//!    committed.
//! 6. Publish the new data. Then respond: a client that has a response finds its write published on every shard.
//! 7. Start background work: prepare a segment of the log, run the engine's jobs ([`upkeep`]), install a snapshot
//!    ([`snapshots`]).
//!
//! The rule that gives the order: an entry is durable on a quorum before it is applied, applied before it is published, and
//! published before anybody has a response that depends on it.
//!
//! A pass applies a bounded amount of work ([`Bounds::apply_work`]) for a bounded time, so a long entry takes many passes. These
//! send heartbeats and write entries as usual, but publish no data, and leave out the work on the store in step 7.

mod applied;
pub mod batches;
pub(crate) mod checkpoints;
mod commit_notices;
pub mod defragmentation;
mod disk_space;
pub mod lease_request;
pub mod leases;
pub(crate) mod lessor;
mod membership;
pub mod peer_request;
mod peers;
pub mod prefetch;
mod priority;
mod promotion;
mod proposals;
pub mod published;
mod quota;
pub mod raft;
mod reads;
pub mod repair;
pub mod slow;
pub mod snapshots;
pub mod stages;
mod stopping;
mod timings;
mod upkeep;
pub(crate) mod v2_expiry;
mod world;
mod write_times;

use std::sync::Arc;
use std::time::{Duration, Instant};

use urd_wal::{Waiting, WriteError};

pub use self::applied::Applied;
use self::checkpoints::Checkpoints;
use self::commit_notices::CommitNotices;
use self::defragmentation::Requests;
use self::leases::Leases;
use self::membership::Membership;
use self::peers::Peers;
use self::prefetch::Prefetch;
pub use self::proposals::Proposal;
use self::proposals::{Owner, Part, Proposals};
pub use self::quota::Quota;
pub use self::reads::Reader;
use self::reads::{Purpose, Reads};
use self::snapshots::Snapshots;
pub use self::stopping::End;
use self::stopping::Stopping;
use self::timings::Timings;
use self::upkeep::Upkeep;
use self::v2_expiry::V2Expiry;
pub use self::world::{
    Connection, Event, Key, Measurement, PeerEvent, Request, RequestId, Response, Ticket, World,
    Written,
};
use urd_base::error::Unavailable;
use urd_base::ids::MemberId;
use urd_base::limits;
use urd_base::version::Version;
use urd_store::storage;

use crate::published::Published;
use crate::raft::{Driver, Fatal, Write};

/// A pass begins no turn of applying entries after this long.
const TURNS_TIME: Duration = Duration::from_millis(5);

/// Settings, which do not change while a member runs.
#[derive(Clone, Debug)]
pub struct Settings {
    pub member: MemberId,
    /// Number of shards.
    pub shards: usize,
    /// The highest cluster version that this program understands.
    pub understands: Version,
    /// How long a request may take before it fails.
    pub request_timeout: Duration,
    /// How long a leader may be silent.
    pub election_timeout: Duration,
    /// `--strict-reconfig-check`.
    pub strict_reconfig_check: bool,
    /// The feature gate `AutoPromoteLearners`: all learners become voters once they have caught up.
    pub promotes_learners: bool,
    /// `--leader-priority`.
    pub priority: u32,
    /// `--v2-history`.
    pub v2_history: u64,
    /// `--snapshot-count`.
    pub checkpoint_entries: u64,
    pub quota: Quota,
    /// All members must have understood a higher cluster version for this long before the leader raises it.
    pub upgrade_after: Duration,
    /// Requests that take longer are logged.
    pub slow_request: Duration,
    pub bounds: Bounds,
}

/// How much is done at once. Only tests change it.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub entry_bytes: usize,
    pub entry_requests: usize,
    /// See [`limits::APPLY_WORK_PER_PASS`]. At least 1.
    pub apply_work: usize,
    /// Memory of unwritten changes after which a checkpoint begins.
    pub heap_bytes: u64,
    /// The size from which an entry is worth waking another thread to [prepare](prefetch) it.
    pub prepared_bytes: usize,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            entry_bytes: limits::BATCH_BYTES,
            entry_requests: limits::BATCH_REQUESTS_MAX,
            apply_work: limits::APPLY_WORK_PER_PASS,
            heap_bytes: limits::CHECKPOINT_HEAP_BYTES,
            prepared_bytes: 8 << 10,
        }
    }
}

/// Why a member has to end. Its data on disk are unknown or unusable, so it must not respond any more.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Driver(#[from] Fatal),
    #[error("write to the log: {0}")]
    Write(#[from] WriteError),
    #[error("checkpoint: {0}")]
    Checkpoint(#[from] storage::Failure),
    /// A snapshot of another member could not replace the checkpoint.
    #[error("install a snapshot: {0}")]
    Install(String),
    #[error("close the log: {0}")]
    Close(urd_wal::CloseError),
}

/// When the next pass is due, if no event comes earlier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Next {
    /// There is background work left. Events that have arrived come first.
    pub is_now: bool,
    pub at: Option<Instant>,
}

impl Next {
    fn not_after(&mut self, at: Option<Instant>) {
        self.at = [self.at, at].into_iter().flatten().min();
    }
}

/// The driver of a member's raft.
pub type MemberDriver<D> = Driver<D, Proposal, Reader>;

/// See the module's page.
pub struct Member<W: World> {
    world: W,
    settings: Settings,
    driver: MemberDriver<W::Disk>,
    peers: Peers,
    notices: CommitNotices,
    reads: Reads,
    proposals: Proposals,
    leases: Leases,
    v2_expiry: V2Expiry,
    membership: Membership,
    snapshots: Snapshots<W::Disk>,
    upkeep: Upkeep<W::Disk>,
    prefetch: Prefetch,
    timings: Timings,
    stopping: Stopping,
}

impl<W: World> Member<W> {
    /// A member with an opened log and store. `disk` is the store's directory.
    ///
    /// # Errors
    /// Raft cannot start.
    pub fn new(
        world: W,
        settings: Settings,
        mut driver: MemberDriver<W::Disk>,
        disk: W::Disk,
        defragmentations: Arc<Requests>,
    ) -> Result<Self, Failure> {
        driver.campaign_if_alone()?;
        world.require_version(driver.required_version());
        let now = world.now();
        let checkpoints = Checkpoints::new(settings.checkpoint_entries, settings.bounds.heap_bytes);
        let mut member = Self {
            peers: Peers::default(),
            notices: CommitNotices::default(),
            reads: Reads::default(),
            proposals: Proposals::default(),
            leases: Leases::new(now),
            v2_expiry: V2Expiry::new(settings.v2_history),
            membership: Membership::new(settings.upgrade_after),
            snapshots: Snapshots::default(),
            upkeep: Upkeep::new(disk, checkpoints, defragmentations),
            prefetch: Prefetch::default(),
            timings: Timings::new(now),
            stopping: Stopping::default(),
            world,
            settings,
            driver,
        };
        if member.driver.is_leaving() {
            member.membership.note_removed();
        }
        Ok(member)
    }

    /// Takes over what has happened. The next pass acts on it.
    ///
    /// # Errors
    /// The member has to end.
    pub fn receive(&mut self, event: Event<W::Disk>) -> Result<(), Failure> {
        match event {
            Event::Request { shard, request } => self.take_request(shard, request),
            Event::Peer(event) => self.peers.push(event),
            Event::Written(written) => self.written(written)?,
            Event::SegmentPrepared(prepared) => self.segment_prepared(prepared),
            Event::JobDone(done) => self.job_done(*done)?,
            Event::SnapshotArrived(arrived) => self.snapshots.arrived(arrived),
            Event::SnapshotInstalled(installed) => {
                self.install(*installed.map_err(Failure::Install)?)?;
            }
            Event::SnapshotDiscarded => self.snapshot_discarded(),
            Event::Prefetched(job) => self.prefetched(job),
        }
        Ok(())
    }

    fn take_request(&mut self, shard: usize, request: Request) {
        let now = self.world.now();
        match request {
            Request::Propose { key, since, batch } => {
                self.proposals.push(since, Owner::Shard { shard, key }, batch);
            }
            Request::ChangeMembers { key, change } => {
                self.membership.wants(now, (shard, key), change);
            }
            Request::MoveLeader { key, to } => self.move_leader(shard, key, to),
            Request::ReadIndex { key } => self.reads.push(now, Purpose::Reads { shard, key }),
            Request::Leases(requests) => self.reads.push(now, Purpose::Leases { shard, requests }),
            // The pass looks for new ones.
            Request::Defragment => {}
            Request::Drained => self.stopping.note_drained(),
        }
    }

    /// Runs a pass; see the module's page.
    ///
    /// # Errors
    /// The member has to end.
    pub fn pass(&mut self) -> Result<Next, Failure> {
        let mut next = Next::default();
        if self.snapshots.is_installing() {
            // Raft has agreed to the snapshot, so it must not step anything before it is installed.
            return Ok(next);
        }
        self.timings.has_served_reads = self.world.has_served_reads();
        next.is_now |= self.step_messages()?;
        self.limit_apply();
        self.timings.turns_until = self.world.now() + TURNS_TIME;
        self.driver.set_apply_work(self.settings.bounds.apply_work);
        let mut applied = Applied::default();
        let waiting = if self.is_lone_append() { Waiting::Thread } else { Waiting::Task };
        self.drive(waiting, &mut applied)?;
        self.request_read_index();
        next.is_now |= self.propose_lease_changes();
        self.propose_v2_expiry();
        self.propose_member_changes();
        loop {
            let waiting = if self.is_lone_request() { Waiting::Thread } else { Waiting::Task };
            let has_proposed = self.propose();
            self.drive(waiting, &mut applied)?;
            if !has_proposed {
                break;
            }
        }
        next.is_now |= self.prefetch_entries();
        next.is_now |= self.driver.has_entry_to_apply();
        let is_between_entries = !self.driver.is_applying();
        self.publish();
        let published = self.measure(&applied);
        if applied.has_member_changes {
            self.follow_members();
        }
        self.follow_leases(&applied.leases);
        next.is_now |= self.propose_again(std::mem::take(&mut applied.not_applied));
        self.respond(applied, published);
        self.respond_about_leases();
        self.send_notices();
        self.send_offered_snapshots();
        self.report_defragmentation();
        self.follow_transfers();
        self.prepare_segment();
        if is_between_entries {
            self.begin_install()?;
            if !self.snapshots.is_waiting() {
                next.not_after(self.start_jobs());
            }
        }
        next.is_now |= self.has_due_proposals();
        next.not_after(self.notices.release_at());
        next.not_after(self.proposals.paused_until(self.world.now()));
        Ok(next)
    }

    /// Advances raft's clock by one heartbeat interval, and ends what has waited for too long.
    ///
    /// # Errors
    /// The member has to end.
    pub fn tick(&mut self) -> Result<(), Failure> {
        if self.snapshots.is_installing() {
            return Ok(());
        }
        let now = self.world.now();
        self.note_connections();
        let (late, again) = self.driver.tick();
        for (unavailable, proposal) in late {
            self.fail(proposal.parts, unavailable);
        }
        self.world.measure(Measurement::ReadsRepeated(again.len()));
        self.reads.extend(again);
        if let Some(write) = self.driver.write_sync_marker() {
            self.write(write, Waiting::Task, true)?;
        }
        let timeout = self.settings.request_timeout;
        let late = self.reads.take_overdue(now, timeout);
        self.world.measure(Measurement::ReadsFailed(late.len()));
        for reader in late {
            self.end_read(reader, Err(Unavailable::TimedOut));
        }
        let late = self.proposals.take_overdue(now, timeout);
        self.fail(late, Unavailable::TimedOut);
        self.end_overdue_changes(now);
        self.raise_version(now);
        self.watch_waiting_writes(now);
        self.leave_a_full_disk();
        self.watch_quota(now);
        self.promote_learners(now);
        self.transfer_by_priority(now);
        Ok(())
    }

    /// Drives raft until it has nothing to do.
    fn drive(&mut self, waiting: Waiting, applied: &mut Applied) -> Result<(), Failure> {
        loop {
            if self.driver.committed() > self.driver.applied() {
                self.timings.commit.begin(|| self.world.now());
            }
            if self.driver.wants_turn() && self.world.now() < self.timings.turns_until {
                self.driver.grant_turn();
            }
            let Some(ready) = self.driver.advance(waiting)? else { return Ok(()) };
            // These do not depend on this member's disk. Most are a leader's new entries.
            let messages = self.notices.hold_back(ready.messages, self.world.now());
            let has_messages = !messages.is_empty();
            self.world.require_version(self.driver.required_version());
            self.world.send(messages);
            if let Some(write) = ready.write {
                self.write(write, waiting, has_messages)?;
            }
            for (message, view) in ready.snapshots {
                self.world.send_snapshot(message, view);
            }
            applied.outcomes.extend(ready.outcomes);
            applied.other_outcomes.extend(ready.other_outcomes);
            applied.leases.extend(ready.lease_changes);
            applied.logins.extend(ready.auth_changes);
            applied.has_member_changes |= ready.members_changed;
            applied.not_applied.extend(ready.not_applied);
            applied.lost.extend(ready.unknown_outcomes);
            applied.readable.extend(ready.released_reads);
            // Their leader is gone. They are requested again as soon as there is a new one.
            self.reads.extend(ready.failed_reads);
        }
    }

    fn write(
        &mut self,
        write: Write,
        waiting: Waiting,
        after_messages: bool,
    ) -> Result<(), Failure> {
        let Some(written) = self.world.write(write, waiting, after_messages) else { return Ok(()) };
        self.timings.commit.pause(written.ended.duration_since(written.begun));
        self.written(written)
    }

    fn written(&mut self, written: Written) -> Result<(), Failure> {
        let Written { result, waiting, bytes, begun, ended } = written;
        let took = ended.duration_since(begun);
        self.timings.writes.note(waiting, took, ended);
        self.world.measure(Measurement::LogWrite { took, bytes });
        let messages = self.driver.write_completed(result?);
        self.world.send(messages);
        Ok(())
    }

    fn publish(&mut self) {
        let published = Published {
            view: self.driver.publish(),
            term: self.driver.term(),
            leader: self.driver.leader(),
            committed: self.driver.committed(),
            sizes: self.driver.statistics(),
            is_disk_full: self.upkeep.space.is_full(),
            slow_disks: self.driver.slow_disks(),
        };
        self.world.measure(Measurement::Pending(self.driver.pending_proposals()));
        self.world.publish(published);
    }

    /// Measures how long the applied entries have waited to be published. Returns when they were, and the duration.
    fn measure(&mut self, applied: &Applied) -> (Instant, Duration) {
        let may_wait = self.prefetch.holds_entries() || self.driver.is_applying();
        let now = self.world.now();
        let took = self.timings.commit.end(now, self.driver.applied(), may_wait);
        if took.is_published {
            self.world.measure(Measurement::Commit(took.duration));
        }
        self.world.measure(Measurement::Applied { applied, took: took.duration });
        (now, took.duration)
    }

    /// Responds to those whose requests were applied or lost, and whose reads may go on.
    fn respond(&mut self, applied: Applied, (published, took): (Instant, Duration)) {
        if !applied.logins.is_empty() {
            self.world.update_tokens(applied.logins);
        }
        for (Proposal { parts, origin }, outcomes) in applied.outcomes {
            let stages = origin.as_ref().map(|origin| self.stages(origin, published, took));
            if let Some(stages) = stages {
                self.world.measure(Measurement::Stages { stages, requests: outcomes.len() });
            }
            let slow = origin.zip(stages).and_then(|(it, stages)| self.slow_entry(it, stages));
            let mut first = 0;
            let mut outcomes = outcomes.into_iter();
            for Part { owner, requests } in parts {
                let outcomes = outcomes.by_ref().take(requests).collect();
                let slow = slow.as_ref().map(|slow| slow.from(first));
                first += requests;
                match owner {
                    Owner::Shard { shard, key } => {
                        let view = self.driver.published().clone();
                        let response = Response::Applied { key, outcomes, view, stages, slow };
                        self.world.respond(shard, response);
                    }
                    Owner::Lessor(term) => self.leases.applied(term),
                    Owner::V2Expiry => self.v2_expiry.applied(),
                    Owner::Quota => self.upkeep.quota.disarmed(self.world.now()),
                    Owner::Promotion => {}
                }
            }
        }
        for (unavailable, proposal) in applied.lost {
            self.fail(proposal.parts, unavailable);
        }
        for reader in applied.readable {
            self.end_read(reader, Ok(()));
        }
    }

    /// Reports to all owners of a proposal that it failed.
    fn fail(&mut self, parts: Vec<Part>, unavailable: Unavailable) {
        for Part { owner, requests } in parts {
            self.world.measure(Measurement::RequestsFailed(requests));
            match owner {
                Owner::Shard { shard, key } => {
                    self.world.respond(shard, Response::Failed { key, unavailable });
                }
                Owner::Lessor(term) => self.leases.failed(self.world.now(), term, unavailable),
                Owner::V2Expiry => self.v2_expiry.failed(self.world.now()),
                Owner::Quota => self.upkeep.quota.disarmed(self.world.now()),
                Owner::Promotion => {}
            }
        }
    }

    /// Has nodes of v2 expire whose time is over.
    fn propose_v2_expiry(&mut self) {
        if self.driver.leads() {
            let now = self.world.now();
            self.v2_expiry.follow(self.driver.published());
            if let Some(batch) = self.v2_expiry.propose(now, self.world.unix_nanoseconds()) {
                self.proposals.push(now, Owner::V2Expiry, batch);
            }
        }
    }

    /// Whether leases or nodes of v2 have expired that this pass has not proposed.
    fn has_due_proposals(&mut self) -> bool {
        let now = self.world.now();
        let has_leases = !self.prefetch.is_reading_leases() && self.leases.wants_to_propose(now);
        if !self.driver.leads() {
            return has_leases;
        }
        self.v2_expiry.follow(self.driver.published());
        has_leases || self.v2_expiry.wants_to_propose(now, self.world.unix_nanoseconds())
    }

    /// Whether the member has a leader, and so can serve clients.
    #[must_use]
    pub fn can_serve(&self) -> bool {
        self.driver.can_read()
    }

    /// Whether this member leads, and has committed an entry in its term.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.driver.leads()
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The surroundings of the member.
    pub fn world(&self) -> &W {
        &self.world
    }

    /// The driver of raft, for tests and measurements.
    pub fn driver(&self) -> &MemberDriver<W::Disk> {
        &self.driver
    }

    /// The driver, to close its log.
    pub fn into_driver(self) -> MemberDriver<W::Disk> {
        self.driver
    }
}

//! One member of the cluster: raft, the log and the store, and everything that it decides.
//!
//! The server and the simulator run the same code. Each gives it a [`World`]: time, disk, peers and
//! shards. A [`Member`] does not wait, read a clock or open a socket itself. The crate may know the
//! store, the engine, the log and raft-rs, but no executor, network or API.
//!
//! Work outside the passes does wait. Jobs, a [`repair`] and the closing of the log await the disk
//! or peers. The [replay](raft::replay) of the log at a start blocks its caller, and starts and
//! joins threads that prefetch pages.
//!
//! # What always holds
//!
//! - An entry is durable on a quorum before it is applied, applied before it is published, and
//!   published before a response depends on it. This gives the order of a pass.
//! - Entries are applied once and without a gap. An applied entry is never replaced, and a part of
//!   one is never published.
//! - The term never decreases, and a member votes once in a term. A vote or an acknowledgement
//!   leaves after it is durable.
//! - The same events and the same responses of the [`World`] give the same run.
//!
//! Invalid input of a peer or a disk is ignored, refused, or ends the member with a
//! [`MemberFailure`]. A failed assertion is a bug.
//!
//! [`Member`] only routes events and orders the steps. Each part owns its state, and gets the
//! world, the settings and the [driver](raft) as arguments.
//!
//! # A pass
//!
//! The owner delivers events ([`Member::receive`]), then runs a pass ([`Member::pass`]):
//!
//! 1. Step the messages of peers, as far as the log has space for their entries ([`peer_events`]).
//!    Look for another leader if the present one is gone ([`failure_detector`]). Drive raft until
//!    it has nothing to do: send messages, write entries to the log, apply what is committed.
//! 2. Request one read index for all reads that wait ([`reads`]).
//! 3. Queue what this member proposes itself: expired leases ([`leases`]) and expired nodes of v2
//!    ([`v2_expiry`]). Propose changes of the members ([`membership`]).
//! 4. Replicate: join queued batches into one entry, if the disk is idle or the queue is worth
//!    another write ([`proposals`]). Drive raft again, and repeat while there are such entries.
//!    Then start to [`prefetch`] for the unapplied entries.
//! 5. Decide whether the member may serve ([`serving`]), and publish that with the new data.
//! 6. Update the connections to peers and the lessor. Respond: a client that has a response finds
//!    its write published on every shard.
//! 7. Start background work: prepare a segment of the log, install a snapshot ([`snapshots`]), run
//!    the engine's jobs ([`upkeep`]).
//!
//! A pass applies a bounded amount of work ([`WorkBounds::apply_work`]) for a bounded time, so a
//! long entry takes many passes. These send heartbeats and write entries as usual, but publish no
//! data, and in step 7 only spill the entry's changes. While a snapshot is being installed, a pass does
//! nothing.

pub mod admission;
mod applied;
mod apply_timer;
pub mod batches;
mod change_check;
mod checkpoints;
mod commit_notices;
pub mod condition;
pub mod defragmentation;
mod disk_space;
mod failure;
mod failure_detector;
mod health;
mod id_recorder;
pub mod lease_request;
pub mod leases;
mod lessor;
mod membership;
mod pass;
mod peer_events;
pub mod peer_request;
pub mod prefetch;
mod promotion;
mod proposals;
pub mod published;
mod quota;
pub mod raft;
mod reads;
pub mod repair;
mod reserve;
pub mod serving;
mod settings;
pub mod slow;
pub mod snapshots;
mod space_shortage;
pub mod stages;
mod stall_policy;
mod stopping;
pub mod supersession;
#[cfg(test)]
mod tests;
mod transfers;
mod upkeep;
mod v2_expiry;
mod waiters;
mod world;
mod write_times;

pub use self::applied::PassResults;
pub use self::failure::MemberFailure;
pub use self::pass::NextPass;
pub use self::settings::{FailoverSettings, MemberSettings, Quota, WorkBounds};
pub use self::stopping::MemberEnd;
pub use self::waiters::{MemberDriver, Proposal, ReadWaiter, RequestKey, Ticket};
pub use self::world::{
    CompletedLogWrite, Measurement, MemberEvent, PeerConnection, PeerEvent, RequestId,
    ShardRequest, ShardResponse, World,
};

use std::sync::Arc;
use std::time::Instant;

use urd_base::error::Unavailable;

use crate::apply_timer::ApplyTimer;
use crate::checkpoints::Checkpoints;
use crate::commit_notices::CommitNotices;
use crate::defragmentation::DefragmentationRequests;
use crate::disk_space::DiskSpace;
use crate::failure_detector::FailureDetector;
use crate::health::Health;
use crate::id_recorder::IdRecorder;
use crate::leases::LeaseService;
use crate::membership::Membership;
use crate::peer_events::PeerEvents;
use crate::peer_request::PeerResponse;
use crate::prefetch::{Prefetch, Prefetched};
use crate::promotion::Promotion;
use crate::proposals::Proposals;
use crate::reads::{Reads, fail_overdue_read};
use crate::repair::SnapshotOffers;
use crate::serving::ServingState;
use crate::snapshots::Snapshots;
use crate::stall_policy::StallPolicy;
use crate::stopping::Stopping;
use crate::transfers::Transfers;
use crate::upkeep::MemberUpkeep;
use crate::v2_expiry::V2Expiry;
use crate::waiters::{BatchOwner, ProposalPart, ReadPurpose};
use crate::write_times::WriteTimes;

/// One member of the cluster. Its owner calls [`Member::receive`], [`Member::pass`] and
/// [`Member::tick`].
pub struct Member<W: World> {
    world: W,
    settings: MemberSettings,
    driver: MemberDriver<W::Disk>,

    // Peers and leadership.
    peer_events: PeerEvents,
    commit_notices: CommitNotices,
    failure_detector: FailureDetector,
    health: Health,
    leader_transfers: Transfers,

    // Requests and expiry.
    reads: Reads,
    proposals: Proposals,
    leases: LeaseService,
    v2_expiry: V2Expiry,

    // The cluster's members.
    membership: Membership,
    promotion: Promotion,
    id_recorder: IdRecorder,

    // Applying entries.
    prefetch: Prefetch,
    stall_policy: StallPolicy,
    /// The current pass begins no further slice of its apply budget after this time.
    apply_deadline: Instant,

    // Background work.
    snapshots: Snapshots<W::Disk>,
    repair_offers: SnapshotOffers,
    upkeep: MemberUpkeep<W::Disk>,

    // Latency measurements.
    write_times: WriteTimes,
    apply_timer: ApplyTimer,

    stopping: Stopping,
}

impl<W: World> Member<W> {
    /// A member with an opened log and store. `disk` is the store's directory.
    ///
    /// # Errors
    /// Raft cannot start.
    pub fn new(
        world: W,
        settings: MemberSettings,
        mut driver: MemberDriver<W::Disk>,
        disk: W::Disk,
        defragmentations: Arc<DefragmentationRequests>,
    ) -> Result<Self, MemberFailure> {
        // From now on a full disk is not fatal: a log write waits for space, and is retried.
        driver.log().let_writes_wait_for_space();
        driver.read_clock_for_gap(|| world.unix_nanoseconds());
        match world.supersession() {
            Some(_) => driver.halt(),
            None => driver.campaign_if_alone()?,
        }
        world.require_version(driver.required_version());
        let now = world.now();
        let checkpoints =
            Checkpoints::new(settings.checkpoint_entries, settings.bounds, settings.random);
        let space = DiskSpace::new(settings.election_timeout);
        let mut member = Self {
            peer_events: PeerEvents::default(),
            commit_notices: CommitNotices::default(),
            failure_detector: FailureDetector::default(),
            health: Health::default(),
            leader_transfers: Transfers::default(),
            reads: Reads::default(),
            proposals: Proposals::default(),
            leases: LeaseService::new(now, settings.failover.checkpoints_leases),
            v2_expiry: V2Expiry::new(settings.v2_history),
            membership: Membership::new(&settings, Arc::clone(driver.published().members())),
            promotion: Promotion::default(),
            id_recorder: IdRecorder::new(settings.random),
            prefetch: Prefetch::default(),
            stall_policy: StallPolicy::default(),
            apply_deadline: now,
            snapshots: Snapshots::default(),
            repair_offers: SnapshotOffers::default(),
            upkeep: MemberUpkeep::new(disk, space, checkpoints, defragmentations),
            write_times: WriteTimes::default(),
            apply_timer: ApplyTimer::default(),
            stopping: Stopping::default(),
            world,
            settings,
            driver,
        };
        member.upkeep.restore_reserve(&member.world, &mut member.driver);
        // A member that was removed before this start runs only until its peers know of the
        // removal.
        if member.driver.node().is_leaving() {
            member.membership.mark_removed();
        }
        Ok(member)
    }

    /// Delivers an event. Most are only queued, so run a pass afterwards.
    ///
    /// # Errors
    /// Any error is fatal.
    pub fn receive(&mut self, event: MemberEvent<W::Disk>) -> Result<(), MemberFailure> {
        let Self { world, driver, .. } = self;
        match event {
            MemberEvent::Request { shard, request } => self.queue_request(shard, request),
            MemberEvent::Peer(event) => self.peer_events.push(event),
            MemberEvent::Written(written) => self.finish_log_write(written)?,
            MemberEvent::LogRead(read) => driver.send_from_disk(read),
            MemberEvent::EarlierSegmentRead(segment) => driver.offer_earlier_segment(segment),
            MemberEvent::SegmentPrepared(prepared) => {
                self.upkeep.space.finish_segment_preparation(world, driver.log(), prepared)
            }
            MemberEvent::JobDone(done) => self.upkeep.finish_job(world, driver, *done)?,
            MemberEvent::CheckpointDone { done, reserve } => {
                self.upkeep.finish_job(world, driver, *done)?;
                self.upkeep.space.record_reserve(&reserve, &driver.statistics());
            }
            MemberEvent::ReserveRestored(reserve) => {
                self.upkeep.space.record_reserve(&reserve, &driver.statistics())
            }
            MemberEvent::SnapshotArrived(arrived) => self.snapshots.queue_arrived(arrived),
            MemberEvent::SnapshotLackedSpace(shortage) => {
                self.upkeep.space.record_snapshot_shortage(world.now(), shortage);
                self.update_condition();
            }
            MemberEvent::FreeSpace(bytes) => self.upkeep.space.record_free_space(bytes),
            MemberEvent::SnapshotInstalled(installed) => {
                let installed = installed.map_err(MemberFailure::Install)?;
                self.snapshots.finish_install(world, driver, *installed)?;
                self.upkeep.restore_reserve(world, driver);
            }
            MemberEvent::SnapshotDiscarded => {
                // Raft did not want the received snapshot. Its sender gets this error.
                world.end_snapshot(Err("this member has received the entries meanwhile".to_owned()))
            }
            MemberEvent::Prefetched(Prefetched::Piece { ticket, piece }) => {
                world.respond_to_peer(ticket, PeerResponse::Repair(piece));
            }
            MemberEvent::Prefetched(Prefetched::Entry { index, term, prepared }) => {
                self.prefetch.finish_entry_job(driver, index, term, prepared);
            }
            MemberEvent::Prefetched(Prefetched::Leases) => self.prefetch.finish_lease_job(),
        }
        Ok(())
    }

    fn queue_request(&mut self, shard: usize, request: ShardRequest) {
        let now = self.world.now();
        match request {
            ShardRequest::Propose { key, since, batch } => {
                self.proposals.push(since, BatchOwner::Shard { shard, key }, batch);
            }
            ShardRequest::ProposeAsLeader { key, term, batch } => {
                self.proposals.push(now, BatchOwner::LeadingShard { shard, key, term }, batch);
            }
            ShardRequest::ChangeMembers { key, change } => {
                self.membership.queue(now, shard, key, change);
            }
            ShardRequest::MoveLeader { key, to } => {
                let Self { world, settings, driver, .. } = self;
                self.leader_transfers.begin(world, settings, driver, shard, key, to);
            }
            ShardRequest::ReadIndex { key } => {
                self.reads.push(now, ReadPurpose::Reads { shard, key })
            }
            // Lease requests queue with the reads: a read index confirms that the leader, which
            // serves them, still leads.
            ShardRequest::Leases(requests) => {
                self.reads.push(now, ReadPurpose::Leases { shard, requests })
            }
            // Only a wake-up. The request itself is in `DefragmentationRequests`.
            ShardRequest::Defragment => {}
            ShardRequest::Drained => self.stopping.drained_shards += 1,
        }
    }

    /// Advances raft's clock by one heartbeat interval, fails the requests that have timed out, and
    /// starts the periodic work.
    pub fn tick(&mut self) {
        // Raft must stay as it is until a received snapshot has replaced the store. Overdue
        // requests fail at a later tick.
        if self.snapshots.is_installing() {
            return;
        }
        let now = self.world.now();
        // The driver's tick uses the condition to decide on a leadership transfer.
        self.update_condition();
        let (failed_proposals, mut reads_to_repeat) = self.driver.tick();
        // The tick may have found the disk stuck.
        self.update_condition();
        self.health.decide_shedding(
            now,
            &self.settings,
            &self.driver,
            self.oldest_request_at(),
            self.peer_events.defers_entries(),
        );
        for (unavailable, proposal) in failed_proposals {
            self.fail_batches(proposal.parts, unavailable);
        }
        let timeout = self.settings.request_timeout;
        reads_to_repeat.extend(
            self.driver
                .take_overdue_reads(|reader| now.duration_since(reader.arrived_at) > timeout),
        );
        self.world.measure(Measurement::ReadsRepeated(reads_to_repeat.len()));
        self.reads.extend(reads_to_repeat);
        if let Some(write) = self.driver.write_sync_marker() {
            self.world.write(write);
        }
        let overdue_reads = self.reads.take_overdue(now, timeout);
        self.world.measure(Measurement::ReadsFailed(overdue_reads.len()));
        for reader in overdue_reads {
            fail_overdue_read(&self.world, reader, self.driver.node().leader().is_some());
        }
        let overdue_writes = self.proposals.take_overdue(now, timeout);
        self.fail_batches(overdue_writes, Unavailable::TimedOut);
        self.run_periodic_work(now);
    }

    fn run_periodic_work(&mut self, now: Instant) {
        let Self { world, settings, driver, membership, upkeep, .. } = self;
        membership.fail_overdue_changes(now, world, settings);
        // The version waits too, because above 11 a leader of 0.5.0 would give the log a new id.
        if !id_recorder::awaits_former_id(world, settings.member, driver.members()) {
            membership.raise_version(now, world, settings, driver);
            self.id_recorder.propose_missing_ids(world, driver);
        }
        upkeep.limit_retention(world, driver);
        if let Some(read) = driver.read_earlier_segment() {
            world.spawn(async move { MemberEvent::EarlierSegmentRead(read.await) });
        }
        upkeep.space.retry_waiting_writes(now, driver.log());
        upkeep.space.watch_snapshot_shortage(world, &upkeep.disk, driver.applied());
        if let Some(batch) = upkeep.quota.check(now, world, settings, driver) {
            self.proposals.push(now, BatchOwner::Quota, batch);
        }
        // Only one membership change can be pending, and those of clients come first.
        if !membership.has_queued_changes() {
            self.promotion.promote(now, world, settings, driver);
        }
        self.failure_detector.tick(world, settings, driver);
    }

    fn update_condition(&mut self) {
        self.health.update_condition(&self.world, &self.settings, &mut self.driver, &self.upkeep);
    }

    /// The arrival time of the oldest request that waits for raft: a queued write, a proposed
    /// write, or a read.
    fn oldest_request_at(&self) -> Option<Instant> {
        // Membership changes have no `origin`, and are skipped.
        let proposal_queued_at =
            self.driver.proposals_oldest_first().find_map(|it| Some(it.origin.as_ref()?.queued_at));
        let read_arrived_at = self.driver.oldest_read().map(|it| it.arrived_at);
        [self.proposals.oldest_queued_at(), proposal_queued_at, read_arrived_at]
            .into_iter()
            .flatten()
            .min()
    }

    fn finish_log_write(&mut self, written: CompletedLogWrite) -> Result<(), MemberFailure> {
        let CompletedLogWrite { result, bytes, begun, ended } = written;
        let duration = ended.duration_since(begun);
        self.write_times.record(begun..ended);
        self.world.measure(Measurement::LogWrite { took: duration, bytes });
        let messages = self.driver.write_completed(result?);
        self.world.send(messages);
        Ok(())
    }

    fn fail_batches(&mut self, parts: Vec<ProposalPart>, unavailable: Unavailable) {
        for ProposalPart { owner, request_count } in parts {
            self.world.measure(Measurement::RequestsFailed(request_count));
            match owner {
                BatchOwner::Shard { shard, key } | BatchOwner::LeadingShard { shard, key, .. } => {
                    self.world.respond(shard, ShardResponse::Failed { key, unavailable });
                }
                BatchOwner::Lessor(term) => {
                    self.leases.proposal_failed(self.world.now(), term, unavailable)
                }
                BatchOwner::V2Expiry => self.v2_expiry.failed(self.world.now()),
                BatchOwner::Quota => self.upkeep.quota.end_disarm_attempt(self.world.now()),
                // Nobody waits for the automatic promotion of a learner. A later tick tries it
                // again.
                BatchOwner::Promotion => {}
            }
        }
    }

    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.membership.is_removed()
    }

    /// Advances the member's shutdown after a pass. Returns `None` until it is complete. A removed
    /// member waits until its peers know of the removal. If a signal ends that wait, the result is
    /// [`MemberEnd::Stopped`] instead of `MemberEnd::Removed`, since the peers may still need this
    /// member's data.
    pub fn stop(&mut self, is_signalled: bool) -> Option<MemberEnd> {
        // Peers must know at once, so that none transfers leadership to this member.
        self.health.condition.is_stopping |= is_signalled;
        self.update_condition();
        // First all shards must have responded to their calls, and closed their connections.
        if self.stopping.drained_shards < self.settings.shards {
            return None;
        }
        if self.membership.is_removed() {
            // Either a peer has rejected this member as removed, or raft has stopped because enough
            // voters know of the removal.
            let may_leave =
                self.membership.is_rejected_by_peer() || !self.driver.node().is_leaving();
            let is_complete = (is_signalled || may_leave) && self.is_disk_idle();
            if !is_complete {
                return None;
            }
            self.world.send(self.driver.leave_now());
            return Some(if may_leave { MemberEnd::Removed } else { MemberEnd::Stopped });
        }
        if self.health.serving.is_superseded() {
            return self.is_disk_idle().then_some(MemberEnd::Stopped);
        }
        let Self { world, settings, driver, stopping, upkeep, leases, .. } = self;
        // The steps run in order, each once the one before it is done. Only a leader that can write
        // saves the leases' TTLs.
        let has_saved_leases = !driver.node().leads()
            || upkeep.space.log_write_waits_for_space()
            || stopping.poll_save_leases(world.now(), driver, leases);
        let is_complete = has_saved_leases
            && stopping.poll_transfer_leadership(world, settings, driver)
            && stopping.poll_last_checkpoint(world, driver, upkeep)
            && self.has_no_pending_work();
        is_complete.then_some(MemberEnd::Stopped)
    }

    /// Whether [`Member::stop`] has started work that needs another [`Member::pass`], since the
    /// last call of this method.
    pub fn needs_pass(&mut self) -> bool {
        std::mem::take(&mut self.stopping.needs_pass)
    }

    /// Whether a shutdown has no disk I/O or proposals to wait for. Proposals do not count without
    /// a leader or on a full disk.
    fn has_no_pending_work(&self) -> bool {
        let has_proposals = !self.proposals.is_empty() || self.driver.pending_proposals() > 0;
        let cannot_commit =
            self.driver.node().leader().is_none() || self.upkeep.space.log_write_waits_for_space();
        self.is_disk_idle() && (cannot_commit || !has_proposals)
    }

    /// Whether a shutdown has no log write, preparation of a log segment or installation of a
    /// snapshot to wait for.
    fn is_disk_idle(&self) -> bool {
        // A stop does not wait for log writes that lack disk space. They are lost as in a crash:
        // none was acknowledged.
        (self.driver.writer().writes_in_flight() == 0
            || self.upkeep.space.log_write_waits_for_space())
            && !self.upkeep.space.is_preparing_segment()
            && !self.snapshots.is_installing()
    }

    /// Whether the member admits clients, as of its last pass.
    #[must_use]
    pub fn can_serve(&self) -> bool {
        self.health.serving.may_serve()
    }

    #[must_use]
    pub fn serving_state(&self) -> ServingState {
        self.health.serving
    }

    /// Whether this member leads, and has committed an entry in its term.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.driver.node().leads()
    }

    pub fn settings(&self) -> &MemberSettings {
        &self.settings
    }

    pub fn world(&self) -> &W {
        &self.world
    }

    /// The driver of raft, for tests and measurements.
    pub fn driver(&self) -> &MemberDriver<W::Disk> {
        &self.driver
    }

    pub fn into_driver(self) -> MemberDriver<W::Disk> {
        self.driver
    }
}

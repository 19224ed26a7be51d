//! One pass of a member, in the steps that the [crate's page](crate#a-pass) describes.

use std::mem::take;
use std::time::{Duration, Instant};

use raft::eraftpb::{Message, MessageType};
use urd_base::error::Unavailable;
use urd_store::Checked;

use crate::Member;
use crate::applied::PassResults;
use crate::failure::MemberFailure;
use crate::peer_request::{PeerRequest, PeerResponse};
use crate::published::Published;
use crate::reads::end_read;
use crate::slow::SlowEntry;
use crate::stages::EntryStages;
use crate::waiters::{BatchOwner, Proposal, ProposalPart, ReadPurpose};
use crate::world::{Measurement, PeerEvent, RequestId, ShardResponse, World};

/// Time that a pass may spend on applying entries. The clock is checked between slices of that work (turns).
const TURNS_TIME: Duration = Duration::from_millis(5);

/// When the next pass is due, if no event comes earlier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NextPass {
    /// Whether work is left. If so, the caller delivers the events that have arrived, and runs the next pass without waiting.
    pub is_now: bool,
    pub at: Option<Instant>,
}

impl NextPass {
    fn not_after(&mut self, at: Option<Instant>) {
        self.at = [self.at, at].into_iter().flatten().min();
    }
}

impl<W: World> Member<W> {
    /// Acts on all events since the last pass, and returns the time at which the next pass is due.
    ///
    /// # Errors
    /// Any error is fatal: the caller must stop the member.
    pub fn pass(&mut self) -> Result<NextPass, MemberFailure> {
        let mut next = NextPass::default();
        let mut applied = PassResults::default();
        if self.snapshots.is_installing() {
            // Skip the pass during the installation of a snapshot: a stepped message could make raft refuse that snapshot.
            return Ok(next);
        }
        let begun = self.world.now();
        self.step_peers(&mut applied, &mut next)?;
        self.reads.request_index(&self.world, &self.settings, &mut self.driver);
        self.queue_own_proposals(&mut next)?;
        self.replicate(&mut applied, &mut next)?;
        self.publish();
        self.respond(applied, &mut next)?;
        self.start_background_work(&mut next)?;
        next.is_now |= self.has_due_proposals()?;
        next.not_after(self.late_write_at());
        next.not_after(self.peers.notices.release_at());
        // A pause that has ended during this pass may have held back a proposal.
        next.not_after(self.proposals.paused_until(begun));
        Ok(next)
    }

    /// Handles what peers have sent, campaigns if the leader seems lost, sets how much this pass may apply, and drives raft.
    fn step_peers(
        &mut self,
        applied: &mut PassResults,
        next: &mut NextPass,
    ) -> Result<(), MemberFailure> {
        self.peers.begin_pass();
        let waiting_bytes = usize::try_from(self.settings.bounds.heap_bytes).unwrap_or(usize::MAX);
        while let Some(event) = self.peers.next(&self.driver, &self.upkeep, waiting_bytes) {
            self.handle_peer_event(event)?;
        }
        let Self { world, settings, driver, membership, health, .. } = self;
        next.not_after(membership.suspicion.act(world, settings, driver, health.condition)?);
        next.is_now |= self.peers.has_more();
        self.prefetch.limit_apply(&self.world, &mut self.driver);
        let now = self.world.now();
        self.timings.late_write.decide(now, &self.driver);
        self.timings.turns_until = now + TURNS_TIME;
        self.driver.apply_queue().set_work(self.settings.bounds.apply_work);
        self.drive(applied)
    }

    /// Queues the expiry of leases and of v2's nodes, and proposes membership changes.
    fn queue_own_proposals(&mut self, next: &mut NextPass) -> Checked<()> {
        // Demote a deposed leader's lessor before it proposes. Its revocations would be forwarded to the new leader, and would
        // end leases that were renewed there while this process was paused.
        self.end_former_leadership();
        let Self { world, driver, prefetch, proposals, .. } = self;
        next.is_now |= self.leases.propose(world, driver, prefetch, proposals)?;
        if driver.node().leads() {
            let now = world.now();
            self.v2_expiry.update_first(driver.published())?;
            if let Some(batch) = self.v2_expiry.propose(now, world.unix_nanoseconds()) {
                proposals.push(now, BatchOwner::V2Expiry, batch);
            }
        }
        if self.membership.is_removed() {
            let dropped = proposals.take_all();
            self.fail(dropped, Unavailable::Stopped);
        }
        self.membership.propose(&self.world, &self.settings, &mut self.driver, &self.upkeep.space);
        Ok(())
    }

    /// Proposes the queued batches, and drives raft after each entry. Then starts to prefetch for the unapplied entries.
    fn replicate(
        &mut self,
        applied: &mut PassResults,
        next: &mut NextPass,
    ) -> Result<(), MemberFailure> {
        loop {
            let Self { world, settings, driver, upkeep, timings, .. } = self;
            let proposed =
                self.proposals.propose(world, settings, driver, upkeep, &timings.late_write);
            let has_taken = proposed.unwrap_or_else(|(unavailable, parts)| {
                self.fail(parts, unavailable);
                true
            });
            self.drive(applied)?;
            if !has_taken {
                break;
            }
        }
        next.is_now |= self.prefetch.start(&self.world, &self.settings, &self.driver);
        next.is_now |= self.driver.has_entry_to_apply();
        Ok(())
    }

    /// Notifies the lessor, clients and peers that wait for what this pass has published.
    fn respond(&mut self, mut applied: PassResults, next: &mut NextPass) -> Checked<()> {
        // Responses come after the publication, so that a client with a response finds its write on every shard.
        assert!(
            self.driver.store().is_applying()
                || self.driver.published().applied() == self.driver.applied(),
            "invariant: applied entries are published before the responses"
        );
        let (published_at, apply_time) = self.measure_commit(&applied);
        if applied.members_changed {
            self.update_peer_connections();
        }
        self.end_former_leadership();
        self.leases.update_lessor(self.world.now(), &self.driver, &applied.lease_changes)?;
        next.is_now |= !applied.not_applied.is_empty();
        let failed = self.proposals.requeue(take(&mut applied.not_applied));
        self.fail(failed, Unavailable::LeaderFailed);
        self.respond_to_waiters(applied, published_at, apply_time);
        self.leases.respond(&self.world);
        let notices = self.peers.notices.release(self.world.now());
        if !notices.is_empty() {
            self.world.send(notices);
        }
        self.snapshots.orders.send(&self.world, &mut self.driver);
        self.upkeep.defragmentation.report();
        self.membership.transfers.respond(&self.world, self.driver.node().leader());
        Ok(())
    }

    /// Prepares the next log segment. Unless an entry is partly applied, installs a snapshot or starts the engine's jobs.
    fn start_background_work(&mut self, next: &mut NextPass) -> Result<(), MemberFailure> {
        let Self { world, driver, upkeep, .. } = self;
        upkeep.space.prepare_segment(world, driver.log());
        if driver.store().is_applying() {
            return Ok(());
        }
        self.snapshots.begin_install(world, driver, &mut upkeep.defragmentation)?;
        if !self.snapshots.is_waiting() && driver.is_log_as_new_as_store() {
            next.not_after(upkeep.start_jobs(world, driver, self.stopping.is_ending()));
        }
        Ok(())
    }

    /// If this member has lost leadership, demotes the lessor and drops the lessor's queued batch.
    fn end_former_leadership(&mut self) {
        if self.leases.demote_if_deposed(&self.world, self.driver.node()) {
            let dropped = self.proposals.take_lessors();
            self.fail(dropped, Unavailable::NoLeader);
        }
    }

    /// Updates the peer connections after a membership change. First sends the delayed raft messages that report the commit
    /// index, so that a removed member learns of its removal before it is disconnected.
    fn update_peer_connections(&mut self) {
        self.world.send(self.peers.notices.release_all());
        let view = self.driver.published();
        self.world.update_connections(view.members(), self.driver.node().leads());
        if view.is_removed(self.settings.member) {
            self.membership.mark_removed();
        }
    }

    /// Passes a peer's message to raft. A request for a pre-vote may end this member's own campaign, and the commit of a
    /// forwarded proposal must be reported without delay.
    fn step(&mut self, message: Message) -> Result<(), MemberFailure> {
        // A follower drops messages that only a leader handles: raft-rs would forward them in the original sender's name.
        let is_for_leader = matches!(
            message.get_msg_type(),
            MessageType::MsgPropose | MessageType::MsgReadIndex | MessageType::MsgTransferLeader
        );
        if is_for_leader && self.driver.node().leader() != Some(self.settings.member) {
            return Ok(());
        }
        if message.get_msg_type() == MessageType::MsgRequestPreVote {
            self.membership.suspicion.observe_request(self.world.now(), &mut self.driver, &message);
        }
        let is_forwarded = message.get_msg_type() == MessageType::MsgPropose;
        self.driver.step(message)?;
        if is_forwarded {
            self.peers.notices.record_forwarded(self.driver.node().last_index());
        }
        Ok(())
    }

    fn handle_peer_event(&mut self, event: PeerEvent) -> Result<(), MemberFailure> {
        match event {
            PeerEvent::Message(message) => self.step(message)?,
            PeerEvent::Unreachable(member) => self.driver.report_unreachable(member),
            PeerEvent::SnapshotSent { to, index, is_installed } => {
                self.driver.report_snapshot(to, index, is_installed);
            }
            PeerEvent::Removed => self.membership.mark_refused(),
            PeerEvent::Request { ticket, request: PeerRequest::Leases(requests) } => {
                self.reads.push(self.world.now(), ReadPurpose::PeerLeases { ticket, requests });
            }
            PeerEvent::Request { ticket, request: PeerRequest::ChangeMembers(context) } => {
                self.membership.queue_for_peer(self.world.now(), ticket, context);
            }
            PeerEvent::Request { ticket, request: PeerRequest::Repair(from, wanted) } => {
                self.snapshots.orders.serve(&self.world, &mut self.driver, ticket, from, wanted);
            }
            PeerEvent::Response { id: RequestId::Leases(number), response } => {
                // Without a valid response the list is empty, and the requests are tried again.
                let responses = match response {
                    Some(PeerResponse::Leases(responses)) => responses,
                    _ => Vec::new(),
                };
                self.reads.end_forwarded(&self.world, number, responses);
            }
            PeerEvent::Response { id: RequestId::ChangeMembers(number), response } => {
                // Without a response the leader may still have proposed the membership change: await its entry or a timeout.
                let outcome = match response {
                    Some(PeerResponse::ChangeMembers(outcome)) => outcome,
                    _ => Ok(()),
                };
                let Self { world, settings, driver, .. } = self;
                self.membership.end_forwarded(world, settings, driver, number, outcome);
            }
        }
        Ok(())
    }

    /// Drives raft until it has nothing to do. Leaves only the results of applied entries in `output`.
    fn drive(&mut self, output: &mut PassResults) -> Result<(), MemberFailure> {
        loop {
            if self.driver.node().committed() > self.driver.applied() {
                self.timings.commit.begin(|| self.world.now());
            }
            // Entries are applied in slices of work (turns). Another one begins only while this pass has time left.
            if self.driver.apply_queue().is_turn_over()
                && self.driver.has_entry_to_apply()
                && self.world.now() < self.timings.turns_until
            {
                self.driver.apply_queue().grant_turn();
            }
            if !self.driver.advance(output)? {
                // While this member's log write is late, it applies committed entries without waiting: a quorum has them.
                if self.timings.late_write.runs_ahead() && self.driver.queue_undurable() {
                    continue;
                }
                return Ok(());
            }
            // These messages, mostly a leader's appends, leave before the log write: they do not depend on this member's disk.
            let messages =
                self.peers.notices.hold_back(take(&mut output.messages), self.world.now());
            self.world.require_version(self.driver.required_version());
            self.world.send(messages);
            if let Some(write) = output.write.take() {
                self.world.write(write);
            }
            for (message, view) in output.snapshots.drain(..) {
                self.world.send_snapshot(message, view);
            }
            // Queue again the reads whose leader is gone: they request a read index from the next leader.
            self.reads.extend(take(&mut output.failed_reads));
        }
    }

    /// Makes the applied entries, and this member's state of raft and disk, visible to the readers on all shards.
    fn publish(&mut self) {
        let published = Published {
            view: self.driver.publish(),
            term: self.driver.node().term(),
            leader: self.driver.node().leader(),
            committed: self.driver.node().committed(),
            sizes: self.driver.statistics(),
            is_disk_full: self.upkeep.space.is_full(),
            refuses_growth: self.health.refuses_growth,
            is_disk_stalled: self.driver.disks().is_stalled(),
            slow_disks: self.driver.disks().slow().clone(),
            sheds_clients: self.health.sheds_clients(),
            unapplied_marks: self.driver.unapplied_marks(),
        };
        self.world.measure(Measurement::Pending(self.driver.pending_proposals()));
        self.world.publish(published);
    }

    /// Measures the time from the commit of the applied entries to their publication. Returns the current time and that duration.
    fn measure_commit(&mut self, applied: &PassResults) -> (Instant, Duration) {
        let may_wait = self.prefetch.holds_entries() || self.driver.store().is_applying();
        let now = self.world.now();
        let took = self.timings.commit.end(now, self.driver.applied(), may_wait);
        if took.is_published {
            self.world.measure(Measurement::Commit(took.duration));
        }
        self.world.measure(Measurement::Applied { applied, took: took.duration });
        (now, took.duration)
    }

    /// Responds for the proposals that were applied or lost, and for the reads whose read index is applied.
    fn respond_to_waiters(
        &mut self,
        applied: PassResults,
        published_at: Instant,
        apply_time: Duration,
    ) {
        if !applied.auth_changes.is_empty() {
            self.world.update_tokens(applied.auth_changes);
        }
        for (Proposal { parts, origin }, outcomes) in applied.outcomes {
            let stages = origin.as_ref().map(|origin| {
                let is_alone = self.driver.node().is_alone();
                EntryStages::of(origin, published_at, apply_time, &self.timings.writes, is_alone)
            });
            if let Some(stages) = stages {
                self.world.measure(Measurement::Stages { stages, requests: outcomes.len() });
            }
            let slow = origin
                .zip(stages)
                .and_then(|(it, stages)| SlowEntry::of(it, stages, self.settings.slow_request));
            // The entry has joined several batches. The owner of each gets its part of the outcomes.
            let mut first = 0;
            let mut outcomes = outcomes.into_iter();
            for ProposalPart { owner, requests } in parts {
                let outcomes = outcomes.by_ref().take(requests).collect();
                let slow = slow.as_ref().map(|slow| slow.starting_at(first));
                first += requests;
                match owner {
                    BatchOwner::Shard { shard, key } => {
                        let view = self.driver.published().clone();
                        let response = ShardResponse::Applied { key, outcomes, view, stages, slow };
                        self.world.respond(shard, response);
                    }
                    BatchOwner::Lessor(term) => self.leases.applied(term),
                    BatchOwner::V2Expiry => self.v2_expiry.applied(),
                    BatchOwner::Quota => self.upkeep.quota.disarmed(self.world.now()),
                    BatchOwner::Promotion => {}
                }
            }
        }
        for (unavailable, proposal) in applied.unknown_outcomes {
            self.fail(proposal.parts, unavailable);
        }
        for reader in applied.released_reads {
            end_read(&self.world, &self.driver, &mut self.leases, reader, Ok(()));
        }
    }

    /// The time at which a write in flight will be late, if a request or a committed entry waits for it.
    fn late_write_at(&mut self) -> Option<Instant> {
        self.timings.late_write.observe(self.world.now(), &self.driver);
        let node = self.driver.node();
        let is_awaited = node.committed() > node.durable() || !self.proposals.is_empty();
        if is_awaited { self.timings.late_write.late_at() } else { None }
    }

    /// Whether there are expired leases or v2 nodes whose removal is not proposed yet.
    fn has_due_proposals(&mut self) -> Checked<bool> {
        let now = self.world.now();
        let has_leases =
            !self.prefetch.is_reading_leases() && self.leases.lessor.wants_to_propose(now);
        if !self.driver.node().leads() {
            return Ok(has_leases);
        }
        self.v2_expiry.update_first(self.driver.published())?;
        Ok(has_leases || self.v2_expiry.wants_to_propose(now, self.world.unix_nanoseconds()))
    }
}

//! One pass of a member, in the steps that the [crate's page](crate#a-pass) describes.

use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft::eraftpb::{Message, MessageType};
use urd_base::error::Unavailable;
use urd_store::{Checked, CommandOutcome};

use crate::Member;
use crate::applied::PassResults;
use crate::condition::Condition;
use crate::failure::MemberFailure;
use crate::leases;
use crate::peer_request::{PeerRequest, PeerResponse};
use crate::proposals::ProposalAttempt;
use crate::published::Published;
use crate::reads::serve_read;
use crate::serving::ServingFacts;
use crate::slow::SlowEntry;
use crate::stages::EntryStages;
use crate::waiters::{BatchOwner, Proposal, ProposalPart, ReadPurpose};
use crate::world::{Measurement, MemberEvent, PeerEvent, RequestId, ShardResponse, World};

/// How long a pass may spend on applying entries.
const APPLY_TIME_PER_PASS: Duration = Duration::from_millis(5);

/// When the next pass is due, if no event comes earlier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NextPass {
    /// Whether work is left. If so, the caller delivers the events that have arrived, and runs the
    /// next pass without waiting.
    pub is_now: bool,
    pub at: Option<Instant>,
}

impl NextPass {
    #[inline]
    fn no_later_than(&mut self, at: Option<Instant>) {
        self.at = [self.at, at].into_iter().flatten().min();
    }
}

impl<W: World> Member<W> {
    /// Acts on all events since the last pass, and returns the time at which the next pass is due.
    ///
    /// # Errors
    /// Any error is fatal: the caller must stop the member.
    pub fn pass(&mut self) -> Result<NextPass, MemberFailure> {
        let mut next_pass = NextPass::default();
        let mut results = PassResults::default();
        if self.snapshots.is_installing() {
            // A stepped message could make raft refuse the snapshot.
            return Ok(next_pass);
        }
        let pass_begun_at = self.world.now();
        // Ticks cause several passes in this time, unless the process is paused.
        let can_renew_leases = self.health.can_renew_leases && !self.driver.awaits_memory();
        let lease_time = self.settings.election_timeout / 2 * u32::from(can_renew_leases);
        self.leases.lessor.run_clock_for(pass_begun_at, lease_time);
        let oldest_read_at = self.driver.oldest_read().map(|reader| reader.arrived_at);
        self.leases.lessor.set_oldest_request(pass_begun_at, oldest_read_at);
        if self.world.supersession().is_some() {
            self.driver.halt();
        }
        self.driver.read_clock_for_gap(|| self.world.unix_nanoseconds());
        self.step_peers(&mut results, &mut next_pass)?;
        self.driver.request_startup_index();
        self.reads.request_index(&self.world, &self.settings, &mut self.driver);
        self.queue_own_proposals(&mut next_pass)?;
        self.replicate(&mut results, &mut next_pass)?;
        self.upkeep.space.watch_growth(&mut self.driver);
        // Large puts could fill the log before the next tick, and grants the memory for leases.
        let Condition { lacks_reserve, has_leases_max, .. } = self.health.condition;
        if self.upkeep.lacks_reserve(&self.driver) != lacks_reserve
            || !results.lease_changes.is_empty()
                && leases::are_at_limit(&self.settings, &self.driver) != has_leases_max
        {
            self.update_condition();
        }
        self.publish();
        self.respond(results, &mut next_pass)?;
        self.start_background_work(&mut next_pass)?;
        self.upkeep.update_urgency(
            &self.world,
            &self.driver,
            self.stopping.is_at_last_checkpoint(),
        );
        next_pass.is_now |= self.has_due_proposals()?;
        next_pass.no_later_than(self.late_write_at());
        next_pass.no_later_than(self.commit_notices.due_at());
        next_pass.no_later_than(self.leases.lessor.next_renewal_deadline());
        // Compare with the start of the pass: a pause that has ended since may have held back a
        // proposal.
        next_pass.no_later_than(self.proposals.paused_until(pass_begun_at));
        Ok(next_pass)
    }

    /// Handles what peers have sent, campaigns if the leader seems lost, sets how much this pass
    /// may apply, and drives raft.
    fn step_peers(
        &mut self,
        results: &mut PassResults,
        next_pass: &mut NextPass,
    ) -> Result<(), MemberFailure> {
        self.peer_events.begin_pass();
        // Deferred appends may take as much memory as the changes that trigger a checkpoint.
        let deferred_bytes_max =
            usize::try_from(self.settings.bounds.heap_bytes).unwrap_or(usize::MAX);
        while let Some(event) =
            self.peer_events.next_to_handle(&self.driver, &self.upkeep, deferred_bytes_max)
        {
            self.handle_peer_event(event)?;
        }
        let Self { world, settings, driver, failure_detector, health, .. } = self;
        next_pass.no_later_than(failure_detector.campaign_if_leader_lost(
            world,
            settings,
            driver,
            health.condition,
        )?);
        next_pass.is_now |= self.peer_events.needs_another_pass();
        self.prefetch.limit_apply(&self.world, &mut self.driver);
        self.upkeep.limit_apply(&mut self.driver);
        let now = self.world.now();
        self.stall_policy.decide_running_ahead(now, &self.driver);
        self.apply_deadline = now + APPLY_TIME_PER_PASS;
        self.driver.apply_budget().begin_pass(self.settings.bounds.apply_work);
        let applied_before = self.driver.applied();
        self.drive_raft(results)?;
        // Entries that waited for these to be applied may have room now.
        next_pass.is_now |=
            self.peer_events.defers_entries() && self.driver.applied() > applied_before;
        Ok(())
    }

    /// Queues the expiry of leases and of the v2 API's nodes, and proposes membership changes. A
    /// removed member fails all its queued proposals.
    fn queue_own_proposals(&mut self, next_pass: &mut NextPass) -> Checked<()> {
        // Demote a deposed leader's lessor before it proposes. Its revocations would be forwarded
        // to the new leader, and would end leases that were renewed there while this process was
        // paused.
        self.demote_lessor_if_deposed();
        let Self { world, driver, prefetch, proposals, .. } = self;
        let has_more_timers = self.leases.queue_due_proposal(world, driver, prefetch, proposals)?;
        next_pass.is_now |= has_more_timers;
        if driver.node().leads() {
            let now = world.now();
            self.v2_expiry.update_earliest_expiration(driver.published())?;
            if let Some(batch) = self.v2_expiry.propose(now, world.unix_nanoseconds()) {
                proposals.push(now, BatchOwner::V2Expiry, batch);
            }
        }
        if self.membership.is_removed() {
            let dropped = proposals.take_all();
            self.fail_batches(dropped, Unavailable::Stopped);
        }
        self.membership.propose(&self.world, &self.settings, &mut self.driver, &self.upkeep.space);
        Ok(())
    }

    /// Proposes the queued batches, drives raft after each entry, and starts prefetches.
    fn replicate(
        &mut self,
        results: &mut PassResults,
        next_pass: &mut NextPass,
    ) -> Result<(), MemberFailure> {
        loop {
            let Self { world, settings, driver, upkeep, stall_policy, .. } = self;
            let attempt = self.proposals.propose(world, settings, driver, upkeep, stall_policy);
            let has_dequeued = !matches!(attempt, ProposalAttempt::Postponed);
            if let ProposalAttempt::Refused(unavailable, parts) = attempt {
                self.fail_batches(parts, unavailable);
            }
            self.drive_raft(results)?;
            if !has_dequeued {
                break;
            }
        }
        next_pass.is_now |= self.prefetch.start_jobs(&self.world, &self.settings, &self.driver);
        next_pass.is_now |= self.driver.has_entry_to_apply();
        Ok(())
    }

    /// Notifies the lessor, clients and peers of the entries that this pass has published.
    fn respond(&mut self, mut results: PassResults, next_pass: &mut NextPass) -> Checked<()> {
        // Responses come after the publication, so that a client with a response finds its write on
        // every shard. While an entry is partly applied, nothing can be published; the entries
        // before it were published before it began.
        assert!(
            self.driver.store().is_applying()
                || self.driver.published().applied() == self.driver.applied(),
            "invariant: applied entries are published before the responses"
        );
        let published_at = self.world.now();
        let apply_time = self.measure_apply_time(published_at, &results);
        // Entries and installed snapshots both change the table of members.
        if !Arc::ptr_eq(&self.membership.connected, self.driver.published().members()) {
            self.update_peer_connections();
        }
        self.demote_lessor_if_deposed();
        self.leases.update_lessor(self.world.now(), &self.driver, &results.lease_changes)?;
        // Proposals that were lost in a leader change are retried in the next pass.
        if !results.not_applied.is_empty() {
            next_pass.is_now = true;
            let dropped = self.proposals.requeue(take(&mut results.not_applied));
            self.fail_batches(dropped, Unavailable::LeaderFailed);
        }
        self.respond_to_waiters(results, published_at, apply_time);
        if self.leases.lessor.is_loading() {
            self.leases.lessor.load(self.world.now(), self.driver.published())?;
            next_pass.is_now = true;
        }
        self.leases.respond(&self.world);
        let commit_notices = self.commit_notices.take_due(self.world.now());
        if !commit_notices.is_empty() {
            self.world.send(commit_notices);
        }
        // A snapshot that was promised to a peer with damaged files waits for an index, which may
        // be applied by now.
        self.repair_offers.send_due_snapshots(&self.world, &mut self.driver);
        self.upkeep.defragmentation.report_end();
        self.leader_transfers.respond(&self.world, &self.settings, self.driver.node().leader());
        Ok(())
    }

    /// Prepares the next log segment, and reads entries for lagging followers. Unless an entry is
    /// partly applied, installs a snapshot or starts any of the engine's jobs.
    fn start_background_work(&mut self, next_pass: &mut NextPass) -> Result<(), MemberFailure> {
        let Self { world, driver, upkeep, .. } = self;
        upkeep.space.prepare_segment(world, driver, self.settings.bounds.log_bytes as u64 / 2);
        while let Some(read) = driver.next_log_read() {
            world.spawn(async move { MemberEvent::LogRead(read.await) });
        }
        if driver.store().is_applying() {
            upkeep.start_jobs_within_entry(world, driver, &self.settings.bounds);
            return Ok(());
        }
        // An installation ends a running defragmentation, whose files it replaces.
        self.snapshots.begin_install(world, driver, &mut upkeep.defragmentation)?;
        // A checkpoint must not have entries that a crash could still take from the log.
        if !self.snapshots.has_uninstalled() && driver.is_log_as_new_as_store() {
            // Merges would delay the final checkpoint of a shutdown.
            let allows_merges = !self.stopping.is_at_last_checkpoint();
            next_pass.no_later_than(upkeep.start_jobs(world, driver, allows_merges));
        }
        Ok(())
    }

    fn demote_lessor_if_deposed(&mut self) {
        if self.leases.demote_if_deposed(&self.world, self.driver.node()) {
            let dropped = self.proposals.take_lessor_batches();
            self.fail_batches(dropped, Unavailable::NoLeader);
        }
    }

    /// Sends the held commit notices first, so that a removed member learns of its removal before
    /// it is disconnected.
    fn update_peer_connections(&mut self) {
        self.world.send(self.commit_notices.take_all());
        let view = self.driver.published();
        self.membership.connected = Arc::clone(view.members());
        self.world.update_connections(view.members(), self.driver.node().leads());
        if view.members().is_removed(self.settings.member) {
            self.membership.mark_removed();
        }
    }

    fn step_peer_message(&mut self, message: Message) -> Result<(), MemberFailure> {
        // A follower drops messages that only a leader handles: raft-rs would forward them in the
        // original sender's name.
        let is_for_leader = matches!(
            message.get_msg_type(),
            MessageType::MsgPropose | MessageType::MsgReadIndex | MessageType::MsgTransferLeader
        );
        if is_for_leader && self.driver.node().leader() != Some(self.settings.member) {
            return Ok(());
        }
        if message.get_msg_type() == MessageType::MsgRequestPreVote {
            self.failure_detector.yield_to_pre_vote_request(
                self.world.now(),
                &mut self.driver,
                &message,
            );
        }
        let is_forwarded = message.get_msg_type() == MessageType::MsgPropose;
        self.driver.step(message)?;
        if is_forwarded {
            self.commit_notices.record_forwarded(self.driver.node().last_index());
        }
        Ok(())
    }

    fn handle_peer_event(&mut self, event: PeerEvent) -> Result<(), MemberFailure> {
        match event {
            PeerEvent::Message(message) => self.step_peer_message(message)?,
            PeerEvent::Unreachable(member) => self.driver.report_unreachable(member),
            PeerEvent::SnapshotSent { to, index, is_installed } => {
                self.driver.report_snapshot(to, index, is_installed);
            }
            // The data of a superseded member may be the only copy, so it must not exit with the
            // advice to delete them.
            PeerEvent::Removed if self.world.supersession().is_some() => {}
            PeerEvent::Removed => self.membership.mark_rejected_by_peer(),
            PeerEvent::Request { ticket, request: PeerRequest::Leases(requests) } => {
                // Lease requests queue with the reads: a read index confirms that this member still
                // leads.
                self.reads.push(self.world.now(), ReadPurpose::PeerLeases { ticket, requests });
            }
            PeerEvent::Request { ticket, request: PeerRequest::ChangeMembers(encoded_change) } => {
                self.membership.queue_for_peer(self.world.now(), ticket, encoded_change);
            }
            PeerEvent::Request { ticket, request: PeerRequest::Repair(from, wanted) } => {
                self.repair_offers.serve_request(
                    &self.world,
                    &mut self.driver,
                    ticket,
                    from,
                    wanted,
                );
            }
            PeerEvent::Response { id: RequestId::Leases(call_key), response } => {
                // Without a valid response the list is empty, and the requests are tried again.
                let responses = match response {
                    Some(PeerResponse::Leases(responses)) => responses,
                    _ => Vec::new(),
                };
                self.reads.end_forwarded(&self.world, call_key, responses);
            }
            PeerEvent::Response { id: RequestId::ChangeMembers(call_key), response } => {
                // Without a response the leader may still have proposed the membership change:
                // await its entry or a timeout.
                let outcome = match response {
                    Some(PeerResponse::ChangeMembers(outcome)) => outcome,
                    _ => Ok(()),
                };
                let Self { world, settings, driver, .. } = self;
                self.membership.end_forwarded(world, settings, driver, call_key, outcome);
            }
        }
        Ok(())
    }

    /// Drives raft until it has nothing to do. Leaves only the results of applied entries in
    /// `output`.
    fn drive_raft(&mut self, output: &mut PassResults) -> Result<(), MemberFailure> {
        loop {
            if self.driver.node().committed() > self.driver.applied() {
                self.apply_timer.begin(|| self.world.now());
            }
            if self.driver.apply_budget().needs_clock_check()
                && self.driver.has_entry_to_apply()
                && self.world.now() < self.apply_deadline
            {
                self.driver.apply_budget().begin_slice();
            }
            if !self.driver.advance(output)? {
                if self.stall_policy.may_run_ahead_of_disk()
                    && self.driver.queue_committed_undurable()
                {
                    continue;
                }
                return Ok(());
            }
            // These messages, mostly a leader's appends, leave before the log write because they do
            // not depend on it.
            let messages =
                self.commit_notices.hold_back(take(&mut output.messages), self.world.now());
            // An entry may have raised the cluster version. Refuse peers that do not understand it
            // before they get that entry.
            self.world.require_version(self.driver.required_version());
            self.world.send(messages);
            if let Some(write) = output.write.take() {
                self.world.write(write);
            }
            for (message, view) in output.snapshots.drain(..) {
                self.world.send_snapshot(message, view);
            }
            // Queue again the reads whose leader is gone: they request a read index from the next
            // leader.
            self.reads.extend(take(&mut output.failed_reads));
        }
    }

    fn publish(&mut self) {
        let view = self.driver.publish();
        let leader = self.failure_detector.presumed_leader(self.driver.node());
        let has_leader = leader.is_some();
        self.health.serving = self.health.serving.next(ServingFacts {
            has_leader,
            is_outvoted: !has_leader
                && view.members().has_majority(|id| self.world.has_conflict_with(id)),
            startup_index: self.driver.startup_index(),
            applied: view.applied(),
            // Clients must not queue writes that a full disk would have refused.
            is_prepared: self.health.serving.may_serve()
                || !self.upkeep.space.holds_back_writes() && self.world.is_prepared(&view),
            supersession: self.world.supersession(),
        });
        let published = Published {
            view,
            serving: self.health.serving,
            term: self.driver.node().term(),
            leader,
            committed: self.driver.node().committed(),
            last_index: self.driver.node().last_index(),
            sizes: self.driver.statistics(),
            is_disk_full: self.upkeep.space.is_full(),
            lacks_inodes: self.upkeep.space.lacks_inodes(),
            missing_snapshot_bytes: self.upkeep.space.missing_snapshot_bytes(),
            refuses_growth: self.health.refuses_growth,
            refuses_leases: self.health.refuses_leases,
            smallest_memory_limit: self.health.smallest_memory_limit(&self.settings),
            knows_all_memory_limits: self.health.knows_all_memory_limits(self.driver.members()),
            awaits_checkpoint: self.health.is_out_of_memory,
            is_disk_stalled: self.driver.disks().is_stalled(),
            slow_disks: self.driver.disks().slow().clone(),
            sheds_clients: self.health.sheds_clients(),
            unapplied_nonces: self.driver.unapplied_nonces(),
        };
        self.world.measure(Measurement::Pending(self.driver.pending_proposals()));
        self.world.publish(published);
    }

    /// Returns how long committed entries have waited until `now` to be applied and published, and
    /// updates the metrics.
    fn measure_apply_time(&mut self, now: Instant, results: &PassResults) -> Duration {
        // If no entry was published, but one is being prefetched or is partly applied, the timer
        // keeps running.
        let may_still_be_applying =
            self.prefetch.may_hold_back_entries() || self.driver.store().is_applying();
        let wait = self.apply_timer.end(now, self.driver.applied(), may_still_be_applying);
        // `Commit` feeds etcd's histogram of backend commits.
        if wait.has_published_entries {
            self.world.measure(Measurement::Commit(wait.duration));
        }
        if results.outcomes().next().is_some() {
            self.world.measure(Measurement::Applied { applied: results, took: wait.duration });
        }
        wait.duration
    }

    /// Responds for the proposals that were applied or lost, and for the reads whose read index is
    /// applied.
    fn respond_to_waiters(
        &mut self,
        results: PassResults,
        published_at: Instant,
        apply_time: Duration,
    ) {
        if !results.auth_changes.is_empty() {
            self.world.update_tokens(results.auth_changes);
        }
        for (proposal, outcomes) in results.outcomes {
            self.respond_to_applied(proposal, outcomes, published_at, apply_time);
        }
        for (unavailable, proposal) in results.unknown_outcomes {
            self.fail_batches(proposal.parts, unavailable);
        }
        for reader in results.released_reads {
            serve_read(&self.world, &mut self.leases, reader);
        }
    }

    /// Gives the owner of each batch in an applied entry its part of the `outcomes`, and measures
    /// the entry's latency.
    fn respond_to_applied(
        &mut self,
        proposal: Proposal,
        outcomes: Vec<CommandOutcome>,
        published_at: Instant,
        apply_time: Duration,
    ) {
        let Proposal { parts, origin } = proposal;
        let stages = origin.as_ref().map(|origin| {
            let is_alone = self.driver.node().is_alone();
            EntryStages::of(origin, published_at, apply_time, &self.write_times, is_alone)
        });
        if let Some(stages) = stages {
            self.world.measure(Measurement::Stages { stages, requests: outcomes.len() });
        }
        let slow_entry = origin
            .zip(stages)
            .and_then(|(it, stages)| SlowEntry::of(it, stages, self.settings.slow_request));
        let mut first_position = 0;
        let mut outcomes = outcomes.into_iter();
        for ProposalPart { owner, request_count } in parts {
            let outcomes = outcomes.by_ref().take(request_count).collect();
            let slow_entry = slow_entry.as_ref().map(|it| it.starting_at(first_position));
            first_position += request_count;
            match owner {
                BatchOwner::Shard { shard, key } | BatchOwner::LeadingShard { shard, key, .. } => {
                    let view = self.driver.published().clone();
                    let response =
                        ShardResponse::Applied { key, outcomes, view, stages, slow: slow_entry };
                    self.world.respond(shard, response);
                }
                BatchOwner::Lessor(term) => self.leases.proposal_applied(self.world.now(), term),
                BatchOwner::V2Expiry => self.v2_expiry.applied(),
                BatchOwner::Quota => self.upkeep.quota.end_disarm_attempt(self.world.now()),
                BatchOwner::Promotion => {}
            }
        }
    }

    /// When to wake up because the oldest log write becomes late. `None` if nothing waits for it.
    fn late_write_at(&mut self) -> Option<Instant> {
        self.stall_policy.track_oldest_write(self.world.now(), &self.driver);
        let node = self.driver.node();
        let is_awaited = node.committed() > node.durable() || !self.proposals.is_empty();
        if is_awaited { self.stall_policy.late_at() } else { None }
    }

    /// Whether there are expired leases or v2 nodes whose removal is not proposed yet.
    fn has_due_proposals(&mut self) -> Checked<bool> {
        let now = self.world.now();
        // Leases that are being prefetched do not count: the end of that job wakes the member.
        // Leases need no check of leadership, since a deposed leader's lessor is emptied.
        let has_due_leases =
            !self.prefetch.is_reading_leases() && self.leases.lessor.wants_to_propose(now);
        if !self.driver.node().leads() {
            return Ok(has_due_leases);
        }
        self.v2_expiry.update_earliest_expiration(self.driver.published())?;
        Ok(has_due_leases || self.v2_expiry.wants_to_propose(now, self.world.unix_nanoseconds()))
    }
}

//! The driver of the raft group. [`crate::raft`] explains its steps and their order.

mod apply_budget;
mod applying;
mod catch_up;
mod checkpoints;
mod clock;
mod elections;
mod incoming;
mod leadership;
mod node;
mod nonce_source;
mod proposals;
mod removal;
mod retention;
mod snapshots;
mod speeds;
mod stall;
mod state;
mod unanswered;
pub(super) mod writes;

use std::sync::Arc;

use raft::eraftpb::{Message, MessageType};
use raft::{RawNode, StateRole};
use urd_base::coverage::RarePath;
use urd_wal::disk::Disk;
use urd_wal::{CloseError, CompletedWrite, Log, LogEntries, Recovered};

pub use self::catch_up::EntriesFromDisk;
pub use self::checkpoints::LogSize;
pub(crate) use self::leadership::{PeerSurvey, ReachedPeer};
pub use self::node::{FollowerProgress, RaftNode};
pub use self::proposals::ProposeError;
pub use self::retention::RetentionReport;
pub use self::stall::Disks;
pub use self::state::PreparedEntry;
pub use self::writes::LogWriter;

use urd_base::ids::{Index, MemberId, Term};
use urd_store::history::TermNonce;
use urd_store::members::{Member, Members};
use urd_store::{EngineStatistics, Store, View};

use self::applying::ApplyQueue;
use self::catch_up::LogReaders;
use self::checkpoints::LogSinceCheckpoint;
use self::clock::Clock;
use self::elections::ElectionTimeout;
use self::leadership::Leadership;
use self::node::MembershipStage;
use self::nonce_source::NonceSource;
use self::removal::Removal;
use self::retention::Retention;
use self::state::AppliedState;
use self::writes::Barriers;
use super::cluster_changes::ClusterChanges;
use super::fatal::Fatal;
use super::options::DriverOptions;
use super::output::{DriverOutput, PendingLogWrite};
use super::pending::{PendingProposals, UnknownOutcome};
use super::read_index::ReadIndex;
use super::replay::{self, ApplyObserver};
use super::window::EntryWindow;
use super::{conf_state, logging};

/// Drives raft-rs, writes its entries to the log, and applies them to the store.
///
/// Callers read raft's state through [`Driver::node`], the state of log writes through
/// [`Driver::writer`], and the health of disks through [`Driver::disks`]. `P` is the caller's data
/// for a proposal, `R` for a read.
pub struct Driver<D: Disk, P, R> {
    node: RaftNode,
    writer: LogWriter<D>,
    disks: Disks,
    state: AppliedState,
    apply_queue: ApplyQueue,
    since_checkpoint: LogSinceCheckpoint,
    retention: Retention,
    log_readers: LogReaders,
    appends_from_disk: usize,
    pending_proposals: PendingProposals<P>,
    reads: ReadIndex<R>,
    cluster_changes: ClusterChanges,
    removal: Removal,
    election_timeout: ElectionTimeout,
    nonce_source: NonceSource,
    leadership: Leadership,
    clock: Clock,
}

/// Loads the unapplied entries into `window`, and applies the committed ones, or all of them for
/// `--force-new-cluster`. Returns the bytes loaded.
fn replay_log<D: Disk>(
    entries: &LogEntries<'_, D>,
    committed: Index,
    options: &DriverOptions,
    window: &mut EntryWindow,
    store: &mut Store,
    observer: &mut Option<Box<dyn ApplyObserver>>,
) -> Result<usize, Fatal> {
    let mut loaded_bytes = 0;
    let mut confirmed = None;
    if let Some(observer) = observer {
        replay::report_earlier_entries(entries, store, observer.as_mut())?;
    }
    replay::replay(entries, Index(entries.last()), store, |store, entry| {
        loaded_bytes += entry.data.len();
        window.append(std::slice::from_ref(&entry));
        let is_forced = entry.index > committed.0 && options.force_new_cluster;
        // All durable entries of the only voter are committed.
        if is_forced && store.members().voter_ids().any(|voter| voter != options.member) {
            confirmed.get_or_insert_with(|| store.confirmed());
        }
        if entry.index <= committed.0 || is_forced {
            replay::apply(store, entry.clone())?;
            replay::report_applied_entry(store, &entry, observer, false);
            // Keep the newest applied entries for lagging followers.
            window.shrink(store.applied(), options.window_entries, options.window_bytes);
        }
        Ok(())
    })?;
    if let Some(confirmed) = confirmed {
        store.record_unconfirmed(confirmed)?;
    }
    Ok(loaded_bytes)
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Starts a member from its log and `store`. The store is the member's checkpoint, the initial
    /// store of a new cluster, or empty if the member joins a cluster.
    pub fn open(
        options: &DriverOptions,
        log: Log<D>,
        recovered: &Recovered,
        store: Store,
    ) -> Result<Self, Fatal> {
        Self::open_with_observer(options, log, recovered, store, None)
    }

    /// Like [`Self::open`]. `observer` first gets the applied entries in the log that it has not
    /// seen, and then each newly applied one.
    pub fn open_with_observer(
        options: &DriverOptions,
        mut log: Log<D>,
        recovered: &Recovered,
        mut store: Store,
        mut observer: Option<Box<dyn ApplyObserver>>,
    ) -> Result<Self, Fatal> {
        let entries = log.entries();
        let mut hard_state = replay::hard_state(&entries, recovered.hard_state.as_deref(), &store)?;
        let checkpoint_index = store.applied();
        if !replay::follows(&entries, &store)? {
            // The member crashed just after it installed a snapshot, so its log is older than its
            // store. Restart the log after the snapshot's index. The next log write makes that
            // restart durable.
            RarePath::LogOlderThanSnapshot.mark_test_coverage_if(recovered.last > 0);
            log.restart(checkpoint_index.0);
        }
        let entries = log.entries();
        let last_index = log.last_index();
        let mut window = EntryWindow::new(checkpoint_index, store.term());
        window.offer_earlier(&replay::terms_up_to(&entries, checkpoint_index)?);
        window.awaits_earlier_entries = log.has_unread_segments();
        let recorded = Index(hard_state.commit);
        let loaded_bytes =
            replay_log(&entries, recorded, options, &mut window, &mut store, &mut observer)?;
        // With `--force-new-cluster`, all durable entries are applied by now, so that none can
        // change the members afterwards.
        let committed = recorded.max(store.applied());
        hard_state.commit = committed.0;
        let log_size =
            LogSize { entries: last_index.saturating_sub(checkpoint_index.0), bytes: loaded_bytes };
        let mut cluster_changes = ClusterChanges::default();
        cluster_changes.append(&window.entries_after(store.applied()));
        let (stage, conf_state) = removal::initial_stage_and_conf(options.member, &store);
        let writer = LogWriter::new(log, &hard_state);
        window.set_initial_state(hard_state, conf_state);
        let config = options.raft_config(store.applied());
        let node = RaftNode {
            raw: RawNode::new(&config, window, &logging::logger())?,
            stage,
            last_leader: None,
            last_commit_term: store.term(),
        };
        let apply_queue =
            ApplyQueue::new(Term(node.raw.raft.raft_log.last_term()), Index(last_index));
        let mut driver = Self {
            node,
            writer,
            disks: Disks::default(),
            state: AppliedState::new(store, observer),
            apply_queue,
            since_checkpoint: LogSinceCheckpoint::new(checkpoint_index.next(), log_size),
            retention: Retention::new(options),
            log_readers: LogReaders::new(),
            appends_from_disk: options.flow.appends_from_disk,
            pending_proposals: PendingProposals::new(options.member, options.start_id),
            reads: ReadIndex::new(options.member, options.start_id, committed),
            cluster_changes,
            removal: Removal::default(),
            election_timeout: ElectionTimeout::new(options),
            nonce_source: NonceSource::new(options),
            leadership: Leadership::default(),
            clock: Clock::new(options),
        };
        driver.update_election_timeout();
        Ok(driver)
    }

    /// Implements `--force-new-cluster` at a start: makes `own`, this member, the only member, with
    /// its stored peer URLs. The raft log gets a new id, drawn from `random`, so that former
    /// members cannot take it for theirs. See [`Store::force_new_cluster`].
    pub fn force_new_cluster(&mut self, own: &Member, random: u64) -> Result<(), Fatal> {
        let stored = self.members().get(MemberId(own.id)).unwrap_or(own);
        let own = Member { peer_urls: stored.peer_urls.clone(), ..own.clone() };
        self.state.store_mut().force_new_cluster(&own, random)?;
        self.node.configure(self.state.store().members())?;
        self.node.stage = MembershipStage::Member;
        Ok(())
    }

    /// Advances all timeouts by a tick. Returns the proposals that have timed out with an unknown
    /// outcome, and the reads whose read index request has timed out and must be repeated.
    pub fn tick(&mut self) -> (Vec<UnknownOutcome<P>>, Vec<R>) {
        // A tick may start a campaign, in which raft-rs panics if a snapshot, or a sole voter's
        // entries, are not durable yet.
        if !self.node.has_stopped() && !self.node.would_campaign_panic() {
            // This also ticks raft-rs, unless the disk stalls.
            self.disks.tick(
                &mut self.node,
                &self.writer,
                &self.clock,
                &self.leadership.survey.unreached,
            );
            self.node.forget_silent_leader_if_learner();
            self.repeat_late_read_index();
            self.probe_lagging_followers();
            // The tick may have won an election.
            self.write_term_nonce();
            let members = self.state.store().members();
            self.leadership.tick(
                &mut self.node,
                &mut self.disks,
                &self.writer,
                members,
                self.clock.now_tick,
            );
        }
        self.update_election_timeout();
        let Clock { now_tick, request_timeout_ticks, read_timeout_ticks } = &mut self.clock;
        *now_tick += 1;
        let expired_proposals =
            self.pending_proposals.expire(now_tick.saturating_sub(*request_timeout_ticks));
        // A follower's confirmation takes two round trips, which can exceed an election timeout.
        // Its requests stay valid meanwhile, and `repeat_late_read_index` replaces lost ones.
        let is_leader = self.node.raw.raft.state == raft::StateRole::Leader;
        let timeout_ticks = if is_leader { *read_timeout_ticks } else { *request_timeout_ticks };
        (expired_proposals, self.reads.expire(now_tick.saturating_sub(timeout_ticks)))
    }

    /// Removes the reads for which `is_overdue` holds from the unconfirmed read index requests.
    pub fn take_overdue_reads(&mut self, is_overdue: impl Fn(&R) -> bool) -> Vec<R> {
        self.reads.take_unconfirmed_if(is_overdue)
    }

    /// Handles a message of another member.
    ///
    /// # Errors
    /// Where raft-rs would panic: the leader's log contradicts a committed entry, or this member
    /// has lost acknowledged entries.
    pub fn step(&mut self, message: Message) -> Result<(), Fatal> {
        // A snapshot with `reject` set belongs to a repair of damaged files, and not to raft.
        let is_for_repair = message.get_msg_type() == MessageType::MsgSnapshot && message.reject;
        if self.node.has_stopped() || is_for_repair {
            return Ok(());
        }
        incoming::check_log_agrees(&message, &self.node)?;
        if incoming::must_ignore(&message, &self.node, &self.writer) {
            return Ok(());
        }
        if let Err(reason) = incoming::check_proposal(&message) {
            let from = MemberId(message.from);
            tracing::warn!(%from, "rejected a forwarded proposal: {reason}");
            return Ok(());
        }
        // A removed member leaves once voters report its removal as committed. Learners do not
        // count: they cannot inform voters.
        if self.node.raw.raft.prs().conf().voters().contains(message.from) {
            self.removal.record_commit(Index(message.commit));
        }
        self.retention.record_heartbeat(&message);
        let stepped = unanswered::step(&mut self.node, message);
        self.write_term_nonce();
        self.update_election_timeout();
        match stepped {
            // A message of a removed member, or a proposal without a leader, is dropped. The
            // sender's request times out.
            Ok(()) | Err(raft::Error::StepPeerNotFound | raft::Error::ProposalDropped) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Reports to raft-rs that messages to `member` were lost.
    pub(crate) fn report_unreachable(&mut self, member: MemberId) {
        if !self.node.has_stopped() {
            self.node.raw.report_unreachable(member.0);
        }
    }

    /// Sets the state of this member and of its peers, by which a leader chooses its successor.
    /// Call it before a tick.
    pub(crate) fn set_peer_survey(&mut self, survey: PeerSurvey) {
        let declines = |peer: &ReachedPeer| peer.condition.is_some_and(|it| it.declines_snapshots);
        let declining = survey.reached.iter().filter(|(_, peer)| declines(peer));
        self.node.raw.mut_store().declining = declining.map(|(id, _)| id.0).collect();
        self.leadership.survey = survey;
    }

    /// The best voter for a leader that must go. `None` if none can take over, or this member does
    /// not lead.
    pub(crate) fn successor(&self) -> Option<MemberId> {
        self.leadership.successor(&self.node, &self.disks)
    }

    /// Starts a leadership transfer. raft-rs gives up after an election timeout.
    /// [`RaftNode::leader`] shows the result.
    pub fn transfer_leader(&mut self, to: MemberId) {
        self.node.raw.transfer_leader(to.0);
    }

    /// The index that this member must apply to have all that was committed before its start, once
    /// a quorum has confirmed it.
    pub(crate) fn startup_index(&self) -> Option<Index> {
        self.reads.startup_index
    }

    /// Requests that index once per tick until it is known. Messages get lost, and a leader may
    /// drop a request that arrives before its first commit.
    pub(crate) fn request_startup_index(&mut self) {
        let tick = Some(self.clock.now_tick);
        if self.reads.startup_index.is_none()
            && self.reads.startup_request_tick != tick
            && self.read_index(Vec::new()).is_ok()
        {
            self.reads.startup_request_tick = tick;
        }
    }

    /// Stops raft for the rest of this process: the member no longer votes, leads or appends, and
    /// knows no leader.
    pub(crate) fn halt(&mut self) {
        if !self.node.has_stopped() {
            let term = self.node.raw.raft.term;
            self.node.raw.raft.become_follower(term, raft::INVALID_ID);
            self.node.stage = MembershipStage::Stopped;
        }
    }

    /// Makes this removed member leave the raft group without waiting until others know of the
    /// removal. Returns messages to send.
    pub(crate) fn leave_now(&mut self) -> Vec<Message> {
        let mut output = DriverOutput::default();
        if self.node.is_leaving() {
            self.stop_raft(&mut output);
        }
        output.messages
    }

    /// Handles one `Ready` of raft-rs and applies committed entries. Stops raft if this member was
    /// removed from the cluster, once enough voters know that. Returns false if there was nothing
    /// to do.
    ///
    /// Adds the effects to `output`. Before the next call, the caller must take out its messages,
    /// snapshots and write.
    pub fn advance(&mut self, output: &mut DriverOutput<P, R>) -> Result<bool, Fatal> {
        let has_ready = !self.node.has_stopped() && self.node.raw.has_ready();
        let can_apply = || self.apply_queue.budget.allows_work() && self.has_entry_to_apply();
        if !has_ready && !can_apply() && !self.removal.may_leave(&self.node) {
            return Ok(false);
        }
        assert!(output.write.is_none(), "invariant: the caller has started the last write");
        self.state.observe_leadership(&self.node);
        if has_ready {
            self.handle_ready(output)?;
        }
        self.apply(output)?;
        if self.removal.may_leave(&self.node) {
            self.stop_raft(output);
        }
        self.handle_change_of_leader(output);
        self.reads.release(self.state.store().applied(), &mut output.released_reads);
        self.retention.drop_old_entries(&mut self.node, &self.state);
        assert!(
            self.applied() <= self.node.committed(),
            "invariant: only committed entries are applied"
        );
        Ok(true)
    }

    fn stop_raft(&mut self, output: &mut DriverOutput<P, R>) {
        let last_messages = self.node.leave();
        self.retention.route_messages(last_messages, &self.state, output);
    }

    /// Drops what depends on the former leader, if raft has lost it since the last call. Also
    /// returns the reads that a new leader may have dropped.
    fn handle_change_of_leader(&mut self, output: &mut DriverOutput<P, R>) {
        let leader = self.node.leader();
        let former_leader = std::mem::replace(&mut self.node.last_leader, leader);
        if former_leader.is_some() && former_leader != leader {
            // Fail the unconfirmed reads, since the former leader will not respond. Proposals stay
            // pending: the new leader has their entries, or replaces them.
            output.failed_reads.extend(self.reads.take_unconfirmed());
            // If this member was that leader, it need no longer keep entries for the followers to
            // which it sent a snapshot.
            self.retention.forget_snapshot_receivers();
        }
        // raft-rs drops the read index requests that reach a leader before its first commit. The
        // follower repeats them when it learns of that commit.
        let term = self.node.term();
        if self.node.last_commit_term < term && self.node.raw.raft.commit_to_current_term() {
            self.node.last_commit_term = term;
            if leader != Some(MemberId(self.node.raw.raft.id)) {
                output.failed_reads.extend(self.reads.take_unconfirmed());
            }
        }
    }

    /// Handles one `Ready`: sends or holds its messages, begins its log write, and queues its
    /// committed entries.
    fn handle_ready(&mut self, output: &mut DriverOutput<P, R>) -> Result<(), Fatal> {
        self.node.drop_outdated_snapshot_messages();
        let mut ready = self.node.raw.ready();
        let mut messages = ready.take_messages();
        unanswered::mark_needless_responses(&self.node, &mut messages);
        let snapshot_index = ready.snapshot().get_metadata().index;
        let applied = self.applied();
        assert!(
            snapshot_index == 0 || snapshot_index == applied.0,
            "invariant: raft-rs has installed snapshot {snapshot_index}, but the store is at {applied}"
        );
        let entries = ready.take_entries();
        assert!(
            entries.first().is_none_or(|first| first.index > applied.0),
            "invariant: entries up to {applied} are applied, and never replaced"
        );
        self.node.raw.mut_store().append(&entries);
        self.cluster_changes.append(&entries);
        let has_new_term_or_vote =
            ready.hs().is_some_and(|state| self.writer.set_hard_state(state));
        let committed = self.node.committed();
        // A new commit index alone waits for the next write or sync marker, unless it commits a
        // membership change, which is applied after that write.
        let must_write = ready.must_sync()
            || self.writer.has_unwritten_hard_state()
                && self.cluster_changes.needs_commit_write(committed);
        output.write = self.writer.append(&entries, must_write, self.clock.now_tick)?;
        if let Some(write) = &output.write {
            self.since_checkpoint.size.add(entries.len() as u64, write.bytes);
        }
        debug_assert!(
            entries.last().is_none_or(|last| last.index == self.writer.log.last_index()),
            "invariant: the log ends with the last entry of raft-rs"
        );
        let newest_write = self.writer.newest_write();
        self.cluster_changes.record_commit_write(committed, newest_write);
        let barriers = Barriers {
            vote_write: if has_new_term_or_vote {
                Some(newest_write)
            } else {
                self.writer.vote_in_flight()
            },
            membership_commit: self
                .cluster_changes
                .first_with_undurable_commit(self.writer.durable_write()),
        };
        let held_messages: Vec<_> =
            messages.extract_if(.., |it| barriers.awaited_write(it).is_some()).collect();
        self.retention.route_messages(messages, &self.state, output);
        if let Some(last) = ready.committed_entries().last() {
            self.retention.last_delivered = Index(last.index);
        }
        self.apply_queue.extend(ready.take_committed_entries(), applied);
        for state in ready.take_read_states() {
            self.confirm_read_index(&state)?;
        }
        let ready_number = ready.number();
        let mut persisted_messages = ready.take_persisted_messages();
        self.node.raw.advance_append_async(ready);
        // No write is in flight or begins, so the `Ready` is durable at once.
        if self.writer.is_idle() && output.write.is_none() {
            assert!(
                held_messages.is_empty(),
                "invariant: held messages wait for a write in flight"
            );
            self.node.raw.on_persist_ready(ready_number);
            self.retention.route_messages(persisted_messages, &self.state, output);
            return Ok(());
        }
        // Some of a follower's messages need not wait for its disk, so that a slow disk does not
        // delay reads on other members.
        let sendable_now =
            persisted_messages.extract_if(.., |it| barriers.may_send_now(it)).collect();
        self.retention.route_messages(sendable_now, &self.state, output);
        // A leader with a stuck disk falls silent instead. It cannot complete the membership
        // change, and must be replaced.
        if !self.disks.is_own_stuck() || self.node.raw.raft.state != StateRole::Leader {
            let waiting = held_messages.iter().chain(&persisted_messages);
            let heartbeats = waiting.filter_map(|it| barriers.early_heartbeat(it)).collect();
            self.retention.route_messages(heartbeats, &self.state, output);
        }
        self.writer.push_ready(ready_number, has_new_term_or_vote, persisted_messages);
        for message in held_messages {
            self.writer.hold(barriers.awaited_write(&message).unwrap_or(newest_write), message);
        }
        Ok(())
    }

    /// Gives the waiting reads the read index that a quorum has confirmed.
    ///
    /// # Errors
    /// The index is below the commit index with which this member started, so the leader lacks
    /// committed entries.
    fn confirm_read_index(&mut self, state: &raft::ReadState) -> Result<(), Fatal> {
        let index = Index(state.index);
        // `request_ctx` must be that of a pending request: a delayed response to an earlier process
        // may rightly be lower.
        if self.reads.is_below_commit_at_start(&state.request_ctx, index) {
            return Err(Fatal::Diverged {
                leader: self.node.leader().unwrap_or_default(),
                // The first entry that is committed here, but not on the leader.
                index: state.index + 1,
                committed: self.node.committed().0,
            });
        }
        self.reads.confirm(&state.request_ctx, index);
        Ok(())
    }

    /// Writes a [sync marker](Log::sync_marker) once the log is idle. Call this after each tick,
    /// and run the result like any other log write.
    pub(crate) fn write_sync_marker(&mut self) -> Option<PendingLogWrite> {
        self.writer.write_sync_marker(self.clock.now_tick, !self.node.is_alone())
    }

    /// Writes to an idle log, because only a write reveals a stall.
    pub(crate) fn probe_disk(&mut self) -> Option<PendingLogWrite> {
        self.writer.write_probe(self.clock.now_tick)
    }

    /// Records a completed log write, and returns the messages that waited for it. Call
    /// [`Driver::advance`] next.
    pub fn write_completed(&mut self, completed: CompletedWrite) -> Vec<Message> {
        let (ready, messages) = self.writer.complete(completed);
        if let Some(ready) = ready
            && !self.node.has_stopped()
        {
            self.node.raw.on_persist_ready(ready);
            // Report the applied index to raft-rs now: after a snapshot is installed, there might
            // be no further `Ready`. `Driver::tick` does not tick raft-rs while its applied index
            // lags the snapshot's.
            self.node.report_applied(self.applied());
        }
        messages
    }

    /// Publishes the applied changes, and returns the newest view.
    pub fn publish(&mut self) -> View {
        let has_changed = self.state.publish();
        // Handshakes take the applied nonces from the view.
        self.cluster_changes.forget_applied_nonces(self.published().applied());
        // A follower that lags too far gets the newest view as its snapshot.
        if has_changed && !self.node.is_alone() {
            let snapshot = conf_state::snapshot_metadata(self.published());
            self.node.raw.mut_store().set_snapshot(snapshot);
        }
        self.published().clone()
    }

    /// The nonces in the entries that are not published yet.
    pub fn unapplied_nonces(&self) -> Arc<[TermNonce]> {
        self.cluster_changes.nonces()
    }

    pub fn published(&self) -> &View {
        self.state.published()
    }

    pub fn applied(&self) -> Index {
        self.state.store().applied()
    }

    pub fn log(&mut self) -> &mut Log<D> {
        &mut self.writer.log
    }

    /// The store with all applied entries, published or not. Responses must use
    /// [`Driver::published`].
    pub(crate) fn store(&self) -> &Store {
        self.state.store()
    }

    /// The cluster's members as of the last applied entry.
    pub fn members(&self) -> &Members {
        self.state.store().members()
    }

    pub fn statistics(&self) -> EngineStatistics {
        self.store().statistics()
    }

    pub fn node(&self) -> &RaftNode {
        &self.node
    }

    pub fn writer(&self) -> &LogWriter<D> {
        &self.writer
    }

    pub fn disks(&self) -> &Disks {
        &self.disks
    }

    /// Closes the log with the newest commit index, so that tools know which entries are committed.
    /// No write may be in flight.
    pub async fn close(self) -> Result<(), CloseError> {
        // A sole member need not write its commit index: all its durable entries count as
        // committed.
        self.writer.close(!self.node.is_alone()).await
    }
}

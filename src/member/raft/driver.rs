//! The driver of the raft group. [`crate::raft`] explains its steps and their order.

mod applying;
mod checkpoints;
mod clock;
mod elections;
mod incoming;
mod leadership;
mod marking;
mod node;
mod proposals;
mod removal;
mod snapshots;
mod speeds;
mod stall;
mod state;
mod unanswered;
pub(super) mod writes;

use std::sync::Arc;

use raft::RawNode;
use raft::eraftpb::Message;
use urd_base::coverage::RarePath;
use urd_wal::disk::Disk;
use urd_wal::{CloseError, CompletedWrite, Log, LogEntries, Recovered};

pub use self::checkpoints::LogSize;
pub(crate) use self::leadership::PeerSurvey;
pub use self::node::{FollowerProgress, RaftNode};
pub use self::stall::Disks;
pub use self::state::PreparedEntry;
pub use self::writes::LogWriter;

use urd_base::ids::{Index, MemberId, Term};
use urd_base::limits::WINDOW_BYTES_MAX;
use urd_store::history::Mark;
use urd_store::members::{Member, Members};
use urd_store::{EngineStatistics, Store, View};

use self::applying::ApplyQueue;
use self::checkpoints::LogSinceCheckpoint;
use self::clock::Clock;
use self::elections::ElectionTimeout;
use self::leadership::Leadership;
use self::marking::Marking;
use self::node::MembershipStage;
use self::removal::Removal;
use self::snapshots::Retention;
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
/// Callers read raft's state through [`Driver::node`], the state of log writes through [`Driver::writer`], and the health of
/// disks through [`Driver::disks`]. `P` is the caller's data for a proposal, `R` for a read.
pub struct Driver<D: Disk, P, R> {
    node: RaftNode,
    writer: LogWriter<D>,
    disks: Disks,
    state: AppliedState,
    queue: ApplyQueue,
    since_checkpoint: LogSinceCheckpoint,
    retention: Retention,
    pending: PendingProposals<P>,
    reads: ReadIndex<R>,
    changes: ClusterChanges,
    removal: Removal,
    election_timeout: ElectionTimeout,
    marking: Marking,
    leadership: Leadership,
    clock: Clock,
}

/// Loads the unapplied log entries into memory (`window`), and applies the committed ones. Returns the bytes loaded.
fn replay_log<D: Disk>(
    entries: &LogEntries<'_, D>,
    committed: Index,
    window_entries: usize,
    window: &mut EntryWindow,
    store: &mut Store,
    observer: &mut Option<Box<dyn ApplyObserver>>,
) -> Result<usize, Fatal> {
    let mut bytes = 0;
    if let Some(observer) = observer {
        replay::observe_applied(entries, store, observer.as_mut())?;
    }
    replay::replay(entries, Index(entries.last()), store, |store, entry| {
        bytes += entry.data.len();
        window.append(std::slice::from_ref(&entry));
        if entry.index <= committed.0 {
            replay::apply(store, entry.clone())?;
            replay::observe(store, &entry, observer);
            // Drop applied entries from memory, except for the newest ones, which lagging followers may need.
            window.shrink(store.applied(), window_entries, WINDOW_BYTES_MAX);
        }
        Ok(())
    })?;
    Ok(bytes)
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Starts a member from its log and `store`. The store is the member's checkpoint, the initial store of a new cluster, or
    /// empty if the member joins a cluster.
    pub fn open(
        options: &DriverOptions,
        log: Log<D>,
        recovered: &Recovered,
        store: Store,
    ) -> Result<Self, Fatal> {
        Self::open_with_observer(options, log, recovered, store, None)
    }

    /// Starts a member from its log and `store`. `observer` first gets the log's applied entries that it has not seen yet, and
    /// then each newly applied entry.
    pub fn open_with_observer(
        options: &DriverOptions,
        mut log: Log<D>,
        recovered: &Recovered,
        mut store: Store,
        mut observer: Option<Box<dyn ApplyObserver>>,
    ) -> Result<Self, Fatal> {
        let entries = log.entries();
        let mut hard_state = replay::hard_state(&entries, recovered.hard_state.as_deref(), &store)?;
        let checkpoint = store.applied();
        if !replay::follows(&entries, &store)? {
            // The member crashed just after it installed a snapshot, so its log is older than its store. Restart the log after
            // the snapshot's index. The next log write makes that restart durable.
            RarePath::LogOlderThanSnapshot.mark_if(recovered.last > 0);
            log.restart(checkpoint.0);
        }
        let entries = log.entries();
        let last = log.last_index();
        if options.force_new_cluster {
            hard_state.commit = hard_state.commit.max(last);
        }
        let mut window = EntryWindow::new(checkpoint, store.term());
        let committed = Index(hard_state.commit);
        let bytes = replay_log(
            &entries,
            committed,
            options.window_entries,
            &mut window,
            &mut store,
            &mut observer,
        )?;
        let log_size = LogSize { entries: last.saturating_sub(checkpoint.0), bytes };
        let mut changes = ClusterChanges::default();
        changes.append(&window.after(store.applied()));
        let (stage, conf_state) = removal::at_start(options.member, &store);
        let writer = LogWriter::new(log, &hard_state);
        window.set_initial_state(hard_state, conf_state);
        let config = options.raft_config(store.applied());
        let node = RaftNode {
            raw: RawNode::new(&config, window, &logging::logger())?,
            stage,
            last_leader: 0,
        };
        let queue = ApplyQueue::new(Term(node.raw.raft.raft_log.last_term()), Index(last));
        let mut driver = Self {
            node,
            writer,
            disks: Disks::default(),
            state: AppliedState::new(store, observer),
            queue,
            since_checkpoint: LogSinceCheckpoint::new(checkpoint.next(), log_size),
            retention: Retention::new(options.window_entries),
            pending: PendingProposals::new(options.member, options.start_id),
            reads: ReadIndex::new(options.member, options.start_id, committed),
            changes,
            removal: Removal::default(),
            election_timeout: ElectionTimeout::new(options),
            marking: Marking::new(options),
            leadership: Leadership::default(),
            clock: Clock::new(options),
        };
        driver.update_election_timeout();
        Ok(driver)
    }

    /// Makes `own`, this member, the cluster's only member at a start. It keeps its stored peer URLs. See
    /// [`Store::force_new_cluster`].
    pub fn force_new_cluster(&mut self, own: &Member, random: u64) -> Result<(), Fatal> {
        let known = self.members().get(MemberId(own.id)).unwrap_or(own);
        let own = Member { peer_ur_ls: known.peer_ur_ls.clone(), ..own.clone() };
        self.state.store_mut().force_new_cluster(&own, random)?;
        self.node.configure(self.state.store().members())?;
        self.node.stage = MembershipStage::Member;
        Ok(())
    }

    /// Advances all timeouts by a tick. Returns the proposals that have timed out with an unknown outcome, and the reads whose
    /// read index request has timed out and must be repeated.
    pub fn tick(&mut self) -> (Vec<UnknownOutcome<P>>, Vec<R>) {
        if !self.node.has_stopped() && !self.node.must_not_campaign() {
            self.disks.tick(
                &mut self.node,
                &self.writer,
                &self.clock,
                &self.leadership.surroundings.unreached,
            );
            self.mark_term();
            let members = self.state.store().members();
            self.leadership.tick(&mut self.node, &mut self.disks, members, self.clock.now);
        }
        self.update_election_timeout();
        let Clock { now, request_timeout, read_timeout } = &mut self.clock;
        *now += 1;
        let proposals = self.pending.expire(now.saturating_sub(*request_timeout));
        (proposals, self.reads.expire(now.saturating_sub(*read_timeout)))
    }

    /// Handles a message of another member.
    ///
    /// # Errors
    /// Where raft-rs would panic: the leader's log contradicts a committed entry, or this member has lost acknowledged entries.
    pub fn step(&mut self, message: Message) -> Result<(), Fatal> {
        if self.node.has_stopped() {
            return Ok(());
        }
        incoming::check_history(&message, &self.node)?;
        if incoming::must_ignore(&message, &self.node, &self.writer) {
            return Ok(());
        }
        if let Err(reason) = incoming::check_proposal(&message) {
            let from = MemberId(message.from);
            tracing::warn!(%from, "rejected a forwarded proposal: {reason}");
            return Ok(());
        }
        // A removed member leaves once voters report its removal as committed. Learners do not count: they cannot inform voters.
        if self.node.raw.raft.prs().conf().voters().contains(message.from) {
            self.removal.record_commit(Index(message.commit));
        }
        let stepped = unanswered::step(&mut self.node, message);
        self.mark_term();
        self.update_election_timeout();
        match stepped {
            // A message of a removed member, or a proposal without a leader, is dropped. The sender's request times out.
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

    /// Sets the state of this member and of its peers, by which a leader chooses its successor. Call it before a tick.
    pub(crate) fn set_surroundings(&mut self, surroundings: PeerSurvey) {
        self.leadership.surroundings = surroundings;
    }

    /// The best voter for a leader that must go. `None` if none can take over, or this member does not lead.
    pub(crate) fn successor(&self) -> Option<MemberId> {
        self.leadership.successor(&self.node, &self.disks)
    }

    /// Starts a leadership transfer. raft-rs gives up after an election timeout. [`RaftNode::leader`] shows the result.
    pub fn transfer_leader(&mut self, to: MemberId) {
        self.node.raw.transfer_leader(to.0);
    }

    /// Makes this removed member leave the raft group without waiting until others know of the removal. Returns messages to send.
    pub(crate) fn leave_now(&mut self) -> Vec<Message> {
        let mut output = DriverOutput::<P, R>::default();
        if self.node.is_leaving() {
            self.retention.sort_messages(self.node.leave(), &self.state, &mut output);
        }
        output.messages
    }

    /// Handles one `Ready` of raft-rs and applies committed entries. Returns false if there was nothing to do.
    ///
    /// Adds the effects to `output`. Before the next call, the caller must take out its messages, snapshots and write.
    pub fn advance(&mut self, output: &mut DriverOutput<P, R>) -> Result<bool, Fatal> {
        let has_ready = !self.node.has_stopped() && self.node.raw.has_ready();
        let can_apply = || self.queue.has_turn() && self.has_entry_to_apply();
        if !has_ready && !can_apply() && !self.removal.may_leave(&self.node) {
            return Ok(false);
        }
        assert!(output.write.is_none(), "invariant: the caller has started the last write");
        if has_ready {
            self.handle_ready(output)?;
        }
        self.apply(output)?;
        if self.removal.may_leave(&self.node) {
            self.retention.sort_messages(self.node.leave(), &self.state, output);
        }
        let former = std::mem::replace(&mut self.node.last_leader, self.node.raw.raft.leader_id);
        if former != self.node.last_leader && former != 0 {
            // Fail the unconfirmed reads, since the former leader will not respond. Proposals stay pending: the new leader has
            // their entries, or replaces them.
            output.failed_reads.extend(self.reads.take_unconfirmed());
            self.retention.clear();
        }
        self.reads.release(self.state.store().applied(), &mut output.released_reads);
        self.retention.shrink_window(&mut self.node, &self.state);
        assert!(
            self.applied() <= self.node.committed(),
            "invariant: only committed entries are applied"
        );
        Ok(true)
    }

    /// Handles one `Ready`: sends or holds its messages, begins its log write, and queues its committed entries.
    fn handle_ready(&mut self, output: &mut DriverOutput<P, R>) -> Result<(), Fatal> {
        self.node.drop_former_snapshots();
        let mut ready = self.node.raw.ready();
        let mut messages = ready.take_messages();
        // Appends that only report the commit index ask for no acknowledgement, which saves the leader a wake-up.
        unanswered::mark(&self.node, &mut messages);
        let snapshot = ready.snapshot().get_metadata().index;
        let applied = self.applied();
        assert!(
            snapshot == 0 || snapshot == applied.0,
            "invariant: raft-rs has installed snapshot {snapshot}, but the store is at {applied}"
        );
        let entries = ready.take_entries();
        assert!(
            entries.first().is_none_or(|first| first.index > applied.0),
            "invariant: entries up to {applied} are applied, and never replaced"
        );
        self.node.raw.mut_store().append(&entries);
        self.changes.append(&entries);
        let has_vote = ready.hs().is_some_and(|state| self.writer.set_hard_state(state));
        let committed = self.node.committed();
        let must_write = ready.must_sync()
            || self.writer.has_unwritten_hard_state() && self.changes.needs_commit_write(committed);
        output.write = self.writer.append(&entries, must_write, self.clock.now)?;
        if let Some(write) = &output.write {
            self.since_checkpoint.size.add(entries.len() as u64, write.bytes);
        }
        debug_assert!(
            entries.last().is_none_or(|last| last.index == self.writer.log.last_index()),
            "invariant: the log ends with the last entry of raft-rs"
        );
        let newest = self.writer.newest();
        self.changes.record_commit_write(committed, newest);
        // Some messages must wait for a write in flight: one with a new term or vote, or with the commit of a membership change.
        let barriers = Barriers {
            vote: if has_vote { Some(newest) } else { self.writer.vote_in_flight() },
            change: self.changes.first_undurable(self.writer.durable()),
        };
        let (held, messages): (Vec<_>, Vec<_>) =
            messages.into_iter().partition(|message| barriers.of(message).is_some());
        self.retention.sort_messages(messages, &self.state, output);
        self.queue.extend(ready.take_committed_entries(), applied);
        for state in ready.take_read_states() {
            let index = Index(state.index);
            if self.reads.is_of_other_cluster(&state.request_ctx, index) {
                let leader = self.node.leader().unwrap_or_default();
                let index = state.index + 1;
                return Err(Fatal::Diverged { leader, index, committed: committed.0 });
            }
            self.reads.confirm(&state.request_ctx, index);
        }
        let number = ready.number();
        let persisted = ready.take_persisted_messages();
        self.node.raw.advance_append_async(ready);
        if self.writer.is_idle() && output.write.is_none() {
            assert!(held.is_empty(), "invariant: held messages wait for a write in flight");
            self.node.raw.on_persist_ready(number);
            self.retention.sort_messages(persisted, &self.state, output);
            return Ok(());
        }
        // Some of a follower's messages need not wait for its disk, so that a slow disk does not delay reads on other members.
        let (free, persisted) =
            persisted.into_iter().partition(|message| barriers.lets_pass(message));
        self.retention.sort_messages(free, &self.state, output);
        self.writer.push_ready(number, has_vote, persisted);
        for message in held {
            self.writer.hold(barriers.of(&message).unwrap_or(newest), message);
        }
        Ok(())
    }

    /// Once the log is idle, returns the write of a [sync marker](Log::sync_marker), so that damage to the last entry is not
    /// taken for a torn write. Call this after each tick, and run the result like any other log write.
    pub(crate) fn write_sync_marker(&mut self) -> Option<PendingLogWrite> {
        self.writer.write_sync_marker(self.clock.now)
    }

    /// Records a completed log write, and returns the messages that waited for it. Call [`Driver::advance`] next.
    pub fn write_completed(&mut self, completed: CompletedWrite) -> Vec<Message> {
        let (ready, messages) = self.writer.complete(completed);
        if let Some(ready) = ready
            && !self.node.has_stopped()
        {
            self.node.raw.on_persist_ready(ready);
            // Report the applied index to raft-rs now: after a snapshot is installed, there might be no further `Ready`.
            // `Driver::tick` does not tick raft-rs while its applied index lags the snapshot's.
            self.node.report_applied(self.applied());
        }
        messages
    }

    /// Publishes the applied changes for readers, and returns the newest view.
    pub fn publish(&mut self) -> View {
        let has_changed = self.state.publish();
        self.changes.forget_marks(self.published().applied());
        // A follower that lags too far gets the newest view as its snapshot.
        if has_changed && !self.node.is_alone() {
            let snapshot = conf_state::snapshot_metadata(self.published());
            self.node.raw.mut_store().set_snapshot(snapshot);
        }
        self.published().clone()
    }

    /// The marks of the log's entries after the published view.
    pub fn unapplied_marks(&self) -> Arc<[Mark]> {
        self.changes.marks()
    }

    /// The newest published view.
    pub fn published(&self) -> &View {
        self.state.published()
    }

    /// Index of the last applied entry.
    pub fn applied(&self) -> Index {
        self.state.store().applied()
    }

    /// The write-ahead log, so that the caller can prepare its next segment file.
    pub fn log(&mut self) -> &mut Log<D> {
        &mut self.writer.log
    }

    /// The store with all applied entries, published or not. Responses must use [`Driver::published`].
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

    /// Closes the log with the newest commit index, so that tools know which entries are committed. No write may be in flight.
    pub async fn close(self) -> Result<(), CloseError> {
        // A sole member need not write its commit index: all its durable entries count as committed.
        self.writer.close(!self.node.is_alone()).await
    }
}

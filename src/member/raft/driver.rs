//! The driver of the raft group. [`crate::raft`] explains its steps and their order.

mod applying;
mod checkpoints;
mod clock;
mod elections;
mod incoming;
mod membership;
mod node;
mod proposals;
mod repairs;
mod snapshots;
mod speeds;
mod stall;
mod state;
mod writes;

use bytes::Bytes;
use raft::RawNode;
use raft::eraftpb::{Entry, Message};
use urd_wal::disk::Disk;
use urd_wal::{CloseError, Completed, Entries, Log, Recovered, Waiting};

pub use self::checkpoints::LogSize;
pub use self::elections::Follower;
pub use self::state::Prepared;

use urd_base::ids::{Index, Term};
use urd_base::limits::WINDOW_BYTES_MAX;
use urd_store::{Store, View};

use self::applying::ApplyQueue;
use self::checkpoints::LogSinceCheckpoint;
use self::clock::Clock;
use self::elections::ElectionTimeout;
use self::membership::Removal;
use self::node::Node;
use self::snapshots::Retention;
use self::stall::Disks;
use self::state::AppliedState;
use self::writes::{Barriers, LogWrites};
use super::cluster_changes::ClusterChanges;
use super::fatal::Fatal;
use super::options::Options;
use super::output::{Output, Write};
use super::pending::Pending;
use super::read_index::ReadIndex;
use super::replay::{self, ApplyObserver};
use super::window::Window;
use super::{conf_state, entry, logging};

/// Drives raft-rs, writes its entries to the log, and applies them to the store.
/// `P` is the caller's data for a proposal, `R` for a read.
pub struct Driver<D: Disk, P, R> {
    node: Node,
    log: Log<D>,
    writes: LogWrites,
    disks: Disks,
    state: AppliedState,
    queue: ApplyQueue,
    since_checkpoint: LogSinceCheckpoint,
    retention: Retention,
    pending: Pending<P>,
    reads: ReadIndex<R>,
    changes: ClusterChanges,
    removal: Removal,
    election_timeout: ElectionTimeout,
    /// The leader at the last [`Driver::advance`]; 0 for none.
    last_leader: u64,
    clock: Clock,
}

/// Adds the log's entries after the store to the window, and applies the committed ones. Returns their bytes.
fn replay_log<D: Disk>(
    entries: &Entries<'_, D>,
    (committed, window_entries): (u64, usize),
    window: &mut Window,
    store: &mut Store,
    observer: &mut Option<Box<dyn ApplyObserver>>,
) -> Result<usize, Fatal> {
    let mut bytes = 0;
    if let Some(observer) = observer {
        replay::observe_applied(entries, store, observer.as_mut())?;
    }
    replay::replay(entries, entries.last(), store, |store, entry| {
        bytes += entry.data.len();
        window.append(std::slice::from_ref(&entry));
        if entry.index <= committed {
            replay::apply(store, entry.clone())?;
            replay::observe(store, &entry, observer);
            // Some applied entries stay for lagging followers.
            window.shrink(store.applied().0, window_entries, WINDOW_BYTES_MAX);
        }
        Ok(())
    })?;
    Ok(bytes)
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Starts a member from its log and `store`: the one of its checkpoint, the first one of a new cluster, or an empty one
    /// if the member joins a cluster.
    pub fn open(
        options: &Options,
        log: Log<D>,
        recovered: &Recovered,
        store: Store,
    ) -> Result<Self, Fatal> {
        Self::open_with_observer(options, log, recovered, store, None)
    }

    /// Starts a member as [`Driver::open`] does. The observer also gets the entries from the log that it still needs.
    pub fn open_with_observer(
        options: &Options,
        mut log: Log<D>,
        recovered: &Recovered,
        mut store: Store,
        mut observer: Option<Box<dyn ApplyObserver>>,
    ) -> Result<Self, Fatal> {
        let entries = log.entries();
        let mut hard_state = replay::hard_state(&entries, recovered.hard_state.as_deref(), &store)?;
        let checkpoint = (store.applied().0, store.term().0);
        if !replay::follows(&entries, &store)? {
            // The store is a snapshot that was installed before a crash, and the log is older. Its next write records the
            // restart.
            log.restart(checkpoint.0);
        }
        let (entries, last) = (log.entries(), log.last_index());
        if options.force_new_cluster {
            hard_state.commit = hard_state.commit.max(last);
        }
        let mut window = Window::new(checkpoint);
        let limits = (hard_state.commit, options.window_entries);
        let bytes = replay_log(&entries, limits, &mut window, &mut store, &mut observer)?;
        let log_size = LogSize { entries: last.saturating_sub(checkpoint.0), bytes };
        let mut changes = ClusterChanges::default();
        changes.append(&window.after(store.applied().0));
        let (removal, conf_state) = Removal::at_start(options.member, &store);
        let (writes, committed) = (LogWrites::new(&hard_state), Index(hard_state.commit));
        window.set_initial_state(hard_state, conf_state);
        let config = options.raft_config(store.applied().0);
        let node = Node(RawNode::new(&config, window, &logging::logger())?);
        let queue = ApplyQueue::new((node.raft.raft_log.last_term(), last));
        let mut driver = Self {
            node,
            log,
            writes,
            disks: Disks::default(),
            state: AppliedState::new(store, observer),
            queue,
            since_checkpoint: LogSinceCheckpoint::new(checkpoint.0 + 1, log_size),
            retention: Retention::new(options.window_entries),
            pending: Pending::new(options.member, options.start_id),
            reads: ReadIndex::new(options.member, options.start_id, committed),
            changes,
            removal,
            election_timeout: ElectionTimeout::new(options),
            last_leader: 0,
            clock: Clock::new(options),
        };
        driver.election_timeout.apply(&mut driver.node.raft, false);
        Ok(driver)
    }

    fn confirm_read(&mut self, state: &raft::ReadState) -> Result<(), Fatal> {
        if self.reads.is_of_other_cluster(&state.request_ctx, Index(state.index)) {
            let (leader, committed) = (self.leader().unwrap_or_default(), self.committed().0);
            return Err(Fatal::Diverged { leader, index: state.index + 1, committed });
        }
        self.reads.confirm(&state.request_ctx, Index(state.index));
        Ok(())
    }

    /// Handles one `Ready` of raft-rs and applies committed entries. Returns `None` if there was nothing to do. `waiting` is
    /// for the write that it may return.
    pub fn advance(&mut self, waiting: Waiting) -> Result<Option<Output<P, R>>, Fatal> {
        let has_ready = !self.removal.has_stopped() && self.node.has_ready();
        if !has_ready && !self.can_apply() && !self.removal.may_leave(&self.node) {
            return Ok(None);
        }
        let mut output = Output::default();
        if has_ready {
            self.handle_ready(waiting, &mut output)?;
        }
        self.apply(&mut output)?;
        if self.removal.may_leave(&self.node) {
            self.leave(&mut output);
        }
        self.retry_reads_of_former_leader(&mut output);
        self.reads.release(self.state.store().applied(), &mut output.released_reads);
        self.retention.shrink_window(&mut self.node, &self.state);
        assert!(
            self.applied() <= self.committed(),
            "invariant: only committed entries are applied"
        );
        Ok(Some(output))
    }

    /// Handles one `Ready`: sends or holds its messages, begins its log write, and queues its committed entries.
    fn handle_ready(&mut self, waiting: Waiting, output: &mut Output<P, R>) -> Result<(), Fatal> {
        self.node.drop_former_snapshots();
        let mut ready = self.node.ready();
        let messages = ready.take_messages();
        let (snapshot, applied) = (ready.snapshot().get_metadata().index, self.applied());
        assert!(
            snapshot == 0 || snapshot == applied.0,
            "invariant: raft-rs has installed snapshot {snapshot}, but the store is at {applied}"
        );
        let entries = ready.take_entries();
        assert!(
            entries.first().is_none_or(|first| first.index > applied.0),
            "invariant: entries up to {applied} are applied, and never replaced"
        );
        self.node.mut_store().append(&entries);
        self.changes.append(&entries);
        let has_vote = ready.hs().is_some_and(|state| self.writes.set_hard_state(state));
        let committed = self.committed().0;
        let must_write = ready.must_sync()
            || self.writes.has_unwritten_hard_state() && self.changes.needs_commit_write(committed);
        output.write = self.append(waiting, &entries, must_write)?;
        debug_assert!(
            entries.last().is_none_or(|last| last.index == self.log.last_index()),
            "invariant: the log ends with the last entry of raft-rs"
        );
        let newest = self.writes.newest();
        self.changes.record_commit_write(committed, newest);
        let barriers = Barriers {
            vote: if has_vote { Some(newest) } else { self.writes.vote_in_flight() },
            change: self.changes.first_undurable(self.writes.durable()),
        };
        let (held, messages): (Vec<_>, Vec<_>) =
            messages.into_iter().partition(|message| barriers.of(message).is_some());
        self.retention.sort_messages(messages, &self.state, output);
        self.queue.extend(ready.take_committed_entries());
        ready.take_read_states().iter().try_for_each(|state| self.confirm_read(state))?;
        let (number, persisted) = (ready.number(), ready.take_persisted_messages());
        self.node.advance_append_async(ready);
        if self.writes.is_empty() && output.write.is_none() {
            assert!(held.is_empty(), "invariant: held messages wait for a write in flight");
            self.node.on_persist_ready(number);
            self.retention.sort_messages(persisted, &self.state, output);
            return Ok(());
        }
        let (free, persisted) =
            persisted.into_iter().partition(|message| barriers.lets_pass(message));
        self.retention.sort_messages(free, &self.state, output);
        self.writes.push_ready(number, has_vote, persisted);
        for message in held {
            self.writes.hold(barriers.of(&message).unwrap_or(newest), message);
        }
        Ok(())
    }

    /// Begins a write if there are entries, or if the hard state must be written now.
    fn append(
        &mut self,
        waiting: Waiting,
        entries: &[Entry],
        must_write: bool,
    ) -> Result<Option<Write>, Fatal> {
        if entries.is_empty() && !must_write {
            return Ok(None);
        }
        let hard_state = self.writes.take_hard_state().map(|it| entry::encode_hard_state(&it));
        let heads: Vec<Vec<u8>> = entries.iter().map(entry::encode_head).collect();
        let records: Vec<urd_wal::Entry<'_>> = entries
            .iter()
            .zip(&heads)
            .map(|(entry, head)| urd_wal::Entry {
                index: entry.index,
                payload: [head, &entry.data],
            })
            .collect();
        let hard_state = hard_state.as_ref().map(|bytes| &bytes[..]);
        let write = self.log.append_waiting(waiting, hard_state, &records)?;
        self.writes.begin(write.number, self.clock.now);
        let bytes = entries.iter().map(|entry| entry.data.len()).sum();
        self.since_checkpoint.size.add(entries.len() as u64, bytes);
        Ok(Some(Write { bytes, done: Box::pin(write.done) }))
    }

    /// A write has completed. Returns the messages that waited for it. Call [`Driver::advance`] next.
    pub fn write_completed(&mut self, completed: Completed) -> Vec<Message> {
        let durable = self.log.completed(completed);
        let (ready, messages) = self.writes.complete(durable);
        if let Some(ready) = ready.filter(|_| !self.removal.has_stopped()) {
            self.node.on_persist_ready(ready);
            // Report the applied index now: after a snapshot is installed, no further `Ready` may come, and raft-rs is not ticked
            // until it knows that index.
            self.node.report_applied(self.applied());
        }
        messages
    }

    /// Number of `Ready`s and sync markers that are not durable.
    pub fn writes_in_flight(&self) -> usize {
        self.writes.len()
    }

    /// Index, term and batch of the log's entries that are not applied, committed or not.
    pub fn unapplied(&self) -> Vec<(Index, Term, Bytes)> {
        let entries = self.node.store().after(self.applied().0).into_iter();
        entries.map(|entry| (Index(entry.index), Term(entry.term), entry.data)).collect()
    }

    /// After a change of the leader, read index requests to the former one get no response. Proposals continue: the new
    /// leader has their entries, or replaces them.
    fn retry_reads_of_former_leader(&mut self, output: &mut Output<P, R>) {
        let leader = self.node.raft.leader_id;
        let former = std::mem::replace(&mut self.last_leader, leader);
        if former != leader && former != 0 {
            output.failed_reads.extend(self.reads.take_unconfirmed());
            self.retention.clear();
        }
    }

    /// Publishes the applied changes for readers, and returns the newest view.
    pub fn publish(&mut self) -> View {
        if self.state.publish() && !self.is_alone() {
            let (applied, term) = (self.published().applied(), self.published().term());
            let conf_state = conf_state::of_members(self.members());
            self.node.mut_store().set_snapshot(applied.0, term.0, conf_state);
        }
        self.published().clone()
    }

    /// The newest published view.
    pub fn published(&self) -> &View {
        self.state.published()
    }

    /// Index of the last applied entry.
    pub fn applied(&self) -> Index {
        self.state.store().applied()
    }

    /// Index of the last entry known to be committed.
    pub fn committed(&self) -> Index {
        Index(self.node.raft.raft_log.committed)
    }

    /// Index of the last entry.
    pub fn last_index(&self) -> Index {
        Index(self.node.raft.raft_log.last_index())
    }

    /// Number of this member's proposals without an outcome.
    pub(crate) fn pending_proposals(&self) -> usize {
        self.pending.len()
    }

    /// The log, for the preparation of its segments.
    pub fn log(&mut self) -> &mut Log<D> {
        &mut self.log
    }

    /// Closes the log with the newest commit index, so that tools know which entries are committed. No write may be in flight.
    pub async fn close(mut self) -> Result<(), CloseError> {
        // All entries of a sole member count as committed.
        let state = self.writes.take_hard_state().filter(|_| !self.is_alone());
        let state = state.map(|it| entry::encode_hard_state(&it));
        // On a full disk the log keeps the former commit index, as after a crash.
        if let Some(Ok(write)) = state.map(|state| self.log.append(Some(&state), &[])) {
            let completed = write.done.await?;
            self.log.completed(completed);
        }
        self.log.close().await
    }
}

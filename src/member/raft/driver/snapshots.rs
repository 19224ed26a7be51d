//! Snapshots to and from other members, and the entries that their receivers need afterwards.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, ProgressTracker, SnapshotStatus, StateRole};
use urd_base::ids::{Index, MemberId};
use urd_base::limits;
use urd_store::Store;
use urd_wal::disk::Disk;

use super::super::fatal::Fatal;
use super::checkpoints::LogSize;
use super::node::Node;
use super::state::AppliedState;
use super::{Driver, Output};

/// Bytes of applied entries kept in memory by the only member of a cluster.
const WINDOW_BYTES_MAX_ALONE: usize = 1 << 20;
/// Applied entries kept in memory by the only member of a cluster.
const WINDOW_ENTRIES_MAX_ALONE: usize = 64;

/// Decides how many applied entries stay in memory.
pub(super) struct Retention {
    /// Number of applied entries to keep while no follower catches up after a snapshot.
    entries: usize,
    /// Followers that got a snapshot, each with the last entry that it does not need any more.
    catching_up: BTreeMap<MemberId, Index>,
}

impl Retention {
    pub(super) fn new(entries: usize) -> Self {
        Self { entries, catching_up: BTreeMap::new() }
    }

    /// Removes followers that have all entries up to `published`. They need the window no more than others.
    fn update(&mut self, prs: &ProgressTracker, published: Index) {
        self.catching_up.retain(|member, index| {
            let Some(progress) = prs.get(member.0) else { return false };
            *index = Index(index.0.max(progress.matched));
            // A follower in the state `Snapshot` stays until it has acknowledged the snapshot itself.
            progress.state == ProgressState::Snapshot || progress.matched < published.0
        });
    }

    /// Keeps the entries after a snapshot for its receiver.
    pub(super) fn keep_after(&mut self, member: MemberId, snapshot: Index) {
        self.catching_up.insert(member, snapshot);
    }

    pub(super) fn clear(&mut self) {
        self.catching_up.clear();
    }

    /// Adds messages to the output. The announcement of a snapshot goes with the snapshot.
    pub(super) fn sort_messages<P, R>(
        &mut self,
        messages: Vec<Message>,
        state: &AppliedState,
        output: &mut Output<P, R>,
    ) {
        for message in messages {
            if message.get_msg_type() != MessageType::MsgSnapshot {
                output.messages.push(message);
                continue;
            }
            let (index, view) = (message.get_snapshot().get_metadata().index, state.published());
            assert_eq!(
                index,
                view.applied().0,
                "invariant: raft-rs orders the newest published view"
            );
            let view = view.clone();
            self.keep_after(MemberId(message.to), Index(index));
            output.snapshots.push((message, view));
        }
    }

    /// Removes applied entries from memory that no member needs.
    pub(super) fn shrink_window(&mut self, node: &mut Node, state: &AppliedState) {
        let applied = state.published().applied().min(state.store().applied());
        let (entries, bytes) = match node.is_alone() {
            true => (WINDOW_ENTRIES_MAX_ALONE, WINDOW_BYTES_MAX_ALONE),
            false => (self.entries, limits::WINDOW_BYTES_MAX),
        };
        self.update(node.raft.prs(), state.published().applied());
        let not_needed = self.catching_up.values().copied().fold(applied, Index::min);
        let window = node.mut_store();
        window.shrink(not_needed.0, entries, bytes);
        if window.bytes() > limits::CATCH_UP_BYTES_MAX {
            // The followers are too slow, and will need another snapshot.
            self.clear();
        }
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// The transfer of the snapshot at `index` to `member` has ended.
    pub fn report_snapshot(&mut self, member: MemberId, index: Index, is_installed: bool) {
        // Ignore a delayed report: the member may have acknowledged the snapshot already, and may be getting the next one.
        let progress = self.node.raft.prs().get(member.0);
        let is_awaited = progress.is_some_and(|progress| {
            progress.state == ProgressState::Snapshot && progress.pending_snapshot == index.0
        });
        if self.removal.has_stopped() || !is_awaited {
            return;
        }
        let status = if is_installed { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.node.report_snapshot(member.0, status);
        if !is_installed {
            self.retention.catching_up.remove(&member);
        }
    }

    /// Bytes of the entries in memory. They exceed the usual limit while a follower catches up after a snapshot.
    pub fn window_bytes(&self) -> usize {
        self.node.store().bytes()
    }

    /// Removes all applied entries from memory, so that a test need not fill the window.
    #[cfg(test)]
    pub(in crate::raft) fn remove_applied_entries(&mut self) {
        let applied = self.applied().0;
        self.node.mut_store().shrink(applied, 0, 0);
    }

    /// Whether raft-rs will accept the snapshot that `message` announces. No other message may be passed to the driver
    /// between this call and [`Driver::install_snapshot`].
    pub fn wants_snapshot(&self, message: &Message) -> bool {
        let raft = &self.node.raft;
        let metadata = message.get_snapshot().get_metadata();
        let conf = metadata.get_conf_state();
        // A snapshot with `reject` set was meant for a repair.
        !message.reject
            && message.term >= raft.term
            && (raft.state != StateRole::Leader || message.term > raft.term)
            && metadata.index > raft.raft_log.committed
            && !raft.raft_log.match_term(metadata.index, metadata.term)
            && conf.voters.iter().chain(&conf.learners).any(|member| *member == raft.id)
    }

    /// Replaces the store by the snapshot that `message` has announced, which is durable in the checkpoint file. No write,
    /// checkpoint or entry may be in progress.
    pub fn install_snapshot(&mut self, message: Message, store: Store) -> Result<(), Fatal> {
        assert!(self.writes.is_empty(), "invariant: no write to the log is in flight");
        assert!(!self.is_applying(), "invariant: no entry is applied in part");
        let (applied, term) = (store.applied().0, store.term().0);
        assert!(applied > self.applied().0, "invariant: a snapshot is ahead of the store");
        debug_assert!(!self.engine().has_jobs(), "invariant: no job uses the replaced files");
        // Step the message before the window restarts. Otherwise raft-rs would find that it has the snapshot's entries.
        self.node.step(message)?;
        assert!(self.node.snap().is_some(), "invariant: raft-rs accepts snapshot {applied}");
        self.node.mut_store().restart((applied, term));
        self.log.restart(applied);
        self.state.replace(store);
        self.queue.clear();
        self.pending.unbind_all();
        self.changes.clear();
        self.since_checkpoint.size = LogSize::default();
        Ok(())
    }
}

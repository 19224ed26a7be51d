//! Snapshots to and from other members, and the entries that their receivers need afterwards.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, ProgressTracker, SnapshotStatus, StateRole};
use urd_base::ids::{Index, MemberId};
use urd_base::limits;
use urd_store::{Store, View};
use urd_wal::disk::Disk;

use super::super::conf_state;
use super::super::fatal::Fatal;
use super::checkpoints::LogSize;
use super::node::RaftNode;
use super::state::AppliedState;
use super::{Driver, DriverOutput};

/// Bytes of applied entries kept in memory by the only member of a cluster.
const WINDOW_BYTES_MAX_ALONE: usize = 1 << 20;
/// Applied entries kept in memory by the only member of a cluster.
const WINDOW_ENTRIES_MAX_ALONE: usize = 64;
/// Entries that all members have may use 1/16 of the window's limits. They are needed only if a
/// member has lost entries.
const REPLICATED_DIVISOR: usize = 16;

/// Decides how many applied entries stay in memory.
pub(super) struct Retention {
    /// Number of applied entries to keep while no follower catches up after a snapshot.
    window_entries_max: usize,
    /// Followers that catch up after a snapshot, each with the log index after which entries must
    /// stay in memory for it.
    catching_up: BTreeMap<MemberId, Index>,
    /// All members have the log up to this index, as far as the leader knows. The leader sends it
    /// in a heartbeat's `index`, which raft does not use. A value that is too high can only cause a
    /// snapshot.
    replicated_to_all: Index,
}

impl Retention {
    pub(super) fn new(window_entries_max: usize) -> Self {
        Self { window_entries_max, catching_up: BTreeMap::new(), replicated_to_all: Index(0) }
    }

    pub(super) fn record_heartbeat(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat {
            self.replicated_to_all = Index(message.index);
        }
    }

    fn forget_caught_up(&mut self, tracker: &ProgressTracker, applied: Index) {
        self.catching_up.retain(|member, keep_after| {
            let Some(progress) = tracker.get(member.0) else { return false };
            *keep_after = Index(keep_after.0.max(progress.matched));
            // Entries stay in memory for a follower until it has acknowledged its snapshot and
            // caught up.
            progress.state == ProgressState::Snapshot || progress.matched < applied.0
        });
    }

    /// Keeps the entries after the index `snapshot` in memory, until the snapshot's receiver has
    /// caught up.
    pub(super) fn keep_entries_after(&mut self, member: MemberId, snapshot: Index) {
        self.catching_up.insert(member, snapshot);
    }

    /// These followers may then need another snapshot.
    pub(super) fn forget_snapshot_receivers(&mut self) {
        self.catching_up.clear();
    }

    /// Adds outgoing `messages` to `output`, pairing each `MsgSnapshot` with the view to send.
    pub(super) fn route_messages<P, R>(
        &mut self,
        messages: Vec<Message>,
        state: &AppliedState,
        output: &mut DriverOutput<P, R>,
    ) {
        for mut message in messages {
            if message.get_msg_type() == MessageType::MsgHeartbeat {
                message.index = self.replicated_to_all.0;
            }
            if message.get_msg_type() != MessageType::MsgSnapshot {
                output.messages.push(message);
                continue;
            }
            let index = message.get_snapshot().get_metadata().index;
            let view = state.published().clone();
            assert_eq!(
                index,
                view.applied().0,
                "invariant: a `MsgSnapshot` has the index of the view that is sent with it"
            );
            self.keep_entries_after(MemberId(message.to), Index(index));
            output.snapshots.push((message, view));
        }
    }

    /// Drops old applied entries from memory, except for those that followers need to catch up
    /// after a snapshot.
    pub(super) fn drop_old_entries(&mut self, node: &mut RaftNode, state: &AppliedState) {
        let applied = state.published().applied().min(state.store().applied());
        // Entries that were applied ahead of the disk stay: raft-rs reads them until they are
        // durable.
        let applied = applied.min(Index(node.raw.raft.raft_log.applied));
        let (entries_max, bytes_max) = if node.is_alone() {
            (WINDOW_ENTRIES_MAX_ALONE, WINDOW_BYTES_MAX_ALONE)
        } else {
            (self.window_entries_max, limits::WINDOW_BYTES_MAX)
        };
        self.forget_caught_up(node.raw.raft.prs(), state.published().applied());
        let last_droppable = self.catching_up.values().copied().fold(applied, Index::min);
        if node.leads() {
            let matched = node.raw.raft.prs().iter().map(|(_, progress)| progress.matched);
            self.replicated_to_all = Index(matched.min().unwrap_or(0));
        }
        let window = node.raw.mut_store();
        window.shrink(
            last_droppable.min(self.replicated_to_all),
            self.window_entries_max / REPLICATED_DIVISOR,
            limits::WINDOW_BYTES_MAX / REPLICATED_DIVISOR,
        );
        // Entries that a follower may lack get the full limits.
        window.shrink(last_droppable, entries_max, bytes_max);
        if window.bytes() > limits::CATCH_UP_BYTES_MAX {
            // Stop keeping entries for followers that catch up too slowly. They will need another
            // snapshot.
            self.forget_snapshot_receivers();
        }
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Reports to raft-rs that the transfer of the snapshot at `index` to `member` has ended.
    pub fn report_snapshot(&mut self, member: MemberId, index: Index, is_installed: bool) {
        // Ignore the result of a transfer that raft-rs no longer waits for: the follower may be
        // getting a newer snapshot by now.
        let progress = self.node.raw.raft.prs().get(member.0);
        let is_awaited = progress.is_some_and(|progress| {
            progress.state == ProgressState::Snapshot && progress.pending_snapshot == index.0
        });
        if self.node.has_stopped() || !is_awaited {
            return;
        }
        let status = if is_installed { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.node.raw.report_snapshot(member.0, status);
        if !is_installed {
            self.retention.catching_up.remove(&member);
        }
    }

    /// Returns a `MsgSnapshot` and the published view, for the [repair](crate::repair) of member
    /// `to`. In raft only leaders send snapshots, so the message's `reject` flag marks this one as
    /// no claim to leadership.
    pub(crate) fn snapshot_for_repair(&mut self, to: MemberId) -> (Message, View) {
        let view = self.published().clone();
        let raft = &mut self.node.raw.raft;
        let mut message = Message {
            msg_type: MessageType::MsgSnapshot,
            from: raft.id,
            to: to.0,
            term: raft.term,
            reject: true,
            ..Message::default()
        };
        message.mut_snapshot().set_metadata(conf_state::snapshot_metadata(&view));
        // A leader treats it like its own snapshots: it pauses appends to the member, and keeps the
        // later entries in memory.
        if raft.state == StateRole::Leader
            && to.0 != raft.id
            && let Some(progress) = raft.mut_prs().get_mut(to.0)
        {
            progress.become_snapshot(view.applied().0);
            self.retention.keep_entries_after(to, view.applied());
        }
        (message, view)
    }

    /// Removes all applied entries from memory, so that a test need not fill the window.
    #[cfg(test)]
    pub(in crate::raft) fn remove_applied_entries(&mut self) {
        let applied = self.applied();
        self.node.raw.mut_store().remove_up_to(applied);
    }

    /// Switches to `store`, opened from the durable snapshot that `message` has announced, and
    /// restarts the log after it. No log write or engine job may be in progress, and no entry may
    /// be partly applied.
    pub fn install_snapshot(&mut self, message: Message, store: Store) -> Result<(), Fatal> {
        assert!(self.writer.is_idle(), "invariant: no write to the log is in flight");
        assert!(!self.store().is_applying(), "invariant: no entry is applied in part");
        let applied = store.applied();
        assert!(applied > self.applied(), "invariant: a snapshot is ahead of the store");
        debug_assert!(
            !self.store().engine().has_jobs(),
            "invariant: no job uses the replaced files"
        );
        // Pass `MsgSnapshot` to raft-rs before resetting the in-memory log: raft-rs skips a
        // snapshot whose index is in its log.
        self.node.raw.step(message)?;
        assert!(self.node.raw.snap().is_some(), "invariant: raft-rs accepts snapshot {applied}");
        self.node.raw.mut_store().restart(applied, store.term());
        self.writer.log.restart(applied.0);
        *self.state.store_mut() = store;
        self.apply_queue.clear();
        // The snapshot may contain the entries of waiting proposals.
        self.pending_proposals.forbid_repeating_all();
        self.cluster_changes.clear();
        self.since_checkpoint.size = LogSize::default();
        Ok(())
    }
}

//! Snapshots to and from other members.

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, SnapshotStatus, StateRole};
use urd_base::ids::{Index, MemberId};
use urd_store::{Store, View};
use urd_wal::disk::Disk;

use super::super::conf_state;
use super::super::fatal::Fatal;
use super::Driver;
use super::checkpoints::LogSize;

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
        // later entries.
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

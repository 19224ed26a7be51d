//! Entries and snapshots for a member under [repair](crate::repair).

use bytes::Bytes;
use raft::StateRole;
use raft::eraftpb::{Entry, Message, MessageType};
use urd_base::ids::{Index, MemberId};
use urd_store::View;
use urd_wal::disk::Disk;

use super::super::conf_state;
use super::Driver;

impl<D: Disk, P, R> Driver<D, P, R> {
    /// The encoded entry at `index`, from the log on disk. `None` if it is missing, damaged or not durable.
    pub(crate) fn read_entry(&self, index: u64) -> Option<Bytes> {
        Some(self.log.read(index, index.checked_add(1)?, 1).ok()?.pop()?.1.into())
    }

    /// Proposes an empty entry, and returns its index. `None` unless this member leads and can append now.
    pub(crate) fn append_empty_entry(&mut self) -> Option<Index> {
        let may = self.leads() && self.can_propose() && self.has_room(1, 0);
        (may && self.node.step_proposal(Entry::default()).is_ok()).then(|| self.last_index())
    }

    /// The published view as a snapshot for a repair. `reject` in its message keeps raft from taking the sender for a leader.
    pub(crate) fn announce_repair(&mut self, to: MemberId) -> (Message, View) {
        let (view, raft) = (self.published().clone(), &mut self.node.raft);
        let (from, term) = (raft.id, raft.term);
        let mut message = Message { from, to: to.0, term, reject: true, ..Message::default() };
        message.set_msg_type(MessageType::MsgSnapshot);
        let metadata = message.mut_snapshot().mut_metadata();
        (metadata.index, metadata.term) = (view.applied().0, view.term().0);
        metadata.set_conf_state(conf_state::of_members(view.members()));
        if raft.state == StateRole::Leader
            && to.0 != from
            && let Some(progress) = raft.mut_prs().get_mut(to.0)
        {
            progress.become_snapshot(view.applied().0);
            self.retention.keep_after(to, view.applied());
        }
        (message, view)
    }
}

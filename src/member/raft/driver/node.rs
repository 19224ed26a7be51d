//! raft-rs' node, with the queries and steps that need nothing else of the driver.

use std::ops::{Deref, DerefMut};

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Progress, RawNode, StateRole};
use urd_base::ids::{Index, MemberId};

use crate::raft::fatal::Fatal;
use crate::raft::window::Window;

/// A [`RawNode`] that reads its entries from the [`Window`].
pub(super) struct Node(pub(super) RawNode<Window>);

impl Deref for Node {
    type Target = RawNode<Window>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Node {
    /// Whether this member is the only one.
    pub(super) fn is_alone(&self) -> bool {
        let (own, prs) = (self.raft.id, self.raft.prs());
        prs.get(own).is_some() && prs.iter().all(|(id, _)| *id == own)
    }

    pub(super) fn is_transferring(&self) -> bool {
        self.raft.lead_transferee.is_some()
    }

    /// False on a leader that has not committed an entry of its term.
    pub(super) fn is_ready_to_serve(&self) -> bool {
        self.raft.state != StateRole::Leader || self.raft.commit_to_current_term()
    }

    /// The other voter with the longest log, of those that `may` lead. Prefers one that responded lately.
    pub(super) fn longest_log(&self, may: impl Fn(u64, &Progress) -> bool) -> Option<MemberId> {
        let others = self.other_voters().filter(|(id, progress)| may(*id, progress));
        others
            .max_by_key(|(id, progress)| (progress.matched, progress.recent_active, *id))
            .map(|(id, _)| MemberId(id))
    }

    pub(super) fn other_voters(&self) -> impl Iterator<Item = (u64, &Progress)> {
        let (own, prs) = (self.raft.id, self.raft.prs());
        let others = prs.iter().map(|(id, progress)| (*id, progress));
        others.filter(move |(id, _)| *id != own && prs.conf().voters().contains(*id))
    }

    /// Checks whether the leader's log contradicts what is committed or acknowledged here.
    pub(super) fn check_history(&self, message: &Message) -> Result<(), Fatal> {
        if message.term < self.raft.term {
            return Ok(());
        }
        let (log, leader) = (&self.raft.raft_log, MemberId(message.from));
        let (committed, last) = (log.committed, log.last_index());
        match message.get_msg_type() {
            MessageType::MsgHeartbeat if message.commit > last.max(committed) => {
                Err(Fatal::Lost { leader, known: message.commit, last })
            }
            MessageType::MsgAppend
                if log.match_term(message.index, message.log_term)
                    && message.entries.first().is_some_and(|first| first.index <= committed) =>
            {
                let conflict = log.find_conflict(&message.entries);
                if conflict == 0 || conflict > committed {
                    return Ok(());
                }
                Err(Fatal::Diverged { leader, index: conflict, committed })
            }
            MessageType::MsgSnapshot => {
                // The terms of earlier entries may be unknown here. raft-rs ignores such snapshots.
                let metadata = message.get_snapshot().get_metadata();
                let index = metadata.index;
                if index != committed || log.match_term(index, metadata.term) {
                    return Ok(());
                }
                Err(Fatal::Diverged { leader, index, committed })
            }
            _ => Ok(()),
        }
    }

    /// Whether this member is the only voter, and not all of its entries are durable.
    pub(super) fn would_win_undurable(&self) -> bool {
        let raft = &self.raft;
        let is_sole_voter = raft.prs().conf().voters().ids().iter().all(|id| id == raft.id);
        is_sole_voter && self.has_undurable_entries()
    }

    pub(super) fn has_undurable_entries(&self) -> bool {
        self.raft.raft_log.persisted < self.raft.raft_log.last_index()
    }

    /// Proposes `entry`. `RawNode::propose` would copy its data.
    pub(super) fn step_proposal(&mut self, entry: Entry) -> raft::Result<()> {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.raft.id;
        // Binds the proposal to this term. raft-rs forwards `log_term` unchanged, and reads it only in other messages.
        message.log_term = self.raft.term;
        message.set_entries(vec![entry].into());
        self.raft.step(message)
    }

    /// Removes unsent snapshots of a former leadership. raft-rs keeps their announcements, but the view may have changed.
    pub(super) fn drop_former_snapshots(&mut self) {
        let raft = &mut self.raft;
        let (leads, term) = (raft.state == StateRole::Leader, raft.term);
        raft.msgs.retain(|message| {
            message.get_msg_type() != MessageType::MsgSnapshot || leads && message.term == term
        });
    }

    /// Reports the applied index to raft-rs, which accepts only what it knows to be committed and durable here. It learns
    /// that late after the installation of a snapshot.
    pub(super) fn report_applied(&mut self, applied: Index) {
        let log = &self.raft.raft_log;
        let applied = applied.0.min(log.committed).min(log.persisted);
        if applied > log.applied {
            self.advance_apply_to(applied);
        }
    }
}

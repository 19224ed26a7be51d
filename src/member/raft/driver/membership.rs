//! The driver's part in membership changes; see "Membership" in [`crate::raft`].

use std::mem;

use raft::eraftpb::{ConfState, Message};
use raft::{Progress, StateRole};
use urd_base::ids::{Index, MemberId, Term};
use urd_store::Store;
use urd_store::members::{Member, Members};
use urd_wal::disk::Disk;

use super::super::conf_state;
use super::super::fatal::Fatal;
use super::node::Node;
use super::{Driver, Output};

/// Progress of this member's own removal from the cluster.
pub(super) struct Removal {
    stage: Stage,
    /// Highest commit index that another voter has reported.
    reported_commit: Index,
    /// The term in which this member last transferred leadership before its removal.
    transferred_in: Term,
}

#[derive(Clone, Copy)]
enum Stage {
    Member,
    /// The removal is applied. The entry at `index`, or one before it, contains it.
    Removed {
        index: Index,
    },
    /// This member has left the group: raft-rs is not used any more.
    Stopped,
}

impl Removal {
    /// The state of the removal at a start, and raft's configuration. A removed member stays in its own configuration.
    pub(super) fn at_start(own: MemberId, store: &Store) -> (Self, ConfState) {
        let mut conf = conf_state::of_members(store.members());
        let mut stage = Stage::Member;
        if store.is_removed(own) {
            conf.voters.push(own.0);
            stage = Stage::Removed { index: store.applied() };
        }
        (Self { stage, reported_commit: Index(0), transferred_in: Term(0) }, conf)
    }

    /// Records the commit index that another voter has reported.
    pub(super) fn record_commit(&mut self, commit: u64) {
        self.reported_commit = self.reported_commit.max(Index(commit));
    }

    pub(super) fn reset(&mut self) {
        self.stage = Stage::Member;
    }

    pub(super) fn is_member(&self) -> bool {
        matches!(self.stage, Stage::Member)
    }

    pub(super) fn has_stopped(&self) -> bool {
        matches!(self.stage, Stage::Stopped)
    }

    /// Whether this member was removed and enough others know: a majority of the other voters if it leads, otherwise one of
    /// them, which informs the rest. Before that, they may need its vote.
    pub(super) fn may_leave(&self, node: &Node) -> bool {
        let Stage::Removed { index } = self.stage else { return false };
        if node.raft.state != StateRole::Leader {
            return self.reported_commit >= index;
        }
        let knows = |it: &(u64, &Progress)| it.1.committed_index >= index.0;
        node.other_voters().filter(knows).count() > node.other_voters().count() / 2
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// The applied table of members.
    pub fn members(&self) -> &Members {
        self.state.store().members()
    }

    /// Makes `own`, this member, the only one at a start. Its peer URLs stay those of the table. See
    /// [`Store::force_new_cluster`].
    pub fn force_new_cluster(&mut self, own: &Member) -> Result<(), Fatal> {
        let known = self.members().get(MemberId(own.id)).unwrap_or(own);
        let own = Member { peer_ur_ls: known.peer_ur_ls.clone(), ..own.clone() };
        self.state.force_new_cluster(&own);
        let mut conf = self.node.raft.prs().conf().to_conf_state();
        while let Some(change) = conf_state::next_change(self.members(), &conf) {
            conf = self.node.apply_conf_change(&change)?;
        }
        self.removal.reset();
        Ok(())
    }

    /// Whether this member was removed, but stays in the group until others know.
    pub(crate) fn is_leaving(&self) -> bool {
        matches!(self.removal.stage, Stage::Removed { .. })
    }

    /// Transfers leadership before the removal of this leader is proposed. False if it should propose the removal itself.
    pub(super) fn transfers_before_own_removal(&mut self) -> bool {
        let others = self.node.other_voters().count();
        // One attempt in each term, as maybe no other member can lead. In a group of two, the other member must lead: only
        // this member could inform it of the removal, and would be gone.
        if others == 0 || others > 1 && self.removal.transferred_in == self.term() {
            return false;
        }
        if let Some(successor) = self.successor(|_| None) {
            self.removal.transferred_in = self.term();
            self.transfer_leader(successor);
        }
        true
    }

    /// Adapts raft's configuration after a change of the table of members was applied. If this member was removed, raft-rs
    /// keeps the former configuration: it cannot lead a group without itself.
    pub(super) fn update_configuration(&mut self, output: &mut Output<P, R>) -> Result<(), Fatal> {
        if !self.removal.is_member() {
            return Ok(());
        }
        if self.members().get(MemberId(self.node.raft.id)).is_none() {
            self.removal.stage = Stage::Removed { index: self.applied() };
            output.unknown_outcomes.extend(self.pending.fail_all());
            output.failed_reads.extend(self.reads.take_unconfirmed());
            return Ok(());
        }
        let conf = self.node.raft.prs().conf().to_conf_state();
        if let Some(change) = conf_state::next_change(self.members(), &conf) {
            self.node.apply_conf_change(&change)?;
        }
        Ok(())
    }

    /// Makes a removed member leave before others know, on request or because one of them rejects it. Returns messages to
    /// send.
    pub(crate) fn leave_now(&mut self) -> Vec<Message> {
        let mut output = Output::default();
        if self.is_leaving() {
            self.leave(&mut output);
        }
        output.messages
    }

    /// Stops using raft-rs. A leader asks another voter to campaign at once.
    pub(super) fn leave(&mut self, output: &mut Output<P, R>) {
        self.removal.stage = Stage::Stopped;
        if self.node.raft.state == StateRole::Leader
            && let Some(successor) = self.node.longest_log(|_, _| true)
        {
            self.node.raft.send_timeout_now(successor.0);
            let messages = mem::take(&mut self.node.raft.msgs);
            self.retention.sort_messages(messages, &self.state, output);
        }
    }
}

//! raft-rs' node, with the queries and steps that need nothing else of the driver.

use std::cmp::Ordering;

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Progress, RawNode, StateRole};
use urd_base::ids::{Index, MemberId, Term};
use urd_store::members::Members;

use crate::raft::conf_state;
use crate::raft::window::EntryWindow;

/// This member's raft-rs node, with its role, term and entries. Only `Driver` changes it.
pub struct RaftNode {
    pub(super) raw: RawNode<EntryWindow>,
    pub(super) stage: MembershipStage,
    /// The leader at the last [`Driver::advance`](super::Driver::advance).
    pub(super) last_leader: Option<MemberId>,
    /// The latest term that was known to have a committed entry at that time.
    pub(super) last_commit_term: Term,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MembershipStage {
    Member,
    /// This member has applied its own removal, in the entry at this index or an earlier one.
    Removed(Index),
    /// This member has left the group: raft-rs is not used any more.
    Stopped,
}

/// Another member's log, as the leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerProgress {
    /// Last entry known to be the same in the follower's log and the leader's.
    pub matched: Index,
    /// Whether the follower responded within an election timeout.
    pub is_active: bool,
    pub is_voter: bool,
}

impl RaftNode {
    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    pub fn leader(&self) -> Option<MemberId> {
        match self.raw.raft.leader_id {
            raft::INVALID_ID => None,
            id => Some(MemberId(id)),
        }
    }

    pub fn committed(&self) -> Index {
        Index(self.raw.raft.raft_log.committed)
    }

    #[inline]
    pub fn last_index(&self) -> Index {
        Index(self.raw.raft.raft_log.last_index())
    }

    /// Whether this member can serve clients as the leader: it was not removed, and has committed
    /// an entry of its term.
    #[inline]
    pub fn leads(&self) -> bool {
        self.stage == MembershipStage::Member
            && self.raw.raft.state == StateRole::Leader
            && (self.last_commit_term == self.term() || self.has_own_commit_if_leader())
    }

    /// Whether a read index can be requested. Without a leader, or before the leader's first commit
    /// of its term, raft-rs would drop the request silently.
    pub fn can_read(&self) -> bool {
        self.stage == MembershipStage::Member
            && self.leader().is_some()
            && self.has_own_commit_if_leader()
    }

    /// Whether there is a leader that accepts proposals.
    #[inline]
    pub fn can_propose(&self) -> bool {
        self.can_read() && !self.is_transferring()
    }

    /// Whether a membership change is in the log, but not applied. Another one must wait.
    pub(crate) fn has_pending_change(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// Whether this member has applied its own removal, but still runs raft until other members
    /// know of the removal.
    pub(crate) fn is_leaving(&self) -> bool {
        matches!(self.stage, MembershipStage::Removed(_))
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.stage == MembershipStage::Stopped
    }

    /// The replication progress of `member`. `None` if this member does not lead, or the id is
    /// unknown.
    pub(crate) fn follower(&self, member: MemberId) -> Option<FollowerProgress> {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader {
            return None;
        }
        raft.prs().get(member.0).map(|progress| FollowerProgress {
            matched: Index(progress.matched),
            is_active: progress.recent_active || member.0 == raft.id,
            is_voter: raft.prs().conf().voters().contains(member.0),
        })
    }

    /// Bytes of the raft entries in memory.
    #[cfg(test)]
    pub fn window_bytes(&self) -> usize {
        self.raw.store().bytes()
    }

    /// Index, term and `data` of the log's entries after `applied`, committed or not. The data are
    /// the encoded requests, or raft's `ConfChangeV2` for a membership change.
    pub fn entries_after(&self, applied: Index) -> Vec<(Index, Term, Bytes)> {
        let entries = self.raw.store().entries_after(applied).into_iter();
        entries.map(|entry| (Index(entry.index), Term(entry.term), entry.data)).collect()
    }

    /// Whether raft-rs will accept the snapshot that `message` announces. No other message may be
    /// passed to the driver between this call and
    /// [`Driver::install_snapshot`](super::Driver::install_snapshot).
    pub fn wants_snapshot(&self, message: &Message) -> bool {
        let raft = &self.raw.raft;
        let metadata = message.get_snapshot().get_metadata();
        let conf = metadata.get_conf_state();
        // A snapshot message with `reject` set was sent for a repair of damaged files, so raft must
        // not install it.
        if message.reject {
            return false;
        }
        let follows_sender = message.term > raft.term
            || message.term == raft.term && raft.state != StateRole::Leader;
        let lacks_last_entry = metadata.index > raft.raft_log.committed
            && !raft.raft_log.match_term(metadata.index, metadata.term);
        let is_member = conf.voters.contains(&raft.id) || conf.learners.contains(&raft.id);
        follows_sender && lacks_last_entry && is_member && !self.has_stopped()
    }

    /// Whether an election would make raft-rs panic.
    ///
    /// - Until raft-rs knows that an installed snapshot is durable, it would look for entries that
    ///   the snapshot has replaced.
    /// - A sole voter wins at once, and raft-rs requires all entries of a new leader to be durable.
    pub(super) fn would_campaign_panic(&self) -> bool {
        let raft = &self.raw.raft;
        let is_snapshot_unreported =
            raft.raft_log.applied < self.raw.store().index_before_first().0;
        is_snapshot_unreported
            || raft.state != StateRole::Leader && self.is_sole_voter_with_undurable_entries()
    }

    /// Whether this member may suspect its leader and campaign before the election timeout: it is a
    /// voter that does not lead, and its campaigns begin with a pre-vote, so a wrong suspicion
    /// changes no term.
    pub(crate) fn may_campaign_early(&self) -> bool {
        let raft = &self.raw.raft;
        self.stage == MembershipStage::Member
            && raft.state != StateRole::Leader
            && raft.pre_vote
            && raft.promotable()
    }

    /// Makes a learner forget a leader that has been silent for its election timeout. raft-rs
    /// forgets a leader only by campaigning, which a learner never does. The leader's next message
    /// undoes this.
    pub(super) fn forget_silent_leader_if_learner(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Follower && !raft.promotable() && raft.pass_election_timeout() {
            raft.leader_id = raft::INVALID_ID;
        }
    }

    /// Whether this member has requested votes, and no voter has refused so far.
    pub(super) fn is_unopposed_candidate(&self) -> bool {
        let (_, refusals, _) = self.raw.raft.prs().tally_votes();
        self.raw.raft.state == StateRole::Candidate && refusals == 0
    }

    /// Sends this candidate's vote requests again, in the same term.
    pub(super) fn repeat_vote_requests(&mut self) {
        let raft = &self.raw.raft;
        assert_eq!(raft.state, StateRole::Candidate, "invariant: only a candidate requests votes");
        let request = |(to, _): (MemberId, _)| Message {
            msg_type: MessageType::MsgRequestVote,
            from: raft.id,
            to: to.0,
            term: raft.term,
            index: raft.raft_log.last_index(),
            log_term: raft.raft_log.last_term(),
            ..Message::default()
        };
        let requests: Vec<_> = self.other_voters().map(request).collect();
        self.raw.raft.msgs.extend(requests);
    }

    /// On a follower, the whole ticks for which the leader has sent nothing. A stall of this
    /// member's disk does not count, since raft-rs is not ticked then.
    pub(crate) fn silent_ticks(&self) -> u32 {
        // Leave out the first tick, which may have come right after the leader's last message.
        u32::try_from(self.raw.raft.election_elapsed.saturating_sub(1)).unwrap_or(u32::MAX)
    }

    /// Compares the log of a member that asks for a vote with this one, by last term and then by
    /// last index. `Greater` if the requester's log is more up to date.
    pub(crate) fn compare_log(&self, request: &Message) -> Ordering {
        let log = &self.raw.raft.raft_log;
        (request.log_term, request.index).cmp(&(log.last_term(), log.last_index()))
    }

    pub fn durable(&self) -> Index {
        Index(self.raw.raft.raft_log.persisted)
    }

    /// Whether the cluster has no other member, neither voter nor learner.
    #[inline]
    pub fn is_alone(&self) -> bool {
        let own_id = self.raw.raft.id;
        let tracker = self.raw.raft.prs();
        tracker.get(own_id).is_some() && tracker.iter().all(|(id, _)| *id == own_id)
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    fn has_own_commit_if_leader(&self) -> bool {
        self.raw.raft.state != StateRole::Leader || self.raw.raft.commit_to_current_term()
    }

    fn voter_with_longest_log(&self) -> Option<MemberId> {
        self.other_voters()
            .max_by_key(|(id, progress)| (progress.matched, progress.recent_active, *id))
            .map(|(id, _)| id)
    }

    pub(super) fn other_voters(&self) -> impl Iterator<Item = (MemberId, &Progress)> {
        let own_id = self.raw.raft.id;
        let tracker = self.raw.raft.prs();
        let members = tracker.iter().map(|(id, progress)| (MemberId(*id), progress));
        members.filter(move |(id, _)| id.0 != own_id && tracker.conf().voters().contains(id.0))
    }

    pub(super) fn is_sole_voter_with_undurable_entries(&self) -> bool {
        let raft = &self.raw.raft;
        let is_sole_voter = raft.prs().conf().voters().ids().iter().all(|id| id == raft.id);
        is_sole_voter && self.has_undurable_entries()
    }

    pub(super) fn has_undurable_entries(&self) -> bool {
        self.raw.raft.raft_log.persisted < self.raw.raft.raft_log.last_index()
    }

    /// Proposes `entry` as a `MsgPropose`, because `RawNode::propose` would copy its data.
    pub(super) fn step_proposal(&mut self, entry: Entry) -> raft::Result<()> {
        let message = Message {
            msg_type: MessageType::MsgPropose,
            from: self.raw.raft.id,
            // Only the leader of this term may append the proposal. `log_term` carries the term:
            // raft-rs forwards it unread.
            log_term: self.raw.raft.term,
            entries: vec![entry].into(),
            ..Message::default()
        };
        self.raw.raft.step(message)
    }

    /// Changes raft's voters and learners to those of `members`.
    pub(super) fn configure(&mut self, members: &Members) -> raft::Result<()> {
        // The replacement of a member takes two changes: it adds a learner, and removes the former
        // member.
        let mut conf = self.raw.raft.prs().conf().to_conf_state();
        while let Some(change) = conf_state::next_change(members, &conf) {
            conf = self.raw.apply_conf_change(&change)?;
        }
        Ok(())
    }

    /// Drops unsent `MsgSnapshot`s from a term in which this member no longer leads: the snapshot
    /// they describe may be outdated.
    pub(super) fn drop_outdated_snapshot_messages(&mut self) {
        let raft = &mut self.raw.raft;
        let leads = raft.state == StateRole::Leader;
        let term = raft.term;
        raft.msgs.retain(|message| {
            message.get_msg_type() != MessageType::MsgSnapshot || leads && message.term == term
        });
    }

    /// Reports the applied index to raft-rs, capped at raft-rs' committed and persisted indexes.
    /// The store can be ahead of those right after a snapshot is installed, and while it is applied
    /// ahead of the disk.
    pub(super) fn report_applied(&mut self, applied: Index) {
        let log = &self.raw.raft.raft_log;
        let applied = applied.0.min(log.committed).min(log.persisted);
        if !self.has_stopped() && applied > log.applied {
            self.raw.advance_apply_to(applied);
        }
    }

    /// Stops raft after this member's removal. A leader asks another voter to campaign at once.
    /// Returns the messages to send.
    pub(super) fn leave(&mut self) -> Vec<Message> {
        self.stage = MembershipStage::Stopped;
        if self.raw.raft.state == StateRole::Leader
            && let Some(successor) = self.voter_with_longest_log()
        {
            self.raw.raft.send_timeout_now(successor.0);
            return std::mem::take(&mut self.raw.raft.msgs);
        }
        Vec::new()
    }
}

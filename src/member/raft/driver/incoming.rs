//! Ticks and messages for raft-rs. The driver ignores messages that would make raft-rs panic.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};
use urd_base::ids::MemberId;
use urd_wal::disk::Disk;

use super::super::fatal::{Fatal, InvalidEntry};
use super::super::pending::UnknownOutcome;
use super::super::replay;
use super::Driver;
use super::clock::Clock;

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Advances all timeouts by a tick. Returns proposals whose outcome stays unknown, and reads that need another read
    /// index.
    pub fn tick(&mut self) -> (Vec<UnknownOutcome<P>>, Vec<R>) {
        if !self.removal.has_stopped() && !self.must_not_campaign() {
            self.disks.tick(&mut self.node, &self.writes, &self.log, &self.clock);
        }
        self.election_timeout.apply(&mut self.node.raft, self.disks.speeds.is_own_slow());
        let Clock { now, request_timeout, read_timeout } = &mut self.clock;
        *now += 1;
        let proposals = self.pending.expire(now.saturating_sub(*request_timeout));
        (proposals, self.reads.expire(now.saturating_sub(*read_timeout)))
    }

    /// Handles a message of another member.
    ///
    /// # Errors
    /// The sender and this member cannot be in one group, or this member has lost its log. raft-rs would panic.
    pub fn step(&mut self, message: Message) -> Result<(), Fatal> {
        if self.removal.has_stopped() {
            return Ok(());
        }
        self.node.check_history(&message)?;
        if self.must_ignore(&message) {
            return Ok(());
        }
        if let Err(reason) = check_proposal(&message) {
            let from = MemberId(message.from);
            tracing::warn!(%from, "rejected a forwarded proposal: {reason}");
            return Ok(());
        }
        // A learner cannot inform the other voters.
        if self.node.raft.prs().conf().voters().contains(message.from) {
            self.removal.record_commit(message.commit);
        }
        let stepped = self.node.step(message);
        self.election_timeout.apply(&mut self.node.raft, self.disks.speeds.is_own_slow());
        match stepped {
            // The sender was removed, or this member has no leader to forward to. The sender's request times out.
            Ok(()) | Err(raft::Error::StepPeerNotFound | raft::Error::ProposalDropped) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Reports to raft-rs that messages to `member` were lost.
    pub(crate) fn report_unreachable(&mut self, member: MemberId) {
        if !self.removal.has_stopped() {
            self.node.report_unreachable(member.0);
        }
    }

    /// Whether no correct member sends `message`, or it comes too early for raft-rs.
    fn must_ignore(&self, message: &Message) -> bool {
        use MessageType::{
            MsgAppendResponse, MsgHeartbeatResponse, MsgPropose, MsgRequestPreVoteResponse,
            MsgRequestVoteResponse, MsgTimeoutNow,
        };
        let raft = &self.node.raft;
        let (leads, is_current) = (raft.state == StateRole::Leader, message.term == raft.term);
        match message.get_msg_type() {
            // No correct member responds in this term yet: the leader's messages wait until its vote is durable.
            MsgAppendResponse | MsgHeartbeatResponse
                if is_current && !self.writes.is_vote_durable((raft.term, raft.vote)) =>
            {
                leads
            }
            // No member can acknowledge more entries than the leader has. raft-rs would try to send the entries after them.
            MsgAppendResponse => {
                is_current && leads && !message.reject && message.index > raft.raft_log.last_index()
            }
            // Vote requests leave only once the entries are durable. With an earlier response, raft-rs would lead too soon.
            MsgRequestVoteResponse if raft.state == StateRole::Candidate => {
                is_current && self.node.has_undurable_entries()
            }
            MsgRequestPreVoteResponse | MsgRequestVoteResponse => self.must_not_campaign(),
            // A proposal for an earlier term. Its sender may have proposed it again.
            MsgPropose => message.log_term != 0 && message.log_term != raft.term,
            // Checked on a leader too: with a later term, this message first makes it a follower.
            MsgTimeoutNow => self.must_not_campaign() || self.node.would_win_undurable(),
            _ => false,
        }
    }

    /// Whether an election would make raft-rs panic.
    ///
    /// - After the installation of a snapshot, raft-rs may not know yet that it is durable, and would look for entries
    ///   before it.
    /// - A sole voter wins the election at once, and all of its entries must be durable then.
    pub(super) fn must_not_campaign(&self) -> bool {
        let raft = &self.node.raft;
        let is_lagging = raft.raft_log.applied < self.applied().0;
        is_lagging || raft.state != StateRole::Leader && self.node.would_win_undurable()
    }
}

/// Checks that all members will be able to apply a forwarded proposal. In the log, an invalid one would stop them all.
fn check_proposal(message: &Message) -> Result<(), InvalidEntry> {
    if message.get_msg_type() != MessageType::MsgPropose {
        return Ok(());
    }
    message.entries.iter().try_for_each(replay::check_entry)
}

//! Checks of messages from other members, before raft-rs gets them. Some would make it panic.

use raft::StateRole;
use raft::eraftpb::{Entry, Message, MessageType};
use urd_base::ids::MemberId;
use urd_wal::disk::Disk;

use super::super::fatal::{Fatal, InvalidEntry};
use super::super::replay;
use super::node::RaftNode;
use super::writes::LogWriter;

/// Fails if the leader's log contradicts entries that this member has committed or acknowledged.
pub(super) fn check_log_agrees(message: &Message, node: &RaftNode) -> Result<(), Fatal> {
    if message.term < node.raw.raft.term {
        return Ok(());
    }
    let log = &node.raw.raft.raft_log;
    let leader = MemberId(message.from);
    let committed = log.committed;
    let last_index = log.last_index();
    match message.get_msg_type() {
        // A heartbeat's commit index never exceeds what this follower has acknowledged, so the log
        // has lost entries.
        MessageType::MsgHeartbeat if message.commit > last_index.max(committed) => {
            Err(Fatal::Lost { leader, known: message.commit, last: last_index })
        }
        MessageType::MsgAppend => {
            match message.entries.iter().find(|entry| contradicts_committed(entry, node)) {
                Some(entry) => Err(Fatal::Diverged { leader, index: entry.index, committed }),
                None => Ok(()),
            }
        }
        MessageType::MsgSnapshot => {
            // Compare the snapshot's term with the log's only if the snapshot is exactly at the
            // commit index. The log may no longer have the terms of older entries, and raft-rs
            // ignores older snapshots anyway.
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

/// Whether the leader's `entry` has another term than the one that this member has committed at its
/// index.
fn contradicts_committed(entry: &Entry, node: &RaftNode) -> bool {
    let log = &node.raw.raft.raft_log;
    if entry.index > log.committed {
        return false;
    }
    let window = node.raw.store();
    if entry.index < window.index_before_first().0 {
        // This member's entry is no longer in memory, but the terms in a log never decrease.
        return entry.term > window.term_before_first().0;
    }
    !log.match_term(entry.index, entry.term)
}

/// Whether `message` must be dropped: no correct member sends it, or raft-rs cannot safely handle
/// it in its current state.
pub(super) fn must_ignore(
    message: &Message,
    node: &RaftNode,
    writer: &LogWriter<impl Disk>,
) -> bool {
    use MessageType::{
        MsgAppendResponse, MsgHeartbeatResponse, MsgPropose, MsgRequestPreVoteResponse,
        MsgRequestVoteResponse, MsgTimeoutNow,
    };
    let raft = &node.raw.raft;
    let leads = raft.state == StateRole::Leader;
    let is_current_term = message.term == raft.term;
    match message.get_msg_type() {
        // A leader ignores responses while its vote is not durable: it has sent no append or
        // heartbeat in its term yet.
        MsgAppendResponse | MsgHeartbeatResponse
            if is_current_term && !writer.is_vote_durable(node.term(), MemberId(raft.vote)) =>
        {
            leads
        }
        // Ignore an acknowledgement beyond the leader's last entry: raft-rs would try to send the
        // entries after it.
        MsgAppendResponse => {
            is_current_term
                && leads
                && !message.reject
                && message.index > raft.raft_log.last_index()
        }
        // Ignore votes while this candidate has entries that are not durable: it has sent no vote
        // request yet, and must not win.
        MsgRequestVoteResponse if raft.state == StateRole::Candidate => {
            is_current_term && node.has_undurable_entries()
        }
        // A response may advance a campaign.
        MsgRequestPreVoteResponse | MsgRequestVoteResponse => node.would_campaign_panic(),
        // A forwarded proposal is valid only in the term in `log_term`: after a leader change, its
        // sender may propose it again.
        MsgPropose => message.log_term != raft.term,
        // Check on a leader too, because a later term makes it step down and campaign.
        MsgTimeoutNow => node.would_campaign_panic() || node.is_sole_voter_with_undurable_entries(),
        _ => false,
    }
}

/// Checks that all members will be able to apply a forwarded proposal. In the log, an invalid one
/// would stop them all.
pub(super) fn check_proposal(message: &Message) -> Result<(), InvalidEntry> {
    if message.get_msg_type() != MessageType::MsgPropose {
        return Ok(());
    }
    message.entries.iter().try_for_each(replay::check_entry)
}

//! Appends that a follower does not acknowledge.
//!
//! raft-rs sends an append without entries whenever the commit index advances, and the follower
//! acknowledges it. That response reports nothing new, and under a light load takes a wake-up. So
//! the leader marks such an append in its `context`, and the follower responds only if it rejects
//! it.
//!
//! An append needs its response if the follower has not acknowledged all entries before it: the
//! leader may be probing that log, or asking again for a lost acknowledgement.

use bytes::Bytes;
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::node::RaftNode;

const NO_RESPONSE_CONTEXT: &[u8] = &[1];

/// Marks the appends among `messages` that need no response: they have no entries, and the follower
/// has acknowledged all earlier ones. A leader that may be removed marks none: it stays until the
/// responses show which voters know of its removal.
pub(super) fn mark_needless_responses(node: &RaftNode, messages: &mut [Message]) {
    if !node.leads() || node.has_pending_change() {
        return;
    }
    for message in messages {
        if message.get_msg_type() != MessageType::MsgAppend || !message.entries.is_empty() {
            continue;
        }
        let Some(progress) = node.raw.raft.prs().get(message.to) else { continue };
        if progress.state == ProgressState::Replicate && progress.matched >= message.index {
            message.context = Bytes::from_static(NO_RESPONSE_CONTEXT);
        }
    }
}

/// Passes `message` to raft-rs, and drops the acknowledgement if its sender wants none. A rejection
/// is always sent.
pub(super) fn step(node: &mut RaftNode, message: Message) -> raft::Result<()> {
    let wants_no_response =
        message.get_msg_type() == MessageType::MsgAppend && message.context == NO_RESPONSE_CONTEXT;
    // The response to another term is always sent: it is how a deposed leader learns the newer
    // term.
    let is_current_term = message.term == node.raw.raft.term;
    let queued_before = node.raw.raft.msgs.len();
    node.raw.step(message)?;
    let outgoing = &mut node.raw.raft.msgs;
    if wants_no_response && is_current_term && outgoing.len() == queued_before + 1 {
        outgoing.pop_if(|it| it.get_msg_type() == MessageType::MsgAppendResponse && !it.reject);
    }
    Ok(())
}

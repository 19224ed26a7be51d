//! Queues the messages of other members, and decides which of them a pass handles.
//!
//! Appends are stepped in the order in which they arrived, as far as the log has space for their
//! entries. The others wait for the next segment, for a checkpoint that frees memory or space, or until this
//! member has applied more of the committed ones. If too many wait, further ones are dropped, and
//! the leader sends them again. Other messages do not wait for them: a follower with a slow disk
//! still responds to heartbeats and votes.

use std::collections::VecDeque;

use raft::eraftpb::{Message, MessageType};
use urd_wal::disk::Disk;

use crate::upkeep::MemberUpkeep;
use crate::waiters::MemberDriver;
use crate::world::PeerEvent;

/// Bytes of entries from other members that one pass handles. A single larger entry is handled
/// alone.
const STEP_BYTES_PER_PASS: usize = 8 << 20;
/// The clients of a dropped proposal time out, so this many times more of those may wait than of appends.
/// That covers all requests of followers with the same memory limit.
const PROPOSALS_FACTOR: usize = 4;

/// Events from other members that `Member::pass` has not handled yet.
#[derive(Default)]
pub(super) struct PeerEvents {
    events: VecDeque<PeerEvent>,
    /// Raft messages that cannot be stepped yet, as when the log is full. They return to `events`
    /// for the next pass.
    deferred: VecDeque<PeerEvent>,
    deferred_bytes: usize,
    /// Number of entries in the peer messages that the current pass has stepped.
    appended_entries: usize,
    appended_bytes: usize,
}

impl PeerEvents {
    pub(super) fn push(&mut self, event: PeerEvent) {
        self.events.push_back(event);
    }

    /// Resets the counts that limit how many entries a pass appends.
    pub(super) fn begin_pass(&mut self) {
        debug_assert!(self.deferred.is_empty(), "invariant: the last pass has seen all events");
        self.appended_entries = 0;
        self.appended_bytes = 0;
        self.deferred_bytes = 0;
    }

    /// Whether messages exceeded the limit of this pass. If it appended nothing, they are waiting
    /// for something else, and another pass would only spin.
    pub(super) fn needs_another_pass(&self) -> bool {
        self.appended_entries > 0 && !self.events.is_empty()
    }

    /// Whether the last pass had to set aside messages with entries, and could append none.
    pub(super) fn defers_entries(&self) -> bool {
        self.deferred_bytes > 0 && self.appended_entries == 0
    }

    /// The next event that this pass may handle. The caller handles each before the next call,
    /// until `None`. Beyond `deferred_bytes_max`, appends are dropped, and later proposals.
    pub(super) fn next_to_handle(
        &mut self,
        driver: &MemberDriver<impl Disk>,
        upkeep: &MemberUpkeep<impl Disk>,
        deferred_bytes_max: usize,
    ) -> Option<PeerEvent> {
        while let Some(event) = self.events.pop_front() {
            let PeerEvent::Message(message) = &event else { return Some(event) };
            // Even an empty `MsgAppend` queues after deferred ones: if it overtook them, the leader
            // would resend their entries.
            let is_append = message.get_msg_type() == MessageType::MsgAppend;
            // Raft appends nothing from an older term, so such a message needs no space.
            let is_outdated = is_append && message.term < driver.node().term().0;
            let is_for_log = is_append || message.get_msg_type() == MessageType::MsgPropose;
            if !is_for_log || is_outdated || message.entries.is_empty() && self.deferred.is_empty()
            {
                return Some(event);
            }
            let message_bytes = entry_bytes(message);
            if self.deferred.is_empty() {
                let pass_bytes = self.appended_bytes + message_bytes;
                let pass_entries = self.appended_entries + message.entries.len();
                let has_space = driver.writer().has_space(pass_entries, pass_bytes);
                let is_first_in_pass = self.appended_entries == 0;
                if !has_space && is_first_in_pass && upkeep.space.is_log_io_failing() {
                    // Drop the message: on a full disk no new log segment will come. The leader
                    // sends a `MsgAppend` again. A `MsgPropose` that a follower has forwarded is
                    // lost, which raft allows for any proposal.
                    continue;
                }
                let is_pass_full = !is_first_in_pass && pass_bytes > STEP_BYTES_PER_PASS;
                // Entries without a proposal id in `context` come from the leader itself. They pass
                // even if memory is full: the leader serves no reads before its first entry is
                // committed.
                let has_requests = message.entries.iter().any(|entry| !entry.context.is_empty());
                let must_wait = has_requests
                    && (!upkeep.has_room_for_entry(driver, self.appended_bytes)
                        || upkeep.space.holds_back_writes());
                if has_space && !is_pass_full && !must_wait {
                    self.appended_entries = pass_entries;
                    self.appended_bytes = pass_bytes;
                    return Some(event);
                }
            }
            let factor = if is_append { 1 } else { PROPOSALS_FACTOR };
            if self.deferred_bytes < deferred_bytes_max.saturating_mul(factor) {
                self.deferred_bytes += size_of::<PeerEvent>() + message_bytes;
                self.deferred.push_back(event);
            }
        }
        // The next pass sees these messages again, after `begin_pass` has reset the counts.
        self.events.append(&mut self.deferred);
        None
    }
}

fn entry_bytes(message: &Message) -> usize {
    message.entries.iter().map(|entry| entry.data.len() + entry.context.len()).sum()
}

//! Queues the messages of other members, and decides which of them a pass handles.
//!
//! Appends are stepped in the order in which they arrived, as far as the log has space for their entries. The others wait for the
//! next segment, or until this member has applied more of the committed ones. Other messages do not wait for them: a follower
//! with a slow disk still responds to heartbeats and votes.

use std::collections::VecDeque;

use raft::eraftpb::MessageType;
use urd_wal::disk::Disk;

use crate::disk_space::DiskSpace;
use crate::waiters::MemberDriver;
use crate::world::PeerEvent;

/// Bytes of entries from other members that one pass handles. A single larger entry is handled alone.
const STEP_BYTES_PER_PASS: usize = 8 << 20;

/// Events from other members that `Member::pass` has not handled yet.
#[derive(Default)]
pub(super) struct Peers {
    events: VecDeque<PeerEvent>,
    /// Raft messages that cannot be stepped yet, as when the log is full. They return to `events` for the next pass.
    waiting: VecDeque<PeerEvent>,
    /// Number of entries in the peer messages that the current pass has stepped.
    appended_entries: usize,
    appended_bytes: usize,
}

impl Peers {
    pub(super) fn push(&mut self, event: PeerEvent) {
        self.events.push_back(event);
    }

    pub(super) fn begin_pass(&mut self) {
        debug_assert!(self.waiting.is_empty(), "invariant: the last pass has seen all events");
        (self.appended_entries, self.appended_bytes) = (0, 0);
    }

    /// Whether another pass should run at once: peer messages are still queued, and this pass made progress by appending entries.
    pub(super) fn has_more(&self) -> bool {
        self.appended_entries > 0 && !self.events.is_empty()
    }

    /// The next peer event that the current pass may handle. The caller handles each before the next call, until `None`.
    pub(super) fn next(
        &mut self,
        driver: &MemberDriver<impl Disk>,
        space: &DiskSpace,
    ) -> Option<PeerEvent> {
        while let Some(event) = self.events.pop_front() {
            let PeerEvent::Message(message) = &event else { return Some(event) };
            // Even an empty `MsgAppend` queues after deferred ones: if it overtook them, the leader would resend their entries.
            let is_append = message.get_msg_type() == MessageType::MsgAppend;
            if message.entries.is_empty() && (self.waiting.is_empty() || !is_append) {
                return Some(event);
            }
            if self.waiting.is_empty() {
                let sizes = message.entries.iter().map(|it| it.data.len() + it.context.len());
                let bytes = self.appended_bytes + sizes.sum::<usize>();
                let entries = self.appended_entries + message.entries.len();
                let has_space = driver.writer().has_space(entries, bytes);
                let is_first = self.appended_entries == 0;
                if !has_space && is_first && space.has_failed() {
                    // Drop the message: on a full disk no new log segment will come. The leader sends its entries again.
                    continue;
                }
                let is_pass_full = !is_first && bytes > STEP_BYTES_PER_PASS;
                if has_space && !is_pass_full && !driver.is_apply_lagging() {
                    (self.appended_entries, self.appended_bytes) = (entries, bytes);
                    return Some(event);
                }
            }
            self.waiting.push_back(event);
        }
        self.events.append(&mut self.waiting);
        None
    }
}

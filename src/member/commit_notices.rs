//! Delays commit notices: appends without entries, which only carry the commit index.
//!
//! When an entry is committed, raft notifies the followers so that they can apply it. Usually
//! nobody waits for that, because the client gets its response from the leader. So a notice is held
//! back, and dropped if entries for the same follower leave within [`NOTICE_DELAY`]. It is not held
//! back if somebody waits for it: a follower that forwarded an entry or requested a read index, a
//! membership change, or a leadership transfer.
//!
//! If no entry followed the last notice in time, the next one leaves at the end of its pass. Under
//! light load, the delay would only cost a wake-up.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft::eraftpb::{Message, MessageType};
use urd_base::ids::Index;

const NOTICE_DELAY: Duration = Duration::from_micros(200);

#[derive(Default)]
pub(super) struct CommitNotices {
    /// The newest notice for each follower.
    held_by_follower: BTreeMap<u64, Message>,
    held_since: Option<Instant>,
    /// When notices were last released because no entry had followed. `None` once an entry has come
    /// within [`NOTICE_DELAY`].
    delay_off_since: Option<Instant>,
    /// Index of the newest entry that a follower forwarded. Commit notices go out without delay
    /// until one has covered this index.
    last_forwarded_index: Index,
    highest_sent_commit: Index,
}

impl CommitNotices {
    /// Records that the log has proposals that other members forwarded, up to `index`.
    pub(super) fn record_forwarded(&mut self, index: Index) {
        self.last_forwarded_index = self.last_forwarded_index.max(index);
    }

    /// Returns the messages to send now.
    pub(super) fn hold_back(&mut self, messages: Vec<Message>, now: Instant) -> Vec<Message> {
        let mut to_send = Vec::with_capacity(messages.len());
        for message in messages {
            match message.get_msg_type() {
                MessageType::MsgAppend if !message.entries.is_empty() => {
                    // This append carries the commit index itself.
                    self.held_by_follower.remove(&message.to);
                    self.highest_sent_commit = self.highest_sent_commit.max(Index(message.commit));
                    // An entry so soon after a release shows that waiting pays again.
                    self.delay_off_since.take_if(|off_since| now < *off_since + NOTICE_DELAY);
                }
                // The commit of every forwarded proposal was sent, so no follower waits for this
                // notice.
                MessageType::MsgAppend if self.highest_sent_commit >= self.last_forwarded_index => {
                    if self.held_by_follower.is_empty() {
                        self.held_since = Some(now);
                    }
                    self.held_by_follower.insert(message.to, message);
                    continue;
                }
                MessageType::MsgAppend => {
                    self.highest_sent_commit = self.highest_sent_commit.max(Index(message.commit))
                }
                MessageType::MsgReadIndexResp | MessageType::MsgTimeoutNow => {
                    to_send.extend(self.held_by_follower.remove(&message.to));
                }
                _ => {}
            }
            to_send.push(message);
        }
        to_send
    }

    /// When the held notices must be sent, if there are any.
    #[inline]
    pub(super) fn due_at(&self) -> Option<Instant> {
        if self.held_by_follower.is_empty() {
            return None;
        }
        let delay = if self.delay_off_since.is_some() { Duration::ZERO } else { NOTICE_DELAY };
        Some(self.held_since? + delay)
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Message> {
        if self.due_at().is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.delay_off_since = Some(now);
        self.take_all()
    }

    /// The caller must send these now.
    pub(super) fn take_all(&mut self) -> Vec<Message> {
        self.held_since = None;
        let released: Vec<Message> =
            std::mem::take(&mut self.held_by_follower).into_values().collect();
        let highest_commit = released.iter().map(|message| Index(message.commit)).max();
        self.highest_sent_commit = self.highest_sent_commit.max(highest_commit.unwrap_or_default());
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: MessageType, to: u64, commit: u64, entries: usize) -> Message {
        let mut message = Message::default();
        message.set_msg_type(kind);
        message.to = to;
        message.commit = commit;
        message.set_entries(vec![raft::eraftpb::Entry::default(); entries].into());
        message
    }

    fn sent(messages: &[Message]) -> Vec<(u64, u64)> {
        messages.iter().map(|message| (message.to, message.commit)).collect()
    }

    #[test]
    fn a_notice_waits_and_is_replaced_by_entries() {
        let mut notices = CommitNotices::default();
        let now = Instant::now();
        let append = |to, commit, entries| message(MessageType::MsgAppend, to, commit, entries);
        assert_eq!(notices.hold_back(vec![append(2, 5, 0), append(3, 5, 0)], now), []);
        assert_eq!(sent(&notices.hold_back(vec![append(2, 5, 1)], now)), [(2, 5)]);
        assert_eq!(notices.hold_back(vec![append(3, 6, 0)], now), []);
        assert_eq!(notices.take_due(now), []);
        let later = notices.due_at().unwrap();
        assert_eq!(sent(&notices.take_due(later)), [(3, 6)]);
        assert_eq!((notices.due_at(), notices.take_due(later + NOTICE_DELAY)), (None, vec![]));
    }

    #[test]
    fn notices_wait_only_while_entries_follow_them() {
        let mut notices = CommitNotices::default();
        let mut now = Instant::now();
        // Sends a notice, and an entry after `pause`. Returns how long the notice was to wait.
        let mut delay_before = |pause: Duration| {
            notices.hold_back(vec![message(MessageType::MsgAppend, 2, 5, 0)], now);
            let at = notices.due_at().unwrap();
            let delay = at - now;
            now += pause;
            notices.take_due(at.min(now));
            notices.hold_back(vec![message(MessageType::MsgAppend, 2, 5, 1)], now);
            delay
        };
        let pauses = [5 * NOTICE_DELAY, 5 * NOTICE_DELAY, NOTICE_DELAY / 2, NOTICE_DELAY / 2];
        let expected = [NOTICE_DELAY, Duration::ZERO, Duration::ZERO, NOTICE_DELAY];
        assert_eq!(pauses.map(&mut delay_before), expected);
    }

    #[test]
    fn a_notice_leaves_at_once_if_somebody_waits_for_it() {
        let mut notices = CommitNotices::default();
        let now = Instant::now();
        let append = |commit| message(MessageType::MsgAppend, 2, commit, 0);
        notices.record_forwarded(Index(7));
        assert_eq!(sent(&notices.hold_back(vec![append(6)], now)), [(2, 6)], "7 is still to come");
        assert_eq!(sent(&notices.hold_back(vec![append(7)], now)), [(2, 7)]);
        assert_eq!(notices.hold_back(vec![append(8)], now), []);
        let response = message(MessageType::MsgReadIndexResp, 2, 0, 0);
        assert_eq!(sent(&notices.hold_back(vec![response], now)), [(2, 8), (2, 0)]);
        assert_eq!(notices.hold_back(vec![append(9)], now), []);
        let transfer = message(MessageType::MsgTimeoutNow, 2, 0, 0);
        assert_eq!(sent(&notices.hold_back(vec![transfer], now)), [(2, 9), (2, 0)]);
        assert_eq!(notices.hold_back(vec![append(10)], now), []);
        assert_eq!(sent(&notices.take_all()), [(2, 10)]);
    }
}

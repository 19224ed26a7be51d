//! Protects the writes that a refused copy of a member has acknowledged.
//!
//! A copy that runs while its original is down counts as that member. When the original returns, it
//! wins, although it lacks the entries of that time. A leader sends them again. Without a leader,
//! however, the original and a lagging member could elect one that lacks them. So while a refused
//! copy runs, only a candidate whose log reaches the copy's applied index gets votes. Every
//! rightful leader has those entries, so an outdated clone holds nothing up.

use std::cell::Cell;
use std::time::{Duration, Instant};

use raft::eraftpb::{Message, MessageType};

/// How long an index counts after a copy has shown it. A running copy shows it about once per
/// second.
const LIFETIME: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct VoteFloor {
    /// The highest index, and when it expires.
    floor: Cell<Option<(u64, Instant)>>,
}

impl VoteFloor {
    pub(super) fn raise(&self, applied: u64, now: Instant) {
        if applied >= self.at(now) {
            self.floor.set(Some((applied, now + LIFETIME)));
        }
    }

    /// Whether `message` requests a vote for a log that is too short.
    pub(super) fn blocks(&self, message: &Message, now: impl FnOnce() -> Instant) -> bool {
        let kind = message.get_msg_type();
        matches!(kind, MessageType::MsgRequestPreVote | MessageType::MsgRequestVote)
            && message.index < self.at(now())
    }

    fn at(&self, now: Instant) -> u64 {
        self.floor.get().filter(|(_, expires_at)| now < *expires_at).map_or(0, |(index, _)| index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_log_gets_no_votes_until_the_copy_has_stopped() {
        let request =
            |index| Message { msg_type: MessageType::MsgRequestVote, index, ..Message::default() };
        let now = Instant::now();
        let floor = VoteFloor::default();
        floor.raise(9, now);
        floor.raise(3, now);
        assert!(floor.blocks(&request(8), || now));
        assert!(!floor.blocks(&request(9), || now));
        assert!(!floor.blocks(&request(8), || now + LIFETIME));
    }
}

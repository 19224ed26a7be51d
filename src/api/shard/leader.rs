//! The leader, as one shard has seen it over time.

use std::cell::Cell;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use urd_base::ids::MemberId;

use crate::node::KnownLeader;

#[derive(Default)]
pub(super) struct LeaderWatch {
    leaderless_since: Cell<Option<Instant>>,
    /// Whether no leader has been known for three election timeouts.
    pub(super) is_lost: watch::Sender<bool>,
    known: Cell<Option<KnownLeader>>,
}

impl LeaderWatch {
    /// Setting `is_lost` ends the streams that require a leader.
    pub(super) fn update_is_lost(&self, leader: Option<MemberId>, now: Instant, timeout: Duration) {
        let leaderless_since = match leader {
            Some(_) => None,
            None => Some(self.leaderless_since.get().unwrap_or(now)),
        };
        self.leaderless_since.set(leaderless_since);
        let is_lost = leaderless_since.is_some_and(|since| now.duration_since(since) >= timeout);
        self.is_lost.send_if_modified(|was_lost| std::mem::replace(was_lost, is_lost) != is_lost);
    }

    pub(super) fn update_leader_since(
        &self,
        leader: Option<MemberId>,
        unix_nanoseconds: impl Fn() -> i64,
    ) -> Option<KnownLeader> {
        if leader != self.known.get().map(|known| known.id) {
            self.known.set(leader.map(|id| KnownLeader { id, since: unix_nanoseconds() }));
        }
        self.known.get()
    }
}

//! The leader, as one shard has seen it over time.

use std::cell::Cell;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use urd_base::ids::MemberId;

/// Tracks the leader as one shard sees it, and since when there has been none.
#[derive(Default)]
pub(super) struct LeaderWatch {
    /// The time since which no leader is known. `None` while there is a leader.
    lost_at: Cell<Option<Instant>>,
    /// Whether no leader has been known for three election timeouts.
    pub(super) is_lost: watch::Sender<bool>,
    /// The current leader, and when this shard learned of it, in nanoseconds of Unix time. `None` without a leader.
    known: Cell<Option<(MemberId, i64)>>,
}

impl LeaderWatch {
    /// Records whether there is a leader. After `patience` without one, the leader counts as lost.
    pub(super) fn record(&self, leader: Option<MemberId>, now: Instant, patience: Duration) {
        let lost_at = match leader {
            Some(_) => None,
            None => Some(self.lost_at.get().unwrap_or(now)),
        };
        self.lost_at.set(lost_at);
        let is_lost = lost_at.is_some_and(|at| now.duration_since(at) >= patience);
        self.is_lost.send_if_modified(|it| std::mem::replace(it, is_lost) != is_lost);
    }

    /// Records `leader`, and returns it with the Unix time in nanoseconds at which this shard learned of it.
    pub(super) fn since(
        &self,
        leader: Option<MemberId>,
        unix_nanoseconds: impl Fn() -> i64,
    ) -> Option<(MemberId, i64)> {
        if leader != self.known.get().map(|(leader, _)| leader) {
            self.known.set(leader.map(|leader| (leader, unix_nanoseconds())));
        }
        self.known.get()
    }
}

//! Which disks are slow. Every member judges its own, and the leader those of the others.
//!
//! A tick is *late* for this member's disk if a write to the log has been in flight since the tick
//! before. For a follower it is late if the follower is connected and has acknowledged nothing
//! since the tick before, although it had entries to write. Each late tick counts for a slow disk,
//! each tick with a write in time against it.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::{ProgressState, StateRole};
use urd_base::ids::{MemberId, Term};
use urd_wal::WriteNumber;

use super::node::RaftNode;

/// Idle ticks that reduce a disk's lateness by one.
const IDLE_TICKS_PER_DECAY: u32 = 10;
/// Number of late writes before a leader gives way because of a slow disk. Fewer are stalls that
/// have already ended.
const LATE_WRITES_MIN: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TickWrites {
    Late,
    InTime,
    Idle,
}

/// How fast a disk has been lately.
#[derive(Clone, Copy, Debug, Default)]
struct Speed {
    /// +1 for a late tick, and -1 for a timely one. Between 0 and three election timeouts.
    lateness: u32,
    /// Timely ticks since the last late one.
    timely_ticks: u32,
    idle_ticks: u32,
    is_slow: bool,
}

impl Speed {
    /// Returns whether `is_slow` changed.
    fn record(&mut self, tick: TickWrites, election_ticks: u32) -> bool {
        match tick {
            TickWrites::Late => {
                // The cap lets a disk recover with three election timeouts of timely writes,
                // however long it was slow.
                self.lateness = (self.lateness + 1).min(3 * election_ticks);
                self.timely_ticks = 0;
            }
            TickWrites::InTime => {
                self.lateness = self.lateness.saturating_sub(1);
                self.timely_ticks = self.timely_ticks.saturating_add(1);
            }
            TickWrites::Idle => {
                self.idle_ticks = (self.idle_ticks + 1) % IDLE_TICKS_PER_DECAY;
                if self.idle_ticks == 0 {
                    self.lateness = self.lateness.saturating_sub(1);
                }
            }
        }
        // A disk that has become slow stays so until all its lateness is gone.
        let is_slow =
            self.is_persistently_late(election_ticks) || self.is_slow && self.lateness > 0;
        std::mem::replace(&mut self.is_slow, is_slow) != is_slow
    }

    /// Whether late ticks outnumber timely ones by at least 1.5 election timeouts.
    fn is_persistently_late(&self, timeout: u32) -> bool {
        2 * self.lateness >= 3 * timeout
    }

    /// Whether the disk has fully recovered, and been timely for half an election timeout.
    fn is_proven_fast(&self, election_ticks: u32) -> bool {
        self.lateness == 0 && 2 * self.timely_ticks >= election_ticks
    }
}

/// The leader's estimate of a follower's disk speed, from how promptly the follower acknowledges
/// entries.
#[derive(Clone, Copy, Debug, Default)]
struct Follower {
    matched: u64,
    speed: Speed,
}

/// The speed of this member's disk and, on the leader, of its followers' disks.
#[derive(Debug, Default)]
pub(super) struct Speeds {
    own_speed: Speed,
    /// This member's late writes since its disk last had a series of timely ones, or no lateness.
    late_writes: u32,
    last_durable_write: WriteNumber,
    /// The disk speed of each follower in the current term. Empty unless this member leads.
    followers: BTreeMap<u64, Follower>,
    term: Term,
    /// The log's last index at the previous tick.
    previous_last_index: u64,
    pub(super) slow_members: Arc<[MemberId]>,
}

impl Speeds {
    pub(super) fn is_own_slow(&self) -> bool {
        self.own_speed.is_slow
    }

    /// Called at each tick. The silence of `unreached` peers is not blamed on their disks.
    pub(super) fn observe(
        &mut self,
        node: &RaftNode,
        durable_write: WriteNumber,
        oldest_write_ticks: u64,
        unreached: &[MemberId],
    ) {
        let timeout_ticks = election_ticks(node);
        let has_written =
            std::mem::replace(&mut self.last_durable_write, durable_write) != durable_write;
        let tick = match oldest_write_ticks {
            1.. => TickWrites::Late,
            0 if has_written => TickWrites::InTime,
            0 => TickWrites::Idle,
        };
        let has_slowness_changed = self.own_speed.record(tick, timeout_ticks);
        if oldest_write_ticks == 1 {
            self.late_writes = self.late_writes.saturating_add(1);
        } else if self.own_speed.lateness == 0 || 2 * self.own_speed.timely_ticks >= timeout_ticks {
            self.late_writes = 0;
        }
        if has_slowness_changed && self.own_speed.is_slow {
            tracing::warn!(
                "the disk is slow: writes to the log take longer than a heartbeat interval"
            );
        } else if has_slowness_changed {
            tracing::info!("the disk is fast again");
        }
        self.observe_followers(node, timeout_ticks, unreached);
        let followers = self.followers.iter().map(|(id, follower)| (*id, follower.speed));
        let all_speeds = std::iter::once((node.raw.raft.id, self.own_speed)).chain(followers);
        self.slow_members =
            all_speeds.filter(|(_, speed)| speed.is_slow).map(|(id, _)| MemberId(id)).collect();
    }

    fn observe_followers(&mut self, node: &RaftNode, election_ticks: u32, unreached: &[MemberId]) {
        let raft = &node.raw.raft;
        let previous_last_index =
            std::mem::replace(&mut self.previous_last_index, raft.raft_log.last_index());
        if raft.state != StateRole::Leader || self.term != Term(raft.term) {
            self.term = Term(raft.term);
            self.followers.clear();
        }
        if raft.state != StateRole::Leader {
            return;
        }
        self.followers.retain(|id, _| raft.prs().get(*id).is_some());
        for (id, progress) in raft.prs().iter().filter(|(id, _)| **id != raft.id) {
            let follower = self.followers.entry(*id).or_default();
            let previous_matched = std::mem::replace(&mut follower.matched, progress.matched);
            let had_entries_to_write =
                progress.state != ProgressState::Snapshot && progress.matched < previous_last_index;
            let is_unreached = unreached.contains(&MemberId(*id));
            let tick = if progress.matched > previous_matched {
                TickWrites::InTime
            } else if had_entries_to_write && !is_unreached {
                TickWrites::Late
            } else {
                TickWrites::Idle
            };
            if follower.speed.record(tick, election_ticks) {
                let member = MemberId(*id);
                if follower.speed.is_slow {
                    tracing::warn!(%member, "a follower's disk is slow: it acknowledges entries late");
                } else {
                    tracing::info!(%member, "a follower's disk is fast again");
                }
            }
        }
    }

    /// Whether the follower `member` has lately acknowledged entries without delay. Also true if it
    /// was never measured.
    pub(super) fn has_no_lateness(&self, member: u64) -> bool {
        self.followers.get(&member).is_none_or(|it| it.speed.lateness == 0)
    }

    pub(super) fn is_own_persistently_late(&self, node: &RaftNode) -> bool {
        self.late_writes >= LATE_WRITES_MIN
            && self.own_speed.is_persistently_late(election_ticks(node))
    }

    /// Whether the follower `member` has shown by several writes that its disk is fast.
    pub(super) fn is_proven_fast(&self, member: u64, node: &RaftNode) -> bool {
        self.followers.get(&member).is_some_and(|it| it.speed.is_proven_fast(election_ticks(node)))
    }
}

/// The election timeout in ticks. The configuration allows at most 50,000, so neither this
/// conversion nor the callers' small multiples overflow.
fn election_ticks(node: &RaftNode) -> u32 {
    u32::try_from(node.raw.raft.election_timeout())
        .expect("invariant: the election timeout is limited")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: u32 = 10;

    fn after(speed: &mut Speed, ticks: &[(TickWrites, u32)]) -> bool {
        for (tick, times) in ticks {
            (0..*times).for_each(|_| _ = speed.record(*tick, TIMEOUT));
        }
        speed.is_slow
    }

    #[test]
    fn a_disk_is_slow_while_most_writes_are_late() {
        let mut speed = Speed::default();
        assert!(!after(&mut speed, &[(TickWrites::Late, 14)]));
        assert!(after(&mut speed, &[(TickWrites::Late, 1)]));
        assert!(after(&mut speed, &[(TickWrites::InTime, 14)]), "not at the first write in time");
        assert!(!after(&mut speed, &[(TickWrites::InTime, 1)]));
        let mostly = [(TickWrites::Late, 2), (TickWrites::InTime, 1)].repeat(15);
        assert!(after(&mut speed, &mostly));
        let mut speed = Speed::default();
        let seldom = [(TickWrites::Late, 1), (TickWrites::InTime, 1)].repeat(100);
        assert!(!after(&mut speed, &seldom));
    }

    #[test]
    fn an_idle_disk_is_forgotten_to_be_slow() {
        let mut speed = Speed::default();
        assert!(after(&mut speed, &[(TickWrites::Late, 100)]));
        assert!(after(&mut speed, &[(TickWrites::Idle, 290)]));
        assert!(!after(&mut speed, &[(TickWrites::Idle, 20)]));
    }

    #[test]
    fn a_disk_is_proven_by_writes_only() {
        let mut speed = Speed::default();
        after(&mut speed, &[(TickWrites::Idle, 100), (TickWrites::InTime, 4)]);
        assert!(!speed.is_proven_fast(TIMEOUT));
        after(&mut speed, &[(TickWrites::Idle, 100), (TickWrites::InTime, 1)]);
        assert!(speed.is_proven_fast(TIMEOUT));
        after(&mut speed, &[(TickWrites::Late, 1), (TickWrites::InTime, 1)]);
        assert!(!speed.is_proven_fast(TIMEOUT));
    }
}

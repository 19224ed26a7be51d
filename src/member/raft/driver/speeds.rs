//! Which disks are slow. Every member judges its own, and the leader those of the others.
//!
//! A tick is *late* for this member's disk if a write to the log has been in flight since the tick before. For a follower it
//! is late if the follower is connected and has acknowledged nothing since the tick before, although it had entries to write.
//! Each late tick counts for a slow disk, each tick with a write in time against it.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::{ProgressState, StateRole};
use urd_base::ids::{MemberId, Term};
use urd_wal::WriteNumber;

use super::node::RaftNode;

/// After this many raft ticks without a write, a disk's count of ticks with an overdue write falls by one.
const IDLE_TICKS: u32 = 10;

/// Whether a disk's log writes were overdue, timely or absent during one raft tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tick {
    Late,
    InTime,
    Idle,
}

/// How fast a disk has been lately.
#[derive(Clone, Copy, Debug, Default)]
struct Speed {
    /// The disk's lateness: +1 for a raft tick with an overdue log write, -1 for one with a timely write. It stays between 0 and
    /// the number of ticks in three election timeouts.
    late: u32,
    /// Raft ticks with a timely write since the last tick with an overdue one.
    in_time: u32,
    idle: u32,
    is_slow: bool,
}

impl Speed {
    /// Records whether a member's log writes were overdue, timely or absent in one raft tick. Returns true if `is_slow` changed.
    /// `timeout` is the election timeout in ticks.
    fn record(&mut self, tick: Tick, timeout: u32) -> bool {
        match tick {
            Tick::Late => {
                self.late = (self.late + 1).min(3 * timeout);
                self.in_time = 0;
            }
            Tick::InTime => {
                self.late = self.late.saturating_sub(1);
                self.in_time = self.in_time.saturating_add(1);
            }
            Tick::Idle => {
                self.idle = (self.idle + 1) % IDLE_TICKS;
                if self.idle == 0 {
                    self.late = self.late.saturating_sub(1);
                }
            }
        }
        // A disk that has become slow stays so until all its lateness is gone.
        let is_slow = self.is_late(timeout) || self.is_slow && self.late > 0;
        std::mem::replace(&mut self.is_slow, is_slow) != is_slow
    }

    /// Whether the disk is persistently late: raft ticks with an overdue log write outnumber those with a timely one by at least
    /// 1.5 times `timeout`, the election timeout in ticks.
    fn is_late(&self, timeout: u32) -> bool {
        2 * self.late >= 3 * timeout
    }

    /// Whether the disk has had timely writes in `timeout / 2` ticks since its last overdue one, and has no lateness left.
    fn is_proven(&self, timeout: u32) -> bool {
        self.late == 0 && 2 * self.in_time >= timeout
    }
}

/// The leader's estimate of a follower's disk speed, from how promptly the follower acknowledges entries.
#[derive(Clone, Copy, Debug, Default)]
struct Follower {
    matched: u64,
    speed: Speed,
}

/// The speed of this member's disk and, on the leader, of its followers' disks.
#[derive(Debug, Default)]
pub(super) struct Speeds {
    own: Speed,
    durable: WriteNumber,
    /// The disk speed of each follower in the current term. Empty unless this member leads.
    followers: BTreeMap<u64, Follower>,
    term: Term,
    /// The log's last index at the previous tick.
    last_index: u64,
    /// Members with slow disks. A follower judges only its own disk, and the leader those of all members.
    pub(super) slow: Arc<[MemberId]>,
}

impl Speeds {
    pub(super) fn is_own_slow(&self) -> bool {
        self.own.is_slow
    }

    /// Updates whether this member's disk and, on the leader, its followers' disks count as slow. Called at each raft tick.
    ///
    /// `unreached` are the peers that do not respond to pings. A leader does not blame their missing acknowledgements on disks.
    pub(super) fn observe(
        &mut self,
        node: &RaftNode,
        durable: WriteNumber,
        write_ticks: u64,
        unreached: &[MemberId],
    ) {
        let timeout = election_ticks(node);
        let has_written = std::mem::replace(&mut self.durable, durable) != durable;
        let tick = match write_ticks {
            1.. => Tick::Late,
            0 if has_written => Tick::InTime,
            0 => Tick::Idle,
        };
        let has_changed = self.own.record(tick, timeout);
        if has_changed && self.own.is_slow {
            tracing::warn!(
                "the disk is slow: writes to the log take longer than a heartbeat interval"
            );
        } else if has_changed {
            tracing::info!("the disk is fast again");
        }
        self.observe_followers(node, timeout, unreached);
        let followers = self.followers.iter().map(|(id, follower)| (*id, follower.speed));
        let all = std::iter::once((node.raw.raft.id, self.own)).chain(followers);
        self.slow = all.filter(|(_, speed)| speed.is_slow).map(|(id, _)| MemberId(id)).collect();
    }

    /// Updates which followers' disks count as slow, if this member leads.
    fn observe_followers(&mut self, node: &RaftNode, timeout: u32, unreached: &[MemberId]) {
        let raft = &node.raw.raft;
        let last_index = std::mem::replace(&mut self.last_index, raft.raft_log.last_index());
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
            let before = std::mem::replace(&mut follower.matched, progress.matched);
            let has_entries =
                progress.state != ProgressState::Snapshot && progress.matched < last_index;
            let is_unconnected = unreached.contains(&MemberId(*id));
            let tick = match progress.matched > before {
                true => Tick::InTime,
                false if has_entries && !is_unconnected => Tick::Late,
                false => Tick::Idle,
            };
            if follower.speed.record(tick, timeout) {
                let member = MemberId(*id);
                let is_slow = follower.speed.is_slow;
                match is_slow {
                    true => {
                        tracing::warn!(%member, "a follower's disk is slow: it acknowledges entries late")
                    }
                    false => tracing::info!(%member, "a follower's disk is fast again"),
                }
            }
        }
    }

    /// Whether the follower `member` has lately acknowledged entries without delay. Also true if it was never measured.
    pub(super) fn is_in_time(&self, member: u64) -> bool {
        self.followers.get(&member).is_none_or(|it| it.speed.late == 0)
    }

    /// Whether this member's log writes are persistently late. A disk counts as slow for a while longer.
    pub(super) fn is_own_late(&self, node: &RaftNode) -> bool {
        self.own.is_late(election_ticks(node))
    }

    /// Whether the follower `member` has shown by several writes that its disk is fast.
    pub(super) fn is_proven(&self, member: u64, node: &RaftNode) -> bool {
        self.followers.get(&member).is_some_and(|it| it.speed.is_proven(election_ticks(node)))
    }
}

fn election_ticks(node: &RaftNode) -> u32 {
    u32::try_from(node.raw.raft.election_timeout()).unwrap_or(u32::MAX / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: u32 = 10;

    fn after(speed: &mut Speed, ticks: &[(Tick, u32)]) -> bool {
        for (tick, times) in ticks {
            (0..*times).for_each(|_| _ = speed.record(*tick, TIMEOUT));
        }
        speed.is_slow
    }

    #[test]
    fn a_disk_is_slow_while_most_writes_are_late() {
        let mut speed = Speed::default();
        assert!(!after(&mut speed, &[(Tick::Late, 14)]));
        assert!(after(&mut speed, &[(Tick::Late, 1)]));
        assert!(after(&mut speed, &[(Tick::InTime, 14)]), "not at the first write in time");
        assert!(!after(&mut speed, &[(Tick::InTime, 1)]));
        let mostly = [(Tick::Late, 2), (Tick::InTime, 1)].repeat(15);
        assert!(after(&mut speed, &mostly));
        let mut speed = Speed::default();
        let seldom = [(Tick::Late, 1), (Tick::InTime, 1)].repeat(100);
        assert!(!after(&mut speed, &seldom));
    }

    #[test]
    fn an_idle_disk_is_forgotten_to_be_slow() {
        let mut speed = Speed::default();
        assert!(after(&mut speed, &[(Tick::Late, 100)]));
        assert!(after(&mut speed, &[(Tick::Idle, 290)]));
        assert!(!after(&mut speed, &[(Tick::Idle, 20)]));
    }

    #[test]
    fn a_disk_is_proven_by_writes_only() {
        let mut speed = Speed::default();
        after(&mut speed, &[(Tick::Idle, 100), (Tick::InTime, 4)]);
        assert!(!speed.is_proven(TIMEOUT));
        after(&mut speed, &[(Tick::Idle, 100), (Tick::InTime, 1)]);
        assert!(speed.is_proven(TIMEOUT));
        after(&mut speed, &[(Tick::Late, 1), (Tick::InTime, 1)]);
        assert!(!speed.is_proven(TIMEOUT));
    }
}

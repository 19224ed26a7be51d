//! The one policy by which a leader transfers leadership: it goes to the voter with the highest [`Rank`].
//!
//! All members use the same order, so no transfer undoes another. The first field of the rank that differs is the [`Reason`],
//! which decides how long the leader waits. A follower's disk counts with the worse of the follower's report and the leader's
//! [measurement](super::speeds). So members of releases without reports take part too.

use std::collections::BTreeMap;

use raft::{Progress, StateRole};
use urd_base::ids::{Index, MemberId};
use urd_store::members::{Members, is_started};

use super::node::RaftNode;
use super::stall::Disks;
use crate::condition::{Condition, Rank};

/// How long a voter must have had the higher priority before the first transfer to it, in election timeouts.
const PRIORITY_WAIT: u64 = 5;
/// That wait doubles with each such transfer, at most this many times.
const DOUBLINGS_MAX: u32 = 7;
/// After this many election timeouts without a transfer, the wait is the shortest again.
const CALM: u64 = 3600;

/// This member and its peers, as its connections show them.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerSurvey {
    pub(crate) own: Condition,
    /// This member's `--leader-priority`.
    pub(crate) priority: u32,
    /// The members that respond to pings, each with its `--leader-priority` and, unless its release has none, its report.
    pub(crate) reached: BTreeMap<MemberId, (u32, Option<Condition>)>,
    pub(crate) unreached: Vec<MemberId>,
}

/// Why a voter ranks higher than the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    StuckDisk,
    Space,
    Reach,
    SlowDisk,
    Priority,
}

impl Reason {
    /// The first respect in which a voter with the rank `other` would lead better than `own`. `None` unless `other` is higher.
    fn between(own: Rank, other: Rank) -> Option<Self> {
        if other <= own {
            None
        } else if other.has_working_disk != own.has_working_disk {
            Some(Self::StuckDisk)
        } else if other.has_space != own.has_space {
            Some(Self::Space)
        } else if other.reach != own.reach {
            Some(Self::Reach)
        } else if other.has_fast_disk != own.has_fast_disk {
            Some(Self::SlowDisk)
        } else {
            Some(Self::Priority)
        }
    }

    /// Election timeouts that must have passed since this member's last transfer. A failed one stops writes for one timeout.
    fn pause(self) -> u64 {
        match self {
            Self::StuckDisk => 0,
            Self::Space | Self::Reach | Self::Priority => 3,
            // Disks may be slow in turn.
            Self::SlowDisk => 10,
        }
    }

    fn log(self, to: MemberId) {
        match self {
            Self::StuckDisk | Self::SlowDisk => {
                tracing::warn!(%to, "transferring leadership: this member's disk is slow");
            }
            Self::Space => {
                tracing::warn!(%to, "the memory or the disk is full: transferring leadership")
            }
            Self::Reach => {
                tracing::warn!(%to, "transferring leadership to a member that reaches more voters");
            }
            Self::Priority => {
                tracing::info!(%to, "transferring leadership to a member with a higher priority");
            }
        }
    }
}

/// All times are in ticks.
#[derive(Default)]
pub(super) struct Leadership {
    pub(super) surroundings: PeerSurvey,
    /// The voters that rank higher than this leader, each with the reason and the time since which it holds.
    higher: BTreeMap<MemberId, (Reason, u64)>,
    /// The commit index of one to two election timeouts ago. A voter that lacks it lags.
    expected: Index,
    /// The next value of `expected`, and the time at which it was the commit index.
    sample: Option<(Index, u64)>,
    last_transfer: Option<u64>,
    /// The number of recent transfers to a higher priority.
    doublings: u32,
}

impl Leadership {
    /// On a leader, transfers leadership if another voter has ranked higher for long enough: by its disk, its space, the voters
    /// that it reaches, or its `--leader-priority`. `now` is in ticks.
    pub(super) fn tick(
        &mut self,
        node: &mut RaftNode,
        disks: &mut Disks,
        members: &Members,
        now: u64,
    ) {
        let before = std::mem::take(&mut self.higher);
        if node.raw.raft.state != StateRole::Leader || self.surroundings.own.is_stopping {
            return;
        }
        let timeout = node.raw.raft.election_timeout() as u64;
        self.sample_commit(node.committed(), now, timeout);
        if self.last_transfer.is_some_and(|last| now >= last + CALM * timeout) {
            self.doublings = 0;
        }
        let own = self.own_rank(disks, node);
        let mut best = None;
        for (id, progress) in node.other_voters() {
            let id = MemberId(id);
            let rank = self.rank_of(id, progress, disks, node);
            let Some(reason) = Reason::between(own, rank) else { continue };
            let serves_clients = node.leads() && members.get(id).is_some_and(is_started);
            let is_optional = matches!(reason, Reason::Reach | Reason::Priority);
            if !self.can_lead(id, progress, rank, node) || is_optional && !serves_clients {
                continue;
            }
            let known = before.get(&id).filter(|(former, _)| *former == reason);
            let since = known.map_or(now, |(_, since)| *since);
            self.higher.insert(id, (reason, since));
            // A transfer stops all writes until its target has the whole log, so the target must respond now.
            if progress.recent_active && self.is_due(reason, since, now, timeout) {
                best = best.max(Some((rank, progress.matched, id)));
            }
        }
        if let Some((_, _, to)) = best
            && !node.is_transferring()
        {
            self.transfer(node, disks, to, now);
        }
    }

    /// The best voter for a leader that must go, whatever its rank. `None` if none can take over, or this member does not lead.
    pub(super) fn successor(&self, node: &RaftNode, disks: &Disks) -> Option<MemberId> {
        if node.raw.raft.state != StateRole::Leader {
            return None;
        }
        let PeerSurvey { reached, unreached, .. } = &self.surroundings;
        let mut best = None;
        for (id, progress) in node.other_voters() {
            let id = MemberId(id);
            let responds =
                reached.contains_key(&id) || progress.recent_active && !unreached.contains(&id);
            let rank = self.rank_of(id, progress, disks, node);
            if responds && rank.stays {
                best = best.max(Some((progress.recent_active, rank, progress.matched, id)));
            }
        }
        best.map(|(.., id)| id)
    }

    /// Keeps `expected` at the commit index of one to two election timeouts ago. A voter that lacks that entry lags too far to
    /// lead.
    fn sample_commit(&mut self, committed: Index, now: u64, timeout: u64) {
        match self.sample {
            Some((_, taken)) if now < taken + timeout => return,
            Some((index, _)) => self.expected = index,
            None => {}
        }
        self.sample = Some((committed, now));
    }

    fn own_rank(&self, disks: &Disks, node: &RaftNode) -> Rank {
        let condition = Condition { disk: disks.state_as_leader(node), ..self.surroundings.own };
        Rank::new(condition, self.surroundings.priority)
    }

    /// How well the follower `id` would lead. Its disk counts with the worse of its report and this leader's measurement. Without
    /// a report, it is assumed to have space, and to reach as many voters as the leader.
    fn rank_of(&self, id: MemberId, progress: &Progress, disks: &Disks, node: &RaftNode) -> Rank {
        let PeerSurvey { own, priority, reached, .. } = &self.surroundings;
        let (priority, reported) = reached.get(&id).copied().unwrap_or((*priority, None));
        let reported = reported.unwrap_or(Condition { reach: own.reach, ..Condition::default() });
        let disk = reported.disk.max(disks.state_of_follower(id, progress, node));
        Rank::new(Condition { disk, ..reported }, priority)
    }

    /// Whether a voter has caught up, has a disk that works, and reaches a majority as far as that is known.
    fn can_lead(&self, id: MemberId, progress: &Progress, rank: Rank, node: &RaftNode) -> bool {
        let PeerSurvey { reached, unreached, .. } = &self.surroundings;
        let voters = node.other_voters().count() + 1;
        let has_majority = !reached.contains_key(&id) || 2 * rank.reach as usize > voters;
        rank.has_working_disk
            && has_majority
            && progress.matched >= self.expected.0
            && !unreached.contains(&id)
    }

    /// Whether to transfer leadership to a voter that has ranked higher for `reason` from the tick `since` on. `timeout` is the
    /// election timeout in ticks.
    fn is_due(&self, reason: Reason, since: u64, now: u64, timeout: u64) -> bool {
        let wait = match reason {
            // A shared disk that recovers may complete a follower's write just before the leader's.
            Reason::StuckDisk => 1,
            // The voters notice the loss of a member at different times.
            Reason::Reach => timeout.div_ceil(2),
            // The wait doubles with each such transfer, so that leadership does not flap. A leader of priority 0 does not wait.
            Reason::Priority if self.surroundings.priority > 0 => {
                (PRIORITY_WAIT * timeout) << self.doublings
            }
            Reason::Space | Reason::SlowDisk | Reason::Priority => 0,
        };
        let pause = reason.pause() * timeout;
        now >= since + wait && self.last_transfer.is_none_or(|last| now >= last + pause)
    }

    fn transfer(&mut self, node: &mut RaftNode, disks: &mut Disks, to: MemberId, now: u64) {
        let (reason, _) = self.higher[&to];
        reason.log(to);
        match reason {
            Reason::StuckDisk | Reason::SlowDisk => disks.transfers += 1,
            Reason::Priority => self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX),
            Reason::Space | Reason::Reach => {}
        }
        self.last_transfer = Some(now);
        self.higher.clear();
        node.raw.transfer_leader(to.0);
    }
}

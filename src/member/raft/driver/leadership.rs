//! The one policy by which a leader transfers leadership: it goes to the voter with the highest
//! [`Rank`].
//!
//! All members use the same order, so no transfer undoes another. The first field of the rank that
//! differs is the [`TransferReason`], which decides how long the leader waits. A follower's disk
//! counts with the worse of the follower's report and the leader's [measurement](super::speeds).

use std::collections::BTreeMap;

use raft::{Progress, StateRole};
use urd_base::ids::{Index, MemberId};
use urd_store::members::{Members, is_started};
use urd_wal::disk::Disk;

use super::node::RaftNode;
use super::stall::{Disks, probe_follower_disks};
use super::writes::LogWriter;
use crate::condition::{Condition, Rank};

/// How long a voter must have had the higher priority before the first transfer to it, in election
/// timeouts.
const PRIORITY_WAIT_TIMEOUTS: u64 = 5;
/// That wait doubles with each such transfer, at most this many times.
const DOUBLINGS_MAX: u32 = 7;
/// After this many election timeouts without a transfer, the wait is the shortest again.
const DOUBLINGS_RESET_TIMEOUTS: u64 = 3600;

/// This member and its peers, as its connections show them.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerSurvey {
    pub(crate) own_condition: Condition,
    /// Whether this member's disk is stuck, but not for long yet, and no request waits for it.
    pub(crate) tolerates_stall: bool,
    /// This member's `--leader-priority`.
    pub(crate) own_priority: u32,
    /// The other members that respond to pings.
    pub(crate) reached: BTreeMap<MemberId, ReachedPeer>,
    pub(crate) unreached: Vec<MemberId>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReachedPeer {
    /// The peer's `--leader-priority`.
    pub(crate) priority: u32,
    /// The peer's last report. `None` before the first one.
    pub(crate) condition: Option<Condition>,
}

/// Why a voter ranks higher than the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransferReason {
    StuckDisk,
    Space,
    Connectivity,
    SlowDisk,
    Priority,
}

impl TransferReason {
    /// The first respect in which a voter with the rank `other` would lead better than `own`.
    /// `None` unless `other` is higher. `keeps_running` is not compared: a leader that shuts down
    /// never calls this, and a stopping voter ranks lower.
    fn between(own: Rank, other: Rank) -> Option<Self> {
        if other <= own {
            None
        } else if other.has_working_disk != own.has_working_disk {
            Some(Self::StuckDisk)
        } else if other.has_space != own.has_space {
            Some(Self::Space)
        } else if other.reached_voters != own.reached_voters {
            Some(Self::Connectivity)
        } else if other.has_fast_disk != own.has_fast_disk {
            Some(Self::SlowDisk)
        } else {
            Some(Self::Priority)
        }
    }

    fn is_optional(self) -> bool {
        matches!(self, Self::Connectivity | Self::Priority)
    }

    /// Election timeouts that must have passed since this member's last transfer. A failed one
    /// stops writes for one timeout.
    fn timeouts_since_last_transfer_min(self) -> u64 {
        match self {
            Self::StuckDisk => 0,
            Self::Space | Self::Connectivity | Self::Priority => 3,
            // If now one member's disk is slow and now another's, leadership must not follow each
            // change.
            Self::SlowDisk => 10,
        }
    }

    fn log_transfer(self, to: MemberId) {
        match self {
            Self::StuckDisk | Self::SlowDisk => {
                tracing::warn!(%to, "transferring leadership: this member's disk is slow");
            }
            Self::Space => {
                tracing::warn!(%to, "the memory or the disk is full: transferring leadership")
            }
            Self::Connectivity => {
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
    pub(super) survey: PeerSurvey,
    /// The voters that rank higher than this leader, each with the reason and the time since which
    /// it holds.
    higher_ranked: BTreeMap<MemberId, (TransferReason, u64)>,
    /// The commit index of one to two election timeouts ago. A voter that lacks it lags.
    lag_limit_index: Index,
    /// The next value of `lag_limit_index`, and the time at which it was the commit index.
    commit_sample: Option<(Index, u64)>,
    last_transfer_tick: Option<u64>,
    /// The number of recent transfers to a higher priority.
    priority_wait_doublings: u32,
}

impl Leadership {
    /// On a leader, transfers leadership if another voter has ranked higher for long enough.
    pub(super) fn tick(
        &mut self,
        node: &mut RaftNode,
        disks: &mut Disks,
        writer: &LogWriter<impl Disk>,
        members: &Members,
        now: u64,
    ) {
        // A stopping leader chooses its successor itself.
        if node.raw.raft.state != StateRole::Leader || self.survey.own_condition.is_stopping {
            self.higher_ranked.clear();
            return;
        }
        let election_ticks = node.raw.raft.election_timeout() as u64;
        self.sample_commit(node.committed(), now, election_ticks);
        if self
            .last_transfer_tick
            .is_some_and(|last_tick| now >= last_tick + DOUBLINGS_RESET_TIMEOUTS * election_ticks)
        {
            self.priority_wait_doublings = 0;
        }
        if let Some(to) = self.update_higher_ranked(node, disks, members, now, election_ticks)
            && !node.is_transferring()
        {
            // An idle disk may have stalled unnoticed. raft-rs completes a transfer only once the
            // target has written this entry.
            if self.higher_ranked[&to].0.is_optional() {
                probe_follower_disks(node, writer);
            }
            self.transfer(node, disks, to, now);
        }
    }

    /// Updates `higher_ranked`, and returns the best voter to which a transfer is due, if any.
    fn update_higher_ranked(
        &mut self,
        node: &RaftNode,
        disks: &Disks,
        members: &Members,
        now: u64,
        election_ticks: u64,
    ) -> Option<MemberId> {
        let previously_higher = std::mem::take(&mut self.higher_ranked);
        let own_rank = self.own_rank(disks, node);
        let mut best = None;
        for (id, progress) in node.other_voters() {
            let rank = self.rank_of(id, progress, disks, node);
            let Some(reason) = TransferReason::between(own_rank, rank) else { continue };
            // A transfer for connectivity or priority is not urgent. It waits until this leader has
            // committed an entry of its term (`leads`), and the target has started.
            let allows_optional = node.leads() && members.get(id).is_some_and(is_started);
            if !self.can_lead(id, progress, rank, node) || reason.is_optional() && !allows_optional
            {
                continue;
            }
            // A leader commits with its followers' disks, but as a follower it would first have to
            // write the new term. So a transfer during a short stall would interrupt its clients
            // for nothing.
            let is_only_for_stall = reason == TransferReason::StuckDisk
                && (rank.has_space, rank.reached_voters)
                    <= (own_rank.has_space, own_rank.reached_voters);
            if is_only_for_stall
                && (self.survey.tolerates_stall || !disks.may_transfer_for_stall(node))
            {
                continue;
            }
            let since_tick = match previously_higher.get(&id) {
                Some(&(former_reason, since_tick)) if former_reason == reason => since_tick,
                _ => now,
            };
            self.higher_ranked.insert(id, (reason, since_tick));
            // A transfer stops all writes until its target has the whole log, so the target must
            // respond now.
            if progress.recent_active
                && self.is_transfer_due(reason, since_tick, now, election_ticks)
            {
                best = best.max(Some((rank, progress.matched, id)));
            }
        }
        best.map(|(.., id)| id)
    }

    /// The best voter to take over from a leader that must go, even if it ranks lower. `None` if
    /// there is none, or this member does not lead.
    pub(super) fn successor(&self, node: &RaftNode, disks: &Disks) -> Option<MemberId> {
        if node.raw.raft.state != StateRole::Leader {
            return None;
        }
        let PeerSurvey { reached, unreached, .. } = &self.survey;
        let mut best = None;
        for (id, progress) in node.other_voters() {
            // For a voter that is not in the survey, raft's messages decide.
            let responds =
                reached.contains_key(&id) || progress.recent_active && !unreached.contains(&id);
            let rank = self.rank_of(id, progress, disks, node);
            if responds && rank.keeps_running {
                best = best.max(Some((progress.recent_active, rank, progress.matched, id)));
            }
        }
        best.map(|(.., id)| id)
    }

    fn sample_commit(&mut self, committed: Index, now_tick: u64, election_ticks: u64) {
        match self.commit_sample {
            Some((_, sampled_at_tick)) if now_tick < sampled_at_tick + election_ticks => return,
            Some((index, _)) => self.lag_limit_index = index,
            None => {}
        }
        self.commit_sample = Some((committed, now_tick));
    }

    fn own_rank(&self, disks: &Disks, node: &RaftNode) -> Rank {
        let condition =
            Condition { disk: disks.state_as_leader(node), ..self.survey.own_condition };
        Rank::new(condition, self.survey.own_priority)
    }

    /// How well the follower `id` would lead. Its disk counts with the worse of its report and this
    /// leader's measurement. Without a report, it is assumed to have space, and to reach as many
    /// voters as the leader. If it does not respond to pings, it is also assumed to have the
    /// leader's priority.
    fn rank_of(&self, id: MemberId, progress: &Progress, disks: &Disks, node: &RaftNode) -> Rank {
        let PeerSurvey { own_condition, own_priority, reached, .. } = &self.survey;
        let priority = reached.get(&id).map_or(*own_priority, |peer| peer.priority);
        let reported = reached.get(&id).and_then(|peer| peer.condition).unwrap_or(Condition {
            reached_voters: own_condition.reached_voters,
            ..Condition::default()
        });
        let disk = reported.disk.max(disks.state_of_follower(id, progress, node));
        Rank::new(Condition { disk, ..reported }, priority)
    }

    fn can_lead(&self, id: MemberId, progress: &Progress, rank: Rank, node: &RaftNode) -> bool {
        // A voter that was added since the last survey is in neither set. Its unknown connections
        // do not count against it.
        let PeerSurvey { reached, unreached, .. } = &self.survey;
        let voters = node.other_voters().count() + 1;
        let reaches_majority =
            !reached.contains_key(&id) || 2 * rank.reached_voters as usize > voters;
        rank.has_working_disk
            && reaches_majority
            && progress.matched >= self.lag_limit_index.0
            && !unreached.contains(&id)
    }

    /// Whether to transfer leadership to a voter that has ranked higher for `reason` from
    /// `since_tick` on.
    fn is_transfer_due(
        &self,
        reason: TransferReason,
        since_tick: u64,
        now_tick: u64,
        election_ticks: u64,
    ) -> bool {
        let ticks_ranked_higher_min = match reason {
            // A shared disk that recovers may complete a follower's write just before the leader's.
            TransferReason::StuckDisk => 1,
            // The voter reaches more voters than the leader. That may be brief: they notice the
            // loss of a member at different times.
            TransferReason::Connectivity => election_ticks.div_ceil(2),
            // The wait doubles with each such transfer, so that leadership does not flap. A leader
            // of priority 0 does not wait.
            TransferReason::Priority if self.survey.own_priority > 0 => {
                (PRIORITY_WAIT_TIMEOUTS * election_ticks) << self.priority_wait_doublings
            }
            TransferReason::Space | TransferReason::SlowDisk | TransferReason::Priority => 0,
        };
        let ticks_between_transfers = reason.timeouts_since_last_transfer_min() * election_ticks;
        now_tick >= since_tick + ticks_ranked_higher_min
            && self
                .last_transfer_tick
                .is_none_or(|last_tick| now_tick >= last_tick + ticks_between_transfers)
    }

    fn transfer(&mut self, node: &mut RaftNode, disks: &mut Disks, to: MemberId, now_tick: u64) {
        let (reason, _) = self.higher_ranked[&to];
        reason.log_transfer(to);
        match reason {
            TransferReason::StuckDisk | TransferReason::SlowDisk => disks.leadership_transfers += 1,
            TransferReason::Priority => {
                self.priority_wait_doublings = (self.priority_wait_doublings + 1).min(DOUBLINGS_MAX)
            }
            TransferReason::Space | TransferReason::Connectivity => {}
        }
        self.last_transfer_tick = Some(now_tick);
        self.higher_ranked.clear();
        node.raw.transfer_leader(to.0);
    }
}

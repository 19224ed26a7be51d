//! The driver's part in elections and leadership transfers.

use raft::{Raft, StateRole};
use urd_base::ids::{Index, MemberId, Term};
use urd_base::random::SplitMix64;
use urd_wal::disk::Disk;

use super::super::fatal::Fatal;
use super::super::options::Options;
use super::super::window::Window;
use super::Driver;

/// Draws the election timeouts. raft-rs would use a random generator without a seed, and tests could not be repeated.
pub(super) struct ElectionTimeout {
    random: SplitMix64,
    /// The term and role for which `ticks` was drawn, and whether the disk was slow.
    role: (u64, StateRole, bool),
    ticks: usize,
    /// Whether this member has `--leader-priority` 0, and so lets others campaign first.
    is_reluctant: bool,
}

impl ElectionTimeout {
    pub(super) fn new(options: &Options) -> Self {
        let Options { member, start_id, is_reluctant, .. } = *options;
        // Members must not draw the same timeouts, even if their ids and starts are similar.
        let random = SplitMix64::new(SplitMix64::new(member.0).draw() ^ start_id);
        Self { random, role: (u64::MAX, StateRole::Follower, false), ticks: 0, is_reluctant }
    }

    /// Sets the election timeout, replacing the one that raft-rs draws at each change of role. A member with a slow disk or
    /// priority 0 draws from the upper half of the range, so that other members are elected first.
    pub(super) fn apply(&mut self, raft: &mut Raft<Window>, is_disk_slow: bool) {
        let role = (raft.term, raft.state, is_disk_slow);
        if self.role != role {
            self.role = role;
            let timeout = raft.election_timeout();
            let least = if is_disk_slow || self.is_reluctant { timeout / 2 } else { 0 };
            let extra = self.random.draw() % (timeout - least) as u64;
            self.ticks = timeout + least + extra as usize;
        }
        raft.set_randomized_election_timeout(self.ticks);
    }
}

/// Another member's log, as the leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// Last entry known to be the same in the follower's log and the leader's.
    pub matched: Index,
    /// Whether the follower responded within an election timeout.
    pub is_active: bool,
    /// False for a learner.
    pub is_voter: bool,
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Starts an election if this member is the only voter: it need not wait for a timeout.
    pub(crate) fn campaign_if_alone(&mut self) -> Result<(), Fatal> {
        if self.is_alone() && !self.must_not_campaign() {
            self.node.campaign()?;
        }
        Ok(())
    }

    /// The current term of raft.
    pub fn term(&self) -> Term {
        Term(self.node.raft.term)
    }

    /// The leader, if one is known.
    pub fn leader(&self) -> Option<MemberId> {
        (self.node.raft.leader_id != 0).then_some(MemberId(self.node.raft.leader_id))
    }

    /// Whether this member is the leader and has committed an entry of its term, so that it can serve clients.
    pub fn leads(&self) -> bool {
        self.removal.is_member()
            && self.node.raft.state == StateRole::Leader
            && self.node.is_ready_to_serve()
    }

    /// The leader's knowledge of a member. `None` on other members, and for unknown ids.
    pub(crate) fn follower(&self, member: MemberId) -> Option<Follower> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return None;
        }
        raft.prs().get(member.0).map(|progress| Follower {
            matched: Index(progress.matched),
            is_active: progress.recent_active || member.0 == raft.id,
            is_voter: raft.prs().conf().voters().contains(member.0),
        })
    }

    /// Starts a leadership transfer. raft-rs gives up after an election timeout. [`Driver::leader`] shows the result.
    pub fn transfer_leader(&mut self, to: MemberId) {
        self.node.transfer_leader(to.0);
    }

    /// Whether a leadership transfer is in progress.
    pub(crate) fn is_transferring(&self) -> bool {
        self.node.is_transferring()
    }

    /// The best target for a leadership transfer: of the voters that responded lately, the one with the highest priority, and
    /// then with the longest log. One with a slow disk is the last choice.
    pub(crate) fn successor(&self, priority: impl Fn(MemberId) -> Option<u32>) -> Option<MemberId> {
        let active = self.node.other_voters().filter(|(_, progress)| progress.recent_active);
        let active = active.map(|(id, progress)| (MemberId(id), progress.matched));
        let best =
            active.max_by_key(|&(id, matched)| (self.has_fast_disk(id), priority(id), matched, id));
        best.map(|(id, _)| id).filter(|_| self.node.raft.state == StateRole::Leader)
    }

    /// Whether this member is the only one.
    pub fn is_alone(&self) -> bool {
        self.node.is_alone()
    }
}

//! The election timeout, and campaigns before it has passed.

use raft::{Raft, StateRole};
use urd_base::random::SplitMix64;
use urd_wal::disk::Disk;

use super::super::fatal::Fatal;
use super::super::options::DriverOptions;
use super::super::window::EntryWindow;
use super::Driver;

/// Draws the election timeouts. raft-rs would use a random generator without a seed, and tests could not be repeated.
pub(super) struct ElectionTimeout {
    random: SplitMix64,
    /// The term, the raft role and whether the disk was slow, as of the last draw of the election timeout.
    role: (u64, StateRole, bool),
    ticks: usize,
    /// Whether this member has `--leader-priority` 0, and so lets others campaign first.
    is_reluctant: bool,
}

impl ElectionTimeout {
    pub(super) fn new(options: &DriverOptions) -> Self {
        let DriverOptions { member, start_id, is_reluctant, .. } = *options;
        // Hash the member id first: a plain XOR with `start_id` could give two members the same seed, and so equal timeouts.
        let random = SplitMix64::new(SplitMix64::new(member.0).draw() ^ start_id);
        Self { random, role: (u64::MAX, StateRole::Follower, false), ticks: 0, is_reluctant }
    }

    /// Sets the election timeout, replacing the one that raft-rs draws at each change of role. A member with a slow disk or
    /// priority 0 draws from the upper half of the range, so that other members are elected first.
    fn apply(&mut self, raft: &mut Raft<EntryWindow>, is_disk_slow: bool) {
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

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Starts an election if this member is the only voter: it need not wait for a timeout.
    pub(crate) fn campaign_if_alone(&mut self) -> Result<(), Fatal> {
        if self.node.is_alone() && !self.node.must_not_campaign() {
            self.node.raw.campaign()?;
            self.mark_term();
        }
        Ok(())
    }

    /// Makes this follower grant pre-votes at once. Its term and its vote stay, and the leader's next message undoes it.
    pub(crate) fn forget_leader(&mut self) {
        assert!(self.node.may_suspect(), "invariant: only a voter with pre-votes suspects");
        self.node.raw.raft.leader_id = raft::INVALID_ID;
    }

    /// Asks for pre-votes now, unless this member's disk is busy with a vote or stalls.
    pub(crate) fn campaign(&mut self) -> Result<(), Fatal> {
        let is_disk_busy = self.writer.vote_in_flight().is_some() || self.disks.write_ticks() > 0;
        if self.node.may_suspect() && !self.node.must_not_campaign() && !is_disk_busy {
            self.node.raw.campaign()?;
            self.mark_term();
            self.update_election_timeout();
        }
        Ok(())
    }

    /// Ends this member's request for pre-votes, so that it does not split the votes with another candidate.
    pub(crate) fn withdraw(&mut self) {
        let raft = &mut self.node.raw.raft;
        if raft.state == StateRole::PreCandidate {
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
            self.update_election_timeout();
        }
    }

    pub(super) fn update_election_timeout(&mut self) {
        self.election_timeout.apply(&mut self.node.raw.raft, self.disks.speeds.is_own_slow());
    }
}

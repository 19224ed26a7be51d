//! The election timeout, and campaigns before it has passed.

use raft::{Raft, StateRole};
use urd_base::random::SplitMix64;
use urd_wal::disk::Disk;

use super::super::fatal::Fatal;
use super::super::options::DriverOptions;
use super::super::window::EntryWindow;
use super::Driver;

/// Draws the election timeouts. raft-rs would use a random generator without a seed, and tests
/// could not be repeated.
pub(super) struct ElectionTimeout {
    random: SplitMix64,
    /// The term, the raft role and whether the disk was slow, as of the last draw of the election
    /// timeout, if any.
    drawn_for: Option<(u64, StateRole, bool)>,
    timeout_ticks: usize,
    has_priority_zero: bool,
}

impl ElectionTimeout {
    pub(super) fn new(options: &DriverOptions) -> Self {
        let DriverOptions { member, start_id, has_priority_zero, .. } = *options;
        // Hash the member id first: a plain XOR with `start_id` could give two members the same
        // seed, and so equal timeouts.
        let random = SplitMix64::new(SplitMix64::new(member.0).draw() ^ start_id);
        Self { random, drawn_for: None, timeout_ticks: 0, has_priority_zero }
    }

    /// Sets the election timeout, replacing the one that raft-rs draws at each change of role. A
    /// member with a slow disk or priority 0 draws from the upper half of the range, so that other
    /// members are elected first.
    fn apply(&mut self, raft: &mut Raft<EntryWindow>, is_disk_slow: bool) {
        let situation = (raft.term, raft.state, is_disk_slow);
        if self.drawn_for != Some(situation) {
            self.drawn_for = Some(situation);
            let min_ticks = raft.election_timeout();
            let least_extra_ticks =
                if is_disk_slow || self.has_priority_zero { min_ticks / 2 } else { 0 };
            let random_ticks = self.random.draw() % (min_ticks - least_extra_ticks) as u64;
            self.timeout_ticks = min_ticks + least_extra_ticks + random_ticks as usize;
        }
        raft.set_randomized_election_timeout(self.timeout_ticks);
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Starts an election if this member is the cluster's only one: it need not wait for a timeout.
    pub(crate) fn campaign_if_alone(&mut self) -> Result<(), Fatal> {
        if self.node.is_alone() && !self.node.would_campaign_panic() {
            self.node.raw.campaign()?;
            self.write_term_nonce();
        }
        Ok(())
    }

    /// Forgets a suspected leader, so that this follower grants pre-votes before its election
    /// timeout. Its term and vote stay, and the leader's next message undoes this. Pre-votes must
    /// be enabled, or a wrong guess could depose a healthy leader.
    pub(crate) fn forget_leader(&mut self) {
        assert!(
            self.node.may_campaign_early(),
            "invariant: only a voter with pre-votes forgets its leader"
        );
        self.node.raw.raft.leader_id = raft::INVALID_ID;
    }

    /// Asks for pre-votes now, unless this member's disk is writing a vote, or has had a log write
    /// in flight for a whole tick.
    pub(crate) fn campaign(&mut self) -> Result<(), Fatal> {
        let is_disk_busy = self.writer.vote_in_flight().is_some() || self.disks.is_stalled();
        if self.node.may_campaign_early() && !self.node.would_campaign_panic() && !is_disk_busy {
            // The voters may still be writing their votes, which a new campaign would discard.
            if self.node.is_unopposed_candidate() {
                self.node.repeat_vote_requests();
                return Ok(());
            }
            self.node.raw.campaign()?;
            // A sole voter wins at once.
            self.write_term_nonce();
            self.update_election_timeout();
        }
        Ok(())
    }

    /// Ends this member's request for pre-votes, so that it does not split the votes with another
    /// candidate.
    pub(crate) fn withdraw_pre_vote_request(&mut self) {
        let raft = &mut self.node.raw.raft;
        if raft.state == StateRole::PreCandidate {
            raft.become_follower(raft.term, raft::INVALID_ID);
            self.update_election_timeout();
        }
    }

    pub(super) fn update_election_timeout(&mut self) {
        self.election_timeout.apply(&mut self.node.raw.raft, self.disks.speeds.is_own_slow());
    }
}

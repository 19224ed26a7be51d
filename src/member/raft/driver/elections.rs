//! The election timeout.

use raft::{Raft, StateRole};
use urd_base::random::SplitMix64;

use super::super::options::Options;
use super::super::window::Window;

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
    pub(super) fn new(options: &Options) -> Self {
        let Options { member, start_id, is_reluctant, .. } = *options;
        // Hash the member id first: a plain XOR with `start_id` could give two members the same seed, and so equal timeouts.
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

//! The results of the entries that one pass has applied.

use bytes::Bytes;
use urd_store::CommandOutcome;
use urd_store::lease::LeaseChange;

use crate::raft::DriverOutput;
use crate::waiters::{Proposal, ReadWaiter};

/// The driver's output during one pass, kept for the responses at the end of the pass.
pub type PassResults = DriverOutput<Proposal, ReadWaiter>;

impl PassResults {
    /// The outcomes, grouped by entry. This member's own proposals come first.
    pub fn outcomes(&self) -> impl Iterator<Item = &Vec<CommandOutcome>> + Clone {
        let own = self.outcomes.iter().map(|(_proposal, outcomes)| outcomes);
        own.chain(&self.other_outcomes)
    }

    #[must_use]
    pub fn leases(&self) -> &[LeaseChange] {
        &self.lease_changes
    }

    /// The encoded requests of this member's first applied proposal, not counting membership
    /// changes.
    #[must_use]
    pub fn first_entry(&self) -> Option<&Bytes> {
        self.outcomes.iter().find_map(|(proposal, _)| Some(&proposal.origin.as_ref()?.batch_bytes))
    }
}

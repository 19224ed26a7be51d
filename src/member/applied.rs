//! The results of the entries that one pass has applied.

use bytes::Bytes;
use urd_store::CommandOutcome;
use urd_store::lease::LeaseChange;

use crate::raft::DriverOutput;
use crate::waiters::{Proposal, ReadWaiter};

/// The driver's output during one pass of the member's loop. The results of applied entries stay in it for the responses at the
/// pass's end.
pub type PassResults = DriverOutput<Proposal, ReadWaiter>;

impl PassResults {
    /// The outcomes of all requests applied in this iteration of the member's loop, grouped by raft entry: first the entries for
    /// which a proposal of this member waits, then all others.
    pub fn outcomes(&self) -> impl Iterator<Item = &Vec<CommandOutcome>> + Clone {
        let own = self.outcomes.iter().map(|(_proposal, outcomes)| outcomes);
        own.chain(&self.other_outcomes)
    }

    /// The grants and revocations of leases that were applied in this iteration of the member's loop.
    #[must_use]
    pub fn leases(&self) -> &[LeaseChange] {
        &self.lease_changes
    }

    /// The encoded requests of this member's first proposal that was applied in this iteration of its loop, if any. A proposal
    /// keeps them in its `origin`. Membership changes have none, and are skipped.
    #[must_use]
    pub fn first_entry(&self) -> Option<&Bytes> {
        self.outcomes.iter().find_map(|(proposal, _)| Some(&proposal.origin.as_ref()?.batch_bytes))
    }
}

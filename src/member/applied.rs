//! The results of the entries that one pass has applied.

use bytes::Bytes;
use urd_store::lease::LeaseChange;
use urd_store::{CommandOutcome, auth};

use crate::raft::pending::UnknownOutcome;
use crate::waiters::{Proposal, ReadWaiter};

/// The results of the raft entries that one pass of the member's loop has applied, kept for the responses at the pass's end.
#[derive(Default)]
pub struct PassResults {
    /// Applied proposals of this member, with an outcome for each request.
    pub(super) outcomes: Vec<(Proposal, Vec<CommandOutcome>)>,
    /// Outcomes of other members' proposals.
    pub(super) other_outcomes: Vec<Vec<CommandOutcome>>,
    pub(super) leases: Vec<LeaseChange>,
    pub(super) logins: Vec<auth::TokenChange>,
    pub(super) has_member_changes: bool,
    /// Proposals that were lost with their leader, and may be proposed again.
    pub(super) not_applied: Vec<Proposal>,
    /// Proposals that may or may not have been applied: this member will never learn their outcome.
    pub(super) lost: Vec<UnknownOutcome<Proposal>>,
    /// Linearizable reads and lease requests that can be served, because their read index is applied.
    pub(super) readable: Vec<ReadWaiter>,
}

impl PassResults {
    /// The outcomes of all requests that this pass has applied, grouped by raft entry.
    pub fn outcomes(&self) -> impl Iterator<Item = &Vec<CommandOutcome>> + Clone {
        let own = self.outcomes.iter().map(|(_, outcomes)| outcomes);
        own.chain(&self.other_outcomes)
    }

    /// The grants and revocations of leases in the entries that this pass has applied.
    #[must_use]
    pub fn leases(&self) -> &[LeaseChange] {
        &self.leases
    }

    /// The encoded requests of the pass's first applied proposal of this member, if any. Membership changes do not count.
    #[must_use]
    pub fn first_entry(&self) -> Option<&Bytes> {
        self.outcomes.iter().find_map(|(proposal, _)| Some(&proposal.origin.as_ref()?.entry))
    }
}

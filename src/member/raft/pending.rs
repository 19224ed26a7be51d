//! Proposals of this member that wait for their outcome.
//!
//! A follower's proposal is appended by the leader, so the follower does not know the entry's index
//! and term. It recognizes the entry by the [`ProposalId`] in the entry's context when the entry is
//! applied. An id is never used twice, so entries of other members and of earlier starts match no
//! proposal.
//!
//! A proposal may have no outcome, because a message was lost, the leader accepted none during a
//! transfer, or another leader replaced the entry. The member learns this when it applies an entry
//! of a later term: all entries of earlier terms have been applied before it
//! ([`PendingProposals::end_former_terms`]).
//! - A proposal that is *bound* to its term was not applied and never will be, because only the
//!   leader of that term may append it. It can be proposed again.
//! - Otherwise a delayed message may still bring it to a later leader. Then the error leaves the
//!   outcome open ([`Unavailable::leaves_outcome_open`]), as after a timeout
//!   ([`PendingProposals::expire`]).

use std::collections::BTreeMap;

use bytes::Bytes;
use urd_base::coverage::RarePath;
use urd_base::error::Unavailable;
use urd_base::ids::{MemberId, Term};

/// Identifies a proposal in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProposalId {
    member: MemberId,
    /// A number that differs at each start of the member, so that proposal ids stay unique across
    /// restarts.
    start_id: u64,
    sequence: u64,
}

impl ProposalId {
    pub(super) const BYTES: usize = 24;

    pub(super) fn to_bytes(self) -> [u8; Self::BYTES] {
        let numbers = [self.member.0, self.start_id, self.sequence].map(u64::to_le_bytes);
        numbers.as_flattened().try_into().expect("invariant: three numbers")
    }

    /// Reads the proposal id at the start of a raft entry's context. A leader's empty entry has
    /// none.
    pub(super) fn from_context(context: &[u8]) -> Option<Self> {
        let [member, start_id, sequence] =
            context.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        Some(Self { member: MemberId(member), start_id, sequence })
    }
}

/// The encoded membership change that follows the proposal id in a raft entry's `context`. `None`
/// if nothing follows.
pub(crate) fn batch_in_context(context: &Bytes) -> Option<Bytes> {
    if context.len() <= ProposalId::BYTES {
        return None;
    }
    Some(context.slice(ProposalId::BYTES..))
}

/// A proposal whose outcome this member will not learn, with the error for its requests.
pub type UnknownOutcome<P> = (Unavailable, P);

/// Proposals that wait for their entry to be applied. `P` is the caller's data for a proposal.
#[derive(Debug)]
pub(super) struct PendingProposals<P> {
    /// The newest id that was given out. Before the first one, its sequence number is 0.
    last_id: ProposalId,
    /// The proposals without an outcome, by sequence number. Invariant: their ticks and terms never
    /// decrease.
    waiting: BTreeMap<u64, Waiting<P>>,
}

#[derive(Debug)]
struct Waiting<P> {
    proposed_tick: u64,
    term: Term,
    /// Whether it is safe to propose this again if `term` ends without its entry being applied
    /// here.
    may_repeat_if_lost: bool,
    proposal: P,
}

/// Proposals of former terms that have no outcome.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FormerTermProposals<P> {
    /// Proposals that were not applied, and never will be.
    pub(super) not_applied: Vec<P>,
    pub(super) unknown: Vec<UnknownOutcome<P>>,
}

impl<P> PendingProposals<P> {
    pub(super) fn new(member: MemberId, start_id: u64) -> Self {
        Self { last_id: ProposalId { member, start_id, sequence: 0 }, waiting: BTreeMap::new() }
    }

    pub(super) fn next_id(&mut self) -> ProposalId {
        self.last_id.sequence += 1;
        self.last_id
    }

    /// Adds a proposal, made at `tick` in `term`. `id` must be the newest. Set `may_repeat_if_lost`
    /// only if no leader of a later term can append it.
    pub(super) fn insert(
        &mut self,
        id: ProposalId,
        tick: u64,
        term: Term,
        may_repeat_if_lost: bool,
        proposal: P,
    ) {
        assert_eq!(
            id.sequence, self.last_id.sequence,
            "invariant: proposals are added in the order of their ids"
        );
        debug_assert!(
            self.waiting
                .last_key_value()
                .is_none_or(|(_, it)| it.proposed_tick <= tick && it.term <= term),
            "invariant: ticks and terms of proposals never decrease"
        );
        self.waiting.insert(
            id.sequence,
            Waiting { proposed_tick: tick, term, may_repeat_if_lost, proposal },
        );
    }

    /// Removes and returns the proposal whose id is in `context`, if this member waits for it.
    pub(super) fn take(&mut self, context: &[u8]) -> Option<P> {
        let id = ProposalId::from_context(context)?;
        if (id.member, id.start_id) != (self.last_id.member, self.last_id.start_id) {
            return None;
        }
        self.waiting.remove(&id.sequence).map(|waiting| waiting.proposal)
    }

    pub(super) fn oldest_first(&self) -> impl Iterator<Item = &P> {
        self.waiting.values().map(|waiting| &waiting.proposal)
    }

    /// Removes the proposals made before `cutoff_tick`, and returns them as timed out. They may
    /// still be applied.
    pub(super) fn expire(&mut self, cutoff_tick: u64) -> Vec<UnknownOutcome<P>> {
        let mut expired = Vec::new();
        while let Some(oldest) = self.waiting.first_entry()
            && oldest.get().proposed_tick < cutoff_tick
        {
            expired.push((Unavailable::TimedOut, oldest.remove().proposal));
        }
        expired
    }

    /// Removes the proposals of terms before `term`. Call it once an entry of `term` is applied.
    pub(super) fn end_former_terms(&mut self, term: Term) -> FormerTermProposals<P> {
        let mut former = FormerTermProposals { not_applied: Vec::new(), unknown: Vec::new() };
        while let Some(oldest) = self.waiting.first_entry()
            && oldest.get().term < term
        {
            let Waiting { may_repeat_if_lost, proposal, .. } = oldest.remove();
            RarePath::UnknownOutcome.mark_test_coverage_if(!may_repeat_if_lost);
            if may_repeat_if_lost {
                former.not_applied.push(proposal);
            } else {
                former.unknown.push((Unavailable::LeaderFailed, proposal));
            }
        }
        former
    }

    /// Keeps all waiting proposals from being proposed again: an installed snapshot may contain
    /// their entries.
    pub(super) fn forbid_repeating_all(&mut self) {
        for waiting in self.waiting.values_mut() {
            waiting.may_repeat_if_lost = false;
        }
    }

    /// Gives up on all proposals, because this member was removed.
    pub(super) fn fail_all(&mut self) -> Vec<UnknownOutcome<P>> {
        self.expire(u64::MAX)
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use urd_base::error::Unavailable::{LeaderFailed, TimedOut};

    use super::*;

    /// Unbound proposals made at the given ticks, in a new term every second tick, and their
    /// encoded ids.
    fn pending(
        proposals: &[(u64, &'static str)],
    ) -> (PendingProposals<&'static str>, Vec<[u8; 24]>) {
        let mut pending = PendingProposals::new(MemberId(7), 3);
        let ids = proposals.iter().map(|(tick, proposal)| {
            let id = pending.next_id();
            pending.insert(id, *tick, Term(tick / 2), false, *proposal);
            id.to_bytes()
        });
        let ids = ids.collect();
        (pending, ids)
    }

    #[test]
    fn a_proposal_gets_its_outcome_once() {
        let (mut pending, ids) = pending(&[(1, "a"), (1, "b")]);
        assert_eq!(pending.take(&ids[1]), Some("b"), "leaders may append in another order");
        assert_eq!(pending.take(&ids[0]), Some("a"));
        assert_eq!(pending.take(&ids[0]), None, "an entry that was appended twice");
        assert_eq!(pending.len(), 0);
    }

    #[test]
    fn a_context_may_contain_more_than_the_id() {
        let (mut pending, ids) = pending(&[(1, "a")]);
        let mut context = ids[0].to_vec();
        context.extend_from_slice(b"a membership change");
        assert_eq!(pending.take(&context), Some("a"));
    }

    #[test]
    fn entries_of_other_members_and_starts_match_no_proposal() {
        let (mut pending, ids) = pending(&[(1, "a")]);
        assert_eq!(pending.take(b""), None);
        assert_eq!(pending.take(&ids[0][..23]), None);
        for (member, start_id) in [(8, 3), (7, 4)] {
            let other = PendingProposals::<()>::new(MemberId(member), start_id).next_id();
            assert_eq!(pending.take(&other.to_bytes()), None);
        }
        assert_eq!(pending.len(), 1);
    }

    #[test]
    fn proposals_time_out() {
        let (mut pending, ids) = pending(&[(1, "a"), (2, "b"), (3, "c")]);
        assert_eq!(pending.expire(3), [(TimedOut, "a"), (TimedOut, "b")]);
        assert_eq!(pending.take(&ids[0]), None, "it was applied after the timeout");
        assert_eq!(pending.fail_all(), [(TimedOut, "c")]);
    }

    #[test]
    fn proposals_of_former_terms_are_given_up() {
        let (mut pending, ids) = pending(&[(2, "a"), (3, "b"), (4, "c")]);
        assert_eq!(pending.end_former_terms(Term(1)).unknown, []);
        assert_eq!(pending.take(&ids[0]), Some("a"));
        assert_eq!(pending.end_former_terms(Term(2)).unknown, [(LeaderFailed, "b")]);
        assert_eq!(pending.len(), 1);
    }

    #[test]
    fn bound_proposals_of_former_terms_were_not_applied_unless_a_snapshot_may_have_them() {
        let mut pending = PendingProposals::new(MemberId(7), 3);
        for (proposal, may_repeat_if_lost) in [("a", true), ("b", false), ("c", true)] {
            let id = pending.next_id();
            pending.insert(id, 1, Term(1), may_repeat_if_lost, proposal);
        }
        let former = pending.end_former_terms(Term(2));
        assert_eq!((former.not_applied, former.unknown.len()), (vec!["a", "c"], 1));

        let id = pending.next_id();
        pending.insert(id, 2, Term(2), true, "d");
        pending.forbid_repeating_all();
        assert_eq!(pending.end_former_terms(Term(3)).unknown, [(LeaderFailed, "d")]);
    }

    #[test]
    fn the_error_of_an_unknown_outcome_leaves_it_open() {
        let (mut pending, _) = pending(&[(2, "a"), (4, "b"), (6, "c")]);
        let mut given_up = pending.end_former_terms(Term(2)).unknown;
        given_up.extend(pending.expire(5));
        given_up.extend(pending.fail_all());
        assert_eq!(given_up.len(), 3);
        assert!(given_up.iter().all(|(reason, _)| reason.leaves_outcome_open()), "{given_up:?}");
    }
}

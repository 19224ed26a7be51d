//! Shows whether two members of one log have the same entries.
//!
//! Raft takes entries with equal indexes and terms for equal. That fails if members run on older copies of their directories:
//! they vote again in terms that they have forgotten. Such a fork always begins with an election. So the first entry of each term
//! has a random number, its [`TermNonce`]. Without a fork, raft guarantees three things:
//!
//! - A term has one leader, and so one mark.
//! - Members that have applied an index have the same entry there.
//! - A leader has all entries that were committed before its term, so its mark comes after them.

use serde::{Deserialize, Serialize};
use urd_base::ids::Index;
use urd_store::history::TermNonce;

use crate::published::Published;

/// The newest marks of a member's store and log. A member without a store has none, and agrees with all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermNonces {
    /// The index of the store's last entry. Marks after it are only in the log.
    pub applied: u64,
    /// The member's raft term. No applied entry was committed in a later one.
    pub term: u64,
    /// In the order of the log. An encoded card has at most [`TERM_NONCES_MAX`](urd_store::history::TERM_NONCES_MAX).
    pub newest: Vec<TermNonce>,
}

impl TermNonces {
    /// The marks of a member's store and of its unapplied entries. A mark is the random number in the first entry of a term:
    /// members compare them to notice that their logs have forked.
    #[must_use]
    pub fn of(published: &Published) -> Self {
        let view = &published.view;
        let newest = [&view.members().recorded().nonces[..], &published.unapplied_nonces].concat();
        Self { applied: view.applied().0, term: published.term.0, newest }
    }

    /// The first index at which two members' raft logs are known to have forked, if any. Each leader puts a random number, its
    /// mark, into its term's first entry. A member contradicts another if it has a different mark for the same term, or a mark
    /// that the other should have applied and has not.
    #[must_use]
    pub fn fork(&self, other: &Self) -> Option<Index> {
        self.contradicted_by(other).chain(other.contradicted_by(self)).min()
    }

    /// The indexes at which `other` has an entry that cannot be in this member's log. Entries are compared by their marks: a mark
    /// is the random number in the first entry of a term.
    fn contradicted_by(&self, other: &Self) -> impl Iterator<Item = Index> {
        let is_contradiction = |nonce: &&TermNonce| {
            if let Some(own_nonce) =
                self.newest.iter().find(|own_nonce| own_nonce.term == nonce.term)
            {
                return own_nonce != *nonce;
            }
            // This member has no mark of that term. That proves nothing before its oldest mark: a store keeps only its newest
            // marks, and loses all if it is converted to etcd's format and back.
            let is_within_own_nonces =
                self.newest.first().is_some_and(|oldest| oldest.index <= nonce.index);
            // A later leader may rightly have replaced the marked entry, unless `other` has applied it, or this member's current
            // raft term (`self.term`) is not later than the entry's.
            let cannot_be_replaced = nonce.index <= other.applied || nonce.term >= self.term;
            is_within_own_nonces && cannot_be_replaced && nonce.index <= self.applied
        };
        other.newest.iter().filter(is_contradiction).map(|nonce| Index(nonce.index))
    }
}

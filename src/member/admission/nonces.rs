//! Detects that the logs of two members with the same log id have forked.
//!
//! Raft assumes that entries with the same index and term are equal. That fails if members run on
//! older copies of their directories, because they vote again in terms that they have forgotten.
//! Such a fork always begins with an election, so the first entry of each term carries a random
//! number, its [`TermNonce`]. Without a fork, raft guarantees three things:
//!
//! - A term has one leader, and so one nonce.
//! - Members that have applied an index have the same entry there.
//! - A leader has all entries that were committed before its term, so its nonce comes after them.
//!
//! The terms that etcd leads have no nonce, so a member that comes from etcd shows its
//! [`LastEtcdEntry`] instead.

use serde::{Deserialize, Serialize};
use urd_base::ids::Index;
use urd_store::history::TermNonce;

use crate::published::Published;

/// The last entry that a member had applied at its takeover, in a term that etcd has led.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastEtcdEntry {
    pub index: u64,
    pub term: u64,
}

impl LastEtcdEntry {
    /// An index at which the log of `other` has forked from this member's.
    ///
    /// A revert drops all nonces, so Urd has led every term from the oldest nonce of `other` to its
    /// last applied entry. In a common log, that period lies wholly before or after this entry.
    pub(super) fn fork(self, other: &TermNonces) -> Option<Index> {
        let mut applied = other.newest.iter().filter(|nonce| nonce.index <= other.applied);
        let first = applied.next()?;
        let last = applied.next_back().unwrap_or(first);
        let is_before = other.applied < self.index && last.term < self.term;
        let is_after = first.index > self.index && first.term > self.term;
        (!is_before && !is_after).then_some(Index(self.index.max(first.index)))
    }
}

/// The newest nonces in a member's store and log. A member without a store has none, and agrees
/// with everyone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermNonces {
    /// The index of the store's last entry. Later nonces are only in the log.
    pub applied: u64,
    /// The member's raft term. No applied entry was committed in a later one.
    pub term: u64,
    /// In log order. A handshake carries at most
    /// [`TERM_NONCES_MAX`](urd_store::history::TERM_NONCES_MAX).
    pub newest: Vec<TermNonce>,
}

impl TermNonces {
    #[must_use]
    pub fn of(published: &Published) -> Self {
        let view = &published.view;
        let newest = [&view.members().recorded().nonces[..], &published.unapplied_nonces].concat();
        Self { applied: view.applied().0, term: published.term.0, newest }
    }

    /// The first index at which the two logs are known to have forked, if any.
    #[must_use]
    pub fn fork(&self, other: &Self) -> Option<Index> {
        self.contradicted_by(other).chain(other.contradicted_by(self)).min()
    }

    /// The indexes at which `other` has a different nonce for the same term, or one that this
    /// member should have applied and has not.
    fn contradicted_by(&self, other: &Self) -> impl Iterator<Item = Index> {
        let is_contradiction = |nonce: &&TermNonce| {
            if let Some(own_nonce) =
                self.newest.iter().find(|own_nonce| own_nonce.term == nonce.term)
            {
                return own_nonce != *nonce;
            }
            // A missing nonce proves nothing before our oldest one: a store keeps only the newest,
            // and loses all if it is converted to etcd's format and back.
            let is_within_own_nonces =
                self.newest.first().is_some_and(|oldest| oldest.index <= nonce.index);
            // A later leader may legitimately have replaced the entry, unless `other` has applied
            // it or we have seen no later term.
            let cannot_be_replaced = nonce.index <= other.applied || nonce.term >= self.term;
            is_within_own_nonces && cannot_be_replaced && nonce.index <= self.applied
        };
        other.newest.iter().filter(is_contradiction).map(|nonce| Index(nonce.index))
    }
}

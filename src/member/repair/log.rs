//! The intact tail of a damaged log. A repair prepends the missing entries to it.
//!
//! An index and a term identify an entry, and with it all entries before it. So any log that has
//! the first entry of the tail has the right entry before it.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::eraftpb::HardState;
use urd_base::ids::{Index, Term};
use urd_store::Stamp;

use super::pieces::{WantedPiece, term_of};

#[derive(Clone)]
pub(super) struct Tail {
    pub(super) index_before_first: u64,
    /// Encoded as in the log.
    entries: VecDeque<Bytes>,
    pub(super) hard_state: HardState,
}

impl Tail {
    pub(super) fn new(index_before_first: u64, entries: Vec<Bytes>, hard_state: HardState) -> Self {
        Self { index_before_first, entries: entries.into(), hard_state }
    }

    /// The log takes each entry as two slices. These are encoded whole, so the second is empty.
    pub(super) fn payloads(&self) -> Vec<[&[u8]; 2]> {
        self.entries.iter().map(|payload| [&payload[..], &[]]).collect()
    }

    fn first_term(&self) -> Option<Term> {
        term_of(self.entries.front()?)
    }

    /// The lowest snapshot index from which the tail can continue. That is `index_before_first`
    /// only if that entry is known to be committed, since another leader may otherwise have
    /// replaced it.
    pub(super) fn min_snapshot_index(&self) -> Index {
        let is_certain =
            self.entries.is_empty() || self.hard_state.commit >= self.index_before_first;
        if is_certain { Index(self.index_before_first) } else { Index(self.index_before_first + 1) }
    }

    /// Whether the tail continues the store without a gap.
    pub(super) fn continues(&self, store_end: Stamp) -> bool {
        // If the store's last entry and the tail's first have the same term, one leader appended
        // both.
        store_end.index >= self.min_snapshot_index()
            || store_end.index.0 == self.index_before_first
                && self.first_term() == Some(store_end.term)
    }

    /// `None` if the tail is empty or already continues the store.
    pub(super) fn next_missing_entry(&self, store_end: Stamp) -> Option<WantedPiece> {
        let term = self.first_term()?;
        if self.continues(store_end) {
            return None;
        }
        Some(WantedPiece::EntryBefore { index: Index(self.index_before_first + 1), term })
    }

    /// Returns false, and changes nothing, if the entry cannot precede the tail.
    pub(super) fn prepend(&mut self, payload: Bytes) -> bool {
        let is_valid = self.index_before_first > 0
            && term_of(&payload).is_some_and(|it| Some(it) <= self.first_term());
        if is_valid {
            self.index_before_first -= 1;
            self.entries.push_front(payload);
        }
        is_valid
    }
}

//! The intact tail of a damaged log. A repair prepends the missing entries to it.
//!
//! An index and a term identify an entry, and with it all entries before it. So any log that has the first entry of the tail has
//! the right entry before it.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::eraftpb::HardState;
use urd_base::ids::{Index, Term};
use urd_store::Stamp;

use super::pieces::{WantedPiece, term_of};

#[derive(Clone)]
pub(super) struct Tail {
    /// The raft index just before the first entry of the damaged log's intact tail.
    pub(super) index_before_first: u64,
    /// The raft entries of the damaged log's intact tail, from index `index_before_first + 1` on, encoded as in the log.
    entries: VecDeque<Bytes>,
    pub(super) hard_state: HardState,
}

impl Tail {
    /// The intact end of a damaged log. The first of the encoded `entries` has the index `index_before_first + 1`.
    pub(super) fn new(index_before_first: u64, entries: Vec<Bytes>, hard_state: HardState) -> Self {
        Self { index_before_first, entries: entries.into(), hard_state }
    }

    /// The entries in the form that the log writes: two slices to concatenate, usually head and data. These entries are encoded
    /// whole, so the second slice is empty.
    pub(super) fn payloads(&self) -> Vec<[&[u8]; 2]> {
        self.entries.iter().map(|payload| [&payload[..], &[]]).collect()
    }

    fn first_term(&self) -> Option<Term> {
        term_of(self.entries.front()?)
    }

    /// The lowest snapshot index from which the damaged log's intact tail can continue. That is the index just before the tail,
    /// if that entry is known to be committed. Otherwise it is the tail's first index, as the entry before may be replaced.
    pub(super) fn min_snapshot_index(&self) -> Index {
        let is_certain =
            self.entries.is_empty() || self.hard_state.commit >= self.index_before_first;
        if is_certain { Index(self.index_before_first) } else { Index(self.index_before_first + 1) }
    }

    /// Whether the intact tail of a damaged log continues the store without a gap. `store_end` is the index and term of the
    /// store's last entry.
    pub(super) fn continues(&self, store_end: Stamp) -> bool {
        // `min_snapshot_index` is `index_before_first` if that lost entry is known to be committed. Otherwise it is one higher,
        // since the store may have another leader's entry there. A store that ends there still fits if its last entry and the
        // tail's first have the same term: one leader appended both.
        store_end.index >= self.min_snapshot_index()
            || store_end.index.0 == self.index_before_first
                && self.first_term() == Some(store_end.term)
    }

    /// The request to peers for the entry before the damaged log's intact tail. `None` if the tail is empty or continues the
    /// store, whose last entry is `store_end`.
    pub(super) fn next_missing_entry(&self, store_end: Stamp) -> Option<WantedPiece> {
        let term = self.first_term()?;
        if self.continues(store_end) {
            return None;
        }
        Some(WantedPiece::EntryBefore { index: Index(self.index_before_first + 1), term })
    }

    /// Prepends an encoded entry to the damaged log's intact tail. Returns false, and changes nothing, if the entry's term is
    /// unreadable or higher than the next entry's, or if the tail already begins at index 1.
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

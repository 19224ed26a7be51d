//! The hashes of entries, which link the files of an archive. One shows whether two members have
//! the same log up to its entry.
//!
//! Two copies of a data directory have the same timeline, and use the same indexes and terms for
//! different entries. But each proposal has an id with a random number of the process that made it,
//! and that process belongs to one copy. So members that have the same proposal at an index have
//! the same log up to there. The hash covers that id and the entry. An entry without a proposal,
//! such as a leader's first one, takes the hash of the previous entry instead.
//!
//! A copy of a running process, as in a snapshot of a VM's memory, repeats the ids. Then only the
//! entry's bytes differ.

use std::fmt;

use urd_base::ids::{Index, Term};
use urd_base::random::SplitMix64;

/// Marks a random placeholder for an unknown hash, and all hashes that are derived from one.
const PLACEHOLDER_BIT: u64 = 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryHash(pub u64);

impl EntryHash {
    /// A random value, marked as such, in place of the hash of an entry that the member no longer
    /// has in its log.
    pub(super) fn placeholder(random: u64) -> Self {
        Self(random | PLACEHOLDER_BIT)
    }

    /// `proposal` comes from [`hash_proposal`].
    pub(super) fn of_proposal(proposal: u64, index: Index, term: Term, batch: &[u8]) -> Self {
        Self(hash([proposal, index.0, term.0, crc32fast::hash(batch).into()]) & !PLACEHOLDER_BIT)
    }

    /// The hash of the following entry, if that has no proposal.
    pub(super) fn next(self, index: Index, term: Term, batch: &[u8]) -> Self {
        Self(Self::of_proposal(self.0, index, term, batch).0 | (self.0 & PLACEHOLDER_BIT))
    }

    /// Whether two hashes for one index prove that the logs differ. A placeholder proves nothing.
    pub(super) fn contradicts(self, other: Self) -> bool {
        self != other && (self.0 | other.0) & PLACEHOLDER_BIT == 0
    }
}

impl fmt::Display for EntryHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// `None` for the empty id of an entry without a proposal.
pub(super) fn hash_proposal(id: &[u8]) -> Option<u64> {
    let (words, _) = id.as_chunks();
    if words.is_empty() {
        return None;
    }
    Some(hash(words.iter().copied().map(u64::from_le_bytes)))
}

/// The result is in the names of files, so it must stay the same in all releases.
pub(super) fn hash(words: impl IntoIterator<Item = u64>) -> u64 {
    words.into_iter().fold(0, |state, word| SplitMix64::new(state ^ word).draw())
}

//! Shows whether two members of one log have applied the same entries.
//!
//! Raft takes entries with equal indexes and terms for equal. That fails if members run on older copies of their directories:
//! they vote again in terms that they have forgotten. Such a fork always begins with an election. So each leader begins its term
//! with an entry that has a random number, its [`Mark`]. Members that have applied that index must have the same mark there.

use serde::{Deserialize, Serialize};
use urd_store::View;
use urd_store::history::Mark;

/// The newest marks of a store. A member without a store has none, and agrees with all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks {
    /// The index and the term of the store's last entry.
    pub applied: u64,
    pub term: u64,
    /// In the order of the log. At most [`MARKS_MAX`](urd_store::history::MARKS_MAX).
    pub newest: Vec<Mark>,
}

impl Marks {
    #[must_use]
    pub fn of(view: &View) -> Self {
        let newest = view.members().recorded().marks.clone();
        Self { applied: view.applied().0, term: view.term().0, newest }
    }

    /// The first index at which the two stores are known to have different entries.
    #[must_use]
    pub fn fork(&self, other: &Self) -> Option<u64> {
        let lacked_here = other.newest.iter().filter(|mark| self.contradicts(mark));
        let lacked_there = self.newest.iter().filter(|mark| other.contradicts(mark));
        lacked_here.chain(lacked_there).map(|mark| mark.index).min()
    }

    fn contradicts(&self, mark: &Mark) -> bool {
        // The entry before a mark is of the mark's term too: a leader's first entry is empty.
        if self.applied.checked_add(1) == Some(mark.index) {
            return self.term != mark.term;
        }
        // A store has dropped its oldest marks, or has lost all on its way through etcd's files.
        let is_covered = self.newest.first().is_some_and(|oldest| oldest.index <= mark.index);
        is_covered && mark.index <= self.applied && !self.newest.contains(mark)
    }
}

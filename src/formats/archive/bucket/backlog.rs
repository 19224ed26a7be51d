//! The newest applied entries, in memory. Every member keeps those that the bucket lacks, so any of them can go on uploading.

use std::collections::VecDeque;

use urd_base::ids::Index;

use crate::archive::file::Record;

/// Most bytes of raft entries kept in memory for upload. Beyond it, the oldest are dropped, and the archive has a gap.
const BYTES_MAX: usize = if cfg!(test) { 1000 } else { 128 << 20 };
/// Estimated memory overhead of a raft entry in the upload backlog, in addition to its payload.
const ENTRY_BYTES: usize = 128;

/// The newest applied entries, kept in memory for upload. Invariant: the indexes are consecutive.
#[derive(Default)]
pub(super) struct Backlog {
    records: VecDeque<Record>,
    pub(super) bytes: usize,
}

impl Backlog {
    pub(super) fn push(&mut self, record: Record) {
        if self.records.back().is_some_and(|last| last.moment.index.next() != record.moment.index) {
            *self = Self::default();
        }
        self.bytes += record.batch.len() + ENTRY_BYTES;
        self.records.push_back(record);
        while self.bytes > BYTES_MAX {
            self.pop();
        }
    }

    fn pop(&mut self) {
        self.bytes -= self.records.pop_front().map_or(0, |it| it.batch.len() + ENTRY_BYTES);
    }

    /// Drops the entries before `index`.
    pub(super) fn keep_from(&mut self, index: Index) {
        while self.records.front().is_some_and(|first| first.moment.index < index) {
            self.pop();
        }
    }

    /// The entries from `index` on. Empty if the entry at `index` is missing.
    pub(super) fn starting_at(&self, index: Index) -> impl Iterator<Item = &Record> + Clone {
        let position =
            self.records.front().and_then(|first| index.0.checked_sub(first.moment.index.0));
        self.records.iter().skip(position.map_or(usize::MAX, |it| it as usize))
    }
}

#[cfg(test)]
mod tests {
    use urd_base::ids::Term;

    use super::*;
    use crate::archive::catalogue::Moment;

    #[test]
    fn it_has_consecutive_entries_within_its_limit() {
        let mut backlog = Backlog::default();
        let mut push = |index| {
            let moment = Moment { index: Index(index), ..Moment::default() };
            backlog.push(Record { moment, term: Term(1), batch: vec![0; 72].into() });
            (1..20).find(|at| backlog.starting_at(Index(*at)).next().is_some())
        };
        let firsts = [2, 3, 5, 6, 7, 8, 9, 10].map(&mut push);
        assert_eq!(firsts, [2, 2, 5, 5, 5, 5, 5, 6].map(Some));
        backlog.keep_from(Index(9));
        assert_eq!((backlog.starting_at(Index(9)).count(), backlog.bytes), (2, 400));
    }
}

//! The newest applied entries and their hashes, in memory. Every member keeps the entries that the
//! archive lacks, so any of them can go on uploading.

use std::collections::VecDeque;

use urd_base::ids::Index;

use super::inputs::{AppliedRecord, UploaderSizes};
use crate::archive::entry_hash::EntryHash;
use crate::archive::file::ArchivedEntry;

/// Estimated memory overhead of an entry, in addition to its payload.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Invariant: the indexes rise in both queues. They skip entries that a full queue has dropped, or
/// that came in a snapshot.
pub(super) struct UploadBacklog {
    sizes: UploaderSizes,
    records: VecDeque<ArchivedEntry>,
    entry_hashes: VecDeque<(Index, EntryHash)>,
    pub(super) memory_bytes: usize,
}

impl UploadBacklog {
    pub(super) fn new(sizes: UploaderSizes) -> Self {
        Self { sizes, records: VecDeque::new(), entry_hashes: VecDeque::new(), memory_bytes: 0 }
    }

    /// Ignores an entry that is not newer than the known ones, and drops the oldest entries beyond
    /// `backlog_bytes`.
    pub(super) fn push(&mut self, AppliedRecord { record, proposal }: AppliedRecord) {
        let index = record.moment.index;
        let newest_record = self.records.back().map(|last| last.moment.index);
        let newest_hash = self.entry_hashes.back().copied();
        if newest_record.max(newest_hash.map(|(hash_index, _)| hash_index)) >= Some(index) {
            return;
        }
        let hash = match (proposal, newest_hash) {
            (Some(id), _) => Some(EntryHash::of_proposal(id, index, record.term, &record.batch)),
            (None, Some((hash_index, previous_hash))) if hash_index.next() == index => {
                Some(previous_hash.next(index, record.term, &record.batch))
            }
            (None, _) => None,
        };
        self.entry_hashes.extend(hash.map(|hash| (index, hash)));
        self.memory_bytes += record.batch.len() + ENTRY_OVERHEAD_BYTES;
        self.records.push_back(record);
        while self.memory_bytes > self.sizes.backlog_bytes {
            self.drop_oldest();
        }
    }

    /// Drops the oldest entry. Hashes stay longer: up to `sizes.uploaded_hashes_max` more of them
    /// than entries.
    fn drop_oldest(&mut self) {
        self.memory_bytes -=
            self.records.pop_front().map_or(0, |it| it.batch.len() + ENTRY_OVERHEAD_BYTES);
        while self.entry_hashes.len() > self.records.len() + self.sizes.uploaded_hashes_max {
            self.entry_hashes.pop_front();
        }
    }

    /// Drops the entries up to and including `index`.
    pub(super) fn drop_until(&mut self, index: Index) {
        while self.records.front().is_some_and(|first| first.moment.index <= index) {
            self.drop_oldest();
        }
    }

    /// The entries from `index` on, up to the first one that is missing.
    pub(super) fn starting_at(&self, index: Index) -> impl Iterator<Item = &ArchivedEntry> {
        let position = self.records.partition_point(|record| record.moment.index < index);
        let with_expected_index = self.records.range(position..).zip(index.0..);
        with_expected_index
            .take_while(|(record, expected_index)| record.moment.index.0 == *expected_index)
            .map(|(record, _)| record)
    }

    pub(super) fn entry_hash(&self, index: Index) -> Option<EntryHash> {
        let position =
            self.entry_hashes.binary_search_by_key(&index, |(hash_index, _)| *hash_index).ok()?;
        self.entry_hashes.get(position).map(|(_, hash)| *hash)
    }

    /// Gives the entry `index` this `hash`, unless it has one. Then derives the missing hashes of
    /// the entries after it, each from the one before.
    pub(super) fn set_hash_if_unknown(&mut self, mut index: Index, mut hash: EntryHash) {
        while let Err(position) =
            self.entry_hashes.binary_search_by_key(&index, |(hash_index, _)| *hash_index)
        {
            self.entry_hashes.insert(position, (index, hash));
            index = index.next();
            let Some(record) = self.starting_at(index).next() else { return };
            hash = hash.next(index, record.term, &record.batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use urd_base::ids::Term;

    use super::*;
    use crate::archive::file_name::Moment;

    fn entry(index: u64, proposal: &[u8]) -> AppliedRecord {
        let moment = Moment { index: Index(index), ..Moment::default() };
        AppliedRecord::new(moment, Term(1), proposal, vec![0; 72].into())
    }

    #[test]
    fn it_has_runs_of_entries_within_its_limit() {
        let mut backlog =
            UploadBacklog::new(UploaderSizes { backlog_bytes: 1000, ..UploaderSizes::default() });
        for index in [2, 3, 4, 6, 7, 8] {
            backlog.push(entry(index, &[]));
        }
        let run = |backlog: &UploadBacklog, index| backlog.starting_at(Index(index)).count();
        assert_eq!([2, 3, 5, 6].map(|index| run(&backlog, index)), [0, 2, 0, 3]);
        backlog.drop_until(Index(6));
        assert_eq!(backlog.memory_bytes, 400);
    }

    #[test]
    fn an_entry_without_a_proposal_has_a_hash_only_after_another_hash() {
        let mut early = UploadBacklog::new(UploaderSizes::default());
        let mut late = UploadBacklog::new(UploaderSizes::default());
        early.push(entry(2, &[7; 24]));
        for backlog in [&mut early, &mut late] {
            backlog.push(entry(3, &[]));
            backlog.push(entry(4, &[8; 24]));
        }
        assert_eq!(late.entry_hash(Index(3)), None);
        assert_eq!(late.entry_hash(Index(4)), early.entry_hash(Index(4)));
        late.set_hash_if_unknown(Index(2), early.entry_hash(Index(2)).unwrap());
        assert_eq!(late.entry_hash(Index(3)), early.entry_hash(Index(3)));
    }
}

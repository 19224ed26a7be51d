//! The newest entries of the log, in memory: raft-rs' `Storage`.
//!
//! Entries are added before they are durable, because raft-rs reads them back before
//! `advance_append_async`. Applied entries are removed from the front when the window exceeds its
//! limits, but their terms stay as long as the log on disk has them. For such an entry, raft-rs gets
//! `LogTemporarilyUnavailable` until the driver has read it. For a still older one it gets
//! `Compacted`, and orders a snapshot for the follower that needs it.

use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use urd_base::ids::{Index, Term};

/// The unapplied entries and the newest applied ones, which raft-rs reads from memory.
#[derive(Debug, Default)]
pub(super) struct EntryWindow {
    /// Index of the entry before the first one in memory; 0 at the start of the log.
    /// Invariant: `entries[i].index == index_before_first + 1 + i`.
    index_before_first: u64,
    term_before_first: u64,
    /// The first index and the term of each run of equal terms before the window. The first run
    /// begins just before the oldest entry that can be read from disk. Empty if there is none.
    earlier_terms: VecDeque<(u64, u64)>,
    /// An index before the window and the entries from it on, while raft-rs sends them.
    pub(super) from_disk: Option<(u64, Vec<Entry>)>,
    entries: VecDeque<Entry>,
    /// For each of `entries`, the value of `end_offset` before it was added.
    offsets: VecDeque<usize>,
    /// The sum of the data's lengths of all entries up to the last.
    end_offset: usize,
    initial: RaftState,
    /// Index, term and members of the snapshot for followers that need entries from before the
    /// window: the newest published view.
    snapshot: SnapshotMetadata,
    /// The followers that get no snapshot for now.
    pub(super) declining: Vec<u64>,
    /// Older entries may still be found on disk, so it is too early to order a snapshot.
    pub(super) awaits_earlier_entries: bool,
}

impl EntryWindow {
    /// An empty window after the entry with `index` and `term`.
    pub(super) fn new(index: Index, term: Term) -> Self {
        Self { index_before_first: index.0, term_before_first: term.0, ..Self::default() }
    }

    /// Empties the window after the installation of a snapshot, whose last entry has `index` and
    /// `term`.
    pub(super) fn restart(&mut self, index: Index, term: Term) {
        self.index_before_first = index.0;
        self.term_before_first = term.0;
        self.entries.clear();
        self.offsets.clear();
        self.earlier_terms.clear();
    }

    /// Appends `entries`, and first drops any conflicting entries from the first new index on. Only
    /// applied entries have left the window, so the new ones cannot begin before it.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let kept_entries = first
            .index
            .checked_sub(self.index_before_first + 1)
            .expect("invariant: applied entries are never replaced");
        let kept_entries =
            usize::try_from(kept_entries).expect("invariant: the window fits in memory");
        assert!(
            kept_entries <= self.entries.len(),
            "invariant: no gap before entry {}",
            first.index
        );
        self.end_offset = self.offsets.get(kept_entries).copied().unwrap_or(self.end_offset);
        self.entries.truncate(kept_entries);
        self.offsets.truncate(kept_entries);
        for entry in entries {
            self.offsets.push_back(self.end_offset);
            self.end_offset += entry.data.len();
            self.entries.push_back(entry.clone());
        }
        self.assert_consecutive();
    }

    /// Removes applied entries from the front while the window exceeds one of the limits.
    pub(super) fn shrink(&mut self, applied: Index, entries_max: usize, bytes_max: usize) {
        while (self.entries.len() > entries_max || self.bytes() > bytes_max)
            && let Some(removed) = self.entries.pop_front_if(|front| front.index <= applied.0)
        {
            if self.earlier_terms.back().is_none_or(|(_, term)| *term != self.term_before_first) {
                self.earlier_terms.push_back((self.index_before_first, self.term_before_first));
            }
            self.index_before_first = removed.index;
            self.term_before_first = removed.term;
            self.offsets.pop_front();
        }
        self.assert_consecutive();
    }

    /// A follower needs a snapshot unless it has the log up to this index.
    pub(super) fn last_unavailable(&self) -> Index {
        Index(self.earlier_terms.front().map_or(self.index_before_first, |(index, _)| *index))
    }

    /// Offers older entries from disk. `terms` has the first index and the term of each run of equal
    /// terms, up to [`Self::last_unavailable`]. The oldest entry serves only as a predecessor.
    pub(super) fn offer_earlier(&mut self, terms: &[(u64, u64)]) {
        let known = self.last_unavailable().0;
        for &run in terms.iter().rev().filter(|(index, _)| *index < known) {
            self.earlier_terms.pop_front_if(|(_, term)| *term == run.1);
            if self.earlier_terms.is_empty() && run.1 != self.term_before_first {
                self.earlier_terms.push_front((self.index_before_first, self.term_before_first));
            }
            self.earlier_terms.push_front(run);
        }
    }

    /// Stops offering the entries up to `last` from disk.
    pub(super) fn forget_on_disk(&mut self, last: Index) {
        if last.0 >= self.index_before_first {
            self.earlier_terms.clear();
        }
        while self.earlier_terms.get(1).is_some_and(|(index, _)| *index <= last.0) {
            self.earlier_terms.pop_front();
        }
        if let Some((index, _)) = self.earlier_terms.front_mut() {
            *index = last.0.max(*index);
        }
    }

    #[cfg(test)]
    pub(super) fn remove_up_to(&mut self, last: Index) {
        self.shrink(last, 0, 0);
        self.forget_on_disk(last);
    }

    /// The entries after `index`. Panics if one of them has already been dropped from memory.
    pub(super) fn entries_after(&self, index: Index) -> Vec<Entry> {
        let skipped_entries = index
            .0
            .checked_sub(self.index_before_first)
            .expect("invariant: the window has the entries");
        let skipped_entries =
            usize::try_from(skipped_entries).expect("invariant: the window fits in memory");
        self.entries.range(skipped_entries.min(self.entries.len())..).cloned().collect()
    }

    pub(super) fn get(&self, index: Index) -> Option<&Entry> {
        self.entries.get(usize::try_from(index.0.checked_sub(self.index_before_first + 1)?).ok()?)
    }

    pub(super) fn set_initial_state(&mut self, hard_state: HardState, conf_state: ConfState) {
        self.initial = RaftState::new(hard_state, conf_state);
    }

    pub(super) fn index_before_first(&self) -> Index {
        Index(self.index_before_first)
    }

    pub(super) fn term_before_first(&self) -> Term {
        Term(self.term_before_first)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes_after(Index(0))
    }

    /// The size of the data in the window's entries after `index`.
    pub(super) fn bytes_after(&self, index: Index) -> usize {
        let position = index.0.saturating_sub(self.index_before_first) as usize;
        self.offsets.get(position).map_or(0, |offset| self.end_offset - offset)
    }

    pub(super) fn set_snapshot(&mut self, snapshot: SnapshotMetadata) {
        self.snapshot = snapshot;
    }

    fn last_entry_index(&self) -> u64 {
        self.index_before_first + self.entries.len() as u64
    }

    fn position_of(&self, index: u64) -> Result<usize, raft::Error> {
        if index <= self.index_before_first {
            return Err(StorageError::Compacted.into());
        }
        if index > self.last_entry_index() {
            return Err(StorageError::Unavailable.into());
        }
        usize::try_from(index - self.index_before_first - 1)
            .map_err(|_| StorageError::Unavailable.into())
    }

    fn assert_consecutive(&self) {
        debug_assert!(
            self.entries.front().is_none_or(|entry| entry.index == self.index_before_first + 1),
            "invariant: the first entry follows the base"
        );
        debug_assert!(
            self.entries.back().is_none_or(|entry| entry.index == self.last_entry_index()),
            "invariant: indexes are consecutive"
        );
    }
}

impl Storage for EntryWindow {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low >= high {
            return Ok(Vec::new());
        }
        if low <= self.index_before_first && low > self.last_unavailable().0 {
            return match &self.from_disk {
                Some((first, entries)) if *first == low => Ok(entries.clone()),
                _ => Err(StorageError::LogTemporarilyUnavailable.into()),
            };
        }
        let first = self.position_of(low)?;
        let last = self.position_of(high - 1)?;
        let mut bytes_left = max_size.into().unwrap_or(u64::MAX);
        let mut entries = Vec::new();
        for entry in self.entries.range(first..=last) {
            let size = entry.data.len() as u64;
            // The first entry is returned even if it exceeds the size limit, or a large entry could
            // never be sent.
            if !entries.is_empty() && size > bytes_left {
                break;
            }
            bytes_left = bytes_left.saturating_sub(size);
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    #[inline]
    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.index_before_first {
            return Ok(self.term_before_first);
        }
        if index < self.index_before_first {
            let run = self.earlier_terms.iter().rfind(|(first, _)| *first <= index);
            return run.map(|(_, term)| *term).ok_or(StorageError::Compacted.into());
        }
        Ok(self.entries[self.position_of(index)?].term)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.last_unavailable().0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_entry_index())
    }

    /// Returns only the snapshot's metadata: the caller of the driver transfers the data.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let metadata = &self.snapshot;
        let must_wait = self.awaits_earlier_entries || self.declining.contains(&to);
        if must_wait || metadata.index == 0 || metadata.index < request_index {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        Ok(Snapshot { metadata: Some(metadata.clone()).into(), ..Snapshot::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64, bytes: usize) -> Entry {
        Entry { index, term, data: vec![0; bytes].into(), ..Entry::default() }
    }

    fn window() -> EntryWindow {
        EntryWindow::new(Index(0), Term(0))
    }

    fn context() -> GetEntriesContext {
        GetEntriesContext::empty(false)
    }

    #[test]
    fn entries_are_found_by_index() {
        let mut window = window();
        window.append(&[entry(1, 1, 10), entry(2, 1, 10), entry(3, 2, 10)]);
        assert_eq!(window.first_index().unwrap(), 1);
        assert_eq!(window.last_index().unwrap(), 3);
        assert_eq!(window.term(0).unwrap(), 0);
        assert_eq!(window.term(3).unwrap(), 2);
        assert!(window.term(4).is_err());
        let found = window.entries(2, 4, None, context()).unwrap();
        assert_eq!(found.iter().map(|entry| entry.index).collect::<Vec<_>>(), [2, 3]);
    }

    #[test]
    fn a_size_limit_allows_one_entry() {
        let mut window = window();
        window.append(&[entry(1, 1, 10), entry(2, 1, 10), entry(3, 2, 10)]);
        assert_eq!(window.entries(1, 4, 0, context()).unwrap().len(), 1);
        assert_eq!(window.entries(1, 4, 20, context()).unwrap().len(), 2);
    }

    #[test]
    fn conflicting_entries_are_replaced() {
        let mut window = window();
        window.append(&[entry(1, 1, 1), entry(2, 1, 1), entry(3, 1, 1)]);
        window.append(&[entry(2, 2, 1)]);
        assert_eq!(window.last_index().unwrap(), 2);
        assert_eq!(window.term(2).unwrap(), 2);
    }

    #[test]
    fn a_snapshot_is_the_newest_published_view() {
        let mut window = window();
        let none = window.snapshot(0, 2).unwrap_err();
        assert_eq!(none, raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        let conf_state = ConfState { voters: vec![1, 2], ..ConfState::default() };
        let mut announced = SnapshotMetadata { index: 7, term: 3, ..SnapshotMetadata::default() };
        announced.set_conf_state(conf_state.clone());
        window.set_snapshot(announced);
        assert!(window.snapshot(8, 2).is_err(), "the follower needs a later one");
        let snapshot = window.snapshot(0, 2).unwrap();
        let metadata = snapshot.get_metadata();
        assert_eq!((metadata.index, metadata.term), (7, 3));
        assert_eq!(*metadata.get_conf_state(), conf_state);
        assert!(snapshot.get_data().is_empty());
    }

    #[test]
    fn a_window_restarts_after_a_snapshot() {
        let mut window = window();
        window.append(&[entry(1, 1, 1), entry(2, 1, 1), entry(3, 1, 1)]);
        window.restart(Index(9), Term(4));
        assert_eq!((window.first_index().unwrap(), window.last_index().unwrap()), (10, 9));
        assert_eq!(window.term(9).unwrap(), 4);
        window.append(&[entry(10, 4, 1)]);
        assert_eq!(window.last_index().unwrap(), 10);
    }

    #[test]
    fn only_applied_entries_are_removed() {
        let mut window = window();
        window.append(&[entry(1, 1, 1), entry(2, 1, 1), entry(3, 1, 1)]);
        window.shrink(Index(2), 0, 0);
        assert_eq!((window.first_index().unwrap(), window.term(1).unwrap()), (1, 1));
        let on_disk = window.entries(2, 4, None, context()).unwrap_err();
        assert_eq!(on_disk, raft::Error::Store(StorageError::LogTemporarilyUnavailable));
        window.forget_on_disk(Index(2));
        assert_eq!(window.first_index().unwrap(), 3);
        assert_eq!(window.term(2).unwrap(), 1, "the base keeps its term");
        let old = window.entries(2, 4, None, context()).unwrap_err();
        assert_eq!(old, raft::Error::Store(StorageError::Compacted));
    }

    #[test]
    fn earlier_entries_get_their_terms() {
        let mut window = EntryWindow::new(Index(9), Term(4));
        window.offer_earlier(&[(6, 2), (8, 3), (9, 4)]);
        window.offer_earlier(&[(3, 1), (5, 2)]);
        let terms: Vec<_> = (2..=9).map(|index| window.term(index).unwrap_or(0)).collect();
        assert_eq!(terms, [0, 1, 1, 2, 2, 2, 3, 4]);
        assert_eq!(window.first_index().unwrap(), 4);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "indexes are consecutive")]
    fn a_gap_between_appended_entries_is_noticed() {
        window().append(&[entry(1, 1, 1), entry(3, 1, 1)]);
    }
}

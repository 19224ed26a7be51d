//! The location of each entry, kept in memory at 16 bytes per entry.
//!
//! Recovery builds it and the running log updates it through the same three operations, so both
//! treat an out-of-sequence index in the same way.

use std::collections::VecDeque;
use std::ops::Range;

use crate::format::{LogPosition, SegmentId, frame_bytes};

/// Where a log entry is on disk: its segment file, the offset of its frame, and the length of its
/// payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryLocation {
    pub(crate) segment: SegmentId,
    pub(crate) offset: u32,
    pub(crate) bytes: u32,
}

impl EntryLocation {
    pub(crate) fn position(&self) -> LogPosition {
        LogPosition { segment: self.segment, offset: self.offset }
    }

    /// The bytes of the entry's frame in its segment.
    pub(crate) fn frame(&self) -> Range<u64> {
        let start = u64::from(self.offset);
        start..start + frame_bytes(self.bytes as usize) as u64
    }
}

/// Maps each log entry's index to its location in the segment files. The indexes are consecutive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EntryLocations {
    index_before_first: u64,
    entries: VecDeque<EntryLocation>,
}

impl EntryLocations {
    pub(crate) fn first(&self) -> u64 {
        self.index_before_first + 1
    }

    /// The index of the last entry; one less than [`first`](EntryLocations::first) when there are
    /// none.
    pub(crate) fn last(&self) -> u64 {
        self.index_before_first + self.entries.len() as u64
    }

    pub(crate) fn get(&self, index: u64) -> Option<EntryLocation> {
        let nth = index.checked_sub(self.first())?;
        self.entries.get(usize::try_from(nth).ok()?).copied()
    }

    /// Records where the log entry `index` is, and forgets all entries from `index` on that were
    /// known before. `index` may lie before the first known entry, since older ones were trimmed
    /// and are not needed. Returns false, and changes nothing, if `index` is 0 or would leave a gap
    /// after the last entry.
    pub(crate) fn put(&mut self, index: u64, location: EntryLocation) -> bool {
        if index == 0 || index > self.last() + 1 {
            return false;
        }
        if index <= self.index_before_first {
            self.restart(index - 1);
        } else {
            self.entries.truncate((index - self.first()) as usize);
        }
        self.entries.push_back(location);
        true
    }

    /// Records where the entry before the first one is.
    pub(crate) fn prepend(&mut self, location: EntryLocation) {
        self.index_before_first -= 1;
        self.entries.push_front(location);
    }

    /// Forgets everything; the next entry has the index `index_before_first + 1`.
    pub(crate) fn restart(&mut self, index_before_first: u64) {
        self.index_before_first = index_before_first;
        self.entries.clear();
    }

    /// Forgets the entries before `index`, which may lie after the last one.
    pub(crate) fn trim(&mut self, index: u64) {
        while self.first() < index && self.entries.pop_front().is_some() {
            self.index_before_first += 1;
        }
    }
}

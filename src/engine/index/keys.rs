//! Reads the keys of a range in their order, from all runs at once.

use super::Index;
use super::gaps::Gap;
use super::waste::Charging;
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::run::{Direction, IndexEntry, KeyBounds, RunCursor, RunQueue};

/// After this many deleted keys in a row, a cursor first searches for the [end of the gap](super::gaps).
/// The number doubles with each search, so that many short gaps cost little more than stepping.
const GAP_KEYS_MIN: u32 = 32;
/// Stepping over this many keys costs about as much as a search.
const GAP_KEYS_MAX: u32 = 1024;

/// Iterates over the keys of all index runs in order, each with its newest entry as of the change
/// `until`. Some keys that were deleted or not yet created then are yielded too, so that the work
/// of each `try_next` is bounded.
pub struct KeyCursor<'a> {
    index: &'a Index,
    until: ChangeId,
    direction: Direction,
    /// The cursors of the trees. Each is at its first entry of a key.
    queue: RunQueue<'a>,
    /// The keys in a row so far that were not live.
    gap_keys: u32,
    /// The value of `gap_keys` at which the rest of the gap is skipped.
    skip_at: u32,
    charging: Charging,
}

impl<'a> KeyCursor<'a> {
    /// The cursor yields nothing before a seek.
    fn new(index: &'a Index, charging: Charging, until: ChangeId, direction: Direction) -> Self {
        let trees = || index.runs.iter().flat_map(|run| run.trees_at(until));
        let mut cursors = Vec::with_capacity(trees().count() + 1);
        cursors.extend(trees().map(RunCursor::new));
        cursors.push(RunCursor::of_leaf(index.buffer_as_leaf()));
        Self {
            index,
            until,
            direction,
            queue: RunQueue::new(cursors),
            gap_keys: 0,
            skip_at: GAP_KEYS_MIN,
            charging,
        }
    }

    pub(crate) fn ascending_from(
        index: &'a Index,
        charging: Charging,
        from: &[u8],
        until: ChangeId,
    ) -> Checked<Self> {
        let mut keys = Self::new(index, charging, until, Direction::Ascending);
        keys.queue.seek(from)?;
        Ok(keys)
    }

    pub(crate) fn descending_before(
        index: &'a Index,
        charging: Charging,
        end: Option<&[u8]>,
        until: ChangeId,
    ) -> Checked<Self> {
        let mut keys = Self::new(index, charging, until, Direction::Descending);
        keys.queue.seek_before(end)?;
        Ok(keys)
    }

    /// The next key before `end` that is live. The cursor must be ascending.
    pub fn next_live(&mut self, end: Option<&[u8]>) -> Checked<Option<IndexEntry<'a>>> {
        debug_assert_eq!(self.direction, Direction::Ascending);
        while let Some((_, entry)) = self.try_next(end)? {
            if let Some(live) = entry.filter(|entry| entry.is_live) {
                return Ok(Some(live));
            }
        }
        Ok(None)
    }

    /// The next key, with its newest entry up to `until` if it has one. An ascending cursor ends before
    /// the key `limit`, and a descending one after it.
    #[inline]
    pub fn try_next(
        &mut self,
        limit: Option<&[u8]>,
    ) -> Checked<Option<(&'a [u8], Option<IndexEntry<'a>>)>> {
        let is_within = |key: &[u8]| {
            limit.is_none_or(|limit| (key < limit) == (self.direction == Direction::Ascending))
        };
        if !self.queue.peek().is_some_and(is_within) {
            return Ok(None);
        }
        let Some((key, entry)) = self.step()? else { return Ok(None) };
        if entry.is_some_and(|entry| entry.is_live) {
            self.gap_keys = 0;
        } else if self.gap_keys < self.skip_at {
            self.gap_keys += 1;
        } else {
            self.skip_gap(key, limit)?;
        }
        Ok(Some((key, entry)))
    }

    /// Moves close to the next live key. `passed` is the key that was yielded last, and is not live.
    #[cold]
    fn skip_gap(&mut self, passed: &[u8], limit: Option<&[u8]>) -> Checked<()> {
        self.gap_keys = 0;
        self.skip_at = GAP_KEYS_MAX.min(self.skip_at.saturating_mul(2));
        let bounds = match self.direction {
            Direction::Ascending => KeyBounds { from: Some(passed), to: limit },
            Direction::Descending => KeyBounds { from: limit, to: Some(passed) },
        };
        match (self.index.gap(bounds, self.direction, self.until)?, self.direction) {
            (Gap::Whole, _) => self.queue.sorted.clear(),
            (Gap::Unknown, _) => self.skip_at = u32::MAX,
            (Gap::Narrowed(rest), Direction::Descending) => self.queue.seek_before(rest.to)?,
            (Gap::Narrowed(rest), Direction::Ascending) => {
                if let Some(from) = rest.from.filter(|from| *from > passed) {
                    self.queue.seek(from)?;
                }
            }
        }
        Ok(())
    }

    #[inline]
    fn step(&mut self) -> Checked<Option<(&'a [u8], Option<IndexEntry<'a>>)>> {
        let Some((key, mut cursor_index)) = self.queue.sorted.pop() else { return Ok(None) };
        // Several trees may have the key, and come newest first. Take the first entry up to `until`,
        // and move all past the key.
        let mut visible_entry: Option<IndexEntry<'a>> = None;
        let mut is_newer_run_in_file = false;
        let mut dead_steps = 0;
        loop {
            let cursor = &mut self.queue.cursors[cursor_index];
            let is_hidden = visible_entry.is_some();
            let mut is_at_key = true;
            if !is_hidden {
                if cursor.entry.is_some_and(|entry| entry.id > self.until) {
                    cursor.skip_to(key, self.until)?;
                    is_at_key = cursor.entry.is_some_and(|entry| entry.key == key);
                }
                if is_at_key {
                    visible_entry = cursor.entry;
                }
            }
            let steps = match self.direction {
                Direction::Ascending if is_at_key => cursor.skip_key(key)?,
                Direction::Ascending => 0,
                Direction::Descending => cursor.previous_key(key)?,
            };
            let other_run_at_key = self.queue.sorted.pop_if(|(other, _)| *other == key);
            let was_in_file = std::mem::replace(&mut is_newer_run_in_file, cursor.is_in_file());
            if visible_entry
                .is_some_and(|it| !it.is_live && it.id.revision < self.charging.compacted_before)
            {
                // The key goes only with a merge that includes the oldest of its runs.
                dead_steps += steps;
                if other_run_at_key.is_none() {
                    cursor.charge(dead_steps, self.charging.portion);
                }
            } else if is_hidden && was_in_file == cursor.is_in_file() && !cursor.is_in_older_tree()
            {
                // A file's entry that is hidden by one in memory does not count, because new writes
                // would soon hide it again. Neither does an entry of an older tree, where a merge
                // would leave it.
                cursor.charge(steps, self.charging.portion);
            }
            self.queue.enqueue(cursor_index, self.direction);
            let Some((_, next_cursor_index)) = other_run_at_key else {
                return Ok(Some((key, visible_entry)));
            };
            cursor_index = next_cursor_index;
        }
    }
}

/// Iterates over table records in ascending key order.
pub struct TableCursor<'a> {
    keys: KeyCursor<'a>,
    end: Option<Vec<u8>>,
}

impl<'a> TableCursor<'a> {
    pub(crate) fn new(
        index: &'a Index,
        charging: Charging,
        from: &[u8],
        end: Option<Vec<u8>>,
    ) -> Checked<Self> {
        Ok(Self { keys: KeyCursor::ascending_from(index, charging, from, ChangeId::MAX)?, end })
    }

    /// Skips the records before `key`.
    pub fn skip_to(&mut self, key: &[u8]) -> Checked<()> {
        self.keys.queue.skip_to(key, self.keys.charging.portion)
    }

    /// The next key and value.
    #[inline]
    pub fn try_next(&mut self) -> Checked<Option<(&'a [u8], &'a [u8])>> {
        Ok(self.keys.next_live(self.end.as_deref())?.map(|entry| (entry.key, entry.payload)))
    }
}

//! Reads the keys of a range in their order, from all runs at once.

use super::Index;
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::run::{Direction, IndexEntry, Run, RunCursor, RunQueue};

/// After this many deleted keys in a row, `next_live` skips further ones by binary search, which is
/// then faster than iterating.
const DELETED_KEYS_BEFORE_JUMP: usize = 512;

/// Iterates over the keys of all index runs in order, each with its newest entry as of the change
/// `until`. Keys that were deleted or not yet created then are yielded too, so that the work of
/// each `try_next` is bounded.
pub struct KeyCursor<'a> {
    index: &'a Index,
    until: ChangeId,
    direction: Direction,
    /// The cursors of the runs. Each is at the newest entry of a key.
    queue: RunQueue<'a>,
    /// Where `next_live` searches for the end of a stretch of deleted keys.
    run_of_last_key: Option<&'a Run>,
}

impl<'a> KeyCursor<'a> {
    /// The cursor yields nothing before a seek.
    fn new(index: &'a Index, until: ChangeId, direction: Direction) -> Self {
        let runs = index.runs.iter().filter(|run| run.footer.oldest_revision <= until.revision);
        let mut cursors = Vec::with_capacity(index.runs.len() + 1);
        cursors.extend(runs.map(|run| RunCursor::new(run)));
        cursors.push(RunCursor::of_leaf(index.buffer_as_leaf()));
        Self { index, until, direction, queue: RunQueue::new(cursors), run_of_last_key: None }
    }

    pub(crate) fn ascending_from(index: &'a Index, from: &[u8], until: ChangeId) -> Checked<Self> {
        let mut keys = Self::new(index, until, Direction::Ascending);
        keys.queue.seek(from)?;
        Ok(keys)
    }

    pub(crate) fn descending_before(
        index: &'a Index,
        end: Option<&[u8]>,
        until: ChangeId,
    ) -> Checked<Self> {
        let mut keys = Self::new(index, until, Direction::Descending);
        for cursor_index in 0..keys.queue.cursors.len() {
            keys.queue.cursors[cursor_index].seek_before(end)?;
            keys.queue.enqueue(cursor_index, Direction::Descending);
        }
        Ok(keys)
    }

    /// The key that `try_next` yields next.
    #[inline]
    pub fn peek(&self) -> Option<&'a [u8]> {
        self.queue.peek()
    }

    /// The next key before `end` that exists now. Long stretches of deleted keys are skipped by a
    /// binary search.
    pub fn next_live(&mut self, end: Option<&[u8]>) -> Checked<Option<IndexEntry<'a>>> {
        assert!(
            self.until == ChangeId::MAX && self.direction == Direction::Ascending,
            "invariant: only an ascending walk of the newest keys skips deleted ones"
        );
        let mut deleted_keys = 0;
        while self.peek().is_some_and(|key| end.is_none_or(|end| key < end)) {
            // `entry` can be `None` only in a read of the past.
            let Some((key, entry)) = self.try_next()? else { break };
            if let Some(live) = entry.filter(|entry| entry.is_live) {
                return Ok(Some(live));
            }
            deleted_keys += 1;
            // Jump to the furthest key of this run that can be reached without passing a live key
            // of any run.
            if deleted_keys % DELETED_KEYS_BEFORE_JUMP == 0
                && let Some(run) = self.run_of_last_key
                && let Some(jump_target) = self.index.end_of_deleted_keys(run, key)?
                && jump_target > key
            {
                self.queue.seek(jump_target)?;
            }
        }
        Ok(None)
    }

    /// The next key, with its newest entry up to `until` if it has one.
    #[inline]
    pub fn try_next(&mut self) -> Checked<Option<(&'a [u8], Option<IndexEntry<'a>>)>> {
        let Some((key, mut cursor_index)) = self.queue.sorted.pop() else { return Ok(None) };
        self.run_of_last_key = self.queue.cursors[cursor_index].run;
        // Several runs may have the key, and come newest first. Take the first entry up to `until`,
        // and move all past the key.
        let mut visible_entry = None;
        loop {
            let cursor = &mut self.queue.cursors[cursor_index];
            let mut is_at_key = true;
            if visible_entry.is_none() {
                if cursor.entry.is_some_and(|entry| entry.id > self.until) {
                    cursor.skip_newer_than(key, self.until)?;
                    is_at_key = cursor.entry.is_some_and(|entry| entry.key == key);
                }
                if is_at_key {
                    visible_entry = cursor.entry;
                }
            }
            match self.direction {
                Direction::Ascending if is_at_key => cursor.skip_key(key)?,
                Direction::Ascending => {}
                Direction::Descending => cursor.seek_before(Some(key))?,
            }
            let other_run_at_key = self.queue.sorted.pop_if(|(other, _)| *other == key);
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
    pub(crate) fn new(index: &'a Index, from: &[u8], end: Option<Vec<u8>>) -> Checked<Self> {
        Ok(Self { keys: KeyCursor::ascending_from(index, from, ChangeId::MAX)?, end })
    }

    /// Continues with the first record at or after `key`.
    pub fn seek(&mut self, key: &[u8]) -> Checked<()> {
        self.keys.queue.seek(key)
    }

    /// The next key and value.
    #[inline]
    pub fn try_next(&mut self) -> Checked<Option<(&'a [u8], &'a [u8])>> {
        Ok(self.keys.next_live(self.end.as_deref())?.map(|entry| (entry.key, entry.payload)))
    }
}

//! Reads several trees together, in the order of their next keys.

use super::{IndexEntry, RunCursor};
use crate::change::ChangeId;
use crate::damage::Checked;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Ascending,
    Descending,
}

/// The cursors of several trees, in a priority queue by their next keys.
pub(crate) struct RunQueue<'a> {
    /// A cursor for each tree, the oldest tree first.
    pub(crate) cursors: Vec<RunCursor<'a>>,
    /// The next key and the position in `cursors` of each cursor that is not at its end. The last
    /// element is read next: it has the first key in the direction of reading, and among equal keys
    /// the newest tree.
    pub(crate) sorted: Vec<(&'a [u8], usize)>,
}

impl<'a> RunQueue<'a> {
    /// Queues the `cursors` that are at an entry, in ascending order. The others wait for a seek.
    #[inline]
    pub(crate) fn new(cursors: Vec<RunCursor<'a>>) -> Self {
        let mut queue = Self { sorted: Vec::with_capacity(cursors.len()), cursors };
        for cursor_index in 0..queue.cursors.len() {
            queue.enqueue(cursor_index, Direction::Ascending);
        }
        queue
    }

    /// Moves all cursors to the first key at or after `from`, and queues them in ascending order.
    pub(crate) fn seek(&mut self, from: &[u8]) -> Checked<()> {
        self.seek_version(from, ChangeId::MAX)
    }

    /// Like `seek`, but skips the changes of `from` that are newer than `until`.
    pub(crate) fn seek_version(&mut self, from: &[u8], until: ChangeId) -> Checked<()> {
        self.sorted.clear();
        for cursor_index in 0..self.cursors.len() {
            self.cursors[cursor_index].seek(from, until)?;
            self.enqueue(cursor_index, Direction::Ascending);
        }
        Ok(())
    }

    /// Like `seek`, but moves only the cursors that are before `from`. Merges would leave one of them in
    /// memory and one in files, so the others are [charged](RunCursor::charge) in such `portion`s.
    pub(crate) fn skip_to(&mut self, from: &[u8], portion: u64) -> Checked<()> {
        let (mut has_moved_in_memory, mut has_moved_in_file) = (false, false);
        while let Some((_, cursor_index)) = self.sorted.pop_if(|(key, _)| *key < from) {
            let cursor = &mut self.cursors[cursor_index];
            let steps = cursor.skip_to(from, ChangeId::MAX)?;
            let has_moved =
                if cursor.is_in_file() { &mut has_moved_in_file } else { &mut has_moved_in_memory };
            if std::mem::replace(has_moved, true) {
                cursor.charge(steps, portion);
            }
            self.enqueue(cursor_index, Direction::Ascending);
        }
        Ok(())
    }

    /// Moves all cursors to the last key before `end` (`None`: of all), and queues them in descending
    /// order.
    pub(crate) fn seek_before(&mut self, end: Option<&[u8]>) -> Checked<()> {
        self.sorted.clear();
        for cursor_index in 0..self.cursors.len() {
            self.cursors[cursor_index].seek_before(end)?;
            self.enqueue(cursor_index, Direction::Descending);
        }
        Ok(())
    }

    /// Queues a cursor unless it is at its end. Insertion sort is fast here: a large run often
    /// supplies many keys in a row, and then each insertion takes one comparison.
    #[inline(always)]
    pub(crate) fn enqueue(&mut self, cursor_index: usize, direction: Direction) {
        let Some(IndexEntry { key, .. }) = self.cursors[cursor_index].entry else { return };
        let mut position = self.sorted.len();
        self.sorted.push((key, cursor_index));
        while position > 0 {
            let (other_key, other_index) = self.sorted[position - 1];
            let key_order = match direction {
                Direction::Ascending => key.cmp(other_key),
                Direction::Descending => other_key.cmp(key),
            };
            if key_order.then(other_index.cmp(&cursor_index)).is_lt() {
                break;
            }
            self.sorted.swap(position - 1, position);
            position -= 1;
        }
    }

    #[inline(always)]
    pub(crate) fn peek(&self) -> Option<&'a [u8]> {
        self.sorted.last().map(|(key, _)| *key)
    }

    /// The next entry in ascending order, with its cell.
    #[inline(always)]
    pub(crate) fn try_next(&mut self) -> Checked<Option<(IndexEntry<'a>, &'a [u8])>> {
        let next = self.first().and_then(|cursor| Some((cursor.entry?, cursor.cell)));
        self.advance()?;
        Ok(next)
    }

    /// The cursor that has the next entry.
    #[inline(always)]
    pub(super) fn first(&self) -> Option<&RunCursor<'a>> {
        self.sorted.last().map(|(_, cursor_index)| &self.cursors[*cursor_index])
    }

    /// Moves past the next entry in ascending order.
    #[inline(always)]
    pub(super) fn advance(&mut self) -> Checked<()> {
        if let Some((_, cursor_index)) = self.sorted.pop() {
            self.cursors[cursor_index].prefetch_ahead();
            self.cursors[cursor_index].next_entry()?;
            self.enqueue(cursor_index, Direction::Ascending);
        }
        Ok(())
    }
}

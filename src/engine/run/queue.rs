//! Reads several runs together, in the order of their next keys.

use super::{IndexEntry, RunCursor};
use crate::change::ChangeId;
use crate::damage::Checked;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Ascending,
    Descending,
}

/// The cursors of several runs, in a priority queue by their next keys.
pub(crate) struct RunQueue<'a> {
    /// A cursor for each run, the oldest run first.
    pub(crate) cursors: Vec<RunCursor<'a>>,
    /// The next key and the position in `cursors` of each cursor that is not at its end. The last element is read next: it has
    /// the first key in the direction of reading, and among equal keys the newest run.
    pub(crate) order: Vec<(&'a [u8], usize)>,
}

impl<'a> RunQueue<'a> {
    /// Queues the `cursors` that are at an entry, in ascending order. The others wait for a seek.
    #[inline]
    pub(crate) fn new(cursors: Vec<RunCursor<'a>>) -> Self {
        let mut queue = Self { order: Vec::with_capacity(cursors.len()), cursors };
        for number in 0..queue.cursors.len() {
            queue.enqueue(number, Direction::Ascending);
        }
        queue
    }

    /// Moves all cursors to the first key at or after `from`, and queues them in ascending order.
    pub(crate) fn seek(&mut self, from: &[u8]) -> Checked<()> {
        self.order.clear();
        for number in 0..self.cursors.len() {
            self.cursors[number].seek(from, ChangeId::MAX)?;
            self.enqueue(number, Direction::Ascending);
        }
        Ok(())
    }

    /// Puts cursor `number` into `order`, unless it is at its end. Insertion sort is fast here: a large run often supplies the
    /// next key many times in a row, and then each insertion takes one comparison.
    #[inline(always)]
    pub(crate) fn enqueue(&mut self, number: usize, direction: Direction) {
        let Some(IndexEntry { key, .. }) = self.cursors[number].entry else { return };
        let mut position = self.order.len();
        self.order.push((key, number));
        while position > 0 {
            let (other_key, other) = self.order[position - 1];
            let order = match direction {
                Direction::Ascending => key.cmp(other_key),
                Direction::Descending => other_key.cmp(key),
            };
            if order.then(other.cmp(&number)).is_lt() {
                break;
            }
            self.order.swap(position - 1, position);
            position -= 1;
        }
    }

    /// The key that is read next. `None` once all runs are read.
    #[inline(always)]
    pub(crate) fn peek(&self) -> Option<&'a [u8]> {
        self.order.last().map(|(key, _)| *key)
    }

    /// The next entry and its encoded bytes: ascending by key, each key's newest entry first. `None` once all runs are read.
    #[inline(always)]
    pub(crate) fn try_next(&mut self) -> Checked<Option<(IndexEntry<'a>, &'a [u8])>> {
        let Some((_, number)) = self.order.pop() else { return Ok(None) };
        let RunCursor { entry, cell, .. } = self.cursors[number];
        self.cursors[number].step()?;
        self.enqueue(number, Direction::Ascending);
        Ok(entry.map(|entry| (entry, cell)))
    }
}

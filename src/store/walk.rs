//! Walks the keys of a range at a revision, and visits the visible version of each live key.
//!
//! Between slices a walk keeps only its position, so it can serve a range of any size in bounded slices on any shard. It skips
//! a key's other versions step by step, and after [`STEPS_BEFORE_SEEK`] of them by a seek: so a key with a million versions
//! costs about as much as one with ten.
//!
//! [`scan`](super::scan) filters, sorts and limits.

use std::ops::ControlFlow;
use std::task::Poll;

use super::keys::{self, ChangeId, KvKey, UserKey};
use super::record::Record;
use crate::ids::Revision;
use crate::tree::{Cursor, Read};

/// Records of one key that are skipped before a seek is cheaper. A seek descends the tree; a step mostly stays in a page.
const STEPS_BEFORE_SEEK: usize = 4;
/// Cost of reading one record in a slice's budget, besides the bytes that it yields.
const RECORD_COST_BYTES: usize = 32;

/// The records of table `kv` for a range of user keys, from `from` up to and without `to`.
#[derive(Clone, Debug)]
pub(super) struct Bounds {
    pub(super) from: Vec<u8>,
    /// Invariant: not before `from`.
    pub(super) to: Vec<u8>,
    /// Whether the range was given as one key.
    pub(super) is_one_key: bool,
}

impl Bounds {
    /// A range as in requests: without `range_end` only the key, with `\0` all keys from it on.
    pub(super) fn new(key: &[u8], range_end: &[u8]) -> Self {
        let (mut from, mut to) = (Vec::new(), Vec::new());
        keys::kv_prefix(&mut from, key);
        match range_end {
            [] => {
                to.extend_from_slice(&from);
                keys::kv_prefix_end(&mut to);
            }
            [0] => keys::kv_end(&mut to),
            end => keys::kv_prefix(&mut to, end),
        }
        if to < from {
            to.clone_from(&from);
        }
        Self { from, to, is_one_key: range_end.is_empty() }
    }

    pub(super) fn all() -> Self {
        Self::new(&[], &[0])
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Ascending,
    Descending,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    More,
    Done,
}

/// The visible version of a live key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Live<'a> {
    pub(super) key: KvKey<'a>,
    pub(super) record: Record<'a>,
}

impl<'a> Live<'a> {
    /// `None` for a tombstone.
    pub(super) fn read(key: &'a [u8], value: &'a [u8]) -> Option<Self> {
        let key = KvKey::split(key);
        Record::read(key.change, value).map(|record| Self { key, record })
    }

    pub(super) fn user_key(&self) -> UserKey<'a> {
        self.key.user_key()
    }

    pub(super) fn mod_revision(&self) -> Revision {
        self.key.change.main
    }
}

#[derive(Clone, Debug)]
pub(super) struct Walk {
    /// The last change that the walk sees.
    until: ChangeId,
    direction: Direction,
    /// The rest of the range; each slice moves one of the bounds.
    rest: Bounds,
    /// The prefix of the current key (reused).
    prefix: Vec<u8>,
    /// Where to seek (reused).
    target: Vec<u8>,
    done: bool,
}

impl Walk {
    pub(super) fn new(bounds: Bounds, revision: Revision, direction: Direction) -> Self {
        Self::until(bounds, ChangeId::last_of(revision), direction)
    }

    /// A walk of the keys as they were after a change, which may be in the middle of a transaction.
    pub(super) fn until(bounds: Bounds, until: ChangeId, direction: Direction) -> Self {
        let (prefix, target) = (Vec::new(), Vec::new());
        Self { until, direction, rest: bounds, prefix, target, done: false }
    }

    /// The keys that are left.
    pub(super) fn rest(&self) -> &Bounds {
        &self.rest
    }

    /// Visits keys until none is left, the visitor breaks, or `budget` is spent: the bytes that the visitor returns, and a
    /// fixed cost for each record. Visits at least one key, if there is one.
    pub(super) fn run<R: Read>(
        &mut self,
        reader: &R,
        budget: &mut usize,
        visit: impl FnMut(Live<'_>) -> ControlFlow<(), usize>,
    ) -> Progress {
        if !self.done {
            self.done = match self.direction {
                Direction::Ascending => self.run_ascending(reader, budget, visit),
                Direction::Descending => self.run_descending(reader, budget, visit),
            };
        }
        if self.done { Progress::Done } else { Progress::More }
    }

    /// True at the end of the walk.
    fn run_ascending<R: Read>(
        &mut self,
        reader: &R,
        budget: &mut usize,
        mut visit: impl FnMut(Live<'_>) -> ControlFlow<(), usize>,
    ) -> bool {
        let mut cursor = reader.cursor_at(&self.rest.from);
        let mut first = true;
        while cursor.valid() && cursor.key() < self.rest.to.as_slice() {
            if *budget == 0 && !first {
                self.rest.from.clear();
                self.rest.from.extend_from_slice(cursor.key());
                return false;
            }
            first = false;
            self.prefix.clear();
            self.prefix.extend_from_slice(KvKey::split(cursor.key()).prefix);
            if self.find_visible(&mut cursor, budget)
                && let Some(live) = Live::read(cursor.key(), cursor.value())
            {
                match visit(live) {
                    ControlFlow::Continue(bytes) => *budget = budget.saturating_sub(bytes),
                    ControlFlow::Break(()) => return true,
                }
            }
            if self.rest.is_one_key {
                return true;
            }
            self.skip_key(&mut cursor, budget);
        }
        true
    }

    /// Like [`Walk::run_ascending`] from the other end: the step back from a key's place leads to the oldest record of the key
    /// before it.
    fn run_descending<R: Read>(
        &mut self,
        reader: &R,
        budget: &mut usize,
        mut visit: impl FnMut(Live<'_>) -> ControlFlow<(), usize>,
    ) -> bool {
        let mut cursor = reader.cursor();
        let mut first = true;
        loop {
            if *budget == 0 && !first {
                return false;
            }
            first = false;
            cursor.seek_before(&self.rest.to);
            if !cursor.valid() || cursor.key() < self.rest.from.as_slice() {
                return true;
            }
            *budget = budget.saturating_sub(RECORD_COST_BYTES);
            self.prefix.clear();
            self.prefix.extend_from_slice(KvKey::split(cursor.key()).prefix);
            // The rest ends at this key's place.
            self.rest.to.clear();
            self.rest.to.extend_from_slice(&self.prefix);
            self.seek_visible(&mut cursor);
            if cursor.valid()
                && cursor.key().starts_with(&self.prefix)
                && let Some(live) = Live::read(cursor.key(), cursor.value())
            {
                match visit(live) {
                    ControlFlow::Continue(bytes) => *budget = budget.saturating_sub(bytes),
                    ControlFlow::Break(()) => return true,
                }
            }
        }
    }

    /// Moves from a key's newest record to the visible one. False if there is none; then the cursor is after the key.
    fn find_visible<C: Cursor>(&mut self, cursor: &mut C, budget: &mut usize) -> bool {
        for _ in 0..STEPS_BEFORE_SEEK {
            if KvKey::split(cursor.key()).change <= self.until {
                return true;
            }
            *budget = budget.saturating_sub(RECORD_COST_BYTES);
            cursor.next();
            if !self.within_key(cursor) {
                return false;
            }
        }
        self.seek_visible(cursor);
        self.within_key(cursor)
    }

    fn seek_visible<C: Cursor>(&mut self, cursor: &mut C) {
        self.target.clear();
        self.target.extend_from_slice(&self.prefix);
        keys::kv_push_change(&mut self.target, self.until);
        cursor.seek(&self.target);
    }

    /// Moves after all records of the key.
    fn skip_key<C: Cursor>(&mut self, cursor: &mut C, budget: &mut usize) {
        for _ in 0..STEPS_BEFORE_SEEK {
            if !self.within_key(cursor) {
                return;
            }
            *budget = budget.saturating_sub(RECORD_COST_BYTES);
            cursor.next();
        }
        if self.within_key(cursor) {
            self.target.clear();
            self.target.extend_from_slice(&self.prefix);
            keys::kv_prefix_end(&mut self.target);
            cursor.seek(&self.target);
        }
    }

    fn within_key<C: Cursor>(&self, cursor: &C) -> bool {
        cursor.valid() && cursor.key().starts_with(&self.prefix)
    }
}

/// Visits the newest version of each live key in `rest`, until the visitor breaks or the work that it returns has spent `work`.
/// If it pauses, `rest` has the keys that are left. Deleted keys and old versions cost nothing: the tree's counts skip them.
pub(super) fn walk_newest<R: Read>(
    reader: &R,
    rest: &mut Bounds,
    work: &mut usize,
    mut visit: impl FnMut(Live<'_>) -> ControlFlow<usize, usize>,
) -> Poll<()> {
    let mut cursor = reader.cursor_at(&rest.from);
    let mut is_first = true;
    while cursor.valid() && cursor.key() < rest.to.as_slice() {
        if !cursor.counted() {
            if rest.is_one_key {
                break;
            }
            cursor.skip_uncounted();
            continue;
        }
        if !std::mem::take(&mut is_first) && *work == 0 {
            rest.from.clear();
            rest.from.extend_from_slice(cursor.key());
            return Poll::Pending;
        }
        let live = Live::read(cursor.key(), cursor.value());
        let flow = visit(live.expect("invariant: only live keys are counted"));
        let (ControlFlow::Continue(units) | ControlFlow::Break(units)) = flow;
        *work = work.saturating_sub(units);
        if flow.is_break() || rest.is_one_key {
            break;
        }
        cursor.next();
    }
    Poll::Ready(())
}

/// The version of one key that is visible at `revision`. `buffer` is reused.
pub(super) fn find<R: Read, T>(
    reader: &R,
    buffer: &mut Vec<u8>,
    user_key: &[u8],
    revision: Revision,
    use_it: impl FnOnce(Live<'_>) -> T,
) -> Option<T> {
    keys::kv_prefix(buffer, user_key);
    let prefix_bytes = buffer.len();
    keys::kv_push_revision(buffer, revision);
    let cursor = reader.cursor_at(buffer);
    if !cursor.valid() || !cursor.key().starts_with(&buffer[..prefix_bytes]) {
        return None;
    }
    Live::read(cursor.key(), cursor.value()).map(use_it)
}

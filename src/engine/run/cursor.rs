//! Reads the entries of a run in their order.

use std::sync::Arc;

use super::filter::KeyHash;
use super::{IndexEntry, Run, RunNode};
use crate::blob::Blob;
use crate::change::ChangeId;
use crate::damage::Checked;

/// The cursor steps over at most this many entries of one key. For more, a seek from the root is cheaper.
const STEPS_BEFORE_SEEK: usize = 8;

pub(crate) struct RunCursor<'a> {
    /// The run that the cursor reads. `None` if it reads a single leaf outside any run, such as the index's write buffer.
    pub(crate) run: Option<&'a Run>,
    /// Whether the cursor reads ahead, and verifies even the pages that were verified before.
    is_copying: bool,
    leaf: RunNode<'a>,
    index: usize,
    /// The byte offset of `leaf` in the run. A seek does not set it.
    pub(super) offset: usize,
    /// The byte offset, in the run, of the node that follows the cursor's current leaf.
    next: usize,
    /// The index entry at the cursor. `None` before the first seek, and at the end of the run.
    pub(crate) entry: Option<IndexEntry<'a>>,
    /// The encoded bytes of `entry`.
    pub(super) cell: &'a [u8],
}

impl<'a> RunCursor<'a> {
    #[inline]
    pub(crate) fn new(run: &'a Run) -> Self {
        Self { run: Some(run), ..Self::of_leaf(RunNode::default()) }
    }

    #[inline]
    pub(crate) fn of_leaf(leaf: RunNode<'a>) -> Self {
        Self {
            run: None,
            is_copying: false,
            leaf,
            index: 0,
            offset: 0,
            next: 0,
            entry: None,
            cell: &[],
        }
    }

    /// A cursor for a merge or a check, which read all of a run. It begins at entry `index` of the first leaf at or after the
    /// byte `offset`.
    pub(super) fn copying(run: &'a Run, offset: usize, index: usize) -> Checked<Self> {
        let mut cursor = Self { is_copying: true, next: offset, ..Self::new(run) };
        cursor.next_leaf()?;
        cursor.index = index;
        cursor.load()?;
        Ok(cursor)
    }

    /// The `offset` and `index` with which [`RunCursor::copying`] continues at this cursor's entry.
    pub(super) fn place(&self) -> (usize, usize) {
        match self.entry {
            Some(_) => (self.offset, self.index),
            None => (self.next, 0),
        }
    }

    /// Moves to the first entry that is not before `(key, id)`.
    #[inline]
    pub(crate) fn seek(&mut self, key: &[u8], id: ChangeId) -> Checked<()> {
        if let Some(run) = self.run {
            let (leaf, next) = run.node(run.leaf_of(key, id)?)?;
            self.leaf = leaf;
            self.next = next;
        }
        self.index = self.leaf.before(key, id)?;
        self.load()
    }

    /// Moves to the newest index entry of the greatest key below `key`. If `key` is `None`, of the run's greatest key.
    pub(crate) fn seek_before(&mut self, key: Option<&[u8]>) -> Checked<()> {
        let before =
            |node: &RunNode<'_>| key.map_or(Ok(node.len()), |it| node.before(it, ChangeId::MAX));
        self.entry = match self.run {
            Some(run) => run.last_where(before)?,
            None => before(&self.leaf)?
                .checked_sub(1)
                .map(|index| self.leaf.entry(index))
                .transpose()?,
        };
        if let Some(last) = self.entry {
            self.seek(last.key, ChangeId::MAX)?;
        }
        Ok(())
    }

    #[inline(always)]
    pub(crate) fn step(&mut self) -> Checked<()> {
        self.index += 1;
        self.load()
    }

    /// Decodes the entry at the cursor's position, which moves to the next leaf if it is past the current one.
    #[inline(always)]
    pub(super) fn load(&mut self) -> Checked<()> {
        if self.index >= self.leaf.len() && !self.next_leaf()? {
            self.entry = None;
            return Ok(());
        }
        let (entry, cell) = self.leaf.cell(self.index)?;
        self.entry = Some(entry);
        self.cell = cell;
        Ok(())
    }

    /// Moves to the beginning of the next leaf. Returns false at the end of the run.
    fn next_leaf(&mut self) -> Checked<bool> {
        let Some(run) = self.run else { return Ok(false) };
        while self.next < run.end() {
            self.offset = self.next;
            let (node, next) = match self.is_copying {
                true => run.try_node(self.offset, Blob::verified)?,
                false => run.node(self.offset)?,
            };
            if self.is_copying {
                run.blob.read_ahead(self.offset, next);
            }
            self.next = next;
            if !node.is_branch() {
                self.leaf = node;
                self.index = 0;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Skips the entries of `key` that are newer than the change `id`. The cursor must be at an entry of `key`.
    #[inline]
    pub(crate) fn advance(&mut self, key: &[u8], id: ChangeId) -> Checked<()> {
        for _ in 0..STEPS_BEFORE_SEEK {
            if !self.entry.is_some_and(|entry| entry.id > id && entry.key == key) {
                return Ok(());
            }
            self.step()?;
        }
        self.seek(key, id)
    }

    /// Moves from an entry of `key` to the next key.
    #[inline]
    pub(crate) fn skip(&mut self, key: &[u8]) -> Checked<()> {
        for _ in 0..STEPS_BEFORE_SEEK {
            self.step()?;
            if self.entry.is_none_or(|entry| entry.key != key) {
                return Ok(());
            }
        }
        self.seek(&[key, &[0]].concat(), ChangeId::MAX)
    }
}

/// The newest entry of `key` at or before the change `until`. `runs` begins with the newest run, and `hash` is that of `key`.
#[inline(always)]
pub(crate) fn find_newest<'a>(
    runs: impl Iterator<Item = &'a Arc<Run>>,
    key: &[u8],
    hash: KeyHash,
    until: ChangeId,
) -> Checked<Option<IndexEntry<'a>>> {
    for run in runs {
        if run.footer.oldest <= until.revision && run.may_have(hash)? {
            let mut cursor = RunCursor::new(run);
            cursor.seek(key, until)?;
            if cursor.entry.is_some_and(|entry| entry.key == key) {
                return Ok(cursor.entry);
            }
        }
    }
    Ok(None)
}

//! Reads the entries of a run in their order.

use std::sync::Arc;

use super::filter::FilterProbe;
use super::{IndexEntry, Run, RunNode};
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::map::prefetch_lines;

/// The cursor steps over at most this many entries of one key. For more, a seek from the root is
/// cheaper.
const STEPS_BEFORE_SEEK: usize = 8;
/// A merge prefetches this far beyond the entry that it takes.
const PREFETCH_DISTANCE_BYTES: usize = 1024;

/// The entry at which a scan of a whole run continues. The default is the run's first entry.
#[derive(Clone, Copy, Default)]
pub(super) struct RunPosition {
    /// The entry is in the first leaf at or after this byte offset.
    node_offset: usize,
    entry_index: usize,
}

#[derive(Default)]
pub(crate) struct RunCursor<'a> {
    /// `None` if the cursor reads only `leaf`, such as the write buffer.
    pub(crate) run: Option<&'a Run>,
    /// Whether the cursor reads ahead.
    is_full_scan: bool,
    leaf: RunNode<'a>,
    entry_index: usize,
    next_node_offset: usize,
    /// `None` before the first seek, and at the end of the run.
    pub(crate) entry: Option<IndexEntry<'a>>,
    /// The encoded bytes of `entry`.
    pub(super) cell: &'a [u8],
}

impl<'a> RunCursor<'a> {
    #[inline]
    pub(crate) fn new(run: &'a Run) -> Self {
        Self { run: Some(run), ..Self::default() }
    }

    #[inline]
    pub(crate) fn of_leaf(leaf: RunNode<'a>) -> Self {
        Self { leaf, ..Self::default() }
    }

    /// A cursor for a merge or a check.
    pub(super) fn for_full_scan(run: &'a Run, from: RunPosition) -> Checked<Self> {
        let mut cursor =
            Self { is_full_scan: true, next_node_offset: from.node_offset, ..Self::new(run) };
        cursor.next_leaf()?;
        cursor.entry_index = from.entry_index;
        cursor.load_entry()?;
        Ok(cursor)
    }

    /// The position with which [`RunCursor::for_full_scan`] continues at this cursor's entry.
    pub(super) fn resume_position(&self) -> RunPosition {
        match self.entry {
            Some(_) => {
                RunPosition { node_offset: self.leaf_offset(), entry_index: self.entry_index }
            }
            None => RunPosition { node_offset: self.next_node_offset, entry_index: 0 },
        }
    }

    pub(super) fn leaf_offset(&self) -> usize {
        self.leaf.offset()
    }

    /// Moves to the first entry that is not before `(key, id)`.
    #[inline]
    pub(crate) fn seek(&mut self, key: &[u8], id: ChangeId) -> Checked<()> {
        if let Some(run) = self.run {
            self.leaf = run.node(run.leaf_offset_of(key, id)?)?;
            self.next_node_offset = self.leaf.end_offset();
        }
        self.entry_index = self.leaf.count_before(key, id)?;
        self.load_entry()
    }

    /// Moves to the newest index entry of the greatest key below `key`. If `key` is `None`, of the
    /// run's greatest key.
    pub(crate) fn seek_before(&mut self, key: Option<&[u8]>) -> Checked<()> {
        let count_before = |node: &RunNode<'_>| {
            key.map_or(Ok(node.len()), |it| node.count_before(it, ChangeId::MAX))
        };
        self.entry = match self.run {
            Some(run) => run.last_entry_before(count_before)?,
            None => count_before(&self.leaf)?
                .checked_sub(1)
                .map(|index| self.leaf.entry(index))
                .transpose()?,
        };
        // That is the oldest entry of its key, so seek the key's newest.
        if let Some(last) = self.entry {
            self.seek(last.key, ChangeId::MAX)?;
        }
        Ok(())
    }

    #[inline(always)]
    pub(crate) fn next_entry(&mut self) -> Checked<()> {
        self.entry_index += 1;
        self.load_entry()
    }

    /// Prefetches the next cells into the CPU's cache, which does not follow a reader across pages.
    #[inline(always)]
    pub(super) fn prefetch_ahead(&self) {
        if let Some(run) = self.run {
            let bytes = run.blob.raw_bytes();
            let offset = self.cell.as_ptr().addr() - bytes.as_ptr().addr();
            prefetch_lines(bytes.get(offset + PREFETCH_DISTANCE_BYTES..).unwrap_or_default(), 1);
        }
    }

    /// Decodes the entry at the cursor's position, which moves to the next leaf if it is past the
    /// current one.
    #[inline(always)]
    pub(super) fn load_entry(&mut self) -> Checked<()> {
        if self.entry_index >= self.leaf.len() && !self.next_leaf()? {
            self.entry = None;
            return Ok(());
        }
        let (entry, cell) = self.leaf.cell(self.entry_index)?;
        self.entry = Some(entry);
        self.cell = cell;
        Ok(())
    }

    /// Moves to the beginning of the next leaf. Returns false at the end of the run. Skips the
    /// branch nodes, which are stored between the leaves.
    fn next_leaf(&mut self) -> Checked<bool> {
        let Some(run) = self.run else { return Ok(false) };
        while self.next_node_offset < run.nodes_end() {
            let node = run.node(self.next_node_offset)?;
            if self.is_full_scan {
                run.blob.read_ahead(node.offset(), node.end_offset());
            }
            self.next_node_offset = node.end_offset();
            if !node.is_branch() {
                self.leaf = node;
                self.entry_index = 0;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Skips the entries of `key` that are newer than `id`. The cursor must be at an entry of
    /// `key`.
    #[inline]
    pub(crate) fn skip_newer_than(&mut self, key: &[u8], id: ChangeId) -> Checked<()> {
        for _ in 0..STEPS_BEFORE_SEEK {
            if !self.entry.is_some_and(|entry| entry.id > id && entry.key == key) {
                return Ok(());
            }
            self.next_entry()?;
        }
        self.seek(key, id)
    }

    /// Moves from an entry of `key` to the next key.
    #[inline]
    pub(crate) fn skip_key(&mut self, key: &[u8]) -> Checked<()> {
        for _ in 0..STEPS_BEFORE_SEEK {
            self.next_entry()?;
            if self.entry.is_none_or(|entry| entry.key != key) {
                return Ok(());
            }
        }
        // Appending a zero byte gives the smallest greater key.
        self.seek(&[key, &[0]].concat(), ChangeId::MAX)
    }
}

/// The newest entry of `key` up to `until`. `runs` must begin with the newest run.
#[inline(always)]
pub(crate) fn find_newest<'a>(
    runs: impl Iterator<Item = &'a Arc<Run>>,
    key: &[u8],
    probe: &FilterProbe,
    until: ChangeId,
) -> Checked<Option<IndexEntry<'a>>> {
    for run in runs {
        if run.footer.oldest_revision <= until.revision && run.may_have(probe)? {
            let mut cursor = RunCursor::new(run);
            cursor.seek(key, until)?;
            if cursor.entry.is_some_and(|entry| entry.key == key) {
                return Ok(cursor.entry);
            }
        }
    }
    Ok(None)
}

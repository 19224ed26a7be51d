//! Reads the entries of a tree in their order.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::filter::FilterProbe;
use super::tree::{Parent, Tree};
use super::{IndexEntry, Run, RunNode};
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::map::prefetch_lines;

/// The cursor steps over at most this many entries. For more, a seek nearby is cheaper.
const STEPS_BEFORE_SEEK: usize = 3;
/// A seek nearby costs about as much as this many steps.
const STEPS_PER_SEEK: u64 = 8;
/// A merge prefetches this far beyond the entry that it takes.
const PREFETCH_DISTANCE_BYTES: usize = 1024;

/// The entry at which a scan of a whole tree continues. The default is the tree's first entry.
#[derive(Clone, Copy, Default)]
pub(super) struct RunPosition {
    /// The entry is in the first leaf at or after this byte offset.
    node_offset: usize,
    entry_index: usize,
}

#[derive(Default)]
pub(crate) struct RunCursor<'a> {
    /// `None` if the cursor reads only `leaf`, such as the write buffer.
    tree: Option<Tree<'a>>,
    /// Whether the cursor reads ahead.
    is_full_scan: bool,
    leaf: RunNode<'a>,
    parent: Parent<'a>,
    entry_index: usize,
    /// The next leaf begins at or after this offset.
    next_node_offset: usize,
    /// `None` before the first seek, and at the end of the tree.
    pub(crate) entry: Option<IndexEntry<'a>>,
    /// The encoded bytes of `entry`.
    pub(super) cell: &'a [u8],
    /// Wasted steps that the run has not been charged with yet.
    wasted_steps: u64,
}

impl<'a> RunCursor<'a> {
    #[inline]
    pub(crate) fn new(tree: Tree<'a>) -> Self {
        Self { tree: Some(tree), ..Self::default() }
    }

    #[inline]
    pub(crate) fn of_leaf(leaf: RunNode<'a>) -> Self {
        Self { leaf, ..Self::default() }
    }

    /// A cursor for a merge or a check.
    pub(super) fn for_full_scan(tree: Tree<'a>, from: RunPosition) -> Checked<Self> {
        let mut cursor =
            Self { is_full_scan: true, next_node_offset: from.node_offset, ..Self::new(tree) };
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
        if let Some(tree) = self.tree {
            self.leaf = tree.leaf_of(key, id, &mut self.parent)?;
            self.next_node_offset = self.leaf.end_offset();
        }
        self.entry_index = self.leaf.count_before(key, id)?;
        self.load_entry()
    }

    /// Like `seek`, but faster if the entry is in the current leaf or in one of its siblings.
    fn seek_nearby(&mut self, key: &[u8], id: ChangeId) -> Checked<()> {
        let Some(Tree { run, .. }) = self.tree else { return self.seek(key, id) };
        // A position at either end of a node may belong to another one.
        let is_inside = |node: &RunNode<'_>, count| 0 < count && count < node.len();
        self.entry_index = self.leaf.count_before(key, id)?;
        if !is_inside(&self.leaf, self.entry_index) {
            let children = self.parent.node.count_up_to(key, id)?;
            if !is_inside(&self.parent.node, children) {
                return self.seek(key, id);
            }
            self.parent.child_index = children - 1;
            let offset = self.parent.node.child_offset(children - 1)?;
            run.prefetch_slots(offset);
            self.leaf = run.node(offset)?;
            self.next_node_offset = self.leaf.end_offset();
            self.entry_index = self.leaf.count_before(key, id)?;
        }
        self.load_entry()
    }

    /// Like `seek_before`, for a cursor that is at or after the entries of `key`. Returns the cost
    /// in steps.
    #[inline]
    pub(crate) fn previous_key(&mut self, key: &[u8]) -> Checked<u64> {
        let head_before =
            |index: usize| index.checked_sub(1).map(|it| self.leaf.head(it)).transpose();
        let Some(oldest) = head_before(self.entry_index)?.filter(|entry| entry.key < key) else {
            return self.seek_before(Some(key)).map(|()| STEPS_PER_SEEK);
        };
        if head_before(self.entry_index - 1)?.is_some_and(|newer| newer.key != oldest.key) {
            self.entry_index -= 1;
            return self.load_entry().map(|()| 1);
        }
        self.seek_nearby(oldest.key, ChangeId::MAX).map(|()| STEPS_PER_SEEK)
    }

    /// Moves to the newest index entry of the greatest key below `key`. If `key` is `None`, of the
    /// tree's greatest key.
    pub(crate) fn seek_before(&mut self, key: Option<&[u8]>) -> Checked<()> {
        let count_before = |node: &RunNode<'_>| {
            key.map_or(Ok(node.len()), |it| node.count_before(it, ChangeId::MAX))
        };
        self.entry = match self.tree {
            Some(tree) => tree.last_entry_before(count_before)?,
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
        if let Some(Tree { run, .. }) = self.tree {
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

    /// Moves to the beginning of the next leaf. Returns false at the end of the tree.
    fn next_leaf(&mut self) -> Checked<bool> {
        let Some(tree) = self.tree else { return Ok(false) };
        let offset = if self.parent.child_index + 1 < self.parent.node.len() {
            self.parent.child_index += 1;
            self.parent.node.child_offset(self.parent.child_index)?
        } else if !self.parent.is_last
            && let Some((offset, parent)) = tree.first_leaf_from(self.next_node_offset)?
        {
            self.parent = parent;
            offset
        } else {
            return Ok(false);
        };
        // A scan of a forged tree must end too.
        if offset < self.next_node_offset {
            return Err(tree.run.blob.damage(offset, "a leaf is out of order"));
        }
        self.leaf = tree.run.node(offset)?;
        if self.is_full_scan {
            tree.run.blob.read_ahead(self.next_node_offset, self.leaf.end_offset());
        }
        self.next_node_offset = self.leaf.end_offset();
        self.entry_index = 0;
        Ok(true)
    }

    /// Like `seek`, for a cursor that is not after that entry. Returns the cost in steps.
    #[inline(always)]
    pub(crate) fn skip_to(&mut self, key: &[u8], id: ChangeId) -> Checked<u64> {
        for steps in 0..STEPS_BEFORE_SEEK {
            if self.entry.is_none_or(|entry| entry.compare_with(key, id).is_ge()) {
                return Ok(steps as u64);
            }
            self.next_entry()?;
        }
        self.seek_nearby(key, id).map(|()| STEPS_PER_SEEK)
    }

    /// Moves from an entry of `key` to the next key. Returns the cost in steps.
    #[inline]
    pub(crate) fn skip_key(&mut self, key: &[u8]) -> Checked<u64> {
        for steps in 1..=STEPS_BEFORE_SEEK {
            self.next_entry()?;
            if self.entry.is_none_or(|entry| entry.key != key) {
                return Ok(steps as u64);
            }
        }
        self.seek_nearby(key, ChangeId::MIN).map(|()| STEPS_PER_SEEK)
    }

    pub(crate) fn is_in_file(&self) -> bool {
        self.tree.is_some_and(|tree| tree.run.blob.file_id().is_some())
    }

    pub(crate) fn is_in_older_tree(&self) -> bool {
        self.tree.is_some_and(|tree| tree.is_older)
    }

    /// Charges the run with `steps` that a merge would have saved. Threads share the run, so it
    /// gets only whole portions.
    #[inline]
    pub(crate) fn charge(&mut self, steps: u64, portion: u64) {
        self.wasted_steps += steps;
        if self.wasted_steps > portion
            && let Some(Tree { run, .. }) = self.tree
        {
            run.wasted_steps.fetch_add(std::mem::take(&mut self.wasted_steps), Relaxed);
        }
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
        if run.footer.oldest_revision > until.revision || !run.may_have(probe)? {
            continue;
        }
        for tree in run.trees_at(until).rev() {
            let mut cursor = RunCursor::new(tree);
            cursor.seek(key, until)?;
            if cursor.entry.is_some_and(|entry| entry.key == key) {
                return Ok(cursor.entry);
            }
        }
    }
    Ok(None)
}

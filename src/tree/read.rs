//! Reads the writer's pages and snapshots in the same way: descent, lookup, counting.

use std::cmp::Ordering;

use super::cell::{BRANCH_HEAD_BYTES, CellKey, CellValue, KEY_PREFIX_BYTES, LEAF_HEAD_BYTES};
use super::damage::Damage;
use super::map::Shape;
use super::page::{Head, Kind, Node};
use crate::ids::PageId;

/// A position in a table. The slices that `key` and `value` return live until the cursor moves.
pub trait Cursor {
    /// Moves to the first record at or after `key`.
    fn seek(&mut self, key: &[u8]);

    /// Moves to the last record before `key`.
    fn seek_before(&mut self, key: &[u8]);

    /// Whether the cursor is at a record. It is not before the first seek and after moving past either end; then only
    /// another seek helps.
    fn valid(&self) -> bool;

    /// The record's key. The cursor must be valid, here and below.
    fn key(&self) -> &[u8];

    fn value(&self) -> &[u8];

    /// The length of the value. Does not read a run.
    fn value_len(&self) -> usize;

    /// Whether the record counts in [`Read::count`].
    fn counted(&self) -> bool;

    fn next(&mut self);

    /// Moves on to the next record that counts, unless this one does. Takes about as long as a seek, however many it skips.
    fn skip_uncounted(&mut self);

    fn previous(&mut self);
}

/// A readable state: a [`Snapshot`](super::Snapshot), or the [`Tree`](super::Tree) with the changes of the current batch.
pub trait Read {
    type Cursor<'a>: Cursor
    where
        Self: 'a;

    fn get(&self, key: &[u8]) -> Option<&[u8]>;

    /// A cursor that is not valid before the first seek.
    fn cursor(&self) -> Self::Cursor<'_>;

    /// A cursor at the first record at or after `key`.
    fn cursor_at(&self, key: &[u8]) -> Self::Cursor<'_> {
        let mut cursor = self.cursor();
        cursor.seek(key);
        cursor
    }

    /// Number of counted records in `[from, to)`, or from `from` on. Takes as long as two lookups.
    fn count(&self, from: &[u8], to: Option<&[u8]>) -> u64;
}

/// A source of pages.
pub trait Source {
    fn root(&self) -> (PageId, &Node);
    fn node(&self, id: PageId) -> &Node;
    fn run(&self, id: PageId) -> &[u8];

    fn run_version(&self, id: PageId) -> u64;

    /// Verifies the page or run at `id`, if it is read from a file, and that it has this shape.
    fn verify(&self, shape: Shape, id: PageId) -> Result<(), Damage>;
}

/// The most pages from the root to a leaf, both included. A branch splits only if it has 14 children or more, and two
/// siblings merge if they fit into one page, so branches have seven children on average: enough for far more than 2^28
/// pages.
pub(super) const DEPTH_MAX: usize = 12;

/// A page of a path, and the cell taken there.
#[derive(Clone, Copy, Default)]
pub(super) struct Step {
    pub(super) page: PageId,
    pub(super) index: usize,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Path {
    steps: [Step; DEPTH_MAX],
    depth: usize,
}

impl Path {
    #[inline]
    pub(super) fn push(&mut self, page: PageId, index: usize) {
        self.steps[self.depth] = Step { page, index };
        self.depth += 1;
    }

    pub(super) fn pop(&mut self) -> Option<Step> {
        self.depth = self.depth.checked_sub(1)?;
        Some(self.steps[self.depth])
    }

    #[inline]
    pub(super) fn clear(&mut self) {
        self.depth = 0;
    }

    pub(super) fn steps(&self) -> &[Step] {
        &self.steps[..self.depth]
    }

    pub(super) fn steps_mut(&mut self) -> &mut [Step] {
        &mut self.steps[..self.depth]
    }
}

/// Descends to the leaf where `key` is or would be. Stores the branches above it in `path`.
pub(super) fn descend<'a, S: Source>(
    source: &'a S,
    key: &[u8],
    path: &mut Path,
) -> (PageId, &'a Node) {
    path.clear();
    let (mut id, root) = source.root();
    if root.kind() == Kind::Leaf {
        return (id, source.node(id));
    }
    let index = child_index(source, root, key);
    path.push(id, index);
    id = root.child(index);
    loop {
        let node = source.node(id);
        if node.kind() == Kind::Leaf {
            return (id, node);
        }
        let index = child_index(source, node, key);
        path.push(id, index);
        id = node.child(index);
    }
}

/// The index of the child of branch `node` that covers `key`.
pub(super) fn child_index<S: Source>(source: &S, node: &Node, key: &[u8]) -> usize {
    // The first cell's key is empty and means "from the beginning".
    let (index, found) = search::<S, BRANCH_HEAD_BYTES>(source, node, 1, key);
    if found { index } else { index - 1 }
}

/// The index of the first record of leaf `node` that is not before `key`, and whether it is `key`.
pub(super) fn record_index<S: Source>(source: &S, node: &Node, key: &[u8]) -> (usize, bool) {
    search::<S, LEAF_HEAD_BYTES>(source, node, 0, key)
}

/// The index of the first cell, from `first` on, whose key is not before `key`, and whether it is `key`.
#[inline]
fn search<S: Source, const CELL_HEAD_BYTES: usize>(
    source: &S,
    node: &Node,
    first: usize,
    key: &[u8],
) -> (usize, bool) {
    let count = node.count();
    let common = node.common_len();
    let head = Head::new(key, common);
    let (mut low, mut high) = (first, count);
    while low < high {
        let middle = low.midpoint(high);
        let ordering = head
            .cmp(&node.head(middle))
            .then_with(|| compare(source, key, node.key_with_head::<CELL_HEAD_BYTES>(middle)));
        match ordering {
            Ordering::Less => high = middle,
            Ordering::Equal => return (middle, true),
            Ordering::Greater => low = middle + 1,
        }
    }
    // So far this assumed that `key` has the common prefix. If not, it is before or after all keys of the page. Checked
    // last, and with the cell that the caller will read next, to avoid another cache miss.
    if common > 0 && first < count {
        let other = node.key_with_head::<CELL_HEAD_BYTES>(low.min(count - 1)).part();
        low = match key[..key.len().min(common)].cmp(&other[..common]) {
            Ordering::Less => first,
            Ordering::Equal => low,
            Ordering::Greater => count,
        };
    }
    (low, false)
}

/// Compares `key` with the key of a cell. Reads its run only if the part in the cell does not decide.
#[inline]
fn compare<S: Source>(source: &S, key: &[u8], cell: CellKey<'_>) -> Ordering {
    match cell {
        CellKey::Inline(other) => key.cmp(other),
        CellKey::Run { prefix, run } => {
            let head = &key[..key.len().min(KEY_PREFIX_BYTES)];
            head.cmp(prefix).then_with(|| key.cmp(source.run(run.page)))
        }
    }
}

pub(super) fn get<'a, S: Source>(source: &'a S, key: &[u8]) -> Option<&'a [u8]> {
    let (_, leaf) = descend(source, key, &mut Path::default());
    let (index, found) = record_index(source, leaf, key);
    found.then(|| match leaf.record(index).value {
        CellValue::Inline(value) => value,
        CellValue::Run(run) => source.run(run.page),
    })
}

pub(super) fn count<S: Source>(source: &S, from: &[u8], to: Option<&[u8]>) -> u64 {
    let end = match to {
        Some(to) if to <= from => return 0,
        Some(to) => rank(source, to),
        None => source.root().1.sum(),
    };
    end - rank(source, from)
}

/// Number of counted records before `key`.
fn rank<S: Source>(source: &S, key: &[u8]) -> u64 {
    let mut rank = 0;
    let (mut id, root) = source.root();
    if root.kind() == Kind::Branch {
        let index = child_index(source, root, key);
        rank += weight_before(root, index);
        id = root.child(index);
    }
    loop {
        let node = source.node(id);
        if node.kind() == Kind::Leaf {
            return rank + weight_before(node, record_index(source, node, key).0);
        }
        let index = child_index(source, node, key);
        rank += weight_before(node, index);
        id = node.child(index);
    }
}

/// Number of counted records before cell `index`, summed from the nearer end of the page.
fn weight_before(node: &Node, index: usize) -> u64 {
    if index <= node.count() / 2 {
        (0..index).map(|at| node.weight(at)).sum()
    } else {
        node.sum() - (index..node.count()).map(|at| node.weight(at)).sum::<u64>()
    }
}

//! Requests pages of the checkpoint file from the kernel before they are read.
//!
//! A thread that reads a page which is not in memory waits for the disk. If it first requests all pages that it needs, the
//! disk reads many of them at once. A request for a page in memory costs a microsecond.

use super::cell::{CellKey, CellValue};
use super::read::{Path, Source, Step, child_index, descend, record_index};
use super::run::run_pages;
use super::snapshot::Snapshot;
use super::writer::Tree;
use crate::ids::PageId;

/// The id of the leaf where `key` is or would be. Reads the branches above it, but not the leaf.
fn leaf_of(source: &impl Source, depth: usize, key: &[u8]) -> PageId {
    let (mut id, _) = source.root();
    for _ in 1..depth {
        let branch = source.node(id);
        id = branch.child(child_index(source, branch, key));
    }
    id
}

impl Tree {
    /// Requests the leaves of these keys, unless they are in the heap.
    pub(crate) fn prefetch_each(&self, keys: &[impl AsRef<[u8]>]) {
        keys.iter().for_each(|key| self.pages.prefetch(leaf_of(self, self.depth, key.as_ref())));
    }
}

impl Snapshot {
    fn leaf_of(&self, key: &[u8]) -> PageId {
        leaf_of(self.source(), self.sizes().depth, key)
    }

    /// Requests the leaf where `key` is or would be.
    pub(crate) fn prefetch(&self, key: &[u8]) {
        self.directory().prefetch(self.leaf_of(key));
    }

    /// Requests the leaves of these keys. Consecutive keys with the same leaf need one request.
    pub(crate) fn prefetch_each(&self, keys: &[impl AsRef<[u8]>]) {
        let mut leaves: Vec<_> = keys.iter().map(|key| self.leaf_of(key.as_ref())).collect();
        leaves.dedup();
        leaves.into_iter().for_each(|leaf| self.directory().prefetch(leaf));
    }

    /// Reads the leaf of `key`, and requests the value if it is in a run.
    pub(crate) fn prefetch_long_value(&self, key: &[u8]) {
        let source = self.source();
        let leaf = source.node(self.leaf_of(key));
        if let (index, true) = record_index(source, leaf, key)
            && let CellValue::Run(run) = leaf.record(index).value
        {
            self.directory().prefetch_run(run.page, run_pages(run.len as usize));
        }
    }

    /// Requests up to `leaves` leaves before `key` that share a branch.
    pub(crate) fn prefetch_leaves_before(&self, key: &[u8], leaves: usize) {
        let source = self.source();
        let mut path = Path::default();
        descend(source, key, &mut path);
        let Some(Step { page, index }) = path.pop() else { return };
        for index in (0..index).rev().take(leaves) {
            self.directory().prefetch(source.node(page).child(index));
        }
    }

    /// Requests `leaves` leaves, from that of `key` on. Returns the first key after them, for which it reads a leaf; `None` at
    /// the end of the tree.
    pub(crate) fn prefetch_leaves(&self, key: &[u8], leaves: usize) -> Option<Vec<u8>> {
        let source = self.source();
        // The branches above the next leaf, from the root on, each with the index of a child.
        let mut path = Vec::new();
        let (mut id, _) = source.root();
        for _ in 1..self.sizes().depth {
            let branch = source.node(id);
            let index = child_index(source, branch, key);
            path.push((id, index));
            id = branch.child(index);
        }
        let mut requested = 0;
        loop {
            let depth = path.len();
            let (branch, index) = path.last_mut()?;
            let branch = source.node(*branch);
            if *index == branch.count() {
                path.pop();
                path.last_mut()?.1 += 1;
                continue;
            }
            let child = branch.child(*index);
            if depth + 1 < self.sizes().depth {
                path.push((child, 0));
            } else if requested < leaves {
                self.directory().prefetch(child);
                requested += 1;
                *index += 1;
            } else {
                return Some(match source.node(child).key(0) {
                    CellKey::Inline(key) => key.to_vec(),
                    CellKey::Run { run, .. } => source.run(run.page).to_vec(),
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::tree::{Counted, Cursor, Read, Tree};

    #[test]
    fn leaves_are_requested_up_to_the_end() {
        for records in [0, 1, 50, 20_000_u32] {
            let mut tree = Tree::new();
            for number in 0..records {
                // Some keys are in runs.
                let mut key = number.to_be_bytes().to_vec();
                key.resize(if number % 64 == 5 { 1500 } else { 4 }, 1);
                tree.insert(&key, &[7; 60], Counted::Yes);
            }
            let snapshot = tree.publish();
            let (mut place, mut places) = (Vec::new(), 0);
            while let Some(next) = snapshot.prefetch_leaves(&place, 3) {
                assert!(next > place && snapshot.get(&next).is_some(), "{next:?} after {place:?}");
                let mut cursor = snapshot.cursor_at(&place);
                (0..5).for_each(|_| cursor.next());
                assert!(cursor.key() < next.as_slice(), "three leaves have more than 5 records");
                snapshot.prefetch(&next);
                snapshot.prefetch_leaves_before(&next, 3);
                snapshot.prefetch_long_value(&next);
                (place, places) = (next, places + 1);
            }
            assert_eq!(places > 50, records == 20_000, "{places} places");
        }
    }
}

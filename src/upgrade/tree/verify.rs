//! Verifies the pages of a tree, so that its records can be read.

use super::cell::OverflowRef;
use super::damage::{TreeDamage, ensure};
use super::map::Shape;
use super::open::Tree;
use super::page::{PageKind, TreeNode};
use super::page_id::PageId;
use super::untrusted;

/// A reference to a tree node, or to the overflow pages of a long key or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reference {
    shape: Shape,
    page: PageId,
}

impl Reference {
    fn node(page: PageId) -> Reference {
        Reference { shape: Shape::Node, page }
    }

    fn overflow(overflow: OverflowRef) -> Reference {
        Reference { shape: Shape::Overflow, page: overflow.page }
    }
}

/// The children and overflow pages of a B+tree node, in the order of their keys.
fn references(node: &TreeNode) -> impl DoubleEndedIterator<Item = Reference> + '_ {
    (0..node.cell_count()).flat_map(|index| {
        let key_overflow = node.key(index).overflow().map(Reference::overflow);
        let child_or_value_overflow = match node.kind() {
            PageKind::Branch => Some(Reference::node(node.child(index))),
            PageKind::Leaf => node.record(index).value.overflow().map(Reference::overflow),
        };
        key_overflow.into_iter().chain(child_or_value_overflow)
    })
}

impl Tree {
    /// Verifies every page that the root leads to, and that there are as many records as the meta
    /// page says.
    ///
    /// # Errors
    /// The first damage.
    pub(super) fn verify(&self) -> Result<(), TreeDamage> {
        let mut seen = vec![false; self.map.end().0 as usize];
        let mut records = 0;
        // Each page comes with the number of levels from it down to the leaves, itself included.
        let mut pending_pages = vec![(Shape::Node, self.meta.root, self.meta.depth)];
        while let Some((shape, id, levels_left)) = pending_pages.pop() {
            self.map.verified_pages(shape, id)?;
            let was_seen = std::mem::replace(&mut seen[self.map.position(id) as usize], true);
            ensure!(!was_seen, id, expected = "one reference to the page", found = "two");
            if shape == Shape::Node {
                let node = self.map.node(id);
                untrusted::validate_node(id, node.body())?;
                let is_leaf = node.kind() == PageKind::Leaf;
                ensure!(
                    is_leaf == (levels_left == 1),
                    id,
                    expected = format!("{levels_left} levels from here"),
                    found = "others"
                );
                ensure!(
                    is_leaf || node.cell_count() > 0,
                    id,
                    expected = "a branch with cells",
                    found = "none"
                );
                if is_leaf {
                    records += node.cell_count() as u64;
                }
                pending_pages
                    .extend(references(node).rev().map(|it| (it.shape, it.page, levels_left - 1)));
            }
        }
        ensure!(
            records == self.meta.records,
            self.meta.root,
            expected = format!("{} records", self.meta.records),
            found = records
        );
        Ok(())
    }
}

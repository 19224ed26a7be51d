//! Verifies the pages of a tree, so that its records can be read.

use super::damage::{TreeDamage, ensure};
use super::map::Shape;
use super::open::Tree;
use super::stream::references;
use super::untrusted;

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
            let was_seen = std::mem::replace(&mut seen[id.0 as usize], true);
            ensure!(!was_seen, id, expected = "one reference to the page", found = "two");
            if shape == Shape::Node {
                let node = self.map.node(id);
                untrusted::validate_node(id, node.body())?;
                let is_leaf = node.kind() == super::page::PageKind::Leaf;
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

//! Verifies the pages of a tree, so that its records can be read.

use super::damage::{Damage, ensure};
use super::map::Shape;
use super::open::Tree;
use super::stream::references;
use super::untrusted;

impl Tree {
    /// Verifies every page that the root leads to, and that there are as many records as the meta page says.
    ///
    /// # Errors
    /// The first damage.
    pub(super) fn verify(&self) -> Result<(), Damage> {
        let mut seen = vec![false; self.map.end().0 as usize];
        let mut records = 0;
        let mut waiting = vec![(Shape::Node, self.meta.root, self.meta.depth)];
        while let Some((shape, id, depth)) = waiting.pop() {
            self.map.verified(shape, id)?;
            let was_seen = std::mem::replace(&mut seen[id.0 as usize], true);
            ensure!(!was_seen, id, "one reference to the page", "two");
            if shape == Shape::Node {
                let node = self.map.node(id);
                untrusted::node(id, node.body())?;
                let is_leaf = node.kind() == super::page::Kind::Leaf;
                ensure!(is_leaf == (depth == 1), id, format!("{depth} levels from here"), "others");
                records += if is_leaf { node.count() as u64 } else { 0 };
                waiting.extend(references(node).rev().map(|it| (it.shape, it.page, depth - 1)));
            }
        }
        ensure!(
            records == self.meta.records,
            self.meta.root,
            format!("{} records", self.meta.records),
            records
        );
        Ok(())
    }
}

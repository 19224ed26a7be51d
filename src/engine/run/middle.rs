//! Estimates the number of a tree's entries in a key range, and finds a key that halves them.

use super::{KeyBounds, Tree};
use crate::change::ChangeId;
use crate::damage::Checked;

/// The number of cells that the estimate assumes for each node below the one that it reads.
const TYPICAL_CELLS: u64 = 64;

pub(crate) struct Middle<'a> {
    /// After the start of the range and before its end, unless `entries` is 0.
    pub(crate) key: &'a [u8],
    /// About how many entries the range has, without those of its first key.
    pub(crate) entries: u64,
}

impl<'a> Tree<'a> {
    /// Reads one path, down to the node in which the ends of the range part. `None` if the tree has no
    /// entry in `bounds`.
    pub(crate) fn middle(self, bounds: KeyBounds<'_>) -> Checked<Option<Middle<'a>>> {
        let from = bounds.from.unwrap_or_default();
        let mut offset = self.footer().root_offset as usize;
        let mut level = self.footer().height as u32;
        loop {
            let node = self.run.node(offset)?;
            let first = node.count_up_to_key(from)?;
            let end =
                bounds.to.map_or(Ok(node.len()), |to| node.count_before(to, ChangeId::MAX))?;
            if first < end {
                let key = node.head(first.midpoint(end))?.key;
                let entries =
                    TYPICAL_CELLS.saturating_pow(level).saturating_mul((end - first) as u64);
                return Ok(Some(Middle { key, entries }));
            }
            let Some(before) = first.checked_sub(1) else { return Ok(None) };
            if !node.is_branch() {
                let key = node.head(before)?.key;
                return Ok((key == from).then_some(Middle { key, entries: 0 }));
            }
            offset = node.child_offset(before)?;
            level = level.saturating_sub(1);
        }
    }
}

//! Verifies a run by building it again.

use urd_base::ids::Revision;

use super::build::RunBuilder;
use super::cursor::RunPosition;
use super::{IndexEntry, Run, RunCursor, RunQueue};
use crate::damage::Checked;

impl Run {
    /// Verifies the whole run: its entries must be sorted, and encoding them again must give the
    /// same bytes.
    pub(crate) fn check(&self) -> Checked<()> {
        let mut builder = RunBuilder::new(
            self.footer.filter_bytes as usize,
            self.footer.compacted_before,
            self.format(),
        );
        let cursors =
            self.trees().map(|tree| RunCursor::for_full_scan(tree, RunPosition::default()));
        let mut queue = RunQueue::new(cursors.collect::<Checked<_>>()?);
        let mut rebuilt = Vec::new();
        let mut compared_bytes = 0;
        let mut previous: Option<IndexEntry<'_>> = None;
        while let Some(cursor) = queue.first()
            && let Some(entry) = cursor.entry
        {
            let is_in_order =
                previous.is_none_or(|previous| previous.compare_with(entry.key, entry.id).is_lt());
            // A stored revision that is out of range is decoded as `Revision::MAX`, which no change
            // has.
            if !is_in_order || entry.id.revision == Revision::MAX {
                return Err(self.blob.damage(cursor.leaf_offset(), "an entry is out of order"));
            }
            // Pass no encoded bytes, so that the builder encodes the entry anew.
            builder.push(&entry, None, &mut rebuilt);
            if !rebuilt.is_empty() {
                compared_bytes = self.expect_bytes(compared_bytes, &rebuilt)?;
                rebuilt.clear();
            }
            previous = Some(entry);
            queue.advance()?;
        }
        builder.finish(&mut rebuilt);
        if self.expect_bytes(compared_bytes, &rebuilt)? != self.blob.len() {
            return Err(self.blob.damage(self.nodes_end(), "the run is longer than its entries"));
        }
        Ok(())
    }

    /// Fails unless the run has the bytes `expected` at `offset`. Returns the offset after them.
    fn expect_bytes(&self, offset: usize, expected: &[u8]) -> Checked<usize> {
        let end = offset + expected.len();
        if self.blob.read(offset..end)? != expected {
            return Err(self.blob.damage(offset, "the nodes do not match the entries"));
        }
        Ok(end)
    }
}

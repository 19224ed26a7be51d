//! Builds a run from sorted entries. The same entries give the same bytes.

use urd_base::coverage::RarePath;
use urd_base::numbers::{ByteReader, put_numbers};

use super::filter::{self, KeyHash};
use super::node::{BRANCH_BYTES, NodeBuilder, common_bytes};
use super::{Child, Footer, IndexEntry};
use crate::blob::PAGE_BYTES;
use crate::change::ChangeId;
use crate::map::prefetch_lines;

/// A leaf is ended early and padded if at most this many bytes of its page are left.
const PADDING_MAX: usize = 256;

/// Where a leaf that begins at `offset` should end. Most leaves are one page, so a look-up reads one page from the disk.
#[inline]
pub(super) fn leaf_end(offset: usize) -> usize {
    (offset + PAGE_BYTES / 2).next_multiple_of(PAGE_BYTES)
}

/// The unfinished, rightmost node of one level of the B-tree.
struct Level {
    node: NodeBuilder,
    /// The subtree's summary for the parent node: keys created minus keys deleted, and the revision range of those changes.
    sums: Child,
}

impl Default for Level {
    fn default() -> Self {
        Self { node: NodeBuilder::default(), sums: Child::EMPTY }
    }
}

pub(super) struct RunBuilder {
    /// The unfinished node of each level, the leaf first.
    levels: Vec<Level>,
    /// The last key of the previous leaf. `None` while the first leaf is built.
    last_key: Option<Vec<u8>>,
    filter: Vec<u8>,
    /// Hashes of the current leaf's keys. They are added to the Bloom filter only when the leaf is complete, which gives the CPU
    /// time to prefetch the filter's cache lines.
    hashes: Vec<KeyHash>,
    footer: Footer,
}

impl RunBuilder {
    /// Begins a run with a Bloom filter of `filter_bytes` (0: none). `compacted_before` is only recorded in the run's footer.
    pub(super) fn new(filter_bytes: usize, compacted_before: u64) -> Self {
        let oldest = u64::MAX;
        let filter = vec![0; filter_bytes];
        let footer = Footer {
            oldest,
            compacted_before,
            filter_bytes: filter_bytes as u64,
            ..Footer::default()
        };
        Self { levels: vec![Level::default()], last_key: None, filter, hashes: Vec::new(), footer }
    }

    /// Adds the next entry, and appends complete nodes to `out`. `cell` is the encoded entry, if the caller already has it.
    #[inline(always)]
    pub(super) fn push(&mut self, entry: &IndexEntry<'_>, cell: Option<&[u8]>, out: &mut Vec<u8>) {
        let Level { node, sums } = &mut self.levels[0];
        let footer = &mut self.footer;
        let revision = entry.id.revision;
        let before = node.bytes();
        node.push(entry, cell);
        footer.entries += 1;
        footer.oldest = footer.oldest.min(revision);
        footer.newest = footer.newest.max(revision);
        if entry.weight() != 0 {
            footer.weighted += 1;
            footer.weight += entry.weight();
            sums.through += entry.weight();
            sums.oldest = sums.oldest.min(revision);
            sums.newest = sums.newest.max(revision);
        }
        if !self.filter.is_empty() {
            let hash = KeyHash::of(entry.key);
            prefetch_lines(&self.filter[hash.block(self.filter.len())..], 1);
            self.hashes.push(hash);
        }
        let space = leaf_end(footer.end as usize) - footer.end as usize;
        // Estimate the next entry's size from the entry just added, to end the leaf before it overflows its page.
        let next = (node.bytes() - before + 16).min(PADDING_MAX);
        if node.bytes() + next > space {
            node.pad(space.max(node.bytes()));
            self.end_node(0, out);
        }
    }

    /// Appends the unfinished B-tree node of `level` (0: the leaf) to `out`, and adds a cell for it to its parent. The cell has a
    /// separator key, the node's offset, and the totals by which keys are counted without reading the node.
    #[inline(never)]
    fn end_node(&mut self, level: usize, out: &mut Vec<u8>) {
        if self.levels.len() == level + 1 {
            self.levels.push(Level::default());
        }
        let [own, parent, ..] = &mut self.levels[level..] else { unreachable!("it was added") };
        let mut first = own.node.entry(0);
        let sums = std::mem::replace(&mut own.sums, Child::EMPTY);
        if level == 0 {
            for hash in self.hashes.drain(..) {
                hash.add_to(&mut self.filter);
            }
            // The parent node needs only the shortest prefix of this leaf's first key that sorts after the previous leaf's last
            // key. If both keys are equal, it needs the whole key and the change id.
            let common = self.last_key.as_ref().map(|last| common_bytes(last, first.key));
            if common != Some(first.key.len()) {
                first.key = &first.key[..common.map_or(0, |common| common + 1)];
                first.id = ChangeId::MAX;
            }
            let last = own.node.entry(own.node.len() - 1);
            last.key.clone_into(self.last_key.get_or_insert_default());
        }
        let total = &mut parent.sums;
        total.through += sums.through;
        total.oldest = total.oldest.min(sums.oldest);
        total.newest = total.newest.max(sums.newest);
        let mut payload = Vec::with_capacity(32);
        let through = total.through.cast_unsigned();
        put_numbers(&mut payload, &[self.footer.end, through, sums.oldest, sums.newest]);
        let separator = IndexEntry { is_live: false, was_live: false, payload: &payload, ..first };
        parent.node.push(&separator, None);
        self.footer.end += own.node.bytes() as u64;
        own.node.finish(level > 0, out);
        if parent.node.bytes() >= BRANCH_BYTES && parent.node.len() >= 2 {
            RarePath::FullBranch.mark();
            self.end_node(level + 1, out);
        }
    }

    /// Completes the run: appends the unfinished B-tree nodes, the Bloom filter and the footer to `out`.
    pub(super) fn finish(&mut self, out: &mut Vec<u8>) {
        let mut level = 0;
        while self.footer.entries > 0 {
            let node = &self.levels[level].node;
            // A top branch with a single child is not written: that child is the root.
            if level > 0 && level + 1 == self.levels.len() && node.len() == 1 {
                self.footer.root =
                    ByteReader(node.entry(0).payload).u64().expect("it was encoded here");
                self.footer.height = level as u64 - 1;
                RarePath::TallRun.mark_if(self.footer.height >= 3);
                break;
            }
            if node.len() > 0 {
                self.end_node(level, out);
            }
            level += 1;
        }
        let end = self.footer.end as usize;
        out.resize(out.len() + end.next_multiple_of(filter::BLOCK_BYTES) - end, 0);
        out.append(&mut self.filter);
        self.footer.encode(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `Run::check` builds a run again and compares the bytes. So any other encoding reports existing files as damaged.
    #[test]
    fn the_bytes_of_a_run_never_change() {
        let mut builder = RunBuilder::new(1024, 0);
        let mut bytes = Vec::new();
        for number in 0..3000 {
            let key = format!("{}{:04}", "long/".repeat(40), number / 3);
            // Each key has a deletion, an update and a creation, the newest first.
            let entry = IndexEntry {
                key: key.as_bytes(),
                id: ChangeId::first_of(3000 - number),
                is_live: number % 3 != 0,
                was_live: number % 3 != 2,
                payload: &[7; 9][..number as usize % 10],
            };
            builder.push(&entry, None, &mut bytes);
        }
        builder.finish(&mut bytes);
        assert_eq!(builder.footer.height, 2);
        assert_eq!(crc32fast::hash(&bytes), 1_182_134_636);
    }
}

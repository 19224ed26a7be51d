//! Builds a run from sorted entries. The same entries give the same bytes.

use urd_base::coverage::RarePath;
use urd_base::ids::Revision;
use urd_base::numbers::{ByteReader, put_numbers};

use super::filter::{self, KeyHash};
use super::node::{BRANCH_BYTES, NodeBuilder, common_prefix_length};
use super::{ChildPointer, Footer, IndexEntry};
use crate::blob::PAGE_BYTES;
use crate::blocks::{Salt, checksum_bytes_for};
use crate::change::{ChangeId, encode_revision};
use crate::map::prefetch_lines;

/// A leaf is ended early and padded if at most this many bytes of its page are left.
const PADDING_BYTES_MAX: usize = 256;
/// A leaf's next entry is expected to be at most this much larger than the previous one.
const ENTRY_MARGIN_BYTES: usize = 16;

/// Where a leaf that begins at `offset` should end: at the first page boundary that gives it at
/// least half a page. Most leaves are one page, so a look-up reads one page from the disk.
#[inline]
pub(super) fn leaf_end(offset: usize) -> usize {
    (offset + PAGE_BYTES / 2).next_multiple_of(PAGE_BYTES)
}

/// Shortens a leaf's `first` entry for the parent node, to the shortest prefix of its key that
/// sorts after `previous_key`, the last key of the previous leaf (`None` for the first leaf). If
/// both keys are equal, the whole key and the change id are needed.
fn shortest_separator<'a>(previous_key: Option<&[u8]>, first: IndexEntry<'a>) -> IndexEntry<'a> {
    let key_bytes =
        previous_key.map_or(0, |previous| common_prefix_length(previous, first.key) + 1);
    match first.key.get(..key_bytes) {
        Some(key) => IndexEntry { key, id: ChangeId::MAX, ..first },
        None => first,
    }
}

/// The unfinished, rightmost node of one level of the B-tree.
struct Level {
    node: NodeBuilder,
    /// The totals of this subtree alone. `end_node` adds the earlier siblings to the sum.
    totals: ChildPointer,
}

impl Default for Level {
    fn default() -> Self {
        Self { node: NodeBuilder::default(), totals: ChildPointer::EMPTY }
    }
}

pub(super) struct RunBuilder {
    /// The unfinished node of each level, the leaf first.
    levels: Vec<Level>,
    /// The last key of the previous leaf. `None` while the first leaf is built.
    previous_leaf_last_key: Option<Vec<u8>>,
    filter: Vec<u8>,
    /// Hashes of the current leaf's keys. They are added to the Bloom filter only when the leaf is
    /// complete, which gives the CPU time to prefetch the filter's cache lines.
    pending_hashes: Vec<KeyHash>,
    footer: Footer,
    salt: Option<Salt>,
}

impl RunBuilder {
    /// Begins a run with a Bloom filter of `filter_bytes` (0: none). `compacted_before` is only
    /// recorded in the run's footer. With a `salt`, the run gets block checksums.
    pub(super) fn new(filter_bytes: usize, compacted_before: Revision, salt: Option<Salt>) -> Self {
        let footer = Footer {
            oldest_revision: Revision::MAX,
            compacted_before,
            filter_bytes: filter_bytes as u64,
            ..Footer::default()
        };
        Self {
            levels: vec![Level::default()],
            previous_leaf_last_key: None,
            filter: vec![0; filter_bytes],
            pending_hashes: Vec::new(),
            footer,
            salt,
        }
    }

    /// Adds the next entry, and appends complete nodes to `out`. `cell` is the encoded entry, if
    /// the caller already has it.
    #[inline(always)]
    pub(super) fn push(&mut self, entry: &IndexEntry<'_>, cell: Option<&[u8]>, out: &mut Vec<u8>) {
        let Level { node, totals } = &mut self.levels[0];
        let footer = &mut self.footer;
        let revision = entry.id.revision;
        let node_bytes_before = node.bytes();
        node.push(entry, cell);
        footer.entry_count += 1;
        footer.oldest_revision = footer.oldest_revision.min(revision);
        footer.newest_revision = footer.newest_revision.max(revision);
        if entry.live_key_delta() != 0 {
            footer.creations_and_deletions += 1;
            footer.live_key_delta += entry.live_key_delta();
            totals.prefix_sum += entry.live_key_delta();
            totals.oldest_revision = totals.oldest_revision.min(revision);
            totals.newest_revision = totals.newest_revision.max(revision);
        }
        if !self.filter.is_empty() {
            let hash = KeyHash::of(entry.key);
            prefetch_lines(&self.filter[hash.block_offset(self.filter.len())..], 1);
            self.pending_hashes.push(hash);
        }
        let leaf_bytes = leaf_end(footer.nodes_end as usize) - footer.nodes_end as usize;
        let leaf_target_bytes =
            leaf_bytes - self.salt.map_or(0, |_| checksum_bytes_for(leaf_bytes));
        // Estimate the next entry's size from the entry just added, to end the leaf before it
        // overflows its page. The rest of the page becomes padding, so the cap bounds the wasted
        // space.
        let next_entry_bytes =
            (node.bytes() - node_bytes_before + ENTRY_MARGIN_BYTES).min(PADDING_BYTES_MAX);
        if node.bytes() + next_entry_bytes > leaf_target_bytes {
            node.pad(leaf_target_bytes.max(node.bytes()));
            self.end_node(0, out);
        }
    }

    /// Appends the unfinished node of `level` (0 is the leaf) to `out`, and adds a cell for it to
    /// its parent.
    #[inline(never)]
    fn end_node(&mut self, level: usize, out: &mut Vec<u8>) {
        if self.levels.len() == level + 1 {
            self.levels.push(Level::default());
        }
        let [current, parent, ..] = &mut self.levels[level..] else { unreachable!("it was added") };
        let mut first_entry = current.node.entry(0);
        let totals = std::mem::replace(&mut current.totals, ChildPointer::EMPTY);
        if level == 0 {
            for hash in self.pending_hashes.drain(..) {
                hash.add_to(&mut self.filter);
            }
            first_entry = shortest_separator(self.previous_leaf_last_key.as_deref(), first_entry);
            let last = current.node.entry(current.node.len() - 1);
            last.key.clone_into(self.previous_leaf_last_key.get_or_insert_default());
        }
        let parent_totals = &mut parent.totals;
        parent_totals.prefix_sum += totals.prefix_sum;
        parent_totals.oldest_revision = parent_totals.oldest_revision.min(totals.oldest_revision);
        parent_totals.newest_revision = parent_totals.newest_revision.max(totals.newest_revision);
        let mut payload = Vec::with_capacity(size_of::<ChildPointer>());
        put_numbers(
            &mut payload,
            &[
                self.footer.nodes_end,
                parent_totals.prefix_sum.cast_unsigned(),
                encode_revision(totals.oldest_revision),
                encode_revision(totals.newest_revision),
            ],
        );
        let separator =
            IndexEntry { is_live: false, was_live: false, payload: &payload, ..first_entry };
        parent.node.push(&separator, None);
        let offset = self.footer.nodes_end as usize;
        self.footer.nodes_end += current.node.finish(level > 0, self.salt, offset, out) as u64;
        if parent.node.bytes() >= BRANCH_BYTES && parent.node.len() >= 2 {
            RarePath::FullBranch.mark_test_coverage();
            self.end_node(level + 1, out);
        }
    }

    pub(super) fn finish(&mut self, out: &mut Vec<u8>) {
        // End the unfinished nodes from the leaf upwards, until the root is found. A run without
        // entries has no nodes.
        let mut level = 0;
        while self.footer.entry_count > 0 {
            let node = &self.levels[level].node;
            // A top branch with a single child is not written: that child is the root.
            if level > 0 && level + 1 == self.levels.len() && node.len() == 1 {
                // A branch entry's payload begins with the offset of its child.
                self.footer.root_offset = ByteReader { unread: node.entry(0).payload }
                    .u64()
                    .expect("it was encoded here");
                self.footer.height = level as u64 - 1;
                // The height has no limit, but the simulator must reach a tree with three levels of
                // branches.
                RarePath::TallRun.mark_test_coverage_if(self.footer.height >= 3);
                break;
            }
            if node.len() > 0 {
                self.end_node(level, out);
            }
            level += 1;
        }
        let nodes_end = self.footer.nodes_end as usize;
        // Pad with zeros, so that the Bloom filter begins at a multiple of its block size.
        let filter_offset = nodes_end.next_multiple_of(filter::BLOCK_BYTES);
        out.resize(out.len() + filter_offset - nodes_end, 0);
        if let Some(salt) = self.salt {
            filter::add_checksums(&mut self.filter, filter_offset, salt);
        }
        out.append(&mut self.filter);
        self.footer.encode(out);
        if let Some(salt) = self.salt {
            salt.encode(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocks::FileFormat;

    /// `Run::check` builds a run again and compares the bytes. So any other encoding reports
    /// existing files as damaged.
    #[test]
    fn the_bytes_of_a_run_never_change() {
        let checksums =
            [FileFormat::PageChecksums, FileFormat::BlockChecksums].map(checksum_of_run);
        assert_eq!(checksums, [1_182_134_636, 2_948_807_810]);
    }

    fn checksum_of_run(format: FileFormat) -> u32 {
        let mut builder = RunBuilder::new(1024, Revision(0), format.salt_for(7));
        let mut bytes = Vec::new();
        for number in 0..3000 {
            let key = format!("{}{:04}", "long/".repeat(40), number / 3);
            // Each key has a deletion, an update and a creation, the newest first.
            let entry = IndexEntry {
                key: key.as_bytes(),
                id: ChangeId::first_of(Revision(3000 - number)),
                is_live: number % 3 != 0,
                was_live: number % 3 != 2,
                payload: &[7; 9][..number as usize % 10],
            };
            builder.push(&entry, None, &mut bytes);
        }
        builder.finish(&mut bytes);
        assert_eq!(builder.footer.height, 2);
        crc32fast::hash(&bytes)
    }
}

//! Builds a run from sorted entries. The same entries give the same bytes.
//!
//! Both trees are filled in one pass, and a node is written when it is full, so their nodes
//! interleave.

use urd_base::coverage::RarePath;
use urd_base::ids::Revision;
use urd_base::numbers::{ByteReader, put_numbers};

use super::filter::{self, KeyHash};
use super::footer::{Footer, RunFormat, TreeFooter};
use super::node::{BRANCH_BYTES, NodeBuilder, common_prefix_length};
use super::{ChildPointer, IndexEntry};
use crate::blob::PAGE_BYTES;
use crate::blocks::checksum_bytes_for;
use crate::change::{ChangeId, encode_revision};
use crate::map::prefetch_lines;

/// A leaf is ended early and padded if at most this many bytes of its page are left.
const PADDING_BYTES_MAX: usize = 256;
/// A leaf's next entry is expected to be at most this much larger than the previous one.
const ENTRY_MARGIN_BYTES: usize = 16;
/// A node with long keys takes this many, so that the branches add a third to them and not twice as much.
/// Format 4 has no such rule.
const LONG_KEYS_MIN: usize = 4;
const LONG_KEY_BYTES: usize = 1024;
const PENDING_HASHES_MAX: usize = 128;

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

/// What the two trees of a run share as they write their nodes.
struct NodeWriter {
    /// The offset of the next node.
    offset: usize,
    format: RunFormat,
    /// The size without checksums at which a leaf at `offset` should end.
    leaf_target_bytes: usize,
}

impl NodeWriter {
    fn at(offset: usize, format: RunFormat) -> Self {
        let salt = format.salt();
        let leaf_bytes = leaf_end(offset) - offset;
        let leaf_target_bytes = leaf_bytes - salt.map_or(0, |_| checksum_bytes_for(leaf_bytes));
        Self { offset, format, leaf_target_bytes }
    }

    /// Whether a full node must take another cell after one with `key`.
    fn needs_more_cells(&self, node: &NodeBuilder, key: &[u8]) -> bool {
        key.len() > LONG_KEY_BYTES && node.len() < LONG_KEYS_MIN && self.format.has_older_tree()
    }
}

struct TreeBuilder {
    /// The unfinished node of each level, the leaf first.
    levels: Vec<Level>,
    /// The last key of the previous leaf. `None` while the first leaf is built.
    previous_leaf_last_key: Option<Vec<u8>>,
    footer: TreeFooter,
}

impl TreeBuilder {
    fn new() -> Self {
        Self {
            levels: vec![Level::default()],
            previous_leaf_last_key: None,
            footer: TreeFooter::default(),
        }
    }

    #[inline(always)]
    fn last_key(&self) -> Option<&[u8]> {
        self.levels[0].node.last_key().or(self.previous_leaf_last_key.as_deref())
    }

    #[inline(always)]
    fn push(
        &mut self,
        entry: &IndexEntry<'_>,
        cell: Option<&[u8]>,
        writer: &mut NodeWriter,
        out: &mut Vec<u8>,
    ) {
        let Level { node, totals } = &mut self.levels[0];
        let node_bytes_before = node.bytes();
        node.push(entry, cell);
        self.footer.entry_count += 1;
        if entry.live_key_delta() != 0 {
            self.footer.creations_and_deletions += 1;
            totals.prefix_sum += entry.live_key_delta();
            totals.oldest_revision = totals.oldest_revision.min(entry.id.revision);
            totals.newest_revision = totals.newest_revision.max(entry.id.revision);
        }
        // Estimate the next entry's size from the entry just added, to end the leaf before it
        // overflows its page. The rest of the page becomes padding, so the cap bounds the wasted
        // space.
        let next_entry_bytes =
            (node.bytes() - node_bytes_before + ENTRY_MARGIN_BYTES).min(PADDING_BYTES_MAX);
        if node.bytes() + next_entry_bytes > writer.leaf_target_bytes
            && !writer.needs_more_cells(node, entry.key)
        {
            node.pad(writer.leaf_target_bytes.max(node.bytes()));
            self.end_node(0, writer, out);
        }
    }

    /// Appends the unfinished node of `level` (0 is the leaf) to `out`, and adds a cell for it to
    /// its parent.
    #[inline(never)]
    fn end_node(&mut self, level: usize, writer: &mut NodeWriter, out: &mut Vec<u8>) {
        if self.levels.len() == level + 1 {
            self.levels.push(Level::default());
        }
        let [current, parent, ..] = &mut self.levels[level..] else { unreachable!("it was added") };
        let mut first_entry = current.node.entry(0);
        let totals = std::mem::replace(&mut current.totals, ChildPointer::EMPTY);
        if level == 0 {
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
                writer.offset as u64,
                parent_totals.prefix_sum.cast_unsigned(),
                encode_revision(totals.oldest_revision),
                encode_revision(totals.newest_revision),
            ],
        );
        let separator =
            IndexEntry { is_live: false, was_live: false, payload: &payload, ..first_entry };
        parent.node.push(&separator, None);
        let is_parent_full = parent.node.bytes() >= BRANCH_BYTES
            && parent.node.len() >= 2
            && !writer.needs_more_cells(&parent.node, separator.key);
        let node_bytes = current.node.finish(level > 0, writer.format.salt(), writer.offset, out);
        *writer = NodeWriter::at(writer.offset + node_bytes, writer.format);
        if is_parent_full {
            RarePath::FullBranch.mark_test_coverage();
            self.end_node(level + 1, writer, out);
        }
    }

    /// Ends the unfinished nodes from the leaf upwards, until the root is found.
    fn finish(&mut self, writer: &mut NodeWriter, out: &mut Vec<u8>) -> TreeFooter {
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
                // Trees can be taller, but the simulator must reach three levels of branches.
                RarePath::TallRun.mark_test_coverage_if(self.footer.height >= 3);
                break;
            }
            if node.len() > 0 {
                self.end_node(level, writer, out);
            }
            level += 1;
        }
        self.footer
    }
}

pub(super) struct RunBuilder {
    newest: TreeBuilder,
    older: TreeBuilder,
    writer: NodeWriter,
    filter: Vec<u8>,
    /// Hashes that are added to the Bloom filter in batches, which gives the CPU time to prefetch
    /// the filter's cache lines.
    pending_hashes: Vec<KeyHash>,
    footer: Footer,
    format: RunFormat,
}

impl RunBuilder {
    /// Begins a run with a Bloom filter of `filter_bytes` (0: none). `compacted_before` is only
    /// recorded in the run's footer.
    pub(super) fn new(filter_bytes: usize, compacted_before: Revision, format: RunFormat) -> Self {
        let footer = Footer {
            oldest_revision: Revision::MAX,
            compacted_before,
            filter_bytes: filter_bytes as u64,
            ..Footer::default()
        };
        Self {
            newest: TreeBuilder::new(),
            older: TreeBuilder::new(),
            writer: NodeWriter::at(0, format),
            filter: vec![0; filter_bytes],
            pending_hashes: Vec::new(),
            footer,
            format,
        }
    }

    /// Adds the next entry, and appends complete nodes to `out`. `cell` is the encoded entry, if
    /// the caller already has it.
    #[inline(always)]
    pub(super) fn push(&mut self, entry: &IndexEntry<'_>, cell: Option<&[u8]>, out: &mut Vec<u8>) {
        let footer = &mut self.footer;
        footer.oldest_revision = footer.oldest_revision.min(entry.id.revision);
        footer.newest_revision = footer.newest_revision.max(entry.id.revision);
        footer.live_key_delta += entry.live_key_delta();
        if self.format.has_older_tree() && self.newest.last_key() == Some(entry.key) {
            return self.older.push(entry, cell, &mut self.writer, out);
        }
        if !self.filter.is_empty() {
            if self.pending_hashes.len() == PENDING_HASHES_MAX {
                self.add_pending_hashes();
            }
            let hash = KeyHash::of(entry.key);
            prefetch_lines(&self.filter[hash.block_offset(self.filter.len())..], 1);
            self.pending_hashes.push(hash);
        }
        self.newest.push(entry, cell, &mut self.writer, out);
    }

    #[inline(never)]
    fn add_pending_hashes(&mut self) {
        for hash in self.pending_hashes.drain(..) {
            hash.add_to(&mut self.filter);
        }
    }

    pub(super) fn finish(&mut self, out: &mut Vec<u8>) {
        self.footer.newest = self.newest.finish(&mut self.writer, out);
        self.footer.older = self.older.finish(&mut self.writer, out);
        let (nodes_end, salt) = (self.writer.offset, self.format.salt());
        self.footer.nodes_end = nodes_end as u64;
        // Pad with zeros, so that the Bloom filter begins at a multiple of its block size.
        let filter_offset = nodes_end.next_multiple_of(filter::BLOCK_BYTES);
        out.resize(out.len() + filter_offset - nodes_end, 0);
        self.add_pending_hashes();
        if let Some(salt) = salt {
            filter::add_checksums(&mut self.filter, filter_offset, salt);
        }
        out.append(&mut self.filter);
        self.footer.encode(self.format, out);
        if let Some(salt) = salt {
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
        assert_eq!(checksums, [1_182_134_636, 611_866_789]);
    }

    fn checksum_of_run(format: FileFormat) -> u32 {
        let mut builder =
            RunBuilder::new(1024, Revision(0), RunFormat::of_file(format.salt_for(7)));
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
        assert_eq!(builder.footer.newest.height, 2);
        crc32fast::hash(&bytes)
    }
}

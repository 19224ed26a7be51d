//! A run: an immutable B-tree of index entries, followed by a Bloom filter and a footer.
//!
//! The nodes are full and written from left to right, each after all nodes below it. Entries are
//! sorted by key and then newest first, so `(key, ChangeId::MAX)` sorts before all entries of
//! `key`.

mod build;
mod count;
mod cursor;
pub(crate) mod filter;
mod merge;
mod middle;
mod node;
mod prefetch;
mod queue;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use urd_base::ids::Revision;
use urd_base::numbers::{ByteReader, put_numbers};

pub(crate) use self::count::{KeyBounds, LiveKeyCounter};
pub(crate) use self::cursor::{RunCursor, find_newest};
use self::filter::{FilterProbe, KeyHash};
pub(crate) use self::merge::{Merge, STEP_BYTES};
pub use self::node::IndexEntry;
pub(crate) use self::node::RunNode;
pub use self::prefetch::Residence;
pub(crate) use self::prefetch::descend;
pub use self::queue::Direction;
pub(crate) use self::queue::RunQueue;
use crate::blob::{Blob, BlobFooter};
use crate::blocks::Salt;
use crate::change::{ChangeId, decode_revision, encode_revision};
use crate::damage::{Checked, unwrap_heap_read};
use crate::map::prefetch_lines;

const FOOTER_BYTES: usize = 10 * 8;
/// Cache lines to prefetch at the start of a node: enough for the header and the slots of a typical
/// one, and in a file for its checksums and the rest of the last block.
const SLOT_LINES: [usize; 2] = [6, 10];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footer {
    pub(crate) entry_count: u64,
    /// Creations minus deletions of keys. `FORMAT.md` calls it the weight.
    pub(crate) live_key_delta: i64,
    pub(crate) oldest_revision: Revision,
    pub(crate) newest_revision: Revision,
    /// The revision below which this run is compacted: of the earlier changes, it keeps only the
    /// newest of each key.
    pub(crate) compacted_before: Revision,
    pub(crate) root_offset: u64,
    /// The number of B-tree levels above the leaves.
    pub(crate) height: u64,
    /// The offset at which the last B-tree node ends.
    nodes_end: u64,
    filter_bytes: u64,
    /// The number of entries that are not updates.
    creations_and_deletions: u64,
}

impl Footer {
    fn encode(&self, out: &mut Vec<u8>) {
        let numbers = [
            self.entry_count,
            self.live_key_delta.cast_unsigned(),
            encode_revision(self.oldest_revision),
            encode_revision(self.newest_revision),
            encode_revision(self.compacted_before),
            self.root_offset,
            self.height,
            self.nodes_end,
            self.filter_bytes,
            self.creations_and_deletions,
        ];
        put_numbers(out, &numbers);
    }

    fn decode(mut input: ByteReader<'_>) -> Option<Self> {
        Some(Self {
            entry_count: input.u64()?,
            live_key_delta: input.u64()?.cast_signed(),
            oldest_revision: decode_revision(input.u64()?),
            newest_revision: decode_revision(input.u64()?),
            compacted_before: decode_revision(input.u64()?),
            root_offset: input.u64()?,
            height: input.u64()?,
            nodes_end: input.u64()?,
            filter_bytes: input.u64()?,
            creations_and_deletions: input.u64()?,
        })
    }

    /// Whether the footer is plausible for a run of this size.
    fn fits(&self, bytes_before_footer: u64) -> bool {
        self.nodes_end <= bytes_before_footer
            && self.filter_bytes <= bytes_before_footer - self.nodes_end
            && self.filter_bytes.is_multiple_of(filter::BLOCK_BYTES as u64)
            // Each entry takes at least one byte, and changes the number of existing keys by at
            // most one.
            && self.entry_count <= self.nodes_end
            && self.live_key_delta.unsigned_abs() <= self.entry_count
    }
}

/// A branch node's pointer to a child, with totals for counting keys without reading the child.
#[derive(Clone, Copy)]
struct ChildPointer {
    offset: u64,
    /// Creations minus deletions in this subtree and its earlier siblings, so that one subtraction
    /// counts a range of siblings.
    prefix_sum: i64,
    /// With `newest_revision`, the span of the creations and deletions in this subtree alone. Only
    /// a count at a revision within that span has to read the subtree.
    oldest_revision: Revision,
    newest_revision: Revision,
}

impl ChildPointer {
    const EMPTY: Self = Self {
        offset: 0,
        prefix_sum: 0,
        oldest_revision: Revision::MAX,
        newest_revision: Revision(0),
    };

    #[inline(always)]
    fn decode(branch: &RunNode<'_>, index: usize) -> Checked<Self> {
        let numbers = ByteReader { unread: branch.entry(index)?.payload }.numbers();
        let [offset, prefix_sum, oldest_revision, newest_revision] =
            numbers.ok_or_else(|| branch.damage())?;
        Ok(Self {
            offset,
            prefix_sum: prefix_sum.cast_signed(),
            oldest_revision: decode_revision(oldest_revision),
            newest_revision: decode_revision(newest_revision),
        })
    }
}

impl RunNode<'_> {
    #[inline(always)]
    fn child_offset(&self, index: usize) -> Checked<usize> {
        Ok(ChildPointer::decode(self, index)?.offset as usize)
    }
}

pub(crate) struct Run {
    pub(crate) blob: Blob,
    pub(crate) footer: Footer,
    /// `None` without block checksums: in memory, and in a file of format 4.
    pub(crate) salt: Option<Salt>,
    filter_offset: usize,
    /// The steps of range reads that a merge with the newer runs would have saved.
    pub(crate) wasted_steps: AtomicU64,
}

/// The bytes of all `runs`, without page checksums and trailers.
pub(crate) fn total_bytes(runs: &[Arc<Run>]) -> u64 {
    runs.iter().map(|run| run.blob.len() as u64).sum()
}

pub(crate) fn total_entries(runs: &[Arc<Run>]) -> u64 {
    runs.iter().map(|run| run.footer.entry_count).sum()
}

impl Run {
    pub(crate) fn open(blob: Blob) -> Checked<Self> {
        let BlobFooter { numbers, offset, salt } = blob.footer(FOOTER_BYTES)?;
        match Footer::decode(numbers) {
            Some(footer) if footer.fits(offset as u64) => {
                let filter_offset = offset - footer.filter_bytes as usize;
                Ok(Self { blob, footer, salt, filter_offset, wasted_steps: AtomicU64::new(0) })
            }
            _ => Err(blob.damage(blob.len(), "the run's footer is invalid")),
        }
    }

    pub(crate) fn in_memory(mut body: Vec<u8>) -> Self {
        if body.capacity() > 2 * body.len() {
            body.shrink_to_fit();
        }
        unwrap_heap_read(Self::open(Blob::in_memory(body)))
    }

    /// The run as an index holds it. `None` if it has no entries: such a run has no root to search.
    pub(crate) fn unless_empty(self) -> Option<Arc<Self>> {
        (!self.is_empty()).then(|| Arc::new(self))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.footer.entry_count == 0
    }

    fn nodes_end(&self) -> usize {
        self.footer.nodes_end as usize
    }

    #[inline(always)]
    fn node(&self, offset: usize) -> Checked<RunNode<'_>> {
        RunNode::read(&self.blob, self.salt, offset)
    }

    #[inline]
    fn slot_lines(&self) -> usize {
        SLOT_LINES[usize::from(self.salt.is_some())]
    }

    /// The leaf in which the entry `(key, id)` belongs. Its parent goes to `parent`.
    #[inline]
    fn leaf_of<'a>(
        &'a self,
        key: &[u8],
        id: ChangeId,
        parent: &mut RunNode<'a>,
    ) -> Checked<RunNode<'a>> {
        let mut offset = self.footer.root_offset as usize;
        for _ in 0..self.footer.height {
            *parent = self.node(offset)?;
            offset = parent.child_offset(parent.child_index_for(key, id)?)?;
            self.prefetch_slots(offset);
        }
        self.node(offset)
    }

    #[inline]
    fn prefetch_slots(&self, node_offset: usize) {
        let node = self.blob.raw_bytes().get(node_offset..).unwrap_or_default();
        prefetch_lines(node, self.slot_lines());
    }

    #[inline]
    fn filter_block_offset(&self, hash: KeyHash) -> usize {
        self.filter_offset + hash.block_offset(self.footer.filter_bytes as usize)
    }

    /// Tests the Bloom filter. Always true for a run without one.
    #[inline(always)]
    pub(crate) fn may_have(&self, probe: &FilterProbe) -> Checked<bool> {
        if self.footer.filter_bytes == 0 {
            return Ok(true);
        }
        let offset = self.filter_block_offset(probe.hash);
        let range = offset..offset + filter::BLOCK_BYTES;
        let block = &self.blob.raw_bytes()[range.clone()];
        let Some(salt) = self.salt else {
            if self.blob.needs_checks() {
                self.blob.read(range)?;
            }
            return Ok(probe.may_be_in(block));
        };
        match filter::verified_words(block, offset, salt) {
            Some(words) => Ok(probe.may_be_in(words)),
            None => Err(self.blob.damage(offset, "the filter checksum does not match")),
        }
    }

    /// The run's last entry before a search bound. `count_before_bound` returns how many of a
    /// B-tree node's cells are before that bound.
    pub(crate) fn last_entry_before(
        &self,
        mut count_before_bound: impl FnMut(&RunNode<'_>) -> Checked<usize>,
    ) -> Checked<Option<IndexEntry<'_>>> {
        self.last_entry_in_subtree(self.footer.root_offset as usize, &mut count_before_bound)
    }

    fn last_entry_in_subtree(
        &self,
        offset: usize,
        count_before_bound: &mut impl FnMut(&RunNode<'_>) -> Checked<usize>,
    ) -> Checked<Option<IndexEntry<'_>>> {
        let node = self.node(offset)?;
        let mut indexes_before_bound = (0..count_before_bound(&node)?).rev();
        if !node.is_branch() {
            return indexes_before_bound.next().map(|index| node.entry(index)).transpose();
        }
        // Try the children from right to left: a child's separator key may be below the search
        // bound, but none of its entries.
        for index in indexes_before_bound {
            if let Some(entry) =
                self.last_entry_in_subtree(node.child_offset(index)?, count_before_bound)?
            {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}

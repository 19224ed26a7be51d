//! A run: an immutable B-tree of entries with full nodes, written from left to right. A node follows all nodes below it.

mod build;
mod cursor;
pub(crate) mod filter;
mod merge;
mod node;
mod prefetch;
mod queue;
mod sum;

use std::sync::Arc;

use urd_base::numbers::{ByteReader, put_numbers};

pub(crate) use self::cursor::{RunCursor, find_newest};
use self::filter::KeyHash;
pub(crate) use self::merge::Merge;
pub use self::node::IndexEntry;
pub(crate) use self::node::RunNode;
pub use self::prefetch::Residence;
pub(crate) use self::prefetch::{descend, newest_entries};
pub use self::queue::Direction;
pub(crate) use self::queue::RunQueue;
pub(crate) use self::sum::{KeyBounds, WeightSum};
use crate::blob::Blob;
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::map::prefetch_lines;

const FOOTER_BYTES: usize = 10 * 8;
/// Cache lines to prefetch at the start of a node: enough for the header and the slot array of a typical node.
const SLOT_LINES: usize = 6;

/// The metadata stored at the end of a run, which is an immutable B-tree of index entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footer {
    pub(crate) entries: u64,
    /// The net change in the number of live keys that this run's entries make: creations minus deletions.
    pub(crate) weight: i64,
    /// The lowest revision in the run. `newest` is the highest.
    pub(crate) oldest: u64,
    pub(crate) newest: u64,
    /// The revision below which this run is compacted: of the earlier changes, it keeps only the newest of each key.
    pub(crate) compacted_before: u64,
    pub(crate) root: u64,
    /// The number of B-tree levels above the leaves.
    pub(crate) height: u64,
    /// The offset at which the last B-tree node ends.
    end: u64,
    filter_bytes: u64,
    /// The number of this run's index entries that create or delete a key, rather than update one.
    weighted: u64,
}

impl Footer {
    fn encode(&self, out: &mut Vec<u8>) {
        let numbers = [
            self.entries,
            self.weight.cast_unsigned(),
            self.oldest,
            self.newest,
            self.compacted_before,
            self.root,
            self.height,
            self.end,
            self.filter_bytes,
            self.weighted,
        ];
        put_numbers(out, &numbers);
    }

    fn decode(mut input: ByteReader<'_>) -> Option<Self> {
        let [entries, weight, oldest, newest, compacted_before, root, height] = input.numbers()?;
        let [end, filter_bytes, weighted] = input.numbers()?;
        let weight = weight.cast_signed();
        Some(Self {
            entries,
            weight,
            oldest,
            newest,
            compacted_before,
            root,
            height,
            end,
            filter_bytes,
            weighted,
        })
    }
}

/// A branch node's pointer to a child, with totals for counting keys without reading the child.
#[derive(Clone, Copy)]
struct Child {
    offset: u64,
    /// Prefix sum for counting keys: creations minus deletions in this child's subtree and in those of its earlier siblings.
    through: i64,
    /// The lowest revision at which an index entry in this child's subtree creates or deletes a key. `newest` is the highest.
    oldest: u64,
    newest: u64,
}

impl Child {
    const EMPTY: Self = Self { offset: 0, through: 0, oldest: u64::MAX, newest: 0 };

    #[inline]
    fn of(branch: &RunNode<'_>, index: usize) -> Checked<Self> {
        let numbers = ByteReader(branch.entry(index)?.payload).numbers();
        let [offset, through, oldest, newest] = numbers.ok_or_else(|| branch.damage())?;
        Ok(Self { offset, through: through.cast_signed(), oldest, newest })
    }
}

pub(crate) struct Run {
    pub(crate) blob: Blob,
    pub(crate) footer: Footer,
}

/// The bytes of all `runs`, without page checksums and trailers.
pub(crate) fn total_bytes(runs: &[Arc<Run>]) -> u64 {
    runs.iter().map(|run| run.blob.len() as u64).sum()
}

pub(crate) fn total_entries(runs: &[Arc<Run>]) -> u64 {
    runs.iter().map(|run| run.footer.entries).sum()
}

impl Run {
    /// Opens a run (an immutable B-tree of index entries): reads its footer, and checks that the sizes there fit `blob`.
    pub(crate) fn open(blob: Blob) -> Checked<Self> {
        let footer = Footer::decode(blob.footer(FOOTER_BYTES)?).filter(|footer| {
            let bytes = (blob.len() - FOOTER_BYTES) as u64;
            footer.end <= bytes
                && footer.filter_bytes <= bytes - footer.end
                && footer.filter_bytes.is_multiple_of(filter::BLOCK_BYTES as u64)
                && footer.entries <= footer.end
                && footer.weight.unsigned_abs() <= footer.entries
        });
        let footer =
            footer.ok_or_else(|| blob.damage(blob.len(), "the run's footer is invalid"))?;
        Ok(Self { blob, footer })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.footer.entries == 0
    }

    fn end(&self) -> usize {
        self.footer.end as usize
    }

    /// Parses the B-tree node at `offset`, and returns it with the next node's offset. `get` reads a range of the run's bytes.
    #[inline(always)]
    fn try_node<'a>(
        &'a self,
        offset: usize,
        get: impl Fn(&'a Blob, std::ops::Range<usize>) -> Checked<&'a [u8]>,
    ) -> Checked<(RunNode<'a>, usize)> {
        // Read the node's length without verifying the checksum: the whole node, with its header, is verified next.
        let length = RunNode::length(self.blob.unverified(offset..offset + node::HEADER_BYTES)?);
        let node = RunNode::parse(Some(&self.blob), get(&self.blob, offset..offset + length)?);
        Ok((node.ok_or_else(|| self.blob.damage(offset, "an invalid node"))?, offset + length))
    }

    #[inline]
    fn node(&self, offset: usize) -> Checked<(RunNode<'_>, usize)> {
        self.try_node(offset, Blob::get)
    }

    /// The byte offset of the B-tree leaf in which the entry `(key, id)` belongs. The leaf itself is not read.
    #[inline]
    fn leaf_of(&self, key: &[u8], id: ChangeId) -> Checked<usize> {
        let mut offset = self.footer.root as usize;
        for _ in 0..self.footer.height {
            let (branch, _) = self.node(offset)?;
            offset = Child::of(&branch, branch.covering(key, id)?)?.offset as usize;
            self.prefetch_slots(offset);
        }
        Ok(offset)
    }

    #[inline]
    fn prefetch_slots(&self, node: usize) {
        prefetch_lines(self.blob.all().get(node..).unwrap_or_default(), SLOT_LINES);
    }

    /// The byte offset in this run of the Bloom filter block for the key with `hash`.
    #[inline]
    fn filter_block(&self, hash: KeyHash) -> usize {
        let bytes = self.footer.filter_bytes as usize;
        self.blob.len() - FOOTER_BYTES - bytes + hash.block(bytes)
    }

    /// Tests a key's hash against the run's filter. If false, the run certainly has no entry of that key.
    #[inline]
    pub(crate) fn may_have(&self, hash: KeyHash) -> Checked<bool> {
        let block = self.filter_block(hash);
        Ok(self.footer.filter_bytes == 0
            || hash.is_in(self.blob.get(block..block + filter::BLOCK_BYTES)?))
    }

    /// The run's last entry before a search bound. `count` returns how many of a B-tree node's cells are before that bound.
    pub(crate) fn last_where(
        &self,
        mut count: impl FnMut(&RunNode<'_>) -> Checked<usize>,
    ) -> Checked<Option<IndexEntry<'_>>> {
        self.last_below(self.footer.root as usize, &mut count)
    }

    /// The last entry before a search bound in the subtree at `offset`. `count` returns how many of a node's cells are before it.
    fn last_below(
        &self,
        offset: usize,
        count: &mut impl FnMut(&RunNode<'_>) -> Checked<usize>,
    ) -> Checked<Option<IndexEntry<'_>>> {
        let (node, _) = self.node(offset)?;
        let mut accepted = (0..count(&node)?).rev();
        if !node.is_branch() {
            return accepted.next().map(|index| node.entry(index)).transpose();
        }
        // Try the children from right to left: a child's separator key may be below the search bound, but none of its entries.
        for index in accepted {
            if let Some(entry) = self.last_below(Child::of(&node, index)?.offset as usize, count)? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}

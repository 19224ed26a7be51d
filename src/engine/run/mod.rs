//! A run: two immutable B-trees of index entries, followed by a Bloom filter and a footer.
//!
//! The *newest* tree has the newest entry of each key, and the *older* tree all others, so a read
//! of the present crosses no old versions. A file of format 4 has all entries in the first one.
//!
//! The nodes are full and written from left to right, each after all nodes below it. Entries are
//! sorted by key and then newest first, so `(key, ChangeId::MAX)` sorts before all entries of
//! `key`.

mod build;
mod check;
mod count;
mod cursor;
pub(crate) mod filter;
mod footer;
mod merge;
mod middle;
mod node;
mod prefetch;
mod queue;
mod tree;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use urd_base::ids::Revision;
use urd_base::numbers::ByteReader;

pub(crate) use self::count::{KeyBounds, LiveKeyCounter};
pub(crate) use self::cursor::{RunCursor, find_newest};
use self::filter::{FilterProbe, KeyHash};
use self::footer::Footer;
pub(crate) use self::footer::RunFormat;
pub(crate) use self::merge::{Merge, STEP_BYTES};
pub use self::node::IndexEntry;
pub(crate) use self::node::RunNode;
pub use self::prefetch::Residence;
pub(crate) use self::prefetch::descend;
pub use self::queue::Direction;
pub(crate) use self::queue::RunQueue;
pub(crate) use self::tree::{Tree, trees_of};
use crate::blob::{Blob, BlobFooter};
use crate::blocks::Salt;
use crate::change::decode_revision;
use crate::damage::{Checked, unwrap_heap_read};
use crate::map::prefetch_lines;

/// Cache lines to prefetch at the start of a node: enough for the header and the slots of a typical
/// one, and in a file for its checksums and the rest of the last block.
const SLOT_LINES: [usize; 2] = [6, 10];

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
    runs.iter().map(|run| run.footer.entry_count()).sum()
}

fn format_of(blob: &Blob, salt: Option<Salt>) -> RunFormat {
    if blob.file_id().is_some() { RunFormat::of_file(salt) } else { RunFormat::Memory }
}

impl Run {
    pub(crate) fn open(blob: Blob) -> Checked<Self> {
        let format = format_of(&blob, blob.salt()?);
        let BlobFooter { numbers, offset, salt } = blob.footer(format.footer_bytes())?;
        match Footer::decode(format, numbers) {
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
        self.footer.entry_count() == 0
    }

    fn format(&self) -> RunFormat {
        format_of(&self.blob, self.salt)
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
}

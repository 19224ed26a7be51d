//! The numbers at the end of a run, and the formats that decide which of them it has.

use urd_base::ids::Revision;
use urd_base::numbers::{ByteReader, put_numbers};

use super::filter;
use crate::blocks::Salt;
use crate::change::{decode_revision, encode_revision};

/// Every branch but the last of its level has at least two children, so no tree is taller.
const HEIGHT_MAX: u64 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunFormat {
    Memory,
    /// A file of format 4, which has all entries in its first tree.
    PageChecksums,
    BlockChecksums(Salt),
}

impl RunFormat {
    pub(crate) fn of_file(salt: Option<Salt>) -> Self {
        salt.map_or(Self::PageChecksums, Self::BlockChecksums)
    }

    #[inline]
    pub(super) fn salt(self) -> Option<Salt> {
        match self {
            Self::BlockChecksums(salt) => Some(salt),
            Self::Memory | Self::PageChecksums => None,
        }
    }

    #[inline]
    pub(super) fn has_older_tree(self) -> bool {
        self != Self::PageChecksums
    }

    pub(super) fn footer_bytes(self) -> usize {
        size_of::<u64>() * if self.has_older_tree() { 14 } else { 10 }
    }
}

/// All zeros for an empty tree, which has no nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TreeFooter {
    pub(crate) root_offset: u64,
    /// The number of levels above the leaves.
    pub(crate) height: u64,
    pub(crate) entry_count: u64,
    /// The number of entries that are not updates.
    pub(super) creations_and_deletions: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footer {
    pub(crate) newest: TreeFooter,
    pub(crate) older: TreeFooter,
    /// Creations minus deletions of keys. `FORMAT.md` calls it the weight.
    pub(crate) live_key_delta: i64,
    pub(crate) oldest_revision: Revision,
    pub(crate) newest_revision: Revision,
    /// The revision below which this run is compacted: of the earlier changes, it keeps only the
    /// newest of each key.
    pub(crate) compacted_before: Revision,
    /// The offset at which the last B-tree node ends.
    pub(super) nodes_end: u64,
    pub(super) filter_bytes: u64,
}

impl Footer {
    pub(crate) fn entry_count(&self) -> u64 {
        self.newest.entry_count + self.older.entry_count
    }

    pub(crate) fn deletions(&self) -> u64 {
        let weighted = self.newest.creations_and_deletions + self.older.creations_and_deletions;
        weighted.saturating_add_signed(-self.live_key_delta) / 2
    }

    pub(super) fn encode(&self, format: RunFormat, out: &mut Vec<u8>) {
        let Self { newest, older, .. } = self;
        if format.has_older_tree() {
            put_numbers(
                out,
                &[
                    older.root_offset,
                    older.height,
                    older.entry_count,
                    older.creations_and_deletions,
                ],
            );
        } else {
            assert_eq!(older.entry_count, 0, "invariant: format 4 has one tree");
        }
        let numbers = [
            newest.entry_count,
            self.live_key_delta.cast_unsigned(),
            encode_revision(self.oldest_revision),
            encode_revision(self.newest_revision),
            encode_revision(self.compacted_before),
            newest.root_offset,
            newest.height,
            self.nodes_end,
            self.filter_bytes,
            newest.creations_and_deletions,
        ];
        put_numbers(out, &numbers);
    }

    pub(super) fn decode(format: RunFormat, mut input: ByteReader<'_>) -> Option<Self> {
        let [root_offset, height, entry_count, creations_and_deletions] =
            if format.has_older_tree() { input.numbers()? } else { [0; 4] };
        let older = TreeFooter { root_offset, height, entry_count, creations_and_deletions };
        let [entry_count, weight, oldest_revision, newest_revision, compacted_before] =
            input.numbers()?;
        let [root_offset, height, nodes_end, filter_bytes, creations_and_deletions] =
            input.numbers()?;
        Some(Self {
            newest: TreeFooter { root_offset, height, entry_count, creations_and_deletions },
            older,
            live_key_delta: weight.cast_signed(),
            oldest_revision: decode_revision(oldest_revision),
            newest_revision: decode_revision(newest_revision),
            compacted_before: decode_revision(compacted_before),
            nodes_end,
            filter_bytes,
        })
    }

    /// Whether the footer is plausible for a run of this size.
    pub(super) fn fits(&self, bytes_before_footer: u64) -> bool {
        // Each entry takes at least one byte, and changes the number of existing keys by at most
        // one.
        let tree_fits = |tree: TreeFooter| {
            tree.height <= HEIGHT_MAX
                && tree.entry_count <= self.nodes_end
                && tree.creations_and_deletions <= tree.entry_count
        };
        self.nodes_end <= bytes_before_footer
            && self.filter_bytes <= bytes_before_footer - self.nodes_end
            && self.filter_bytes.is_multiple_of(filter::BLOCK_BYTES as u64)
            && tree_fits(self.newest)
            && tree_fits(self.older)
            && (self.newest.entry_count > 0 || self.older.entry_count == 0)
            && self.live_key_delta.unsigned_abs() <= self.entry_count()
    }
}

//! Checksums of a few cache lines, which are cheap enough to verify on every read.
//!
//! The kernel may evict a mapped page and load it again at any time, so an earlier verification
//! proves nothing. Files of [format 4](FileFormat::PageChecksums) lack these checksums, and their
//! readers verify whole pages instead.

use std::ops::Range;

pub(crate) const BLOCK_BYTES: usize = 128;
pub(crate) const BLOCK_CHECKSUM_BYTES: usize = 4;
/// Size of the salt, with which a file's body ends.
pub(crate) const SALT_BYTES: usize = 8;
/// Set in every salt, and never in the number with which a body of format 4 ends.
const SALT_MARK: u64 = 1 << 63;

/// The format in which an engine writes. It reads the files of both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FileFormat {
    /// For as long as a member of the previous release may need the files.
    #[default]
    PageChecksums = 4,
    BlockChecksums = 5,
}

impl FileFormat {
    pub(crate) const NEWEST: u32 = Self::BlockChecksums as u32;

    pub(crate) fn from_number(number: u32) -> Option<Self> {
        [Self::PageChecksums, Self::BlockChecksums].into_iter().find(|it| *it as u32 == number)
    }

    pub(crate) fn salt_for(self, file_number: u64) -> Option<Salt> {
        (self == Self::BlockChecksums).then(|| Salt(Salt(0).with(file_number).0 | SALT_MARK))
    }
}

/// Ties a checksum to its file, so that a stale block of another one is not valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Salt(u64);

impl Salt {
    /// `None` for a body of format 4.
    pub(crate) fn decode(last_number: u64) -> Option<Self> {
        (last_number & SALT_MARK != 0).then_some(Self(last_number))
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_le_bytes());
    }

    /// Lets the checksums cover `number` too.
    #[inline(always)]
    pub(crate) fn with(self, number: u64) -> Self {
        Self((self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32))
    }

    /// The checksum of a block that has the position `number`.
    #[inline(always)]
    pub(crate) fn checksum(self, number: usize, block: &[u8]) -> [u8; BLOCK_CHECKSUM_BYTES] {
        ((twox_hash::XxHash3_64::oneshot(block) ^ self.with(number as u64).0) as u32).to_le_bytes()
    }
}

/// The numbers of the blocks that `bytes` overlap.
#[inline(always)]
pub(crate) fn blocks_of(bytes: Range<usize>) -> Range<usize> {
    bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES)
}

/// The size of the checksums for `bytes` bytes.
#[inline(always)]
pub(crate) fn checksum_bytes_for(bytes: usize) -> usize {
    bytes.div_ceil(BLOCK_BYTES) * BLOCK_CHECKSUM_BYTES
}

//! A split block Bloom filter: a key sets one bit in each of the eight words of one block, so a
//! look-up has one cache miss. In a file, the last word is the checksum of the other seven.

use crate::blocks::{BLOCK_CHECKSUM_BYTES, Salt};

pub(super) const BLOCK_BYTES: usize = 32;
/// Filter bits for each key. At this size, one look-up in 700 of a missing key passes the filter,
/// and one in 400 with a checksum. A look-up tests a dozen filters, and no prefetch hides the cache
/// misses that follow a false match.
const BITS_PER_KEY: u64 = 16;
/// Odd multipliers that derive a bit position from a key's hash, one for each word of a Bloom
/// filter block.
const MULTIPLIERS: [u32; 8] = [
    0x9e37_79b1,
    0x85eb_ca77,
    0xc2b2_ae3d,
    0x27d4_eb2f,
    0x1656_67b1,
    0x7feb_352d,
    0x846c_a68b,
    0xa136_aaad,
];

/// The hash of a key, which selects the key's block and bits in a Bloom filter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyHash(u64);

impl KeyHash {
    #[inline]
    pub(crate) fn of(key: &[u8]) -> Self {
        Self(twox_hash::XxHash3_64::oneshot(key))
    }

    /// The offset of the key's block in a filter of `bytes` bytes.
    #[inline]
    pub(super) fn block_offset(self, bytes: usize) -> usize {
        (((self.0 >> 32) * (bytes / BLOCK_BYTES) as u64) >> 32) as usize * BLOCK_BYTES
    }

    /// The key's bit in each word of its block.
    #[inline]
    fn word_masks(self) -> [u32; 8] {
        MULTIPLIERS.map(|multiplier| 1 << ((self.0 as u32).wrapping_mul(multiplier) >> 27))
    }

    #[inline]
    pub(super) fn add_to(self, filter: &mut [u8]) {
        let block_offset = self.block_offset(filter.len());
        let words = filter[block_offset..block_offset + BLOCK_BYTES].as_chunks_mut().0;
        for (word, bit) in words.iter_mut().zip(self.word_masks()) {
            *word = (u32::from_le_bytes(*word) | bit).to_le_bytes();
        }
    }
}

/// A key's hash with its bits, which are the same in all filters.
#[derive(Clone, Copy)]
pub(crate) struct FilterProbe {
    pub(crate) hash: KeyHash,
    word_masks: [u32; 8],
}

impl FilterProbe {
    #[inline]
    pub(crate) fn new(hash: KeyHash) -> Self {
        Self { hash, word_masks: hash.word_masks() }
    }

    /// `words` are those of a block, without its checksum.
    #[inline(always)]
    pub(super) fn may_be_in(&self, words: &[u8]) -> bool {
        let words = words.as_chunks().0.iter().zip(&self.word_masks);
        words.fold(0, |missing, (word, bit)| missing | bit & !u32::from_le_bytes(*word)) == 0
    }
}

/// The words of a block that has a checksum. `None` if it does not match.
#[inline(always)]
pub(super) fn verified_words(block: &[u8], offset: usize, salt: Salt) -> Option<&[u8]> {
    let (words, checksum) = block[..BLOCK_BYTES].split_at(BLOCK_BYTES - BLOCK_CHECKSUM_BYTES);
    (salt.checksum(offset, words) == checksum).then_some(words)
}

/// Replaces the last word of each block. `offset` is that of the filter in its run.
pub(super) fn add_checksums(filter: &mut [u8], offset: usize, salt: Salt) {
    for (number, block) in filter.chunks_exact_mut(BLOCK_BYTES).enumerate() {
        let (words, checksum) = block.split_at_mut(BLOCK_BYTES - BLOCK_CHECKSUM_BYTES);
        checksum.copy_from_slice(&salt.checksum(offset + number * BLOCK_BYTES, words));
    }
}

pub(crate) fn bytes_for(keys: u64) -> usize {
    ((keys * BITS_PER_KEY).div_ceil(8) as usize).next_multiple_of(BLOCK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_passes_all_its_keys_and_few_of_the_others() {
        let hash = |number: u64| KeyHash::of(&number.to_le_bytes());
        let keys = 10_000;
        let mut filter = vec![0; bytes_for(keys)];
        for number in 0..keys {
            hash(number).add_to(&mut filter);
        }
        let passes = |hash: KeyHash| {
            FilterProbe::new(hash).may_be_in(&filter[hash.block_offset(filter.len())..])
        };
        assert!((0..keys).map(hash).all(passes));
        let false_positives = (keys..2 * keys).filter(|number| passes(hash(*number))).count();
        assert!(false_positives < 25, "{false_positives}");
    }
}
